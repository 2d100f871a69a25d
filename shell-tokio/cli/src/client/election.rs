//! Repeats a request that was refused only because an election is in progress.

use std::thread::sleep;
use std::time::{Duration, Instant};

use kingbus_admin_api::endpoints;
use kingbus_api::refusal::ErrorCode;
use kingbus_base::backoff::Backoff;

use super::{Client, ClientError};
use crate::terminal::progress;

/// How long a command waits for a leader. An election takes about a second.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause between two attempts.
const PAUSE: Backoff = Backoff::new(100, 1_000);

impl Client {
    /// Calls `attempt` until it is no longer refused for lack of a leader, or the time is up.
    ///
    /// A request that was refused with `no_leader` or `not_leader` has had no effect. One that timed
    /// out may have, so it is never repeated.
    pub(crate) fn with_leader<T>(
        &self,
        attempt: impl Fn() -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let needs_leader = |error: &ClientError| {
            matches!(error.code(), ErrorCode::NoLeader | ErrorCode::NotLeader)
        };
        let mut result = attempt();
        let deadline = Instant::now() + self.leader_timeout;
        let mut pause_ms = 0;
        while result.as_ref().is_err_and(needs_leader) && Instant::now() < deadline {
            progress::show("Waiting for a leader to be elected");
            pause_ms = PAUSE.next_ms(pause_ms);
            sleep(Duration::from_millis(pause_ms));
            progress::show("");
            // Each refused attempt is an event in the timeline, so wait for a leader first.
            if !self.reports_no_leader() {
                result = attempt();
            }
        }
        result.map_err(|error| match error.code() {
            ErrorCode::NoLeader => ClientError::NoLeader {
                waited: self.leader_timeout,
            },
            _ => error,
        })
    }

    fn reports_no_leader(&self) -> bool {
        let status = self
            .call_once(&endpoints::STATUS)
            .and_then(|json| json.parse());
        status.is_ok_and(|node| node.status.leader.is_none())
    }
}
