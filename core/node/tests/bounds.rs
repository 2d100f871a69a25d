//! Tests that a node's memory stays bounded while its disk is stalled.

use kingbus_api::refusal::Refusal;
use kingbus_api::search::SearchKey;
use kingbus_api::states::DiskState;
use kingbus_api::status::Status;
use kingbus_base::types::{Index, NodeId, SegmentId, Term};
use kingbus_log::Recovered;
use kingbus_node::Node;
use kingbus_node::config::{PENDING_MAX, UNINDEXED_BYTES_MAX};
use kingbus_node::envelope::Envelope;
use kingbus_node::io::{AdminEffect, AdminInput, DiskEffect, DiskInput, Effect, Input, PeerInput};
use raft::eraftpb::{Message, MessageType};

use crate::support::member;

/// Node 2 of three, with an empty disk.
fn node() -> Node {
    let mut node = member::two();
    effects(&mut node);
    node
}

fn effects(node: &mut Node) -> Vec<Effect> {
    std::iter::from_fn(|| node.poll()).collect()
}

/// Builds a heartbeat from node 1 as leader of term 1.
fn heartbeat(commit: u64) -> Input {
    let message = Message {
        msg_type: MessageType::MsgHeartbeat,
        from: 1,
        to: 2,
        term: 1,
        commit,
        ..Message::default()
    };
    Input::Peer(PeerInput::Message(Envelope {
        from: NodeId(1),
        to: NodeId(2),
        leader_commit: Index(commit),
        leader_has: Index(0),
        needs: Index(u64::MAX),
        gone: false,
        nearly_full: false,
        disk: None,
        receiver_disk: None,
        founder: None,
        supported_version: kingbus_base::version::Version::LAST,
        message,
    }))
}

fn told(node: &mut Node, input: Input) -> Vec<Effect> {
    node.step(input);
    for bound in node.bounds() {
        assert!(!bound.is_exceeded(), "{bound:?}");
    }
    effects(node)
}

fn messages(effects: &[Effect]) -> usize {
    let messages = effects.iter().filter(|e| matches!(e, Effect::Peer(_)));
    messages.count()
}

fn status(node: &mut Node) -> Status {
    let effects = told(node, Input::Admin(AdminInput::Status { token: 1 }));
    let status = effects.into_iter().find_map(|effect| match effect {
        Effect::Admin(AdminEffect::Status { status, .. }) => Some(*status),
        _ => None,
    });
    status.expect("it answers")
}

#[test]
fn a_disk_that_does_not_answer_does_not_fill_the_memory() {
    let mut node = node();
    let mut written = 0;
    let mut waiting = 0;
    for round in 0..3 * PENDING_MAX {
        let input = if round % 4 == 0 {
            Input::Tick
        } else {
            heartbeat(0)
        };
        for effect in told(&mut node, input) {
            if let Effect::Disk(DiskEffect::Write { seq, .. }) = effect {
                written = seq;
            }
        }
        let pending = node
            .bounds()
            .into_iter()
            .find(|b| b.name.contains("wait for the disk"));
        waiting = pending.expect("it is listed").used;
    }
    assert!(written > 0 && waiting >= PENDING_MAX, "{written} {waiting}");

    // Once the disk responds, all held messages are sent and the node continues.
    let said = told(&mut node, Input::Disk(DiskInput::Written { seq: written }));
    assert!(messages(&said) >= PENDING_MAX / 2);
    let said = told(&mut node, heartbeat(0));
    assert_eq!(messages(&said), 1);
    assert_eq!(status(&mut node).leader, Some(1));
}

#[test]
fn the_log_waits_for_an_index_that_is_far_behind() {
    let mut node = node();
    let mut append = heartbeat(0);
    if let Input::Peer(PeerInput::Message(Envelope { message, .. })) = &mut append {
        message.msg_type = MessageType::MsgAppend;
        let entry = message.entries.push_default();
        (entry.index, entry.term) = (1, 1);
    }
    for (waiting, last) in [(UNINDEXED_BYTES_MAX, 0), (0, 1)] {
        told(&mut node, Input::Disk(DiskInput::Unindexed(waiting)));
        told(&mut node, append.clone());
        assert_eq!(status(&mut node).last, last);
    }
}

#[test]
fn a_node_without_its_index_reserves_space_and_blocks_no_request() {
    let start = |unindexed| {
        let mut recovered = Recovered {
            terms: vec![(Index(1), Term(1))],
            commit: Index(1_000_000),
            unindexed,
            ..Recovered::default()
        };
        (recovered.applied.index, recovered.hard.term) = (recovered.commit, 1);
        (recovered.first_segment, recovered.end.segment) = (SegmentId(1), SegmentId(100));
        recovered.end.sealed = true;
        Node::new(member::config(member::three()), recovered)
    };
    for (unindexed, state) in [
        (None, DiskState::Ok),
        (Some(1), DiskState::NearlyFull),
        (Some(90), DiskState::Ok),
    ] {
        let mut node = start(unindexed.map(SegmentId));
        told(&mut node, Input::Disk(DiskInput::Free(64 << 20)));
        assert_eq!(status(&mut node).disk.state, state, "{unindexed:?}");
    }

    let mut node = start(Some(SegmentId(1)));
    let (token, from, search_key) = (2, Index(1), SearchKey::Time(1));
    for request in [
        AdminInput::Files { token, from },
        AdminInput::Find { token, search_key },
    ] {
        let is_refused = |effect: &Effect| {
            matches!(effect, Effect::Admin(AdminEffect::Refused { refusal: Refusal { text, .. }, .. })
                if text.contains("segments remaining: 100"))
        };
        assert!(
            told(&mut node, Input::Admin(request))
                .iter()
                .any(is_refused)
        );
    }
}
