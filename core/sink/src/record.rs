//! Defines the records of a sink, and where they go.

use std::borrow::Cow;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_base::fingerprint::Fingerprint;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::event::ChangeKind;
use kingbus_log::state::delivery::DeliveryChange;
use kingbus_schema::Name;
use serde_json::{Value, json};

use crate::{StaleRules, TopicRole, datum};

/// A dead letter includes a value up to this length.
const DEAD_VALUE_BYTES_MAX: usize = 16 << 10;
/// An error shows this much of a key.
const KEY_CHARS_MAX: usize = 200;

/// A Kafka record, or a line of a webhook's request.
#[derive(Clone, Debug)]
pub struct Record {
    pub route: Arc<Route>,
    pub kind: RecordKind,
    pub scn: Scn,
    /// Only a row that is read again gets a new one.
    pub id: String,
    /// Empty for a table without a key.
    pub key: Bytes,
    /// A JSON object, unless it has an `avro_schema`. Empty for a tombstone.
    pub value: Bytes,
    /// Set if the value is an Avro datum: its Kafka Connect schema, as JSON.
    pub avro_schema: Option<Arc<[u8]>>,
    /// Kafka headers in addition to the ID.
    pub headers: Option<Arc<[Header]>>,
}

pub type Header = (Cow<'static, str>, Bytes);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordKind {
    Upsert,
    /// Also a tombstone, or an update that changes what identifies the row.
    Delete,
    Read,
    /// A delete or tombstone for a row that only the topic has. It is already encoded.
    Leftover,
    Notice,
    Marker,
    /// It is JSON in every format.
    Status,
}

#[derive(Debug)]
pub struct Route {
    /// Empty for a webhook.
    pub topic: String,
    pub table: Arc<Name>,
    pub partition: Partition,
    pub is_dead_letter: bool,
    /// Why an outbox's row makes no valid event. Such a record is never sent.
    pub rejection: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Partition {
    ByKey,
    /// This keeps the DDL topic in order.
    First,
    /// A marker applies to the keys of the partition that it is in.
    Every {
        has_key: bool,
    },
}

impl Record {
    /// Appends its line of a webhook's request.
    pub fn put_line(&self, body: &mut Vec<u8>) {
        for part in [
            br#"{"id":""#,
            self.id.as_bytes(),
            br#"","#,
            &self.value[1..],
            b"\n",
        ] {
            body.extend_from_slice(part);
        }
    }

    /// Says why it must be rejected without being sent to Kafka.
    pub fn objection(&self, bytes_max: usize) -> Option<String> {
        let bytes = self.bytes();
        if bytes > bytes_max {
            return Some(format!(
                "it has {bytes} bytes, but --max-record-size is {bytes_max}"
            ));
        }
        self.route.rejection.clone()
    }

    pub fn bytes(&self) -> usize {
        let headers = self.headers.iter().flat_map(|headers| headers.iter());
        let header_bytes: usize = headers.map(|(name, value)| name.len() + value.len()).sum();
        self.id.len() + self.key.len() + self.value.len() + header_bytes
    }

    /// Returns its value as it would be without Avro.
    pub fn json_value(&self) -> Bytes {
        match &self.avro_schema {
            Some(schema) if !self.value.is_empty() => datum::to_json(schema, &self.value).into(),
            Some(_) | None => self.value.clone(),
        }
    }

    pub fn topic_role(&self) -> TopicRole {
        if self.route.is_dead_letter {
            TopicRole::DeadLetters
        } else if self.route.partition == Partition::First {
            TopicRole::Ddl
        } else if self.key.is_empty()
            || self.route.partition == (Partition::Every { has_key: false })
        {
            TopicRole::KeylessTable
        } else {
            TopicRole::Table
        }
    }

    /// Returns what identifies it when it is produced again. A marker cannot be skipped, because an end
    /// without its start would delete good rows.
    pub(crate) fn fingerprint(&self) -> Option<u64> {
        match self.kind {
            RecordKind::Marker => None,
            RecordKind::Status => Some(Fingerprint::of(&self.key)),
            RecordKind::Read | RecordKind::Leftover => {
                Some(Fingerprint::of(&(&self.route.table, &self.key)))
            }
            RecordKind::Upsert | RecordKind::Delete | RecordKind::Notice => {
                Some(Fingerprint::of(&self.id.trim_end_matches("/tombstone")))
            }
        }
    }

