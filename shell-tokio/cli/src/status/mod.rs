//! Implements `kingbus status`, including `--watch` and `--check`.

mod archive;
pub(crate) mod cdc;
pub(crate) mod streams;
pub(crate) mod text;

use std::io::IsTerminal as _;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use clap::Args;
use kingbus_admin_api::cluster::{NodeStatus, ReadinessQuery};
use kingbus_admin_api::endpoints;
use kingbus_admin_api::source::{leaders_source, source_after};
use kingbus_api::alert::Severity;
use kingbus_api::standby;
use kingbus_api::states::SourceState;
use kingbus_api::status::Status;
use kingbus_log::state::failover_state::Server;
use serde_json::json;

use super::client::Client;
use super::client::failure;
use super::client::node_args::NodeArgs;
use super::client::response;
use super::terminal::output::{Incomplete, is_json, json_only, pretty, say};
use crate::client::polling::Poll;
use crate::terminal::warning::{Warning, warn};

/// Refresh interval of `--watch`.
const PAUSE: Duration = Duration::from_secs(2);

/// Timeout and polling interval while waiting for a new source to stream.
const STREAMING_TIMEOUT: Duration = Duration::from_secs(10);

/// The check reads what a new source has applied since the former one's last commit.
const EMPTY_CHECK_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_TIMEOUT: Duration = Duration::from_secs(3);
/// For about a second, the source can count kingbus's previous connection as another replica.
const STANDBY_RECHECK_DELAY: Duration = Duration::from_secs(2);

/// The leader probes the source's settings every 5 s, and reports once a second.
const PROBE_TIMEOUT: Duration = Duration::from_secs(8);

/// Exit codes of `--check`.
const FOUND: u8 = 1;
const NO_ANSWER: u8 = 2;

/// Moves the cursor to the top left and clears the screen.
const WIPE: &str = "\x1b[H\x1b[J";

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Print only critical alerts and warnings. Exit with 0 if there are none, 1 if there are any, and 2 if
    /// the node is unreachable
    #[arg(long)]
    check: bool,
    /// Refresh every 2 seconds
    #[arg(long, conflicts_with = "check")]
    watch: bool,
}

impl StatusArgs {
    /// Runs the command and returns the exit code.
    pub(crate) fn run(self) -> Result<u8> {
        if self.check {
            return Ok(self.checked());
        }
        let mut client = self.node.client()?;
        let colours = std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();
        let describe = |client: &Client, status: &NodeStatus| match &status.overview {
            Some(all) => {
                let version = text::version(&status.status);
                format!("{}\nversion   {version}\n", streams::overview(all, colours))
            }
            None => text::status(
                status,
                client.get(&endpoints::ARCHIVE).ok().as_ref(),
                colours,
            ),
        };
        if !self.watch {
            let status = client.call(&endpoints::STATUS)?;
            return response(status, |status| describe(&client, &status)).map(|()| 0);
        }
        loop {
            // Keep watching: an unresponsive node may come back.
            let status = client.call(&endpoints::STATUS);
            let has_failed = status.is_err();
            if is_json() {
                let value = match status {
                    Ok(json) => json.value,
                    Err(error) => json!({ "code": error.code(), "error": error.to_string() }),
                };
                say(&format!("{value}\n"))?;
            } else {
                let text = status
                    .and_then(|json| json.parse())
                    .map(|status| describe(&client, &status));
                let wipe = if colours { WIPE } else { "\n" };
                say(&format!(
                    "{wipe}{}",
                    text.unwrap_or_else(|error| format!("{error}\n"))
                ))?;
            }
            sleep(PAUSE);
            if has_failed {
                client = self.node.client().unwrap_or(client);
            }
        }
    }

    fn checked(&self) -> u8 {
        let status = match self.node.client().and_then(|client| fetch_status(&client)) {
            Ok(status) => status,
            Err(error) => {
                failure::report(&error);
                return NO_ANSWER;
            }
        };
        let mut alerts = status
            .overview
            .as_ref()
            .map_or(status.status.alerts, streams::alerts);
        alerts.retain(|alert| alert.severity != Severity::Notice);
        // If the output is closed, only the exit code matters.
        let _ = say(&match is_json() {
            true => pretty(&json!(alerts)),
            false => alerts
                .iter()
                .map(|one| text::alert_line(one) + "\n")
                .collect(),
        });
        if alerts.is_empty() { 0 } else { FOUND }
    }
}

/// Whether the source is refused, or still fails after it has had time to catch up with the cluster.
pub(crate) fn keeps_failing(client: &Client) -> bool {
    let mut poll = Poll::start();
    while let Ok(NodeStatus { status, .. }) = fetch_status(client) {
        let source = leaders_source(&status);
        if source.refused {
            return true;
        }
        if source.error.is_none() || source.state == SourceState::Paused {
            return false;
        }
        if poll.is_over(RETRY_TIMEOUT) {
            return source.state != SourceState::Streaming;
        }
        poll.pause();
    }
    false
}

