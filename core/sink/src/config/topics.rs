//! Names the topics of a Kafka sink.

use kingbus_api::sink_settings::SinkSettings;
use kingbus_base::invalid::InvalidValue;
pub(super) use kingbus_cdc::routing::is_legal_in_topic as is_legal;
use kingbus_cdc::routing::{Routing, TOPIC_BYTES_MAX};

use super::stream::routing;

/// No longer template gives a valid name.
const TEMPLATE_BYTES_MAX: usize = 10 * TOPIC_BYTES_MAX;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topics {
    routing: Routing,
    pub ddl: String,
    /// Only an exactly-once sink uses it.
    pub position: String,
    /// Only a sink with status records uses it.
    pub status: String,
    pub(crate) has_tombstones: bool,
}

impl Topics {
    pub(super) fn new(settings: &SinkSettings, prefix: &str) -> Result<Topics, InvalidValue> {
        let ddl = settings
            .ddl_topic
            .as_deref()
            .unwrap_or(prefix)
            .replace("{prefix}", prefix);
        let position = settings
            .position_topic
            .as_deref()
            .unwrap_or("{prefix}-kingbus-position")
            .replace("{prefix}", prefix);
        let topics = Topics {
            routing: routing(settings, prefix)?,
            ddl,
            position,
            status: format!("{prefix}-kingbus-status"),
            has_tombstones: settings.tombstones != Some(false),
        };
        let dead = settings.dead_letter_topic.as_deref().unwrap_or(prefix);
        for (key, topic) in [
            ("topic_prefix", prefix),
            ("topic", &topics.of_table("db", "table")),
            ("ddl_topic", &topics.ddl),
            ("dead_letter_topic", dead),
            (
                "position_topic",
                settings
                    .delivery
                    .as_ref()
                    .map_or(prefix, |_| &topics.position),
            ),
        ] {
            if !topic.chars().all(is_legal)
                || topic.trim_matches('.').is_empty()
                || topic.len() > TOPIC_BYTES_MAX
            {
                return Err(InvalidValue::of(
                    key,
                    format!(
                        "{topic:?} is not a topic name. Use letters, digits, dots, dashes and \
                     underscores, and in `topic` also {{prefix}}, {{database}} and {{table}}"
                    ),
                ));
            }
        }
        if settings.position_topic.is_some()
            && [dead, &topics.ddl, &topics.routing.template].contains(&&*topics.position)
        {
            return Err(InvalidValue::of(
                "position_topic",
                "the sink uses this topic for other records. Choose another one",
            ));
        }
        Ok(topics)
    }

    pub fn of_table(&self, database: &str, table: &str) -> String {
        self.routing.topic(database, table)
    }
}

/// Comes before any template is expanded, which would multiply their lengths.
pub(super) fn check_lengths(settings: &SinkSettings) -> Result<(), InvalidValue> {
    for (key, text) in [
        ("topic_prefix", &settings.topic_prefix),
        ("topic", &settings.topic),
        ("outbox_topic", &settings.outbox_topic),
        ("ddl_topic", &settings.ddl_topic),
        ("position_topic", &settings.position_topic),
    ] {
        if text
            .as_ref()
            .is_some_and(|text| text.len() > TEMPLATE_BYTES_MAX)
        {
            return Err(InvalidValue::of(
                key,
                format!("is too long. A topic's name has up to {TOPIC_BYTES_MAX} characters"),
            ));
        }
    }
    Ok(())
}

#[test]
fn long_template_is_refused_before_it_is_expanded() {
    let settings = SinkSettings {
        kafka: Some("k".to_owned()),
        topic: Some("{prefix}".repeat(1 << 20)),
        topic_prefix: Some("p".repeat(1 << 20)),
        ..SinkSettings::default()
    };
    assert!(crate::Config::new("s", settings).is_err());
}
