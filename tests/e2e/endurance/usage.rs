//! Measures what must not grow: the nodes' memory and file descriptors, and the latency of a commit.

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use mysql::prelude::Queryable;

use super::site::Site;

const SAMPLES: usize = 20;
const COMMITS: usize = 25;

/// Each value is a median, with the same leader.
#[derive(Debug)]
pub(super) struct Usage {
    resident_mib: Vec<u64>,
    descriptors: Vec<usize>,
    commit: Duration,
}

impl Usage {
    pub(super) fn measure(site: &mut Site) -> Usage {
        if site.set.cluster.leader() != 0 {
            site.set.cluster.nodes[0].eventually(&["leader", "transfer", "1"]);
        }
        site.converge(None);
        let mut conn = site.haproxy.connect_to(site.source());
        let (mut commits, mut samples) = (Vec::new(), vec![Vec::new(); 3]);
        for _ in 0..SAMPLES {
            sleep(Duration::from_secs(1));
            for _ in 0..COMMITS {
                let started = Instant::now();
                conn.query_drop("INSERT INTO shop.writes (client, attempt) VALUES (1000, 0)")
                    .expect("a commit");
                commits.push(started.elapsed());
            }
            for (node, samples) in site.set.cluster.nodes.iter_mut().zip(&mut samples) {
                let process = node.process();
                let descriptors = fs::read_dir(format!("/proc/{}/fd", process.id()));
                samples.push((
                    process.resident_bytes() >> 20,
                    descriptors.expect("it runs").count(),
                ));
            }
        }
        let usage = Usage {
            resident_mib: Vec::from_iter(
                samples
                    .iter()
                    .map(|all| median(all.iter().map(|one| one.0))),
            ),
            descriptors: Vec::from_iter(
                samples
                    .iter()
                    .map(|all| median(all.iter().map(|one| one.1))),
            ),
            commit: median(commits),
        };
        eprintln!("{usage:?}");
        usage
    }

    /// The margins allow for caches that fill, replicas that move to another node, and a shared machine.
    pub(super) fn assert_like(&self, before: &Usage) {
        let mut memory = self.resident_mib.iter().zip(&before.resident_mib);
        let mut descriptors = self.descriptors.iter().zip(&before.descriptors);
        assert!(
            memory.all(|(after, before)| *after <= before + 64)
                && descriptors.all(|(after, before)| *after <= before + 24)
                && self.commit <= 2 * before.commit + Duration::from_millis(1),
            "it began with {before:?}, and ended with {self:?}"
        );
    }
}

fn median<T: Ord>(values: impl IntoIterator<Item = T>) -> T {
    let mut values = Vec::from_iter(values);
    values.sort();
    values.swap_remove(values.len() / 2)
}