/// Waits until the leader has noticed that semi-sync was enabled or disabled on the source, so that the next
/// command says correctly whether it blocks commits.
pub(crate) fn wait_for_semi_sync(client: &Client, is_on: bool) {
    let mut poll = Poll::start();
    while let Ok(NodeStatus { status, .. }) = fetch_status(client)
        && leaders_source(&status).semi_sync_enabled == Some(!is_on)
        && !poll.is_over(PROBE_TIMEOUT)
    {
        poll.pause();
    }
}

/// Waits briefly for a new source to stream, and describes the outcome.
pub(crate) fn wait_until_streaming(client: &Client) -> String {
    let mut poll = Poll::start();
    // The leader reports once a second. Ignore reports from before the change.
    let mut named_at = None;
    loop {
        let Ok(NodeStatus { status, .. }) = fetch_status(client) else {
            return "The node is not responding. Check `kingbus status`.\n".to_owned();
        };
        let named_at = *named_at.get_or_insert(status.applied);
        let source = source_after(&status, named_at);
        let state = source.map(|source| source.state);
        match (state, source.and_then(|source| source.error.as_ref())) {
            (Some(SourceState::Streaming), None) => {
                if let Some(warning) = standby_warning(client) {
                    warn(warning);
                }
                return "Replicating from the source.\n".to_owned();
            }
            (Some(SourceState::Failed | SourceState::Stalled), Some(error)) => {
                // A script may discard the output.
                warn(Warning::Advice(
                    "the settings are saved, but replication has stopped. That blocks semi-sync \
                     commits"
                        .to_owned(),
                ));
                return format!("Cannot replicate from the source: {error}\n");
            }
            (Some(SourceState::Paused), _) => {
                return "Replication is paused, so the settings were not tried. Check them with `kingbus \
                        source test`.\n"
                    .to_owned();
            }
            (state, _) if poll.is_over(STREAMING_TIMEOUT) => {
                let state = state.map_or("not connected yet", SourceState::as_str);
                return format!("Source state: {state}. Check `kingbus status`.\n");
            }
            (_, _) => poll.pause(),
        }
    }
}

/// Waits until a new source has been checked for empty transactions in place of stored ones. Fails if it has
/// any, or if the check does not end.
pub(crate) fn await_empty_check(client: &Client) -> Result<()> {
    let mut poll = Poll::start();
    loop {
        let status = fetch_status(client)?.status;
        let source = leaders_source(&status);
        let Some((host, port)) = source.host.clone().zip(source.port) else {
            return Ok(());
        };
        let server = Server { host, port }.to_string();
        if let Some(gtids) = status.promoted_without.get(&server) {
            bail!(Incomplete(format!(
                "kingbus replicates from {server}, but that server has skipped the stored transactions \
                 {gtids}. Follow the alert promoted-too-early in `kingbus status`."
            )));
        }
        if !status.source_unchecked || source.state != SourceState::Streaming {
            return Ok(());
        }
        if poll.is_over(EMPTY_CHECK_TIMEOUT) {
            bail!(Incomplete(format!(
                "kingbus replicates from {server}, but is still checking it for skipped transactions. If it \
                 finds any, `kingbus status` shows promoted-too-early."
            )));
        }
        poll.pause();
    }
}

/// Fails if a new source may differ from the former one.
pub(crate) fn require_no_doubt(status: &Status) -> Result<()> {
    if let Some(doubt) = &status.source_doubt {
        bail!(Incomplete(format!(
            "kingbus replicates from the new source, but that may differ from the former one in {doubt}. \
             Follow the alert source-differs before you rebuild any server."
        )));
    }
    Ok(())
}

/// Warns if kingbus has just joined the semi-sync of another replica. The alert takes longer.
pub(crate) fn standby_warning(client: &Client) -> Option<Warning> {
    let acknowledges = fetch_status(client).is_ok_and(|now| {
        let source = leaders_source(&now.status);
        source.semi_sync && source.semi_sync_enabled == Some(true)
    });
    if !acknowledges {
        return None;
    }
    let has_standby = || {
        let results = client.get(&endpoints::DOCTOR).unwrap_or_default();
        results.iter().any(|result| result.check == standby::CHECK)
    };
    if !has_standby() {
        return None;
    }
    sleep(STANDBY_RECHECK_DELAY);
    has_standby().then(|| Warning::Advice(format!("{} {}", standby::RISK, standby::REMEDY)))
}

/// Checks that the node serves replicas. The error gives the reason if it does not.
pub(crate) fn health(client: &Client) -> Result<()> {
    let NodeStatus {
        status,
        overview,
        catching_up,
        ..
    } = fetch_status(client)?;
    if overview.is_some() && !catching_up.is_empty() {
        let names = catching_up.join(", ");
        bail!(
            "these streams have not caught up since the node started: {names}. See `kingbus status`"
        );
    }
    if status.serving
        || overview.is_some()
            && client
                .download(&endpoints::READYZ.query(&ReadinessQuery::default()), |_| {
                    Ok(())
                })
                .is_ok()
    {
        return json_only(&json!({ "serving": true }));
    }
    let because = status.not_serving_because;
    let because = because.unwrap_or_else(|| "starting".to_owned());
    Err(anyhow!("not serving replicas: {because}"))
}

pub(crate) fn fetch_status(client: &Client) -> Result<NodeStatus> {
    Ok(client.call(&endpoints::STATUS)?.parse()?)
}
