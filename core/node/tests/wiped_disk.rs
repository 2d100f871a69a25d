//! Tests that a cluster detects a node whose disk was wiped: by the disk IDs in the Raft log and,
//! at bootstrap, by requiring all votes. Also tests a node that bootstrapped its own cluster
//! instead of joining.

use kingbus_api::refusal::Refusal;
use kingbus_api::states::{DiskState, NodeRole};
use kingbus_api::status::Status;
use kingbus_base::types::{DiskId, Index, NodeId};
use kingbus_log::members::{Member, MemberChange, Members};
use kingbus_node::Node;
use kingbus_node::envelope::{ENVELOPE_ONLY, Envelope};
use kingbus_node::io::{AdminEffect, AdminInput, DiskEffect, DiskInput, Effect, Input, PeerInput};
use raft::eraftpb::{Entry, Message, MessageType};

use crate::support::member;

/// Maximum election timeout, in ticks.
const ELECTION_TICKS_MAX: u64 = 200;

/// Node 2 of three, with an empty disk. Its writes are durable immediately.
struct Two {
    node: Node,
    /// The last reply to an admin request.
    answer: Option<AdminEffect>,
}

fn two() -> Two {
    Two::of(member::two())
}

impl Two {
    fn of(node: Node) -> Two {
        Two { node, answer: None }
    }

    /// Processes an input and returns the messages sent.
    fn told(&mut self, input: Input) -> Vec<Envelope> {
        let mut sent = Vec::new();
        let mut next = Some(input);
        while let Some(input) = next.take() {
            self.node.step(input);
            while let Some(effect) = self.node.poll() {
                match effect {
                    Effect::Disk(DiskEffect::Write {
                        seq, sync: true, ..
                    }) => {
                        next = Some(Input::Disk(DiskInput::Written { seq }));
                    }
                    Effect::Peer(envelope) => sent.push(envelope),
                    Effect::Admin(answer) => self.answer = Some(answer),
                    _ => {}
                }
            }
        }
        sent
    }

    fn status(&mut self) -> Status {
        self.node
            .step(Input::Admin(AdminInput::Status { token: 1 }));
        let status = std::iter::from_fn(|| self.node.poll()).find_map(|effect| match effect {
            Effect::Admin(AdminEffect::Status { status, .. }) => Some(*status),
            _ => None,
        });
        status.expect("it answers")
    }

    /// Requests a membership change and returns the error, if it is rejected.
    fn changes(&mut self, change: MemberChange) -> Option<String> {
        let changes = vec![change];
        self.told(Input::Admin(AdminInput::ChangeMembers {
            token: 1,
            changes,
        }));
        match self.answer.take().expect("an answer") {
            AdminEffect::Refused {
                refusal: Refusal { text, .. },
                ..
            } => Some(text),
            _ => None,
        }
    }

    /// Ticks until the node sends a message of this kind.
    fn waits_for(&mut self, kind: MessageType) -> Message {
        for _ in 0..ELECTION_TICKS_MAX {
            let sent = self.told(Input::Tick);
            if let Some(asks) = sent.into_iter().find(|e| e.message.msg_type == kind) {
                return asks.message;
            }
        }
        panic!("no {kind:?}")
    }
}

/// Builds a message to node 2, with the sender's disk ID and the disk ID that it has on record for
/// node 2.
fn says(from: u64, disk: u32, known: u32, message: Message) -> Input {
    Input::Peer(PeerInput::Message(Envelope {
        from: NodeId(from),
        to: NodeId(2),
        leader_commit: Index(message.commit),
        leader_has: Index(0),
        needs: Index(u64::MAX),
        gone: false,
        nearly_full: false,
        disk: DiskId::new(disk),
        receiver_disk: DiskId::new(known),
        founder: None,
        supported_version: kingbus_base::version::Version::LAST,
        message: Message {
            from,
            to: 2,
            ..message
        },
    }))
}

/// Builds a heartbeat from the leader of term 1.
fn heartbeat(commit: u64) -> Message {
    Message {
        msg_type: MessageType::MsgHeartbeat,
        term: 1,
        commit,
        ..Message::default()
    }
}

