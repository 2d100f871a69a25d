//! Handles sinks. Their `start` is used only to create them, so a file cannot move a position.

use kingbus_api::sink_settings::SinkSettings;
use kingbus_base::invalid::InvalidValue;
use kingbus_sink::{Config, check_name, declare_tables, initialize, merge};
use serde_json::{Value, json};

use super::{Edit, Resolved, missing_secret, values};
use crate::{Kind, Section, State, Step, Values};

const START: &str = "start";

/// The value of `start` that delivers the existing rows first.
const SNAPSHOT: &str = "snapshot";

pub(super) fn stored(state: &State<'_>) -> Result<Vec<(Section, Values)>, InvalidValue> {
    let sections = state.catalog.cdc.sinks.iter().map(|(name, sink)| {
        let text = state.secrets.open(&sink.definition.settings);
        let settings = text.and_then(|text| serde_json::from_str(&text).ok());
        let config = settings.and_then(|mut settings| {
            if let Some(consumer) = state.catalog.cdc.consumers.get(name) {
                declare_tables(&mut settings, &consumer.tables);
            }
            Config::new(name, settings).ok()
        });
        let config = config.ok_or_else(|| {
            InvalidValue::new(format!(
                "The settings of the sink '{name}' cannot be read. See `kingbus sinks show {name}`."
            ))
        })?;
        Ok((Section::named(Kind::Sink, name), describe(&config)))
    });
    sections.collect()
}

pub(super) fn resolve(edit: &Edit<'_>) -> Result<Resolved, InvalidValue> {
    let mut wanted = parse(&edit.merged)?;
    initialize(&mut wanted);
    let Some(stored) = edit.stored else {
        return create(edit, &wanted);
    };
    let mut wanted = values(json!(wanted));
    // The node has given these defaults to the sink when it was new.
    for (name, default) in [
        ("on_stale", json!("repair")),
        ("compact_topics", json!(true)),
    ] {
        if stored.get(name) == Some(&default)
            && (name == "on_stale" || wanted.contains_key("kafka"))
        {
            wanted.entry(name.to_owned()).or_insert(default);
        }
    }
    let is_given_secret = |name: &str| {
        edit.given.contains_key(name) && Kind::Sink.key(name).is_some_and(|key| key.is_secret)
    };
    let mut changed = wanted.clone();
    // A secret has to be repeated when the address that it is sent to changes.
    changed.retain(|name, value| stored.get(name) != Some(value) || is_given_secret(name));
    let mut unset = Vec::from_iter(
        stored
            .keys()
            .filter(|name| !wanted.contains_key(*name))
            .cloned(),
    );
    if unset.iter().any(|name| name == "ssl_cert") && !is_given_secret("ssl_key") {
        unset.push("ssl_key".to_owned());
    }
    let change = SinkSettings {
        unset: Some(unset).filter(|names| !names.is_empty()),
        ..parse(&changed)?
    };
    let config = Config::new(&edit.section.name, merge(&parse(stored)?, &change)?)?;
    Ok(Resolved::new(
        describe(&config),
        vec![Step::ChangeSink(change)],
    ))
}

fn create(edit: &Edit<'_>, wanted: &SinkSettings) -> Result<Resolved, InvalidValue> {
    check_name(&edit.section.name)?;
    let settings = merge(&SinkSettings::default(), wanted)?;
    if settings.kafka.is_none() && settings.url.is_none() {
        let text = "a new sink needs kafka, or a webhook's url, url_file or url_env";
        return Err(InvalidValue::new(text));
    }
    // After a disaster, a generated key would silently differ from the one that was lost.
    if settings.url.is_some() && settings.secret.is_none() {
        return Err(missing_secret(
            "secret",
            "A webhook's requests are signed with it",
        ));
    }
    if settings.mask_columns.is_some() && settings.mask_key.is_none() {
        return Err(missing_secret("mask_key", "The masked values depend on it"));
    }
    let config = Config::new(&edit.section.name, settings)?;
    let start: String = edit.get(START)?.ok_or_else(|| {
        let text = "missing. A new sink needs \"snapshot\" (the existing rows, then changes), \"latest\", \
                    \"earliest\", or a position such as a GTID set";
        InvalidValue::of(START, text)
    })?;
    if start == SNAPSHOT && !edit.has_query_server {
        return Err(InvalidValue::of(
            START,
            "a snapshot needs a query_server section",
        ));
    }
    let mut keys = describe(&config);
    keys.insert(START.to_owned(), start.as_str().into());
    let step = Step::AddSink {
        settings: config.settings,
        snapshot: start == SNAPSHOT,
        after: Some(start).filter(|start| start != SNAPSHOT),
    };
    Ok(Resolved::new(keys, vec![step]))
}

fn parse(keys: &Values) -> Result<SinkSettings, InvalidValue> {
    let mut fields = serde_json::Map::new();
    for (name, value) in keys.iter().filter(|(name, _)| *name != START) {
        serde_json::from_value::<SinkSettings>(json!({ name: value }))
            .map_err(|_| InvalidValue::of(name, "out of range"))?;
        fields.insert(name.clone(), value.clone());
    }
    Ok(serde_json::from_value(Value::Object(fields)).expect("each field is valid"))
}

/// Includes the settings that have another default in a new sink, so that a recreated one writes the same
/// records.
fn describe(config: &Config) -> Values {
    let mut settings = config.settings.clone();
    if settings.kafka.is_some() && config.outbox.is_none() {
        settings
            .table_in_key
            .get_or_insert_with(|| "never".to_owned());
        settings.repair.get_or_insert_with(|| "resend".to_owned());
    }
    if config.is_avro() {
        settings
            .avro_names
            .get_or_insert_with(|| "legacy".to_owned());
    }
    values(json!(settings))
}
