//! Benchmarks a single reader with protocol compression, against a node and against the source.

use kingbus_harness::backlog::{self, Size};
use kingbus_harness::dump::Dump;
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::scratch::Scratch;
use kingbus_protocol::compression::{Method, ZSTD_LEVEL_DEFAULT};

use super::Arguments;
use super::fanout::take;
use super::results::Results;

/// The reader's server id.
const SERVER_ID: u32 = 940_000;

/// Measures each algorithm at the level that MySQL clients request by default.
pub(crate) fn compressed(arguments: &Arguments, figures: &mut Results, size: Size) {
    println!("compressed dumps of {} transactions", size.name());
    let backlog = backlog::source(size, arguments.backlog_bytes());
    let scratch = Scratch::new("compressed");
    let mut cluster = Cluster::start(&scratch, 1);
    cluster.follow(backlog.source.port(), "earliest");
    cluster.wait_executed(&backlog.source.executed());
    let level = ZSTD_LEVEL_DEFAULT;
    for _ in 0..arguments.runs() {
        for (algorithm, method) in [("zlib", Method::Zlib), ("zstd", Method::Zstd { level })] {
            let (ours, theirs) = (cluster.nodes[0].port(), backlog.source.port());
            let (node, source) = (cluster.nodes[0].process(), backlog.source.process());
            for (of, port, server) in [("", ours, &*node), ("mysql_", theirs, source)] {
                let dump = Dump::start_compressed(port, SERVER_ID, "", method);
                let reading = take(vec![dump], &backlog, backlog.transactions(), port, server);
                let name = format!("{of}dump_{}_{algorithm}", size.name());
                reading.add(figures, &name);
            }
        }
    }
}
