//! Runs the same producers against Apache Kafka and the simulator's broker, and compares every result.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use kingbus_harness::kafka::{self, Broker};
use kingbus_harness::wait;
use kingbus_sim::models::broker::Broker as Model;
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};
use rdkafka::{ClientConfig, ClientContext};

/// Each step is a producer and what it does. Transactions time out only where a script says so.
const SCRIPTS: [&str; 7] = [
    "a:init a:produce a:produce a:commit a:produce a:commit",
    "a:init b:init a:produce b:produce b:commit",
    "a:init a:produce b:init a:produce b:produce b:commit",
    "a:init a:produce b:init b:produce a:commit b:commit",
    "a:init a:produce a:commit a:produce b:init c:init b:produce c:produce c:commit",
    "a:init a:produce a:time-out a:commit",
    "a:init a:produce a:time-out a:produce",
];

#[derive(Default)]
struct LastDelivery(AtomicBool);

impl ClientContext for LastDelivery {}

impl ProducerContext for LastDelivery {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        self.0.store(result.is_ok(), Ordering::Relaxed);
    }
}

fn producer(broker: &Broker, properties: &[(&str, &str)]) -> BaseProducer<LastDelivery> {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", broker.direct());
    for (key, value) in properties {
        config.set(*key, *value);
    }
    config
        .create_with_context(LastDelivery::default())
        .expect("a producer")
}

fn produce(producer: &BaseProducer<LastDelivery>, topic: &str, value: &str) -> bool {
    producer
        .send(BaseRecord::<(), _>::to(topic).payload(value))
        .expect("queued");
    producer.flush(wait::timeout()).expect("a result");
    producer.context().0.load(Ordering::Relaxed)
}

/// Waits until no transaction is open, and returns the committed values.
fn settle(broker: &Broker, topic: &str, label: &str) -> Vec<u64> {
    assert!(produce(
        &producer(broker, &[]),
        topic,
        &format!("{label:?}")
    ));
    let records = wait::until("the transaction has ended", || {
        Some(broker.records(topic)).filter(|all| all.iter().any(|record| record["value"] == label))
    });
    records
        .iter()
        .filter_map(|record| record["value"].as_u64())
        .collect()
}

fn compare(broker: &Broker, script: &str) {
    let topic = kafka::unique("conformance");
    broker.create_topic(&topic, 1, &[]);
    let timeout_ms = if script.contains("time-out") {
        "10000"
    } else {
        "600000"
    };
    let mut model = Model::default();
    let mut producers = BTreeMap::new();
    let mut committed = Vec::new();
    for (value, step) in (0..).zip(script.split(' ')) {
        let (name, action) = step.split_once(':').expect("a step");
        let (real, epoch) = producers.entry(name).or_insert_with(|| {
            let properties = [
                ("transactional.id", &*topic),
                ("transaction.timeout.ms", timeout_ms),
            ];
            (producer(broker, &properties), model.init())
        });
        let [is_real_ok, is_model_ok] = match action {
            "init" => [real.init_transactions(wait::timeout()).is_ok(), true],
            "produce" => [
                produce(real, &topic, &value.to_string()),
                model.produce(*epoch, value).is_ok(),
            ],
            "commit" => [
                real.commit_transaction(wait::timeout()).is_ok(),
                model
                    .commit(*epoch)
                    .map(|values| committed.extend(values))
                    .is_ok(),
            ],
            _ => {
                model.time_out();
                [settle(broker, &topic, action) == committed, true]
            }
        };
        assert_eq!(is_real_ok, is_model_ok, "step {value} of {script}");
        if is_real_ok && matches!(action, "init" | "commit") {
            real.begin_transaction().expect("it is ready");
        }
    }
    assert_eq!(settle(broker, &topic, "end"), committed, "{script}");
}

#[test]
fn model_fences_commits_and_times_out_as_apache_kafka_does() {
    let broker = Broker::shared();
    for script in SCRIPTS {
        compare(&broker, script);
    }
}
