//! Implements `kingbus source candidates`, `add`, `remove`, `failover` and `switch`.

use std::time::{Duration, Instant};

use clap::Args;
use kingbus_core::api::failover::{CheckCode, FailoverStatus};
use kingbus_core::api::input::duration;
use serde_json::{Value, json};

use super::client::{Client, Method, encoded};
use super::node_args::NodeArgs;
use super::output::{pretty, say, show};
use super::source::SourceArgs;
use super::{failover_text, listings};

const PATH: &str = "/v1/source/candidates";

/// How long a listing waits for the first check of a new candidate.
const FIRST_CHECK_TIMEOUT: Duration = Duration::from_secs(7);

/// Arguments of `source candidates`.
#[derive(Debug, Args)]
pub struct ListArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// As JSON
    #[arg(long)]
    json: bool,
}

/// Arguments of `source add`.
#[derive(Debug, Args)]
pub struct AddArgs {
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    source: Box<SourceArgs>,
    /// Lower values are preferred [default: unchanged, or 100]
    #[arg(long)]
    priority: Option<u32>,
}

/// Arguments of `source remove`.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The candidate
    #[arg(value_name = "HOST:PORT")]
    server: String,
}

/// Arguments of `source failover`.
#[derive(Debug, Args)]
pub struct FailoverArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Fail over when the source has been unreachable for this long, such as 5s
    #[arg(long, value_name = "TIME", required_unless_present = "off")]
    after: Option<String>,
    /// Promote the best candidate, and keep all other servers read-only. Without this, kingbus only follows
    /// a candidate that another tool has promoted
    #[arg(long)]
    promote: bool,
    /// Attach the old source as a replica when it returns without errant GTIDs
    #[arg(long, requires = "promote")]
    attach_old_source: bool,
    /// Disable automatic failover
    #[arg(long, conflicts_with_all = ["after", "promote"])]
    off: bool,
}

/// Arguments of `source switch`.
#[derive(Debug, Args)]
pub struct SwitchArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The new source [default: the best candidate]
    #[arg(value_name = "HOST:PORT")]
    to: Option<String>,
    /// Show the checks and the steps, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Accept the blockers that --dry-run lists, which can lose data
    #[arg(long)]
    force: bool,
    /// Attach the old source as a replica afterwards
    #[arg(long)]
    attach_old_source: bool,
}

impl ListArgs {
    pub(super) fn run(&self) -> Result<(), String> {
        let value = checked_status(&self.node.client()?)?;
        if self.json {
            return say(&pretty(&value));
        }
        let status = parse(value)?;
        show(&(failover_text::candidates(&status) + "\n" + &failover_text::summary(&status)))
    }
}

/// Returns the failover status once every server has been checked.
fn checked_status(client: &Client) -> Result<Value, String> {
    let start = Instant::now();
    loop {
        let value = client.ask(Method::Get, PATH)?;
        let is_pending = parse(value.clone()).is_ok_and(|status| {
            let candidates = status.candidates.iter().flat_map(|one| &one.blockers);
            candidates
                .chain(&status.source_blockers)
                .any(|check| check.code == CheckCode::NotChecked)
        });
        if !is_pending || start.elapsed() > FIRST_CHECK_TIMEOUT {
            return Ok(value);
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn parse(value: Value) -> Result<FailoverStatus, String> {
    serde_json::from_value(value)
        .map_err(|error| format!("The node runs another version ({error}). Use --json."))
}

/// Adds the flags that are set to a request. An older node would reject the fields even if false.
fn with_flags(mut body: Value, flags: &[(&str, bool)]) -> Value {
    for (name, _) in flags.iter().filter(|(_, is_set)| *is_set) {
        body[*name] = true.into();
    }
    body
}

pub(super) fn skip_hook(node: &NodeArgs) -> Result<(), String> {
    node.client()?
        .ask(Method::Post(json!({})), "/v1/source/skip-hook")?;
    say("Skipped the hook.\n")
}

impl AddArgs {
    pub(super) fn run(&self) -> Result<(), String> {
        let mut body = json!({ "server": self.source.body()? });
        if let Some(priority) = self.priority {
            body["priority"] = priority.into();
        }
        self.node.client()?.ask(Method::Post(body), PATH)?;
        say("Saved the candidate. Check it with `kingbus source candidates`.\n")
    }
}

impl RemoveArgs {
    pub(super) fn run(&self) -> Result<(), String> {
        let path = format!("{PATH}/{}", encoded(&self.server));
        self.node.client()?.ask(Method::Delete, &path)?;
        say("Removed the candidate.\n")
    }
}

impl FailoverArgs {
    pub(super) fn run(&self) -> Result<(), String> {
        let after_ms = self.after.as_deref().map(|text| {
            match duration::parse_ms(text).map_err(|error| format!("--after: {error}"))? {
                ms @ 1_000.. => Ok(ms),
                _ => Err(format!("--after: `{text}` must be at least 1s")),
            }
        });
        let after_ms = after_ms.transpose()?;
        let body = json!({ "after_ms": after_ms, "promotes": self.promote });
        let body = with_flags(body, &[("attach_old_source", self.attach_old_source)]);
        self.node
            .client()?
            .ask(Method::Put(body), "/v1/source/failover")?;
        say(match (self.off, self.promote) {
            (true, _) => "Disabled automatic failover.\n",
            (false, true) => "Enabled automatic failover.\n",
            (false, false) => {
                "kingbus now follows a candidate that another tool promotes. To have kingbus \
                               promote one, add --promote.\n"
            }
        })
    }
}

impl SwitchArgs {
    pub(super) fn run(&self) -> Result<(), String> {
        let client = self.node.client()?;
        let flags = [
            ("force", self.force),
            ("attach_old_source", self.attach_old_source),
            ("dry_run", self.dry_run),
        ];
        let body = with_flags(json!({ "to": self.to }), &flags);
        let mut steps = String::new();
        if self.dry_run {
            let status = parse(checked_status(&client)?)?;
            say(&(failover_text::candidates(&status) + "\n"))?;
            steps = failover_text::plan(&status, self.to.clone(), self.attach_old_source);
        }
        let begun = client.ask(Method::Post(body), "/v1/source/switch")?;
        say(&(listings::wait_for_operation(&client, &begun)? + &steps))
    }
}
