//! Measures the repair of 10 rows of a large table, in a Kafka topic, and how it delays another table.

use std::thread;
use std::time::{Duration, Instant};

use kingbus_harness::cdc::Stage;
use kingbus_harness::kafka::{self, Broker};
use kingbus_harness::wait;
use mysql::prelude::Queryable as _;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::{ClientConfig, Message as _, Offset, TopicPartitionList};

use super::Arguments;
use super::cdc::{MIB, fill, get, scaled, start};
use super::changes::{COLUMNS, ROW};
use super::results::Results;

pub(crate) fn run(arguments: &Arguments, figures: &mut Results) {
    let mut stage = start("repair");
    fill(&stage, COLUMNS, ROW, scaled(arguments, 1_000_000));
    let broker = Broker::start(&stage.scratch, &[]);
    let name = kafka::unique("repair");
    let topic = format!("{name}.shop.t");
    let probes = format!("{name}.shop.u");
    stage.run(&["CREATE TABLE shop.u (id SERIAL PRIMARY KEY)"]);
    broker.create_topic(&topic, 1, &[]);
    broker.create_topic(&probes, 1, &[]);
    let add = [
        "sinks",
        "add",
        &name,
        "--kafka",
        &broker.address(),
        "--ddl=false",
        "--snapshot",
    ];
    stage.node().succeeds(&add);
    wait_live(&stage, &name);
    for _ in 0..arguments.runs() {
        // A new process has no memory left over from the snapshot.
        stage.cluster.nodes[0].stop();
        stage.cluster.nodes[0].start();
        stage.catch_up();
        stage.source.run(&[
            "SET sql_log_bin = 0",
            "DELETE FROM shop.t ORDER BY id DESC LIMIT 5",
            "UPDATE shop.t SET customer = customer + 1 LIMIT 5",
        ]);
        let consumer = consume_from_end(&broker, &topic);
        let probes = consume_from_end(&broker, &probes);
        let mut source = stage.source.connect();
        let mut probe = || {
            source
                .query_drop("INSERT INTO shop.u VALUES ()")
                .expect("a commit");
            let committed = Instant::now();
            probes
                .poll(wait::timeout())
                .expect("a probe in time")
                .expect("a record");
            committed.elapsed()
        };
        probe();
        let idle = stage.cluster.nodes[0].process().resident_bytes();
        let started = Instant::now();
        stage
            .node()
            .succeeds(&["sinks", "repair", &name, "--tables", "shop.t"]);
        let mut delay = Duration::ZERO;
        while !is_live(&stage, &name) {
            delay = delay.max(probe());
            thread::sleep(Duration::from_millis(100));
        }
        figures.add("sink_repair_s", "s", started.elapsed().as_secs_f64());
        figures.add("sink_repair_delay_ms", "ms", delay.as_secs_f64() * 1e3);
        let peak = stage.cluster.nodes[0].process().resident_bytes_peak();
        figures.add("sink_repair_added_mib", "MiB", (peak - idle) as f64 / MIB);
        let records = std::iter::from_fn(|| consumer.poll(wait::seconds(2)));
        let rows = records.filter(|record| record.as_ref().expect("a record").payload().is_some());
        figures.add("sink_repair_rows_sent", "rows", rows.count() as f64);
    }
}

fn wait_live(stage: &Stage, sink: &str) {
    wait::until("the table is live", || {
        thread::sleep(wait::seconds(1) / 4);
        is_live(stage, sink).then_some(())
    });
}

fn is_live(stage: &Stage, sink: &str) -> bool {
    get(stage, &format!("/v1/sinks/{sink}"))["tables"][0]["state"] == "live"
}

fn consume_from_end(broker: &Broker, topic: &str) -> BaseConsumer {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", broker.direct())
        .set("group.id", "bench")
        .set("enable.auto.commit", "false")
        .create()
        .expect("a consumer");
    let (_, end) = consumer
        .fetch_watermarks(topic, 0, wait::timeout())
        .expect("offsets");
    let mut partition = TopicPartitionList::new();
    partition
        .add_partition_offset(topic, 0, Offset::Offset(end))
        .expect("a valid offset");
    consumer.assign(&partition).expect("assigned");
    consumer
}
