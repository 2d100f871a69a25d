//! Derives the options of a sink's change stream, which decide what its records look like.

use kingbus_api::input::named;
use kingbus_api::sink_settings::SinkSettings;
use kingbus_base::invalid::InvalidValue;
use kingbus_cdc::StreamOptions;
use kingbus_cdc::event::Encoding;
use kingbus_cdc::routing::{Routing, TableInKey};
use kingbus_rows::{Decimals, Format};
use kingbus_schema::Selection;
use kingbus_schema::filter::shadow;

use super::Config;

/// How an Avro sink names its fields and subjects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AvroNames {
    /// As in version 1.1.
    #[default]
    Legacy,
    /// A field keeps its name, and Confluent's converter finds every subject.
    Standard,
}

impl AvroNames {
    pub(super) fn of(settings: &SinkSettings) -> Result<AvroNames, InvalidValue> {
        let all = [
            ("standard", AvroNames::Standard),
            ("legacy", AvroNames::Legacy),
        ];
        named(settings.avro_names.as_deref().unwrap_or("legacy"), &all)
            .map_err(|error| InvalidValue::of("avro_names", error))
    }
}

impl Config {
    /// Whether its Connect records are converted to Avro.
    pub fn is_avro(&self) -> bool {
        is_avro(&self.settings)
    }

    /// Whether both send a row to the same topic, in the same encoding.
    pub(crate) fn has_same_records(&self, other: &Config) -> bool {
        let [own, other] = [self, other].map(|config @ Config { stream, .. }| {
            let names_tables = stream
                .routing
                .as_ref()
                .is_some_and(|routing| routing.table_in_key != TableInKey::Never);
            (
                stream.format,
                // Another registry may have other IDs, which are a part of each key.
                &config.settings.schema_registry,
                config.is_avro().then_some(config.avro_names),
                stream.with_schema,
                stream.is_debezium_compatible,
                stream.decimals,
                (stream.with_schema || names_tables).then_some(&stream.server_name),
                &stream.routing,
                &config.outbox,
            )
        });
        own == other
    }
}

pub(super) fn is_avro(settings: &SinkSettings) -> bool {
    let format = settings.format.as_deref().unwrap_or_default();
    format.trim().eq_ignore_ascii_case("avro")
}

fn format(settings: &SinkSettings) -> Result<Format, InvalidValue> {
    let mut formats = vec![
        ("kingbus", Format::Kingbus),
        ("debezium", Format::Debezium),
        ("maxwell", Format::Maxwell),
    ];
    let mut default = "kingbus";
    if settings.kafka.is_some() {
        formats.push(("avro", Format::Debezium));
        default = "debezium";
    } else if is_avro(settings) {
        return Err(InvalidValue::of("format", "avro applies only to Kafka"));
    }
    let name = settings.format.as_deref().unwrap_or(default);
    named(&name.trim().to_ascii_lowercase(), &formats)
        .map_err(|error| InvalidValue::of("format", error))
}

/// Returns how a Kafka sink's tables map to topics and keys.
pub(super) fn routing(settings: &SinkSettings, prefix: &str) -> Result<Routing, InvalidValue> {
    let modes = [
        ("auto", TableInKey::IfAmbiguous),
        ("always", TableInKey::Always),
        ("never", TableInKey::Never),
    ];
    let template = settings
        .topic
        .as_deref()
        .unwrap_or("{prefix}.{database}.{table}");
    let mut routing = Routing {
        template: template.replace("{prefix}", prefix),
        table_in_key: named(settings.table_in_key.as_deref().unwrap_or("never"), &modes)
            .map_err(|error| InvalidValue::of("table_in_key", error))?,
    };
    routing.table_in_key = match routing.table_in_key {
        // Maxwell's keys already name the table.
        _ if format(settings)? == Format::Maxwell => TableInKey::Never,
        TableInKey::IfAmbiguous if routing.merges_tables() => TableInKey::Always,
        // Debezium does nothing about unusual names, and its keys must be kept.
        TableInKey::IfAmbiguous if settings.debezium_compatible == Some(true) => TableInKey::Never,
        mode => mode,
    };
    Ok(routing)
}

