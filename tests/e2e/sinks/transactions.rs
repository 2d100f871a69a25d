//! Tests fencing and exactly-once delivery with Apache Kafka.

use std::collections::BTreeMap;
use std::fs;

use kingbus_harness::cdc::{Churn, Stage};
use kingbus_harness::kafka::{self, Broker, Isolation, Operation, Resource};
use kingbus_harness::mysqld::Version;
use kingbus_harness::replica_set::ReplicaSet;
use kingbus_harness::{debezium, ports, wait};
use serde_json::Value;

use super::relay::{Relay, Trap};
use super::{compacted, remedy, run, stage_with_table, values_through, wait_delivered, words};
use crate::snapshot::{fail_over, replica_set, restart};

fn write(stage: &Stage, value: &str) {
    stage.run(&[&format!(
        "INSERT INTO d.t VALUES (1, '{value}') ON DUPLICATE KEY UPDATE v = '{value}'"
    )]);
}

fn crash(stage: &mut Stage, meanwhile: impl FnOnce()) {
    stage.cluster.nodes[0].kill();
    meanwhile();
    stage.cluster.nodes[0].start();
    stage.cluster.wait_serving();
}

#[test]
fn late_requests_neither_reorder_nor_repeat_nor_lose_a_change() {
    let mut stage = stage_with_table("late-requests");
    let port = ports::free();
    let relay = Relay::start(port);
    let broker = Broker::behind_proxy(&stage.scratch, port, relay.port, &[]);
    let through = |last| values_through(&broker, "s.d.t", last).join(" ");
    run(
        &stage,
        &format!(
            "sinks add s --kafka {} --compression none",
            broker.address()
        ),
    );

    // By default, a dead producer's request is rejected, whatever the consumer's isolation level.
    let request = relay.catch(Trap::Produce("older"), || write(&stage, "older"));
    crash(&mut stage, || {});
    write(&stage, "newer");
    assert_eq!(through("newer"), "older newer");
    relay.deliver(&request);
    assert_eq!(broker.raw_records("s.d.t", Isolation::Uncommitted).len(), 2);

    // A transaction commits after its node has died.
    wait_delivered(stage.node(), "s");
    run(&stage, "sinks set s --delivery exactly-once");
    write(&stage, "a");
    through("a");
    let commit = relay.catch(Trap::Commit, || write(&stage, "b"));
    crash(&mut stage, || relay.deliver(&commit));
    write(&stage, "c");
    assert_eq!(through("c"), "older newer a b c");

    // A repeated commit arrives when the next transaction has everything but its position record.
    let commit = relay.catch(Trap::BrokenCommit, || write(&stage, "d"));
    through("d");
    relay.catch(Trap::Produce("\"commit\""), || write(&stage, "torn"));
    crash(&mut stage, || relay.deliver(&commit));
    write(&stage, "e");
    assert_eq!(through("e"), "older newer a b c d torn e");
}

#[test]
fn refused_first_request_is_repeated_although_the_broker_accepts_the_next() {
    let stage = stage_with_table("refused-first");
    let port = ports::free();
    let relay = Relay::start(port);
    let broker = Broker::behind_proxy(&stage.scratch, port, relay.port, &[]);
    for (topic, options, expected) in [
        ("d.once", "--delivery exactly-once", "a b"),
        ("d.fenced", "--fencing=true", "a b"),
        ("d.unfenced", "--fencing=false", "b a b"),
    ] {
        stage.run(&[&format!("CREATE TABLE {topic} LIKE d.t")]);
        broker.create_topic(topic, 1, &[]);
        let name = &topic[2..];
        run(
            &stage,
            &format!(
                "sinks add {name} --kafka {} --tables {topic} --topic {topic} --ddl=false {options} \
                 --producer-property batch.num.messages=1",
                broker.address()
            ),
        );
        relay.catch(Trap::TooEarly(topic), || {
            stage.run(&[&format!("INSERT INTO {topic} VALUES (1, 'a'), (2, 'b')")]);
        });
        wait_delivered(stage.node(), name);
        assert_eq!(values_through(&broker, topic, "b").join(" "), expected);
    }
}

