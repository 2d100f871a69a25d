//! Implements `kingbus source candidates`, `add`, `remove`, `failover` and `switch`.

use clap::Args;
use kingbus_core::api::status::FailoverStatus;
use kingbus_core::log::state::failover_state::Server;
use serde_json::json;

use super::client::{Method, encoded};
use super::listings;
use super::node_args::NodeArgs;
use super::output::{pretty, say};
use super::source::SourceArgs;
use super::status_text::table;
use crate::config::user_input;

const PATH: &str = "/v1/source/candidates";

/// Lists them.
#[derive(Debug, Args)]
pub struct ListArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// As JSON
    #[arg(long)]
    json: bool,
}

/// Adds one.
#[derive(Debug, Args)]
pub struct AddArgs {
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    source: Box<SourceArgs>,
    /// The lowest is taken first
    #[arg(long, default_value_t = 100)]
    priority: u32,
}

/// Removes one.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Its name or address, and port
    #[arg(value_name = "HOST:PORT")]
    server: String,
}

/// Says when it happens by itself.
#[derive(Debug, Args)]
pub struct FailoverArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// After so long without a source, such as 5s
    #[arg(long, value_name = "TIME", required_unless_present = "off")]
    after: Option<String>,
    /// Make a candidate writable that is read-only; otherwise somebody else has to do that
    #[arg(long)]
    promote: bool,
    /// Never: an operator replaces the source
    #[arg(long, conflicts_with_all = ["after", "promote"])]
    off: bool,
}

/// Has another one take over.
#[derive(Debug, Args)]
pub struct SwitchArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Which candidate [default: the best]
    #[arg(value_name = "HOST:PORT")]
    to: Option<String>,
    /// Say what would be done, and do nothing
    #[arg(long)]
    dry_run: bool,
}

impl ListArgs {
    pub(super) fn run(&self) -> Result<(), String> {
        let value = self.node.client()?.ask(Method::Get, PATH)?;
        if self.json {
            return say(&pretty(&value));
        }
        let status = parse(value)?;
        let rows = status.candidates.iter().map(|one| {
            [
                Server {
                    host: one.host.clone(),
                    port: one.port,
                }
                .to_string(),
                one.priority.to_string(),
                match one.read_only {
                    Some(true) => "read-only".to_owned(),
                    Some(false) => "writable".to_owned(),
                    None => "?".to_owned(),
                },
                one.text.clone(),
            ]
        });
        let rows: Vec<_> = rows.collect();
        say(&(table(["SERVER", "PRIORITY", "WRITES", ""], &rows) + "\n" + &policy(&status)))
    }
}

fn parse(value: serde_json::Value) -> Result<FailoverStatus, String> {
    serde_json::from_value(value)
        .map_err(|error| format!("a list of another version ({error}): use --json"))
}

fn policy(status: &FailoverStatus) -> String {
    let mut text = match (status.after_ms, status.promotes) {
        (None, _) => "by itself: never; see kingbus source failover\n".to_owned(),
        (Some(ms), true) => format!(
            "by itself: after {} s, the best is made writable\n",
            ms / 1_000
        ),
        (Some(ms), false) => format!(
            "by itself: after {} s, to one that somebody made writable\n",
            ms / 1_000
        ),
    };
    if let Some(to) = &status.switching_to {
        text += &format!("the store is going over to {to}\n");
    }
    if let Some(failed) = &status.failed {
        text += &format!("the last try failed: {failed}\n");
    }
    text
}

impl AddArgs {
    pub(super) fn run(&self) -> Result<(), String> {
        let body = json!({ "server": self.source.body()?, "priority": self.priority });
        self.node.client()?.ask(Method::Post(body), PATH)?;
        say("done: `kingbus source candidates` says how it is\n")
    }
}

impl RemoveArgs {
    pub(super) fn run(&self) -> Result<(), String> {
        let path = format!("{PATH}/{}", encoded(&self.server));
        self.node.client()?.ask(Method::Delete, &path)?;
        say("done: it does not take over\n")
    }
}

impl FailoverArgs {
    pub(super) fn run(&self) -> Result<(), String> {
        let after = self.after.as_deref().map(|text| {
            user_input::span(text)
                .ok_or_else(|| format!("--after: `{text}` is no time such as 5s or 1min"))
        });
        let after_ms = after.transpose()?.map(|span| span.as_millis() as u64);
        let body = json!({ "after_ms": after_ms, "promotes": self.promote });
        self.node
            .client()?
            .ask(Method::Put(body), "/v1/source/failover")?;
        say(match self.off {
            true => "done: only an operator replaces the source\n",
            false => "done: a majority of the nodes has it\n",
        })
    }
}

impl SwitchArgs {
    pub(super) fn run(&self) -> Result<(), String> {
        let client = self.node.client()?;
        if self.dry_run {
            let status = parse(client.ask(Method::Get, PATH)?)?;
            return say(&self.plan(&status)?);
        }
        let body = json!({ "to": self.to });
        let begun = client.ask(Method::Post(body), "/v1/source/switch")?;
        say(&listings::wait_for_operation(&client, &begun)?)
    }

    /// Describes the steps of the switchover, or fails if it is not possible.
    fn plan(&self, status: &FailoverStatus) -> Result<String, String> {
        let to = match &self.to {
            Some(to) => crate::http::failover::server(to)?.to_string(),
            None => status
                .next
                .clone()
                .ok_or("no candidate can take over now")?,
        };
        let name = |one: &&kingbus_core::api::status::CandidateStatus| {
            format!("{}:{}", one.host, one.port) == to
        };
        let one = status.candidates.iter().find(name);
        let one = one.ok_or_else(|| format!("{to} is no candidate"))?;
        if one.is_source {
            return Err(format!("{to} is the source already"));
        }
        let mut steps = vec![
            "the source is made read-only, if it is there, and all that it has is stored"
                .to_owned(),
            "nothing more is acknowledged to it".to_owned(),
        ];
        if !one.ready {
            steps.push(format!(
                "{to} gets what it lacks from this store ({})",
                one.text
            ));
        }
        if one.read_only != Some(false) {
            steps.push(format!("{to} is made writable, and replicates from nobody"));
        }
        steps.push(format!("{to} is followed"));
        let steps = steps
            .iter()
            .zip(1..)
            .map(|(step, number)| format!("{number}. {step}\n"));
        Ok(steps.collect())
    }
}
