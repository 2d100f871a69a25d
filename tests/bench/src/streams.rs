//! Benchmarks three nodes with 200 streams, each with a scripted source.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use kingbus_harness::failover::median;
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::scripted_source::ScriptedSource;
use kingbus_harness::wait::{self, seconds};
use serde_json::json;

use super::Arguments;
use super::results::{Results, rate};

const STREAMS: usize = 200;
const BACKLOGS: usize = 8;
const IDLE: Duration = Duration::from_secs(10);

pub fn streams(arguments: &Arguments, figures: &mut Results) {
    println!("{STREAMS} streams on three nodes");
    let scratch = Scratch::new("bench-streams");
    let mut cluster = Cluster::start(&scratch, 3);
    let sources: Vec<_> = (0..STREAMS)
        .map(|n| cluster.nodes[0].add_scripted(&format!("s{n}"), json!({})))
        .collect();
    // Fills each stream's cache and its recent entries.
    (0..300).for_each(|_| commit_all(&sources));
    for run in 0..arguments.runs() {
        cluster.nodes[0].wait_overview("leaders are balanced", |all| {
            all.nodes
                .iter()
                .all(|node| (66..=67).contains(&node.leaders))
        });
        let before: Vec<_> = cluster
            .nodes
            .iter_mut()
            .map(|node| node.process().cpu())
            .collect();
        sleep(IDLE);
        for (node, before) in cluster.nodes.iter_mut().zip(before) {
            figures.add(
                "streams_idle_cpu_percent",
                "%",
                1e2 * (node.process().cpu() - before).div_duration_f64(IDLE),
            );
        }
        beside_backlogs(&scratch, &sources, arguments.backlog_bytes(), figures);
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

fn commit_all(sources: &[Arc<ScriptedSource>]) {
    sources.iter().for_each(|source| source.write(1));
    assert!(
        sources
            .iter()
            .all(|source| source.is_acknowledged(seconds(120)))
    );
}

fn beside_backlogs(
    scratch: &Scratch,
    sources: &[Arc<ScriptedSource>],
    bytes: u64,
    figures: &mut Results,
) {
    let (busy, quiet) = (&sources[..BACKLOGS], &sources[BACKLOGS]);
    let commit = |_| {
        sleep(Duration::from_millis(10));
        quiet.commit().as_secs_f64() * 1e3
    };
    // A plain synced write shows whether the disk is the limit.
    let file = File::create(scratch.path().join("probe")).expect("a file");
    let sync = |_| {
        sleep(Duration::from_millis(10));
        let start = Instant::now();
        file.write_all_at(&[1; 4096], 0)
            .and_then(|()| file.sync_data())
            .expect("written");
        start.elapsed().as_secs_f64() * 1e3
    };
    figures.add("streams_sync_alone_ms", "ms", median((0..100).map(sync)));
    let alone = median((0..200).map(commit));
    let start = Instant::now();
    busy.iter()
        .for_each(|source| source.write(bytes / 4096 / BACKLOGS as u64));
    let is_done = |source: &Arc<ScriptedSource>| source.is_acknowledged(Duration::ZERO);
    let while_busy = || (0..).take_while(|_| !busy.iter().any(is_done));
    let (beside, sync_beside) = thread::scope(|scope| {
        let syncs = scope.spawn(|| median(while_busy().map(sync)));
        (
            median(while_busy().map(commit)),
            syncs.join().expect("the disk works"),
        )
    });
    figures.add("streams_sync_beside_backlogs_ms", "ms", sync_beside);
    commit_all(busy);
    figures.add(
        "streams_backlogs_mb_s",
        "MB/s",
        rate(bytes, start.elapsed()),
    );
    figures.add("streams_commit_alone_ms", "ms", alone);
    figures.add("streams_commit_beside_backlogs_ms", "ms", beside);
    figures.add("streams_commit_ratio", "x", beside / alone);
}
