//! Defines the command line and dispatches its subcommands.

pub mod archive;
pub mod changes;
pub mod client;
pub mod dump;
pub mod failover;
pub mod find;
pub mod import;
pub mod init;
pub mod inspect_log;
pub mod listings;
pub mod local_node;
pub mod members;
pub mod node_args;
pub mod output_file;
pub mod progress;
pub mod recover;
pub mod remote_files;
pub mod restore;
pub mod status;
pub mod status_text;
pub mod upgrade;
pub mod users;
pub mod verify;

use std::io::Write;
use std::path::{Path, PathBuf};

use clap::{Args, Parser, Subcommand};
use serde_json::{Value, json};

use self::archive::ArchiveCommand;
use self::changes::ChangesArgs;
use self::client::Method;
use self::dump::DumpArgs;
use self::failover::AddArgs;
use self::failover::FailoverArgs;
use self::failover::ListArgs;
use self::failover::RemoveArgs;
use self::failover::SwitchArgs;
use self::find::FindArgs;
use self::import::ImportArgs;
use self::init::ConvertArgs;
use self::init::InitArgs;
use self::listings::ListingArgs;
use self::members::MembersCommand;
use self::node_args::NodeArgs;
use self::recover::RecoverArgs;
use self::restore::RestoreArgs;
use self::status::StatusArgs;
use self::upgrade::UpgradeCommand;
use self::users::UserCommand;
use self::verify::VerifyArgs;
use super::http::consumers::ConsumersCommand;
use super::http::retention::RetentionCommand;
use super::http::schema::SchemaCommand;
use super::http::v1::leaders_source;
use crate::config::{Config, Log, Record, parse_start, user_input};
use crate::secret::Secret;
use crate::serve::{self, logging};

/// A distributed store for MySQL binlogs: follows a source, keeps its binlog on several nodes, serves it
/// to replicas as if it were the source.
#[derive(Debug, Parser)]
#[command(version, max_term_width = 100)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Write the configuration of a new node
    Init(Box<InitArgs>),
    /// Write the configuration of a new node from that of kingbus 0.8
    Convert(Box<ConvertArgs>),
    /// Run a node
    Serve {
        /// The node's configuration, see kingbus.example.toml
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Record what the node is told, for its developers: a new file, which will hold binlog
        #[arg(long, value_name = "FILE")]
        record: Option<PathBuf>,
        /// The recording ends when its file would be longer
        #[arg(long, value_name = "MIB", default_value_t = 4096, requires = "record")]
        record_mib_max: u64,
    },
    /// Say whether a configuration can be used, and what is wrong with it
    CheckConfig {
        /// The file [default: kingbus.toml, here or in /etc/kingbus]
        #[arg(value_name = "FILE")]
        file: Option<PathBuf>,
        /// The same
        #[arg(
            long = "config",
            value_name = "FILE",
            conflicts_with = "file",
            env = "KINGBUS_CONFIG"
        )]
        named: Option<PathBuf>,
    },
    /// Show how the cluster is, and what is wrong
    Status(StatusArgs),
    /// Fail, with the reason, unless the node serves replicas: for the health checks of containers
    Health {
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Forget old binlog files, on all nodes
    Purge {
        #[command(flatten)]
        node: NodeArgs,
        /// Everything before this binlog file goes, as with PURGE BINARY LOGS TO
        #[arg(long, value_name = "FILE")]
        to: String,
    },
    /// Show or change how much binlog is kept, on all nodes
    Retention {
        #[command(subcommand)]
        command: RetentionCommand,
    },
    /// Have another voter lead
    #[command(name = "hand-over")]
    TransferLeadership {
        #[command(flatten)]
        node: NodeArgs,
    },
    /// List the binlog files that are stored: length, last commit and GTIDs
    Binlogs(ListingArgs),
    /// List the clients that read binlog, of all nodes
    Replicas(ListingArgs),
    /// Say where a transaction is: file, position, length and time
    Find(FindArgs),
    /// Print the changes of rows as they come, a JSON object a line
    Changes(ChangesArgs),
    /// List the programs that read changes under a name, or say how far one is
    Consumers {
        #[command(subcommand)]
        command: ConsumersCommand,
    },
    /// Keep the names of columns, for a source that does not write them into its binlog
    Schema {
        #[command(subcommand)]
        command: SchemaCommand,
    },
    /// Say how to get a database back to where it was before a transaction
    RestorePoint(RestoreArgs),
    /// List, get back or check the binlog files that are archived
    Archive {
        #[command(subcommand)]
        command: ArchiveCommand,
    },
    /// Write binlog files as they were on the source, from the nodes and the archive
    Dump(DumpArgs),
    /// Begin a store from binlog files or an archive; the node must not run meanwhile
    Import(ImportArgs),
    /// Read all binlog of a node and of the archive, and say what is damaged or missing
    Verify(VerifyArgs),
    /// Try, name, show, pause or leave the source that the cluster follows
    Source {
        #[command(subcommand)]
        command: SourceCommand,
    },
    /// List, make, change or remove accounts of the port for replicas
    User {
        #[command(subcommand)]
        command: UserCommand,
    },
    /// Look whether a new version can be installed
    Upgrade {
        #[command(subcommand)]
        command: UpgradeCommand,
    },
    /// Have one node go on alone after most voters are lost for good; it must not run meanwhile
    Recover(RecoverArgs),
    /// Show or change which nodes belong to the cluster
    Members {
        #[command(subcommand)]
        command: MembersCommand,
    },
}

