//! What nodes say to each other beside Raft, where no message is lost.

#[allow(dead_code)]
mod member;

use std::collections::{BTreeMap, VecDeque};

use bytes::BytesMut;
use kingbus_core::log::{Checked, Chore, Done, Recovered};
use kingbus_core::node::members::{MemberChange, Members};
use kingbus_core::node::peer::{Body, Envelope};
use kingbus_core::node::port::{
    AdminEffect, AdminInput, DiskEffect, DiskInput, Effect, Input, PeerInput,
};
use kingbus_core::node::status::Status;
use kingbus_core::node::{Config, Node, words};
use kingbus_core::types::{NodeId, SegmentId, TICK_MS};
use kingbus_core::version::Version;

/// A node, its segments, and what its operator was told.
struct Machine {
    node: Node,
    segments: BTreeMap<SegmentId, Vec<u8>>,
    told: Vec<AdminEffect>,
}

#[derive(Default)]
struct Cluster {
    machines: BTreeMap<u64, Machine>,
    starts: u32,
    /// The node whose program knows only the first version.
    old_program: Option<u64>,
    seed: u64,
    ticks: u64,
    /// Ticks that a message takes, and those on their way: when they arrive, and where.
    distance: u64,
    on_the_way: VecDeque<(u64, u64, Input)>,
}

impl Cluster {
    /// Three voters that have a leader.
    fn founded() -> Cluster {
        Cluster::default().found()
    }

    fn found(mut self) -> Cluster {
        (1..=3).for_each(|id| self.start(id, member::three(), false));
        self.wait(5_000);
        self
    }

    /// A node starts with an empty disk.
    fn start(&mut self, id: u64, members: Members, rejoins: bool) {
        self.starts += 1;
        let mut config = Config {
            id: NodeId(id),
            seed: self.seed,
            opening: self.starts,
            recent_rows_max: 4_096,
            ..member::config(members)
        };
        config.conduct.rejoins = rejoins;
        if self.old_program == Some(id) {
            config.knows = Version::FIRST;
        }
        let machine = Machine {
            node: Node::new(config, Recovered::default()),
            segments: BTreeMap::new(),
            told: Vec::new(),
        };
        self.machines.insert(id, machine);
    }

    fn wait(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            self.ticks += 1;
            while let Some((_, to, input)) =
                self.on_the_way.pop_front_if(|(at, ..)| *at <= self.ticks)
            {
                self.tell(to, input);
            }
            for id in self.machines.keys().copied().collect::<Vec<_>>() {
                self.tell(id, Input::Tick);
            }
        }
    }

    /// Gives a node an input, and all nodes what follows from it.
    fn tell(&mut self, id: u64, input: Input) {
        let mut inputs = VecDeque::from([(id, input)]);
        while let Some((id, input)) = inputs.pop_front() {
            let Some(machine) = self.machines.get_mut(&id) else {
                continue;
            };
            machine.node.step(input);
            while let Some(effect) = machine.node.poll() {
                match machine.carry_out(id, effect) {
                    Some((to, input)) if to != id && self.distance > 0 => {
                        self.on_the_way
                            .push_back((self.ticks + self.distance, to, input));
                    }
                    next => inputs.extend(next),
                }
            }
        }
    }

    fn ask(&mut self, id: u64, request: AdminInput) -> AdminEffect {
        self.tell(id, Input::Admin(request));
        let told = &mut self.machines.get_mut(&id).expect("it runs").told;
        told.pop().expect("it answers at once")
    }

    fn status(&mut self, id: u64) -> Status {
        match self.ask(id, AdminInput::Status { token: 1 }) {
            AdminEffect::Status { status, .. } => *status,
            other => panic!("{other:?}"),
        }
    }

    /// Has a node change the members, which takes it a second at most.
    fn change(&mut self, id: u64, change: MemberChange) -> Result<(), String> {
        let changes = vec![change];
        self.tell(
            id,
            Input::Admin(AdminInput::ChangeMembers { token: 2, changes }),
        );
        self.wait(1_000);
        match self.machines.get_mut(&id).expect("it runs").told.pop() {
            Some(AdminEffect::Done { .. }) => Ok(()),
            Some(AdminEffect::Refused { text, .. }) => Err(text),
            other => panic!("{other:?}"),
        }
    }

    /// The leader, and a follower.
    fn roles(&mut self) -> (u64, u64) {
        let leader = self.status(1).leader.expect("one leads");
        (leader, leader % 3 + 1)
    }

    fn members(&mut self, id: u64) -> String {
        let members = self.status(id).members.into_iter();
        let each = members.map(|one| format!("{} {} {}", one.node, one.role, one.address));
        each.collect::<Vec<_>>().join(", ")
    }

    /// The number that a node's shell was told to start with.
    fn renumbered(&self, id: u64) -> Option<u64> {
        self.machines[&id].told.iter().find_map(|told| match told {
            AdminEffect::Renumber { node } => Some(node.0),
            _ => None,
        })
    }
}

