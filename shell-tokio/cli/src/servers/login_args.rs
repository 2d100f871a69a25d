//! Collects the accounts that a command uses: the operator's on the MySQL servers, and those with which a
//! server replicates. None is stored.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use clap::Args;
use kingbus_admin_api::endpoints;
use kingbus_api::refusal::ErrorCode;
use kingbus_api::streams::{DEFAULT, STREAM_PASSWORD_VERSION, login_name};
use kingbus_base::types::StreamId;
use kingbus_log::state::failover_state::Server;
use kingbus_platform::config::new_source::NewSource;
use kingbus_platform::secret::Secret;
use kingbus_provision::{BackupDonor, Login};
use kingbus_sql_client::known_servers;

use super::connections::Connections;
use crate::client::node_args::NodeArgs;
use crate::client::{Client, ClientError};
use crate::option_files::find_password;
use crate::servers::tls_args::TlsArgs;
use crate::status::fetch_status;

#[derive(Debug, Args)]
#[command(next_help_heading = "Login to the MySQL servers")]
pub(crate) struct LoginArgs {
    /// An administrator's account on each server. It is not stored
    #[arg(long, default_value = "root")]
    user: String,
    /// File with that account's password [default: KINGBUS_MYSQL_PASSWORD, or a prompt]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    #[command(flatten)]
    tls: TlsArgs,
}

impl LoginArgs {
    /// The connections accept only the CAs that the node has recorded, for the servers that it knows.
    pub(crate) fn connections(&self, node: &Client) -> Result<Connections> {
        self.connections_with(node, None)
    }

    /// A command's own password variable takes precedence over the common one.
    pub(crate) fn connections_with(
        &self,
        node: &Client,
        variable: Option<&str>,
    ) -> Result<Connections> {
        import_recorded_cas(node)?;
        self.account(variable)
    }

    /// For a command that usually runs before there is a node.
    pub(crate) fn connections_if_any(&self, node: Option<Client>) -> Result<Connections> {
        match node.as_ref().map(import_recorded_cas) {
            None | Some(Ok(()) | Err(ClientError::Unreachable { .. })) => self.account(None),
            Some(Err(error)) => Err(error.into()),
        }
    }

    fn account(&self, variable: Option<&str>) -> Result<Connections> {
        let variables = Vec::from_iter(variable.into_iter().chain(["KINGBUS_MYSQL_PASSWORD"]));
        let account = format!("{} on the MySQL servers", self.user);
        let file = (self.password_file.as_ref(), "--password-file");
        let password = find_password(&account, file, &variables, None)?;
        Connections::new(NewSource {
            user: Some(self.user.clone()),
            password: Some(password.as_ref().map_or("", Secret::reveal).to_owned()),
            ..self.tls.settings()?
        })
    }
}

fn import_recorded_cas(node: &Client) -> Result<(), ClientError> {
    match node
        .call_once(&endpoints::RECORDED_CAS)
        .and_then(|json| json.parse())
    {
        Ok(recorded) => known_servers::lock().import(StreamId::DEFAULT, recorded.servers),
        // Release 1.2 records none.
        Err(error) if error.code() == ErrorCode::NotFound => {}
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Returns the login with which a server replicates from the stream's nodes. `shared_user` is their
/// `replicas.user`, whose password is replaced by one that is valid only in this stream.
pub(crate) fn node_login(
    node: &NodeArgs,
    shared_user: &str,
    user: Option<&str>,
    file: Option<&PathBuf>,
) -> Result<Login> {
    let stream = node.stream.other().unwrap_or(DEFAULT);
    let user = login_name(user.unwrap_or(shared_user), stream);
    let replicas = node.cluster.local_config().map(|config| config.replicas);
    let replicas = replicas.filter(|replicas| login_name(&replicas.user, stream) == user);
    let configured = replicas.map(|replicas| replicas.password);
    let mut login = replication_login(user, file, "KINGBUS_REPLICAS_PASSWORD", configured)?;
    if login.user == login_name(shared_user, stream)
        && fetch_status(&node.client()?)?.status.cluster_version >= STREAM_PASSWORD_VERSION
    {
        let password = Secret::new(&*login.password).for_stream(stream);
        login.password = password.reveal().to_owned();
    }
    Ok(login)
}

/// Asks for a login with which a server clones a backup, or `latest`, from the MySQL port `node`.
pub(crate) fn backup_donor(client: &Client, backup: &str, node: Server) -> Result<BackupDonor> {
    let clone = client.call(&endpoints::CLONE_LOGIN.of(backup))?.parse()?;
    Ok(BackupDonor {
        name: clone.backup,
        server_version: clone.server_version,
        gtids: clone.gtids.parse()?,
        plugins: clone.plugins,
        settings: clone.settings,
        node,
        login: Login {
            user: clone.user,
            password: clone.password,
        },
    })
}

/// Returns a login with which the source's binlog is read.
pub(super) fn source_login(node: &NodeArgs, user: String, file: Option<&PathBuf>) -> Result<Login> {
    let source = node.cluster.local_config().and_then(|config| config.source);
    let source = source.filter(|source| source.user == user && node.stream.other().is_none());
    let configured = source.map(|source| source.password);
    replication_login(user, file, "KINGBUS_SOURCE_PASSWORD", configured)
}

fn replication_login(
    user: String,
    file: Option<&PathBuf>,
    variable: &str,
    configured: Option<Secret>,
) -> Result<Login> {
    let account = format!("the account {user}");
    let file = (file, "--replication-password-file");
    let password = find_password(&account, file, &[variable], configured)?;
    let password = password
        .with_context(|| format!("The password of {account} is needed. Set {variable}."))?;
    let password = password.reveal().to_owned();
    Ok(Login { user, password })
}
