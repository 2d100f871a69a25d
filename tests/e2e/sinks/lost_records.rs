//! Tests that a sink notices when Apache Kafka loses records that it has acknowledged.

use std::thread::sleep;
use std::time::Duration;

use kingbus_harness::kafka::Broker;

use super::{run, stage_with_table, values_through, wait_delivered, words};

#[test]
fn slow_lost_records_are_noticed_although_others_have_their_offsets() {
    let stage = stage_with_table("kafka-refilled");
    let mut broker = Broker::start(&stage.scratch, &[]);
    let options = format!("--kafka {} --topic shared --tables d.t", broker.address());
    let write = |broker: &Broker, sink: &str, rows: &str, last: &str| {
        stage.run(&[&format!("INSERT INTO d.t VALUES {rows}")]);
        values_through(broker, "shared", last);
        wait_delivered(stage.node(), sink);
    };
    run(&stage, &format!("sinks add copy {options}"));
    write(&broker, "copy", "(1, 'kept')", "kept");
    broker.save_disk(0);

    // Neither a new epoch nor a restart of the broker is a loss.
    run(&stage, "sinks pause copy");
    broker.restart(0);
    run(&stage, "sinks resume copy");
    write(&broker, "copy", "(2, 'lost')", "lost");
    sleep(Duration::from_secs(5));
    assert!(!stage.node().log().contains("has lost records"));

    run(&stage, "sinks pause copy");
    broker.restore_disk(0);
    run(&stage, &format!("sinks add other {options}"));
    write(
        &broker,
        "other",
        "(3, 'a'), (4, 'b'), (5, 'c'), (6, 'd')",
        "d",
    );
    run(&stage, "sinks resume copy");
    let node = stage.node();
    node.wait_output(&words("sinks show copy"), "has lost records");
    assert!(node.log().contains("has lost records"));
}
