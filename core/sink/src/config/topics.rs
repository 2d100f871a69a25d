//! Names the topics of a Kafka sink.

use kingbus_api::sink_settings::SinkSettings;
use kingbus_base::invalid::InvalidValue;
pub(super) use kingbus_cdc::routing::is_legal_in_topic as is_legal;
use kingbus_cdc::routing::{Routing, TOPIC_BYTES_MAX};

use super::stream::routing;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topics {
    routing: Routing,
    pub ddl: String,
    /// Only an exactly-once sink uses it.
    pub position: String,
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
