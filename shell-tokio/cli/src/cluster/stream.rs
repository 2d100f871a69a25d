//! Implements `kingbus streams`, and the draining of nodes.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use clap::{Args, Subcommand};
use kingbus_admin_api::endpoints;
use kingbus_admin_api::streams::{NewStream, StreamMove, StreamRebuild, StreamSettings};
use kingbus_api::alert::Severity;
use kingbus_api::input::{is_unlimited, size};
use kingbus_api::states::SourceState;
use kingbus_api::status::Status;
use kingbus_api::streams::{
    DEFAULT, Overview, StreamOverview, StreamState, parse_name, with_stream_option,
};
use kingbus_base::types::NodeId;
use kingbus_log::members::configured;
use kingbus_platform::config::units;
use serde_json::json;

use super::members_preview::{names, without_quorum};
use super::stream_preview;
use super::stream_rollback::roll_back;
use crate::booleans::BooleanArg as _;
use crate::client::node_args::ClusterArgs;
use crate::client::polling::{Poll, poll_after_change};
use crate::client::response;
use crate::client::{Client, note};
use crate::source::SourceArgs;
use crate::source::policy::abandoned_role;
use crate::status::standby_warning;
use crate::status::streams::{self, joined};
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::output::{Incomplete, done, json_only, message};
use crate::terminal::stall::StallArgs;
use crate::terminal::warning::{Warning, warn};

/// A new stream has a leader and has tried its source within this time, even if one of its nodes fails.
const CREATE_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval at which a waiting command says what it waits for.
const REMINDER_PAUSE: Duration = Duration::from_secs(15);

