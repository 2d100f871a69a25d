//! Turns the rows that are inserted into a transactional outbox into events, as Debezium's event router does.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kingbus_cdc::ColumnValue;
use kingbus_cdc::event::Change;
use kingbus_cdc::routing::{TOPIC_BYTES_MAX, is_legal_in_topic};
use kingbus_log::state::delivery::{Delivery, TOPICS_MAX};
use kingbus_schema::Name;

use crate::topic_watch::fingerprint;
use crate::{Config, Outbox, Partition, Record, RecordKind, Route};

/// Rows choose the topics, so a bug in an application must not create them without end.
const OUTBOX_TOPICS_MAX: usize = TOPICS_MAX;

#[derive(Debug, Default)]
pub(crate) struct EventRouter {
    /// By topic.
    routes: BTreeMap<String, Arc<Route>>,
}

impl EventRouter {
    /// Returns the event of an insert. Its route has a rejection if the row is not valid.
    pub(crate) fn record(&mut self, change: Change, config: &Config, stored: &Delivery) -> Record {
        let outbox = config.outbox.as_ref().expect("it is an outbox");
        let values = ColumnValue::parse(change.value);
        let route = topic(outbox, &values)
            .and_then(|topic| self.route(topic, &change.table, config, stored));
        let route = route.unwrap_or_else(|text| {
            Arc::new(Route {
                rejection: Some(text),
                ..new_route(String::new(), &change.table)
            })
        });
        let headers = outbox.headers.iter().zip(&values[2..]);
        let headers =
            headers.filter_map(|(name, value)| Some((name.clone().into(), present(value)?)));
        Record {
            route,
            kind: RecordKind::Upsert,
            scn: change.scn,
            id: format!("{}/{}", change.scn, change.line),
            key: present(&values[0]).unwrap_or_default(),
            value: present(&values[1]).unwrap_or_default(),
            avro_schema: None,
            headers: Some(headers.collect()),
        }
    }

    fn route(
        &mut self,
        topic: String,
        table: &Arc<Name>,
        config: &Config,
        stored: &Delivery,
    ) -> Result<Arc<Route>, String> {
        let known = self.routes.get(&topic);
        if let Some(route) = known.filter(|route| route.table == *table) {
            return Ok(route.clone());
        }
        let topics = config.topics.as_ref().expect("a Kafka sink");
        let is_dead_letters = config.settings.dead_letter_topic.as_ref() == Some(&topic);
        if is_dead_letters || [&topics.position, &topics.status].contains(&&topic) {
            return Err(format!("the sink uses the topic {topic} for other records"));
        }
        let is_stored = |topic: &str| stored.topics.contains_key(&fingerprint(topic));
        if known.is_none() && !is_stored(&topic) {
            let unstored = self.routes.keys().filter(|topic| !is_stored(topic));
            if stored.topics.len() + unstored.count() >= OUTBOX_TOPICS_MAX {
                return Err(format!(
                    "{topic} would be a new topic, but an outbox can have only {OUTBOX_TOPICS_MAX}"
                ));
            }
        }
        let route = Arc::new(new_route(topic.clone(), table));
        self.routes.insert(topic, route.clone());
        Ok(route)
    }
}

/// Also checks that the row has all columns of an event.
fn topic(outbox: &Outbox, values: &[ColumnValue]) -> Result<String, String> {
    let columns = outbox.columns.iter().zip(values);
    if let Some((name, _)) = (columns.clone()).find(|(_, value)| **value == ColumnValue::Missing) {
        return Err(format!("its row has no column {name}"));
    }
    let mut topic = outbox.topic_parts[0].clone();
    let columns = columns.skip(2 + outbox.headers.len());
    for ((name, value), text) in columns.zip(&outbox.topic_parts[1..]) {
        let value = present(value).unwrap_or_default();
        if value.is_empty()
            || !value
                .iter()
                .all(|byte| is_legal_in_topic(char::from(*byte)))
        {
            return Err(format!(
                "its column {name} is empty, or has other characters than the letters, digits, dots, dashes \
                 and underscores of a topic"
            ));
        }
        topic += &String::from_utf8_lossy(&value);
        topic += text;
    }
    if topic.len() > TOPIC_BYTES_MAX {
        return Err(format!(
            "its topic would have more than {TOPIC_BYTES_MAX} characters"
        ));
    }
    Ok(topic)
}

fn present(value: &ColumnValue) -> Option<Bytes> {
    match value {
        ColumnValue::Present(bytes) => Some(bytes.clone()),
        ColumnValue::Missing | ColumnValue::Null => None,
    }
}

fn new_route(topic: String, table: &Arc<Name>) -> Route {
    Route {
        topic,
        table: table.clone(),
        partition: Partition::ByKey,
        is_dead_letter: false,
        rejection: None,
    }
}

#[test]
fn rows_cannot_create_topics_without_end() {
    let settings = r#"{"kafka":"k","tables":"d.t","outbox":true}"#;
    let config = Config::new("s", serde_json::from_str(settings).expect("JSON")).expect("valid");
    let mut stored = Delivery::default();
    stored.topics.insert(fingerprint("old"), 0);
    let mut router = EventRouter::default();
    let mut accepts = |topic: &str| {
        router
            .route(topic.to_owned(), &Arc::default(), &config, &stored)
            .is_ok()
    };
    assert!(!accepts("s-kingbus-position"));
    assert!((1..OUTBOX_TOPICS_MAX).all(|number| accepts(&format!("t{number}"))));
    assert!(!accepts("new") && accepts("t1") && accepts("old"));
}