#[derive(Debug, Subcommand)]
enum SourceCommand {
    /// Log in to a source as the store would, and say what is wrong
    Test {
        #[command(flatten)]
        node: NodeArgs,
        #[command(flatten)]
        source: Box<SourceArgs>,
    },
    /// Follow this source from now on
    Set {
        #[command(flatten)]
        node: NodeArgs,
        #[command(flatten)]
        source: Box<SourceArgs>,
    },
    /// Follow no source; what is stored stays and is served
    Stop {
        #[command(flatten)]
        node: NodeArgs,
    },
    /// List the servers that can take the source's place, and how they are
    Candidates(ListArgs),
    /// Add a server that can take the source's place, or change how it is followed
    Add(AddArgs),
    /// Have a server no more take the source's place
    Remove(RemoveArgs),
    /// Say when another server takes the source's place by itself
    Failover(FailoverArgs),
    /// Have another server take the source's place
    Switch(SwitchArgs),
    /// Stop following the source for a while; it stays named
    Pause {
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Follow the source again
    Resume {
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Show the source
    Show {
        #[command(flatten)]
        node: NodeArgs,
        /// As JSON
        #[arg(long)]
        json: bool,
    },
}

/// A source.
#[derive(Debug, Args)]
pub struct SourceArgs {
    /// Name or address
    #[arg(long)]
    host: String,
    /// TCP port
    #[arg(long, default_value_t = 3306)]
    port: u16,
    /// Account with REPLICATION SLAVE
    #[arg(long)]
    user: String,
    /// File with its password; or KINGBUS_SOURCE_PASSWORD in the environment
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Where an empty store begins: earliest, now, or a GTID set
    #[arg(long, default_value = "earliest")]
    start: String,
    /// Do not be a semi-synchronous replica
    #[arg(long)]
    no_semi_sync: bool,
    /// What the connection is compressed by: zlib, zstd, uncompressed, or several with commas, of which the
    /// first that the source has is taken [default: uncompressed]
    #[arg(long, value_name = "ALGORITHMS")]
    compression_algorithms: Option<String>,
    /// Level of zstd, 1 to 22 [default: 3]
    #[arg(long, value_name = "LEVEL")]
    zstd_compression_level: Option<u8>,
    /// disabled, preferred, required, verify_ca or verify_identity, as with mysql [default: preferred; with
    /// --ssl-ca verify_ca]
    #[arg(long, value_name = "MODE")]
    ssl_mode: Option<String>,
    /// File with the authorities that the source's certificate may come from
    #[arg(long, value_name = "FILE")]
    ssl_ca: Option<PathBuf>,
    /// File with a certificate for the source, whose account asks for one
    #[arg(long, value_name = "FILE")]
    ssl_cert: Option<PathBuf>,
    /// File with the certificate's private key
    #[arg(long, value_name = "FILE")]
    ssl_key: Option<PathBuf>,
    /// File with the source's RSA key (its public_key.pem), for the password where the connection is not
    /// encrypted
    #[arg(long, value_name = "FILE")]
    public_key: Option<PathBuf>,
    /// Take any such key that the other side sends: on a network that you trust
    #[arg(long)]
    get_public_key: bool,
}

impl Cli {
    /// Runs the command and returns the exit code, or an error message for the user.
    pub fn run(self) -> Result<u8, String> {
        let done = match self.command {
            Command::Status(status) => return status.run(),
            Command::Health { node } => status::serves(&node.client()?),
            Command::Init(init) => init.run(),
            Command::Convert(convert) => convert.run(),
            Command::Serve {
                config,
                record,
                record_mib_max,
            } => {
                logging::start(&Log::of(&config));
                let mut config = Config::load(&config).map_err(|error| error.to_string())?;
                config.record = record.map(|file| Record {
                    file,
                    bytes_max: record_mib_max.saturating_mul(1 << 20),
                });
                serve::run(&config)
            }
            Command::Purge { node, to } => {
                let body = json!({ "to": to });
                node.client()?.ask(Method::Post(body), "/purge")?;
                say("done: a majority of the nodes knows; each deletes its files by itself\n")
            }
            Command::CheckConfig { file, named } => {
                let file = file.or(named).unwrap_or_else(local_node::place);
                logging::start(&Log::default());
                let config = Config::load(&file).map_err(|error| error.to_string());
                logging::flush();
                let config = config?;
                say(&format!(
                    "{} can be used by node {}\n",
                    file.display(),
                    config.node()
                ))
            }
            Command::Binlogs(look) => look.binlogs(),
            Command::Replicas(look) => look.replicas(),
            Command::Find(find) => find.run(),
            Command::Changes(changes) => changes.run(),
            Command::Consumers { command } => command.run(),
            Command::Schema { command } => command.run(),
            Command::RestorePoint(restore) => restore.run(),
            Command::Archive { command } => command.run(),
            Command::Dump(dump) => dump.run(),
            Command::Import(import) => import.run(),
            Command::Verify(verify) => verify.run(),
            Command::TransferLeadership { node } => {
                node.client()?.ask(Method::Post(json!({})), "/handover")?;
                say("done: another node leads\n")
            }
            Command::Retention { command } => command.run(),
            Command::Source { command } => command.run(),
            Command::Recover(recover) => recover.run(),
            Command::Upgrade { command } => command.run(),
            Command::Members { command } => command.run(),
            Command::User { command } => command.run(),
        };
        done.map(|()| 0)
    }
}

impl SourceCommand {
    fn run(self) -> Result<(), String> {
        match self {
            SourceCommand::Test { node, source } => {
                let client = node.client()?;
                let begun = client.ask(Method::Post(source.body()?), "/v1/source/test")?;
                say(&listings::wait_for_operation(&client, &begun)?)
            }
            SourceCommand::Set { node, source } => {
                let client = node.client()?;
                client.ask(Method::Put(source.body()?), "/source")?;
                say("done: a majority of the nodes has it\n")?;
                say(&status::wait_until_streaming(&client))
            }
            SourceCommand::Stop { node } => {
                node.client()?.ask(Method::Delete, "/source")?;
                say("done: no source is followed\n")
            }
            SourceCommand::Candidates(list) => list.run(),
            SourceCommand::Add(add) => add.run(),
            SourceCommand::Remove(remove) => remove.run(),
            SourceCommand::Failover(failover) => failover.run(),
            SourceCommand::Switch(switch) => switch.run(),
            SourceCommand::Pause { node } => {
                let client = node.client()?;
                client.ask(Method::Post(json!({})), "/v1/source/pause")?;
                say("done: the source is not followed until `kingbus source resume`\n")
            }
            SourceCommand::Resume { node } => {
                let client = node.client()?;
                client.ask(Method::Post(json!({})), "/v1/source/resume")?;
                say("done: the source is followed again\n")
            }
            SourceCommand::Show { node, json } => {
                let client = node.client()?;
                if json {
                    return say(&pretty(&client.ask(Method::Get, "/source")?));
                }
                let answer = status::fetch_status(&client)?;
                say(&(status_text::source(leaders_source(&answer.status)) + "\n"))
            }
        }
    }
}

impl SourceArgs {
    /// Builds the body of `PUT /source`.
    pub(super) fn body(&self) -> Result<Value, String> {
        parse_start(&self.start).map_err(|text| format!("--start: {text}"))?;
        let variable = "KINGBUS_SOURCE_PASSWORD";
        let password = secret(self.password_file.as_ref(), "--password-file", variable)?;
        let password = password
            .ok_or_else(|| format!("no password: give --password-file FILE, or set {variable}"))?;
        let mut body = json!({
            "host": self.host,
            "port": self.port,
            "user": self.user,
            "password": password.reveal(),
            "start": self.start,
            "semi_sync": !self.no_semi_sync,
        });
        // Sent only when set, because nodes on older versions do not know these fields.
        if let Some(algorithms) = &self.compression_algorithms {
            body["compression_algorithms"] = json!(algorithms);
        }
        if let Some(level) = self.zstd_compression_level {
            body["zstd_compression_level"] = json!(level);
        }
        if let Some(mode) = &self.ssl_mode {
            body["ssl_mode"] = json!(mode);
        }
        if self.get_public_key {
            body["get_public_key"] = json!(true);
        }
        for (field, option, file) in [
            ("ssl_ca", "--ssl-ca", &self.ssl_ca),
            ("ssl_cert", "--ssl-cert", &self.ssl_cert),
            ("ssl_key", "--ssl-key", &self.ssl_key),
            ("public_key", "--public-key", &self.public_key),
        ] {
            if let Some(file) = file {
                body[field] = json!(text_of(file, option)?);
            }
        }
        Ok(body)
    }
}

/// Reads a secret from a file or an environment variable.
pub(crate) fn secret(
    file: Option<&PathBuf>,
    option: &str,
    name: &str,
) -> Result<Option<Secret>, String> {
    let variable = |name| std::env::var(name).ok();
    let text = match file {
        None => variable(name),
        Some(file) => Some(text_of(file, option)?),
    };
    Ok(text.map(|text| Secret::new(user_input::secret(&text))))
}

/// Reads the file named by a command-line option.
pub(crate) fn text_of(file: &Path, option: &str) -> Result<String, String> {
    let file = user_input::path(file, std::env::var("HOME").ok());
    let file = file.map_err(|text| format!("{option} {text}"))?;
    user_input::read(&file).map_err(|error| format!("{option} {}: {error}", file.display()))
}

pub(super) fn pretty(value: &Value) -> String {
    format!("{value:#}\n")
}

pub(crate) fn say(text: &str) -> Result<(), String> {
    let said = std::io::stdout().write_all(text.as_bytes());
    said.map_err(|error| format!("the output cannot be written: {error}"))
}
