//! Decides which servers may be sent a password over TLS.
//!
//! A full `caching_sha2_password` authentication sends the password itself. Without a configured CA, a server
//! is recognized by the self-signed CA that it sent when it was first reached. Its own certificate would not
//! do, because that key changes at a renewal.

use std::collections::BTreeMap;

use kingbus_base::types::StreamId;
use kingbus_log::state::applied::Applied;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::verification::{CaKey, ServerCa};
use serde::{Deserialize, Serialize};

use crate::{Failure, Misconfiguration, Retry};

const REMEDY: &str = "Give its CA with --ssl-ca, or use --get-public-key to send the password to any server \
    at this address";

/// What a TLS handshake has proved about a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Issuer {
    /// A configured CA has issued its certificate, or one of the system's has, for its name.
    Verified,
    /// A self-signed CA that it sent has issued its certificate.
    SelfSigned(CaKey),
    Unknown,
}

/// Whether a server is the one that the password is meant for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Trust {
    Trusted,
    /// It cannot be verified, but was in use before that was required.
    Exempt,
    #[default]
    NoCa,
    /// It has sent this CA, or none, instead of the recorded one.
    OtherCa(Option<CaKey>),
}

impl Trust {
    /// Fails unless the password may be sent.
    pub fn check(self) -> Result<(), Failure> {
        let (cause, retry) = match self {
            Trust::Trusted | Trust::Exempt => return Ok(()),
            Trust::NoCa => (Misconfiguration::NoCa, Retry::Seldom),
            Trust::OtherCa(_) => (Misconfiguration::OtherCa, Retry::Soon),
        };
        let problem = self.problem().expect("it is not trusted");
        let failure = Failure::from(format!("the password was not sent, because {problem}"));
        Err(Failure { retry, ..failure }.caused_by(cause))
    }

    /// Describes the consequence for a login that has succeeded.
    pub fn risk(self) -> Option<String> {
        let consequence = match self {
            Trust::Trusted => return None,
            Trust::Exempt => "another server at this address could obtain the password",
            Trust::NoCa | Trust::OtherCa(_) => "logins will fail once it restarts",
        };
        Some(format!("{consequence}, because {}", self.problem()?))
    }

    fn problem(self) -> Option<String> {
        Some(match self {
            Trust::Trusted => return None,
            Trust::Exempt | Trust::NoCa => {
                format!("the server's certificate cannot be verified. {REMEDY}")
            }
            Trust::OtherCa(None) => format!("the server no longer sends the recorded CA. {REMEDY}"),
            Trust::OtherCa(Some(key)) => format!(
                "the server has another CA than the recorded one. If it was rebuilt or replaced, run \
                 `kingbus source accept-ca HOST:PORT {key}`"
            ),
        })
    }
}

/// The servers of all streams in a process.
#[derive(Debug)]
pub struct KnownServers(BTreeMap<StreamId, BTreeMap<Server, Known>>);

/// What is known about one server.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Known {
    is_source: bool,
    stored: Option<ServerCa>,
    /// The key that this process saw first. It applies until the log has one.
    first: Option<CaKey>,
    /// The key that it sent in the latest handshake.
    offered: Option<CaKey>,
    /// What was wrong with its certificate at the latest login.
    problem: Option<String>,
    /// Which certificate was about to expire at the latest handshake.
    #[serde(skip)]
    expiry: Option<String>,
}

/// What a process has learned about a stream's servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaReport {
    /// The keys that the log should record.
    pub unrecorded: Vec<(Server, CaKey)>,
    pub problems: Vec<(Server, String)>,
    /// The certificates whose expiry will soon keep kingbus from logging in.
    pub expiries: Vec<(Server, String)>,
}

impl KnownServers {
    pub const EMPTY: KnownServers = KnownServers(BTreeMap::new());

