//! Serves the endpoints for failover candidates, automatic failover and switchover.

use std::time::Duration;

use axum::Json;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::Response;
use kingbus_admin_api::Done;
use kingbus_admin_api::source::{
    FailoverUpdate, NewCa, NewCandidate, NewComparison, NewFailover, NewLoss, NewSwitch,
    leaders_source, source_after,
};
use kingbus_api::failover::{CandidateStatus, Check, CheckCode, FailoverStatus};
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::states::SourceState;
use kingbus_api::status::{SourceStatus, Status};
use kingbus_base::invalid::InvalidValue;
use kingbus_failover::{Request, Switchover};
use kingbus_ingest::check;
use kingbus_log::state::failover_state::{Candidate, FailoverChange, NamedPolicy, Server};
use kingbus_log::state::safeguards::{ComparedServer, ComparisonResult};
use kingbus_log::state::verification::CaKey;
use kingbus_platform::config::new_source::NewSource;
use kingbus_platform::config::user_input;
use kingbus_sql_client::known_servers;
use tokio::time::{Instant, sleep, timeout};
use tracing::info;

use super::precheck::{self, PrecheckQuery};
use crate::server::signature::JsonBody;
use crate::v1::cluster::operations::Started;
use crate::{Port, bad_request, error, node_refusal};

const AFTER_MS_MIN: u64 = 1_000;
const DELAY_TOO_SHORT: &str =
    "after_ms must be at least 1000, or a mere restart of the source would cause a failover.";

/// A switchover completes or is abandoned within this time.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(240);

/// A node receives the leader's health report within this time.
const REPORT_DELAY_MAX: Duration = Duration::from_secs(3);
const REPORT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A former source has this long to connect to a node and to apply a transaction.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(20);

/// A source that responds has its role persisted within this time.
const PERSIST_TIMEOUT: Duration = Duration::from_secs(6);

const PRIORITY_DEFAULT: u32 = 100;

const DRY_RUN_PASSED: &str = "The switchover would be accepted. It is still abandoned if the target does not \
    catch up, or fails a check meanwhile.\n";

/// Parses `HOST:PORT` or a bare host.
pub(crate) fn server(text: &str) -> Result<Server, InvalidValue> {
    let (host, port) = user_input::server(text, 3306)?;
    Ok(Server { host, port })
}

pub(crate) async fn candidates(port: Port) -> Result<Json<FailoverStatus>, Response> {
    let status = port.status().await?;
    if status.leader.is_none() && status.source.host.is_some() {
        let text =
            "Only the leader checks the candidates, and there is none. See `kingbus status`.";
        return Err(node_refusal(Refusal::new(ErrorCode::NoLeader, text)));
    }
    // The leader's report may be older than a change that this node has just confirmed.
    let catalog = port.catalog().await?;
    let status = port
        .await_report_of(&catalog.failover_state.candidates, status)
        .await?;
    let policy = catalog.failover_state.policy;
    let mut reported = leaders_source(&status)
        .failover_state
        .clone()
        .unwrap_or_default();
    reported
        .source_warnings
        .retain(|check| check.code != CheckCode::UnpersistedRole || catalog.is_restoring_role());
    Ok(Json(FailoverStatus {
        after_ms: policy.after_ms,
        promotes: policy.promotes,
        attaches_old_source: policy.attaches,
        allows_data_loss: policy.allows_data_loss,
        ..reported
    }))
}

fn reports_candidates(source: &SourceStatus, candidates: &[Candidate]) -> bool {
    let reported = source.failover_state.iter().flat_map(|now| &now.candidates);
    let reported = reported.map(|one| (&one.host, one.port, &one.user, one.priority));
    reported.eq(candidates.iter().map(|one| {
        let server = &one.definition;
        (&server.host, server.port, &server.user, one.priority)
    }))
}

