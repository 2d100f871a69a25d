//! Tests the order and timing of a leader's messages: followers with waiting replicas come first.

use kingbus_api::refusal::Refusal;
use kingbus_api::report::Report;
use kingbus_base::sealed::Sealed;
use kingbus_base::types::{DiskId, Index, NodeId, TICK_MS};
use kingbus_base::version::Version;
use kingbus_log::members::{Member, MemberChange, Members, Role};
use kingbus_log::state::catalog::{SourceDefinition, Start};
use kingbus_node::Node;
use kingbus_node::config::PROMOTION_LAG_ENTRIES_MAX;
use kingbus_node::envelope::{ENVELOPE_ONLY, Envelope};
use kingbus_node::io::{AdminEffect, AdminInput, DiskEffect, DiskInput, Effect, Input, PeerInput};
use raft::eraftpb::{Message, MessageType};

use crate::support::{member, upstream};

/// The node is elected within this many ticks.
const ELECTION_TICKS_MAX: u64 = 200;

/// Node 2 of three as leader, with simulated followers.
struct Leader {
    node: Node,
    /// The entries that the replicas of nodes 1 and 3 need.
    needs: [u64; 2],
    /// The node that does not respond.
    silent: Option<NodeId>,
    /// The highest version that the other nodes support.
    supported_version: Version,
    /// Errors of rejected admin requests.
    refused: Vec<String>,
}

impl Leader {
    fn new(node: Node, needs: [u64; 2]) -> Leader {
        Leader::among(node, needs, Version::LAST)
    }

    /// Creates a leader whose peers support this version.
    fn among(node: Node, needs: [u64; 2], supported_version: Version) -> Leader {
        let mut leader = Leader {
            node,
            needs,
            silent: None,
            supported_version,
            refused: Vec::new(),
        };
        for _ in 0..ELECTION_TICKS_MAX {
            leader.talk(Input::Tick);
        }
        leader
    }

    /// Processes an input, with all writes durable immediately, and returns the messages sent.
    fn told(&mut self, input: Input) -> Vec<Envelope> {
        let (mut inputs, mut sent) = (vec![input], Vec::new());
        while let Some(input) = inputs.pop() {
            self.node.step(input);
            while let Some(effect) = self.node.poll() {
                match effect {
                    Effect::Disk(DiskEffect::Write {
                        seq, sync: true, ..
                    }) => inputs.push(Input::Disk(DiskInput::Written { seq })),
                    Effect::Peer(envelope) => sent.push(envelope),
                    Effect::Admin(AdminEffect::Refused {
                        refusal: Refusal { text, .. },
                        ..
                    }) => self.refused.push(text),
                    _ => {}
                }
            }
        }
        sent
    }

    /// Processes an input and exchanges messages until the cluster is idle.
    fn talk(&mut self, input: Input) {
        let mut sent = self.told(input);
        while !sent.is_empty() {
            let answers: Vec<Input> = sent.iter().filter_map(|e| self.answer(e)).collect();
            sent = answers.into_iter().flat_map(|a| self.told(a)).collect();
        }
    }

    fn answer(&self, asked: &Envelope) -> Option<Input> {
        if self.silent == Some(asked.to) {
            return None;
        }
        let message = &asked.message;
        let (msg_type, index) = match message.msg_type {
            MessageType::MsgRequestPreVote => (MessageType::MsgRequestPreVoteResponse, 0),
            MessageType::MsgRequestVote => (MessageType::MsgRequestVoteResponse, 0),
            MessageType::MsgHeartbeat => (MessageType::MsgHeartbeatResponse, 0),
            MessageType::MsgAppend => {
                let last = message.index + message.entries.len() as u64;
                (MessageType::MsgAppendResponse, last)
            }
            // Echo the leader's own health report.
            ENVELOPE_ONLY if asked.is_control_message() => (ENVELOPE_ONLY, 0),
            _ => return None,
        };
        let context = match msg_type {
            ENVELOPE_ONLY => checked(&message.context).into(),
            MessageType::MsgHeartbeatResponse => message.context.clone(),
            _ => Default::default(),
        };
        let NodeId(from) = asked.to;
        Some(Input::Peer(PeerInput::Message(Envelope {
            from: asked.to,
            to: NodeId(2),
            leader_commit: Index(0),
            leader_has: Index(0),
            needs: Index(self.needs[from as usize / 2]),
            gone: false,
            nearly_full: false,
            disk: DiskId::new(from as u32),
            receiver_disk: None,
            founder: None,
            supported_version: self.supported_version,
            message: Message {
                msg_type,
                from,
                to: 2,
                term: message.term,
                index,
                context,
                ..Message::default()
            },
        })))
    }

