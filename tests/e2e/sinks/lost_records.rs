//! Tests that a sink notices when Apache Kafka loses records that it has acknowledged.

use std::thread::sleep;
use std::time::Duration;

use kingbus_harness::kafka::{self, Broker, Isolation, Operation, Resource};

use super::brokers::password_option;
use super::{run, stage_with_table, values_through, wait_delivered, words};

#[test]
fn slow_outbox_notices_what_happened_to_a_quiet_topic_while_it_was_stopped() {
    let stage = stage_with_table("outbox-lost");
    let mut broker = Broker::start(&stage.scratch, &[]);
    stage.run(&[
        "CREATE TABLE d.outbox (id SERIAL, aggregatetype TEXT, aggregateid TEXT, payload TEXT)",
    ]);
    let node = stage.node();
    node.wait_output(&["schema"], "d.outbox");
    let options = "--tables d.outbox --outbox --outbox-topic m.{aggregatetype} --create-topics";
    run(
        &stage,
        &format!("sinks add events --kafka {} {options}", broker.address()),
    );
    let write = || {
        stage.run(&["INSERT INTO d.outbox VALUES (NULL, 'order', '7', '{}')"]);
        wait_delivered(node, "events");
    };
    write();
    broker.save_disk(0);
    write();

    run(&stage, "sinks pause events");
    broker.restore_disk(0);
    run(&stage, "sinks resume events");
    node.wait_output(&words("sinks show events"), "has lost records");
    run(&stage, "sinks reset events --after earliest --yes");
    wait_delivered(node, "events");
    run(&stage, "sinks ack events");
    assert_eq!(broker.raw_records("m.order", Isolation::Committed).len(), 3);
    node.wait_output_without(&words("sinks show events"), "live", "stale");

    run(&stage, "sinks pause events");
    broker.delete_topic("m.order");
    run(&stage, "sinks resume events");
    node.wait_output(&words("sinks show events"), "was deleted");
}

#[test]
fn slow_topic_that_the_sink_may_not_read_is_stale_only_after_an_unclean_stop() {
    let mut stage = stage_with_table("kafka-unchecked");
    let broker = Broker::shared();
    let name = kafka::unique("s");
    let topic = format!("{name}.d.t");
    broker.create_topic(&topic, 1, &[]);
    broker.grant(
        "alice",
        Resource::Topic(&format!("{name}.")),
        &[Operation::Write],
    );
    let transactions = format!("kingbus-{name}-");
    broker.grant(
        "alice",
        Resource::TransactionalId(&transactions),
        &[Operation::Write],
    );
    let login = password_option(&stage, kafka::PASSWORD);
    run(
        &stage,
        &format!(
            "sinks add {name} --kafka {} --tables d.t --ddl=false --sasl-mechanism PLAIN \
             --user alice {login}",
            broker.sasl()
        ),
    );
    for (id, value) in [(1, "first"), (2, "second")] {
        run(&stage, &format!("sinks pause {name}"));
        run(&stage, &format!("sinks resume {name}"));
        stage.run(&[&format!("INSERT INTO d.t VALUES ({id}, '{value}')")]);
        values_through(&broker, &topic, value);
        wait_delivered(stage.node(), &name);
    }
    sleep(Duration::from_secs(3));
    assert!(!stage.node().log().contains("cannot check the topic"));

    stage.cluster.nodes[0].kill();
    stage.cluster.nodes[0].start();
    (stage.node()).wait_output(&["sinks", "show", &name], "could not be checked");
}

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

#[test]
fn slow_lost_commit_marker_is_noticed() {
    let stage = stage_with_table("kafka-marker");
    let mut broker = Broker::start(&stage.scratch, &[]);
    let options = format!("--kafka {} --topic quiet --tables d.t", broker.address());
    run(&stage, &format!("sinks add s {options}"));
    stage.run(&["INSERT INTO d.t VALUES (1, 'hidden')"]);
    values_through(&broker, "quiet", "hidden");
    broker.save_disk(0);
    broker.cut_saved_marker(0, "quiet");
    broker.restore_disk(0);
    let node = stage.node();
    node.wait_output(&words("sinks show s"), "has lost records");
    stage.run(&["INSERT INTO d.t VALUES (2, 'later')"]);
    let values = values_through(&broker, "quiet", "later");
    assert!(values.iter().any(|value| value == "hidden"), "{values:?}");
}
