//! Collects the two connections of a restore: from the command to the server, and from the server to
//! a node.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use clap::Args;
use kingbus_admin_api::binlog::RestorePoint;
use kingbus_admin_api::headers::{host_name, is_loopback};
use kingbus_api::dump::user_until;
use kingbus_api::input::bare_host;
use kingbus_mysql::StoreAccount;
use kingbus_platform::config::user_input;
use kingbus_platform::secret::Secret;

use super::job::Access;
use crate::client::Client;
use crate::client::node_args::NodeArgs;
use crate::servers::login_args::{LoginArgs, node_login};
use crate::servers::replica_sql::check_replication_password;
use crate::servers::server_at;

#[derive(Debug, Args)]
#[command(next_help_heading = "Server to restore")]
#[command(mut_arg("user", |user| user.help("An account that can manage replication")))]
pub(super) struct ServerArgs {
    /// Host of the MySQL server that holds the backup, or is to get it
    #[arg(long, value_name = "HOST[:PORT]", required_unless_present = "data_dir")]
    host: Option<String>,
    /// Its TCP port [default: 3306]
    #[arg(long)]
    port: Option<u16>,
    #[command(flatten)]
    login: LoginArgs,
}

impl ServerArgs {
    pub(super) fn access(&self, client: Client) -> Result<Access> {
        let host = self
            .host
            .as_deref()
            .expect("it is required without --data-dir");
        let address = server_at(host, self.port)?;
        let connections = self
            .login
            .connections_with(&client, Some("KINGBUS_RESTORE_PASSWORD"))?;
        Ok(Access {
            client,
            connections,
            address,
        })
    }
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Replication from the node")]
pub(crate) struct ChannelArgs {
    /// Number of parallel applier threads
    #[arg(long, value_name = "N", default_value_t = 16)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(super) workers: u16,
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
    /// Accept a server whose system time zone or lower_case_table_names is not the source's
    #[arg(long)]
    pub(super) ignore_settings: bool,
}

impl ChannelArgs {
    /// Returns how the server logs in to the node. `local` is this machine's address as the server
    /// sees it.
    pub(super) fn account(
        &self,
        (node, admin_address): (&NodeArgs, &str),
        point: &RestorePoint,
        local: IpAddr,
    ) -> Result<StoreAccount> {
        let (host, port) = match &self.address {
            Some(address) => {
                let (host, port) = user_input::host(address).context("--node")?;
                (host, port.unwrap_or(point.port))
            }
            None => (node_host(admin_address, local)?, point.port),
        };
        let user = self.replication_user.as_deref();
        let login = node_login(
            node,
            &point.user,
            user,
            self.replication_password_file.as_ref(),
        )?;
        check_replication_password(&Secret::new(&*login.password))?;
        Ok(StoreAccount {
            host: bare_host(&host).to_owned(),
            port,
            user: user_until(
                &login.user,
                point.last.as_ref().map(|last| last.scn).unwrap_or_default(),
            ),
            password: login.password,
            compression: None,
        })
    }
}

/// Returns the host of the admin port, as the server reaches it.
fn node_host(admin_address: &str, local: IpAddr) -> Result<String> {
    // A node on an address such as 127.0.0.2 does not listen on 127.0.0.1, from which connections come.
    let is_alias = host_name(admin_address)
        .parse::<Ipv4Addr>()
        .is_ok_and(|ip| ip != Ipv4Addr::LOCALHOST);
    if is_loopback(admin_address) && !(is_alias && local.is_loopback()) {
        return Ok(local.to_string());
    }
    Ok(user_input::host(admin_address)?.0)
}

#[test]
fn server_is_pointed_at_an_address_that_it_can_reach() {
    for (admin, local, expected) in [
        ("kb1:9306", "10.0.0.1", "kb1"),
        ("127.0.0.1:9306", "10.0.0.1", "10.0.0.1"),
        ("127.0.0.2:9306", "10.0.0.1", "10.0.0.1"),
        ("127.0.0.2:9306", "127.0.0.1", "127.0.0.2"),
        ("[::1]:9306", "127.0.0.1", "127.0.0.1"),
    ] {
        let host = node_host(admin, local.parse().expect("an address"));
        assert_eq!(host.expect("a host"), expected, "{admin} from {local}");
    }
}
