//! Tests the decisions for directories that the simulator does not produce.

use kingbus_api::streams::CopyStatus;
use kingbus_base::types::{Index, Term};
use kingbus_log::members::Members;
use kingbus_log::state::streams::{Addresses, Rejection, StreamChange};

use super::*;
use crate::{Action, CopyState, Host, Observation};

const ID: StreamId = StreamId(1);

fn addresses(nodes: &[u64]) -> Addresses {
    nodes
        .iter()
        .map(|id| (NodeId(*id), id.to_string()))
        .collect()
}

/// Returns a log whose entries are all committed, and from the tenth on have this term.
fn log(voters: &[u64], last: u64, term: u64) -> LogSummary {
    let members = addresses(voters)
        .into_iter()
        .map(|(id, address)| Member::voter(id, address));
    let members = Members::new(members.collect());
    let mut log = LogSummary {
        commit: Index(last),
        terms: vec![(Index(1), Term(1)), (Index(10), Term(term))],
        memberships: vec![members.clone()],
        ..LogSummary::default()
    };
    log.state.index = Index(last);
    log.state.members = members;
    log
}

fn copy(node: u64) -> CopyId {
    CopyId::parse(&format!("a.1.{node}")).expect("valid")
}

/// Returns a directory of a cluster with five voters, and one stream on `placed`.
fn directory(node: u64, placed: &[u64], last: u64) -> DataDirectory {
    let mut stream = Stream {
        name: "a".to_owned(),
        is_founded: true,
        reached_version: 1,
        ..Stream::default()
    };
    stream.place(&addresses(placed));
    let mut directory = DataDirectory {
        member: NodeId(node),
        default: log(&[1, 2, 3, 4, 5], 5, 1),
        ..DataDirectory::default()
    };
    if placed.contains(&node) {
        let mut log = log(placed, last, 1);
        log.state.catalog.placement = stream.placement.clone();
        directory.copies.insert(copy(node), Some(log));
    }
    directory
        .saved
        .registry
        .apply(&RegistryChange::Create(stream));
    directory
}

/// Node 1 recovers. A node with a higher ID has a longer log.
fn survivors(placed: &[u64], inspected: &[u64], named: &[u64]) -> Survivors {
    Survivors {
        own: directory(1, placed, 11),
        others: inspected
            .iter()
            .map(|node| directory(*node, placed, 10 + node))
            .collect(),
        named: addresses(named).into_keys().collect(),
    }
}

fn decide(survivors: &Survivors) -> (Outcome, Registry) {
    let plan = survivors.plan().expect("a plan");
    let [Command::Registry { change, .. }] = &plan.cluster.expect("no quorum").commands[..] else {
        panic!("other commands")
    };
    let mut registry = Registry::default();
    registry.apply(change);
    (plan.streams[0].outcome, registry)
}

#[test]
fn stream_is_forced_only_without_a_quorum_and_never_by_a_guess() {
    let from = |node| Outcome::Recover(NodeId(node));
    for (placed, inspected, named, expected) in [
        (&[3, 4, 5][..], &[4, 5][..], &[][..], Outcome::HasQuorum),
        (&[3, 4, 5], &[], &[4, 5], Outcome::HasQuorum),
        (&[3, 4, 5], &[], &[], Outcome::NoCopy),
        (&[3, 4, 5], &[], &[4], from(4)),
        (&[1, 2, 3], &[4], &[5], from(1)),
        (&[1, 2, 3, 4, 5], &[4], &[], from(4)),
        (&[1, 2, 3, 4, 5], &[], &[4], Outcome::Undecided),
    ] {
        let (outcome, _) = decide(&survivors(placed, inspected, named));
        assert_eq!(outcome, expected, "{placed:?} {inspected:?} {named:?}");
    }
}

#[test]
fn corrupt_and_diverged_copies_are_no_quorum() {
    let mut survivors = survivors(&[3, 4, 5], &[4, 5], &[]);
    survivors.others[1].copies.insert(copy(5), None);
    assert_eq!(decide(&survivors).0, Outcome::Recover(NodeId(4)));
    survivors.others[1]
        .copies
        .insert(copy(5), Some(log(&[5], 20, 99)));
    assert_eq!(decide(&survivors).0, Outcome::Diverged);
}

