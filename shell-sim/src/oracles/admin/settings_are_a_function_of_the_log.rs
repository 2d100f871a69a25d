//! Checks that operator settings match the log on every node, including after a restart or a
//! snapshot (docs/internals/state.md).

use std::collections::BTreeMap;

use kingbus_api::retention::Limits;
use kingbus_api::states::SourceState;
use kingbus_api::status::Status;
use kingbus_base::types::Index;
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_log::state::catalog::{Catalog, Command, SourceDefinition};
use kingbus_log::state::consumers::{ARCHIVE, Consumer, ConsumerChange};
use kingbus_log::state::failover_state::{FailoverChange, Policy};
use kingbus_log::state::intents::{Intents, Stage};
use kingbus_log::state::schemas::Schemas;

use crate::oracles::Violation;

/// The commands in the log, each with its entry and the resulting settings.
#[derive(Debug, Default)]
pub struct Commands {
    all: Vec<(Index, Command, OperatorSettings)>,
    at_first: OperatorSettings,
    /// Has only the sinks and their consumers.
    sinks: Catalog,
    skipped: GtidSet,
}

/// The settings that operators have made.
#[derive(Clone, Debug, Default)]
pub struct OperatorSettings {
    /// The source's host.
    pub(crate) source: Option<String>,
    /// Whether replication from the source is paused.
    pub paused: bool,
    /// Whether the cluster has left the source to a rival.
    pub has_stood_down: bool,
    /// The cluster-wide retention limits, if set.
    pub limits: Option<Limits>,
    /// Whether the stream has a quota. The simulator sets only quotas that are used up.
    pub is_over_quota: bool,
    pub placement_version: u64,
    pub intents: Intents,
    definition: Option<SourceDefinition>,
    policy: Policy,
    consumers: BTreeMap<String, Consumer>,
    /// The entry that holds the schema history, and the first entry that it needs.
    pub schemas: Option<(Index, Index)>,
}

impl OperatorSettings {
    /// Returns the first entry that a consumer needs.
    pub fn consumers_need(&self) -> Option<Index> {
        self.consumers.values().map(|one| one.entry).min()
    }

    /// Returns the first entry that is not archived.
    pub fn archive_needs(&self) -> Index {
        self.consumers
            .get(ARCHIVE)
            .map_or(Index(0), |one| one.entry)
    }

    /// Returns the old source, which a status shows until the new one is announced.
    pub(super) fn outgoing_source(&self) -> Option<&String> {
        let promotion = self.intents.promotion.as_ref();
        let pending = promotion.filter(|promotion| promotion.stage < Stage::Finishing);
        let origin = pending.and_then(|promotion| promotion.origin.as_ref());
        origin.map(|server| &server.host)
    }

    fn change(&mut self, entry: Index, command: &Command) {
        match command {
            Command::SetSource { definition, .. } => {
                let source = definition.as_ref().map(|source| source.host.clone());
                self.has_stood_down &= source == self.source;
                self.source = source;
                self.paused = false;
                let old = std::mem::replace(&mut self.definition, definition.clone());
                let new = definition.as_ref().map(SourceDefinition::server);
                self.intents.source_changed(old.as_ref(), new.as_ref());
            }
            Command::SetIntents(intents) => self.intents = (**intents).clone(),
            Command::Follow { follow, .. } => self.paused = !follow,
            Command::StandDown(reason) => {
                self.has_stood_down = reason.is_some();
                self.paused |= self.has_stood_down;
            }
            Command::SetRetention { limits, .. } => self.limits = *limits,
            Command::Place(placement) if placement.version > self.placement_version => {
                self.placement_version = placement.version;
                self.is_over_quota = placement.quota_bytes.is_some();
            }
            Command::ChangeFailover {
                change: FailoverChange::Policy(policy),
                ..
            } => self.policy = *policy,
            Command::Consume { change, .. } => {
                match change {
                    ConsumerChange::Is(one) => self.consumers.insert(one.name.clone(), one.clone()),
                    ConsumerChange::Remove(name) => self.consumers.remove(name),
                };
            }
            Command::Schemas { new, .. } => {
                let last = self.schemas.map(|(entry, _)| entry);
                let replaces = new.as_ref().and_then(|new| new.replaces);
                if replaces.is_none() || replaces == last {
                    self.schemas = new.as_ref().map(|new| (entry, new.needs));
                }
            }
            _ => {}
        }
    }
}

