//! Defines what happens to the installation between two checks.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use kingbus_binlog::gtid::GtidSet;
use kingbus_harness::mysqld::Server;
use kingbus_harness::{disk, wait};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};

use super::site::{FLAGS, SINKS, Site, VERSION};
use crate::failover::randomized::faults::Round;
use crate::failover::randomized::habits::Habits;

#[derive(Clone, Copy, Debug)]
pub(super) enum Job {
    /// A round of the randomized failover test: kills, freezes, cut links, lost replies and switchovers.
    Faults {
        kills_nodes: bool,
    },
    FullDisk,
    KafkaOutage,
    Rotate,
    Ddl,
    Backup,
    Drill,
    Rebuild,
    Verify,
}

/// Draws from a shuffled deck, so that even a short run has each job.
pub(super) fn draw(deck: &mut Vec<Job>, jobs: &[Job], random: &mut StdRng) -> Job {
    if deck.is_empty() {
        deck.extend(jobs);
        deck.shuffle(random);
    }
    deck.pop().expect("a job")
}

impl Job {
    pub(super) const OF_1_2: [Job; 2] = [Job::Rotate, Job::Ddl];
    pub(super) const BEFORE_FINALIZING: [Job; 4] = [
        Job::Faults { kills_nodes: true },
        Job::Rotate,
        Job::Ddl,
        Job::KafkaOutage,
    ];

    pub(super) fn all(kills_nodes: bool) -> Vec<Job> {
        use Job::{Backup, Ddl, Drill, FullDisk, KafkaOutage, Rebuild, Rotate, Verify};
        let others = [
            FullDisk,
            KafkaOutage,
            Rotate,
            Ddl,
            Backup,
            Drill,
            Rebuild,
            Verify,
        ];
        [&others[..], &[Job::Faults { kills_nodes }; 6]].concat()
    }

    pub(super) fn run(self, site: &mut Site, random: &mut StdRng) {
        site.jobs += 1;
        let source = site.set.source_index();
        let replica = (source + random.random_range(1..3)) % 3;
        let duration = Duration::from_millis(random.random_range(1_000..20_000));
        match self {
            Job::Faults { kills_nodes } => inject_faults(site, kills_nodes, random),
            Job::FullDisk => {
                let ballast = site
                    .disks
                    .choose(random)
                    .expect("a disk")
                    .path
                    .join("ballast");
                disk::fill(&ballast, 0);
                sleep(duration);
                fs::remove_file(ballast).expect("the ballast");
            }
            Job::KafkaOutage if random.random() => {
                site.broker.kill(0);
                sleep(duration);
                site.broker.restart(0);
            }
            Job::KafkaOutage => {
                site.broker.freeze(0);
                sleep(duration);
                site.broker.thaw(0);
            }
            // The retention limit purges the files.
            Job::Rotate => site.source().run(&["FLUSH LOCAL BINARY LOGS"]),
            Job::Ddl => migrate(site, random),
            Job::Backup => {
                let line = format!(
                    "backups create --method clone --host {}",
                    site.set.address(replica)
                );
                site.operator.run(&line).expect(0, "Created");
            }
            Job::Drill => drill(site),
            Job::Rebuild if random.random() => site.rebuild(replica, ""),
            Job::Rebuild => {
                // An older backup may be from before its time as the source.
                Job::Backup.run(site, random);
                sleep(duration);
                site.rebuild(replica, "--from-backup");
            }
            Job::Verify => {
                for (name, _) in SINKS {
                    site.wait_live(name);
                    site.run(&format!("sinks verify {name}"));
                }
            }
        }
    }
}

fn inject_faults(site: &mut Site, kills_nodes: bool, random: &mut StdRng) {
    let rounds = std::iter::repeat_with(|| Round::choose(random));
    let round = { rounds }.find(|round| kills_nodes || !round.kills_a_node());
    let (round, habits) = (round.expect("a round"), Habits::choose(random));
    eprintln!("  {round:?}\n  {habits:?}");
    let source = site.set.source_index();
    let mut sessions = habits.begin(&site.set, source, site.jobs);
    round.play(&mut site.set, source);
    habits.end(&site.set, &mut sessions);
    site.converge(Some(sessions));
}

/// Changes a table without row events, so that the sinks have to repair it.
fn migrate(site: &Site, random: &mut StdRng) {
    let source = site.source();
    let tables: Vec<String> = source.rows("SHOW TABLES FROM k");
    let table = format!("k.{}", tables.choose(random).expect("a table"));
    let scripts = [
        "ALTER TABLE {t} ADD extra INT DEFAULT 7; ALTER TABLE {t} DROP extra",
        "CREATE TABLE shop.copy LIKE {t}; INSERT INTO shop.copy SELECT * FROM {t} LIMIT 300; TRUNCATE {t}; \
         INSERT IGNORE INTO {t} SELECT * FROM shop.copy; DELETE FROM shop.copy; DROP TABLE shop.copy",
        "ALTER TABLE {t} ADD KEY late (v, a); ALTER TABLE {t} DROP KEY late",
    ];
    let script = scripts.choose(random).expect("a script");
    let script = script.replace("{t}", &table);
    eprintln!("  {script}");
    source.run(&Vec::from_iter(script.split("; ")));
    let executed: GtidSet = source.executed().parse().expect("GTIDs");
    site.set.wait_status("the DDL is stored", |status| {
        let stored: GtidSet = status["executed"].as_str()?.parse().ok()?;
        stored.contains_set(&executed).then_some(())
    });
    for (name, _) in SINKS {
        site.wait_live(name);
    }
}

fn drill(site: &Site) {
    let name = format!("drill{}", site.jobs);
    let mut spare = Server::start_version(&site.set.scratch, &name, VERSION, &FLAGS);
    let line = format!("backups drill --host 127.0.0.1:{} --yes", spare.port());
    let drilled = site.operator.run_supervising(&line, &mut spare);
    drilled.expect(0, "restores to the source's rows");
    let directory = spare.directory().to_owned();
    drop(spare);
    wait::until("the spare server is deleted", || {
        fs::remove_dir_all(&directory).ok()
    });
}