pub(crate) async fn add(
    port: Port,
    query: PrecheckQuery,
    body: JsonBody<NewCandidate>,
) -> Result<Json<Done>, Response> {
    let NewCandidate { server, priority } = body.parse_redacted().map_err(bad_request)?;
    let catalog = port.catalog().await?;
    let (host, server_port) = server.server(None).map_err(bad_request)?;
    let stored = catalog.failover_state.candidate(&Server {
        host,
        port: server_port,
    });
    let server = match stored {
        Some(_) => server.with_defaults_if_complete(),
        // Accounts replicate, so the source's user name is usually right.
        None if server.user.is_none() && catalog.source.is_some() => Ok(NewSource {
            port: Some(server_port),
            ..server
        }),
        None => server.with_defaults(),
    };
    let base = stored
        .map(|one| &one.definition)
        .or(catalog.source.as_ref());
    let candidate = Box::new(Candidate {
        definition: server
            .and_then(|new| new.apply(base, &port.keys))
            .map_err(bad_request)?,
        priority: priority
            .or(stored.map(|one| one.priority))
            .unwrap_or(PRIORITY_DEFAULT),
        named_by: None,
    });
    let precheck = precheck::parse(query).map_err(bad_request)?;
    port.check_candidate(precheck, &candidate.definition)
        .await?;
    info!(
        "request to add the candidate {}",
        candidate.definition.server()
    );
    change(&port, FailoverChange::Add(candidate)).await
}

pub(crate) async fn remove(port: Port, Path(named): Path<String>) -> Result<Json<Done>, Response> {
    let server = server(&named).map_err(bad_request)?;
    info!("request to remove the candidate {server}");
    change(&port, FailoverChange::Remove(server)).await
}

pub(crate) async fn failover(
    port: Port,
    body: JsonBody<NewFailover>,
) -> Result<Json<Done>, Response> {
    let body = body.parse().map_err(bad_request)?;
    if body.after_ms.is_some_and(|ms| ms < AFTER_MS_MIN) {
        return Err(error(StatusCode::BAD_REQUEST, DELAY_TOO_SHORT));
    }
    let named = NamedPolicy {
        after_ms: body.after_ms,
        promotes: body.promotes,
        attaches: body.attach_old_source,
        allows_data_loss: body.allow_data_loss,
    };
    let stored = port.catalog().await?.failover_state.policy;
    let policy = stored
        .enabled(named)
        .map_err(|cause| error(StatusCode::BAD_REQUEST, &cause.to_string()))?;
    info!("request to change the failover policy");
    let done = change(&port, FailoverChange::Policy(policy)).await?;
    port.await_persisted_role().await;
    Ok(done)
}

pub(crate) async fn update_policy(
    port: Port,
    body: JsonBody<FailoverUpdate>,
) -> Result<Json<Done>, Response> {
    let body = body.parse().map_err(bad_request)?;
    if body.after_ms.is_some_and(|ms| ms < AFTER_MS_MIN) {
        return Err(error(StatusCode::BAD_REQUEST, DELAY_TOO_SHORT));
    }
    let named = NamedPolicy {
        after_ms: body.after_ms,
        promotes: body.promotes,
        attaches: body.attach_old_source,
        allows_data_loss: body.allow_data_loss,
    };
    if named == NamedPolicy::default() {
        return Err(error(StatusCode::BAD_REQUEST, "Nothing to change."));
    }
    let stored = port.catalog().await?.failover_state.policy;
    let update = stored
        .plan_update(named)
        .map_err(|cause| node_refusal(Refusal::rejected(cause.to_string())))?;
    info!("request to change the failover policy");
    let done = change(&port, FailoverChange::UpdatePolicy(update)).await?;
    let policy = port.catalog().await?.failover_state.policy;
    if policy.updated(update) != Ok(policy) {
        let text = "Another change of the failover policy has overridden this one. See `kingbus candidates`.";
        return Err(node_refusal(Refusal::rejected(text)));
    }
    port.await_persisted_role().await;
    Ok(done)
}

