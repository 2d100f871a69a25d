//! Benchmarks three nodes with several streams, each with a scripted source.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use kingbus_base::version::Version;
use kingbus_harness::failover::median;
use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::scripted_source::ScriptedSource;
use kingbus_harness::wait::{self, seconds};
use serde_json::json;

use super::Arguments;
use super::compare::{self, VersionCluster};
use super::results::{Results, rate};

const STREAMS: usize = 200;
const BACKLOGS: usize = 8;
const IDLE: Duration = Duration::from_secs(10);

pub(crate) fn many(arguments: &Arguments, figures: &mut Results) {
    println!("{STREAMS} streams on three nodes");
    let scratch = Scratch::new("bench-streams");
    let mut cluster = Cluster::start(&scratch, 3);
    let sources = add_streams(&cluster, STREAMS);
    // Fills each stream's cache and its recent entries.
    (0..300).for_each(|_| commit_all(&sources));
    for run in 0..arguments.runs() {
        wait_balanced(&cluster, STREAMS);
        for percent in idle_cpu_percent(cluster.nodes.iter_mut().collect()) {
            figures.add("streams_idle_cpu_percent", "%", percent);
        }
        write_backlogs(&sources[..BACKLOGS], arguments.backlog_bytes());
        commit_all(&sources);
        for node in &mut cluster.nodes {
            figures.add(
                "streams_rss_mib",
                "MiB",
                (node.process().resident_bytes_peak() >> 20) as f64,
            );
        }

        let (node, killed) = (&mut cluster.nodes[run % 3], Instant::now());
        node.kill();
        commit_all(&sources);
        figures.add(
            "streams_kill_to_commit_s",
            "s",
            killed.elapsed().as_secs_f64(),
        );
        let started = Instant::now();
        node.start();
        for n in 0..STREAMS {
            wait::until("it serves", || {
                node.stream_status(&format!("s{n}"))
                    .filter(|status| status["serving"] == true)
            });
        }
        figures.add("streams_start_s", "s", started.elapsed().as_secs_f64());
    }
}

/// Measures the idle streams of all binaries at the same time. Each round has new processes, because their
/// costs differ from one start to the next.
pub(crate) fn idle(arguments: &Arguments, figures: &mut Results) {
    println!("programs side by side: {STREAMS} idle streams");
    for round in 0..arguments.rounds() {
        let mut all = compare::clusters(arguments, 3);
        let first = round % all.len();
        all.rotate_left(first);
        let _sources = Vec::from_iter(all.iter().map(|one| add_streams(&one.cluster, STREAMS)));
        for one in &all {
            wait_balanced(&one.cluster, STREAMS);
        }
        let nodes = all.iter_mut().flat_map(|one| &mut one.cluster.nodes);
        let percents = idle_cpu_percent(nodes.collect());
        for (one, percents) in all.iter().zip(percents.chunks(3)) {
            let name = format!("{}streams_idle_cpu_percent", one.program);
            figures.add(&name, "%", percents.iter().sum::<f64>() / 3.0);
        }
    }
}

/// Returns the share of a core that each node uses.
fn idle_cpu_percent(mut nodes: Vec<&mut Node>) -> Vec<f64> {
    // A stream is not idle right after its leader has moved.
    sleep(IDLE);
    let before = Vec::from_iter(nodes.iter_mut().map(|node| node.process().cpu()));
    sleep(IDLE);
    let after = nodes.iter_mut().map(|node| node.process().cpu());
    after
        .zip(before)
        .map(|(after, before)| 1e2 * (after - before).div_duration_f64(IDLE))
        .collect()
}

fn commit_all(sources: &[Arc<ScriptedSource>]) {
    sources.iter().for_each(|source| source.write(1));
    assert!(
        sources
            .iter()
            .all(|source| source.is_acknowledged(seconds(120)))
    );
}

/// Measures eight backlogs alone, and then beside the commits of a quiet stream.
pub(crate) fn backlogs(arguments: &Arguments, figures: &mut Results) {
    println!("a quiet stream beside {BACKLOGS} backlogs");
    for _ in 0..arguments.runs() {
        for VersionCluster {
            program, cluster, ..
        } in &compare::clusters(arguments, 3)
        {
            let sources = add_streams(cluster, BACKLOGS + 1);
            let mut add = |name: &str, unit, value| {
                figures.add(&format!("{program}streams_{name}"), unit, value)
            };
            beside_backlogs(&sources, arguments.backlog_bytes(), &mut add);
        }
    }
}

