//! Tests placement, alerts and shares. The simulator covers crashes and Raft.

use kingbus_api::alert::{Alert, Kind};
use kingbus_api::states::SourceState;
use kingbus_api::streams::{CopyDetails, CopyStatus, CopySummary, STREAMS_MAX, SourceSummary};
use kingbus_base::types::{NodeId, StreamId};
use kingbus_binlog::gtid::Uuid;
use kingbus_log::state::streams::{Registry, RegistryChange, Rejection, Stream};

use crate::shares::Shares;
use crate::{Action, CopyId, CopyState, Host, NodeChoice, Observation, Report, Saved, Share, View};

/// Returns a cluster with a node in each of these zones, and this many streams.
fn cluster(zones: &str, streams: usize) -> View {
    let mut view = View {
        node: NodeId(1),
        ..View::default()
    };
    for (id, zone) in (1..).map(NodeId).zip(zones.chars()) {
        view.saved.members.insert(id, format!("node{id}"));
        view.saved.registry.zones.insert(id, zone.to_string());
    }
    for number in 0..streams {
        assert_eq!(create(&mut view, &format!("s{number}")), None);
    }
    view
}

fn create(view: &mut View, name: &str) -> Option<Rejection> {
    let stream = Stream {
        name: name.to_owned(),
        is_founded: true,
        reached_version: 1,
        ..Stream::default()
    };
    let change = view
        .plan_create(stream, &NodeChoice::default())
        .expect("it can be placed");
    view.saved.registry.apply(&change);
    view.registry().rejection
}

/// Makes node 1 report that it leads all streams, each with these alerts about node 3.
fn report(view: &mut View, kinds: &[Kind]) {
    let alerts = kinds.iter().map(|kind| Alert {
        kind: *kind,
        node: 1003,
        for_ms: 0,
        text: String::new(),
    });
    let summary = |stream: &Stream| CopySummary {
        is_leader: true,
        voters: stream.members().collect(),
        alerts: alerts.clone().collect(),
        ..CopySummary::default()
    };
    let copies = view
        .registry()
        .streams
        .iter()
        .map(|(id, stream)| (*id, summary(stream)))
        .collect();
    view.record(
        NodeId(1),
        Report {
            copies,
            ..Report::default()
        },
    );
}

#[test]
fn copies_spread_over_zones_first_and_then_evenly() {
    let mut view = cluster("aaaabbc", 40);
    report(&mut view, &[]);
    let all = view.overview();
    assert_eq!(
        all.nodes
            .iter()
            .map(|node| node.streams)
            .collect::<Vec<_>>(),
        [10, 10, 10, 10, 20, 20, 40]
    );
    assert_eq!(all.alerts, []);
}

#[test]
fn two_hundred_streams_have_one_alert_per_cause() {
    let mut view = cluster("aab", 200);
    report(&mut view, &[Kind::NodeUnreachable]);
    let all = view.overview();
    let alerts: Vec<_> = all
        .alerts
        .iter()
        .map(|one| (&*one.alert.name, one.alert.node, one.streams.len()))
        .collect();
    assert_eq!(
        alerts,
        [
            ("node-unreachable", Some(3), 0),
            ("quorum-in-one-zone", None, 200)
        ]
    );
}

#[test]
fn alert_of_a_host_has_a_duration_that_restarts_after_it_clears() {
    let mut host = Host::new(NodeId(1), cluster("a", 1).saved);
    let mut duration_s = |now_s: u64, error: Option<&str>| {
        let now = Observation {
            now_ms: now_s * 1_000,
            port_errors: error
                .map(|text| (StreamId(1), text.to_owned()))
                .into_iter()
                .collect(),
            ..Observation::default()
        };
        host.round(&now, []);
        let alerts = host.view().alerts();
        let found = alerts
            .iter()
            .find(|(_, alert)| alert.name == "stream-failed");
        found.map(|(_, alert)| alert.for_s)
    };
    assert_eq!(duration_s(10, Some("in use")), Some(0));
    assert_eq!(duration_s(70, Some("in use")), Some(60));
    assert_eq!(duration_s(80, None), None);
    assert_eq!(duration_s(90, Some("in use")), Some(0));
}

