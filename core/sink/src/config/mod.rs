//! Validates a sink's settings, and merges changes into them.

mod outbox;
mod policy;
mod producer;
mod stale_rules;
mod stream;
mod topics;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::sink_settings::{Destination, Kind, SETTINGS, Secrecy, SinkSettings};
use kingbus_base::invalid::InvalidValue;
use kingbus_base::version::Version;
use kingbus_cdc::StreamOptions;
use kingbus_cdc::event::Encoding;
use kingbus_cdc::resume::LinePosition;
use kingbus_cdc::snapshot::SnapshotOptions;
use kingbus_log::state::consumers::{ARCHIVE, CONSUMER_NAME_BYTES_MAX};
use kingbus_schema::Name;
use serde_json::{Map, Value, json};

pub use self::outbox::Outbox;
pub use self::policy::{Guarantee, OnReject, Policy};
pub use self::producer::{ProducerConfig, Properties, TopicRole};
pub use self::stale_rules::{OnStale, StaleRules};
pub use self::stream::AvroNames;
use self::stream::{is_avro, stream_options};
pub use self::topics::Topics;
use self::topics::{check_lengths, is_legal};
use crate::tables::selection_of;
use crate::worker::Assignment;
use crate::{Partition, Route};

/// Each secret with a setting that says where it is sent.
const SECRETS: [(&str, &str); 4] = [
    ("password", "kafka"),
    ("password", "oauth_token_url"),
    ("registry_password", "schema_registry"),
    ("headers", "url"),
];

/// Nodes of version 1.2 cannot run a sink with one of these, or with the action `repair`.
const LATER_SETTINGS: [&str; 6] = [
    "compact_topics",
    "heartbeat",
    "outbox",
    "status_records",
    "verify_interval",
    "verify_rate",
];
const LATER_SETTINGS_VERSION: Version = Version(7);

/// Valid settings.
pub struct Config {
    pub name: String,
    pub settings: SinkSettings,
    pub policy: Policy,
    pub stream: StreamOptions,
    /// `None` for a webhook.
    pub topics: Option<Topics>,
    pub producer: ProducerConfig,
    pub avro_names: AvroNames,
    pub outbox: Option<Outbox>,
}

impl Config {
    /// The error starts with the name of the setting.
    pub fn new(name: &str, settings: SinkSettings) -> Result<Config, InvalidValue> {
        let is_kafka = settings.kafka.is_some();
        if is_kafka == settings.url.is_some() {
            return Err(InvalidValue::new(
                "give either kafka or url. To replace one by the other, set it to ''",
            ));
        }
        let other = if is_kafka {
            Destination::Webhook
        } else {
            Destination::Kafka
        };
        if let Some(key) = settings.given().find(|key| key.destination == other) {
            return Err(InvalidValue::of(
                key.name,
                format!(
                    "does not apply to {}",
                    if is_kafka { "Kafka" } else { "a webhook" }
                ),
            ));
        }
        if settings.ssl_cert.is_some() != settings.ssl_key.is_some() {
            return Err(InvalidValue::of(
                "ssl_cert",
                "give it together with ssl_key",
            ));
        }
        check_lengths(&settings)?;
        let prefix = settings.topic_prefix.as_deref().unwrap_or(name);
        let outbox = Outbox::new(&settings, prefix)?;
        let mut stream = stream_options(&settings, prefix)?;
        if let Some(outbox) = &outbox {
            stream.events = Some(Encoding::Columns);
            stream.columns.clone_from(&outbox.columns);
        }
        Ok(Config {
            stream,
            outbox,
            topics: is_kafka
                .then(|| Topics::new(&settings, prefix))
                .transpose()?,
            producer: ProducerConfig::new(name, &settings)?,
            policy: Policy::new(&settings)?,
            avro_names: AvroNames::of(&settings)?,
            name: name.to_owned(),
            settings,
        })
    }

