//! Tests that every command and field of version 6 keeps its released bytes.
//!
//! Version 6 stores the changes of `state/safeguards.rs` as they are defined. Before one of them changes,
//! copy its released definition to `state/stored/v6.rs`.

use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::Gtid;
use kingbus_binlog::scn::Scn;
use kingbus_log::state::applied::Applied;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::cdc::{CdcChange, SinkUpdate};
use kingbus_log::state::delivery::DeliveryChange;
use kingbus_log::state::failover_state::{FailoverChange, PolicyUpdate, Server};
use kingbus_log::state::index::Checkpoint;
use kingbus_log::state::safeguards::{ComparisonResult, Quarantine, SafeguardChange};
use kingbus_log::state::stale_tables::Sweep;

use crate::format_6;
use crate::released_formats::{checkpoint, released};

const SIXTH: &str = include_str!("released/00668104.txt");

#[test]
fn commands_are_read_and_written_to_the_byte() {
    let released = released(SIXTH);
    for (name, command) in commands() {
        assert_eq!(command.encode(), released[name], "{name}");
        assert!(Command::decode(&released[name], Version(5)).is_err_and(|e| e.is_later()));
        assert_eq!(Command::decode(&released[name], Version(6)), Ok(command));
    }
}

#[test]
fn checkpoint_is_read_and_written_to_the_byte() {
    let bytes = &released(SIXTH)["checkpoint"];
    assert_eq!(checkpoint(state()).encode(), *bytes);
    assert_eq!(Checkpoint::decode(bytes), Ok(checkpoint(state())));
}

fn commands() -> Vec<(&'static str, Command)> {
    let (by, number) = (2, 300);
    let base = state().base.expect("it has one");
    let policy = FailoverChange::UpdatePolicy(PolicyUpdate {
        after_ms: Some(9_000),
        promotes: Some(true),
        attaches: Some(false),
        allows_data_loss: false,
    });
    let update = SinkUpdate {
        delivery: delivery_changes(Scn(1)),
        ..SinkUpdate::default()
    };
    let change = Box::new(CdcChange::UpdateSink("orders".to_owned(), update));
    let mut commands = vec![
        ("purge", Command::Purge { by, number, base }),
        (
            "set-cluster-version",
            Command::SetClusterVersion(Version(6)),
        ),
        (
            "update-policy",
            Command::ChangeFailover {
                by,
                number,
                change: policy,
            },
        ),
        ("update-sink", Command::Cdc { by, number, change }),
    ];
    for (name, change) in safeguard_changes() {
        commands.push((name, Command::Safeguard { by, number, change }));
    }
    commands
}

fn safeguard_changes() -> Vec<(&'static str, SafeguardChange)> {
    let server = || Server {
        host: "db2".to_owned(),
        port: 3306,
    };
    let quarantine = |reason| SafeguardChange::Quarantine(server(), Some(reason));
    let errant: Gtid = "8bc176b8-e510-11f1-b9c4-02fc00000001:urgent:5"
        .parse()
        .expect("a GTID");
    let comparison = ComparisonResult {
        different: ["shop.orders".to_owned()].into(),
        equal: ["shop.users".to_owned()].into(),
        is_complete: true,
    };
    vec![
        ("expect-voters", SafeguardChange::ExpectVoters(3)),
        ("maintenance", SafeguardChange::Maintenance(server(), true)),
        ("diverged", quarantine(Quarantine::Diverged(errant))),
        ("reset", quarantine(Quarantine::Reset)),
        ("account-lost", quarantine(Quarantine::AccountLost)),
        ("new", quarantine(Quarantine::New)),
        ("confirm-source", SafeguardChange::ConfirmSource),
        ("role-unpersisted", SafeguardChange::RoleUnpersisted(true)),
        (
            "missing-tables",
            SafeguardChange::MissingTables(server(), vec!["shop.old".to_owned()]),
        ),
        ("unchecked", SafeguardChange::Unchecked(server(), true)),
        ("compared", SafeguardChange::Compared(server(), comparison)),
        ("released", SafeguardChange::Released(server())),
        ("expect-semi-sync", SafeguardChange::ExpectSemiSync),
    ]
}

/// Returns the changes that leave a delivery with a topic, and with two reasons for one stale table.
fn delivery_changes(scn: Scn) -> Vec<DeliveryChange> {
    let tables = || TableSet::Table(("shop".to_owned(), "users".to_owned()));
    let stale = |reason| DeliveryChange::Stale {
        tables: tables(),
        reason,
        scn,
    };
    vec![
        DeliveryChange::EndRead {
            tables: tables(),
            sweep: Sweep::ComparedTables,
        },
        DeliveryChange::SetTopic {
            name: 17,
            identity: Some(18),
        },
        stale(StaleReason::TopicChanged),
        stale(StaleReason::Requested),
    ]
}

fn state() -> Applied {
    let raise = |applied: &mut Applied, scn| {
        let delivery = applied
            .catalog
            .cdc
            .deliveries
            .get_mut("orders")
            .expect("it has one");
        for change in delivery_changes(scn) {
            delivery.apply(change);
        }
    };
    let mut applied = format_6::state();
    raise(&mut applied, Scn(2));
    raise(
        &mut applied.base.as_mut().expect("it has one").applied,
        Scn(1),
    );
    applied
}
