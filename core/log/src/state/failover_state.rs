//! Defines the replicated failover state: the candidates, the policy and the reconciler's intents.

use std::fmt;

use kingbus_base::injected::{Bug, injected};
use serde::{Deserialize, Serialize};

use super::catalog::{SourceDefinition, Start};
use super::intents::Intents;
use super::stored::delay::Delay;

/// Maximum number of failover candidates.
pub const CANDIDATES_MAX: usize = 16;

/// A server address, as specified by an operator.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Server {
    /// Host name or IP address.
    pub host: String,
    /// TCP port.
    pub port: u16,
}

impl Server {
    /// Whether the host is an SRV name, such as `_mysql._tcp.example.com` (RFC 2782), which stands
    /// for the servers in its records.
    pub fn is_service(&self) -> bool {
        self.host.starts_with('_')
    }
}

/// The targets of SRV records, each with its priority.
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
    /// Returns the server's address.
    pub fn server(&self) -> Server {
        Server {
            host: self.host.clone(),
            port: self.port,
        }
    }
}

/// A server that can replace the source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// The connection settings to use once it is the source.
    pub definition: SourceDefinition,
    /// Lower values are preferred.
    pub priority: u32,
    /// The SRV name that listed it, or `None` if an operator added it.
    pub named_by: Option<Server>,
}

/// The automatic failover policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// Fail over after the source has been unavailable for this many milliseconds. Null disables
    /// automatic failover.
    pub after_ms: Option<u64>,
    /// Whether kingbus makes a read-only candidate writable. Otherwise, an operator or another tool
    /// must do so.
    pub promotes: bool,
    /// Whether the old source is attached as a replica when it returns.
    pub attaches: bool,
    /// Whether kingbus promotes a candidate even if the source has no fence.
    pub allows_data_loss: bool,
}

/// The settings of a [`Policy`] that an operator has named.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NamedPolicy {
    pub after_ms: Option<u64>,
    pub promotes: Option<bool>,
    pub attaches: Option<bool>,
    pub allows_data_loss: Option<bool>,
}

/// The settings to change in a [`Policy`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyUpdate {
    pub after_ms: Option<u64>,
    pub promotes: Option<bool>,
    pub attaches: Option<bool>,
    /// Takes effect only together with `after_ms`, with which it is stored.
    pub allows_data_loss: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    #[error("Automatic failover is disabled. Run `kingbus failover enable`.")]
    Disabled,
    #[error("--attach-old-source requires --promote. Turn both on, or both off.")]
    AttachesWithoutPromoting,
    #[error("--allow-data-loss requires --promote.")]
    AllowsLossWithoutPromoting,
}

impl Policy {
    /// Returns the policy after `failover enable`, or without a delay after `failover disable`. An omitted
    /// setting keeps its value, except that a request that names `promotes` must repeat the consent to data
    /// loss.
    pub fn enabled(self, named: NamedPolicy) -> Result<Policy, PolicyError> {
        let kept = named.after_ms.map_or(Policy::default(), |_| self);
        let promotes = named.promotes.unwrap_or(kept.promotes);
        let keeps_consent = kept.allows_data_loss && named.promotes.is_none();
        let policy = Policy {
            after_ms: named.after_ms,
            promotes,
            attaches: named.attaches.unwrap_or(kept.attaches && promotes),
            allows_data_loss: named.allows_data_loss.unwrap_or(keeps_consent),
        };
        policy.validated()
    }

    /// Returns the update for `failover set`. The consent to data loss ends with the promotions.
    pub fn plan_update(self, named: NamedPolicy) -> Result<PolicyUpdate, PolicyError> {
        let promotes = named.promotes.unwrap_or(self.promotes);
        let keeps_consent = self.allows_data_loss && promotes;
        let allows_data_loss = named.allows_data_loss.unwrap_or(keeps_consent);
        let changes_consent = allows_data_loss != self.allows_data_loss;
        let after_ms = named.after_ms.or(self.after_ms.filter(|_| changes_consent));
        let delay = Delay::new(after_ms, allows_data_loss);
        let update = PolicyUpdate {
            after_ms: delay.after_ms(),
            promotes: named.promotes,
            attaches: named.attaches,
            allows_data_loss: delay.allows_data_loss(),
        };
        self.updated(update)?.validated()?;
        Ok(update)
    }

    pub fn updated(self, update: PolicyUpdate) -> Result<Policy, PolicyError> {
        if self.after_ms.is_none() {
            return Err(PolicyError::Disabled);
        }
        let policy = Policy {
            after_ms: update.after_ms.or(self.after_ms),
            promotes: update.promotes.unwrap_or(self.promotes),
            attaches: update.attaches.unwrap_or(self.attaches),
            allows_data_loss: match update.after_ms {
                Some(_) => update.allows_data_loss,
                None => self.allows_data_loss,
            },
        };
        if policy.attaches && !policy.promotes {
            return Err(PolicyError::AttachesWithoutPromoting);
        }
        Ok(policy)
    }

