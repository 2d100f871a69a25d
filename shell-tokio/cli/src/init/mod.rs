//! Implements `kingbus init`, which tests the source and writes the configuration of a new node or
//! cluster.

mod cluster;
mod convert;
mod join;
mod legacy_config;
mod outcome;
mod paths;
mod prompts;
mod render;
mod replica;
mod source_args;

use std::path::PathBuf;

use anyhow::{Result, anyhow, bail};
use clap::Args;
use kingbus_ingest::check;
use kingbus_platform::config::ADMIN_DEFAULT;
use kingbus_platform::os;
use kingbus_platform::secret::{Keys, Secret};

use self::cluster::Cluster;
pub(crate) use self::convert::ConvertArgs;
use self::outcome::Outcome;
use self::paths::PathArgs;
use self::prompts::Questions;
use self::render::{Account, Answers};
use self::source_args::SourceArgs;
use crate::option_files::secret;
use crate::servers::replica_sql::DialectArgs;
use crate::terminal::tty::{Terminal, handle_interrupt, note};

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    #[command(flatten)]
    place: PathArgs,
    #[command(flatten)]
    source: SourceArgs,
    /// Configure no source, as for a cluster whose sources will all be streams
    #[arg(long, conflicts_with = "source")]
    no_source: bool,
    /// Hosts of a cluster; writes one configuration file for each. HOST:PORT sets a peer port other than 7307
    /// [default: a standalone node]
    #[arg(long, value_name = "HOST,HOST,HOST")]
    nodes: Option<String>,
    /// Hosts of new nodes for the cluster of the node on this host, whose file --config names. A standalone
    /// node also needs its own address in --nodes
    #[arg(long, value_name = "HOST,HOST")]
    #[arg(conflicts_with_all = ["source", "no_source", "data", "listen", "admin_listen", "replicas_user"])]
    join: Option<String>,
    #[command(flatten)]
    ports: PortArgs,
    #[command(flatten)]
    dialect: DialectArgs,
    /// Taken from a kingbus 0.8 configuration.
    #[arg(skip)]
    retain_bytes: Option<String>,
}

/// The ports of a new node.
#[derive(Debug, Args)]
struct PortArgs {
    /// Address of the MySQL port, to which replicas connect
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "0.0.0.0:3307")]
    listen: String,
    /// User name to create for replicas [default: repl]
    #[arg(long, value_name = "NAME")]
    replicas_user: Option<String>,
    /// File containing that user's password; or set KINGBUS_REPLICAS_PASSWORD [default: generated and
    /// printed]
    #[arg(long, value_name = "FILE")]
    replicas_password_file: Option<PathBuf>,
    /// Address of the admin port. Use 0.0.0.0:9306 to reach it from Prometheus on another host
    #[arg(long, value_name = "ADDRESS:PORT", default_value = ADMIN_DEFAULT)]
    admin_listen: String,
    /// The kingbus 0.8 node's password, used if no other is given.
    #[arg(skip)]
    known_password: Option<Secret>,
}

impl InitArgs {
    /// Prompts for settings, tests the source, writes the files and prints the next steps. The
    /// error is a message for the user.
    pub(crate) fn run(self) -> Result<()> {
        let owner = self.place.owner()?;
        if let Some(hosts) = &self.join {
            return join::run(
                &self.place.existing()?,
                owner.as_ref(),
                hosts,
                self.nodes.as_deref(),
            );
        }
        let file = self.place.file(owner.as_ref())?;
        let is_enough = self.source.source.is_some() && self.source.password()?.is_some();
        let questions = Questions(if is_enough { None } else { Terminal::open() });
        handle_interrupt(questions.0.as_ref());
        if questions.0.is_some() {
            note(
                "Press Enter to accept the default in brackets, or Ctrl-C to quit without writing \
                  anything.\n\n",
            );
        }

        let nodes = questions.text(
            self.nodes,
            "--nodes",
            "Cluster nodes as HOST,HOST,HOST (empty for a standalone node)",
            Some(""),
            cluster::parse,
        )?;
        let data = self.place.data(&questions, owner.as_ref())?;
        let (account, made_password) = self.ports.account(&questions)?;
        let source = (!self.no_source)
            .then(|| self.source.source(&questions, None))
            .transpose()?;
        let mut outcome = Outcome {
            file,
            owner,
            answers: Answers {
                data,
                retain_bytes: self.retain_bytes,
                listen: self.ports.listen.trim().to_owned(),
                account,
                admin_listen: self.ports.admin_listen.trim().to_owned(),
                admin_token: new_secret::<32>(),
                monitor_token: new_secret::<32>(),
                secret: new_secret::<32>(),
                source,
                cluster: (!nodes.is_empty()).then(|| Cluster {
                    nodes,
                    secret: new_secret::<32>(),
                }),
            },
            made_password,
        };
        let version = outcome.try_source(&self.source, &questions)?;
        outcome.write(self.dialect.or_source(version.as_deref()))
    }
}

