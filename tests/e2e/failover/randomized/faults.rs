//! Chooses the faults of a round, injects them, and ends them again.

use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use kingbus_harness::http;
use kingbus_harness::proxy::Mode;
use kingbus_harness::replica_set::{
    FullSlots, ReplicaSet, alerts_in, connect_as_app, failover_in, is_steady,
};
use kingbus_harness::wait::{self, seconds};
use mysql::prelude::Queryable;
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::Value;

/// The steps of an operation, in order.
const STEPS: [&str; 6] = [
    "preparing",
    "fencing",
    "detached",
    "connecting",
    "promoting",
    "finishing",
];

/// Parts of the statements whose replies are lost.
const STATEMENTS: [&str; 8] = [
    "GLOBAL read_only = OFF",
    "GLOBAL super_read_only = ON",
    "PERSIST super_read_only",
    "PERSIST rpl_semi_sync",
    "STOP REPLICA",
    "RESET REPLICA",
    "START REPLICA",
    "GET_LOCK('kingbus_failover",
];

/// How a server becomes unavailable.
#[derive(Clone, Copy, Debug)]
enum Outage {
    Kill,
    Shutdown,
    Freeze,
    /// It is cut off from kingbus and HAProxy, but not from its direct client.
    Partition(Mode),
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The source is unavailable until it has been replaced.
    LongOutage(Outage),
    /// The source returns at about the time of the failover.
    ShortOutage(Outage),
    FullSlots,
    Switchover,
    /// A switchover starts while a write is running on the source.
    LongTransaction,
    /// The old or the new source of a switchover becomes unavailable at the round's step.
    BrokenSwitchover {
        outage: Outage,
        hits_target: bool,
    },
}

#[derive(Clone, Copy, Debug)]
enum LeaderChange {
    Kill,
    Freeze,
    /// It is cut off from the other nodes, but not from the servers.
    Partition,
    Transfer,
}

/// One fault, and what makes it worse.
#[derive(Debug)]
pub(crate) struct Round {
    fault: Fault,
    /// Each server loses its next reply to this statement.
    lost_reply: Option<&'static str>,
    leader_change: Option<LeaderChange>,
    /// The step of the operation at which the leader changes.
    step: &'static str,
    /// The length of whatever ends by itself.
    duration: Duration,
    /// The distance from the source to the target of a switchover.
    target_offset: usize,
}

impl Round {
    pub(crate) fn choose(random: &mut StdRng) -> Round {
        use Outage::{Freeze, Kill, Partition, Shutdown};
        let outages = [
            Kill,
            Kill,
            Shutdown,
            Freeze,
            Partition(Mode::Closed),
            Partition(Mode::Blackhole),
        ];
        let (outage, hits_target) = (pick(random, &outages), random.random());
        let faults = [
            Fault::LongOutage(outage),
            Fault::LongOutage(outage),
            Fault::LongOutage(outage),
            Fault::ShortOutage(outage),
            Fault::FullSlots,
            Fault::Switchover,
            Fault::Switchover,
            Fault::LongTransaction,
            Fault::BrokenSwitchover {
                outage,
                hits_target,
            },
            Fault::BrokenSwitchover {
                outage,
                hits_target,
            },
        ];
        let changes = [
            LeaderChange::Kill,
            LeaderChange::Kill,
            LeaderChange::Partition,
            LeaderChange::Freeze,
            LeaderChange::Transfer,
        ];
        Round {
            fault: pick(random, &faults),
            lost_reply: random.random_bool(0.5).then(|| pick(random, &STATEMENTS)),
            leader_change: random.random_bool(0.6).then(|| pick(random, &changes)),
            step: pick(random, &STEPS[..5]),
            duration: Duration::from_millis(random.random_range(500..4_000)),
            target_offset: random.random_range(1..3),
        }
    }

    pub(crate) fn kills_a_node(&self) -> bool {
        matches!(self.leader_change, Some(LeaderChange::Kill))
    }

    /// Injects the faults. They have all ended when this returns.
    pub(crate) fn play(&self, set: &mut ReplicaSet, source: usize) {
        if let Some(statement) = self.lost_reply {
            set.proxies
                .iter()
                .for_each(|proxy| proxy.lose_reply_to(statement));
        }
        let target = (source + self.target_offset) % set.servers.len();
        match self.fault {
            Fault::LongOutage(outage) => {
                outage.begin(set, source);
                self.wait_step(set, |status| is_outage_over(set, status, source));
                self.change_leader(set);
                wait_replaced(set, source);
                outage.end(set, source);
            }
            Fault::ShortOutage(outage) => {
                outage.begin(set, source);
                let end = Instant::now() + self.duration;
                self.wait_step(set, |_| Instant::now() > end);
                self.change_leader(set);
                outage.end(set, source);
            }
            Fault::FullSlots => {
                let _full = FullSlots::fill(&set.servers[source]);
                self.change_leader(set);
                sleep(seconds(1) + self.duration);
                assert_eq!(
                    set.source_index(),
                    source,
                    "a source that answers was replaced"
                );
            }
            Fault::Switchover => self.switch(set, target, None),
            Fault::LongTransaction => {
                let mut conn = connect_as_app(set.servers[source].port()).expect("a connection");
                let pause_s = 2.0 * self.duration.as_secs_f64();
                let long = format!(
                    "INSERT INTO shop.writes (client, attempt) VALUES (1001, SLEEP({pause_s}))"
                );
                let long = thread::spawn(move || conn.query_drop(long));
                self.switch(set, target, None);
                wait::until("the long transaction ends", || {
                    long.is_finished().then_some(())
                });
            }
            Fault::BrokenSwitchover {
                outage,
                hits_target,
            } => {
                let victim = if hits_target { target } else { source };
                self.switch(set, target, Some((outage, victim)));
            }
        }
        let lost = set
            .proxies
            .iter()
            .filter(|proxy| !proxy.cancel_lost_reply())
            .count();
        if self.lost_reply.is_some() {
            eprintln!("  lost replies: {lost}");
        }
    }

