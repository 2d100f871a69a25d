//! Derives the options of a sink's change stream, which decide what its records look like.

use kingbus_api::input::named;
use kingbus_api::sink_settings::SinkSettings;
use kingbus_base::invalid::InvalidValue;
use kingbus_cdc::StreamOptions;
use kingbus_cdc::event::Encoding;
use kingbus_rows::{Decimals, Format};
use kingbus_schema::Selection;

use super::Config;

impl Config {
    /// Whether both send a row to the same topic, in the same encoding.
    pub(crate) fn has_same_records(&self, other: &Config) -> bool {
        let [own, other] = [self, other].map(|Config { stream, topics, .. }| {
            let schema_name = stream.with_schema.then_some(&stream.server_name);
            (
                stream.format,
                stream.decimals,
                schema_name,
                topics.as_ref().map(|topics| &topics.template),
            )
        });
        own == other
    }
}

fn selection(settings: &SinkSettings) -> Result<Selection, InvalidValue> {
    let text = |setting: &Option<String>| setting.clone().unwrap_or_default();
    text(&settings.tables)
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
    let format =
        settings
            .format
            .as_deref()
            .unwrap_or(if is_kafka { "debezium" } else { "kingbus" });
    let format = format
        .parse()
        .map_err(|error| InvalidValue::of("format", error))?;
    let with_schema = settings.schema == Some(true);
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
        xa_at_commit: true,
        tolerant: true,
        splits_key_changes: is_kafka,
        events: Some(if is_kafka && format == Format::Debezium {
            Encoding::DebeziumRecord
        } else {
            Encoding::Line
        }),
        server_name: Some(prefix.to_owned()),
        decimals: named(settings.decimals.as_deref().unwrap_or("string"), &modes)
            .map_err(|error| InvalidValue::of("decimals", error))?,
        ..StreamOptions::default()
    })
}
