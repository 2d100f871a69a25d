//! Gathers the evidence for the production checks, and serves their results.

use std::time::Duration;

use axum::response::Response;
use axum::{Extension, Json};
use futures_util::future::join_all;
use kingbus_admin_api::headers::is_loopback;
use kingbus_admin_api::source::leaders_source;
use kingbus_api::alert::{Alert, Kind};
use kingbus_api::doctor::Diagnosis;
use kingbus_api::status::Status;
use kingbus_archive::LogState;
use kingbus_archive_storage::ArchiveError;
use kingbus_ingest::{Identity, check, inspect, reseal};
use kingbus_log::state::catalog::{Catalog, SourceDefinition};
use kingbus_mysql::Observation;
use kingbus_mysql_port::query::QuerySession;
use kingbus_node::doctor::{
    Evidence, NodeSettings, SourceEvidence, StreamKind, awaits_reports, diagnose,
};
use kingbus_platform::config::Config;
use kingbus_platform::os;
use kingbus_platform::tls::Validity;
use kingbus_sql_client::logins::Logins;
use tokio::time::{Instant, sleep, timeout};

use crate::Port;
use crate::server::connections::ConnectionSlot;
use crate::server::dispatch::Named;
use crate::v1::cdc::sink_details;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn doctor(
    port: Port,
    Extension(stay): Extension<ConnectionSlot>,
    named: Option<Extension<Named>>,
) -> Result<Json<Vec<Diagnosis>>, Response> {
    stay.remove_deadline();
    let started = Instant::now();
    let (catalog, config) = (port.catalog().await?, port.config.borrow().clone());
    let identity = identity(&port);
    let source = async {
        let definition = catalog.source.clone()?;
        let (tested, observed) = tokio::join!(
            check::check(&definition, &port.keys),
            inspect(&identity, &config, &definition)
        );
        Some(SourceEvidence {
            definition,
            connection: tested.map(drop),
            observed,
        })
    };
    let current = catalog.source.as_ref().map(SourceDefinition::server);
    let candidates = catalog.failover_state.candidates.iter();
    let candidates = candidates
        .map(|candidate| &candidate.definition)
        .filter(|one| !one.server().is_service() && Some(one.server()) != current)
        .map(|one| async { (one.server(), inspect(&identity, &config, one).await) });
    // An alert reports a query server that cannot be reached.
    let password_warning = async {
        let server = catalog.query_server()?;
        let node = port.node().await.ok()?;
        let session = QuerySession::open(&node, server, &port.keys, &identity.logins, None).await;
        session.ok()?.password_warning().await.ok()?
    };
    let candidates = join_all(candidates.collect::<Vec<_>>());
    let (source, candidates, password_warning) = tokio::join!(source, candidates, password_warning);
    let (mut status, elapsed_ms) = loop {
        let elapsed_ms = started.elapsed().as_millis() as u64;
        let status = port.status_with_host_alerts(&named).await?;
        if !awaits_reports(&status, elapsed_ms) {
            break (status, elapsed_ms);
        }
        sleep(POLL_INTERVAL).await;
    };
    if port.is_about_all(&named) {
        status.alerts = port.all_alerts();
    }
    let stream = if config.stream.is_some() {
        StreamKind::Named {
            quota_bytes: port.quota_bytes(),
        }
    } else if source.is_some() || port.host.lock().view().is_default_used() {
        StreamKind::Default
    } else {
        StreamKind::UnusedDefault
    };
    let seen = source
        .as_ref()
        .and_then(|source| source.observed.as_ref().ok());
    let mut sinks = Vec::new();
    for name in catalog.cdc.sinks.keys() {
        let warnings = match sink_details::describe(&port, name, seen).await {
            Ok(details) => details.warnings,
            Err(refusal) => vec![refusal.text],
        };
        sinks.push((name.clone(), warnings));
    }
    let archive_error = check_archive(&port, &mut status).await.err();
    Ok(Json(diagnose(&Evidence {
        status: &status,
        elapsed_ms,
        replication: leaders_source(&status),
        settings: NodeSettings {
            archive_error: archive_error.map(|error| error.to_string()),
            config_error: config_error(&config).await,
            ..node_settings(&config, &catalog)
        },
        source,
        candidates,
        files: file_names(&port).await,
        password_warning,
        sinks,
        stream,
        needs_previous_secret: port
            .keys
            .is_rotating()
            .then(|| reseal::is_pending(&catalog, &port.keys)),
        skips_streams: port.is_about_all(&named),
    })))
}