    /// Proposes an entry. Returns the nodes that are sent it, and those notified immediately that
    /// it is durable on the leader.
    fn writes(&mut self) -> [Vec<u64>; 2] {
        let sent = self.told(entry());
        let to = |kind| {
            let of_kind = sent.iter().filter(move |e| e.message.msg_type == kind);
            of_kind.map(|e| e.to.0).collect()
        };
        [to(MessageType::MsgAppend), to(ENVELOPE_ONLY)]
    }
}

/// Echoes a control message, marking a health report's log as verified.
fn checked(word: &[u8]) -> Vec<u8> {
    let Ok(((0, mut report), rest)) = postcard::take_from_bytes::<(u8, Report)>(word) else {
        return word.to_vec();
    };
    report.checked = true;
    [&postcard::to_stdvec(&(0u8, report)).expect("encoded"), rest].concat()
}

/// Builds an input that makes the leader write one entry.
fn entry() -> Input {
    Input::Admin(AdminInput::SetSource {
        token: 1,
        definition: None,
    })
}

#[test]
fn who_has_replicas_hears_first_and_who_has_none_at_the_next_tick() {
    let mut leader = Leader::new(member::two(), [u64::MAX, 1]);
    assert_eq!(leader.writes(), [vec![3, 1], vec![3]]);
    let told = leader.told(Input::Tick);
    let note = told.iter().find(|e| e.message.msg_type == ENVELOPE_ONLY);
    let note = note.expect("it is told too");
    assert_eq!(
        (note.to, note.leader_has > note.leader_commit),
        (NodeId(1), true)
    );
    let mut leader = Leader::new(member::two(), [1, 1]);
    assert_eq!(leader.writes(), [vec![1, 3], vec![1, 3]]);
}

#[test]
fn follower_with_replicas_gets_each_entry_although_the_quorum_does_not_need_it() {
    for (needs, expected) in [(u64::MAX, vec![1]), (1, vec![3, 1])] {
        let mut leader = Leader::new(member::two(), [u64::MAX, needs]);
        leader.silent = Some(NodeId(3));
        leader.talk(entry());
        let [appended, _] = leader.writes();
        assert_eq!(appended, expected);
    }
}

/// Builds an input that makes the leader write an entry slightly larger than `bytes`.
fn long_entry(bytes: usize) -> Input {
    set_source(SourceDefinition {
        password: Sealed(vec![1; bytes]),
        ..upstream::definition("db1", Start::Earliest)
    })
}

fn set_source(definition: SourceDefinition) -> Input {
    Input::Admin(AdminInput::SetSource {
        token: 1,
        definition: Some(definition),
    })
}

#[test]
fn a_learner_is_promoted_only_when_nearly_caught_up() {
    let mut members = [1, 2, 3].map(|id| Member::voter(NodeId(id), format!("n{id}")));
    members[2].role = Role::Learner;
    let members = Members::new(members.to_vec());
    // A quarter of a segment is 256 KiB.
    for (lacks, bytes, refused) in [
        (PROMOTION_LAG_ENTRIES_MAX, 1, false),
        (PROMOTION_LAG_ENTRIES_MAX + 1, 1, true),
        (5, 50_000, false),
        (6, 50_000, true),
    ] {
        let mut leader = Leader::new(member::two_of(members.clone()), [u64::MAX; 2]);
        leader.silent = Some(NodeId(3));
        for _ in 0..lacks {
            leader.talk(long_entry(bytes));
        }
        for _ in 0..1_000 / TICK_MS {
            leader.talk(Input::Tick);
        }
        leader.talk(Input::Admin(AdminInput::ChangeMembers {
            token: 2,
            changes: vec![MemberChange::Promote(NodeId(3))],
        }));
        let why = leader.refused.pop().unwrap_or_default();
        let expected = format!("node 3 lags by {lacks} Raft entries");
        assert_eq!(why.contains(&expected), refused, "{lacks}: {why}");
        assert!(refused || why.is_empty(), "{why}");
    }
}
