//! Serves the Avro schemas of a table.

use axum::Json;
use axum::extract::Query;
use axum::extract::rejection::QueryRejection;
use kingbus_admin_api::cdc::{AvroSchemas, WantedAvroSchemas};
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::sink_settings::SinkSettings;
use kingbus_avro::avro_schema;
use kingbus_base::invalid::InvalidValue;
use kingbus_cdc::{StreamOptions, connect_schemas};
use kingbus_schema::{Name, Selection};
use kingbus_sink::{AvroNames, Config, initialize};

use super::sink_details::load;
use crate::Port;
use crate::server::errors::Failure;

const DEFAULT_PREFIX: &str = "kingbus";

pub(crate) async fn get(
    port: Port,
    wanted: Result<Query<WantedAvroSchemas>, QueryRejection>,
) -> Result<Json<AvroSchemas>, Failure> {
    let Query(wanted) = wanted.map_err(|rejection| InvalidValue::new(rejection.body_text()))?;
    let unknown = || {
        let text = format!(
            "The schema history has no complete definition of {}. See `kingbus schema show`, and run \
             `kingbus schema snapshot` if the table exists.",
            wanted.table
        );
        Refusal::new(ErrorCode::NotFound, text)
    };
    let filter: Selection = wanted
        .table
        .parse()
        .map_err(|error| InvalidValue::of("table", error))?;
    let node = port.node().await?;
    let history = port.tracker.current(&node).await?.ok_or_else(unknown)?;
    let source = port.tracker.source_traits(&node).await?;
    let name = match &history.list(filter, Selection::default(), source)[..] {
        [] => return Err(unknown().into()),
        [known] => (known.database.clone(), known.table.clone()),
        _ => return Err(InvalidValue::of("table", "matches several tables. Give DB.TABLE").into()),
    };
    let (options, names) = stream_options(&port, &wanted, &name).await?;
    let options = StreamOptions {
        history: Some(history),
        source,
        ..options
    };
    let schemas = connect_schemas(&options, &name).ok_or_else(unknown)?;
    let translate = |connect: Vec<u8>| avro_schema(&connect, names).map_err(InvalidValue::new);
    Ok(Json(AvroSchemas {
        key: schemas.key.map(translate).transpose()?,
        value: translate(schemas.envelope)?,
    }))
}

/// Returns the options of the sink that is meant, or those of a new one.
async fn stream_options(
    port: &Port,
    wanted: &WantedAvroSchemas,
    (database, table): &Name,
) -> Result<(StreamOptions, AvroNames), Failure> {
    let invalid = |text: &str| Err(InvalidValue::of("sink", text).into());
    let status = port.node().await?.current_status().await?;
    let names = match (&wanted.sink, &wanted.topic_prefix) {
        (Some(_), Some(_)) => return invalid("give either it or topic_prefix"),
        (Some(name), None) => vec![name],
        (None, Some(_)) => Vec::new(),
        (None, None) => status.sinks.iter().map(|sink| &sink.name).collect(),
    };
    let mut found = None;
    for name in names {
        let (stored, config) = load(port, name).await?;
        let filter = stored.selection(&config);
        if !config.is_avro() || !filter.wants(database, table) {
            continue;
        }
        if found.is_some() {
            return invalid("several Avro sinks deliver this table. Choose one with --sink");
        }
        found = Some((
            StreamOptions {
                filter,
                ..config.stream
            },
            config.avro_names,
        ));
    }
    if let Some(options) = found {
        return Ok(options);
    }
    if wanted.sink.is_some() {
        return invalid(
            "it does not deliver this table in Avro. For a new sink, use --topic-prefix",
        );
    }
    let mut settings = SinkSettings {
        kafka: Some(String::new()),
        format: Some("avro".to_owned()),
        topic_prefix: wanted.topic_prefix.clone(),
        ..SinkSettings::default()
    };
    initialize(&mut settings);
    let config = Config::new(DEFAULT_PREFIX, settings)?;
    Ok((config.stream, config.avro_names))
}
