//! Defines the stored formats of cluster version 6, which adds tagged fields.
//!
//! State is stored as in version 5, followed by a list of fields for the state and one
//! for its base. A field that has its default value is not listed, so a later version adds a field without
//! changing this layout.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::abandonment::Abandonment;
use kingbus_base::version::Version;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_protocol::accounts::AccountChange;
use serde::{Deserialize, Serialize};

use super::delay::Delay;
use super::{CAS_VERSION, v2, v5};
use crate::state::abandonment::LastNonempty;
use crate::state::applied::Applied;
use crate::state::base::Base;
use crate::state::catalog::{self, SourceDefinition, SourceUpdate};
use crate::state::cdc::CdcChange;
use crate::state::delivery::LastRecord;
use crate::state::failover_state::{FailoverChange, PolicyUpdate, Server};
use crate::state::former_streams::FormerStreams;
use crate::state::gaps::Gap;
use crate::state::safeguards::{Quarantine, SafeguardChange, Safeguards};
use crate::state::schemas::{NewSchemas, SchemaParts};
use crate::state::source_events::SourceEvents;
use crate::state::stale_tables::EarlierReasons;
use crate::state::streams::RegistryChange;
use crate::state::verification::{ChannelCa, ServerCa};

/// A variant's position is its tag, so new ones go at the end. An unknown tag is an error, because a node
/// that skipped a field would have a different state than the others.
#[derive(Serialize, Deserialize)]
enum Field {
    ExpectedVoters(u32),
    Maintenance(BTreeSet<Server>),
    Quarantined(BTreeMap<Server, Quarantine>),
    SourceUnconfirmed,
    RoleUnpersisted,
    MissingTables(BTreeMap<Server, Vec<String>>),
    Unchecked(BTreeSet<Server>),
    DifferingTables(BTreeMap<Server, BTreeSet<String>>),
    HeldBack(BTreeSet<Server>),
    EarlierReasons(BTreeMap<String, EarlierReasons>),
    SinkTopics(BTreeMap<String, BTreeMap<u32, u32>>),
    SemiSyncExpected,
    ServerCas(BTreeMap<Server, ServerCa>),
    ChannelCas(BTreeMap<Server, ChannelCa>),
    ArchiveGap(String),
    SnapshotTables(BTreeMap<String, String>),
    FormerStreams(FormerStreams),
    SchemaParts(SchemaParts),
    DifferingUuids(BTreeMap<Server, Uuid>),
    PromotedWithout(BTreeMap<Server, GtidSet>),
    SourceEvents(SourceEvents),
    Abandonments(Vec<Abandonment>),
    UncheckedGtid(LastNonempty),
    /// In the order of each sink's topics.
    SinkTopicEnds(BTreeMap<String, Vec<u64>>),
    LastNonempty(LastNonempty),
    SinkLastRecords(BTreeMap<String, BTreeMap<(u32, i32), LastRecord>>),
    Gaps(Vec<Gap>),
}

/// What a state and its base have in addition to version 2.
#[derive(Serialize, Deserialize)]
pub struct Extensions {
    earlier: v5::Extensions,
    fields: Vec<Field>,
    base_fields: Vec<Field>,
}

/// New variants go at the end.
#[derive(Serialize, Deserialize)]
pub enum Command {
    Purge {
        by: u64,
        number: u64,
        base: Box<v2::Base>,
        extensions: Extensions,
    },
    SetClusterVersion(Version),
    Safeguard {
        by: u64,
        number: u64,
        change: SafeguardChange,
    },
    UpdatePolicy {
        by: u64,
        number: u64,
        delay: Delay,
        promotes: Option<bool>,
        attaches: Option<bool>,
    },
    Cdc {
        by: u64,
        number: u64,
        change: Box<CdcChange>,
    },
    /// This and the following variants are of version 7.
    SetSource {
        by: u64,
        number: u64,
        definition: Option<SourceDefinition>,
    },
    UpdateSource {
        by: u64,
        number: u64,
        update: Box<SourceUpdate>,
    },
    Registry {
        by: u64,
        number: u64,
        change: Box<RegistryChange>,
    },
    Account {
        by: u64,
        number: u64,
        change: AccountChange,
    },
    Schemas {
        by: u64,
        number: u64,
        new: NewSchemas,
    },
}

