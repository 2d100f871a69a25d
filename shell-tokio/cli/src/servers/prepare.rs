//! Implements `kingbus source prepare`, and the commands that turn semi-sync on and off.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::Args;
use kingbus_api::input::duration;
use kingbus_log::state::failover_state::Server;
use kingbus_platform::config::{Config, user_input};
use kingbus_provision::{Account, Login, Prepare, Procedure};

use super::login_args::LoginArgs;
use super::provision_world::ProvisionWorld;
use super::{MYSQL_PORT, run, server};
use crate::client::local_node;
use crate::client::node_args::{ClusterArgs, NodeArgs};
use crate::client::note;
use crate::option_files::find_password;
use crate::status;
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::output::{Incomplete, message};

const ACCOUNT: &str = "kingbus";
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The command needs a quorum, and the lack of one is the usual reason to run it.
const UNBLOCK_BY_HAND: &str = "To unblock commits without kingbus, run `SET GLOBAL \
    rpl_semi_sync_source_enabled = OFF` on the source. MariaDB and MySQL's older plugin call it \
    rpl_semi_sync_master_enabled.";

#[derive(Debug, Args)]
pub(crate) struct PrepareArgs {
    /// Host of the source
    #[arg(long, value_name = "HOST[:PORT]")]
    host: String,
    /// Its TCP port [default: 3306]
    #[arg(long)]
    port: Option<u16>,
    /// A replica to prepare too. Repeat it for each one, including the replicas of replicas
    #[arg(long = "replica", value_name = "HOST[:PORT]", value_parser = server)]
    replicas: Vec<Server>,
    /// The account to create for kingbus, with the password in KINGBUS_SOURCE_PASSWORD [default: that of
    /// the configuration, or kingbus]
    #[arg(long, value_name = "NAME")]
    account: Option<String>,
    /// The hosts from which that account may log in, such as 10.0.% [default: any]
    #[arg(long, value_name = "PATTERN")]
    account_host: Option<String>,
    /// How long to watch for statements that GTIDs do not allow, before they are rejected
    #[arg(long, value_name = "DURATION", default_value = "1min")]
    watch: String,
    /// Switch to GTIDs although some binlog readers are not named. A replica among them stops replicating
    #[arg(long)]
    ignore_readers: bool,
    /// Do not set binlog_row_metadata to FULL. DDL that bypasses the binlog can then reveal a hidden column
    #[arg(long)]
    keep_row_metadata: bool,
    /// Configuration file with the account [default: ./kingbus.toml or /etc/kingbus/kingbus.toml]
    #[arg(long, value_name = "FILE", env = "KINGBUS_CONFIG")]
    config: Option<PathBuf>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    login: LoginArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SemiSyncArgs {
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    login: LoginArgs,
    #[command(flatten)]
    node: NodeArgs,
}

impl PrepareArgs {
    pub(crate) fn run(self) -> Result<()> {
        let (host, port) =
            user_input::server(&self.host, self.port.unwrap_or(MYSQL_PORT)).context("--host")?;
        let source = Server { host, port };
        let watch_ms = duration::parse_ms(&self.watch).context("--watch")?;
        let file = self.config_file();
        let node = file
            .exists()
            .then(|| ClusterArgs::of_config(&file).client().ok());
        let mut world = ProvisionWorld::new(self.login.connections_if_any(node.flatten())?, None);
        let account = self.account()?;
        let user = account.user.clone();
        let password = account
            .password
            .clone()
            .filter(|password| !password.is_empty());
        let prepare = Prepare {
            source: source.clone(),
            replicas: self.replicas,
            account,
            watch_ms,
            ignores_readers: self.ignore_readers,
            keeps_row_metadata: self.keep_row_metadata,
        };
        if !run(&Procedure::Prepare(prepare), &mut world, &self.confirm)? {
            return Ok(());
        }
        // The account may be meant for other hosts only.
        if let Some(password) = password.filter(|_| self.account_host.is_none()) {
            let own = world.connections.as_user(Login {
                user: user.clone(),
                password,
            });
            own.open(&source, LOGIN_TIMEOUT, &["DO 1"]).map_err(|error| {
                Incomplete(format!(
                    "{source} is prepared, but '{user}' cannot log in from here: {error:#}. An existing \
                     account keeps its password. Use that one, or choose another name with --account."
                ))
            })?;
        }
        message(&format!(
            "{source} is ready for kingbus. If there is no node yet, run `kingbus init --source {source} \
             --source-user {user}`."
        ))
    }

    fn config_file(&self) -> PathBuf {
        self.config.clone().unwrap_or_else(local_node::place)
    }

    fn account(&self) -> Result<Account> {
        let configured = Config::load(&self.config_file())
            .ok()
            .and_then(|config| config.source);
        let configured = configured.filter(|source| {
            self.account
                .as_ref()
                .is_none_or(|name| *name == source.user)
        });
        let user = self
            .account
            .clone()
            .or_else(|| Some(configured.as_ref()?.user.clone()));
        let user = user.unwrap_or_else(|| ACCOUNT.to_owned());
        let password = find_password(
            &format!("kingbus's account '{user}'"),
            (None, ""),
            &["KINGBUS_SOURCE_PASSWORD"],
            configured.map(|source| source.password),
        )?;
        Ok(Account {
            user,
            host: self.account_host.clone(),
            password: password.map(|password| password.reveal().to_owned()),
        })
    }
}

impl SemiSyncArgs {
    pub(crate) fn run(self, is_on: bool) -> Result<()> {
        let client = self.node.client()?;
        let outcome = self.login.connections(&client).and_then(|connections| {
            let mut world = ProvisionWorld::new(connections, Some(client.clone()));
            run(&Procedure::SemiSync(is_on), &mut world, &self.confirm)
        });
        if outcome.is_err() && !is_on {
            note(UNBLOCK_BY_HAND);
        }
        if !outcome? {
            return Ok(());
        }
        status::wait_for_semi_sync(&client, is_on);
        message(if is_on {
            "Commits on the source wait for kingbus."
        } else {
            "Commits on the source do not wait for kingbus."
        })
    }
}
