//! Makes the source and the replicas MariaDB servers, and adds the faults that only those have.

use super::Registration;
use super::failover::{GROUP, SERVERS};
use super::replicas::Replicas;
use crate::engine::probe::Rate;
use crate::engine::{Env, Workload};
use crate::models::source::mariadb::DOMAIN_WEIGHTS;
use crate::oracles::Verdict;
use crate::rng::Rng;
use crate::schedule::{
    Fault, FaultSyntax, Hardware, Moment, OldSource, Schedule, Setting, Settings, Upstream, What,
    syntax,
};

/// The number of replication domains that clients write to, or 0 for MySQL.
pub(crate) const DOMAINS: Setting = Setting {
    name: "mariadb_domains",
    default: 0,
    max: DOMAIN_WEIGHTS.len() as u64,
};

const SCHEDULES_PPM: u64 = 150_000;

pub(crate) const WORKLOAD: Registration = Registration {
    settings: &[DOMAINS],
    faults: Some(FaultSyntax::of::<MariadbFault>().enabled_by(DOMAINS.name)),
    probes: &[
        ("dump_started_by_index", Rate::Expected),
        ("excused_promoted_fork", Rate::Excuse(5_000)),
        ("excused_replica_of_a_fork", Rate::Excuse(5_000)),
        ("gtid_position_refused", Rate::Expected),
        ("replica_read_ahead", Rate::Expected),
        ("replica_restored", Rate::Expected),
        ("sequence_numbers_skipped", Rate::Expected),
    ],
    extend: Some(extend),
    configure: |_, settings| restrict(settings),
    ..Registration::new(|env| {
        if DOMAINS.get(env.settings) > 0 {
            env.add_workload(Mariadb);
        }
    })
};

#[derive(Clone, Copy)]
enum MariadbFault {
    /// The source's next transaction skips this many sequence numbers.
    SkipNumbers(u64),
    /// This replica catches up from the source, and then returns to the nodes.
    ReadAhead(u64),
    /// The source writes the first transactions of this domain.
    ImportDomain(u64),
}

syntax! {
    MariadbFault, "fault";
    "source-skip-numbers" [count] => SkipNumbers(count),
    "replica-read-ahead" [replica] => ReadAhead(replica),
    "source-import-domain" [domain] => ImportDomain(domain),
}

/// Turns off the settings that apply only to MySQL, if the flavor is MariaDB.
fn restrict(settings: &mut Settings) {
    if DOMAINS.get(settings) > 0 {
        settings.overtake_ppm = 0;
        settings.replica_holes = 0;
        settings.tagged_ppm = 0;
        settings.wire = 0;
        GROUP.set(settings, 0);
    }
}

struct Mariadb;

impl Workload for Mariadb {
    fn admits(&self, env: &Env<'_>, what: &What) -> bool {
        // A node assumes that one server wrote all numbers before its start. The oracles need exact sets.
        let is_start_fixed = !env.oracles.history.files.is_empty();
        match (what, what.downcast()) {
            (What::Upstream(Upstream::SetPurged { .. }), _) => false,
            (What::Upstream(Upstream::Promote { .. }), _) => is_start_fixed,
            // A wiped member would keep a new cluster from reaching the version that MariaDB needs.
            (What::Hardware(Hardware::Wipe { .. }), _) => is_start_fixed,
            (_, Some(MariadbFault::SkipNumbers(_))) => is_start_fixed,
            (_, Some(MariadbFault::ImportDomain(_))) => is_start_fixed && env.sources.primary().up,
            _ => true,
        }
    }

    fn strike(&mut self, env: &mut Env<'_>, fault: &Fault) -> Verdict {
        match fault.what.downcast() {
            Some(MariadbFault::SkipNumbers(count)) => {
                env.sources.primary_mut().skip_numbers(count);
                env.probes.hit("sequence_numbers_skipped");
            }
            Some(MariadbFault::ReadAhead(number)) => {
                env.after(0, move |replicas: &mut Replicas, env| {
                    replicas.read_ahead(env, number)
                });
            }
            Some(MariadbFault::ImportDomain(domain)) => {
                env.sources.primary_mut().import_domain(domain as u32)
            }
            None => {}
        }
        Ok(())
    }
}

fn extend(schedule: &mut Schedule, rng: &mut Rng) {
    if GROUP.get(&schedule.settings) > 0 || !rng.chance(SCHEDULES_PPM) {
        return;
    }
    let settings = &mut schedule.settings;
    DOMAINS.set(settings, rng.range(1, DOMAINS.max));
    if settings.steady > 0 || SERVERS.get(settings) > 0 {
        return;
    }
    // A replica names a domain that the nodes have not stored yet.
    if rng.chance(300_000) {
        let at_ms = rng.below(settings.faults_ms);
        let cut = What::SourceCut {
            moment: Moment::Now,
        };
        let [import, read] =
            [MariadbFault::ImportDomain(9), MariadbFault::ReadAhead(1)].map(What::of_workload);
        schedule
            .faults
            .extend([cut, import, read].map(|what| Fault::new(at_ms, 0, what)));
    }
    for _ in 0..rng.below(16) {
        let replica = rng.range(1, settings.replicas.max(1));
        let what = match rng.below(12) {
            0 => What::Upstream(Upstream::Promote {
                lag: *rng.pick(&[0, 0, 1, 3]),
                errant: 0,
                old: OldSource::Dead,
            }),
            1..=3 => What::ReplicaHole { replica },
            4..=7 => What::of_workload(MariadbFault::ReadAhead(replica)),
            _ => What::of_workload(MariadbFault::SkipNumbers(rng.range(1, 4))),
        };
        schedule
            .faults
            .push(Fault::new(rng.below(settings.faults_ms), 0, what));
    }
}