fn selection(settings: &SinkSettings) -> Result<Selection, InvalidValue> {
    let text = |setting: &Option<String>| setting.clone().unwrap_or_default();
    let mut tables = text(&settings.tables);
    if settings.skip_shadow_tables == Some(true) {
        tables = format!("{},{tables}", shadow::exclusions());
    }
    tables
        .parse::<Selection>()
        .map_err(|error| InvalidValue::of("tables", error))?
        .without_columns(&text(&settings.exclude_columns))
        .map_err(|error| InvalidValue::of("exclude_columns", error))?
        .only_columns(&text(&settings.include_columns))
        .map_err(|error| InvalidValue::of("include_columns", error))?
        .with_masks(&text(&settings.mask_columns), &text(&settings.mask_key))
        .map_err(|error| InvalidValue::of("mask_columns", error))
}

pub(super) fn stream_options(
    settings: &SinkSettings,
    prefix: &str,
) -> Result<StreamOptions, InvalidValue> {
    let is_kafka = settings.kafka.is_some();
    let format = format(settings)?;
    let is_debezium_compatible = settings.debezium_compatible == Some(true) || is_avro(settings);
    if is_debezium_compatible && format != Format::Debezium {
        return Err(InvalidValue::of(
            "debezium_compatible",
            "applies only to the debezium and avro formats",
        ));
    }
    let with_schema = settings.schema.unwrap_or(is_debezium_compatible);
    if is_avro(settings) && !with_schema {
        return Err(InvalidValue::of("schema", "the avro format always has one"));
    }
    let decimals = if is_debezium_compatible {
        "precise"
    } else {
        "string"
    };
    if (with_schema || settings.decimals.is_some()) && format != Format::Debezium {
        return Err(InvalidValue::of(
            "format",
            "schema and decimals apply only to the debezium format",
        ));
    }
    let modes = [
        ("string", Decimals::String),
        ("precise", Decimals::Precise),
        ("double", Decimals::Double),
    ];
    Ok(StreamOptions {
        filter: selection(settings)?,
        // Accounts and their password hashes are not for a sink.
        privileges: "!mysql.*".parse().expect("a pattern"),
        format,
        with_keys: true,
        with_schema,
        is_debezium_compatible,
        routing: is_kafka.then(|| routing(settings, prefix)).transpose()?,
        xa_at_commit: true,
        tolerant: true,
        trusts_cutovers: settings.skip_shadow_tables == Some(true),
        splits_key_changes: is_kafka,
        events: Some(if is_avro(settings) {
            Encoding::Avro
        } else if is_kafka && format == Format::Debezium {
            Encoding::DebeziumRecord
        } else {
            Encoding::Line
        }),
        server_name: Some(prefix.to_owned()),
        decimals: named(settings.decimals.as_deref().unwrap_or(decimals), &modes)
            .map_err(|error| InvalidValue::of("decimals", error))?,
        ..StreamOptions::default()
    })
}

#[test]
fn settings_that_change_keys_or_encodings_give_other_records() {
    let config = |settings: &str| {
        let json = serde_json::from_str(&format!(r#"{{"kafka":"x","topic":"all",{settings}}}"#));
        Config::new("s", json.expect("settings")).expect("valid")
    };
    let compatible = r#""debezium_compatible":true"#;
    let auto = r#""table_in_key":"auto""#;
    for (one, other, is_same) in [
        (r#""table_in_key":"never""#, r#""schema":false"#, true),
        (auto, r#""table_in_key":"never""#, false),
        (auto, r#""table_in_key":"auto","topic_prefix":"p""#, false),
        (compatible, r#""schema":true,"decimals":"precise""#, false),
        (
            compatible,
            r#""format":"avro","schema_registry":"http://127.0.0.1""#,
            false,
        ),
    ] {
        assert_eq!(
            config(one).has_same_records(&config(other)),
            is_same,
            "{one} {other}"
        );
    }
}