impl Field {
    /// Returns the cluster version that introduced it.
    fn version(&self) -> Version {
        match self {
            Field::ExpectedVoters(_)
            | Field::Maintenance(_)
            | Field::Quarantined(_)
            | Field::SourceUnconfirmed
            | Field::RoleUnpersisted
            | Field::MissingTables(_)
            | Field::Unchecked(_)
            | Field::DifferingTables(_)
            | Field::HeldBack(_)
            | Field::EarlierReasons(_)
            | Field::SinkTopics(_)
            | Field::SemiSyncExpected => Version(6),
            Field::ServerCas(_) | Field::ChannelCas(_) => CAS_VERSION,
            Field::ArchiveGap(_)
            | Field::SnapshotTables(_)
            | Field::FormerStreams(_)
            | Field::SchemaParts(_)
            | Field::DifferingUuids(_)
            | Field::PromotedWithout(_)
            | Field::SourceEvents(_)
            | Field::Abandonments(_)
            | Field::UncheckedGtid(_)
            | Field::SinkTopicEnds(_)
            | Field::LastNonempty(_)
            | Field::Gaps(_)
            | Field::SinkLastRecords(_) => Version(7),
        }
    }

    fn list(applied: &Applied) -> Vec<Field> {
        let Safeguards {
            expected_voters,
            maintenance,
            quarantined,
            missing_tables,
            is_source_unconfirmed,
            unchecked,
            is_role_unpersisted,
            differing_tables,
            differing_uuids,
            held_back,
            is_semi_sync_expected,
            server_cas,
            channel_cas,
            archive_gap,
            former_streams,
            promoted_without,
            unchecked_gtid,
            source_events,
            abandonments,
            gaps,
        } = applied.catalog.safeguards.clone();
        let reasons = applied.catalog.cdc.earlier_reasons();
        let deliveries = applied.catalog.cdc.deliveries.iter();
        let mut topics =
            BTreeMap::from_iter(deliveries.map(|(sink, one)| (sink.clone(), one.topics.clone())));
        topics.retain(|_, topics| !topics.is_empty());
        let mut ends = BTreeMap::new();
        let mut last_records = BTreeMap::new();
        for (sink, one) in &applied.catalog.cdc.deliveries {
            let end = |name| one.topic_ends.get(name).copied().unwrap_or(0);
            if !one.topic_ends.is_empty() {
                ends.insert(sink.clone(), one.topics.keys().map(end).collect());
            }
            if !one.last_records.is_empty() {
                last_records.insert(sink.clone(), one.last_records.clone());
            }
        }
        let snapshot_tables = applied.catalog.cdc.snapshot_tables.clone();
        let parts = applied.schema_parts.clone();
        let fields = [
            (expected_voters > 0).then_some(Field::ExpectedVoters(expected_voters)),
            (!maintenance.is_empty()).then_some(Field::Maintenance(maintenance)),
            (!quarantined.is_empty()).then_some(Field::Quarantined(quarantined)),
            is_source_unconfirmed.then_some(Field::SourceUnconfirmed),
            is_role_unpersisted.then_some(Field::RoleUnpersisted),
            (!missing_tables.is_empty()).then_some(Field::MissingTables(missing_tables)),
            (!unchecked.is_empty()).then_some(Field::Unchecked(unchecked)),
            (!differing_tables.is_empty()).then_some(Field::DifferingTables(differing_tables)),
            (!held_back.is_empty()).then_some(Field::HeldBack(held_back)),
            (!reasons.is_empty()).then_some(Field::EarlierReasons(reasons)),
            (!topics.is_empty()).then_some(Field::SinkTopics(topics)),
            is_semi_sync_expected.then_some(Field::SemiSyncExpected),
            (!server_cas.is_empty()).then_some(Field::ServerCas(server_cas)),
            (!channel_cas.is_empty()).then_some(Field::ChannelCas(channel_cas)),
            archive_gap.map(Field::ArchiveGap),
            (!snapshot_tables.is_empty()).then_some(Field::SnapshotTables(snapshot_tables)),
            (!former_streams.is_empty()).then_some(Field::FormerStreams(former_streams)),
            (parts != SchemaParts::default()).then_some(Field::SchemaParts(parts)),
            (!differing_uuids.is_empty()).then_some(Field::DifferingUuids(differing_uuids)),
            (!promoted_without.is_empty()).then_some(Field::PromotedWithout(promoted_without)),
            source_events.map(Field::SourceEvents),
            (!abandonments.is_empty()).then_some(Field::Abandonments(abandonments)),
            unchecked_gtid.map(Field::UncheckedGtid),
            (!ends.is_empty()).then_some(Field::SinkTopicEnds(ends)),
            applied.last_nonempty.map(Field::LastNonempty),
            (!last_records.is_empty()).then_some(Field::SinkLastRecords(last_records)),
            (!gaps.is_empty()).then_some(Field::Gaps(gaps)),
        ];
        let fields: Vec<Field> = fields.into_iter().flatten().collect();
        assert!(
            fields
                .iter()
                .all(|field| field.version() <= applied.cluster_version),
            "a field is set only once the cluster version has it"
        );
        fields
    }

