//! Tests that every command and field of version 4 keeps its released bytes.
//!
//! Version 4 stores the types of `state/cdc.rs` and `state/streams.rs` as they are defined. Before one
//! of them changes, copy its released definition to `state/stored/v4.rs`.

use std::collections::BTreeMap;

use kingbus_api::stream_position::{Cursor, Job, Progress, StreamPosition};
use kingbus_base::sealed::Sealed;
use kingbus_base::types::{Index, NodeId, StreamId};
use kingbus_base::version::Version;
use kingbus_binlog::scn::Scn;
use kingbus_log::state::applied::Applied;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::cdc::{
    self, Cdc, CdcChange, ConsumerState, QueryServer, Sink, SinkChange, SinkDefinition,
};
use kingbus_log::state::schemas::Tracking;
use kingbus_log::state::streams::{
    self, Addresses, Placement, Registry, RegistryChange, Stream, StreamChange,
};

use crate::released_formats::{
    assert_checkpoint, assert_command, checkpoint, definition, of_third, released,
};

const FOURTH: &str = include_str!("released/254a4b1d.txt");

#[test]
fn commands_are_read_and_written_to_the_byte() {
    let released = released(FOURTH);
    for (name, command) in commands() {
        assert!(Command::decode(&released[name], Version(3)).is_err_and(|e| e.is_later()));
        assert_command(&released[name], &command, Version(4));
    }
}

#[test]
fn checkpoint_is_read() {
    assert_checkpoint(&released(FOURTH)["checkpoint"], &checkpoint(state()));
}

fn commands() -> BTreeMap<&'static str, Command> {
    let (by, number) = (2, 300);
    let cdc = cdc_changes().into_iter().map(|(name, change)| {
        let change = Box::new(change);
        (name, Command::Cdc { by, number, change })
    });
    let registry = registry_changes().into_iter().map(|(name, change)| {
        let change = Box::new(change);
        (name, Command::Registry { by, number, change })
    });
    let base = state().base.expect("it has one");
    let others = [
        ("purge", Command::Purge { by, number, base }),
        (
            "set-cluster-version",
            Command::SetClusterVersion(Version(4)),
        ),
        ("place", Command::Place(placement())),
    ];
    cdc.chain(registry).chain(others).collect()
}

fn cdc_changes() -> Vec<(&'static str, CdcChange)> {
    let name = || "orders".to_owned();
    let sink = |change| CdcChange::Sink(name(), change);
    let (epoch, failure) = (Index(33), Some("refused".to_owned()));
    let account = QueryServer::Source {
        user: "reader".to_owned(),
        password: Sealed(vec![4, 5]),
    };
    vec![
        ("set-query-server", CdcChange::SetQueryServer(Some(account))),
        (
            "set-indexed-tables",
            CdcChange::SetIndexedTables(Some("shop.*".to_owned())),
        ),
        ("save-position", CdcChange::SavePosition(name(), position())),
        (
            "request-snapshot",
            CdcChange::RequestSnapshot(name(), Some(job())),
        ),
        (
            "add-sink",
            CdcChange::AddSink(name(), sink_definition(), position()),
        ),
        (
            "configure-sink",
            sink(SinkChange::Configure(sink_definition())),
        ),
        ("pause-sink", sink(SinkChange::Pause)),
        ("resume-sink", sink(SinkChange::Resume)),
        ("reset-sink", sink(SinkChange::Reset(position()))),
        ("remove-sink", sink(SinkChange::Remove)),
        (
            "claim-sink",
            sink(SinkChange::Claim {
                epoch,
                node: NodeId(3),
            }),
        ),
        (
            "renew-sink",
            sink(SinkChange::Renew {
                epoch,
                at: position(),
            }),
        ),
        (
            "release-sink",
            sink(SinkChange::Release {
                epoch,
                at: position(),
                failure,
            }),
        ),
        (
            "rewind-sink",
            sink(SinkChange::Rewind {
                reset: Index(31),
                to: position(),
            }),
        ),
    ]
}