/// Measures how evenly the threads of a node share the ingest of eight backlogs.
pub(crate) fn threads(arguments: &Arguments, figures: &mut Results) {
    println!("{BACKLOGS} backlogs on four threads");
    let scratch = Scratch::new("bench-threads");
    let mut cluster = Cluster::prepare(&scratch, 3, false);
    cluster
        .nodes
        .iter()
        .for_each(|node| node.configure("stream_threads = 4"));
    cluster.start_all();
    let sources = add_streams(&cluster, BACKLOGS);
    write_backlogs(&sources, arguments.backlog_bytes());
    commit_all(&sources);
    for node in &mut cluster.nodes {
        let threads = node.process().thread_cpu().into_iter();
        let busiest = threads.map(|(_, cpu)| cpu).max().expect("a thread");
        let percent = 1e2 * busiest.div_duration_f64(node.process().cpu());
        figures.add("streams_busiest_thread_percent", "%", percent);
    }
}

fn add_streams(cluster: &Cluster, count: usize) -> Vec<Arc<ScriptedSource>> {
    wait::until("the cluster version has streams", || {
        (cluster.nodes[0].cluster_version()? >= Version::MINIMUM.0.into()).then_some(())
    });
    let add = |n| cluster.nodes[0].add_scripted(&format!("s{n}"), json!({}));
    let sources: Vec<_> = (0..count).map(add).collect();
    wait_balanced(cluster, count);
    commit_all(&sources);
    sources
}

fn wait_balanced(cluster: &Cluster, streams: usize) {
    let even = streams as u64 / 3..=(streams as u64).div_ceil(3);
    cluster.nodes[0].wait_overview("leaders are balanced", |all| {
        all.nodes.iter().all(|node| even.contains(&node.leaders))
    });
}

fn write_backlogs(sources: &[Arc<ScriptedSource>], bytes: u64) {
    for source in sources {
        source.write(bytes / 4096 / sources.len() as u64);
    }
}

fn beside_backlogs(
    sources: &[Arc<ScriptedSource>],
    bytes: u64,
    add: &mut impl FnMut(&str, &'static str, f64),
) {
    let (quiet, busy) = sources.split_last().expect("there are streams");
    let commit = |_| {
        sleep(Duration::from_millis(10));
        quiet.commit().as_secs_f64() * 1e3
    };
    // A plain synced write shows whether the disk is the limit.
    let scratch = Scratch::new("bench-probe");
    let file = File::create(scratch.path().join("probe")).expect("a file");
    let sync = |_| {
        sleep(Duration::from_millis(10));
        let start = Instant::now();
        file.write_all_at(&[1; 4096], 0)
            .and_then(|()| file.sync_data())
            .expect("written");
        start.elapsed().as_secs_f64() * 1e3
    };
    // This takes long enough for no stream to count as live afterwards.
    add("sync_alone_ms", "ms", median((0..250).map(sync)));
    let start = Instant::now();
    write_backlogs(busy, bytes);
    commit_all(busy);
    let rate_alone = rate(bytes, start.elapsed());
    let alone = median((0..300).map(commit));

    let start = Instant::now();
    write_backlogs(busy, bytes);
    let is_done = |source: &Arc<ScriptedSource>| source.is_acknowledged(Duration::ZERO);
    let while_busy = || (0..).take_while(|_| !busy.iter().any(is_done));
    let (beside, sync_beside) = thread::scope(|scope| {
        let syncs = scope.spawn(|| median(while_busy().map(sync)));
        (
            median(while_busy().map(commit)),
            syncs.join().expect("the disk works"),
        )
    });
    while !busy.iter().all(is_done) {
        commit(0);
    }
    let rate_beside = rate(bytes, start.elapsed());
    add("sync_beside_backlogs_ms", "ms", sync_beside);
    add("backlogs_alone_mb_s", "MB/s", rate_alone);
    add("backlogs_mb_s", "MB/s", rate_beside);
    add("commit_alone_ms", "ms", alone);
    add("commit_beside_backlogs_ms", "ms", beside);
    add("commit_ratio", "x", beside / alone);
}