#[test]
fn names_and_the_limit_are_enforced() {
    let mut view = cluster("a", STREAMS_MAX);
    assert_eq!(create(&mut view, "s7"), Some(Rejection::NameTaken));
    assert_eq!(create(&mut view, "default"), Some(Rejection::NameTaken));
    assert_eq!(create(&mut view, "another"), Some(Rejection::LimitReached));
}

#[test]
fn streams_grow_with_the_cluster_and_leave_a_removed_node() {
    let mut view = cluster("a", 1);
    for (members, nodes) in [(&[1, 2, 3, 4][..], [1, 2, 3]), (&[1, 1003, 4], [1, 3, 4])] {
        view.saved.members = members
            .iter()
            .map(|id| (NodeId(*id), id.to_string()))
            .collect();
        let (id, change) = view.next_automatic_move().expect("a move");
        view.saved
            .registry
            .apply(&RegistryChange::Stream(id, String::new(), change));
        assert_eq!(
            view.registry().streams[&id].nodes(),
            nodes.map(NodeId).into()
        );
        assert_eq!(view.next_automatic_move(), None);
    }
    assert!(view.plan_drain(NodeId(4), true).is_err());
}

#[test]
fn lost_registry_is_restored_and_deletes_nothing() {
    let saved = cluster("a", 1).saved;
    let mut host = Host::new(NodeId(1), saved.clone());
    let registry = Registry {
        version: 99,
        ..Registry::default()
    };
    assert_eq!(
        host.offer(Saved {
            registry,
            ..saved.clone()
        }),
        None
    );
    assert!(!host.has_registry(0, &[NodeId(1)]));
    let copies = ["s0.1.1", "s0.1.1001", "newer.2.1"]
        .map(|name| (CopyId::parse(name).expect("valid"), CopyState::Closed));
    let now = Observation {
        default: Some(CopyStatus {
            is_current: true,
            ..CopyStatus::default()
        }),
        copies: copies.into(),
        ..Observation::default()
    };
    let [
        Action::Open(copy, _),
        Action::Change(change),
        Action::Share(StreamId::DEFAULT, _),
        Action::Report(_),
    ] = &host.round(&now, [])[..]
    else {
        panic!("other actions")
    };
    assert_eq!(
        (&*copy.to_string(), &**change),
        ("s0.1.1", &RegistryChange::Restore(saved.registry))
    );
}

#[test]
fn corrupt_registry_file_is_rejected() {
    let saved = cluster("abc", 2).saved;
    assert_eq!(Saved::decode(&saved.encode()).as_ref(), Some(&saved));
    for at in 0..saved.encode().len() {
        let mut bytes = saved.encode();
        bytes[at] ^= 1;
        assert_eq!(Saved::decode(&bytes), None);
    }
}

#[test]
fn busy_streams_share_bounded_memory_and_all_keep_room_for_a_purge() {
    for busy in [1, 8, 200] {
        let (mut shares, quiet, mut grown) = (
            Shares::default(),
            CopyStatus::default(),
            CopyStatus::default(),
        );
        (grown.log_bytes, grown.summary.retained_bytes) = (1 << 30, 1 << 30);
        let all = |busy| {
            (0..200)
                .map(|id| (StreamId(id + 1), if id < busy { &grown } else { &quiet }))
                .collect::<Vec<_>>()
        };
        shares.divide(&all(0), 256 << 20);
        let divided: Vec<Share> = shares
            .divide(&all(busy), 256 << 20)
            .into_iter()
            .map(|(_, share)| share)
            .collect();
        assert!(
            divided
                .iter()
                .map(|share| share.uncommitted_bytes + share.cache_bytes)
                .sum::<usize>()
                <= 192 << 20
        );
        assert!(
            divided[0].uncommitted_bytes > Share::MIN.uncommitted_bytes
                && divided[0].segment_bytes == 64 << 20
        );
        let others: u64 = divided[1..]
            .iter()
            .map(|share| 2 * share.segment_bytes)
            .sum();
        assert_eq!(divided[0].reserved_bytes, others + (1 << 30));
    }
}

