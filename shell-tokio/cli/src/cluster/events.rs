//! Implements `kingbus events`, which prints the cluster's timeline.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use kingbus_admin_api::cluster::EventsQuery;
use kingbus_admin_api::endpoints;
use kingbus_admin_api::request::Request;
use kingbus_api::alert::Severity;
use kingbus_api::refusal::ErrorCode;
use kingbus_api::timeline::{EVENTS_MAX, TimelineEvent};
use kingbus_base::text::printable;
use serde_json::json;

use crate::client::node_args::NodeArgs;
use crate::client::{Client, note};
use crate::terminal::output::{is_json, pretty, say, show};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// `--follow` looks for new events among this many. One from another node can arrive out of order.
const FOLLOW_WINDOW: usize = 500;

const HEADER: &str = "TIME (UTC)           NODE  KIND      SEVERITY  EVENT\n";

/// The arguments of `kingbus events`.
#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Show the events since this time, such as "2 hours ago" or "2026-12-22 10:00" (UTC)
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Show only these kinds, separated by commas: cluster, source, failover, binlog, alert, operator
    #[arg(long, value_name = "KINDS")]
    kind: Option<String>,
    /// Show at most this many of the newest events [default: 50, or all with --since]
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,
    /// Keep printing new events; with --json, one object per line
    #[arg(long, short)]
    follow: bool,
}

impl EventsArgs {
    /// Runs the command. The error is a message for the user.
    pub(crate) fn run(self) -> Result<()> {
        let client = self.node.client()?;
        let default = if self.since.is_some() { EVENTS_MAX } else { 50 };
        let limit = self.limit.unwrap_or(default);
        let all = client.get(&self.request(limit.max(FOLLOW_WINDOW)))?;
        let newest = &all[all.len().saturating_sub(limit)..];
        if is_json() && !self.follow {
            return show(&pretty(&json!(newest)));
        }
        let header = if is_json() { "" } else { HEADER };
        let lines: String = newest.iter().map(line).collect();
        show(&format!("{header}{lines}"))?;
        match self.follow {
            true => self.print_new(&client, ids(&all)),
            false => Ok(()),
        }
    }

    fn print_new(&self, client: &Client, mut seen: BTreeSet<(u64, u64)>) -> Result<()> {
        let mut is_down = false;
        loop {
            sleep(POLL_INTERVAL);
            match client.get(&self.request(FOLLOW_WINDOW)) {
                Ok(all) => {
                    let new = all.iter().filter(|one| !seen.contains(&(one.node, one.id)));
                    say(&new.map(line).collect::<String>())?;
                    (seen, is_down) = (ids(&all), false);
                }
                // The node may be restarting.
                Err(error) if error.code() == ErrorCode::Unavailable => {
                    if !std::mem::replace(&mut is_down, true) {
                        note(&error.to_string());
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn request(&self, limit: usize) -> Request<Vec<TimelineEvent>> {
        endpoints::EVENTS.query(&EventsQuery {
            since: self.since.clone(),
            kind: self.kind.clone(),
            limit: Some(limit),
        })
    }
}

fn line(event: &TimelineEvent) -> String {
    if is_json() {
        return format!("{}\n", json!(event));
    }
    let TimelineEvent {
        node, kind, text, ..
    } = event;
    let time = event.time.replace('T', " ");
    let severity = match event.severity {
        Severity::Critical => "critical",
        Severity::Warning => "warning",
        Severity::Notice => "notice",
    };
    let actor = event.actor.as_ref().map(|actor| format!(" [{actor}]"));
    let actor = actor.unwrap_or_default();
    let line = format!("{time:.19}  {node:<4}  {kind:<8}  {severity:<8}  {text}{actor}");
    format!("{}\n", printable(&line))
}

fn ids(events: &[TimelineEvent]) -> BTreeSet<(u64, u64)> {
    events.iter().map(|event| (event.node, event.id)).collect()
}
