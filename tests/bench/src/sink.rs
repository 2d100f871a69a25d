//! Benchmarks a Kafka sink against Debezium in Kafka Connect, with the same source and broker.

use std::thread;
use std::time::{Duration, Instant};

use kingbus_harness::cdc::Stage;
use kingbus_harness::connect::Connect;
use kingbus_harness::failover::median;
use kingbus_harness::kafka::registry::FakeRegistry;
use kingbus_harness::kafka::{self, Broker};
use kingbus_harness::process::Process;
use kingbus_harness::proxy::Proxy;
use kingbus_harness::{ports, wait};
use mysql::prelude::Queryable;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};

use super::cdc::{MIB, scaled, start};
use super::results::Results;
use super::{Arguments, changes};

/// The prefix of each variant's figures, its option, and its round trip in milliseconds.
const VARIANTS: [(&str, &str, u64); 6] = [
    ("sink", "--fencing=true", 0),
    ("sink_20_ms", "--fencing=true", 20),
    ("sink_exactly_once", "--delivery=exactly-once", 0),
    ("sink_unfenced", "--fencing=false", 0),
    ("sink_compatible", "--debezium-compatible", 0),
    ("sink_avro", AVRO, 0),
];
const AVRO: &str = "--format=avro";
const PROBE: &str = "INSERT INTO probe.t VALUES ()";

pub(crate) fn run(arguments: &Arguments, figures: &mut Results) {
    let mut stage = start("sink");
    let port = ports::free();
    let proxy = Proxy::start(port);
    let broker = Broker::behind_proxy(
        &stage.scratch,
        port,
        proxy.port(),
        &["broker.session.timeout.ms=60000"],
    );
    stage.run(&[
        "CREATE DATABASE probe",
        "CREATE TABLE probe.t (id SERIAL PRIMARY KEY)",
    ]);
    let registry = FakeRegistry::start(&stage.scratch);
    let avro = registry.options();
    let rows = fill_and_run_debezium(&stage, &broker, scaled(arguments, 1_000_000), figures);
    for _ in 0..arguments.runs() {
        for (variant, option, round_trip_ms) in VARIANTS {
            // A new process has no memory left over from the previous sink.
            stage.cluster.nodes[0].stop();
            stage.cluster.nodes[0].start();
            stage.catch_up();
            proxy.set_delay(Duration::from_millis(round_trip_ms) / 2);
            let option = if option == AVRO { &avro } else { option };
            drain(&mut stage, &broker, (variant, option), rows, figures);
        }
    }
    for (variant, option, _) in [VARIANTS[0], VARIANTS[3]] {
        figures.add(
            &format!("{variant}_latency_ms"),
            "ms",
            latency_ms(&stage, &broker, option),
        );
    }
}

/// Writes a backlog that ends with a probe, and returns its rows. Debezium is frozen meanwhile, so that its
/// startup is not measured.
fn fill_and_run_debezium(
    stage: &Stage,
    broker: &Broker,
    rows: usize,
    figures: &mut Results,
) -> f64 {
    let probes = prepare_topics(broker, "debezium");
    stage.source.run(&["SET GLOBAL net_write_timeout = 3600"]);
    let properties = ["connect.keep.alive=false", "producer.compression.type=lz4"];
    let connect = Connect::start(
        &stage.scratch,
        &stage.source,
        &broker.address(),
        "debezium",
        &properties,
    );
    connect.wait_streaming(&stage.source);
    connect.process().freeze();
    let rows = changes::fill(&stage.source, rows) as f64;
    stage.run(&[PROBE]);
    connect.process().thaw();
    measure("sink_debezium", connect.process(), &probes, rows, figures);
    rows
}

fn drain(
    stage: &mut Stage,
    broker: &Broker,
    (variant, option): (&str, &str),
    rows: f64,
    figures: &mut Results,
) {
    let name = kafka::unique("backlog");
    let probes = prepare_topics(broker, &name);
    let idle = stage.cluster.nodes[0].process().resident_bytes();
    let add = format!("sinks add {name} --kafka {} {option}", broker.address());
    stage
        .node()
        .succeeds(&Vec::from_iter(add.split_whitespace()));
    stage
        .node()
        .succeeds(&["sinks", "reset", &name, "--after=earliest", "--yes"]);
    let node = stage.cluster.nodes[0].process();
    measure(variant, node, &probes, rows, figures);
    figures.add(
        &format!("{variant}_added_mib"),
        "MiB",
        (node.resident_bytes_peak() - idle) as f64 / MIB,
    );
    stage.node().succeeds(&["sinks", "remove", &name]);
}

fn measure(
    variant: &str,
    process: &Process,
    probes: &BaseConsumer,
    rows: f64,
    figures: &mut Results,
) {
    let started = Instant::now();
    let cpu_before = process.cpu();
    await_probe(probes);
    let cpu = process.cpu() - cpu_before;
    figures.add(
        &format!("{variant}_rows_per_s"),
        "1/s",
        rows / started.elapsed().as_secs_f64(),
    );
    figures.add(
        &format!("{variant}_rows_per_cpu_s"),
        "1/s",
        rows / cpu.as_secs_f64(),
    );
}

/// Returns the median time from a commit to a `read_committed` consumer, at 200 commits per second.
fn latency_ms(stage: &Stage, broker: &Broker, option: &str) -> f64 {
    const COMMITS: u64 = 2_000;
    let name = kafka::unique("live");
    let probes = prepare_topics(broker, &name);
    stage
        .node()
        .succeeds(&["sinks", "add", &name, "--kafka", &broker.direct(), option]);
    stage.run(&[PROBE]);
    await_probe(&probes);
    let mut source = stage.source.connect();
    let started = Instant::now();
    let writer = thread::spawn(move || {
        Vec::from_iter((0..COMMITS).map(|nth| {
            thread::sleep(Duration::from_millis(5 * nth).saturating_sub(started.elapsed()));
            source.query_drop(PROBE).expect("a commit");
            Instant::now()
        }))
    });
    let arrivals = Vec::from_iter((0..COMMITS).map(|_| await_probe(&probes)));
    stage.node().succeeds(&["sinks", "remove", &name]);
    let pairs = arrivals
        .into_iter()
        .zip(writer.join().expect("commit times"));
    median(pairs.map(|(arrival, commit)| (arrival - commit).as_secs_f64() * 1e3))
}

/// Creates the topics with this prefix, and returns a consumer of the probes.
fn prepare_topics(broker: &Broker, prefix: &str) -> BaseConsumer {
    let probes = format!("{prefix}.probe.t");
    let tables = (0..changes::TABLES).map(|nth| format!("{prefix}.shop.t{nth}"));
    for topic in tables.chain([prefix.to_owned(), probes.clone()]) {
        broker.create_topic(&topic, 1, &[]);
    }
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", broker.direct())
        .set("group.id", "bench")
        .set("enable.auto.commit", "false")
        .set("isolation.level", "read_committed")
        .create()
        .expect("a consumer");
    let mut partition = TopicPartitionList::new();
    partition
        .add_partition_offset(&probes, 0, Offset::Offset(0))
        .expect("a valid offset");
    consumer.assign(&partition).expect("assigned");
    consumer
}

fn await_probe(probes: &BaseConsumer) -> Instant {
    probes
        .poll(wait::seconds(900))
        .expect("a probe in time")
        .expect("a record");
    Instant::now()
}