    fn restore(self, applied: &mut Applied) {
        let safeguards = &mut applied.catalog.safeguards;
        match self {
            Field::ExpectedVoters(count) => safeguards.expected_voters = count,
            Field::Maintenance(servers) => safeguards.maintenance = servers,
            Field::Quarantined(servers) => safeguards.quarantined = servers,
            Field::SourceUnconfirmed => safeguards.is_source_unconfirmed = true,
            Field::RoleUnpersisted => safeguards.is_role_unpersisted = true,
            Field::MissingTables(servers) => safeguards.missing_tables = servers,
            Field::Unchecked(servers) => safeguards.unchecked = servers,
            Field::DifferingTables(servers) => safeguards.differing_tables = servers,
            Field::DifferingUuids(servers) => safeguards.differing_uuids = servers,
            Field::PromotedWithout(servers) => safeguards.promoted_without = servers,
            Field::SourceEvents(events) => safeguards.source_events = Some(events),
            Field::Abandonments(all) => safeguards.abandonments = all,
            Field::Gaps(gaps) => safeguards.gaps = gaps,
            Field::UncheckedGtid(gtid) => safeguards.unchecked_gtid = Some(gtid),
            Field::LastNonempty(last) => applied.last_nonempty = Some(last),
            Field::HeldBack(servers) => safeguards.held_back = servers,
            Field::SemiSyncExpected => safeguards.is_semi_sync_expected = true,
            Field::ServerCas(cas) => safeguards.server_cas = cas,
            Field::ChannelCas(cas) => safeguards.channel_cas = cas,
            Field::ArchiveGap(file) => safeguards.archive_gap = Some(file),
            Field::FormerStreams(streams) => safeguards.former_streams = streams,
            Field::SchemaParts(parts) => applied.schema_parts = parts,
            Field::SnapshotTables(tables) => applied.catalog.cdc.snapshot_tables = tables,
            Field::EarlierReasons(reasons) => applied.catalog.cdc.set_earlier_reasons(reasons),
            Field::SinkTopicEnds(mut all) => {
                for (sink, delivery) in &mut applied.catalog.cdc.deliveries {
                    let ends = delivery
                        .topics
                        .keys()
                        .copied()
                        .zip(all.remove(sink).unwrap_or_default());
                    delivery.topic_ends = ends.filter(|(_, end)| *end > 0).collect();
                }
            }
            Field::SinkLastRecords(mut all) => {
                for (sink, delivery) in &mut applied.catalog.cdc.deliveries {
                    delivery.last_records = all.remove(sink).unwrap_or_default();
                }
            }
            Field::SinkTopics(mut topics) => {
                for (sink, delivery) in &mut applied.catalog.cdc.deliveries {
                    delivery.topics = topics.remove(sink).unwrap_or_default();
                }
            }
        }
    }
}

impl Extensions {
    pub fn of(applied: &Applied) -> Extensions {
        let base_fields = applied.base.as_ref().map(|base| Field::list(&base.applied));
        Extensions {
            earlier: v5::Extensions::of(applied),
            fields: Field::list(applied),
            base_fields: base_fields.unwrap_or_default(),
        }
    }

    /// Completes a state that was decoded from its version 2 part.
    pub fn restore(self, applied: &mut Applied) {
        self.earlier.restore(applied);
        for field in self.fields {
            field.restore(applied);
        }
        if let Some(base) = &mut applied.base {
            for field in self.base_fields {
                field.restore(&mut base.applied);
            }
        }
    }
}

impl From<Command> for catalog::Command {
    fn from(command: Command) -> catalog::Command {
        match command {
            Command::Purge {
                by,
                number,
                base,
                extensions,
            } => {
                let mut base: Box<Base> = Box::new((*base).into());
                extensions.restore(&mut base.applied);
                catalog::Command::Purge { by, number, base }
            }
            Command::SetClusterVersion(version) => catalog::Command::SetClusterVersion(version),
            Command::Safeguard { by, number, change } => {
                catalog::Command::Safeguard { by, number, change }
            }
            Command::UpdatePolicy {
                by,
                number,
                delay,
                promotes,
                attaches,
            } => {
                let change = FailoverChange::UpdatePolicy(PolicyUpdate {
                    after_ms: delay.after_ms(),
                    promotes,
                    attaches,
                    allows_data_loss: delay.allows_data_loss(),
                });
                catalog::Command::ChangeFailover { by, number, change }
            }
            Command::Cdc { by, number, change } => catalog::Command::Cdc { by, number, change },
            Command::SetSource {
                by,
                number,
                definition,
            } => catalog::Command::SetSource {
                by,
                number,
                definition,
            },
            Command::UpdateSource { by, number, update } => {
                catalog::Command::UpdateSource { by, number, update }
            }
            Command::Registry { by, number, change } => {
                catalog::Command::Registry { by, number, change }
            }
            Command::Account { by, number, change } => {
                catalog::Command::Account { by, number, change }
            }
            Command::Schemas { by, number, new } => {
                let new = Some(new);
                catalog::Command::Schemas { by, number, new }
            }
        }
    }
}