#[test]
fn backlog_keeps_large_writes_unless_the_link_is_slow() {
    for (growth, floor) in [(100 << 20, 12 << 20), (1 << 20, 128 << 10)] {
        let mut shares = Shares::default();
        let mut divide = |log_bytes| {
            let status = CopyStatus {
                log_bytes,
                ..CopyStatus::default()
            };
            shares.divide(&[(StreamId(0), &status), (StreamId(1), &status)], 256 << 20)
        };
        divide(0);
        assert_eq!(divide(growth)[0].1.uncommitted_bytes_min, floor);
    }
}

#[test]
fn default_stream_has_the_whole_node_only_while_it_is_alone() {
    let status = CopyStatus::default();
    let divide = |streams| {
        let running: Vec<_> = (0..streams).map(|id| (StreamId(id), &status)).collect();
        Shares::default().divide(&running, 256 << 20)
    };
    let (_, alone) = divide(1)[0];
    assert_eq!(alone.cache_bytes, 32 << 20);
    assert_eq!(alone.uncommitted_bytes_min, 16 << 20);

    let all = divide(8);
    let expected = Share {
        segment_bytes: 256 << 20,
        reserved_bytes: 0,
        ..all[1].1
    };
    assert_eq!(all[0].1, expected);
}

#[test]
fn report_keeps_newer_alerts_where_version_6_skips_them() {
    let alert = |kind| Alert {
        kind,
        node: 1,
        for_ms: 0,
        text: String::new(),
    };
    let with = |alerts| Report {
        copies: [(
            StreamId(1),
            CopySummary {
                alerts,
                ..CopySummary::default()
            },
        )]
        .into(),
        ..Report::default()
    };
    let mut sent = with(vec![alert(Kind::DiskFull), alert(Kind::UpgradePending)]);
    for copy in sent.copies.values_mut() {
        copy.details.free_bytes = Some(7);
    }
    let old = with(vec![alert(Kind::DiskFull)]);
    assert_eq!(postcard::from_bytes(&sent.encode()), Ok(old.clone()));
    assert_eq!(Report::decode(&sent.encode()), Some(sent));

    // Version 6 spreads its alerts over all three parts.
    let trailer = vec![(CopyDetails::default(), vec![alert(Kind::SlowLink)])];
    let later = postcard::to_stdvec(&alert(Kind::VotersMissing)).expect("encoded");
    let bytes = postcard::to_stdvec(&(old, trailer, vec![(StreamId(1), later)])).expect("encoded");
    let all = [Kind::DiskFull, Kind::SlowLink, Kind::VotersMissing].map(alert);
    assert_eq!(Report::decode(&bytes), Some(with(all.to_vec())));
}

