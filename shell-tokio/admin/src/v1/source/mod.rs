//! Serves the endpoints that show, configure, pause and test the source.

pub(crate) mod failover;
pub(crate) mod password_monitor;
pub(crate) mod precheck;
pub(crate) mod routing;

use axum::Json;
use axum::http::StatusCode;
use axum::response::Response;
use kingbus_admin_api::Done;
use kingbus_admin_api::source::{RecordedCas, SourceSettings, leaders_source};
use kingbus_api::refusal::Refusal;
use kingbus_api::status::SourceStatus;
use kingbus_base::invalid::InvalidValue;
use kingbus_failover::judge_test;
use kingbus_ingest::check;
use kingbus_log::state::catalog::Catalog;
use kingbus_platform::config::new_source::NewSource;
use kingbus_protocol::encryption::PublicKey;
use kingbus_source::settings::SourceChange;
use kingbus_store::node::source_settings;
use tracing::info;

use self::precheck::PrecheckQuery;
use super::cluster::operations::Started;
use crate::server::signature::JsonBody;
use crate::{Port, bad_request, error, node_refusal};

impl Port {
    pub(crate) async fn catalog(&self) -> Result<Catalog, Response> {
        let node = self.node().await.map_err(node_refusal)?;
        node.catalog().await.map_err(node_refusal)
    }

    /// Validates a change of the source. Errors never contain the password.
    async fn source_change(
        &self,
        new: Result<NewSource, InvalidValue>,
    ) -> Result<SourceChange, Response> {
        let new = new.map_err(bad_request)?;
        source_settings::plan(new, &self.catalog().await?, &self.keys).map_err(bad_request)
    }

    /// Also checks the change against the other streams and the server itself.
    async fn checked_source_change(
        &self,
        query: PrecheckQuery,
        new: Result<NewSource, InvalidValue>,
    ) -> Result<SourceChange, Response> {
        let change = self.source_change(new).await?;
        let precheck = precheck::parse(query).map_err(bad_request)?;
        self.check_source(precheck, &change.definition).await?;
        if change.is_new && !precheck.force {
            self.admit_new_source(&change.definition).await?;
        }
        Ok(change)
    }

    async fn change_source(
        &self,
        query: PrecheckQuery,
        new: Result<NewSource, InvalidValue>,
    ) -> Result<Json<Done>, Response> {
        let change = self.checked_source_change(query, new).await?;
        info!(
            "request to configure the source {}",
            change.definition.server()
        );
        self.done(|node| async move { node.change_source(change).await })
            .await
    }
}

pub(crate) async fn settings(port: Port) -> Result<Json<SourceSettings>, Response> {
    let source = port.catalog().await?.source;
    let source = source.ok_or_else(|| error(StatusCode::NOT_FOUND, "No source is configured."))?;
    Ok(Json(SourceSettings {
        server: source.server().to_string(),
        user: source.user,
        semi_sync: source.semi_sync.is_on(),
        compression_algorithms: source.compression.algorithms.to_string(),
        zstd_compression_level: source.compression.zstd_level,
        ssl_mode: source.encryption.mode.to_string(),
        ssl_ca: source.encryption.ca,
        ssl_cert: source.encryption.certificate,
        get_public_key: source.encryption.public_key == PublicKey::Fetched,
        public_key: match source.encryption.public_key {
            PublicKey::Given(key) => Some(key),
            PublicKey::None | PublicKey::Fetched => None,
        },
    }))
}

pub(crate) async fn recorded_cas(port: Port) -> Result<Json<RecordedCas>, Response> {
    let node = port.node().await.map_err(node_refusal)?;
    let servers = node.known_servers();
    Ok(Json(RecordedCas { servers }))
}

pub(crate) async fn source(port: Port) -> Result<Json<SourceStatus>, Response> {
    Ok(Json(port.status().await?.source))
}

pub(crate) async fn put_source(
    port: Port,
    query: PrecheckQuery,
    body: JsonBody<NewSource>,
) -> Result<Json<Done>, Response> {
    port.change_source(
        query,
        body.parse_redacted().and_then(NewSource::with_defaults),
    )
    .await
}

pub(crate) async fn patch_source(
    port: Port,
    query: PrecheckQuery,
    body: JsonBody<NewSource>,
) -> Result<Json<Done>, Response> {
    port.change_source(query, body.parse_redacted()).await
}

pub(crate) async fn check_source(
    port: Port,
    query: PrecheckQuery,
    body: JsonBody<NewSource>,
) -> Result<Json<Done>, Response> {
    let new = body
        .parse_redacted()
        .and_then(NewSource::with_defaults_if_complete);
    port.checked_source_change(query, new).await?;
    Ok(Json(Done { done: true }))
}

pub(crate) async fn delete_source(port: Port) -> Result<Json<Done>, Response> {
    info!("request to remove the source");
    port.done(|node| async move { node.set_source(None).await })
        .await
}

pub(crate) async fn pause(port: Port) -> Result<Json<Done>, Response> {
    info!("request to pause replication");
    port.done(|requests| async move { requests.follow(false).await })
        .await
}

pub(crate) async fn resume(port: Port) -> Result<Json<Done>, Response> {
    info!("request to resume replication");
    port.done(|requests| async move { requests.follow(true).await })
        .await
}

pub(crate) async fn source_of_leader(port: Port) -> Result<Json<SourceStatus>, Response> {
    Ok(Json(leaders_source(&*port.status().await?).clone()))
}

pub(crate) async fn test_source(
    port: Port,
    body: JsonBody<NewSource>,
) -> Result<Started, Response> {
    let new = body
        .parse_redacted()
        .and_then(NewSource::with_defaults_if_complete);
    let definition = port.source_change(new).await?.definition;
    let what = format!("test the source {}:{}", definition.host, definition.port);
    let this = port.clone();
    port.begin(what, async move {
        let (mut text, mut facts) = check::check(&definition, &this.keys)
            .await
            .map_err(Refusal::rejected)?;
        let Ok(status) = this.status().await else {
            return Ok(text);
        };
        judge_test(Ok(facts.flavor()), status.executed.flavor())?;
        if let Ok(node) = this.node().await
            && let Err(refusal) = node.check_source(&definition, Some(facts.server_uuid))
        {
            text += &format!("  This stream would refuse it: {}\n", refusal.text);
        }
        facts.resolve(&status.executed);
        let mut lacks = status.executed.minus(&facts.executed);
        lacks.subtract(&facts.owned);
        match status.first_file {
            Some(_) if !lacks.is_empty() => Err(Refusal::rejected(format!(
                "{text}It would be refused, because it is missing transactions that kingbus has stored: \
                 {lacks}"
            ))),
            Some(_) | None => Ok(text),
        }
    })
}
