//! Resolves the node address, TLS mode and token that a command uses.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use clap::Args;
use kingbus_admin_api::headers::is_loopback;
use kingbus_api::streams::{DEFAULT, parse_name};
use kingbus_base::invalid::InvalidValue;
use kingbus_platform::config::{ADMIN_DEFAULT, Config, user_input};

use super::selection::choose;
use super::{Client, Encryption, local_node, note};
use crate::option_files::{secret, text_of};

const HEADING: &str = "Connection options";

/// Selects the stream that a command works on.
#[derive(Debug, Args)]
pub(crate) struct StreamArg {
    /// The stream, in a cluster with several sources
    #[arg(long, value_name = "NAME", env = "KINGBUS_STREAM", value_parser = parse_name)]
    #[arg(help_heading = HEADING)]
    pub(crate) stream: Option<String>,
}

impl StreamArg {
    /// Returns the stream's name, unless it is the default one.
    pub(crate) fn other(&self) -> Option<&str> {
        self.stream.as_deref().filter(|name| *name != DEFAULT)
    }
}

/// The options that select a node and one of its streams.
#[derive(Debug, Args)]
pub(crate) struct NodeArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    #[command(flatten)]
    pub(crate) stream: StreamArg,
}

impl NodeArgs {
    pub(crate) fn client(&self) -> Result<Client> {
        choose(self.clients()?)
    }

    pub(crate) fn clients(&self) -> Result<Vec<Client>> {
        Ok(self
            .cluster
            .clients()?
            .into_iter()
            .map(|client| client.in_stream(self.stream.stream.clone()))
            .collect())
    }
}

/// The options that select a node and authenticate to it.
#[derive(Debug, Args)]
pub(crate) struct ClusterArgs {
    /// The node's admin address, as HOST (port 9306), HOST:PORT or a URL; https:// requires TLS. Of several,
    /// the first that has a leader is used [default: admin.listen from the configuration file, or
    /// 127.0.0.1:9306]
    #[arg(long, value_name = "ADDRESS,...", env = "KINGBUS_ADMIN", help_heading = HEADING)]
    admin: Vec<String>,
    /// File containing the admin token; or set KINGBUS_ADMIN_TOKEN [default: the token in the configuration
    /// file, for that node only]
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    token_file: Option<PathBuf>,
    /// CA certificate for verifying the node: ca.pem from any node's data directory, unless admin.ssl_cert
    /// is set
    #[arg(long, value_name = "FILE", env = "KINGBUS_ADMIN_CA", help_heading = HEADING)]
    ca: Option<PathBuf>,
    /// Configuration file of a node on this host [default: ./kingbus.toml or /etc/kingbus/kingbus.toml]
    #[arg(long, value_name = "FILE", env = "KINGBUS_CONFIG", help_heading = HEADING)]
    config: Option<PathBuf>,
}

impl ClusterArgs {
    /// Selects the node with this configuration.
    pub(crate) fn of_config(file: &Path) -> ClusterArgs {
        ClusterArgs {
            admin: Vec::new(),
            token_file: None,
            ca: None,
            config: Some(file.to_owned()),
        }
    }

    /// Returns the path of the local node's configuration.
    pub(crate) fn config(&self) -> PathBuf {
        self.config.clone().unwrap_or_else(local_node::place)
    }

    /// Returns the configuration of the node, if it is on this machine and this user can read it.
    pub(crate) fn local_config(&self) -> Option<Config> {
        let own = local_node::find(self.config.as_deref(), |_| {}).ok()??;
        let is_meant = local_node::is_at(own.address, self.client().ok()?.address());
        is_meant.then(|| Config::load(&self.config()).ok())?
    }

    /// Builds a client for the node, or for one of several. Fails if the arguments are invalid.
    pub(crate) fn client(&self) -> Result<Client> {
        choose(self.clients()?)
    }

    /// Fails if the node could be one of several, for a command that is about that very node.
    pub(crate) fn require_one_node(&self) -> Result<()> {
        if self.clients()?.len() > 1 {
            bail!(InvalidValue::of(
                "--admin",
                "this command is about one node. Give only its address"
            ));
        }
        Ok(())
    }

