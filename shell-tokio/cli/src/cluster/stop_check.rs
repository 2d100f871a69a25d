//! Implements `kingbus members ok-to-stop`, which runs the core's check for each stream of a node.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use clap::Args;
use kingbus_admin_api::endpoints;
use kingbus_api::input::duration;
use kingbus_api::refusal::ErrorCode;
use kingbus_api::states::NodeRole;
use kingbus_api::status::Status;
use kingbus_node::members::stop_check::{Blocker, CONFIRMATION_MS_MAX, StopCheck, judge_absent};
use serde_json::json;

use crate::client::fleet::Fleet;
use crate::client::node_args::ClusterArgs;
use crate::client::note;
use crate::terminal::output::{done, json_only};
use crate::terminal::warning::{Warning, warn};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum number of streams in the text. The JSON has all of them.
const LINES_MAX: usize = 20;

/// The streams that cannot spare the node, by name.
pub(super) type Blockers = BTreeMap<String, Blocker>;

#[derive(Debug, Args)]
pub(crate) struct StopCheckArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Repeat the check for up to this long, such as 10min
    #[arg(long, value_name = "DURATION", value_parser = duration::parse_ms)]
    wait: Option<u64>,
    /// Only warn about streams that have fewer than 3 voters or have already lost quorum
    #[arg(long)]
    best_effort: bool,
}

impl StopCheckArgs {
    pub(super) fn run(&self) -> Result<()> {
        self.cluster.require_one_node()?;
        let started = Instant::now();
        let mut reported = String::new();
        loop {
            let fleet = Fleet::open(&self.cluster)?;
            let node = fleet.status().status.node;
            let blockers = check(&fleet)?;
            let is_ok = blockers
                .values()
                .all(|blocker| self.best_effort && blocker.is_unavoidable);
            let streams: Vec<_> = blockers
                .iter()
                .map(|(name, blocker)| json!({ "stream": name, "text": blocker.text }))
                .collect();
            let fields = json!({ "node": node, "ok_to_stop": is_ok, "blockers": streams });
            let text = describe(node, &blockers);
            if is_ok {
                if !blockers.is_empty() {
                    warn(Warning::Advice(text));
                }
                return done(&format!("Node {node} may stop now."), fields);
            }
            if started.elapsed() >= Duration::from_millis(self.wait.unwrap_or(0)) {
                json_only(&fields)?;
                if fleet.status().status.role == NodeRole::Outside {
                    bail!(
                        "{text}\nThis node is not a member, so its view may be stale. You can stop it if \
                         `kingbus members list` on a member does not list it."
                    );
                }
                bail!("{text}\nDo not stop it yet. See `kingbus status` and `kingbus doctor`.");
            }
            if text != reported {
                note(&format!("Waiting: {text}"));
                reported = text;
            }
            sleep(POLL_INTERVAL);
        }
    }
}

/// Checks all streams. That takes a second or more, because the other nodes must report again.
pub(super) fn check(fleet: &Fleet<'_>) -> Result<Blockers> {
    let mut blockers = Blockers::new();
    let mut pending = Vec::new();
    let own = fleet.status();
    for name in fleet.names() {
        if let Some(status) = local_status(fleet, name)? {
            pending.push((name, StopCheck::begin(&status)));
        } else if let Some(stream) = own.overview.as_ref().and_then(|all| all.stream(name))
            && let Err(blocker) = judge_absent(stream, own.status.node)
        {
            blockers.insert(name.to_owned(), blocker);
        }
    }
    let started = Instant::now();
    let elapsed_ms = || started.elapsed().as_millis() as u64;
    while !pending.is_empty() {
        sleep(POLL_INTERVAL);
        let is_last = elapsed_ms() >= CONFIRMATION_MS_MAX;
        for (name, check) in std::mem::take(&mut pending) {
            let asked_ms = elapsed_ms();
            match local_status(fleet, name)?.map(|status| check.judge(&status, asked_ms)) {
                Some(Err(blocker)) if is_last || blocker.is_unavoidable => {
                    blockers.insert(name.to_owned(), blocker);
                }
                Some(Err(_)) => pending.push((name, check)),
                Some(Ok(())) | None => {}
            }
        }
    }
    Ok(blockers)
}

pub(super) fn describe(node: u64, blockers: &Blockers) -> String {
    let mut text = format!("without node {node}, these streams have no caught-up quorum:");
    for (name, blocker) in blockers.iter().take(LINES_MAX) {
        text += &format!("\n  {name}: {}", blocker.text);
    }
    if blockers.len() > LINES_MAX {
        text += &format!("\n  and {} more", blockers.len() - LINES_MAX);
    }
    text
}

/// Returns `None` if the stream is not running on the node, or has just been deleted.
fn local_status(fleet: &Fleet<'_>, name: &str) -> Result<Option<Status>> {
    match fleet.local(name).call_once(&endpoints::STATUS) {
        Err(error) if matches!(error.code(), ErrorCode::WrongNode | ErrorCode::NotFound) => {
            Ok(None)
        }
        response => Ok(Some(response?.parse()?.status)),
    }
}
