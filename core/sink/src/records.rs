//! Turns the lines of a change stream into the records of a sink, and tracks the position after them.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::stream_position::StreamPosition;
use kingbus_base::fingerprint::Fingerprint;
use kingbus_binlog::scn::Scn;
use kingbus_rows::Format;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use crate::{Config, Outbox, Topics, debezium};

/// The cache of routes is emptied at this size.
const ROUTES_MAX: usize = 4_096;

/// A Kafka record, or a line of a webhook's request.
#[derive(Clone, Debug, Default)]
pub struct Record {
    pub route: Arc<Route>,
    /// `SCN/LINE`, `SCN/LINE/tombstone` or `SCN/read/HASH`. Only a row that is read again gets a new one.
    pub id: String,
    /// Empty for a table without a key.
    pub key: Vec<u8>,
    /// Empty for a tombstone.
    pub value: Vec<u8>,
}

#[derive(Debug, Default)]
pub struct Route {
    /// Empty for a webhook.
    pub topic: String,
    pub table: String,
    /// DDL goes to the first partition, which keeps it in order.
    pub is_ddl: bool,
}

/// The fields of a line, in any format, that determine its records.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Line<'a> {
    pub(crate) schema: Option<&'a RawValue>,
    payload: Option<Box<Line<'a>>>,
    scn: u64,
    #[serde(alias = "commit")]
    last: bool,
    position: Option<&'a str>,
    pub(crate) op: Option<&'a str>,
    r#type: Option<&'a str>,
    #[serde(borrow)]
    database: Cow<'a, str>,
    #[serde(borrow)]
    table: Cow<'a, str>,
    key: Option<&'a RawValue>,
    primary_key: Vec<&'a RawValue>,
    primary_key_columns: Vec<String>,
    code: Option<ErrorCode>,
    text: String,
    pub(crate) source: Option<&'a RawValue>,
    pub(crate) before: Option<&'a RawValue>,
    pub(crate) after: Option<&'a RawValue>,
    pub(crate) ts_ms: Option<&'a RawValue>,
    pub(crate) ts_us: Option<&'a RawValue>,
    pub(crate) ts_ns: Option<&'a RawValue>,
    pub(crate) unknown: Option<&'a RawValue>,
    pub(crate) absent: Option<&'a RawValue>,
    pub(crate) base64: Option<&'a RawValue>,
    pub(crate) changed: Option<&'a RawValue>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Source<'a> {
    #[serde(borrow)]
    db: Cow<'a, str>,
    #[serde(borrow)]
    table: Cow<'a, str>,
}

#[derive(Debug)]
pub struct Records {
    format: Format,
    with_schema: bool,
    topics: Option<Topics>,
    routes: BTreeMap<String, Arc<Route>>,
    position: StreamPosition,
    /// The text of `position.progress`, which rarely changes.
    progress: String,
    /// The latest reason why the destination's copy may differ from the source.
    pub warning: Option<String>,
}

impl Records {
    pub fn new(config: &Config, position: StreamPosition) -> Records {
        Records {
            format: config.stream.format,
            with_schema: config.stream.with_schema,
            topics: config.topics.clone(),
            routes: BTreeMap::new(),
            position,
            progress: String::new(),
            warning: None,
        }
    }

    /// Returns the position after all records so far.
    pub fn position(&self) -> &StreamPosition {
        &self.position
    }