impl Machine {
    /// The input that comes of an effect, and the node that gets it.
    fn carry_out(&mut self, id: u64, effect: Effect) -> Option<(u64, Input)> {
        match effect {
            Effect::Disk(DiskEffect::Write {
                seq,
                segment,
                offset,
                parts,
                sync,
            }) => {
                let file = self.segments.entry(segment).or_default();
                file.resize(offset as usize, 0);
                file.extend(parts.concat());
                sync.then_some((id, Input::Disk(DiskInput::Written { seq })))
            }
            Effect::Disk(DiskEffect::Chore(chore)) => {
                Some((id, Input::Disk(DiskInput::Done(on_a_sound_disk(chore.0)))))
            }
            Effect::Peer(envelope) => {
                let (to, frame) = (envelope.to.0, envelope.into_frame());
                let mut bytes = BytesMut::from(frame.head);
                for body in &frame.bodies {
                    bytes.extend_from_slice(match body {
                        Body::Bytes(body, _) => body,
                        Body::Span(span) => {
                            &self.segments[&span.segment][span.offset as usize..]
                                [..span.len as usize]
                        }
                    });
                }
                let envelope = Envelope::from_frame(bytes.freeze(), &[]).expect("a frame");
                Some((to, Input::Peer(PeerInput::Message(envelope))))
            }
            Effect::Admin(told) => {
                self.told.push(told);
                None
            }
            _ => None,
        }
    }
}

fn on_a_sound_disk(chore: Chore) -> Done {
    match chore {
        Chore::Check(first, last) => Done::Checked(Box::new(Checked {
            first,
            last,
            bytes: 0,
            flaws: Vec::new(),
            lacking: Vec::new(),
            file: None,
        })),
        Chore::Note(_) => Done::Noted,
        other => panic!("{other:?}"),
    }
}

const FOUNDERS: &str = "1 voter n1, 2 voter n2, 3 voter n3";

#[test]
fn node_with_a_new_disk_comes_back_under_the_next_number_each_time() {
    let mut cluster = Cluster::founded();
    let mut before = 2;
    for number in [1_002, 2_002] {
        cluster.machines.remove(&before);
        cluster.start(2, member::three(), true);
        cluster.wait(12_000);
        assert_eq!(cluster.renumbered(2), Some(number));
        cluster.machines.remove(&2);
        cluster.start(number, Members::default(), true);
        cluster.wait(8_000);
        let members = format!("1 voter n1, 3 voter n3, {number} voter n2");
        assert_eq!(cluster.members(number), members);
        assert_eq!(cluster.status(number).applied, cluster.status(1).applied);
        assert_eq!(cluster.renumbered(number), None);
        before = number;
    }
}

#[test]
fn without_leave_it_waits_for_an_operator() {
    let mut cluster = Cluster::founded();
    cluster.start(2, member::three(), false);
    cluster.wait(12_000);
    assert_eq!(
        (cluster.renumbered(2), &*cluster.members(1)),
        (None, FOUNDERS)
    );
    let answer = cluster.ask(2, AdminInput::Rejoin { token: 2 });
    assert!(
        matches!(answer, AdminEffect::Done { token: 2 }),
        "{answer:?}"
    );
    cluster.wait(12_000);
    assert_eq!(cluster.renumbered(2), Some(1_002));
}

#[test]
fn neither_a_node_with_a_log_nor_one_that_is_away_is_replaced() {
    let mut cluster = Cluster::founded();
    let answer = cluster.ask(3, AdminInput::Rejoin { token: 2 });
    assert!(matches!(&answer, AdminEffect::Refused { text, .. } if text.contains("has a log")));
    cluster.machines.remove(&2);
    cluster.wait(12_000);
    assert_eq!(
        (cluster.renumbered(3), &*cluster.members(1)),
        (None, FOUNDERS)
    );
}

#[test]
fn any_node_has_the_leader_carry_out_a_request_and_passes_its_answer_on() {
    let mut cluster = Cluster::founded();
    let (leader, follower) = cluster.roles();
    let changes = vec![MemberChange::Remove(NodeId(9))];
    let answer = cluster.ask(follower, AdminInput::ChangeMembers { token: 2, changes });
    assert!(matches!(&answer, AdminEffect::Refused { token: 2, text } if text.contains('9')));
    let answer = cluster.ask(follower, AdminInput::HandOver { token: 3 });
    assert!(
        matches!(answer, AdminEffect::Done { token: 3 }),
        "{answer:?}"
    );
    assert_ne!(cluster.roles().0, leader);
}