async fn change(port: &Port, change: FailoverChange) -> Result<Json<Done>, Response> {
    port.done(|requests| async move { requests.change_failover(change).await })
        .await
}

pub(crate) async fn switch(port: Port, body: JsonBody<NewSwitch>) -> Result<Started, Response> {
    let new = match body.is_empty() {
        true => Ok(NewSwitch::default()),
        false => body.parse(),
    };
    let new = new.map_err(bad_request)?;
    if new.cancel {
        info!("request to cancel the switchover");
        let this = port.clone();
        return port.begin("cancel the switchover".to_owned(), async move {
            this.node().await?.failover(Request::Cancel).await?;
            Ok("Canceled the switchover. The source is unchanged.\n".to_owned())
        });
    }
    let to = new
        .to
        .as_deref()
        .map(server)
        .transpose()
        .map_err(bad_request)?;
    let target = to
        .as_ref()
        .map_or("the best candidate".to_owned(), Server::to_string);
    let verb = if new.dry_run {
        "check a switchover"
    } else {
        "switch over"
    };
    let what = format!("{verb} to {target}");
    info!(
        "request to {what}{}",
        if new.force { ", with --force" } else { "" }
    );
    let this = port.clone();
    port.begin(what, async move {
        let node = this.node().await?;
        let before = this
            .status()
            .await
            .map_err(|_| Refusal::unavailable("the node is not responding"))?;
        let policy = node.catalog().await?.failover_state.policy;
        let attaches = new.attach_old_source.unwrap_or(policy.attaches);
        let request = Request::Switchover(Switchover {
            is_dry_run: new.dry_run,
            to,
            force: new.force,
            attaches,
        });
        match node.failover(request).await {
            Ok(()) if new.dry_run => {
                return Ok(DRY_RUN_PASSED.to_owned());
            }
            result => result?,
        }
        let before = leaders_source(&before);
        let text = this.await_switchover(before, new.force).await?;
        match attaches {
            true => this.await_attachment(before, text).await,
            false => Ok(text),
        }
    })
}

pub(crate) async fn start_maintenance(
    port: Port,
    Path(named): Path<String>,
) -> Result<Json<Done>, Response> {
    let server = server(&named).map_err(bad_request)?;
    info!("request to start the maintenance of {server}");
    port.done(|node| async move { node.set_maintenance(server, true).await })
        .await
}

pub(crate) async fn end_maintenance(
    port: Port,
    Path(named): Path<String>,
) -> Result<Json<Done>, Response> {
    let server = server(&named).map_err(bad_request)?;
    info!("request to end the maintenance of {server}");
    port.done(|node| async move { node.set_maintenance(server, false).await })
        .await
}

pub(crate) async fn accept_ca(port: Port, body: JsonBody<NewCa>) -> Result<Json<Done>, Response> {
    let body = body.parse().map_err(bad_request)?;
    let server = server(&body.server).map_err(bad_request)?;
    let key: CaKey = body.fingerprint.parse().map_err(bad_request)?;
    info!("request to accept the CA {key} for {server}");
    if offered_ca(&port, &server)
        .await?
        .is_some_and(|offered| offered != key)
    {
        return Err(bad_request(format!(
            "fingerprint: {server} sends another CA than that. Copy the fingerprint from its alert"
        )));
    }
    port.done(|node| async move { node.accept_ca(server, key).await })
        .await
}

/// Returns the self-signed CA that a server sends now, if it responds.
async fn offered_ca(port: &Port, server: &Server) -> Result<Option<CaKey>, Response> {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let catalog = port.catalog().await?;
    let mut all = catalog.definitions().cloned().chain(catalog.query_server());
    let Some(definition) = all.find(|one| one.server() == *server) else {
        return Ok(None);
    };
    known_servers::lock().take_offered(server);
    // The login is expected to fail, after the handshake.
    let _ = timeout(TIMEOUT, check::check(&definition, &port.keys)).await;
    Ok(known_servers::lock().take_offered(server))
}

