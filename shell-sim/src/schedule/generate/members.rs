//! Generates the cluster size and the operator's membership changes.

use super::super::{Change, Fault, IndexLoss, NODES_MAX, Settings, Target, What};
use crate::rng::Rng;
use crate::schedule::MemberChanges;

/// The maximum number of membership change sequences per schedule.
const SEQUENCES_MAX: u64 = 4;

/// The probability that a departing voter misses its own removal.
const MISSED_PPM: u64 = 500_000;

/// Chooses the number of nodes: usually three voters, often with a spare or a learner.
pub(super) fn nodes(seed: u64, settings: &mut Settings) -> u64 {
    let rng = &mut Rng::new(seed, "nodes", 0);
    let voters = *rng.pick(&[3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 1, 2, 4, 5, 5, 7]);
    let free = NODES_MAX - voters;
    if rng.chance(400_000) {
        settings.spares = *rng.pick(&[1, 1, 1, 2, 2, 3]).min(&free);
    }
    if rng.chance(200_000) {
        settings.learners = *rng.pick(&[1, 1, 2]).min(&(free - settings.spares));
    }
    settings.learner_kib_s = *rng.pick(&[512, settings.learner_kib_s]);
    voters + settings.learners + settings.spares
}

/// Generates membership changes. Most schedules without a spare or a learner have none.
pub(super) fn faults(seed: u64, nodes: u64, settings: &Settings) -> Vec<Fault> {
    let rng = &mut Rng::new(seed, "members", 0);
    let moves = settings.spares + settings.learners > 0;
    if nodes == 1 || !rng.chance(if moves { 800_000 } else { 150_000 }) {
        return Vec::new();
    }
    let stories = rng.range(1, SEQUENCES_MAX);
    let story = |number| {
        let rng = &mut Rng::new(seed, "members", number);
        let at_ms = rng.range(700, settings.faults_ms);
        story(rng, at_ms, nodes, settings)
    };
    let missed = missed(seed, nodes, settings);
    (1..=stories).flat_map(story).chain(missed).collect()
}

/// Generates permanent quorum loss, occasionally twice, mostly in schedules with spares that can
/// join the survivor.
pub(super) fn recoveries(seed: u64, nodes: u64, settings: &Settings) -> Vec<Fault> {
    let rng = &mut Rng::new(seed, "recoveries", 0);
    if !rng.chance(if settings.spares > 0 { 150_000 } else { 10_000 }) {
        return Vec::new();
    }
    let all = (0..*rng.pick(&[1, 1, 2])).map(|_| {
        Fault::new(
            rng.range(1_500, settings.faults_ms),
            0,
            What::Recover {
                target: super::target(rng, nodes),
            },
        )
    });
    all.collect()
}

/// Generates permanent quorum loss while the nodes disagree on the term, or have uncommitted entries.
pub(super) fn recovery_amid_an_election(seed: u64, nodes: u64, settings: &Settings) -> Vec<Fault> {
    let rng = &mut Rng::new(seed, "recoveries", 1);
    if nodes < 3 || !rng.chance(100_000) {
        return Vec::new();
    }
    let at_ms = rng.range(settings.faults_ms / 2, settings.faults_ms - 1_000);
    let target = super::target(rng, nodes);
    super::amid_an_election(rng, at_ms, What::Recover { target }).into()
}

/// Replaces all voters but one with the spares. One departing voter is paused throughout and
/// receives the whole change at once when it resumes. All nodes crash soon afterwards.
fn missed(seed: u64, nodes: u64, settings: &Settings) -> Vec<Fault> {
    let rng = &mut Rng::new(seed, "members missed", 0);
    let voters = nodes - settings.spares - settings.learners;
    if settings.spares == 0 || voters == 1 || !rng.chance(MISSED_PPM) {
        return Vec::new();
    }
    let between = rng.range(300, 1_000);
    let mut at_ms = rng.range(700, settings.faults_ms);
    let stays = rng.range(1, voters);
    let sleeper = stays % voters + 1;
    let come = nodes - settings.spares + 1..=nodes;
    let go = (1..=voters).filter(|node| *node != stays);
    let fault = Fault::new;
    let members = |at_ms, changes| {
        fault(
            at_ms,
            0,
            What::Members {
                changes: MemberChanges(changes),
            },
        )
    };
    let mut faults = Vec::new();
    for node in come.clone() {
        faults.push(members(at_ms, vec![(Change::Add, Target::Node(node))]));
        at_ms += between;
    }
    let come = come.map(|node| (Change::Promote, Target::Node(node)));
    let go = go.map(|node| (Change::Remove, Target::Node(node)));
    faults.push(members(at_ms, come.chain(go).collect()));
    let asleep = rng.range(100, 1_000);
    let target = Target::Node(sleeper);
    faults.push(fault(at_ms - 10, asleep, What::Pause { target }));
    at_ms += asleep + rng.range(10, 1_000);
    let index = IndexLoss::Suffix;
    faults.push(fault(at_ms, rng.range(1, 100), What::CrashAll { index }));
    faults
}

pub(super) fn story(rng: &mut Rng, at_ms: u64, nodes: u64, settings: &Settings) -> Vec<Fault> {
    let inside = nodes - settings.spares;
    let voters = inside - settings.learners;
    let any = Target::Node(rng.range(1, nodes));
    let voter = match rng.below(3) {
        0 => Target::Leader,
        1 => Target::Follower,
        _ => Target::Node(rng.range(1, voters)),
    };
    let later = rng.range(50, 3_000);
    let one = |change, target| vec![(change, target)];
    let steps = match rng.below(6) {
        // Replace one member with another.
        0 | 1 => vec![
            one(Change::Add, any),
            vec![(Change::Promote, any), (Change::Remove, voter)],
        ],
        2 => match rng.below(4) {
            0 | 1 => vec![one(Change::Add, any), one(Change::Promote, any)],
            2 => vec![one(Change::AddVoter, Target::Node(nodes))],
            _ => vec![one(Change::AddVoter, any), one(Change::Demote, any)],
        },
        3 => {
            let comes = *rng.pick(&[Change::Add, Change::AddVoter]);
            vec![one(Change::Remove, voter), one(comes, voter)]
        }
        4 => vec![one(Change::Demote, voter), one(Change::Promote, voter)],
        // Replace all voters with the other nodes.
        _ => {
            let others = (voters + 1..=nodes).map(Target::Node);
            let mut steps: Vec<_> = others.clone().map(|node| one(Change::Add, node)).collect();
            let olds = (1..=voters).map(Target::Node);
            let come = others.map(|node| (Change::Promote, node));
            let go = olds.map(|node| (Change::Remove, node));
            steps.push(come.chain(go).collect());
            steps
        }
    };
    let fault = |(number, changes)| {
        Fault::new(
            at_ms + number as u64 * later,
            0,
            What::Members {
                changes: MemberChanges(changes),
            },
        )
    };
    steps.into_iter().enumerate().map(fault).collect()
}
