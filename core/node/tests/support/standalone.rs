//! Creates a standalone node whose log is already applied.

use kingbus_base::types::{DiskId, Index, NodeId, SegmentId, Term};
use kingbus_binlog::gtid::Uuid;
use kingbus_log::members::{Member, Members};
use kingbus_log::state::applied::Applied;
use kingbus_log::{End, HardState, Recovered};
use kingbus_node::io::{DiskEffect, DiskInput, Effect, Input};
use kingbus_node::{Config, Node};

use crate::support::member;

/// Returns a node that has recovered this state, and finished the writes of its start.
pub(crate) fn node(cluster: Uuid, applied: Applied) -> Node {
    let config = Config {
        id: NodeId(1),
        cluster,
        opening: 1,
        checkpoint_bytes: 1 << 20,
        ..member::config(Members::new(vec![Member::voter(NodeId(1), "")]))
    };
    let recovered = Recovered {
        commit: applied.index,
        applied,
        terms: vec![(Index(1), Term(1))],
        hard: HardState { term: 1, vote: 1 },
        begins: Index(1),
        first_segment: SegmentId(1),
        disk: Some(DiskId::of_random(1)),
        end: End {
            segment: SegmentId(1),
            sealed: true,
            ..End::default()
        },
        ..Recovered::default()
    };
    let mut node = Node::new(config, recovered);
    while let Some(effect) = node.poll() {
        if let Effect::Disk(DiskEffect::Write { seq, .. }) = effect {
            node.step(Input::Disk(DiskInput::Written { seq }));
        }
    }
    node
}
