//! Defines the replicated facts that keep the cluster from trusting a server, or its own log, too much.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::abandonment::Abandonment;
use kingbus_binlog::gtid::{Gtid, GtidSet, Uuid};
use serde::{Deserialize, Serialize};

use super::abandonment::{AcceptedLoss, LastNonempty, UNCOMPARED};
use super::applied::Applied;
use super::catalog::{Catalog, SourceDefinition};
use super::failover_state::{CANDIDATES_MAX, FailoverChange, Server};
use super::former_streams::FormerStreams;
use super::gaps::{Doubt, Gap};
use super::intents::Cause;
use super::source_events::SourceEvents;
pub use super::stored::DIFFERENCES_VERSION;
use super::stored::PROMOTION_FACTS_VERSION;
use super::verification::{CaKey, ChannelCa, ServerCa};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Safeguards {
    /// The number of voters that the cluster should have, or 0 if none was recorded.
    pub expected_voters: u32,
    /// The servers that kingbus neither changes nor promotes. The source is never among them.
    pub maintenance: BTreeSet<Server>,
    pub quarantined: BTreeMap<Server, Quarantine>,
    /// A few of the source's tables that each candidate does not have. A leader that is elected after the
    /// source has died cannot compare them.
    pub missing_tables: BTreeMap<Server, Vec<String>>,
    /// Whether the log was recovered, and may predate a failover. Until the servers or an operator confirm
    /// its source, nothing is ingested and no server is changed.
    pub is_source_unconfirmed: bool,
    /// The servers that were unreachable when the source was confirmed, and may have replaced it before that.
    pub unchecked: BTreeSet<Server>,
    /// Whether kingbus may have removed `read_only = OFF` from the persisted variables of the server in
    /// [`Catalog::identity`], which can be configured again under any address.
    pub is_role_unpersisted: bool,
    /// The tables in which a comparison has found a candidate's rows to differ from the source's. At most
    /// [`DIFFERING_TABLES_MAX`] are named, and [`MORE_TABLES`] stands for the rest. They stay when it
    /// is promoted, until a comparison finds another server equal to it.
    pub differing_tables: BTreeMap<Server, BTreeSet<String>>,
    /// The UUIDs of those servers, by which one is recognized if it is added again under another address.
    pub differing_uuids: BTreeMap<Server, Uuid>,
    /// The former sources whose commits have waited for kingbus ever since they were replaced.
    pub held_back: BTreeSet<Server>,
    /// Whether semi-sync has been enabled on this source or an earlier one, with kingbus configured to
    /// acknowledge ever since.
    pub is_semi_sync_expected: bool,
    /// The CAs by which kingbus recognizes the servers that it logs in to.
    pub server_cas: BTreeMap<Server, ServerCa>,
    /// How each server verifies the nodes. It outlasts the channel, which a promotion removes.
    pub channel_cas: BTreeMap<Server, ChannelCa>,
    /// The binlog file before which unarchived binlog was last purged, until an operator acknowledges that.
    pub archive_gap: Option<String>,
    pub former_streams: FormerStreams,
    /// The stored transactions that each server was missing when another tool promoted it. Having their GTIDs
    /// later does not prove that it has their rows.
    pub promoted_without: BTreeMap<Server, GtidSet>,
    /// The former source's last transaction, until the new source's copy has been read.
    pub unchecked_gtid: Option<LastNonempty>,
    /// `None` if the source has no scheduled events, or too many.
    pub source_events: Option<SourceEvents>,
    pub abandonments: Vec<Abandonment>,
    /// Where the store has skipped GTIDs, oldest first.
    pub gaps: Vec<Gap>,
}

pub const DIFFERING_TABLES_MAX: usize = 16;
pub const MORE_TABLES: &str = "others";

/// Starts the entry of a source that has applied stored transactions after its own, or not at all.
pub const ROWS_OF: &str = "the rows of ";

fn rows_of(entry: &str) -> Option<GtidSet> {
    entry.strip_prefix(ROWS_OF)?.parse().ok()
}

/// The result of comparing a candidate with the source. Tables are named as `DATABASE.TABLE`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComparisonResult {
    pub different: BTreeSet<String>,
    pub equal: BTreeSet<String>,
    /// Whether it covers all tables, and so replaces the earlier results.
    pub is_complete: bool,
}

/// What a command has seen of the server that it compared. It is stored as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComparedServer {
    pub uuid: Uuid,
    /// Whether it is [known](Safeguards::proves_order) to have applied the transactions in the stored order.
    pub has_stored_order: bool,
}