    /// Returns the options of a stream that resumes where the sink is.
    pub fn stream_at(&self, stored: &Assignment) -> StreamOptions {
        let position = &stored.position;
        StreamOptions {
            misses_cascades: stored.delivery.misses_cascades,
            after_line: LinePosition::of(position),
            snapshot: Some(SnapshotOptions {
                progress: position.progress.clone(),
                rows_per_s_max: self.settings.snapshot_rate.filter(|rate| *rate > 0),
                retries_failures: true,
                pauses: self.policy.compares(),
                ..SnapshotOptions::default()
            }),
            ..self.stream.clone()
        }
    }

    pub(crate) fn route(&self, table: Arc<Name>, partition: Partition) -> Arc<Route> {
        let topic = match (&self.topics, partition) {
            (None, _) => String::new(),
            (Some(topics), Partition::First) => topics.ddl.clone(),
            (Some(topics), Partition::ByKey | Partition::Every { .. }) => {
                topics.of_table(&table.0, &table.1)
            }
        };
        Arc::new(Route {
            topic,
            table,
            partition,
            is_dead_letter: false,
            rejection: None,
        })
    }

    /// The position topic is always created, because the broker's default would not compact it.
    pub fn creates_topic(&self, role: TopicRole) -> bool {
        self.settings.create_topics == Some(true) || role == TopicRole::Position
    }

    /// Fails if some node of a cluster at this version may not understand the settings.
    pub fn check_version(&self, version: Version) -> Result<(), Refusal> {
        let mut given = self.settings.given().map(|setting| setting.name);
        let later = given.find(|name| LATER_SETTINGS.contains(name));
        let later =
            later.or_else(|| (self.policy.on_stale.has(OnStale::Repair)).then_some("on_stale"));
        match later.filter(|_| version < LATER_SETTINGS_VERSION) {
            Some(name) => Err(Refusal::new(
                ErrorCode::UpgradeRequired,
                format!(
                    "{name}: this needs cluster version {LATER_SETTINGS_VERSION}. Upgrade all nodes, then \
                     run `kingbus upgrade finalize`."
                ),
            )),
            None => Ok(()),
        }
    }

    /// Fails for an outbox, whose rows must not be read again.
    pub fn require_copy(&self) -> Result<(), Refusal> {
        if self.outbox.is_none() {
            return Ok(());
        }
        Err(Refusal::rejected(format!(
            "An outbox is no copy of its table, so it has no snapshots, repairs or verifications. To send \
             events again, run `kingbus sinks reset {0} --after POSITION`. To accept their loss, run \
             `kingbus sinks ack {0}`.",
            self.name
        )))
    }

    pub(crate) fn skip_advice(&self) -> String {
        format!(
            "To skip it, which makes its tables stale, run `kingbus sinks skip {}`",
            self.name
        )
    }
}

/// It omits the settings, which include secrets.
impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// Returns the settings that may be shown. Headers keep their names, and the URL becomes `destination`.
pub fn without_secrets(settings: &SinkSettings, destination: &str) -> SinkSettings {
    let mut public = given(settings);
    for key in settings
        .given()
        .filter(|key| key.secrecy == Secrecy::Secret)
    {
        public.remove(key.name);
    }
    let mut headers = settings.headers.clone();
    for header in headers.iter_mut().flatten() {
        header.truncate(header.find(':').unwrap_or(0));
    }
    SinkSettings {
        url: settings.url.as_ref().map(|_| destination.to_owned()),
        headers,
        ..from_given(public)
    }
}

/// Adds the patterns that snapshot requests have put into a sink to its `tables`.
pub fn declare_tables(settings: &mut SinkSettings, added: &BTreeSet<String>) {
    let Some(tables) = &mut settings.tables else {
        return;
    };
    for patterns in added {
        let declared = selection_of(tables);
        let mut widened = declared.clone();
        widened.widen(selection_of(patterns));
        if !widened.gained_over(&declared).is_empty() {
            *tables = format!("{},{patterns}", tables.trim_end_matches([',', ' ']));
        }
    }
}

