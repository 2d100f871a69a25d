//! Defines what the cluster remembers so that TLS verification is never lost: the CAs of the servers that it
//! logs in to, and the CAs with which those servers verify the nodes.

use std::fmt;
use std::str::FromStr;

use kingbus_base::invalid::InvalidValue;
use serde::{Deserialize, Serialize};

use super::applied::Applied;
use super::catalog::{Catalog, SourceDefinition};
use super::cdc::QueryServer;
use super::failover_state::Server;
use super::stored::CAS_VERSION;

/// The SHA-256 of a CA's `SubjectPublicKeyInfo`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaKey(pub [u8; 32]);

/// It is stored as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerCa {
    Key(CaKey),
    /// The server was in use before CAs were recorded, and has sent none since.
    Exempt,
}

/// The options with which a replication channel verifies its source. It is stored as it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelCa {
    /// `SOURCE_SSL_CA` and `SOURCE_SSL_CAPATH`, which are paths on the server's own host.
    pub file: String,
    pub directory: String,
    /// `SOURCE_SSL_VERIFY_SERVER_CERT`.
    pub verifies_name: bool,
}

impl Applied {
    /// Whether the cluster version can store the CAs.
    pub fn stores_cas(&self) -> bool {
        self.cluster_version >= CAS_VERSION
    }

    pub fn server_ca(&self, server: &Server) -> Option<ServerCa> {
        if self.stores_cas() {
            self.catalog.safeguards.server_cas.get(server).copied()
        } else {
            self.catalog.identity.as_ref().map(|_| ServerCa::Exempt)
        }
    }
}

impl Catalog {
    /// Returns every server that a node logs in to.
    pub fn login_servers(&self) -> Vec<Server> {
        let query_server = match &self.cdc.query_server {
            Some(QueryServer::Fixed(definition)) => Some(&**definition),
            Some(QueryServer::Source { .. }) | None => None,
        };
        let all = self.definitions().chain(query_server);
        all.map(SourceDefinition::server).collect()
    }

    /// Keeps an upgrade from locking kingbus out of the servers that it already uses.
    pub(super) fn exempt_servers_in_use(&mut self) {
        if self.identity.is_some() {
            let servers = self.login_servers().into_iter();
            self.safeguards.server_cas = servers.map(|one| (one, ServerCa::Exempt)).collect();
        }
    }

    pub(super) fn record_ca(&mut self, server: &Server, key: CaKey) {
        if !matches!(
            self.safeguards.server_cas.get(server),
            Some(ServerCa::Key(_))
        ) {
            self.accept_ca(server, key);
        }
    }

    pub(super) fn accept_ca(&mut self, server: &Server, key: CaKey) {
        let cas = &mut self.safeguards.server_cas;
        cas.insert(server.clone(), ServerCa::Key(key));
        self.forget_unused_cas();
    }

    pub(super) fn set_channel_ca(&mut self, server: &Server, ca: Option<ChannelCa>) {
        let cas = &mut self.safeguards.channel_cas;
        cas.remove(server);
        cas.extend(ca.map(|ca| (server.clone(), ca)));
        self.forget_unused_cas();
    }

    pub(super) fn forget_unused_cas(&mut self) {
        let used = self.login_servers();
        let safeguards = &mut self.safeguards;
        safeguards.server_cas.retain(|one, _| used.contains(one));
        safeguards.channel_cas.retain(|one, _| used.contains(one));
    }
}

impl fmt::Display for CaKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for CaKey {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<CaKey, InvalidValue> {
        let invalid = || InvalidValue::new("a CA's fingerprint is 64 hexadecimal digits");
        let digits: Option<Vec<u32>> = text.chars().map(|digit| digit.to_digit(16)).collect();
        let digits = digits.filter(|all| all.len() == 64).ok_or_else(invalid)?;
        let byte = |at: usize| (digits[2 * at] << 4 | digits[2 * at + 1]) as u8;
        Ok(CaKey(std::array::from_fn(byte)))
    }
}