    /// Returns the consequence of not delivering it.
    pub(crate) fn loss(&self, rules: &StaleRules) -> Option<DeliveryChange> {
        let reason = match self.kind {
            RecordKind::Notice | RecordKind::Marker | RecordKind::Status => return None,
            RecordKind::Read | RecordKind::Upsert => StaleReason::Rejected,
            RecordKind::Delete | RecordKind::Leftover => StaleReason::Skipped,
        };
        self.mark(reason, rules)
    }

    /// Returns what makes its table stale, unless a rule ignores that reason.
    pub(crate) fn mark(&self, reason: StaleReason, rules: &StaleRules) -> Option<DeliveryChange> {
        let tables = TableSet::Table(Name::clone(&self.route.table));
        (!rules.omits(&tables, reason)).then_some(DeliveryChange::Stale {
            tables,
            reason,
            scn: self.scn,
        })
    }

    pub(crate) fn describe(&self) -> String {
        format!(
            "record {} of {} with the key {:.KEY_CHARS_MAX$}",
            self.id,
            self.route.table_text(),
            self.key_text()
        )
    }

    pub(crate) fn dead_letter(&self, topic: &str, cause: &str, bytes_max: usize) -> Record {
        // Quoting can double the value's length, and the letter must not be too large itself.
        let fits = |value: &Bytes| value.len() <= DEAD_VALUE_BYTES_MAX.min(bytes_max / 4);
        let json = fits(&self.value).then(|| self.json_value()).filter(fits);
        let value = json.as_deref().map(String::from_utf8_lossy);
        let mut letter = json!({
            "id": self.id,
            "table": self.route.table_text(),
            "topic": self.route.topic,
            "key": self.key_text(),
            "error": cause,
            "value": value,
        });
        // The payload of an outbox can be binary.
        if let Some(bytes) = json.as_ref().filter(|bytes| str::from_utf8(bytes).is_err()) {
            letter["value"] = BASE64_STANDARD.encode(bytes).into();
            letter["value_encoding"] = "base64".into();
        }
        let route = Route {
            topic: topic.to_owned(),
            table: self.route.table.clone(),
            partition: Partition::ByKey,
            is_dead_letter: true,
            rejection: None,
        };
        // A compacted topic rejects records without a key.
        let key = if self.key.is_empty() {
            json!({ "id": self.id }).to_string().into()
        } else {
            self.key.clone()
        };
        Record {
            route: Arc::new(route),
            key,
            headers: None,
            value: letter.to_string().into(),
            avro_schema: None,
            ..self.clone()
        }
    }

    /// Returns the key without its schema.
    fn key_text(&self) -> String {
        let Ok(key) = serde_json::from_slice::<Value>(&self.key) else {
            let text = (!self.key.is_empty()).then(|| String::from_utf8_lossy(&self.key));
            return json!(text).to_string();
        };
        key.get("schema")
            .and(key.get("payload"))
            .unwrap_or(&key)
            .to_string()
    }
}

impl RecordKind {
    pub(crate) fn of(change: ChangeKind) -> RecordKind {
        match change {
            ChangeKind::Upsert => RecordKind::Upsert,
            ChangeKind::Delete => RecordKind::Delete,
            ChangeKind::Read => RecordKind::Read,
            ChangeKind::Notice => RecordKind::Notice,
        }
    }
}

impl Route {
    pub(crate) fn table_text(&self) -> String {
        format!("{}.{}", self.table.0, self.table.1)
    }
}

#[test]
fn dead_letter_keeps_a_binary_payload() {
    let record = Record {
        route: Arc::new(Route {
            topic: String::new(),
            table: Arc::default(),
            partition: Partition::ByKey,
            is_dead_letter: false,
            rejection: None,
        }),
        kind: RecordKind::Upsert,
        scn: Scn(1),
        id: String::new(),
        key: "ann".into(),
        value: Bytes::from_static(b"\0\xff\xfe"),
        avro_schema: None,
        headers: None,
    };
    let letter: Value =
        serde_json::from_slice(&record.dead_letter("dead", "", 1 << 20).value).expect("JSON");
    assert_eq!([&letter["key"], &letter["value"]], [r#""ann""#, "AP/+"]);
}