    /// Runs `kingbus switchover`, which may fail.
    fn switch(&self, set: &mut ReplicaSet, target: usize, outage: Option<(Outage, usize)>) {
        let output = set.scratch.path().join("switch.log");
        let arguments = ["switchover", &set.address(target), "--attach-old-source"];
        let mut command = set.follower().spawn(&arguments, &output);
        self.wait_step(set, |_| command.ended().is_some());
        if let Some((outage, victim)) = outage {
            outage.begin(set, victim);
        }
        self.change_leader(set);
        if let Some((outage, victim)) = outage {
            sleep(self.duration);
            outage.end(set, victim);
        }
        let ended = wait::until("the command ends", || command.ended());
        let text = std::fs::read_to_string(&output).expect("the command's output");
        std::fs::remove_file(output).expect("the command's output");
        eprintln!("  switch: {ended}: {}", text.trim().replace('\n', " "));
    }

    /// Waits until an operation has reached the round's step, or until that cannot happen any more.
    fn wait_step(&self, set: &ReplicaSet, mut is_over: impl FnMut(&Value) -> bool) {
        let wanted: Vec<&str> = STEPS
            .into_iter()
            .skip_while(|&step| step != self.step)
            .collect();
        let reached = wait::until("the operation reaches its step or ends", || {
            let status = set.status()?;
            let step = failover_in(&status)["operation"]["step"].clone();
            (wanted.iter().any(|&one| step == one) || is_over(&status)).then_some(step)
        });
        if let Some(step) = reached.as_str().filter(|_| self.leader_change.is_some()) {
            eprintln!("  the leader changes during an operation: {step}");
        }
    }

    fn change_leader(&self, set: &mut ReplicaSet) {
        let Some(change) = self.leader_change else {
            return;
        };
        let leader = set.cluster.leader();
        let node = &mut set.cluster.nodes[leader];
        match change {
            LeaderChange::Kill => {
                node.kill();
                sleep(self.duration / 2);
                node.start();
            }
            LeaderChange::Freeze => {
                node.process().freeze();
                sleep(seconds(1) + self.duration / 2);
                node.process().thaw();
            }
            LeaderChange::Partition => {
                set.cluster.set_links(leader, Mode::Blackhole);
                sleep(seconds(1) + self.duration / 2);
                set.cluster.set_links(leader, Mode::Pass);
            }
            // It may be refused if no other node has caught up.
            LeaderChange::Transfer => drop(http::request(node.admin(), "POST", "/handover", "")),
        }
    }
}

impl Outage {
    fn begin(self, set: &mut ReplicaSet, at: usize) {
        match self {
            Outage::Kill => set.servers[at].kill(),
            Outage::Shutdown => set.servers[at].stop(),
            Outage::Freeze => set.servers[at].process().freeze(),
            Outage::Partition(mode) => set.proxies[at].set(mode),
        }
    }

    fn end(self, set: &mut ReplicaSet, at: usize) {
        match self {
            Outage::Kill | Outage::Shutdown => set.servers[at].resume(),
            Outage::Freeze => set.servers[at].process().thaw(),
            Outage::Partition(_) => set.proxies[at].set(Mode::Pass),
        }
    }
}

/// Waits until the source has been replaced, or an alert has told the operator to bring it back.
fn wait_replaced(set: &ReplicaSet, source: usize) {
    let status = set.wait_status(
        "the source is replaced, or an alert asks for it",
        |status| is_outage_over(set, status, source).then(|| status.clone()),
    );
    for (_, text) in alerts_in(&status).filter(|alert| alert.0 == "no-successor") {
        eprintln!("  the operator brings the source back: {text}");
    }
}

fn is_outage_over(set: &ReplicaSet, status: &Value, source: usize) -> bool {
    let is_replaced = is_steady(status) && set.source_in(status) != Some(source);
    is_replaced || alerts_in(status).any(|alert| alert.1.contains("Bring the source back"))
}

fn pick<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(random).expect("a choice")
}