#[test]
fn unreachable_node_is_reported_with_the_remaining_voters() {
    let mut view = cluster("abc", 5);
    report(&mut view, &[Kind::NodeUnreachable]);
    let mut second = view.reports[&NodeId(1)].report.clone();
    second.copies.pop_last();
    view.record(NodeId(2), second);
    let text = &view.overview().alerts[0].alert.text;
    for part in [
        "Quorum is lost in 's4' (1 of 3 voters up).",
        "One more failure loses quorum in 's0' (2 of 3 voters up)",
        "and 1 more",
    ] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn node_catches_up_once_with_the_streams_that_have_a_leader() {
    let mut view = cluster("abc", 2);
    view.node = NodeId(2);
    view.record(NodeId(2), Report::default());
    assert_eq!(view.catching_up(), ["s0", "s1"]);
    view.now_ms = 10_000;
    report(&mut view, &[]);
    let mut without_s1 = view.reports[&NodeId(1)].report.clone();
    without_s1.copies.pop_last();
    view.record(NodeId(1), without_s1.clone());
    assert_eq!(view.catching_up(), ["s0"]);
    view.record(NodeId(2), without_s1);
    view.record(NodeId(2), Report::default());
    assert!(view.catching_up().is_empty());
}

#[test]
fn stream_takes_a_new_address_and_keeps_its_copies() {
    let mut view = cluster("abc", 1);
    assert_eq!(view.next_address_change(), None);
    view.saved.members.insert(NodeId(2), "new".to_owned());
    let (id, change) = view.next_address_change().expect("a change");
    view.saved
        .registry
        .apply(&RegistryChange::Stream(id, "s0".to_owned(), change));
    let stream = &view.registry().streams[&id];
    assert_eq!(stream.placement.voters, *view.members());
    assert!(stream.leaving.is_empty());
}

#[test]
fn advice_for_a_corrupt_copy_keeps_the_other_streams() {
    let mut view = cluster("abc", 1);
    report(&mut view, &[Kind::DiskCorrupt]);
    let (_, mut alert) = view.alerts().remove(0);
    assert!(alert.todo.contains("`kingbus streams rebuild s0 --node 3`"));
    view.adapt_advice(StreamId::DEFAULT, &mut alert);
    assert!(alert.todo.contains("Keep streams/"));
}

#[test]
fn advice_after_a_disaster_neither_erases_a_node_nor_recovers_one_stream() {
    let mut view = cluster("abc", 1);
    for kind in [Kind::NoLeader, Kind::ClusterMismatch] {
        report(&mut view, &[kind]);
        let advice = view.alerts().remove(0).1.todo;
        assert!(advice.contains("members add"), "{advice}");
        assert!(!advice.contains("empty") && !advice.contains("`kingbus recover"));
    }
}

#[test]
fn stream_whose_voters_have_left_the_cluster_needs_its_own_recovery() {
    let mut view = cluster("abc", 1);
    report(&mut view, &[Kind::NoLeader]);
    for (removed, needs_recovery) in [(3, false), (2, true)] {
        view.saved.members.remove(&NodeId(removed));
        let advice = view.alerts().remove(0).1.todo;
        assert_eq!(advice.contains("--stream NAME"), needs_recovery, "{advice}");
    }
}

#[test]
fn mariadb_source_is_shared_if_two_streams_have_its_address() {
    for (addresses, alerts) in [(["db:1", "DB:1"], 1), (["db:1", "db:2"], 0)] {
        let mut view = cluster("abc", 2);
        report(&mut view, &[]);
        let own = view.reports.get_mut(&NodeId(1)).expect("it has reported");
        for (copy, address) in own.report.copies.values_mut().zip(addresses) {
            copy.source = Some(SourceSummary {
                address: address.to_owned(),
                identity: Some((Uuid::of_mariadb_server(1), "11.8.2-MariaDB".to_owned())),
                state: SourceState::Streaming,
                lag_ms: None,
            });
        }
        let names = Vec::from_iter(view.alerts().into_iter().map(|(_, alert)| alert.name));
        assert_eq!(names, vec!["source-shared"; alerts]);
    }
}

#[test]
fn former_member_can_neither_be_replaced_nor_vote_during_a_rebuild() {
    let mut view = cluster("abc", 1);
    report(&mut view, &[Kind::NodeUnreachable]);
    assert!(view.alerts()[0].1.todo.contains("members replace"));
    assert!(view.plan_rebuild("s0", NodeId(2)).is_ok());
    view.saved.members.remove(&NodeId(3));
    assert!(view.alerts()[0].1.todo.contains("members add 3"));
    assert!(view.plan_rebuild("s0", NodeId(2)).is_err());
}