impl PortArgs {
    /// Returns the replication account, and whether its password was generated.
    fn account(&self, questions: &Questions) -> Result<(Account, bool)> {
        let user = questions.text(
            self.replicas_user.clone(),
            "--replicas-user",
            "User name to create for replicas",
            Some("repl"),
            |text| Ok(text.to_owned()),
        )?;
        let given = secret(
            self.replicas_password_file.as_ref(),
            "--replicas-password-file",
            "KINGBUS_REPLICAS_PASSWORD",
        )?;
        let given = given.or_else(|| self.known_password.clone());
        let given = match (given, &questions.0) {
            (None, Some(terminal)) => {
                let answer =
                    terminal.ask_hidden("Password for that user (empty to generate one)")?;
                Some(answer).filter(|answer| !answer.reveal().is_empty())
            }
            (given, _) => given,
        };
        let made = given.is_none();
        let password = given.unwrap_or_else(new_secret::<16>);
        Ok((Account { user, password }, made))
    }
}

impl Outcome {
    /// Tests the source until the test passes or the user chooses to write the configuration
    /// anyway. Returns the source's version if the test passed.
    fn try_source(&mut self, args: &SourceArgs, questions: &Questions) -> Result<Option<String>> {
        let runtime = crate::runtime::new()?;
        loop {
            let config = self.read()?;
            let Some(source) = config.source.as_ref().filter(|_| args.is_checked()) else {
                return Ok(None);
            };
            let keys = Keys::new(&Secret::new(""));
            let definition = kingbus_ingest::configured::definition(source, &keys);
            let text = match runtime.block_on(check::check(&definition, &keys)) {
                Ok((found, facts)) => {
                    note(&format!("\n{found}"));
                    if facts.semi_sync_enabled == Some(true) && !args.replaces_0_8 {
                        let has_standby = check::has_standby(&definition, &keys, &config);
                        // Otherwise the node checks for itself.
                        if runtime.block_on(has_standby).is_ok_and(|is_so| is_so) {
                            self.leave_acknowledgements_to_standby();
                        }
                    }
                    return Ok(Some(facts.version));
                }
                Err(text) => text,
            };
            let Some(terminal) = &questions.0 else {
                bail!(
                    "{text}\nNothing was written. Use --check=false to write the configuration anyway"
                );
            };
            note(&format!("\n{text}\n\n"));
            let question =
                "Try again (t), change the answers (c), or write the configuration anyway (w)?";
            let choice = terminal.ask(question, Some("t"), |text| match text {
                "t" | "c" | "w" => Ok(text.to_owned()),
                _ => Err(anyhow!("answer t, c or w")),
            })?;
            match choice.as_str() {
                "w" => return Ok(None),
                "c" => {
                    let before = self.answers.source.take();
                    self.answers.source = Some(args.source(questions, before.as_ref())?);
                }
                _ => {}
            }
        }
    }

    fn leave_acknowledgements_to_standby(&mut self) {
        if let Some(source) = &mut self.answers.source {
            source.more.push(("semi_sync", "false".to_owned()));
        }
        note(
            "  It already has a semi-sync replica, so kingbus will not acknowledge (semi_sync = false). \
             Otherwise a failover to that replica could lose commits. If kingbus is to replace it, run \
             `kingbus source set --semi-sync` first.\n",
        );
    }
}

/// Generates a random hexadecimal secret.
fn new_secret<const BYTES: usize>() -> Secret {
    Secret::new(hex::encode(os::random::<[u8; BYTES]>()))
}
