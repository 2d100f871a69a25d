//! Runs `prepare`, `attach`, `rebuild`, `accept-loss` and `restore` against model servers. Between any two
//! calls of a command there can be a write, a restart, a lost reply or a failover, and the command is then
//! repeated.
//!
//! `KINGBUS_COMMAND_SEEDS=1000..5000` runs those seeds instead of the gate's.

mod accept_loss;
mod fleet;
mod provision;
mod restore;
mod tools;
mod world;

use std::collections::BTreeSet;

use kingbus_sim::models::server::Version;
use kingbus_sim::rng::Rng;

use self::world::ModelWorld;

const SEEDS: &str = "KINGBUS_COMMAND_SEEDS";

/// Every attempt may meet a fault up to this number. After that, the command has to succeed.
const FAULTY_ATTEMPTS: u32 = 4;
const ATTEMPTS_MAX: u32 = FAULTY_ATTEMPTS + 4;

/// Runs a test for each seed. Together they must reach all `probes`, so that none passes by doing nothing.
fn for_each_seed(count: u64, probes: &[&str], test: impl Fn(u64, &mut Rng, Version) -> ModelWorld) {
    let chosen = std::env::var(SEEDS).ok().map(|text| {
        let ends = text.split_once("..");
        let range = ends.and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?));
        range.unwrap_or_else(|| panic!("{SEEDS} must be a range such as 1..20"))
    });
    let mut reached = BTreeSet::new();
    for seed in chosen.clone().unwrap_or(0..count) {
        let rng = &mut Rng::new(seed, "commands", 0);
        let versions = [
            Version::MariaDb,
            Version::V5_7,
            Version::V8_0,
            Version::V8_4,
        ];
        let version = *rng.pick(&versions);
        reached.extend(test(seed, rng, version).fleet.trace.iter().cloned());
    }
    for probe in probes.iter().filter(|_| chosen.is_none()) {
        let is_reached = reached.iter().any(|line| line.contains(probe));
        assert!(is_reached, "no seed led to `{probe}`");
    }
}

fn flip(rng: &mut Rng) -> bool {
    rng.chance(500_000)
}