/// Why a server's GTID set does not prove that it has the data. It is stored as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Quarantine {
    /// It had this errant GTID, which only a reset removes.
    Diverged(Gtid),
    /// It was emptied or its GTIDs were reset, and it has not replicated since.
    Reset,
    /// It is the source, and has rejected the account ever since it returned from an outage.
    AccountLost,
    /// It has been added as a candidate, and has not yet been seen to belong to this stream.
    New,
}

/// It is stored as it is, so new variants go at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SafeguardChange {
    ExpectVoters(u32),
    Maintenance(Server, bool),
    Quarantine(Server, Option<Quarantine>),
    ConfirmSource,
    RoleUnpersisted(bool),
    MissingTables(Server, Vec<String>),
    Unchecked(Server, bool),
    Compared(Server, ComparisonResult),
    /// The server's errant GTIDs, if it gets any, may have been reported to clients.
    Released(Server),
    ExpectSemiSync,
    /// Has no effect if the server has a key already.
    RecordCa(Server, CaKey),
    AcceptCa(Server, CaKey),
    ChannelCa(Server, Option<ChannelCa>),
    ArchiveGap(Option<String>),
    /// Records the UUID of a server that differs, or gives it the differences of its former address.
    Identified(Server, Uuid),
    PromotedWithout(Server, Option<GtidSet>),
    SourceEvents(Option<SourceEvents>),
    Abandon(Box<AcceptedLoss>),
    /// Like `Compared`, but the server need not be a candidate.
    ComparedAny(Server, ComparedServer, ComparisonResult),
    /// Applies only if the server is still the source.
    Doubt(Server, Doubt),
}

impl Safeguards {
    pub fn was_reset(&self, server: &Server) -> bool {
        self.quarantined.get(server) == Some(&Quarantine::Reset)
    }

    pub fn has_lost_account(&self, server: &Server) -> bool {
        self.quarantined.get(server) == Some(&Quarantine::AccountLost)
    }

    pub fn is_new(&self, server: &Server) -> bool {
        self.quarantined.get(server) == Some(&Quarantine::New)
    }

    pub fn missing_tables(&self, server: &Server) -> &[String] {
        self.missing_tables.get(server).map_or(&[], Vec::as_slice)
    }

    /// Whether a replica of the nodes has the transactions that a source has applied too late where they
    /// belong: it has written them itself, or has retrieved them from a node.
    pub fn proves_order(&self, uuid: Uuid, retrieved: &GtidSet) -> bool {
        let names = self.differing_tables.values().flatten();
        let mut late = names.filter_map(|name| rows_of(name));
        late.all(|gtids| retrieved.contains_set(&gtids.minus(&gtids.of_uuid(uuid))))
    }

    /// Returns the stored transactions whose rows a server is already known to have missed, or may have.
    pub fn doubted(&self, server: &Server) -> GtidSet {
        let mut all = GtidSet::new();
        for name in self.differing_tables.get(server).into_iter().flatten() {
            all.union(&rows_of(name).unwrap_or_default());
        }
        all
    }

    pub(super) fn forget(&mut self, server: &Server) {
        self.maintenance.remove(server);
        self.quarantined.remove(server);
        self.missing_tables.remove(server);
        self.unchecked.remove(server);
        self.differing_tables.remove(server);
        self.held_back.remove(server);
        self.promoted_without.remove(server);
    }

    fn record_comparison(&mut self, server: &Server, result: &ComparisonResult) {
        let tables = self.differing_tables.entry(server.clone()).or_default();
        tables.retain(|name| !result.is_complete && !result.equal.contains(name));
        for name in &result.different {
            if tables.len() < DIFFERING_TABLES_MAX {
                tables.insert(name.clone());
            } else if !tables.contains(name) {
                tables.insert(MORE_TABLES.to_owned());
            }
        }
    }

    fn identify(&mut self, server: &Server, uuid: Uuid, known: &[Server]) {
        let former = self
            .differing_uuids
            .extract_if(.., |other, its| *its == uuid && !known.contains(other));
        for (address, _) in former {
            if let Some(tables) = self.differing_tables.remove(&address) {
                self.differing_tables
                    .entry(server.clone())
                    .or_insert(tables);
            }
        }
        self.differing_uuids.insert(server.clone(), uuid);
    }

    /// A direct replica of the source has applied its transactions in the same order, so it says nothing
    /// about the stored one.
    fn clear_equal_tables(
        &mut self,
        source: &Server,
        result: &ComparisonResult,
        has_stored_order: bool,
    ) {
        let is_all_equal = result.is_complete && result.different.is_empty();
        if let Some(tables) = self.differing_tables.get_mut(source) {
            tables.retain(|name| {
                !is_all_equal && !result.equal.contains(name)
                    || !has_stored_order && name.starts_with(ROWS_OF)
            });
        }
    }