fn registry_changes() -> Vec<(&'static str, RegistryChange)> {
    let change = |change| RegistryChange::Stream(StreamId(4), "shop".to_owned(), change);
    let moved = StreamChange::Move {
        version: 7,
        nodes: addresses(),
        copies: 3,
    };
    let set = StreamChange::Set {
        port: Some(Some(3310)),
        quota_bytes: Some(None),
    };
    let progress = StreamChange::Progress {
        version: 7,
        members: vec![NodeId(1), NodeId(2)],
        voters: vec![NodeId(1)],
    };
    vec![
        ("create-stream", RegistryChange::Create(stream())),
        ("delete-stream", change(StreamChange::Delete)),
        ("move-stream", change(moved)),
        ("set-stream", change(set)),
        ("rebuild-stream", change(StreamChange::Rebuild(NodeId(2)))),
        ("stream-progress", change(progress)),
        (
            "set-zone",
            RegistryChange::Zone(NodeId(1), Some("east".to_owned())),
        ),
        ("drain-node", RegistryChange::Drain(NodeId(2), true)),
        ("restore-registry", RegistryChange::Restore(registry())),
    ]
}

/// Returns a state in which every field of version 4 is set, also in its base.
pub(crate) fn state() -> Applied {
    let raise = |applied: &mut Applied, tracking| {
        applied.cluster_version = Version(4);
        applied.schema_tracking = tracking;
        applied.catalog.cdc = cdc();
        applied.catalog.registry = registry();
        applied.catalog.placement = placement();
    };
    let mut applied = of_third(Some(8), Some(7));
    raise(&mut applied, Tracking::Stopped);
    raise(
        &mut applied.base.as_mut().expect("it has one").applied,
        Tracking::Automatic,
    );
    applied
}

fn cdc() -> Cdc {
    let mut consumer = ConsumerState::default();
    consumer.progress = Some(progress());
    consumer.requests = [(35, None), (36, Some(job()))].into();
    consumer.tables = ["shop.orders".to_owned()].into();
    let sink = Sink {
        definition: sink_definition(),
        reset: Index(31),
        epoch: Index(33),
        holder: Some((NodeId(3), Index(34))),
        is_paused: true,
        failure: Some("refused".to_owned()),
    };
    Cdc {
        query_server: Some(QueryServer::Fixed(Box::new(definition()))),
        consumers: [("orders".to_owned(), consumer)].into(),
        sinks: [("orders".to_owned(), sink)].into(),
        indexed_tables: Some("shop.*".to_owned()),
        rejection: Some(cdc::Rejection::Superseded),
        ..Cdc::default()
    }
}

fn sink_definition() -> SinkDefinition {
    SinkDefinition {
        destination: "kafka://broker:9092".to_owned(),
        settings: Sealed(vec![6, 7]),
    }
}

fn position() -> cdc::Checkpoint {
    let position = StreamPosition {
        scn: Scn(1207),
        lines: 50,
        progress: Some(progress()),
    };
    cdc::Checkpoint {
        position,
        entry: Index(38),
        unix_s: 1_700_000_000,
    }
}

fn progress() -> Progress {
    let cursor = Cursor {
        table: ("shop".to_owned(), "orders".to_owned()),
        key_order: 77,
        after: vec![b"15".to_vec()],
        rows: 15,
        rows_estimated: 900,
    };
    Progress {
        last_request: 32,
        jobs: [job()].into(),
        cursor: Some(cursor),
        xa_at_commit: None,
        tables_hash: None,
    }
}

pub(crate) fn job() -> Job {
    Job {
        tables: "shop.orders".to_owned(),
        from: Some("1".to_owned()),
        to: Some("900".to_owned()),
    }
}

pub(crate) fn registry() -> Registry {
    Registry {
        version: 9,
        last_id: StreamId(5),
        streams: [(StreamId(4), stream())].into(),
        zones: [(NodeId(1), "east".to_owned())].into(),
        drained: [NodeId(2)].into(),
        rejection: Some(streams::Rejection::Superseded),
    }
}

fn stream() -> Stream {
    Stream {
        name: "shop".to_owned(),
        port: Some(3310),
        copies: 3,
        placement: placement(),
        founders: addresses(),
        is_founded: true,
        source: Some(Box::new(definition())),
        reached_version: 6,
        leaving: [(NodeId(2), 7)].into(),
        issued: [(NodeId(3), NodeId(1003))].into(),
    }
}

fn placement() -> Placement {
    Placement {
        version: 7,
        voters: addresses(),
        quota_bytes: Some(1 << 40),
    }
}

pub(crate) fn addresses() -> Addresses {
    [(NodeId(1), "a:1".to_owned()), (NodeId(3), "c:1".to_owned())].into()
}
