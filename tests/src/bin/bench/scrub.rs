//! What the scrub costs commits, drains and readers: the same nodes with it and without, in turn.

use std::collections::BTreeMap;
use std::fs;
use std::time::Instant;

use kingbus_core::node::config::SCRUB_S_DEFAULT;
use kingbus_tests::dump::Dump;
use kingbus_tests::kingbus::{Cluster, Node};
use kingbus_tests::mysqld::Server;
use kingbus_tests::scratch::Scratch;
use kingbus_tests::wait::{self, seconds};

use super::fanout::PLAIN;
use super::figures::{Figures, rate};
use super::{Arguments, latency};

/// Each node scrubs as fast as it does by default with so much binlog.
const LOG_BYTES: u64 = 1 << 40;

pub fn cost(arguments: &Arguments, figures: &mut Figures) {
    println!("with the scrub and without, in turn");
    let (scratch, bytes) = (Scratch::new("scrub-cost"), arguments.backlog_bytes());
    let (source, transactions) = latency::source(&scratch, bytes);
    let mut cluster = Cluster::start(&scratch, 3);
    cluster.follow(source.port(), "earliest");
    cluster.wait_executed(&source.executed(), seconds(600));
    // A node begins its scrub late, unless it is in a hurry.
    cluster
        .nodes
        .iter_mut()
        .for_each(|node| scrub_within(node, 1));
    for node in &cluster.nodes {
        wait::until("a pass has ended", seconds(600), || {
            (passes(node) > 0).then_some(())
        });
    }
    let mut ways = [("scrubbing: ", Some(LOG_BYTES)), ("resting: ", None)];
    let (mut round, mut pass_bytes) = (0, BTreeMap::new());
    for _ in 0..if arguments.quick { 1 } else { arguments.rounds } {
        for (way, log_bytes) in ways {
            for node in &mut cluster.nodes {
                // The drains let the log grow, and a pass keeps the rate for the log that it began with.
                let pass = pass_bytes.entry((node.id, passes(node)));
                let bytes = *pass.or_insert_with(|| source.binlog_bytes());
                scrub_within(node, SCRUB_S_DEFAULT * bytes / log_bytes.unwrap_or(bytes));
            }
            let mut load = || latency::first_load(1, &mut round, PLAIN);
            for (rate, load) in [(200, load()), (2000, load().busy())] {
                let [_, ms] = latency::through_nodes(&cluster, &source, load, 0).medians();
                figures.add_one_of_many(&format!("{way}latency_{rate}_ms"), "ms", ms);
            }
            let began = Instant::now();
            for node in &cluster.nodes {
                Dump::start(node.port(), 1, "").read_transactions(transactions);
            }
            figures.add_one_of_many(
                &format!("{way}reader_mbs"),
                "MB/s",
                rate(3 * bytes, began.elapsed()),
            );
            figures.add_one_of_many(&format!("{way}drain_mbs"), "MB/s", drain(&cluster, &source));
        }
        ways.reverse();
    }
    figures.print_pairs("scrubbing: ", "resting: ");
}

/// How fast the nodes take in what the source wrote during a pause.
fn drain(cluster: &Cluster, source: &Server) -> f64 {
    let (leader, before) = (&cluster.nodes[cluster.leader()], source.binlog_bytes());
    assert!(leader.command(&["source", "pause"], None).1);
    source.run(&["UPDATE load_.backlog SET n = -1 - n WHERE n BETWEEN -16 AND 15"]);
    let (executed, began) = (source.executed(), Instant::now());
    assert!(leader.command(&["source", "resume"], None).1);
    cluster.wait_executed(&executed, seconds(60));
    let took = began.elapsed();
    rate(source.binlog_bytes() - before, took)
}

fn passes(node: &Node) -> u64 {
    wait::until("it answers", seconds(10), || {
        node.status()?["disk"]["scrub"]["passes"].as_u64()
    })
}

fn scrub_within(node: &mut Node, within_s: u64) {
    let config = fs::read_to_string(node.config()).expect("it was written");
    let rest = &config[config.find("data =").expect("it begins so")..];
    fs::write(
        node.config(),
        format!("scrub_within = \"{within_s}s\"\n{rest}"),
    )
    .expect("written");
    node.process().hang_up();
}