#[test]
fn copy_is_kept_although_the_registries_lack_or_have_released_it() {
    let mut lacking = survivors(&[3, 4, 5], &[4], &[]);
    lacking.own.saved = Saved::default();
    lacking.others[0].saved = Saved::default();
    let mut released = survivors(&[3, 4, 5], &[4], &[]);
    let stream = released
        .own
        .saved
        .registry
        .streams
        .get_mut(&ID)
        .expect("created");
    stream.place(&addresses(&[2, 3, 5]));
    stream.leaving.clear();
    for survivors in [lacking, released] {
        let (outcome, registry) = decide(&survivors);
        assert_eq!(outcome, Outcome::Recover(NodeId(4)));
        assert!(registry.streams[&ID].has_copy_on(NodeId(4)));
    }
}

#[test]
fn rerun_neither_recovers_a_copy_twice_nor_splits_a_quorum() {
    let (_, first) = decide(&survivors(&[3, 4, 5], &[], &[4]));
    let rerun = |inspected, named| {
        let mut survivors = survivors(&[3, 4, 5], inspected, named);
        survivors.own.default.state.catalog.registry = first.clone();
        decide(&survivors).1.streams.remove(&ID).expect("kept")
    };
    assert_eq!(
        rerun(&[], &[4]).reached_version,
        first.streams[&ID].reached_version
    );
    assert_eq!(rerun(&[4, 5], &[]).recovering_member(), None);
}

#[test]
fn forgotten_survivors_can_be_named_in_a_second_run() {
    let (_, first) = decide(&survivors(&[1, 4, 5], &[], &[]));
    let mut second = survivors(&[1, 4, 5], &[], &[4, 5]);
    second.own.default.state.catalog.registry = first;
    let (outcome, registry) = decide(&second);
    assert_eq!(outcome, Outcome::HasQuorum);
    assert_eq!(registry.streams[&ID].recovering_member(), None);
}

#[test]
fn survivors_are_checked() {
    let plan = |inspected, named| survivors(&[1], inspected, named).plan();
    assert_eq!(plan(&[], &[2, 3, 4]).expect("a plan").cluster, None);
    assert_eq!(
        plan(&[], &[6]).err(),
        Some(RecoveryError::UnknownNode(NodeId(6)))
    );
    assert_eq!(
        plan(&[1], &[]).err(),
        Some(RecoveryError::DuplicateNode(NodeId(1)))
    );
}

#[test]
fn old_leader_cannot_end_a_recovery() {
    let (_, mut registry) = decide(&survivors(&[3, 4, 5], &[4], &[]));
    let progress = StreamChange::Progress {
        version: 1,
        members: Vec::new(),
        voters: Vec::new(),
    };
    for change in [
        progress,
        StreamChange::Founded,
        StreamChange::Recreate(addresses(&[4])),
    ] {
        registry.apply(&RegistryChange::Stream(ID, String::new(), change));
        assert_eq!(registry.rejection, Some(Rejection::Superseded));
    }
}

#[test]
fn host_adds_its_newer_streams_to_a_recovered_registry() {
    let mut recovered = directory(4, &[1], 0).saved;
    let mut own = recovered.clone();
    let mut newer = Stream {
        name: "b".to_owned(),
        ..Stream::default()
    };
    newer.place(&addresses(&[4]));
    own.registry.apply(&RegistryChange::Create(newer));
    recovered.registry.version += VERSION_GAP;
    let mut host = Host::new(NodeId(4), own);
    assert_eq!(host.offer(recovered.clone()), None);
    let now = Observation {
        default: Some(CopyStatus {
            is_current: true,
            ..CopyStatus::default()
        }),
        copies: [(CopyId::parse("b.2.4").expect("valid"), CopyState::Closed)].into(),
        ..Observation::default()
    };
    for action in host.round(&now, []) {
        if let Action::Change(change) = action {
            recovered.registry.apply(&change);
        }
    }
    assert!(
        host.offer(recovered)
            .is_some_and(|saved| saved.registry.named("b").is_some())
    );
}
