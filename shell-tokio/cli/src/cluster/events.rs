//! Implements `kingbus events`, which prints the cluster's timeline.

use std::collections::{BTreeMap, BTreeSet};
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

use crate::client::fleet::{Fleet, OfStream, ScopeArgs};
use crate::client::{Client, note};
use crate::terminal::output::{is_json, pretty, say, show};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// With `--all-streams`, a poll takes one request for each stream.
const FLEET_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// `--follow` looks for new events among this many. One from another node can arrive out of order.
const FOLLOW_WINDOW: usize = 500;

const HEADER: &str = "TIME (UTC)           NODE  KIND      SEVERITY  EVENT\n";

/// The arguments of `kingbus events`.
#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    #[command(flatten)]
    scope: ScopeArgs,
    /// Show the events since this time, such as "2 hours ago" or "2026-12-22 10:00" (UTC)
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Show only these comma-separated kinds: cluster, source, failover, summary, binlog, alert, operator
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
        let default = if self.since.is_some() { EVENTS_MAX } else { 50 };
        let limit = self.limit.unwrap_or(default);
        if self.scope.all_streams {
            return self.run_all(limit);
        }
        let client = self.scope.node.client()?;
        let all = client.get(&self.request(limit.max(FOLLOW_WINDOW)))?;
        let newest = &all[all.len().saturating_sub(limit)..];
        if is_json() && !self.follow {
            return show(&pretty(&json!(newest)));
        }
        let header = if is_json() { "" } else { HEADER };
        let lines: String = newest.iter().map(line).collect();
        show(&format!("{header}{lines}"))?;
        match self.follow {
            true => self.print_new(client, ids(&all)),
            false => Ok(()),
        }
    }

    fn print_new(&self, mut client: Client, mut seen: BTreeSet<(u64, u64)>) -> Result<()> {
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
                    client = self.scope.node.client().unwrap_or(client);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn run_all(&self, limit: usize) -> Result<()> {
        let mut seen = BTreeMap::new();
        let (all, completeness) = self.poll_all(limit.max(FOLLOW_WINDOW), &mut seen)?;
        let newest = &all[all.len().saturating_sub(limit)..];
        if is_json() && !self.follow {
            show(&pretty(&json!(newest)))?;
        } else {
            let header = if is_json() { "" } else { HEADER };
            show(&format!("{header}{}", lines_of_streams(newest)))?;
        }
        if !self.follow || seen.is_empty() {
            return completeness;
        }
        let mut error = completeness.err();
        let mut reported = None;
        loop {
            let text = error.map(|error| format!("{error:#}"));
            if let Some(text) = text.as_ref().filter(|_| text != reported) {
                note(text);
            }
            reported = text;
            sleep(FLEET_POLL_INTERVAL);
            error = match self.poll_all(FOLLOW_WINDOW, &mut seen) {
                Ok((new, completeness)) => {
                    say(&lines_of_streams(&new))?;
                    completeness.err()
                }
                // The node may be restarting.
                Err(error) => Some(error),
            };
        }
    }

    /// Returns the events that have not been `seen`, oldest first, and an error for the missing streams.
    fn poll_all(
        &self,
        limit: usize,
        seen: &mut BTreeMap<String, BTreeSet<(u64, u64)>>,
    ) -> Result<(Vec<OfStream<TimelineEvent>>, Result<()>)> {
        let fleet = Fleet::open(&self.scope.node.cluster)?;
        let responses = fleet.ask(|client| client.call(&self.request(limit))?.parse());
        let completeness = responses.require_all();
        let names = fleet.names();
        seen.retain(|name, _| names.contains(&name.as_str()));
        let mut all = Vec::new();
        for (stream, events) in responses.received {
            let old = seen
                .insert(stream.clone(), ids(&events))
                .unwrap_or_default();
            let new = events
                .into_iter()
                .filter(|event| !old.contains(&(event.node, event.id)));
            all.extend(new.map(|item| OfStream {
                stream: stream.clone(),
                item,
            }));
        }
        all.sort_by(|a, b| a.item.time.cmp(&b.item.time));
        Ok((all, completeness))
    }

    fn request(&self, limit: usize) -> Request<Vec<TimelineEvent>> {
        endpoints::EVENTS.query(&EventsQuery {
            since: self.since.clone(),
            kind: self.kind.clone(),
            limit: Some(limit),
        })
    }
}

fn lines_of_streams(events: &[OfStream<TimelineEvent>]) -> String {
    let with_stream = |event: &OfStream<TimelineEvent>| {
        if is_json() {
            return format!("{}\n", json!(event));
        }
        let text = format!("[{}] {}", event.stream, event.item.text);
        line(&TimelineEvent {
            text,
            ..event.item.clone()
        })
    };
    events.iter().map(with_stream).collect()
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