pub(crate) async fn record_comparison(
    port: Port,
    Path(named): Path<String>,
    body: JsonBody<NewComparison>,
) -> Result<Json<Done>, Response> {
    let server = server(&named).map_err(bad_request)?;
    let body = body.parse().map_err(bad_request)?;
    info!("request to record a comparison of {server} with the source");
    let catalog = async { port.node().await?.applied_catalog().await };
    let safeguards = catalog.await.map_err(node_refusal)?.safeguards;
    let seen = body.server_uuid.map(|uuid| ComparedServer {
        uuid,
        has_stored_order: (body.retrieved.as_ref())
            .is_some_and(|retrieved| safeguards.proves_order(uuid, retrieved)),
    });
    let result = ComparisonResult {
        different: body.different.into_iter().collect(),
        equal: body.equal.into_iter().collect(),
        is_complete: body.complete,
    };
    port.done(|node| async move { node.record_comparison(server, seen, result).await })
        .await
}

pub(crate) async fn accept_loss(
    port: Port,
    body: JsonBody<NewLoss>,
) -> Result<Json<Done>, Response> {
    let body = body.parse().map_err(bad_request)?;
    let server = server(&body.server).map_err(bad_request)?;
    info!("request to abandon the transactions that {server} is missing");
    port.done(|node| async move { node.accept_loss(server, body.gtids).await })
        .await
}

pub(crate) async fn skip_hook(port: Port) -> Result<Json<Done>, Response> {
    info!("request to skip the failing hook");
    port.done(|node| async move { node.failover(Request::SkipHook).await })
        .await
}

