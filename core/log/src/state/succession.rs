//! Who can take the source's place: what the cluster has agreed on.

use std::fmt;

use kingbus_base::planted::{Bug, planted};
use serde::{Deserialize, Serialize};

use super::catalog::{SourceDefinition, Start};

/// Servers in the list at most.
pub const CANDIDATES_MAX: usize = 16;

/// A server, as an operator names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Server {
    /// Name or address.
    pub host: String,
    /// TCP port.
    pub port: u16,
}

impl Server {
    /// Whether it is the name of SRV records, such as `_mysql._tcp.example.com` (RFC 2782), and stands for
    /// the servers that they name.
    pub fn is_service(&self) -> bool {
        self.host.starts_with('_')
    }
}

/// What SRV records name: servers, each with its priority.
pub type Targets = Vec<(Server, u16)>;

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.is_service() {
            true => f.write_str(&self.host),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

impl SourceDefinition {
    /// The server that it names.
    pub fn server(&self) -> Server {
        Server {
            host: self.host.clone(),
            port: self.port,
        }
    }
}

/// A server that can take the source's place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// How it is followed then.
    pub definition: SourceDefinition,
    /// The lowest is taken first.
    pub priority: u32,
    /// The SRV records that name it, unless an operator did.
    pub named_by: Option<Server>,
}

/// When the source is replaced by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// After so many milliseconds without it. None: only an operator replaces it.
    pub after_ms: Option<u64>,
    /// Whether a candidate that is read-only is made writable. Otherwise somebody else has to do that.
    pub promotes: bool,
}

/// The store goes over to another source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switch {
    /// The next source.
    pub to: Server,
    /// Whether it may be made writable.
    pub promotes: bool,
    /// Whether the present source is followed no more, and nothing more is acknowledged to it. Until then
    /// it is made read-only, and what it has still comes.
    pub left: bool,
    /// Whether that was needed: it is made writable again if the store stays with it.
    pub retires: bool,
    /// The store stays with the present source after all, which is still to be made writable again.
    pub stays: bool,
}

/// The candidates, and what becomes of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Succession {
    /// In no order.
    pub candidates: Vec<Candidate>,
    /// When one of them is taken.
    pub policy: Policy,
    /// Whom the store is going over to.
    pub switch: Option<Switch>,
}

/// A change of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SuccessionChange {
    /// This server becomes a candidate, or is followed in another way.
    Add(Box<Candidate>),
    /// It is no candidate any more.
    Remove(Server),
    /// This counts from now on.
    Policy(Policy),
    /// The store goes over to another source, or gives that up.
    Switch(Option<Switch>),
    /// The SRV records of this name say this now.
    Named(Server, Targets),
}

impl Succession {
    /// The candidate with this name.
    pub fn candidate(&self, server: &Server) -> Option<&Candidate> {
        let mut all = self.candidates.iter();
        all.find(|candidate| candidate.definition.server() == *server)
    }

    /// Whether the source is followed no more, since another one takes its place.
    pub fn is_left(&self) -> bool {
        let left = self.switch.as_ref().is_some_and(|switch| switch.left);
        left && !planted(Bug::LeftSourceFollowed)
    }

    pub fn change(&mut self, change: &SuccessionChange) {
        match change {
            SuccessionChange::Add(candidate) => {
                self.remove(&candidate.definition.server());
                if self.candidates.len() < CANDIDATES_MAX {
                    self.candidates.push((**candidate).clone());
                }
            }
            SuccessionChange::Remove(server) => self.remove(server),
            SuccessionChange::Policy(policy) => self.policy = *policy,
            SuccessionChange::Switch(switch) => self.switch.clone_from(switch),
            SuccessionChange::Named(service, targets) => self.named(service, targets),
        }
    }

    /// The servers of a service are these, with its account. A server that is a candidate by another's word
    /// stays as it is.
    fn named(&mut self, service: &Server, targets: &Targets) {
        let Some(of) = self.candidate(service).cloned() else {
            return;
        };
        self.candidates
            .retain(|one| one.named_by.as_ref() != Some(service));
        for (server, priority) in targets {
            let is_new = !server.is_service() && self.candidate(server).is_none();
            if is_new && self.candidates.len() < CANDIDATES_MAX {
                self.candidates.push(Candidate {
                    definition: SourceDefinition {
                        host: server.host.clone(),
                        port: server.port,
                        ..of.definition.clone()
                    },
                    priority: of.priority.saturating_add((*priority).into()),
                    named_by: Some(service.clone()),
                });
            }
        }
        // The same answer makes the same list.
        self.candidates
            .sort_by_key(|one| (one.priority, one.definition.server()));
    }

    fn remove(&mut self, server: &Server) {
        let others = |one: &Candidate| {
            one.definition.server() != *server && one.named_by.as_ref() != Some(server)
        };
        self.candidates.retain(others);
    }

    /// A source is named, which ends a switch. The one before stays a candidate, the last of all unless it
    /// was one: it may come back. If it is named again itself, it is to take writes as before.
    pub(super) fn source_is(&mut self, before: Option<&SourceDefinition>, named: Option<Server>) {
        let Some(switch) = self.switch.take() else {
            return;
        };
        if named == before.map(SourceDefinition::server) {
            self.switch = switch.retires.then_some(Switch {
                left: false,
                stays: true,
                ..switch
            });
            return;
        }
        let before = before.filter(|before| self.candidate(&before.server()).is_none());
        if let Some(before) = before.filter(|_| self.candidates.len() < CANDIDATES_MAX) {
            let definition = SourceDefinition {
                start: Start::Earliest,
                ..before.clone()
            };
            self.candidates.push(Candidate {
                definition,
                priority: u32::MAX,
                named_by: None,
            });
        }
    }
}