    /// A configured source has passed the checks, or an operator has overridden them. Only a login ends
    /// [`Quarantine::AccountLost`], because settings that do not work can be stored too.
    pub(super) fn source_configured(&mut self, source: Option<&Server>) {
        self.is_source_unconfirmed = false;
        self.quarantined
            .retain(|server, reason| *reason != Quarantine::AccountLost || Some(server) == source);
        if let Some(source) = source.filter(|source| !self.has_lost_account(source)) {
            if let Some(gtids) = self.promoted_without.get(source) {
                let tables = self.differing_tables.entry(source.clone()).or_default();
                tables.insert(format!("{ROWS_OF}{gtids}"));
            }
            let differing = self.differing_tables.remove_entry(source);
            self.forget(source);
            self.differing_tables.extend(differing);
        }
    }
}

impl Applied {
    /// Whether the log can record what another tool's promotion has left out, and the source's events.
    pub fn stores_promotion_facts(&self) -> bool {
        self.cluster_version >= PROMOTION_FACTS_VERSION
    }

    /// Whether the log can record the comparison of a server that is no candidate.
    pub fn stores_any_comparison(&self) -> bool {
        self.cluster_version >= DIFFERENCES_VERSION
    }

    /// Records that a new source may have empty transactions in place of stored ones.
    pub(super) fn require_empty_check(&mut self, uuid: Uuid) {
        // A log from before cluster version 7 has only the source's own last transaction, which may be empty.
        let timed = self.last.filter(|last| last.committed_us != 0);
        let last = (self.last_nonempty)
            .or(timed.map(|last| LastNonempty::after(None, last.gtid, last.committed_us)));
        if last.is_some() && self.file_source != Some(uuid) && self.stores_promotion_facts() {
            self.catalog.safeguards.unchecked_gtid = last;
        }
    }

    /// Whether [`SafeguardChange::Identified`] would change anything.
    pub fn needs_uuid(&self, server: &Server, uuid: Uuid) -> bool {
        let Safeguards {
            differing_tables,
            differing_uuids,
            ..
        } = &self.catalog.safeguards;
        let is_known = |other: &Server| self.catalog.servers().contains(other);
        let has_moved = differing_uuids
            .iter()
            .any(|(other, its)| *its == uuid && !is_known(other));
        let is_unrecorded =
            differing_tables.contains_key(server) && differing_uuids.get(server) != Some(&uuid);
        self.cluster_version >= DIFFERENCES_VERSION
            && (has_moved || is_unrecorded)
            && is_known(server)
    }

    /// Makes a change without forgetting how a former candidate differs, because it may be added again.
    pub(super) fn keeping_differences(&mut self, change: impl FnOnce(&mut Catalog)) {
        let mut before = self.catalog.safeguards.differing_tables.clone();
        let uuids = self.catalog.safeguards.differing_uuids.clone();
        change(&mut self.catalog);
        if self.cluster_version >= DIFFERENCES_VERSION {
            let known = self.catalog.servers();
            let Safeguards {
                differing_tables,
                differing_uuids,
                ..
            } = &mut self.catalog.safeguards;
            let has_moved = |server: &Server| {
                uuids.contains_key(server) && !differing_uuids.contains_key(server)
            };
            before.retain(|server, _| !known.contains(server) && !has_moved(server));
            differing_tables.extend(before.into_iter().take(CANDIDATES_MAX));
            differing_uuids.retain(|server, _| differing_tables.contains_key(server));
        }
    }
}

impl Catalog {
    /// Marks the servers that a change adds. Not every way of adding one can check it first.
    pub(super) fn change_failover_with_safeguards(&mut self, change: &FailoverChange) {
        let known = self.servers();
        self.failover_state.change(change);
        let added = self
            .servers()
            .into_iter()
            .filter(|server| !known.contains(server));
        for server in added.filter(|server| !server.is_service()) {
            self.safeguards.require_comparison(server.clone());
            self.change_safeguard(&SafeguardChange::Quarantine(server, Some(Quarantine::New)));
        }
        if let FailoverChange::Remove(server) = change {
            self.safeguards.forget(server);
            self.forget_unused_cas();
        }
    }