#[derive(Debug, Subcommand)]
pub(crate) enum StreamCommand {
    /// List the streams, with their nodes, sources and lag
    List(ClusterArgs),
    /// Create a stream, with a source if --host and --user are given
    Add {
        #[command(flatten)]
        stream: Target,
        #[command(flatten)]
        place: PlaceArgs,
        #[command(flatten)]
        settings: SettingsArgs,
        #[command(flatten, next_help_heading = "Source")]
        source: Box<SourceArgs>,
    },
    /// Change the port or the quota of a stream
    Set {
        #[command(flatten)]
        stream: Target,
        #[command(flatten)]
        settings: SettingsArgs,
        #[command(flatten)]
        stall: StallArgs,
    },
    /// Move a stream to other nodes, while it keeps running
    Move {
        #[command(flatten)]
        stream: Target,
        #[command(flatten)]
        place: PlaceArgs,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Discard one node's copy of a stream, and fetch it again from the other nodes
    Rebuild {
        #[command(flatten)]
        stream: Target,
        /// The node that has the copy
        #[arg(long, value_name = "ID")]
        node: u64,
    },
    /// Delete a stream with its binlog, accounts, consumers and sinks. Its archive is kept
    Remove {
        #[command(flatten)]
        stream: Target,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Target {
    /// The stream's name
    #[arg(value_parser = parse_name)]
    name: String,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Args)]
pub(crate) struct PlaceArgs {
    /// All nodes that are to store the stream [default: chosen by zone and load]
    #[arg(long, value_name = "ID,...", value_delimiter = ',')]
    #[arg(value_parser = |id: &str| id.trim().parse::<u64>())]
    nodes: Option<Vec<u64>>,
    /// Number of nodes: 3, 5, or 1 without redundancy [default: 3, or as before]
    #[arg(long, value_name = "N")]
    copies: Option<usize>,
    /// Wait for the change to complete [default: true]
    #[arg(long, boolean())]
    wait: Option<bool>,
}

impl PlaceArgs {
    fn waits(&self) -> bool {
        self.wait.unwrap_or(true)
    }
}

#[derive(Debug, Args)]
pub(crate) struct SettingsArgs {
    /// A MySQL port for this stream alone, or 0 for none
    #[arg(long, value_name = "PORT")]
    listen_port: Option<u16>,
    /// Pause ingest while this much binlog is retained, such as 500GB, or `unlimited`
    #[arg(long, value_name = "SIZE", value_parser = quota)]
    quota: Option<u64>,
    /// Reuse another stream's former name or port, although its replicas would apply this one's transactions
    #[arg(long)]
    allow_old_replicas: bool,
}

fn quota(text: &str) -> Result<u64> {
    match is_unlimited(text) {
        true => Ok(0),
        false => Ok(size::parse_limit(text)?),
    }
}

impl StreamCommand {
    pub(crate) fn run(self) -> Result<()> {
        match self {
            StreamCommand::List(cluster) => response(
                cluster.client()?.call(&endpoints::STREAMS)?,
                |all: Overview| streams::streams(&all.streams),
            ),
            StreamCommand::Add {
                stream,
                place,
                settings,
                source,
            } => {
                let client = stream.cluster.client()?;
                stream.create(&place, &settings, &source)?;
                stream_preview::warn_about_quota(&client, &stream.name);
                Ok(())
            }
            StreamCommand::Set {
                stream,
                settings:
                    SettingsArgs {
                        listen_port,
                        quota,
                        allow_old_replicas,
                    },
                stall,
            } => {
                if listen_port.is_none() && quota.is_none() {
                    bail!("Nothing to change. Give --listen-port or --quota.");
                }
                let settings = StreamSettings {
                    port: listen_port,
                    quota_bytes: quota,
                    allow_old_replicas,
                };
                let request = endpoints::CHANGE_STREAM.of(&stream.name).body(&settings);
                let client = stream.cluster.client()?;
                if !stall.proceed(stream_preview::stall_by_quota(&client, &stream.name, quota))? {
                    return Ok(());
                }
                client.call(&request)?;
                stream_preview::warn_about_quota(&client, &stream.name);
                message(&format!("Changed the stream '{}'.", stream.name))
            }
            StreamCommand::Move {
                stream,
                place,
                confirm,
            } => {
                let client = stream.cluster.client()?;
                let body = StreamMove {
                    nodes: place.nodes.clone(),
                    copies: place.copies,
                };
                if !stream_preview::confirm_move(&client, &stream.name, &body, &confirm)? {
                    return Ok(());
                }
                client.call(&endpoints::MOVE_STREAM.of(&stream.name).body(&body))?;
                stream.await_placement(&client, place.waits())
            }
            StreamCommand::Rebuild { stream, node } => {
                let client = stream.cluster.client()?;
                let body = StreamRebuild { node };
                client.call(&endpoints::REBUILD_STREAM.of(&stream.name).body(&body))?;
                stream.await_rebuild(&client, node)
            }
            StreamCommand::Remove { stream, confirm } => stream.delete(&confirm),
        }
    }
}

impl Target {
    fn find<'a>(&self, all: &'a Overview) -> Result<&'a StreamOverview> {
        all.stream(&self.name).with_context(|| {
            format!(
                "There is no stream '{}'. See `kingbus streams list`.",
                self.name
            )
        })
    }

