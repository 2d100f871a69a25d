//! Benchmarks the latency that TLS adds to a commit through three nodes. The same nodes and source
//! alternate between encrypted and unencrypted. The rounds are many and short, because the speed of
//! a shared machine varies by more than the effect being measured.

use kingbus_harness::load;
use kingbus_harness::mysqld::{REPL, Server};
use kingbus_harness::scratch::Scratch;
use serde_json::json;

use super::compare::{VersionCluster, clusters};
use super::fanout::{ConnectMode, PLAIN, TLS};
use super::results::Results;
use super::{Arguments, latency};

/// Number of rounds per mode.
const ROUNDS: usize = 30;
/// Duration of one round.
const LOAD_SECONDS: u64 = 2;
/// The name used in results, the TLS mode of the source connection, and how the reader connects to
/// a node.
const CONNECT_MODES: [(&str, &str, ConnectMode); 3] = [
    ("200", "disabled", PLAIN),
    ("200_source_tls", "required", PLAIN),
    ("200_tls", "required", TLS),
];

/// Measures the time from sending a commit until a reader has it in each mode, and what the
/// encrypted modes add to the median. The reader that connects directly to the source never uses
/// TLS.
pub(crate) fn encryption(arguments: &Arguments, figures: &mut Results) {
    println!("encrypted and not in turn: from a commit's sending until a reader has it");
    let scratch = Scratch::new("encryption");
    let source = Server::start(&scratch, "source", &latency::SYNCS);
    load::prepare(&source);
    // Without TLS, the source accepts only a password that it has cached.
    source.cache_password();
    let mut all = clusters(arguments, 3);
    let (mut round, mut order) = (0, [0, 1, 2]);
    for _ in 0..if arguments.quick { 1 } else { ROUNDS } {
        for VersionCluster {
            program, cluster, ..
        } in &all
        {
            let mut medians = [0.0; CONNECT_MODES.len()];
            for at in order {
                let (name, mode, way) = CONNECT_MODES[at];
                cluster.put_source(&json!({
                    "host": "127.0.0.1", "port": source.port(), "user": REPL, "password": REPL,
                    "start": "earliest", "ssl_mode": mode,
                }));
                let status = cluster.wait_source("streaming");
                assert_eq!(status["source"]["encrypted"], mode == "required");
                let load = latency::first_load(LOAD_SECONDS, &mut round, way);
                let measured = latency::through_nodes(cluster, &source, load, 0);
                let [direct, ours] = measured.medians();
                for (which, ms) in [("direct", direct), ("3_nodes", ours)] {
                    let name = format!("{program}latency_{which}_{name}_ms");
                    figures.add_one_of_many(&name, "ms", ms);
                }
                medians[at] = ours;
                cluster.admin("DELETE", "/source", "").expect("an answer");
            }
            for ((name, ..), median) in CONNECT_MODES.iter().zip(medians).skip(1) {
                let name = format!("{program}latency_more_{name}_ms");
                figures.add_one_of_many(&name, "ms", median - medians[0]);
            }
        }
        all.rotate_left(1);
        order.rotate_left(1);
    }
}
