//! Tests that the follower that the quorum does not need gets its entries in batches, and that failures cost
//! no more time for it.

use kingbus_api::states::NodeRole;
use kingbus_base::types::{NodeId, TICK_MS};
use kingbus_node::config::{DEFERRED_BYTES_MAX, HEARTBEAT_TICKS};
use kingbus_node::io::{Input, PeerInput};

use crate::slow_leader_disk::Following;
use crate::support::nodes::Cluster;

/// Three nodes that have just committed two transactions, of which the slower follower has only the first.
struct Busy {
    three: Following,
    faster: u64,
    slower: u64,
}

impl Busy {
    fn new(seed: u64) -> Busy {
        let cluster = Cluster {
            seed,
            ..Cluster::default()
        };
        let mut three = Following::on(cluster.found());
        three.commit(1, 100);
        three.commit(2, 100);
        let mut followers = Vec::from_iter((1..=3).filter(|id| *id != three.leader));
        followers.sort_by_key(|id| three.cluster.status(*id).last);
        Busy {
            three,
            slower: followers[0],
            faster: followers[1],
        }
    }

    /// Returns how many of the leader's entries a node is missing.
    fn lag(&mut self, id: u64) -> u64 {
        let Following {
            cluster, leader, ..
        } = &mut self.three;
        cluster.status(*leader).last - cluster.status(id).last
    }

    fn syncs(&self, id: u64) -> u64 {
        self.three.cluster.machines[&id].syncs
    }

    fn crash(&mut self, id: u64) {
        self.three.cluster.machines.remove(&id);
    }

    /// Crashes the leader, and returns the number of ticks until there is a new one.
    fn replace_leader(&mut self) -> u64 {
        self.crash(self.three.leader);
        let cluster = &mut self.three.cluster;
        let start = cluster.ticks;
        while [self.faster, self.slower]
            .iter()
            .all(|id| cluster.status(*id).role != NodeRole::Leader)
        {
            assert!(cluster.ticks < start + 1_000, "no leader is elected");
            cluster.wait(TICK_MS);
        }
        cluster.ticks - start
    }
}

#[test]
fn slower_follower_writes_the_entries_of_a_tick_at_once() {
    let mut busy = Busy::new(0);
    let syncs = busy.syncs(busy.slower);
    (3..=6).for_each(|gno| busy.three.commit(gno, 100));
    assert_eq!(busy.three.acknowledged(), 6);
    assert_eq!([busy.lag(busy.faster), busy.lag(busy.slower)], [0, 5]);

    busy.three.cluster.wait(TICK_MS);
    assert_eq!(busy.syncs(busy.slower), syncs + 1);
    assert_eq!(busy.three.cluster.status(busy.slower).executed.count(), 6);
}

#[test]
fn large_entry_is_not_deferred_and_does_not_overtake_the_batch() {
    let mut busy = Busy::new(0);
    let syncs = busy.syncs(busy.slower);
    busy.three.commit(3, DEFERRED_BYTES_MAX as u32);
    assert_eq!(busy.lag(busy.slower), 0);
    assert_eq!(busy.syncs(busy.slower), syncs + 2);
}

#[test]
fn entry_after_an_idle_tick_goes_to_both_followers() {
    let mut busy = Busy::new(0);
    busy.three.cluster.wait(2 * TICK_MS);
    busy.three.commit(3, 100);
    assert_eq!(busy.lag(busy.slower), 0);
}

#[test]
fn followers_race_once_per_heartbeat_under_constant_load() {
    let mut busy = Busy::new(0);
    let mut races = 0;
    for tick in 0..3 * HEARTBEAT_TICKS as u64 {
        busy.three.cluster.wait(TICK_MS);
        busy.three.commit(3 + 2 * tick, 100);
        races += u64::from(busy.lag(busy.slower) == 0);
        busy.three.commit(4 + 2 * tick, 100);
    }
    assert_eq!(races, 3);
}

#[test]
fn crash_of_the_faster_follower_delays_one_commit_until_the_next_tick() {
    let mut busy = Busy::new(0);
    busy.crash(busy.faster);
    busy.three.commit(3, 100);
    assert_eq!(busy.three.acknowledged(), 2);
    busy.three.cluster.wait(TICK_MS);
    assert_eq!(busy.three.acknowledged(), 3);
    busy.three.commit(4, 100);
    assert_eq!(busy.three.acknowledged(), 4);
}

#[test]
fn stall_of_the_leaders_disk_delays_one_commit_until_the_next_tick() {
    let mut busy = Busy::new(0);
    busy.three.machine().unanswered = Some(0);
    busy.three.commit(3, 100);
    assert_eq!(busy.three.acknowledged(), 2);
    busy.three.cluster.wait(TICK_MS);
    (4..=6).for_each(|gno| busy.three.commit(gno, 100));
    assert_eq!(busy.three.acknowledged(), 6);
}

#[test]
fn lost_connection_to_the_faster_follower_ends_the_delay_at_once() {
    let mut busy = Busy::new(0);
    busy.crash(busy.faster);
    busy.three.commit(3, 100);
    let lost = Input::Peer(PeerInput::Unreachable(NodeId(busy.faster)));
    busy.three.cluster.tell(busy.three.leader, lost);
    assert_eq!(busy.three.acknowledged(), 3);
}

#[test]
fn election_does_not_wait_for_the_follower_with_the_longer_log_to_time_out() {
    for seed in 0..20 {
        let mut level = Busy::new(seed);
        level.three.commit(3, DEFERRED_BYTES_MAX as u32);
        let level_ticks = level.replace_leader();
        let ticks = Busy::new(seed).replace_leader();
        assert!(
            ticks <= level_ticks + 1,
            "seed {seed}: {ticks} ticks instead of {level_ticks}"
        );
    }
}