/// Applies the defaults that would change the records of an existing sink.
pub fn initialize(settings: &mut SinkSettings) {
    if settings.outbox == Some(true) {
        return;
    }
    if settings.kafka.is_some() {
        settings
            .table_in_key
            .get_or_insert_with(|| "auto".to_owned());
    }
    if settings.kafka.is_some() && settings.markers != Some(true) {
        settings.repair.get_or_insert_with(|| "compare".to_owned());
    }
    if is_avro(settings) && settings.kafka.is_some() {
        settings
            .avro_names
            .get_or_insert_with(|| "standard".to_owned());
    }
}

/// Makes a new sink look after its copy. A webhook with neither markers nor a snapshot is taken to keep none.
pub fn initialize_copy(settings: &mut SinkSettings, has_snapshot: bool, version: Version) {
    if version < LATER_SETTINGS_VERSION || settings.outbox == Some(true) {
        return;
    }
    if settings.kafka.is_some() {
        settings.compact_topics.get_or_insert(true);
    }
    if has_snapshot || settings.kafka.is_some() || settings.markers == Some(true) {
        settings.on_stale.get_or_insert_with(|| "repair".to_owned());
    }
}

pub fn check_name(name: &str) -> Result<(), InvalidValue> {
    if matches!(name, "true" | "false") {
        let text = format!(
            "invalid sink name {name:?}. To give an option that value, write --OPTION={name}"
        );
        return Err(InvalidValue::new(text));
    }
    match name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(is_legal)
        && name.len() <= CONSUMER_NAME_BYTES_MAX
        && name != ARCHIVE
    {
        true => Ok(()),
        false => Err(InvalidValue::new(format!(
            "invalid sink name {name:?}: use up to {CONSUMER_NAME_BYTES_MAX} letters, digits, dots, dashes \
             and underscores, starting with a letter or digit. The name '{ARCHIVE}' is reserved"
        ))),
    }
}

/// Applies changed settings to the stored ones.
pub fn merge(stored: &SinkSettings, changed: &SinkSettings) -> Result<SinkSettings, InvalidValue> {
    let mut all = given(stored);
    let changed = &with_unset(changed, &mut all)?;
    // A destination that is removed takes its settings with it.
    for key in stored.given() {
        let address = match key.destination {
            Destination::Any => continue,
            Destination::Kafka => &changed.kafka,
            Destination::Webhook => &changed.url,
        };
        if address.as_deref() == Some("") {
            all.remove(key.name);
        }
    }
    let changed = given(changed);
    for (secret, address) in SECRETS {
        let moves = changed
            .get(address)
            .is_some_and(|new| all.get(address) != Some(new));
        if moves && all.contains_key(secret) && !changed.contains_key(secret) {
            let text = format!(
                "missing. A stored secret is never sent to another address, so give it again with {address}, \
                 or remove it"
            );
            return Err(InvalidValue::of(secret, text));
        }
    }
    all.extend(changed);
    // Without these, the sink would behave like one from an earlier version.
    for (key, default) in [
        ("table_in_key", "auto"),
        ("avro_names", "standard"),
        ("repair", "compare"),
    ] {
        if let Some(mode) = all.get_mut(key).filter(|mode| *mode == "") {
            *mode = default.into();
        }
    }
    all.retain(|_, value| *value != "" && *value != 0 && *value != json!([]));
    Ok(from_given(all))
}

/// Removes the settings in `unset`, and returns the change with an empty text for those that have one.
fn with_unset(
    changed: &SinkSettings,
    stored: &mut Map<String, Value>,
) -> Result<SinkSettings, InvalidValue> {
    let mut all = given(changed);
    all.remove("unset");
    all.remove("reveal");
    for name in changed.unset.iter().flatten() {
        if !SETTINGS.iter().any(|setting| setting.name == name) {
            return Err(InvalidValue::of(
                "unset",
                format!("there is no setting {name:?}"),
            ));
        }
        if changed.given().any(|setting| setting.name == name) {
            return Err(InvalidValue::of(name, "cannot be both set and unset"));
        }
        for setting in SETTINGS {
            match setting.kind {
                Kind::Credential(owner) if owner == name => drop(stored.remove(setting.name)),
                _ if setting.name != name => {}
                Kind::Bool | Kind::Number(_) | Kind::List(_) => drop(stored.remove(name)),
                Kind::Text(_) | Kind::Pem | Kind::Credential(_) => {
                    drop(all.insert(name.clone(), "".into()))
                }
            }
        }
    }
    Ok(from_given(all))
}

