//! Collects the two connections of a restore: from the command to the server, and from the server to
//! a node.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::Args;
use kingbus_core::api::dump::user_until;
use kingbus_core::failover::mysql::StoreAccount;
use kingbus_core::log::state::catalog::SourceDefinition;

use crate::cli::init::terminal::{Terminal, handle_interrupt};
use crate::cli::node_args::NodeArgs;
use crate::cli::option_files::{secret, text_of};
use crate::config::new_source::NewSource;
use crate::config::user_input;
use crate::http::cross_site::is_loopback;
use crate::http::restore_point::RestorePoint;
use crate::secret::{Keys, Secret};

/// The longest password that `CHANGE REPLICATION SOURCE TO` accepts.
const PASSWORD_BYTES_MAX: usize = 32;

#[derive(Debug, Args)]
#[command(next_help_heading = "Server to restore")]
pub(super) struct ServerArgs {
    /// Host of the MySQL server that holds the backup
    #[arg(long, value_name = "HOST[:PORT]")]
    host: String,
    /// Its TCP port [default: 3306]
    #[arg(long)]
    port: Option<u16>,
    /// An account on it that can manage replication
    #[arg(long, default_value = "root")]
    user: String,
    /// File with that account's password [default: KINGBUS_RESTORE_PASSWORD, or a prompt]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// disabled, preferred, required, verify_ca or verify_identity [default: preferred; with --ssl-ca,
    /// verify_ca]
    #[arg(long, value_name = "MODE")]
    ssl_mode: Option<String>,
    /// File with the CA that signed the server's certificate
    #[arg(long, value_name = "FILE")]
    ssl_ca: Option<PathBuf>,
    /// File with a client certificate
    #[arg(long, value_name = "FILE", requires = "ssl_key")]
    ssl_cert: Option<PathBuf>,
    /// File with its private key
    #[arg(long, value_name = "FILE", requires = "ssl_cert")]
    ssl_key: Option<PathBuf>,
    /// Without TLS, encrypt the password with the RSA key that the server sends
    #[arg(long)]
    get_public_key: bool,
}

impl ServerArgs {
    /// Returns the server, with its secrets sealed by `keys`.
    pub(super) fn definition(&self, keys: &Keys) -> Result<SourceDefinition, String> {
        let given = secret(
            self.password_file.as_ref(),
            "--password-file",
            "KINGBUS_RESTORE_PASSWORD",
        )?;
        let password = match given {
            Some(password) => password,
            None => prompt(&format!("Password of {} on {}", self.user, self.host))?
                .unwrap_or(Secret::new("")),
        };
        let read = |file: &Option<PathBuf>, option| {
            file.as_ref().map(|file| text_of(file, option)).transpose()
        };
        let server = NewSource {
            host: Some(self.host.clone()),
            port: self.port,
            user: Some(self.user.clone()),
            password: Some(password.reveal().to_owned()),
            ssl_mode: self.ssl_mode.clone(),
            ssl_ca: read(&self.ssl_ca, "--ssl-ca")?,
            ssl_cert: read(&self.ssl_cert, "--ssl-cert")?,
            ssl_key: read(&self.ssl_key, "--ssl-key")?,
            get_public_key: Some(self.get_public_key),
            ..NewSource::default()
        };
        server.apply(None, keys)
    }
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Replication from the node")]
pub(super) struct ChannelArgs {
    /// The node's MySQL port, as the server reaches it [default: on the host of --admin]
    #[arg(long = "node", value_name = "HOST[:PORT]")]
    address: Option<String>,
    /// A replication account of the node [default: its replicas.user]
    #[arg(long, value_name = "NAME")]
    replication_user: Option<String>,
    /// File with that account's password [default: KINGBUS_REPLICAS_PASSWORD, that of the local
    /// configuration, or a prompt]
    #[arg(long, value_name = "FILE")]
    replication_password_file: Option<PathBuf>,
}

impl ChannelArgs {
    /// Returns how the server logs in to the node. `local` is this machine's address as the server
    /// sees it.
    pub(super) fn account(
        &self,
        (node, admin_address): (&NodeArgs, &str),
        point: &RestorePoint,
        local: IpAddr,
    ) -> Result<StoreAccount, String> {
        let (host, port) = match &self.address {
            Some(address) => {
                let (host, port) =
                    user_input::host(address).map_err(|text| format!("--node: {text}"))?;
                (host, port.unwrap_or(point.port))
            }
            None if is_loopback(admin_address) => (local.to_string(), point.port),
            None => (user_input::host(admin_address)?.0, point.port),
        };
        let user = self.replication_user.as_ref().unwrap_or(&point.user);
        let (option, variable) = ("--replication-password-file", "KINGBUS_REPLICAS_PASSWORD");
        let configured = || {
            let replicas = node.local_config()?.replicas;
            (replicas.user == *user).then_some(replicas.password)
        };
        let given = secret(self.replication_password_file.as_ref(), option, variable)?;
        let password = match given.or_else(configured) {
            Some(password) => Some(password),
            None => prompt(&format!("Password of {user} on the node"))?,
        };
        let password = password.ok_or(format!(
            "The password of the node's account {user} is needed. Give {option}, or set {variable}."
        ))?;
        if password.reveal().len() > PASSWORD_BYTES_MAX {
            return Err(format!(
                "MySQL cannot replicate with a password of over {PASSWORD_BYTES_MAX} bytes. Create another \
                 account with `kingbus users add`, and pass it with --replication-user."
            ));
        }
        Ok(StoreAccount {
            host: host.trim_matches(['[', ']']).to_owned(),
            port,
            user: user_until(
                user,
                point.last.as_ref().map(|last| last.scn).unwrap_or_default(),
            ),
            password: password.reveal().to_owned(),
        })
    }
}

/// Asks for a password. Returns `None` without a terminal.
fn prompt(question: &str) -> Result<Option<Secret>, String> {
    let Some(terminal) = Terminal::open() else {
        return Ok(None);
    };
    handle_interrupt(Some(&terminal));
    terminal.ask_hidden(question).map(Some)
}