fn grants(msg_type: MessageType, term: u64) -> Message {
    Message {
        msg_type,
        term,
        ..Message::default()
    }
}

/// Asserts that the node reports itself as failed for this reason and sends no messages.
fn is_out(two: &mut Two, why: &str) {
    let status = two.status();
    assert_eq!(
        (status.role, status.disk.state),
        (NodeRole::Corrupt, DiskState::Corrupt)
    );
    let text = status.disk.error.expect("it says why");
    assert!(text.contains(why), "{text}");
    assert!(text.contains("kingbus members rejoin"), "{text}");
    for _ in 0..500 {
        let said = [two.told(Input::Tick), two.told(says(1, 1, 0, heartbeat(5)))];
        assert_eq!(said.concat(), []);
    }
}

#[test]
fn a_node_missing_acknowledged_entries_reports_only_that() {
    let mut two = two();
    assert_eq!(two.told(says(1, 1, 0, heartbeat(5))), []);
    is_out(
        &mut two,
        "acknowledge entry 5, but its Raft log ends at entry 0",
    );
}

#[test]
fn a_node_that_is_known_by_another_disk_says_so_and_nothing_else() {
    let mut two = two();
    assert_eq!(two.told(says(1, 1, 9, heartbeat(0))), []);
    is_out(&mut two, "expects disk ID 00000009");
}

#[test]
fn a_heartbeat_with_nothing_to_count_on_is_no_proof() {
    let mut two = two();
    two.told(says(1, 1, 0, heartbeat(0)));
    assert_eq!(two.status().role, NodeRole::Follower);
}

#[test]
fn a_node_tells_its_disk_when_it_has_something_to_lose() {
    let mut two = two();
    let asks = (0..ELECTION_TICKS_MAX).find_map(|_| two.told(Input::Tick).pop());
    // Its term is durable, along with its disk ID.
    assert_eq!(asks.expect("it stands").disk, DiskId::new(2));
}

#[test]
fn a_cluster_begins_with_the_votes_of_all() {
    let mut two = two();
    let asks = two.waits_for(MessageType::MsgRequestPreVote);
    let would = grants(MessageType::MsgRequestPreVoteResponse, asks.term);
    assert_eq!(two.told(says(1, 1, 0, would.clone())), []);
    let asks = two.told(says(3, 3, 0, would));
    let is_asked = |e: &Envelope| e.message.msg_type == MessageType::MsgRequestVote;
    let asks = asks.into_iter().find(is_asked).expect("all would vote");
    let votes = grants(MessageType::MsgRequestVoteResponse, asks.message.term);
    assert_eq!(two.told(says(1, 1, 0, votes.clone())), []);
    assert_eq!(two.told(says(1, 1, 0, votes.clone())), [], "the same again");
    let status = two.status();
    assert_eq!(status.role, NodeRole::Candidate);
    let because = status.not_serving_because.expect("it has nothing");
    assert!(because.contains("once all voters are running"), "{because}");
    let begins = two.told(says(3, 3, 0, votes));
    let status = two.status();
    assert_eq!(status.role, NodeRole::Leader);
    let because = status.not_serving_because.expect("it has nothing");
    assert!(because.contains("Configure a source"), "{because}");
    assert_eq!(begins.len(), 2, "the first entry goes to both");
}

#[test]
fn a_leader_hears_nothing_of_another_disk_and_names_the_one_it_knows() {
    let mut two = two();
    let term = two.waits_for(MessageType::MsgRequestPreVote).term;
    for kind in [
        MessageType::MsgRequestPreVoteResponse,
        MessageType::MsgRequestVoteResponse,
    ] {
        two.told(says(1, 1, 0, grants(kind, term)));
        two.told(says(3, 3, 0, grants(kind, term)));
    }
    let acknowledges = |index| Message {
        index,
        ..grants(MessageType::MsgAppendResponse, term)
    };
    two.told(says(3, 4, 0, acknowledges(1)));
    assert_eq!(two.status().commit, 0, "it was emptied since it voted");
    two.told(says(3, 3, 0, acknowledges(1)));
    assert_eq!(two.status().commit, 1);
    let beats = (0..20).flat_map(|_| two.told(Input::Tick));
    let beat = beats.into_iter().find(|e| e.to == NodeId(3));
    let known = beat.expect("it beats").receiver_disk;
    assert_eq!(known, DiskId::new(3));
}