    /// Adds the records of a line. Fails if the stream has ended, or the sink must not pass this line.
    pub fn take(&mut self, bytes: &[u8], outbox: &mut Outbox) -> Result<(), Refusal> {
        let text = str::from_utf8(bytes).expect("the stream writes UTF-8");
        let line = Line::parse(text)
            .map_err(|error| Refusal::rejected(format!("a malformed line: {error}")))?;
        let (scn, op) = (line.scn, line.r#type.or(line.op).unwrap_or_default());
        let is_read = matches!(op, "read" | "r" | "bootstrap-insert");
        let is_note = matches!(op, "heartbeat" | "snapshot");
        // A transaction that has no lines left after a resumption does not announce its end.
        let is_same = Scn(scn).number() == self.position.scn.number() + 1;
        let number = if is_same { self.position.lines + 1 } else { 1 };
        let stop = |cause: &str| {
            Refusal::rejected(format!(
                "transaction {scn}: {cause}. To skip it, which leaves its deleted rows at the destination, \
                 run `kingbus sink reset` with --after {scn} and --snapshot"
            ))
        };
        match op {
            "error" => {
                return Err(Refusal::new(
                    line.code.unwrap_or(ErrorCode::Unavailable),
                    line.text,
                ));
            }
            "incident" | "unreadable" => return Err(stop(&line.text)),
            "warning" => {
                self.warning = Some(line.text);
                return Ok(());
            }
            _ if is_note => {}
            "ddl" | "truncate" | "statement" | "rollback" => {
                self.other(&line, text, op, format!("{scn}/{number}"), outbox)
            }
            _ if self.topics.is_some()
                && line
                    .unknown
                    .is_some_and(|what| what.get().contains("names")) =>
            {
                let Line {
                    database, table, ..
                } = &line;
                return Err(stop(&format!(
                    "the column names of {database}.{table} are unknown. Grant REFERENCES to the \
                     replication account, run `kingbus schema snapshot`, and resume the sink"
                )));
            }
            _ => self.row(&line, text, op, (!is_read).then_some(number), outbox),
        }
        if line.last || is_note {
            self.complete(&line);
        } else if !is_read {
            (self.position.scn, self.position.lines) = (Scn(scn - 1), number);
        }
        Ok(())
    }

    fn complete(&mut self, line: &Line<'_>) {
        (self.position.scn, self.position.lines) = (Scn(line.scn), 0);
        if let Some(text) = line.position
            && let Some((_, progress)) = text.split_once('~')
            && progress != self.progress
        {
            self.position = StreamPosition::of_stream(text).expect("the stream wrote it");
            self.progress = progress.to_owned();
        }
    }

    fn row(
        &mut self,
        line: &Line<'_>,
        text: &str,
        op: &str,
        number: Option<u64>,
        outbox: &mut Outbox,
    ) {
        let (route, key) = (
            self.route(&line.database, &line.table),
            line.key().into_bytes(),
        );
        let id = match number {
            Some(number) => format!("{}/{number}", line.scn),
            None => format!(
                "{}/read/{:016x}",
                line.scn,
                Fingerprint::of(&(&route.table, &key))
            ),
        };
        let value = match (&self.topics, self.format) {
            (None, _) => with_id(text, &id),
            (Some(_), Format::Debezium) => debezium::row(line, text.len()),
            (Some(_), Format::Kingbus | Format::Maxwell) => text.to_owned(),
        };
        let has_tombstone = matches!(op, "d" | "delete")
            && !key.is_empty()
            && self
                .topics
                .as_ref()
                .is_some_and(|topics| topics.has_tombstones);
        let tombstone = has_tombstone.then(|| Record {
            route: route.clone(),
            id: format!("{id}/tombstone"),
            key: key.clone(),
            value: Vec::new(),
        });
        outbox.push(Record {
            route,
            id,
            key,
            value: value.into_bytes(),
        });
        tombstone.into_iter().for_each(|record| outbox.push(record));
    }

    fn other(&mut self, line: &Line<'_>, text: &str, op: &str, id: String, outbox: &mut Outbox) {
        let table = format!("{}.{}", line.database, line.table);
        if self.topics.is_some() && op != "ddl" {
            self.warning = Some(format!(
                "the {op} in transaction {} is only in the DDL topic, so a copy may be stale",
                line.scn
            ));
        }
        let [key, value] = match (&self.topics, self.format) {
            (None, _) => [String::new(), with_id(text, &id)],
            (Some(_), Format::Debezium) => debezium::schema_change(text, self.with_schema),
            (Some(_), _) => [
                json!({ "database": line.database }).to_string(),
                text.to_owned(),
            ],
        };
        let topic = self
            .topics
            .as_ref()
            .map(|topics| topics.ddl.clone())
            .unwrap_or_default();
        outbox.push(Record {
            route: Arc::new(Route {
                topic,
                table,
                is_ddl: true,
            }),
            id,
            key: key.into_bytes(),
            value: value.into_bytes(),
        });
    }

    fn route(&mut self, database: &str, table: &str) -> Arc<Route> {
        if self.routes.len() >= ROUTES_MAX {
            self.routes.clear();
        }
        let route = self
            .routes
            .entry([database, "\0", table].concat())
            .or_insert_with(|| {
                let topic = self
                    .topics
                    .as_ref()
                    .map(|topics| topics.of_table(database, table));
                Arc::new(Route {
                    topic: topic.unwrap_or_default(),
                    table: format!("{database}.{table}"),
                    is_ddl: false,
                })
            });
        route.clone()
    }
}

impl<'a> Line<'a> {
    fn parse(text: &'a str) -> serde_json::Result<Line<'a>> {
        let mut line: Line<'a> = serde_json::from_str(text)?;
        if let Some(payload) = line.payload.take() {
            line = Line {
                schema: line.schema,
                ..*payload
            };
        }
        if let Some(source) = line.source {
            Source {
                db: line.database,
                table: line.table,
            } = serde_json::from_str(source.get())?;
        }
        Ok(line)
    }

    fn key(&self) -> String {
        if self.primary_key_columns.is_empty() {
            return self.key.map_or("", RawValue::get).to_owned();
        }
        // Maxwell's `kafka_key_format=hash`.
        let pairs = self.primary_key_columns.iter().zip(&self.primary_key);
        let parts: String = pairs
            .map(|(name, value)| {
                format!(",{}:{value}", json!(format!("pk.{}", name.to_lowercase())))
            })
            .collect();
        format!(
            r#"{{"database":{},"table":{}{parts}}}"#,
            json!(self.database),
            json!(self.table)
        )
    }
}

impl Record {
    /// Returns the key without its schema.
    pub(crate) fn key_text(&self) -> String {
        let key: serde_json::Value = serde_json::from_slice(&self.key).unwrap_or_default();
        key.get("schema")
            .and(key.get("payload"))
            .unwrap_or(&key)
            .to_string()
    }

    /// Returns the position after it, unless it comes from a snapshot.
    pub(crate) fn position(&self) -> Option<&str> {
        Some(self.id.trim_end_matches("/tombstone")).filter(|id| !id.contains("read"))
    }
}

fn with_id(line: &str, id: &str) -> String {
    [r#"{"id":""#, id, r#"","#, &line[1..], "\n"].concat()
}
