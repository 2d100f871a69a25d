//! Tests that a node that started standalone can be joined by others.

use std::iter;

use kingbus_base::types::NodeId;
use kingbus_base::version::Version;
use kingbus_binlog::gtid::Uuid;
use kingbus_log::Recovered;
use kingbus_log::members::{Member, Members};
use kingbus_log::state::applied::Applied;
use kingbus_node::io::{AdminEffect, AdminInput, DiskEffect, DiskInput, Effect, Input};
use kingbus_node::{Config, Node};

/// A node without a leader starts an election within this many ticks.
const ELECTION_TICKS_MAX: u64 = 200;

fn config() -> Config {
    Config {
        id: NodeId(2),
        members: Members::default(),
        cluster: Uuid([7; 16]),
        server_id: 33_070,
        seed: 5,
        opening: 2,
        segment_bytes: 1 << 20,
        long_body_bytes: 1 << 10,
        checkpoint_bytes: 16 << 10,
        recent_rows_max: 16,
        limits: Default::default(),
        options: Default::default(),
        supported_version: Version::LAST,
        is_named_stream: false,
        upgraded_unix_s: None,
    }
}

/// Completes all pending disk writes.
fn settle(node: &mut Node) {
    loop {
        let mut written = None;
        while let Some(effect) = node.poll() {
            if let Effect::Disk(DiskEffect::Write { seq, .. }) = effect {
                written = Some(seq);
            }
        }
        match written {
            Some(seq) => node.step(Input::Disk(DiskInput::Written { seq })),
            None => return,
        }
    }
}

#[test]
fn node_that_began_without_an_address_tells_the_log_when_it_has_one() {
    let recovered = Recovered {
        applied: Applied {
            members: Members::new(vec![Member::voter(NodeId(2), "")]),
            cluster_version: Version::LAST,
            ..Applied::default()
        },
        ..Recovered::default()
    };
    let own = Members::new(vec![Member::voter(NodeId(2), "n2:7307")]);
    let config = Config {
        members: own,
        ..config()
    };
    let mut node = Node::new(config, recovered);
    for _ in 0..ELECTION_TICKS_MAX {
        node.step(Input::Tick);
        settle(&mut node);
    }
    node.step(Input::Admin(AdminInput::Status { token: 1 }));
    let told = iter::from_fn(|| node.poll()).find_map(|effect| match effect {
        Effect::Admin(AdminEffect::Status { status, .. }) => Some(status.members),
        _ => None,
    });
    assert_eq!(told.expect("an answer")[0].address, "n2:7307");
}