#[test]
fn lost_position_topic_stops_a_sink_only_if_a_commit_is_in_doubt() {
    let mut stage = stage_with_table("lost-position");
    let broker = Broker::shared();
    let name = kafka::unique("s");
    let positions = format!("{name}-kingbus-position");
    let through = |last| values_through(&broker, &format!("{name}.d.t"), last).join(" ");
    run(
        &stage,
        &format!(
            "sinks add {name} --kafka {} --delivery exactly-once",
            broker.address()
        ),
    );
    write(&stage, "a");
    wait_delivered(stage.node(), &name);
    assert_eq!(
        broker.describe_topic(&positions).expect("created").configs["cleanup.policy"],
        "compact"
    );

    stage
        .node()
        .refuses(&["sinks", "reset", &name, "--snapshot"], "Pause the sink");
    run(&stage, &format!("sinks pause {name}"));
    write(&stage, "b");
    broker.delete_topic(&positions);
    run(&stage, &format!("sinks resume {name}"));
    assert_eq!(through("b"), "a b");
    wait_delivered(stage.node(), &name);

    crash(&mut stage, || broker.delete_topic(&positions));
    write(&stage, "c");
    let error = stage
        .node()
        .wait_output(&words("sinks list"), "cannot tell which changes");
    run(&stage, remedy(&error));
    assert_eq!(through("c"), "a b c");
}

#[test]
fn two_clusters_with_the_same_sink_name_keep_their_own_producer_and_position() {
    let mut stages = ["same-name-1", "same-name-2"].map(stage_with_table);
    let broker = Broker::shared();
    let name = kafka::unique("s");
    let topic = format!("{name}.d.t");
    for stage in &stages {
        run(
            stage,
            &format!(
                "sinks add {name} --kafka {} --delivery exactly-once",
                broker.address()
            ),
        );
    }
    // The second one buries the first one's position record.
    let values = Vec::from_iter((0..30).map(|round| round.to_string()));
    for (round, value) in values.iter().enumerate() {
        if round == 29 {
            crash(&mut stages[0], || {});
        }
        write(&stages[usize::from(![0, 2, 29].contains(&round))], value);
        assert_eq!(values_through(&broker, &topic, value), values[..=round]);
    }
    let records = broker.raw_records(&format!("{name}-kingbus-position"), Isolation::Committed);
    let barriers = records.iter().filter(|record| {
        record
            .key
            .as_ref()
            .is_some_and(|key| key.ends_with(b"/barrier"))
    });
    let mut keys = Vec::from_iter(barriers.map(|record| &record.key));
    keys.sort();
    keys.dedup();
    assert_eq!(keys.len(), 2);
}

#[test]
fn slow_sinks_find_their_topics_while_a_broker_is_down() {
    let mut stage = stage_with_table("dead-controller");
    // Until its session expires, the others still name the dead broker as a controller, at random.
    let mut brokers = Broker::cluster(&stage.scratch, &["broker.session.timeout.ms=20000"]);
    let names = Vec::from_iter((0..10).map(|number| format!("s{number}")));
    for name in &names {
        run(
            &stage,
            &format!(
                "sinks add {name} --kafka {} --topic shared",
                brokers.address()
            ),
        );
    }
    write(&stage, "a");
    for name in &names {
        wait_delivered(stage.node(), name);
    }
    crash(&mut stage, || brokers.kill(2));
    write(&stage, "b");
    for name in &names {
        wait_delivered(stage.node(), name);
    }
}

/// Waits until both sinks have delivered more records.
fn wait_progress(set: &ReplicaSet) {
    let records =
        |status: &Value| [0, 1].map(|sink| status["sinks"][sink]["report"]["records"].as_u64());
    let mut lowest = [Some(u64::MAX); 2];
    wait::until("both sinks deliver", || {
        let now = records(&set.cluster.leader_node().status()?);
        lowest = [0, 1].map(|sink| lowest[sink].min(now[sink]));
        (now[0] > lowest[0] && now[1] > lowest[1]).then_some(())
    });
}

