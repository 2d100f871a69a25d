//! Parses the settings of a transactional outbox, which say which columns make up an event.

use kingbus_api::sink_settings::SinkSettings;
use kingbus_base::invalid::InvalidValue;
use kingbus_cdc::routing::TOPIC_BYTES_MAX;

use super::topics::is_legal;

const HEADERS_MAX: usize = 32;

/// These describe a copy of a table, or a format of its rows.
const FOR_COPIES: [&str; 16] = [
    "avro_names",
    "compact_topics",
    "ddl",
    "ddl_topic",
    "debezium_compatible",
    "decimals",
    "format",
    "markers",
    "on_stale",
    "repair",
    "schema",
    "table_in_key",
    "tombstones",
    "topic",
    "verify_interval",
    "verify_rate",
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outbox {
    /// The key, the payload, the headers, and then the parts of the topic.
    pub(crate) columns: Vec<String>,
    pub(crate) headers: Vec<String>,
    /// The text before, between and after the topic's columns.
    pub(crate) topic_parts: Vec<String>,
}

impl Outbox {
    pub(super) fn new(
        settings: &SinkSettings,
        prefix: &str,
    ) -> Result<Option<Outbox>, InvalidValue> {
        let mut given = settings.given().map(|setting| setting.name);
        if settings.outbox != Some(true) {
            return match given.find(|name| name.starts_with("outbox_")) {
                Some(name) => Err(InvalidValue::of(name, "applies only with outbox")),
                None => Ok(None),
            };
        }
        if let Some(name) = given.find(|name| FOR_COPIES.contains(name)) {
            return Err(InvalidValue::of(name, "does not apply to an outbox"));
        }
        if settings.tables.is_none() {
            return Err(InvalidValue::of("tables", "name the outbox table"));
        }
        let column = |key, text: &Option<String>, default| {
            column_name(key, text.as_deref().unwrap_or(default))
        };
        let mut outbox = Outbox {
            columns: vec![
                column("outbox_key", &settings.outbox_key, "aggregateid")?,
                column("outbox_payload", &settings.outbox_payload, "payload")?,
            ],
            headers: Vec::new(),
            topic_parts: Vec::new(),
        };
        outbox.add_headers(settings.outbox_headers.as_deref().unwrap_or("id"))?;
        let topic = settings.outbox_topic.as_deref();
        let topic = topic.unwrap_or("outbox.event.{aggregatetype}");
        outbox.add_topic(&topic.replace("{prefix}", prefix))?;
        Ok(Some(outbox))
    }

    fn add_headers(&mut self, list: &str) -> Result<(), InvalidValue> {
        const KEY: &str = "outbox_headers";
        for item in list.split(',').filter(|_| list.trim() != "none") {
            let (column, header) = item.split_once('=').unwrap_or((item, item));
            self.columns.push(column_name(KEY, column)?);
            let header = header.trim().trim_matches('`');
            if header.is_empty() || header.starts_with("kingbus.") {
                let text = format!("{header:?} cannot be the name of a header");
                return Err(InvalidValue::of(KEY, text));
            }
            self.headers.push(header.to_owned());
            if self.headers.len() > HEADERS_MAX {
                return Err(InvalidValue::of(KEY, format!("give at most {HEADERS_MAX}")));
            }
        }
        Ok(())
    }

    fn add_topic(&mut self, template: &str) -> Result<(), InvalidValue> {
        const KEY: &str = "outbox_topic";
        let mut rest = template.trim();
        while let Some((text, after)) = rest.split_once('{')
            && let Some((column, after)) = after.split_once('}')
        {
            self.topic_parts.push(text.to_owned());
            self.columns.push(column_name(KEY, column)?);
            rest = after;
        }
        self.topic_parts.push(rest.to_owned());
        let text = self.topic_parts.concat();
        if !text.chars().all(is_legal) || text.len() > TOPIC_BYTES_MAX {
            let text = "use letters, digits, dots, dashes, underscores, and columns in braces";
            return Err(InvalidValue::of(KEY, text));
        }
        if !self.topic_parts[0].starts_with(|c: char| c.is_ascii_alphanumeric()) {
            let text = "start it with fixed text, so that a row cannot choose just any topic";
            return Err(InvalidValue::of(KEY, text));
        }
        Ok(())
    }
}

fn column_name(key: &str, text: &str) -> Result<String, InvalidValue> {
    let name = text.trim().trim_matches('`');
    if name.is_empty() || name.contains([',', '{']) {
        let text = format!("{text:?} is not the name of one column");
        return Err(InvalidValue::of(key, text));
    }
    Ok(name.to_owned())
}