    /// Adopts a stream's current servers and their recorded keys.
    /// `earlier` has the unrecorded keys of the previous process, which apply while the log cannot store any.
    pub fn update(&mut self, stream: StreamId, applied: &Applied, earlier: &[(Server, CaKey)]) {
        let source = applied
            .catalog
            .source
            .as_ref()
            .map(SourceDefinition::server);
        let current = applied.catalog.login_servers();
        let servers = self.0.entry(stream).or_default();
        servers.retain(|server, _| current.contains(server));
        for server in current {
            let known = servers.entry(server.clone()).or_default();
            if known.first.is_none() && !applied.stores_cas() {
                let found = earlier.iter().find(|(one, _)| *one == server);
                known.first = found.map(|(_, key)| *key);
            }
            known.stored = applied.server_ca(&server);
            known.is_source = source == Some(server);
        }
    }

    /// Returns a stream's servers, for a command that logs in to them from another process.
    pub fn export(&self, stream: StreamId) -> Vec<(Server, Known)> {
        Vec::from_iter(self.0.get(&stream).cloned().unwrap_or_default())
    }

    /// Adopts the result of [`export`](Self::export).
    pub fn import(&mut self, stream: StreamId, servers: Vec<(Server, Known)>) {
        self.0.insert(stream, servers.into_iter().collect());
    }

    pub fn remove(&mut self, stream: StreamId) {
        self.0.remove(&stream);
    }

    /// Judges a handshake, and remembers the key of a server that has none yet.
    pub fn judge(&mut self, server: &Server, issuer: Issuer) -> Trust {
        let sent = match issuer {
            Issuer::Verified => return Trust::Trusted,
            Issuer::SelfSigned(key) => Some(key),
            Issuer::Unknown => None,
        };
        self.entries(server).for_each(|known| known.offered = sent);
        let (mut has_key, mut is_exempt) = (false, false);
        for servers in self.0.values() {
            let Some(known) = servers.get(server) else {
                continue;
            };
            // The source's address may be one that moves to a candidate.
            let mut accepted = servers
                .iter()
                .filter(|(other, _)| known.is_source || *other == server);
            if known.key().is_some() && accepted.any(|(_, one)| sent.is_some() && one.key() == sent)
            {
                return Trust::Trusted;
            }
            has_key |= known.key().is_some();
            is_exempt |= known.stored == Some(ServerCa::Exempt);
        }
        match sent {
            _ if has_key => Trust::OtherCa(sent),
            Some(key) => {
                self.accept(server, key);
                Trust::Trusted
            }
            None if is_exempt => Trust::Exempt,
            None => Trust::NoCa,
        }
    }

    /// Returns the key of a server's latest handshake, and forgets it.
    pub fn take_offered(&mut self, server: &Server) -> Option<CaKey> {
        self.entries(server)
            .filter_map(|known| known.offered.take())
            .last()
    }

    /// Expects this key at an address, unless the log has another one.
    pub fn accept(&mut self, server: &Server, key: CaKey) {
        self.entries(server)
            .for_each(|known| known.first = Some(key));
    }

    /// Notes what was wrong with a server's certificate at a login.
    pub fn set_problem(&mut self, server: &Server, problem: Option<&str>) {
        for known in self.entries(server) {
            known.problem = problem.map(|text| text.replace("HOST:PORT", &server.to_string()));
        }
    }

    pub fn set_expiry(&mut self, server: &Server, expiry: Option<String>) {
        self.entries(server)
            .for_each(|known| known.expiry.clone_from(&expiry));
    }

    pub fn report(&self, stream: StreamId) -> CaReport {
        let mut report = CaReport::default();
        for (server, known) in self.0.get(&stream).into_iter().flatten() {
            if let (Some(key), None | Some(ServerCa::Exempt)) = (known.first, known.stored) {
                report.unrecorded.push((server.clone(), key));
            }
            if let Some(text) = &known.problem {
                report.problems.push((server.clone(), text.clone()));
            }
            if let Some(text) = &known.expiry {
                report.expiries.push((server.clone(), text.clone()));
            }
        }
        report
    }

    fn entries(&mut self, server: &Server) -> impl Iterator<Item = &mut Known> {
        self.0.values_mut().filter_map(|all| all.get_mut(server))
    }
}

impl Known {
    fn key(&self) -> Option<CaKey> {
        match self.stored {
            Some(ServerCa::Key(key)) => Some(key),
            Some(ServerCa::Exempt) | None => self.first,
        }
    }
}
