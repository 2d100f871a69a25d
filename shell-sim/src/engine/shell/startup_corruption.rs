//! Checks promise 8 by injecting corruption at startup: a node must detect corruption of durable data.

use kingbus_base::version::Version;

use crate::engine::Env;
use crate::models::disk::Disk;
use crate::models::disk::open::Begin;
use crate::oracles::{Verdict, corruption_is_detected_at_startup};
use crate::rng::Rng;
use crate::schedule::{CLUSTER, CorruptionKind};

/// The share of startups that are preceded by injected corruption.
const STARTUP_CORRUPTION_PPM: u64 = 100_000;
/// The maximum number of corrupted sectors or bits.
const COUNT_MAX: u64 = 4;

/// Occasionally corrupts data that the node reads at startup. The node must either reject its
/// disk, or report the corruption and recover the correct state. The disk is restored
/// afterwards.
pub(super) fn drill(env: &mut Env<'_>, node: usize) -> Verdict {
    let member = &mut env.nodes[node];
    let number = ((node as u64) << 32) | member.life;
    let mut rng = Rng::new(env.seed, "rot", number);
    let disk = &mut member.disk;
    if disk.segments.has_overlays()
        || disk.bad_reads.is_some()
        || !rng.chance(STARTUP_CORRUPTION_PPM)
    {
        return Ok(());
    }
    inject_lost_tail(env, node)?;
    let disk = &mut env.nodes[node].disk;
    let from = disk.read_from(CLUSTER, env.settings.checkpoint_bytes);
    let harm = *rng.pick(&CorruptionKind::ALL);
    let count = rng.range(1, COUNT_MAX);
    disk.segments.corrupt_from(&mut rng, from, harm, count);
    let Some(corrupt_range) = disk.segments.visible_corruption(from) else {
        disk.segments.repair();
        return Ok(());
    };
    let recover = |disk: &Disk| {
        let (found, _) = disk
            .recover(
                CLUSTER,
                env.settings.checkpoint_bytes,
                Version::LAST,
                Begin::Late,
            )
            .ok()?;
        Some((
            found.passed,
            (
                found.hard,
                found.end,
                found.disk,
                found.begins,
                found.applied,
                found.metas,
            ),
        ))
    };
    let found = recover(disk);
    disk.segments.repair();
    env.probes.hit("rot");
    let is_wrong = found
        .is_some_and(|(passed, state)| passed.is_none() || recover(disk) != Some((None, state)));
    let missed = is_wrong.then(|| {
        let segment = corrupt_range.segment;
        let from = corrupt_range.from;
        format!("a bad record in segment {segment} at {from}: {harm} {count}")
    });
    corruption_is_detected_at_startup(node, missed)
}

/// Checks the loss of the log's last records, which only the index distinguishes from a torn
/// tail.
fn inject_lost_tail(env: &mut Env<'_>, node: usize) -> Verdict {
    let disk = &mut env.nodes[node].disk;
    let Some(first) = disk.lose_end() else {
        return Ok(());
    };
    let checkpoint_bytes = env.settings.checkpoint_bytes;
    let found = disk.recover(CLUSTER, checkpoint_bytes, Version::LAST, Begin::Late);
    disk.segments.repair();
    env.probes.hit("log_lost_its_end");
    let missed = found
        .ok()
        .map(|_| format!("the loss of entry {first} and all later entries"));
    corruption_is_detected_at_startup(node, missed)
}
