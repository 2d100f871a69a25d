//! Tests that every command and field of version 5 keeps its released bytes.
//!
//! Version 5 stores the types of `state/delivery.rs` and `state/stale_tables.rs` as they are defined.
//! Before one of them changes, copy its released definition to `state/stored/v5.rs`.

use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_base::sealed::Sealed;
use kingbus_base::types::{NodeId, StreamId};
use kingbus_base::version::Version;
use kingbus_binlog::scn::Scn;
use kingbus_log::members::Reconfiguration;
use kingbus_log::state::applied::Applied;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::cdc::{CdcChange, SinkChange, SinkUpdate};
use kingbus_log::state::delivery::{CommitId, Delivery, DeliveryChange, Fencing};
use kingbus_log::state::stale_tables::Sweep;
use kingbus_log::state::streams::{RegistryChange, StreamChange};

use crate::released_format_4::{self, addresses, job, registry};
use crate::released_formats::{assert_checkpoint, assert_command, checkpoint, released};

const FIFTH: &str = include_str!("released/4e67da23.txt");

#[test]
fn commands_are_read_and_written_to_the_byte() {
    let released = released(FIFTH);
    for (name, command) in commands() {
        assert!(Command::decode(&released[name], Version(4)).is_err_and(|e| e.is_later()));
        assert_command(&released[name], &command, Version(5));
    }
}

#[test]
fn checkpoint_is_read() {
    assert_checkpoint(&released(FIFTH)["checkpoint"], &checkpoint(state()));
}

#[test]
fn moved_member_is_read_and_written_to_the_byte() {
    let bytes = &released(FIFTH)["members"];
    assert_eq!(reconfiguration().encode(), *bytes);
    assert_eq!(
        Reconfiguration::decode(bytes, Version(5)),
        Ok(reconfiguration())
    );
}

fn commands() -> Vec<(&'static str, Command)> {
    let (by, number) = (2, 300);
    let of_registry = |change| Command::Registry {
        by,
        number,
        change: Box::new(change),
    };
    let of_stream = |change| {
        of_registry(RegistryChange::Stream(
            StreamId(4),
            "shop".to_owned(),
            change,
        ))
    };
    let mut recovering = registry();
    for stream in recovering.streams.values_mut() {
        stream.recover_from(NodeId(1003));
    }
    let update = SinkUpdate {
        change: Some(SinkChange::Resume),
        delivery: delivery_changes(Scn(1)),
        expected_settings: Some(Sealed(vec![6, 7])),
        removed_tables: ["shop.old".to_owned()].into(),
        snapshot: Some(job()),
        keeps_lines: true,
    };
    let change = Box::new(CdcChange::UpdateSink("orders".to_owned(), update));
    let base = state().base.expect("it has one");
    vec![
        ("purge", Command::Purge { by, number, base }),
        (
            "set-cluster-version",
            Command::SetClusterVersion(Version(5)),
        ),
        ("update-sink", Command::Cdc { by, number, change }),
        ("replace", of_registry(RegistryChange::Replace(recovering))),
        ("merge", of_registry(RegistryChange::Merge(registry()))),
        ("founded", of_stream(StreamChange::Founded)),
        ("recreate", of_stream(StreamChange::Recreate(addresses()))),
    ]
}

/// Returns every kind of change, in an order that leaves every field of a delivery set.
fn delivery_changes(scn: Scn) -> Vec<DeliveryChange> {
    let table = || TableSet::Table(("shop".to_owned(), "orders".to_owned()));
    let end_read = |sweep| DeliveryChange::EndRead {
        tables: table(),
        sweep,
    };
    vec![
        end_read(Sweep::Nothing),
        end_read(Sweep::ReadTables),
        end_read(Sweep::All),
        DeliveryChange::AbandonReads,
        DeliveryChange::Stale {
            tables: TableSet::All,
            reason: StaleReason::Cascade,
            scn,
        },
        DeliveryChange::Reduce {
            tables: TableSet::All,
            serial: 1,
            to: vec![TableSet::Database("shop".to_owned())],
        },
        DeliveryChange::StartRead {
            tables: table(),
            generation: Some(11),
        },
        DeliveryChange::RequestRepair(TableSet::All),
        DeliveryChange::SetMissesCascades(true),
        DeliveryChange::IgnoreStale(true),
        DeliveryChange::AdvanceSequence { unix_us: 1 << 50 },
        DeliveryChange::SetSnapshotError(Some("denied".to_owned())),
        DeliveryChange::Skip(12),
        DeliveryChange::SetObstacle(Some(13)),
        DeliveryChange::Narrow,
        DeliveryChange::SetFencing(Fencing::Untried),
        DeliveryChange::SetFencing(Fencing::Active),
        DeliveryChange::SetFencing(Fencing::Unavailable("no grant".to_owned())),
        DeliveryChange::SetDeadLetter(Some("too large".to_owned())),
        DeliveryChange::SetInDoubtAfter(Some(CommitId {
            sequence: 14,
            number: 15,
        })),
    ]
}

pub(crate) fn state() -> Applied {
    let raise = |applied: &mut Applied, scn| {
        let mut delivery = Delivery {
            sink_id: Some(16),
            ..Delivery::default()
        };
        for change in delivery_changes(scn) {
            delivery.apply(change);
        }
        applied.cluster_version = Version(5);
        applied.catalog.cdc.deliveries = [("orders".to_owned(), delivery)].into();
        applied.members.set_moved(&[NodeId(1)]);
    };
    let mut applied = released_format_4::state();
    raise(&mut applied, Scn(2));
    raise(
        &mut applied.base.as_mut().expect("it has one").applied,
        Scn(1),
    );
    applied
}

fn reconfiguration() -> Reconfiguration {
    Reconfiguration {
        members: state().members,
        change: Default::default(),
    }
}