impl Port {
    /// The next command may take kingbus away from the source. If this times out, the status has a warning.
    pub(crate) async fn await_persisted_role(&self) {
        let deadline = Instant::now() + PERSIST_TIMEOUT;
        while Instant::now() < deadline
            && self
                .catalog()
                .await
                .is_ok_and(|catalog| catalog.is_restoring_role())
        {
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Waits until the new source takes writes and the `after` hook has run once.
    async fn await_switchover(
        &self,
        before: &SourceStatus,
        force: bool,
    ) -> Result<String, Refusal> {
        let failed_before = before
            .failover_state
            .as_ref()
            .and_then(|status| status.failed.as_ref());
        let (begun, mut unchanged_since) = (Instant::now(), None);
        while begun.elapsed() < SWITCH_TIMEOUT {
            sleep(Duration::from_millis(100)).await;
            let Ok(status) = self.status().await else {
                continue;
            };
            let source = leaders_source(&status);
            let Some(now) = source
                .failover_state
                .as_ref()
                .filter(|now| now.switching_to.is_none())
            else {
                unchanged_since = None;
                continue;
            };
            // If another node is the leader, its report may arrive here a little later.
            let is_news =
                now.failed.as_ref() != failed_before || begun.elapsed() > REPORT_DELAY_MAX;
            let is_other = (&source.host, source.port) != (&before.host, before.port);
            let address = format!(
                "{}:{}",
                source.host.as_deref().unwrap_or_default(),
                source.port.unwrap_or(0)
            );
            match (&now.failed, now.hook.as_ref().map(|hook| &hook.error)) {
                (Some(text), _) if is_news && is_other => {
                    return Err(Refusal::rejected(format!(
                        "{text} The source is now {address}."
                    )));
                }
                // An abandoned operation names the source itself, but a failed promotion does not.
                (Some(text), _) if is_news && text.contains(&format!("{address} remains")) => {
                    return Err(Refusal::rejected(text.clone()));
                }
                (Some(text), _) if is_news => {
                    return Err(Refusal::rejected(format!(
                        "{text} The source is still {address}."
                    )));
                }
                // A failover from the target has cleared the reason.
                _ if !is_other
                    && unchanged_since.get_or_insert_with(Instant::now).elapsed()
                        > REPORT_DELAY_MAX =>
                {
                    return Err(Refusal::rejected(format!(
                        "The new source failed, and {address} is the source again. See `kingbus events`."
                    )));
                }
                _ if !is_other || source.state != SourceState::Streaming => {}
                (_, Some(None)) => {}
                (_, Some(Some(error))) => {
                    return Err(Refusal::rejected(format!(
                        "The source is now {address}, but the `after` hook failed: {error}. It is retried \
                         until it succeeds or you run `kingbus failover skip-hook`."
                    )));
                }
                (_, None) => {
                    return Ok(report(
                        &address,
                        before.failover_state.as_ref().filter(|_| force),
                        now,
                    ));
                }
            }
        }
        let text = "The switchover has not finished yet. See `kingbus candidates`.";
        Err(Refusal::new(ErrorCode::Timeout, text))
    }

    /// Returns the status once the leader's report has these candidates, or is as recent as `status`.
    async fn await_report_of(
        &self,
        candidates: &[Candidate],
        mut status: Box<Status>,
    ) -> Result<Box<Status>, Response> {
        let applied = status.applied;
        let deadline = Instant::now() + REPORT_DELAY_MAX;
        while !reports_candidates(leaders_source(&status), candidates)
            && source_after(&status, applied).is_none()
            && status.leader.is_some_and(|leader| leader != status.node)
            && Instant::now() < deadline
        {
            sleep(REPORT_POLL_INTERVAL).await;
            status = self.status().await?;
        }
        Ok(status)
    }

    /// Waits until the old source replicates. `text` describes the switchover.
    async fn await_attachment(&self, old: &SourceStatus, text: String) -> Result<String, Refusal> {
        let (begun, mut problem) = (Instant::now(), String::new());
        while begun.elapsed() < ATTACH_TIMEOUT {
            let status = self.status().await.ok();
            let failover = status
                .as_ref()
                .and_then(|status| leaders_source(status).failover_state.as_ref());
            if let Some(failover) = failover {
                let mut all = failover.candidates.iter();
                let server = all
                    .find(|one| (Some(&one.host), Some(one.port)) == (old.host.as_ref(), old.port));
                match server.and_then(attachment_problem) {
                    Some(found) => problem = found,
                    None => return Ok(text),
                }
            }
            sleep(Duration::from_millis(100)).await;
        }
        Err(Refusal::rejected(format!(
            "{text}The old source does not replicate from kingbus: {problem}"
        )))
    }
}

/// Explains why a former source is not seen to replicate. One that is down is attached when it returns.
fn attachment_problem(server: &CandidateStatus) -> Option<String> {
    use CheckCode::{
        ApplierError, ErrantGtids, LostGtids, NotReplicating, PurgedGtids, ReceiverError,
    };
    let mut checks = server.blockers.iter().chain(&server.warnings);
    let found = checks.find(|check| {
        [
            ErrantGtids,
            LostGtids,
            PurgedGtids,
            ApplierError,
            ReceiverError,
            NotReplicating,
        ]
        .contains(&check.code)
    });
    let is_lagging = !server.ready && server.blockers.is_empty();
    found
        .map(|check| check.text.clone())
        .or_else(|| is_lagging.then(|| server.text.clone()))
}

/// Describes a completed switchover. `forced` is the status before one that accepted blockers.
fn report(address: &str, forced: Option<&FailoverStatus>, now: &FailoverStatus) -> String {
    let accepted = forced.into_iter().flat_map(|before| {
        let target = before
            .candidates
            .iter()
            .filter(|one| format!("{}:{}", one.host, one.port) == address);
        before
            .source_blockers
            .iter()
            .chain(target.flat_map(|one| &one.blockers))
    });
    let line = |label: &str, check: &Check| format!("{label}: {}\n", check.text);
    let mut text = format!("The source is now {address}.\n");
    text.extend(
        accepted
            .filter(|check| check.forceable)
            .map(|check| line("Accepted by --force", check)),
    );
    text.extend(
        now.source_warnings
            .iter()
            .map(|check| line("Warning", check)),
    );
    text
}
