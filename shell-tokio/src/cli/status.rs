//! Implements `kingbus status`, including `--watch` and `--check`.

use std::io::IsTerminal as _;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use kingbus_core::api::alert::Severity;
use kingbus_core::api::states::SourceState;

use super::client::{Client, Method, note};
use super::node_args::NodeArgs;
use super::output::{pretty, say, show};
use super::status_text;
use crate::http::source::source_after;
use crate::http::status::NodeStatus;

/// Refresh interval of `--watch`.
const PAUSE: Duration = Duration::from_secs(2);

/// Timeout and polling interval while waiting for a new source to stream.
const STREAMING_TIMEOUT: Duration = Duration::from_secs(10);
const STREAMING_POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Exit codes of `--check`.
const FOUND: u8 = 1;
const NO_ANSWER: u8 = 2;

/// Moves the cursor to the top left and clears the screen.
const WIPE: &str = "\x1b[H\x1b[J";

/// What `kingbus status` is told.
#[derive(Debug, Args)]
pub(super) struct StatusArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// All there is, as JSON
    #[arg(long)]
    json: bool,
    /// Only what is wrong, for scripts: ends with 0 if nothing is, 1 if something is, 2 without an answer.
    /// Notices do not count
    #[arg(long, conflicts_with = "json")]
    check: bool,
    /// Show it again every other second
    #[arg(long, conflicts_with_all = ["json", "check"])]
    watch: bool,
}

impl StatusArgs {
    /// Runs the command and returns the exit code.
    pub(super) fn run(self) -> Result<u8, String> {
        if self.check {
            return Ok(self.checked());
        }
        let client = self.node.client()?;
        if self.json {
            return say(&pretty(&client.ask(Method::Get, "/status")?)).map(|()| 0);
        }
        let colours = std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();
        if !self.watch {
            return show(&status_text::status(&fetch_status(&client)?, colours)).map(|()| 0);
        }
        loop {
            // Keep watching: an unresponsive node may come back.
            let text = fetch_status(&client).map(|status| status_text::status(&status, colours));
            let text = text.unwrap_or_else(|error| error + "\n");
            let wipe = if colours { WIPE } else { "\n" };
            say(&format!("{wipe}{text}"))?;
            sleep(PAUSE);
        }
    }

    fn checked(&self) -> u8 {
        let status = match self.node.client().and_then(|client| fetch_status(&client)) {
            Ok(status) => status,
            Err(text) => {
                note(&text);
                return NO_ANSWER;
            }
        };
        let alerts = status.status.alerts.iter();
        let wrong = alerts.filter(|alert| alert.severity != Severity::Notice);
        let text: String = wrong
            .map(|one| status_text::alert_line(one) + "\n")
            .collect();
        if text.is_empty() {
            return 0;
        }
        // If the output is closed, only the exit code matters.
        let _ = say(&text);
        FOUND
    }
}

/// Waits briefly for a new source to stream, and describes the outcome.
pub(super) fn wait_until_streaming(client: &Client) -> String {
    let until = Instant::now() + STREAMING_TIMEOUT;
    // The leader reports once a second. Ignore reports from before the change.
    let mut named_at = None;
    loop {
        let Ok(NodeStatus { status, .. }) = fetch_status(client) else {
            return String::new();
        };
        let named_at = *named_at.get_or_insert(status.applied);
        let source = source_after(&status, named_at);
        let state = source.map(|source| source.state);
        match (state, source.and_then(|source| source.error.as_ref())) {
            (Some(SourceState::Streaming), None) => return "the source streams\n".to_owned(),
            (Some(SourceState::Failed), Some(error)) => {
                return format!("but it is not followed: {error}\n");
            }
            (state, _) if Instant::now() >= until => {
                let state = state.map_or("not followed yet", SourceState::as_str);
                return format!("the source is {state}: `kingbus status` says more\n");
            }
            (_, _) => sleep(STREAMING_POLL_INTERVAL),
        }
    }
}

/// Checks that the node serves replicas. The error gives the reason if it does not.
pub(super) fn serves(client: &Client) -> Result<(), String> {
    let status = fetch_status(client)?.status;
    if status.serving {
        return Ok(());
    }
    let because = status.not_serving_because;
    let because = because.unwrap_or_else(|| "not yet".to_owned());
    Err(format!("replicas are not served: {because}"))
}

pub fn fetch_status(client: &Client) -> Result<NodeStatus, String> {
    let value = client.ask(Method::Get, "/status")?;
    serde_json::from_value(value)
        .map_err(|error| format!("a status of another version ({error}): use --json"))
}