    /// Builds a client for each node in a comma-separated list. There is at least one.
    pub(crate) fn clients(&self) -> Result<Vec<Client>> {
        let listed = self.admin.iter().flat_map(|list| list.split(','));
        let mut addresses: Vec<_> = listed
            .map(str::trim)
            .filter(|address| !address.is_empty())
            .map(Some)
            .collect();
        if addresses.is_empty() {
            addresses.push(None);
        }
        addresses
            .into_iter()
            .map(|address| self.client_of(address))
            .collect()
    }

    /// Builds a client for an address that the node has reported for another member. The token from the
    /// configuration file is sent there only if that member has a certificate from a trusted CA.
    pub(super) fn client_of_member(&self, first: &Client, address: &str) -> Result<Client> {
        let scheme = if first.encryption == Encryption::Always {
            "https://"
        } else {
            ""
        };
        let client = self.client_of(Some(&format!("{scheme}{address}")))?;
        if client.token.is_some() || first.token.is_none() {
            return Ok(client);
        }
        let own_ca = || Some(self.local_config()?.data.join("ca.pem"));
        let file = self.ca.clone().or_else(own_ca);
        let Some(ca) = file.and_then(|file| text_of(&file, "--ca").ok()) else {
            return Ok(client);
        };
        Client::new(
            address.to_owned(),
            address.to_owned(),
            Encryption::Always,
            Some(&ca),
            first.token.clone(),
            None,
        )
    }

    fn client_of(&self, admin: Option<&str>) -> Result<Client> {
        let (scheme, named) = match admin.map(|named| named.split_once("://")) {
            Some(Some((scheme, named))) => (Some(scheme), Some(named)),
            Some(None) => (None, admin),
            None => (None, None),
        };
        let named = named.map(|named| match scheme {
            // A URL without a port means that of its scheme, as behind a proxy.
            Some(_) => named.trim_end_matches('/').to_owned(),
            None => with_port(named.trim_end_matches('/')),
        });
        let named = named.as_deref();
        // With an explicit address, do not warn about ignored configuration files.
        let say = |text: &str| {
            if named.is_none() {
                note(text);
            }
        };
        let own = local_node::find(self.config.as_deref(), say)?;
        // A token from a configuration file is sent only to that file's admin address.
        let own = own.filter(|own| named.is_none_or(|named| local_node::is_at(own.address, named)));
        let at = match (&own, named) {
            (Some(own), _) => own.address.to_string(),
            (None, Some(named)) => named.to_owned(),
            (None, None) => ADMIN_DEFAULT.to_owned(),
        };
        let ca = self.ca.as_ref().map(|file| text_of(file, "--ca"));
        let ca = ca.transpose()?;
        let encryption = match scheme {
            Some("https") => Encryption::Always,
            Some("http") if ca.is_some() => {
                bail!("--ca cannot be used with http://. Use https://, or omit --ca");
            }
            Some("http") => Encryption::Never,
            Some(other) => {
                bail!("--admin: unsupported scheme `{other}://`; expected http:// or https://");
            }
            None if ca.is_some() || own.as_ref().is_some_and(|own| own.requires_tls) => {
                Encryption::Always
            }
            None if is_loopback(&at) => Encryption::Never,
            None => Encryption::Always,
        };
        let given = secret(
            self.token_file.as_ref(),
            "--token-file",
            "KINGBUS_ADMIN_TOKEN",
        )?;
        let found = own.map_or(Ok(None), |own| own.token);
        let (token, token_error) = match (given, found) {
            (Some(given), _) => (Some(given), None),
            (None, Ok(found)) => (found, None),
            (None, Err(token_error)) => (None, Some(token_error.to_string())),
        };
        let address = named.map_or_else(|| at.clone(), str::to_owned);
        Client::new(address, at, encryption, ca.as_deref(), token, token_error)
    }
}

/// Appends the default admin port to an address that has none.
fn with_port(address: &str) -> String {
    let (_, port) = ADMIN_DEFAULT.rsplit_once(':').expect("it has a port");
    match user_input::host(address) {
        Ok((host, None)) => format!("{host}:{port}"),
        Ok((_, Some(_))) | Err(_) => address.trim().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_without_a_port_gets_the_admin_port() {
        let addresses = ["db1", "db1:80", "::1", "[::1]", "[::1]:7"].map(with_port);
        assert_eq!(
            addresses,
            ["db1:9306", "db1:80", "[::1]:9306", "[::1]:9306", "[::1]:7"]
        );
    }
}