    /// Checks a new policy, and returns it with the delay that would be stored.
    pub fn validated(self) -> Result<Policy, PolicyError> {
        if self.attaches && !self.promotes {
            return Err(PolicyError::AttachesWithoutPromoting);
        }
        if self.allows_data_loss && !self.promotes {
            return Err(PolicyError::AllowsLossWithoutPromoting);
        }
        let after_ms = Delay::new(self.after_ms, self.allows_data_loss).after_ms();
        Ok(Policy { after_ms, ..self })
    }
}

/// A failover or switchover in progress, as cluster version 2 stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switch {
    /// The new source.
    pub to: Server,
    /// Whether the new source may be made writable.
    pub promotes: bool,
    /// Whether the cluster has detached from the old source and no longer acknowledges to it. Until
    /// then, the old source is made read-only and its remaining binlog is ingested.
    pub left: bool,
    /// Whether the old source had to be fenced. If so, it is made writable again when the switch is
    /// aborted.
    pub fences: bool,
    /// Whether the switch was aborted and the old source still has to be made writable again.
    pub stays: bool,
}

/// The failover candidates, the policy and the switch in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverState {
    /// In no particular order.
    pub candidates: Vec<Candidate>,
    pub policy: Policy,
    /// The switch that version 2 left unfinished, until it is converted to `intents`.
    pub switch: Option<Switch>,
    pub intents: Intents,
}

/// A change to the failover state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailoverChange {
    /// Add a candidate, or update its settings.
    Add(Box<Candidate>),
    /// Remove a candidate.
    Remove(Server),
    /// Set the policy.
    Policy(Policy),
    /// Start, advance or abort a switch.
    Switch(Option<Switch>),
    /// Update the targets of an SRV name.
    Resolved(Server, Targets),
    /// Change some settings of the policy, unless a concurrent change has made that invalid.
    UpdatePolicy(PolicyUpdate),
}

impl FailoverState {
    /// Returns the candidate with this address.
    pub fn candidate(&self, server: &Server) -> Option<&Candidate> {
        let mut all = self.candidates.iter();
        all.find(|candidate| candidate.definition.server() == *server)
    }

    /// Whether the cluster has detached from the source because it is being replaced.
    pub fn is_detached(&self) -> bool {
        let left = self.switch.as_ref().is_some_and(|switch| switch.left);
        (left || self.intents.is_detached()) && !injected(Bug::LeftSourceFollowed)
    }

    /// Whether applications must not write to the configured source.
    pub fn blocks_writes(&self) -> bool {
        self.switch.as_ref().is_some_and(|switch| switch.left) || self.intents.blocks_writes()
    }

    pub fn change(&mut self, change: &FailoverChange) {
        match change {
            FailoverChange::Add(candidate) => {
                self.remove(&candidate.definition.server());
                if self.candidates.len() < CANDIDATES_MAX {
                    self.candidates.push((**candidate).clone());
                }
            }
            FailoverChange::Remove(server) => {
                self.remove(server);
                self.intents.forget(server);
            }
            FailoverChange::Policy(policy) => self.policy = *policy,
            FailoverChange::UpdatePolicy(update) => {
                self.policy = self.policy.updated(*update).unwrap_or(self.policy)
            }
            FailoverChange::Switch(switch) => self.switch.clone_from(switch),
            FailoverChange::Resolved(service, targets) => self.named(service, targets),
        }
    }

    /// Replaces the candidates of an SRV name with `targets`, which inherit its account. A server
    /// that is already a candidate for another reason is left unchanged.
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
        // Sort so that the same DNS response always produces the same list.
        self.candidates
            .sort_by_key(|one| (one.priority, one.definition.server()));
    }

    fn remove(&mut self, server: &Server) {
        let others = |one: &Candidate| {
            one.definition.server() != *server && one.named_by.as_ref() != Some(server)
        };
        self.candidates.retain(others);
    }

    /// Ends a switch because a source was configured. The previous source remains a candidate,
    /// since it may come back; it gets the least preferred priority unless it was a candidate
    /// already. If the previous source itself is configured again, it must be made writable again.
    pub(super) fn source_changed(
        &mut self,
        before: Option<&SourceDefinition>,
        named: Option<Server>,
    ) {
        let (switch, had_operation) = (self.switch.take(), self.intents.operation.is_some());
        self.intents.source_changed(before, named.as_ref());
        if named == before.map(SourceDefinition::server) {
            self.switch = switch.filter(|switch| switch.fences).map(|switch| Switch {
                left: false,
                stays: true,
                ..switch
            });
            return;
        }
        if let Some(before) = before.filter(|_| switch.is_some() || had_operation) {
            self.keep_as_candidate(before);
        }
    }

    pub(super) fn keep_as_candidate(&mut self, before: &SourceDefinition) {
        if self.candidate(&before.server()).is_none() && self.candidates.len() < CANDIDATES_MAX {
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