/// Lists the whole archive, and adds the alerts for losses that the nodes have not noticed yet.
async fn check_archive(port: &Port, status: &mut Status) -> Result<(), ArchiveError> {
    let Some(listing) = port.dumps.archive().list(status).await? else {
        return Ok(());
    };
    // The listing is as current as a leader's.
    let log = LogState {
        is_leader: true,
        ..LogState::from(&*status)
    };
    let mut alerts = listing.backup_alerts(&log);
    alerts.retain(|(kind, _)| *kind == Kind::RecoveryGap);
    alerts.extend(
        listing
            .describe_corruption(&log)
            .map(|text| (Kind::ArchiveCorrupt, text)),
    );
    for (kind, text) in alerts {
        if status.alerts.iter().all(|alert| alert.name != kind.name()) {
            status.alerts.push(
                Alert {
                    kind,
                    node: 0,
                    for_ms: 0,
                    text,
                }
                .into(),
            );
        }
    }
    Ok(())
}

async fn config_error(config: &Config) -> Option<String> {
    let file = config.file.clone();
    let load = move || Config::load(&file).err().map(|error| error.to_string());
    os::blocking(load).await?
}

async fn file_names(port: &Port) -> Option<Vec<String>> {
    let files = port.node().await.ok()?.files().await.ok()?;
    Some(
        files
            .iter()
            .map(|listed| listed.file.name.clone())
            .collect(),
    )
}

/// Returns the source's current settings, if it responds quickly.
pub(crate) async fn inspect_source(port: &Port) -> Option<Observation> {
    inspect_source_with(port, Logins::default()).await
}

/// A repeated inspection must share the backoff after a failed login, or it could lock the account.
pub(crate) async fn inspect_source_with(port: &Port, logins: Logins) -> Option<Observation> {
    const TIMEOUT: Duration = Duration::from_secs(2);
    let source = port.catalog().await.ok()?.source?;
    let config = port.config.borrow().clone();
    let identity = Identity {
        logins,
        ..identity(port)
    };
    timeout(TIMEOUT, inspect(&identity, &config, &source))
        .await
        .ok()?
        .ok()
}

fn identity(port: &Port) -> Identity {
    Identity {
        server_id: port.own.server_id,
        server_uuid: port.own.server_uuid,
        port: 0,
        keys: port.keys.clone(),
        logins: Logins::default(),
        config: None,
    }
}

fn node_settings(config: &Config, catalog: &Catalog) -> NodeSettings {
    let (admin, replicas) = (&config.admin, &config.replicas);
    let candidates = catalog
        .failover_state
        .candidates
        .iter()
        .map(|one| &one.definition);
    let stored = catalog.source.iter().chain(candidates).flat_map(|server| {
        let pems = [
            ("ssl_cert", &server.encryption.certificate),
            ("ssl_ca", &server.encryption.ca),
        ];
        pems.map(|(key, pem)| Validity::of_stored(key, &server.server().to_string(), pem.as_ref()?))
    });
    let stored: Vec<Validity> = stored.flatten().collect();
    let certificates = config.certificates.iter().chain(&stored);
    NodeSettings {
        has_admin_token: admin.token.is_some(),
        has_monitor_token: admin.monitor_token.is_some(),
        admin_allows_plaintext: !admin.requires_tls && !admin.listen.ip().is_loopback(),
        replicas_allow_plaintext: !replicas.requires_tls
            && !replicas.requires_certificate
            && !is_loopback(&replicas.listen),
        is_data_in_memory: os::is_in_memory(&config.data),
        has_archive: config.archive.is_some(),
        archive_error: None,
        config_error: None,
        certificate_warnings: certificates
            .filter_map(|validity| validity.warning(os::unix_time()))
            .collect(),
    }
}
