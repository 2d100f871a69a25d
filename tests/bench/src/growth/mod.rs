//! Benchmarks whole jobs on generated old and wide installations, at one size and at ten times that.

pub(crate) mod files;
pub(crate) mod tables;

use std::fs;
use std::time::{Duration, Instant};

use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::Server;
use kingbus_harness::scratch::Scratch;

use super::Arguments;
use super::results::Results;

/// The unit of the CPU times in `/proc`.
const CLOCK_TICK: Duration = Duration::from_millis(10);

/// One node and its source.
struct Installation<'a> {
    scratch: &'a Scratch,
    cluster: Cluster,
    source: Server,
    /// Names it among the results.
    name: String,
    figures: &'a mut Results,
}

fn sizes(arguments: &Arguments, smaller: u64) -> [u64; 2] {
    let smaller = if arguments.quick {
        smaller / 10
    } else {
        smaller
    };
    [smaller, 10 * smaller]
}

impl Installation<'_> {
    /// Runs a job several times, and records what one run costs. Returns the server's CPU time.
    fn measure(&mut self, job: &str, runs: u32, mut run: impl FnMut(&mut Self)) -> Duration {
        let before = self.cpu();
        let started = Instant::now();
        (0..runs).for_each(|_| run(self));
        let took = started.elapsed();
        let after = self.cpu();
        let [node, command, server] = [0, 1, 2].map(|at| after[at].saturating_sub(before[at]));
        for (part, time) in [
            ("time", took),
            ("node", node),
            ("command", command),
            ("server", server),
        ] {
            let name = format!("growth_{}_{job}_{part}_ms", self.name);
            self.figures
                .add(&name, "ms", (time / runs).as_secs_f64() * 1e3);
        }
        server / runs
    }

    fn measure_command(&mut self, job: &str, runs: u32, arguments: &[&str]) -> Duration {
        let output = self.scratch.path().join("output");
        let mut peak_bytes = 0;
        let server = self.measure(job, runs, |this| {
            fs::write(&output, "").expect("emptied");
            let (status, bytes) = this.cluster.nodes[0].spawn(arguments, &output).finish();
            assert!(
                status.success(),
                "{arguments:?}: {:?}",
                fs::read_to_string(&output)
            );
            peak_bytes = bytes.max(peak_bytes);
        });
        self.add_memory(&format!("{job}_command"), peak_bytes);
        server
    }

    fn measure_node_memory(&mut self) {
        let bytes = self.cluster.nodes[0].process().resident_bytes_peak();
        self.add_memory("node", bytes);
    }

    fn add_memory(&mut self, of: &str, bytes: u64) {
        let name = format!("growth_{}_{of}_mib", self.name);
        self.figures
            .add(&name, "MiB", bytes as f64 / f64::from(1 << 20));
    }

    /// Returns the CPU time of the node, of the commands that have ended, and of the server.
    fn cpu(&mut self) -> [Duration; 3] {
        let stat = fs::read_to_string("/proc/self/stat").expect("it is readable");
        let (_, fields) = stat.rsplit_once(") ").expect("it has a name");
        let children = fields.split(' ').skip(13).take(2);
        let ticks: u32 = children
            .map(|field| field.parse::<u32>().expect("a number"))
            .sum();
        let node = &mut self.cluster.nodes[0];
        let node = if node.is_running() {
            node.process().cpu()
        } else {
            Duration::ZERO
        };
        [node, CLOCK_TICK * ticks, self.source.process().cpu()]
    }

    fn catch_up(&self) {
        self.cluster.wait_executed(&self.source.executed());
    }
}
