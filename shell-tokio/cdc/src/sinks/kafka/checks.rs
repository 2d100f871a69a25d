//! Checks the connection, ACLs and topics that a sink needs now or later. It creates and writes nothing.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kingbus_api::doctor::{Diagnosis, Verdict};
use kingbus_sink::needs::{Needs, TopicNeed};
use kingbus_sink::worker::FenceError;
use kingbus_sink::{Guarantee, Properties};
use rdkafka::error::RDKafkaErrorCode as Code;

use super::client::{Connector, Producer, REQUEST_TIMEOUT};
use super::error::Error;
use super::native::Resource;
use super::topics::Topic;

/// No further topic is checked after this time, so that the client does not give up.
const TIME_MAX: Duration = Duration::from_secs(12);

pub(super) fn run(connector: &Arc<Connector>, needs: &Needs) -> Vec<Diagnosis> {
    let started = Instant::now();
    let producer = match connect(connector, None) {
        Ok(producer) => producer,
        Err(error) => {
            return vec![diagnosis(
                "connection",
                (Verdict::Failed, error.to_string()),
            )];
        }
    };
    let mut all = vec![
        diagnosis(
            "connection",
            (Verdict::Ok, "A broker accepts the connection".to_owned()),
        ),
        diagnosis("transactions", transactions(connector, needs)),
    ];
    let broker = producer.native().controller(REQUEST_TIMEOUT);
    // The privilege to read configurations is optional.
    let defaults = broker.and_then(|id| {
        producer
            .native()
            .describe_config(Resource::Broker(id), REQUEST_TIMEOUT)
            .ok()
    });
    for (checked, need) in needs.topics.iter().enumerate() {
        if started.elapsed() > TIME_MAX {
            let text = format!(
                "There was no time to check {} more topics",
                needs.topics.len() - checked
            );
            all.push(diagnosis("topic", (Verdict::Skipped, text)));
            break;
        }
        let result = match topic(&producer, need, defaults.as_ref()) {
            Ok(_) if need.is_example => continue,
            Ok(result) => result,
            Err(error) if need.is_example => (
                Verdict::Warning,
                format!("A new table would stall the sink: {error}"),
            ),
            Err(error) => (Verdict::Failed, error.to_string()),
        };
        all.push(diagnosis("topic", result));
    }
    all
}

fn connect(connector: &Arc<Connector>, transactional_id: Option<&str>) -> Result<Producer, Error> {
    let producer = connector.producer(transactional_id)?;
    producer.connect(REQUEST_TIMEOUT)?;
    Ok(producer)
}

fn transactions(connector: &Arc<Connector>, needs: &Needs) -> (Verdict, String) {
    let verdict = match connector.config.policy.guarantee {
        Guarantee::Unfenced => return (Verdict::Skipped, "Fencing is turned off".to_owned()),
        Guarantee::Fenced => Verdict::Warning,
        Guarantee::ExactlyOnce => Verdict::Failed,
    };
    let id = &connector.transactional_id;
    // The sink's own ID would fence it.
    let result = connect(connector, Some(&format!("{id}-test")))
        .map_err(|error| FenceError::Failed(error.to_string()))
        .and_then(|producer| producer.init_transactions(REQUEST_TIMEOUT));
    match result {
        Ok(()) => (
            Verdict::Ok,
            format!("Transactions are allowed. The transactional ID is {id}"),
        ),
        Err(FenceError::Denied(text)) if needs.has_fenced => (
            Verdict::Skipped,
            format!("The sink has fenced, but another ID is denied: {text}"),
        ),
        Err(
            FenceError::Denied(text) | FenceError::NoCoordinator(text) | FenceError::Failed(text),
        ) => (
            verdict,
            format!("The sink cannot fence earlier producers: {text}"),
        ),
    }
}

fn topic(
    producer: &Producer,
    need: &TopicNeed,
    defaults: Option<&Properties>,
) -> Result<(Verdict, String), Error> {
    let config = &producer.connector().config;
    let name = &need.name;
    let topic = Topic {
        producer,
        name,
        role: need.role,
    };
    let (state, settings) = if topic.exists()? {
        let settings = producer
            .native()
            .describe_config(Resource::Topic(name), REQUEST_TIMEOUT);
        ("may be written", settings.unwrap_or_default())
    } else if config.creates_topic(need.role) {
        topic.create(true)?;
        ("will be created", need.initial_settings(config))
    } else {
        let setting = |key: &str| defaults?.get(key).cloned();
        let creates = setting("auto.create.topics.enable");
        if creates.as_deref() == Some("false") {
            return Err(topic.explain(Code::UnknownTopicOrPartition.into()));
        }
        topic.create(true)?;
        if creates.is_none() {
            let text = format!(
                "topic {name} is missing. Unless the broker creates it, set --create-topics"
            );
            return Ok((Verdict::Warning, text));
        }
        let inherited = [
            ("cleanup.policy", "log.cleanup.policy"),
            ("max.message.bytes", "message.max.bytes"),
        ];
        let inherited = inherited
            .into_iter()
            .filter_map(|(key, default)| Some((key.to_owned(), setting(default)?)));
        ("will be created by the broker", inherited.collect())
    };
    Ok(need
        .judge(&settings, config)
        .unwrap_or_else(|| (Verdict::Ok, format!("topic {name} {state}"))))
}

fn diagnosis(check: &str, (verdict, text): (Verdict, String)) -> Diagnosis {
    Diagnosis {
        subject: "kafka".to_owned(),
        check: check.to_owned(),
        verdict,
        text,
        fix: None,
    }
}