/// Sets the founder's disk ID in a message.
fn of_log(founder: u32, said: Input) -> Input {
    match said {
        Input::Peer(PeerInput::Message(envelope)) => Input::Peer(PeerInput::Message(Envelope {
            founder: DiskId::new(founder),
            ..envelope
        })),
        other => panic!("{other:?} is not from another node"),
    }
}

/// Creates node 2 as the leader of its own cluster.
fn alone() -> Two {
    let itself = Members::new(vec![Member::voter(NodeId(2), "n2")]);
    let mut two = Two::of(member::two_of(itself));
    two.told(Input::Tick);
    let status = two.status();
    assert_eq!((status.role, status.term), (NodeRole::Leader, 1));
    two
}

#[test]
fn a_node_takes_nothing_from_another_cluster_and_both_say_so() {
    let mut two = alone();
    let beat = Message {
        term: 9,
        ..heartbeat(1)
    };
    let answers = two.told(of_log(1, says(1, 1, 0, beat)));
    let said = answers.iter().map(|e| (e.message.msg_type, e.founder));
    assert_eq!(said.collect::<Vec<_>>(), [(ENVELOPE_ONLY, DiskId::new(2))]);
    let status = two.status();
    assert_eq!((status.role, status.term), (NodeRole::Leader, 1));
    let text = status.stranger.expect("it says whom it met");
    assert!(text.contains("node 1 belongs to another cluster"), "{text}");
    assert!(text.contains("`join = true`"), "{text}");
    for _ in 0..300 {
        two.told(Input::Tick);
    }
    assert_eq!(two.status().stranger, None, "not heard of for 3 s");
}

#[test]
fn a_node_of_another_cluster_is_not_promoted_and_the_reason_is_reported() {
    let mut two = alone();
    let (id, address) = (NodeId(1), "n1".to_owned());
    assert_eq!(two.changes(MemberChange::Add { id, address }), None);
    let text = two.changes(MemberChange::Promote(id)).expect("a reason");
    assert!(text.contains("has not connected yet"), "{text}");
    assert_eq!(
        two.told(of_log(1, says(1, 1, 0, grants(ENVELOPE_ONLY, 5)))),
        []
    );
    let text = two.changes(MemberChange::Promote(id)).expect("a reason");
    assert!(text.contains("node 1 belongs to another cluster"), "{text}");
}

#[test]
fn a_node_without_a_log_joins_any() {
    let mut two = two();
    two.told(of_log(1, says(1, 1, 0, heartbeat(0))));
    let status = two.status();
    assert_eq!((status.leader, status.stranger), (Some(1), None));
}

#[test]
fn what_cannot_be_read_is_not_taken_and_the_node_says_why() {
    let mut two = two();
    // A command of version 200.
    two.told(says(1, 1, 0, append(&[2, 200])));
    let status = two.status();
    let because = status.not_serving_because.expect("a reason");
    assert!(
        status.last == 0 && because.contains("too old for the cluster"),
        "{because}"
    );
}

/// Builds a message that appends one entry to an empty log.
fn append(body: &[u8]) -> Message {
    let entry = Entry {
        index: 1,
        term: 1,
        data: body.to_vec().into(),
        ..Entry::default()
    };
    Message {
        msg_type: MessageType::MsgAppend,
        entries: vec![entry].into(),
        ..heartbeat(0)
    }
}

#[test]
fn malformed_entry_is_blamed_on_its_sender() {
    let mut two = two();
    // A truncated command.
    assert!(two.told(says(1, 1, 0, append(&[2, 1]))).is_empty());
    for _ in 0..1_000 {
        two.told(Input::Tick);
    }
    let status = two.status();
    assert_eq!((status.disk.state, status.last), (DiskState::Ok, 0));
    let alert = status
        .alerts
        .iter()
        .find(|one| one.name == "malformed-message");
    assert!(alert.is_some_and(|alert| alert.text.contains("node 1")));
}