#[test]
fn nodes_know_how_far_the_others_are() {
    let nodes = Cluster::founded().status(1).nodes.into_iter();
    let round_trips: Vec<_> = nodes.map(|one| one.round_trip_ms).collect();
    assert_eq!(round_trips, [None, Some(0), Some(0)]);
}

#[test]
fn node_that_was_removed_while_it_was_away_is_told_so() {
    let mut cluster = Cluster::founded();
    let (leader, follower) = cluster.roles();
    let away = cluster.machines.remove(&follower).expect("it runs");
    assert_eq!(
        cluster.change(leader, MemberChange::Remove(NodeId(follower))),
        Ok(())
    );
    cluster.machines.insert(follower, away);
    cluster.wait(3_000);
    assert_eq!(cluster.status(follower).role, "outside");
}

/// A cluster with the learner 4, which has caught up, and its leader.
fn with_learner() -> (Cluster, u64) {
    let mut cluster = Cluster::founded();
    let (leader, _) = cluster.roles();
    let (id, address) = (NodeId(4), "n4".to_owned());
    cluster.start(4, Members::default(), false);
    assert_eq!(
        cluster.change(leader, MemberChange::Add { id, address }),
        Ok(())
    );
    cluster.wait(5_000);
    (cluster, leader)
}

#[test]
fn learner_that_has_fallen_silent_is_not_promoted() {
    let (mut cluster, leader) = with_learner();
    let away = cluster.machines.remove(&4).expect("it runs");
    cluster.wait(6_000);
    let refusal = cluster.change(leader, MemberChange::Promote(NodeId(4)));
    assert!(refusal.is_err_and(|text| text.contains("is not heard of")));
    cluster.machines.insert(4, away);
    cluster.wait(2_000);
    assert_eq!(
        cluster.change(leader, MemberChange::Promote(NodeId(4))),
        Ok(())
    );
}

#[test]
fn learner_whose_disk_failed_after_its_check_is_not_promoted() {
    let (mut cluster, leader) = with_learner();
    let text = "a write failed".to_owned();
    cluster.tell(4, Input::Disk(DiskInput::Damaged { text }));
    cluster.wait(2_000);
    let refusal = cluster.change(leader, MemberChange::Promote(NodeId(4)));
    assert!(refusal.is_err_and(|text| text.contains("node 4")));
}

#[test]
fn future_voter_is_refused_while_a_member_cannot_read_of_one() {
    let mut cluster = Cluster {
        old_program: Some(3),
        ..Cluster::default()
    }
    .found();
    let (leader, _) = cluster.roles();
    let (id, address) = (NodeId(4), "n4".to_owned());
    let refusal = cluster.change(leader, MemberChange::AddVoter { id, address });
    assert!(refusal.is_err_and(|text| text.contains("upgrade all nodes")));
    assert_eq!(cluster.members(leader), FOUNDERS);
}

#[test]
fn node_that_runs_twice_does_not_count() {
    let mut cluster = Cluster::founded();
    let (leader, follower) = cluster.roles();
    // Another process says once a second to be the follower.
    let wait_beside_a_copy = |cluster: &mut Cluster, seconds| {
        for _ in 0..seconds {
            let to = [NodeId(leader)].into_iter();
            for word in words::of_damaged(NodeId(follower), "a copy", to) {
                cluster.tell(leader, Input::Peer(PeerInput::Message(word)));
            }
            cluster.wait(1_000);
        }
    };
    wait_beside_a_copy(&mut cluster, 10);
    cluster.machines.remove(&(6 - leader - follower));
    let applied = cluster.status(leader).applied;
    let (token, definition) = (2, None);
    cluster.tell(
        leader,
        Input::Admin(AdminInput::SetSource { token, definition }),
    );
    wait_beside_a_copy(&mut cluster, 3);
    assert_eq!(cluster.status(leader).applied, applied);
    cluster.wait(15_000);
    assert!(cluster.status(leader).applied > applied);
}

#[test]
fn nodes_that_are_far_apart_seldom_need_a_second_election() {
    let terms_used = |seed| {
        let mut cluster = Cluster {
            seed,
            distance: 100 / TICK_MS,
            ..Cluster::default()
        }
        .found();
        cluster.wait(15_000);
        let (leader, follower) = cluster.roles();
        let before = cluster.status(follower).term;
        cluster.machines.remove(&leader);
        cluster.wait(15_000);
        let status = cluster.status(follower);
        assert!(status.leader.is_some_and(|next| next != leader));
        status.term - before
    };
    let terms: u64 = (0..200).map(terms_used).sum();
    assert!(terms <= 280, "{terms} terms for 200 leaders");
}