    /// Of the servers that are no candidates, at most [`CANDIDATES_MAX`] are remembered.
    pub(super) fn record_comparison(
        &mut self,
        server: &Server,
        seen: ComparedServer,
        result: &ComparisonResult,
    ) {
        let known = self.servers();
        let source = self.source.as_ref().map(SourceDefinition::server);
        let Some(source) = source.filter(|source| source != server) else {
            return;
        };
        let safeguards = &mut self.safeguards;
        safeguards.identify(server, seen.uuid, &known);
        safeguards.record_comparison(server, result);
        safeguards.clear_equal_tables(&source, result, seen.has_stored_order);
        let Safeguards {
            differing_tables,
            differing_uuids,
            ..
        } = safeguards;
        let mut others = 0;
        differing_tables.retain(|other, tables| {
            let is_kept = other == server || known.contains(other);
            others += usize::from(!is_kept);
            !tables.is_empty() && (is_kept || others < CANDIDATES_MAX)
        });
        differing_uuids.retain(|server, _| differing_tables.contains_key(server));
    }

    /// Says why the rows of a server cannot be taken for the source's. The text follows its address.
    pub fn known_difference(&self, server: &Server, uuid: Option<Uuid>) -> Option<String> {
        let source = self.source.as_ref().map(SourceDefinition::server);
        let source_uuid = self.identity.as_ref().map(|identity| identity.server_uuid);
        if source.as_ref() == Some(server) || uuid.is_some() && uuid == source_uuid {
            return None;
        }
        let Safeguards {
            differing_tables,
            differing_uuids,
            ..
        } = &self.safeguards;
        let aliases = differing_uuids
            .iter()
            .filter(|(_, its)| Some(**its) == uuid);
        let mut addresses = [server].into_iter().chain(aliases.map(|(other, _)| other));
        let tables = addresses.find_map(|address| differing_tables.get(address))?;
        Some(if tables.iter().all(|name| name == UNCOMPARED) {
            format!("may have {UNCOMPARED}")
        } else {
            let names = Vec::from_iter(tables.iter().map(String::as_str));
            format!("differs from the source in {}", names.join(", "))
        })
    }

    /// Records it if this server becomes the source by a failover that semi-sync has fenced.
    pub(super) fn note_held_back(&mut self, new: Option<&Server>) {
        let intents = &self.failover_state.intents;
        let Some((operation, old)) = intents.operation.as_ref().zip(self.source.as_ref()) else {
            return;
        };
        let is_fenced = Some(&operation.to) == new
            && operation.cause == Cause::Unreachable
            && operation.origin == old.server()
            && intents.source.waits_forever;
        if is_fenced {
            let known = self.servers();
            self.safeguards.held_back.insert(old.server());
            self.safeguards
                .held_back
                .retain(|server| known.contains(server));
        }
    }

    pub(super) fn servers(&self) -> Vec<Server> {
        self.definitions().map(SourceDefinition::server).collect()
    }

    /// Each change of a list drops the servers that are no longer known, which bounds it.
    pub(super) fn change_safeguard(&mut self, change: &SafeguardChange) {
        let known = self.servers();
        let source = self.source.as_ref().map(SourceDefinition::server);
        let safeguards = &mut self.safeguards;
        match change {
            SafeguardChange::ExpectVoters(count) => safeguards.expected_voters = *count,
            SafeguardChange::Maintenance(server, true) => {
                safeguards.maintenance.insert(server.clone());
                safeguards
                    .maintenance
                    .retain(|server| known.contains(server) && Some(server) != source.as_ref());
            }
            SafeguardChange::Maintenance(server, false) => {
                safeguards.maintenance.remove(server);
            }
            SafeguardChange::Quarantine(server, Some(reason)) => {
                safeguards.quarantined.insert(server.clone(), *reason);
                safeguards
                    .quarantined
                    .retain(|server, _| known.contains(server));
            }
            SafeguardChange::Quarantine(server, None) => {
                safeguards.quarantined.remove(server);
            }
            SafeguardChange::MissingTables(server, names) => {
                safeguards
                    .missing_tables
                    .insert(server.clone(), names.clone());
                safeguards
                    .missing_tables
                    .retain(|server, names| known.contains(server) && !names.is_empty());
            }
            SafeguardChange::Unchecked(server, true) => {
                safeguards.unchecked.insert(server.clone());
                safeguards.unchecked.retain(|server| known.contains(server));
            }
            SafeguardChange::Unchecked(server, false) => {
                safeguards.unchecked.remove(server);
            }
            SafeguardChange::Compared(server, result) => {
                if let Some(source) = source.filter(|source| source != server) {
                    safeguards.record_comparison(server, result);
                    safeguards.clear_equal_tables(&source, result, true);
                }
                safeguards
                    .differing_tables
                    .retain(|server, tables| known.contains(server) && !tables.is_empty());
            }
            SafeguardChange::Identified(server, uuid) if known.contains(server) => {
                safeguards.identify(server, *uuid, &known)
            }
            SafeguardChange::Identified(..) => {}
            SafeguardChange::PromotedWithout(server, gtids) => {
                let all = &mut safeguards.promoted_without;
                all.retain(|other, _| known.contains(other) && other != server);
                all.extend(gtids.clone().map(|gtids| (server.clone(), gtids)));
                safeguards
                    .unchecked_gtid
                    .take_if(|_| Some(server) == source.as_ref());
            }
            SafeguardChange::SourceEvents(events) => safeguards.source_events.clone_from(events),
            SafeguardChange::Abandon(_)
            | SafeguardChange::ComparedAny(..)
            | SafeguardChange::Doubt(..) => {
                unreachable!("it is applied on its own")
            }
            SafeguardChange::Released(server) => {
                safeguards.held_back.remove(server);
            }
            SafeguardChange::ExpectSemiSync => {
                self.safeguards.is_semi_sync_expected = self.acknowledges();
            }
            SafeguardChange::RecordCa(server, key) => self.record_ca(server, *key),
            SafeguardChange::AcceptCa(server, key) => self.accept_ca(server, *key),
            SafeguardChange::ChannelCa(server, ca) => self.set_channel_ca(server, ca.clone()),
            SafeguardChange::ArchiveGap(file) => safeguards.archive_gap.clone_from(file),
            SafeguardChange::ConfirmSource => safeguards.is_source_unconfirmed = false,
            SafeguardChange::RoleUnpersisted(is_unpersisted) => {
                safeguards.is_role_unpersisted = *is_unpersisted
            }
        }
    }

