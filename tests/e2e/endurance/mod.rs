//! Runs everything at once for hours: an upgrade from 1.2 with one rollback, and then faults, failovers,
//! rebuilds, backups, drills, purges, DDL and sinks, while clients keep a ledger.
//!
//! `ci/soak endurance` runs it.
//! `ENDURANCE_MINUTES` sets its length. `ENDURANCE_SEED` chooses the jobs, but cannot repeat their timing.

mod jobs;
mod site;
mod usage;

use std::thread::sleep;
use std::time::{Duration, Instant};

use kingbus_harness::binaries;
use rand::SeedableRng;
use rand::rngs::StdRng;

use self::jobs::Job;
use self::site::Site;
use self::usage::Usage;
use crate::failover::setting;

const RELEASE_1_2: &str = "d56d6102";

#[test]
fn nothing_is_lost_and_nothing_grows() {
    let (minutes, seed) = (
        setting("ENDURANCE_MINUTES", 120),
        setting("ENDURANCE_SEED", 1),
    );
    let (old, new) = (binaries::released(RELEASE_1_2), binaries::kingbus());
    let Some(mut site) = Site::start(&old) else {
        return;
    };
    let (started, length) = (Instant::now(), Duration::from_secs(60 * minutes));
    let mut random = StdRng::seed_from_u64(seed);
    let mut work_until = |site: &mut Site, percent: u32, jobs: &[Job]| {
        let mut deck = Vec::new();
        loop {
            let job = jobs::draw(&mut deck, jobs, &mut random);
            eprintln!("seed {seed}, after {:.0?}: {job:?}", started.elapsed());
            job.run(site, &mut random);
            site.converge(None);
            sleep(Duration::from_secs(2));
            if started.elapsed() >= length * percent / 100 {
                break;
            }
        }
    };

    work_until(&mut site, 2, &Job::OF_1_2);
    site.replace_binaries(&new);
    work_until(&mut site, 10, &Job::BEFORE_FINALIZING);
    site.replace_binaries(&old);
    work_until(&mut site, 12, &Job::OF_1_2);
    site.replace_binaries(&new);
    site.run("upgrade finalize --yes");
    for job in [Job::Backup, Job::Drill, Job::Ddl, Job::Verify] {
        job.run(&mut site, &mut StdRng::seed_from_u64(seed));
    }

    let before = Usage::measure(&mut site);
    work_until(&mut site, 55, &Job::all(true));
    // A restart would hide a leak.
    work_until(&mut site, 100, &Job::all(false));
    let after = Usage::measure(&mut site);
    site.finish();
    after.assert_like(&before);
}
