//! Names the topics of a Kafka sink.

use kingbus_api::sink_settings::SinkSettings;
use kingbus_base::invalid::InvalidValue;

const TOPIC_BYTES_MAX: usize = 249;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topics {
    pub(super) template: String,
    pub ddl: String,
    /// Only an exactly-once sink uses it.
    pub position: String,
    pub(crate) has_tombstones: bool,
}

impl Topics {
    pub(super) fn new(settings: &SinkSettings, prefix: &str) -> Result<Topics, InvalidValue> {
        let template = settings
            .topic
            .as_deref()
            .unwrap_or("{prefix}.{database}.{table}")
            .replace("{prefix}", prefix);
        let ddl = settings
            .ddl_topic
            .as_deref()
            .unwrap_or(prefix)
            .replace("{prefix}", prefix);
        let position = settings
            .position_topic
            .as_deref()
            .unwrap_or("{prefix}.kingbus-position")
            .replace("{prefix}", prefix);
        let topics = Topics {
            template,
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
        Ok(topics)
    }

    /// Replaces the characters that Kafka does not allow, as Debezium does.
    pub fn of_table(&self, database: &str, table: &str) -> String {
        let [database, table] = [database, table].map(|name| name.replace(|c| !is_legal(c), "_"));
        self.template
            .replace("{database}", &database)
            .replace("{table}", &table)
            .chars()
            .take(TOPIC_BYTES_MAX)
            .collect()
    }
}

pub(super) fn is_legal(c: char) -> bool {
    c.is_ascii_alphanumeric() || "._-".contains(c)
}