impl Commands {
    /// Records a command when the first node applies it.
    pub(crate) fn applied(&mut self, entry: Index, command: Command) {
        let mut set = self.behind(entry).clone();
        set.change(entry, &command);
        match &command {
            Command::Cdc { change, .. } => {
                self.sinks.change_cdc(change, entry);
                let consumers = self
                    .sinks
                    .cdc
                    .sinks
                    .keys()
                    .filter_map(|name| self.sinks.consumers.get(name));
                set.consumers
                    .extend(consumers.map(|consumer| (consumer.name.clone(), consumer.clone())));
            }
            Command::Skip(gtids) if !self.skipped.contains_set(gtids) => {
                self.skipped.union(gtids);
                self.sinks.cdc.note_gap(Scn(0), entry);
            }
            _ => {}
        }
        self.all.push((entry, command, set));
    }

    /// Returns the latest state of the sinks.
    pub fn sinks(&self) -> &Catalog {
        &self.sinks
    }

    /// Returns the settings after an entry.
    pub fn behind(&self, entry: Index) -> &OperatorSettings {
        let count = self.all.partition_point(|(at, ..)| *at <= entry);
        self.all[..count]
            .last()
            .map_or(&self.at_first, |(.., set)| set)
    }

    /// Returns the commands after an entry, each with its entry and the resulting settings.
    pub fn since(&self, entry: Index) -> &[(Index, Command, OperatorSettings)] {
        &self.all[self.all.partition_point(|(at, ..)| *at <= entry)..]
    }

    /// Checks the settings in a node's status.
    pub(crate) fn status(&self, status: &Status) -> Result<(), Violation> {
        let (set, source) = (self.behind(Index(status.applied)), &status.source);
        let said = status.consumers.iter();
        let said = said.map(|one| (&one.name, one.scn, one.behind));
        let last = status.scn.number();
        let due = set.consumers.values();
        let due = due.map(|one| (&one.name, one.scn, last.saturating_sub(one.scn.number())));
        let policy = source.failover_state.as_ref().map(|said| Policy {
            after_ms: said.after_ms,
            promotes: said.promotes,
            attaches: said.attaches_old_source,
            allows_data_loss: said.allows_data_loss,
        });
        if source.host.as_ref() == set.outgoing_source().or(set.source.as_ref())
            && (source.state == SourceState::Paused) == (set.paused && set.source.is_some())
            && status.retention_agreed.then_some(status.retention) == set.limits
            && policy.is_none_or(|policy| policy == set.policy)
            && said.eq(due)
        {
            return Ok(());
        }
        let said = (&source.host, &source.state, status.retention, policy);
        wrong(format!(
            "{set:?} is set, but node {} reports {said:?}, {:?}",
            status.node, status.consumers
        ))
    }

    /// Checks the sinks in the catalog of a node that has applied the entries before `next`, unless it lags.
    pub fn check_sinks(&self, catalog: &Catalog, next: Index) -> Result<(), Violation> {
        let lags = self.all.last().is_some_and(|(entry, ..)| *entry >= next);
        let expected = &self.sinks.cdc;
        let found = &catalog.cdc;
        // The model does not know the SCN in the mark for skipped GTIDs.
        let has_deliveries = !self.skipped.is_empty() || found.deliveries == expected.deliveries;
        if lags
            || has_deliveries
                && found.sinks == expected.sinks
                && found.consumers == expected.consumers
        {
            return Ok(());
        }
        wrong(format!(
            "the log has {expected:?}, but a node has {found:?}"
        ))
    }

    /// Checks where a node reports the schema history to be, given its applied index and first
    /// entry.
    pub fn schemas(&self, said: &Schemas, applied: Index, first: Index) -> Result<(), Violation> {
        let due = self.behind(applied).schemas;
        let is_lost = due.is_some_and(|(_, needs)| needs < first);
        let kept = said.kept.map(|kept| (kept.entry, kept.needs));
        match (kept, said.is_lost) == (due, is_lost) && (due.is_some() || !said.is_due) {
            true => Ok(()),
            false => wrong(format!("the schema history is at {due:?}, not {said:?}")),
        }
    }
}

fn wrong(text: String) -> Result<(), Violation> {
    Err(Violation::new("settings_are_a_function_of_the_log", text))
}