    fn create(
        &self,
        place: &PlaceArgs,
        settings: &SettingsArgs,
        source: &SourceArgs,
    ) -> Result<()> {
        let (name, client, source) = (&self.name, self.cluster.client()?, source.optional_body()?);
        let body = NewStream {
            name: name.clone(),
            source,
            nodes: place.nodes.clone(),
            copies: place.copies,
            port: settings.listen_port,
            quota_bytes: settings.quota,
            allow_old_replicas: settings.allow_old_replicas,
        };
        client.call(&endpoints::CREATE_STREAM.body(&body))?;
        let mut poll = Poll::start();
        loop {
            let all = overview_after_change(&client)?;
            let stream = self.find(&all)?;
            let failure = all
                .alerts
                .iter()
                .find(|one| one.alert.severity == Severity::Critical && one.streams.contains(name));
            let is_served = all.nodes.iter().all(|node| {
                !node.reachable
                    || stream.nodes.contains(&node.node) == stream.serving.contains(&node.node)
            });
            let outcome = match (stream.source_state, failure) {
                _ if !place.waits() => String::new(),
                (Some(SourceState::Streaming), _) if is_served => {
                    if let Some(warning) = standby_warning(&client.in_stream(Some(name.clone()))) {
                        warn(warning.map(|text| with_stream_option(text, name)));
                    }
                    format!("Replicating from the source. Replicas log in as USER@{name}.")
                }
                (Some(_), _) if body.source.is_none() && stream.state != StreamState::Creating => {
                    format!("Configure its source with `kingbus source set --stream {name}`.")
                }
                (Some(_), Some(failure)) if failure.streams[0] == *name => {
                    // The next line says how to correct it, which depends on whether the stream is kept.
                    let cause = failure.alert.text.replace(" with `kingbus source set`", "");
                    bail!(
                        "{}\n{}",
                        with_stream_option(&cause, name),
                        roll_back(&self.cluster, stream)
                    );
                }
                _ if poll.is_over(CREATE_TIMEOUT) => {
                    json_only(&json!(stream))?;
                    bail!(Incomplete(format!(
                        "The stream '{name}' exists, but is not ready. Its first election needs a quorum \
                         of its nodes. See `kingbus status --stream {name}`."
                    )));
                }
                _ => {
                    poll.pause();
                    continue;
                }
            };
            return done(
                &format!(
                    "Created the stream '{name}' on {}.\n{outcome}",
                    nodes(stream)
                ),
                json!(stream),
            );
        }
    }

    /// A stream that lists a lost node never reaches its placement, so that is not waited for.
    fn await_rebuild(&self, client: &Client, node: u64) -> Result<()> {
        let all = overview_after_change(client)?;
        let (name, stream) = (&self.name, self.find(&all)?);
        let is_lost = |id: &&u64| all.nodes.iter().all(|member| member.node != **id);
        let Some(lost) = stream.nodes.iter().find(is_lost) else {
            return self.await_placement(client, false);
        };
        let text = format!(
            "Started rebuilding the copy on node {node}. Watch it with `kingbus status --stream {name}`.\n\
             Node {lost} is no longer a member, so the stream is listed as moving until you add a node with \
             `kingbus members add`."
        );
        done(&text, json!(stream))
    }

    fn await_placement(&self, client: &Client, waits: bool) -> Result<()> {
        let name = &self.name;
        let before = overview_after_change(client)?;
        for node in before.nodes.iter().filter(|node| !node.reachable) {
            if self.find(&before)?.nodes.contains(&node.node) {
                warn(Warning::Advice(format!(
                    "node {} is unreachable. Start it, or move the stream to other nodes",
                    node.node
                )));
            }
        }
        let all = wait(client, |all| {
            let stream = self.find(all)?;
            let is_waiting = waits && stream.state != StreamState::Ready;
            Ok(is_waiting.then(|| format!("The stream '{name}' is moving to {}", nodes(stream))))
        })?;
        let (stream, verb) = (
            self.find(&all)?,
            if waits { "is on" } else { "is moving to" },
        );
        if stream.nodes.len() == 1 && all.nodes.len() > 1 {
            warn(Warning::Advice(
                "the stream has only one copy, which is lost with that node's disk".to_owned(),
            ));
        }
        if stream.source.is_some() {
            note("Check that its replicas, including attached former sources, list these nodes.");
        }
        done(
            &format!("The stream '{name}' {verb} {}.", nodes(stream)),
            json!(stream),
        )
    }

