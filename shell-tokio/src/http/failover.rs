//! Serves the endpoints for failover candidates, automatic failover and switchover.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use kingbus_core::api::refusal::{ErrorCode, Refusal};
use kingbus_core::api::states::SourceState;
use kingbus_core::api::status::{FailoverStatus, SourceStatus};
use kingbus_core::log::state::failover_state::{Candidate, FailoverChange, Policy, Server};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tracing::info;

use super::operations::Started;
use super::signature::JsonBody;
use super::source::leaders_source;
use super::{Done, Port, bad_request, error};
use crate::config::new_source::{self, NewSource};
use crate::config::user_input;

/// With a shorter delay, a mere restart of the source would trigger a failover.
const AFTER_MS_MIN: u64 = 1_000;

/// A switchover completes or is abandoned within this time.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(90);

/// Body of `POST /v1/source/candidates`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NewCandidate {
    /// Same fields as in `PUT /source`.
    pub server: NewSource,
    /// Lower values are preferred; defaults to 100.
    #[serde(default = "usual")]
    pub priority: u32,
}

/// Body of `PUT /v1/source/failover`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NewFailover {
    /// Fail over automatically after this many milliseconds without a source. None: only on an
    /// operator's request.
    #[serde(default)]
    pub after_ms: Option<u64>,
    /// Whether failover makes a read-only candidate writable. Otherwise that must be done
    /// externally.
    #[serde(default)]
    pub promotes: bool,
}

/// Body of `POST /v1/source/switch`.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NewSwitch {
    /// `HOST:PORT` of the new source; defaults to the best candidate.
    #[serde(default)]
    pub to: Option<String>,
}

/// A node receives the leader's health report within this time.
const REPORT_DELAY_MAX: Duration = Duration::from_secs(3);

fn usual() -> u32 {
    100
}

/// Parses `HOST:PORT` or a bare host.
pub fn server(text: &str) -> Result<Server, String> {
    let (host, port) = user_input::server(text, 3306)?;
    Ok(Server { host, port })
}

pub(super) async fn candidates(State(port): State<Port>) -> Result<Json<FailoverStatus>, Response> {
    let status = port.status().await?;
    let failover_state = leaders_source(&status).failover_state.clone();
    Ok(Json(failover_state.unwrap_or_default()))
}

pub(super) async fn add(
    State(port): State<Port>,
    body: JsonBody<NewCandidate>,
) -> Result<Json<Done>, Response> {
    let new = body.parse_redacted().map_err(bad_request)?;
    let candidate = Box::new(Candidate {
        definition: new_source::definition(new.server, &port.keys).map_err(bad_request)?,
        priority: new.priority,
        named_by: None,
    });
    info!(
        "an operator adds the candidate {}",
        candidate.definition.server()
    );
    change(&port, FailoverChange::Add(candidate)).await
}

pub(super) async fn remove(
    State(port): State<Port>,
    Path(named): Path<String>,
) -> Result<Json<Done>, Response> {
    let server = server(&named).map_err(bad_request)?;
    info!("an operator removes the candidate {server}");
    change(&port, FailoverChange::Remove(server)).await
}

pub(super) async fn failover(
    State(port): State<Port>,
    body: JsonBody<NewFailover>,
) -> Result<Json<Done>, Response> {
    let NewFailover { after_ms, promotes } = body.parse().map_err(bad_request)?;
    if after_ms.is_some_and(|ms| ms < AFTER_MS_MIN) {
        let text =
            "after_ms must be 1000 or more: a source that is only started again stays the source";
        return Err(error(StatusCode::BAD_REQUEST, text));
    }
    info!("an operator changes when the source is replaced by itself");
    let policy = Policy { after_ms, promotes };
    change(&port, FailoverChange::Policy(policy)).await
}

async fn change(port: &Port, change: FailoverChange) -> Result<Json<Done>, Response> {
    port.done(|requests| async move { requests.change_failover(change).await })
        .await
}

pub(super) async fn switch(
    State(port): State<Port>,
    body: JsonBody<NewSwitch>,
) -> Result<Started, Response> {
    let new = match body.is_empty() {
        true => Ok(NewSwitch::default()),
        false => body.parse(),
    };
    let to = new.and_then(|new| new.to.as_deref().map(server).transpose());
    let to = to.map_err(bad_request)?;
    let what = match &to {
        Some(to) => format!("have {to} take the source's place"),
        None => "have the best candidate take the source's place".to_owned(),
    };
    info!("an operator begins: {what}");
    let this = port.clone();
    port.begin(what, async move {
        let requests = this.node().await?;
        let before = this
            .status()
            .await
            .map_err(|_| Refusal::unavailable("the node is being stopped"))?;
        requests.switch_source(to).await?;
        this.switched(leaders_source(&before)).await
    })
}

impl Port {
    /// Waits until the cluster replicates from a different source. Fails with the reason if the
    /// switchover was abandoned.
    async fn switched(&self, before: &SourceStatus) -> Result<String, Refusal> {
        let failed = |source: &SourceStatus| source.failover_state.as_ref()?.failed.clone();
        let begun = Instant::now();
        while begun.elapsed() < SWITCH_TIMEOUT {
            sleep(Duration::from_millis(100)).await;
            let Ok(status) = self.status().await else {
                continue;
            };
            let now = leaders_source(&status);
            let runs = |one: &FailoverStatus| one.switching_to.is_some();
            if now.failover_state.as_ref().is_none_or(runs) {
                continue;
            }
            // If another node is the leader, its report may arrive here a little later.
            let is_news = failed(now) != failed(before) || begun.elapsed() > REPORT_DELAY_MAX;
            let is_other = (&now.host, now.port) != (&before.host, before.port);
            match (failed(now), &now.host, now.port) {
                (Some(text), ..) if is_news => return Err(Refusal::rejected(text)),
                (_, Some(host), Some(port)) if is_other && now.state == SourceState::Streaming => {
                    return Ok(format!("the source is {host}:{port} now\n"));
                }
                (..) => {}
            }
        }
        let text = "no other source took over in time: kingbus source candidates says how they are";
        Err(Refusal::new(ErrorCode::Timeout, text))
    }
}