#[test]
fn slow_each_change_arrives_once_through_faults_of_nodes_brokers_and_the_source() {
    let mut set = replica_set("exactly-once", Version::V8_4);
    let mut brokers = Broker::cluster(&set.scratch, &["auto.create.topics.enable=false"]);
    let password = set.scratch.path().join("kafka.password");
    fs::write(&password, kafka::PASSWORD).expect("written");
    brokers.grant(
        "alice",
        Resource::TransactionalId("kingbus-"),
        &[Operation::Write],
    );
    brokers.grant(
        "alice",
        Resource::Topic("once-kingbus-position"),
        &[Operation::Read],
    );
    set.cluster.wait_executed(&set.servers[0].executed());
    let start = set.cluster.leader_node().status().expect("a status")["scn"].to_string();
    let add = |set: &ReplicaSet, brokers: &Broker, name: &str, options: &str| {
        brokers.grant(
            "alice",
            Resource::Topic(name),
            &[Operation::Write, Operation::Create],
        );
        set.follower().succeeds(&words(&format!(
            "sinks add {name} --kafka {} --ssl-ca {} --sasl-mechanism SCRAM-SHA-512 --user alice \
             --password-file {} --tables k.* --create-topics --partitions 3 --after {start} {options}",
            brokers.sasl(),
            brokers.ca().display(),
            password.display(),
        )));
    };
    add(
        &set,
        &brokers,
        "once",
        "--snapshot --snapshot-rate 100 --delivery exactly-once",
    );
    add(&set, &brokers, "fenced", "--snapshot --snapshot-rate 100");
    let churn = Churn::start(vec![set.port(0), set.port(1)]);
    for broker in 0..3 {
        wait_progress(&set);
        brokers.move_leaders("once");
        let leader = set.cluster.leader();
        if broker == 1 {
            brokers.freeze(broker);
            set.cluster.nodes[leader].process().freeze();
            set.cluster.leader_other_than(leader);
            wait_progress(&set);
            brokers.thaw(broker);
            set.cluster.nodes[leader].process().thaw();
        } else {
            brokers.kill(broker);
            wait_progress(&set);
            restart(&mut set, leader);
            brokers.restart(broker);
        }
    }
    fail_over(&mut set);
    wait_progress(&set);
    drop(churn);
    set.cluster.wait_executed(&set.servers[1].executed());
    add(&set, &brokers, "undisturbed", "");
    for name in ["once", "fenced", "undisturbed"] {
        wait_delivered(set.follower(), name);
    }

    let expected = change_ids(&brokers.records("undisturbed.k."));
    assert!(expected.values().map(Vec::len).sum::<usize>() > 500);
    assert_eq!(change_ids(&brokers.records("once.k.")), expected);
    let topics = format!(
        "{} once.k.composite once.k.textual once.k.bytes",
        brokers.direct()
    );
    for records in [
        debezium::java("KafkaRecords.java", &words(&topics)),
        brokers.records("fenced.k."),
    ] {
        assert_eq!(compacted(&records).differences(&set.servers[1]), [""; 0]);
    }

    brokers.create_topic("strict", 1, &["min.insync.replicas=3"]);
    brokers.kill(0);
    add(&set, &brokers, "strict", "--topic strict");
    set.follower()
        .wait_output(&words("sinks show strict"), "min.insync.replicas");
    set.follower()
        .succeeds(&words("sinks set strict --fencing=false"));
    set.follower().wait_output(
        &words("sinks show strict"),
        "error: Broker: Not enough in-sync replicas",
    );
}

/// Returns the IDs of the changes in each partition.
fn change_ids(records: &[Value]) -> BTreeMap<String, Vec<String>> {
    let mut ids = BTreeMap::<_, Vec<_>>::new();
    for record in records.iter().filter(|record| record["value"]["op"] != "r") {
        let (_, table) = record["topic"]
            .as_str()
            .and_then(|topic| topic.split_once('.'))
            .expect("a topic");
        ids.entry(format!("{table} {}", record["partition"]))
            .or_default()
            .push(record["id"].to_string());
    }
    ids
}