    fn delete(&self, confirm: &ConfirmArgs) -> Result<()> {
        let (name, client) = (&self.name, self.cluster.client()?);
        if name == DEFAULT {
            bail!("The stream 'default' cannot be deleted. `kingbus source unset` stops it.");
        }
        let all = client.get(&endpoints::STREAMS)?;
        let stream = self.find(&all)?;
        // A moving stream is listed with its new nodes, whose copies may still be empty.
        let location = if stream.state == StreamState::Ready {
            nodes(stream)
        } else {
            "all nodes".to_owned()
        };
        let size = match stream.leader {
            Some(_) => units::bytes(stream.retained_bytes).to_string(),
            None => "an unknown amount".to_owned(),
        };
        let mut effect = format!(
            "This would delete the stream '{name}' from {location}: {size} of binlog, \
             and its accounts, consumers and sinks.\n\
             Connected replicas and other readers: {}\n",
            stream.replicas
        );
        let of_stream = self.cluster.client()?.in_stream(Some(name.clone()));
        if let Ok(Status { consumers, .. }) =
            of_stream.get(&endpoints::STATUS).map(|node| node.status)
            && !consumers.is_empty()
        {
            let names: Vec<_> = consumers.iter().map(|consumer| &consumer.name).collect();
            effect += &format!("Consumers and sinks: {}\n", joined(&names));
        }
        if let Some(source) = &stream.source {
            effect += &format!(
                "Commits on the source {source} will block if they wait for this stream.\n"
            );
        }
        if let Some(text) = abandoned_role(&of_stream) {
            effect += &format!("{}.\n", Warning::Advice(text.to_owned()));
        }
        effect +=
            "Stop its replicas, or they would replicate from a later stream with this name.\n";
        if all.streams.iter().any(|one| one.port.is_some()) {
            effect += "With both MySQL and MariaDB streams, the shared port then serves the oldest one's \
                flavor.\n";
        }
        effect += &format!(
            "Any archived files stay in streams/{name}-{}/.\n",
            stream.id
        );
        if confirm.insist("Delete the stream?", &effect)? {
            client.call(&endpoints::DELETE_STREAM.of(name))?;
            message(&format!("Deleted the stream '{name}'."))?;
        }
        Ok(())
    }
}

/// Returns the number of streams that a node stores.
pub(crate) fn count_on(all: &Overview, id: u64) -> u64 {
    let node = all
        .nodes
        .iter()
        .find(|node| node.node == configured(NodeId(id)).0);
    node.map_or(0, |node| node.streams)
}

/// Drains a node, and waits until it has no streams.
pub(crate) fn drain(client: &Client, id: u64) -> Result<()> {
    client.call(&endpoints::DRAIN.of(id))?;
    let left = |all: &Overview| Some(count_on(all, id)).filter(|count| *count > 0);
    wait(client, |all| {
        Ok(left(all).map(|count| format!("Streams left on node {id}: {count}")))
    })
    .map(drop)
}

/// Polls the overview for as long as `pending` describes something to wait for.
fn wait(
    client: &Client,
    pending: impl Fn(&Overview) -> Result<Option<String>>,
) -> Result<Overview> {
    let mut poll = Poll::start();
    let mut reminder = Instant::now();
    loop {
        let all = overview_after_change(client)?;
        let Some(mut text) = pending(&all)? else {
            return Ok(all);
        };
        if Instant::now() >= reminder {
            for node in all.nodes.iter().filter(|node| !node.reachable) {
                text += &format!("; node {} is unreachable", node.node);
            }
            let stuck = without_quorum(&all);
            if !stuck.is_empty() {
                text += &format!(
                    ". Streams without quorum cannot move: {}. Start their nodes, or use `kingbus \
                     recover` if those are permanently lost",
                    names(&stuck)
                );
            }
            note(&format!("{text}. This continues if you press Ctrl-C."));
            reminder += REMINDER_PAUSE;
        }
        poll.pause();
    }
}

fn overview_after_change(client: &Client) -> Result<Overview> {
    poll_after_change("`kingbus streams list`", || client.get(&endpoints::STREAMS))
}

fn nodes(stream: &StreamOverview) -> String {
    format!(
        "node{} {}",
        if stream.nodes.len() == 1 { "" } else { "s" },
        joined(&stream.nodes)
    )
}