    /// An operator who removes the source, or turns off acknowledgements, accepts unprotected commits.
    pub(super) fn update_semi_sync_expectation(&mut self) {
        self.safeguards.is_semi_sync_expected &= self.acknowledges();
    }

    fn acknowledges(&self) -> bool {
        self.source
            .as_ref()
            .is_some_and(|source| source.semi_sync.is_on())
    }

    /// Whether the log shows that the source may not have the stream's data.
    pub fn distrusts_source(&self) -> bool {
        self.is_source_possibly_empty()
            || self.safeguards.is_source_unconfirmed
            || self.refusal.is_some()
    }

    pub fn is_source_possibly_empty(&self) -> bool {
        let safeguards = &self.safeguards;
        let source = self.source.as_ref().map(SourceDefinition::server);
        source.is_some_and(|source| {
            safeguards.was_reset(&source) || safeguards.has_lost_account(&source)
        })
    }

    /// Whether `--promote` has ended, and the source's role has yet to be persisted again.
    pub fn is_restoring_role(&self) -> bool {
        self.source.is_some()
            && self.safeguards.is_role_unpersisted
            && !self.failover_state.policy.promotes
    }

    /// Whether there is a source, and a candidate to replace it.
    pub fn can_fail_over(&self) -> bool {
        self.source.is_some() && !self.failover_state.candidates.is_empty()
    }
}

#[test]
fn differences_beyond_the_limit_are_cleared_only_by_a_complete_comparison() {
    let server = Server {
        host: "db2".to_owned(),
        port: 3306,
    };
    let tables: BTreeSet<String> = (0..20).map(|number| format!("d.t{number}")).collect();
    let mut safeguards = Safeguards::default();
    let mut record = |different: &BTreeSet<String>, equal: &BTreeSet<String>, is_complete| {
        let result = ComparisonResult {
            different: different.clone(),
            equal: equal.clone(),
            is_complete,
        };
        safeguards.record_comparison(&server, &result);
        Vec::from_iter(safeguards.differing_tables[&server].clone())
    };
    let none = BTreeSet::new();
    assert_eq!(record(&tables, &none, true).len(), DIFFERING_TABLES_MAX + 1);
    assert_eq!(record(&none, &tables, false), [MORE_TABLES]);
    assert!(record(&none, &none, true).is_empty());
}

#[test]
fn only_a_replica_of_the_nodes_proves_the_stored_order() {
    let source = Server {
        host: "db2".to_owned(),
        port: 3306,
    };
    let names = ["shop.items".to_owned(), format!("{ROWS_OF}a:5")];
    let mut safeguards = Safeguards::default();
    safeguards
        .differing_tables
        .insert(source.clone(), names.into());
    let equal = ComparisonResult {
        is_complete: true,
        ..ComparisonResult::default()
    };
    for (has_stored_order, left) in [(false, 1), (true, 0)] {
        safeguards.clear_equal_tables(&source, &equal, has_stored_order);
        assert_eq!(safeguards.differing_tables[&source].len(), left);
    }
}