fn from_given(all: Map<String, Value>) -> SinkSettings {
    serde_json::from_value(all.into()).expect("the fields have kept their types")
}

fn given(settings: &SinkSettings) -> Map<String, Value> {
    let Value::Object(mut all) = json!(settings) else {
        unreachable!("it is a struct")
    };
    all.retain(|_, value| !value.is_null());
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(value: Value) -> SinkSettings {
        serde_json::from_value(value).expect("settings")
    }

    #[test]
    fn numbers_and_destinations_can_be_unset() {
        let stored = settings(json!({
            "kafka": "k:9092", "tables": "shop.*", "create_topics": true, "partitions": 3, "password": "p",
        }));
        let merged = |change| merge(&stored, &settings(change)).expect("merged");
        assert_eq!(merged(json!({ "partitions": 0 })).partitions, None);
        let webhook = merged(json!({ "kafka": "", "url": "http://h/" }));
        assert_eq!(
            json!(given(&webhook)),
            json!({ "url": "http://h/", "tables": "shop.*" })
        );
    }

    #[test]
    fn tables_from_snapshot_requests_are_declared_once() {
        let added = BTreeSet::from(["shop.a", "shop.leads"].map(str::to_owned));
        for (tables, declared) in [
            ("shop.a", "shop.a,shop.leads"),
            ("shop.*", "shop.*"),
            ("!crm.*", "!crm.*"),
        ] {
            let mut stored = settings(json!({ "tables": tables }));
            declare_tables(&mut stored, &added);
            assert_eq!(stored.tables.as_deref(), Some(declared));
        }
    }

    #[test]
    fn new_defaults_and_settings_wait_for_the_upgrade() {
        for (version, is_upgraded) in [(Version(6), false), (Version(7), true)] {
            let mut new = settings(json!({ "kafka": "k" }));
            initialize_copy(&mut new, false, version);
            let config = Config::new("s", new).expect("valid");
            assert!(config.check_version(version).is_ok());
            assert_eq!(config.policy.on_stale.has(OnStale::Repair), is_upgraded);
            let topic = config.producer.topic_config(TopicRole::Table);
            assert_eq!(topic.contains_key("cleanup.policy"), is_upgraded);
            for (name, value) in [("heartbeat", "1m"), ("on_stale", "d.t=repair")] {
                let config = Config::new("s", settings(json!({ "kafka": "k", name: value })));
                assert_eq!(
                    config.expect("valid").check_version(version).is_ok(),
                    is_upgraded
                );
            }
        }
    }

    #[test]
    fn outbox_topic_starts_with_fixed_text() {
        for (topic, is_valid) in [
            ("events", true),
            ("{prefix}.{a}-{b}.v1", true),
            ("{a}", false),
            ("__{a}", false),
            ("events.{a", false),
            ("events.{}", false),
        ] {
            let all =
                json!({ "kafka": "k", "tables": "d.t", "outbox": true, "outbox_topic": topic });
            assert_eq!(Config::new("s", settings(all)).is_ok(), is_valid, "{topic}");
        }
    }

    #[test]
    fn secrets_are_not_shown() {
        let stored = settings(json!({
            "url": "http://h/s", "headers": ["Key: s"], "secret": "s", "ssl_key": "s", "mask_key": "s",
            "password": "s", "registry_password": "s", "user": "u",
        }));
        let shown = given(&without_secrets(&stored, "http://h"));
        assert_eq!(
            json!(shown),
            json!({ "url": "http://h", "headers": ["Key"], "user": "u" })
        );
    }
}
