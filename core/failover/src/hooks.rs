//! Runs the operator's hooks as steps of an operation: one at a time, and again until they succeed.

use kingbus_api::failover::HookStatus;
use kingbus_base::backoff::Backoff;
use kingbus_base::types::Tick;
use kingbus_log::state::failover_state::Server;
use serde::Serialize;

/// A hook command is killed, and a webhook request is abandoned, after this time.
pub const HOOK_TIMEOUT_MS: u64 = 30_000;

const RETRY: Backoff = Backoff::new(1_000, 10_000);

/// One event for the operator's hooks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Hook {
    pub event: HookEvent,
    /// The same in every run for one failover or switchover.
    pub operation: u64,
    /// `None` for `promote`.
    pub from: Option<Server>,
    pub to: Server,
}

/// The step at which a hook runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum HookEvent {
    /// Before writes stop. A failure vetoes the operation.
    Before,
    /// Fences a source that kingbus cannot make read-only.
    Fence,
    /// Makes the new source writable.
    Promote,
    /// The new source takes writes.
    After,
}

impl HookEvent {
    /// Returns the value of `KINGBUS_EVENT`.
    pub fn as_str(self) -> &'static str {
        match self {
            HookEvent::Before => "before",
            HookEvent::Fence => "fence",
            HookEvent::Promote => "promote",
            HookEvent::After => "after",
        }
    }
}

/// The runs of one hook on this leader.
#[derive(Debug, Serialize)]
pub(crate) struct HookRuns {
    pub(crate) hook: Hook,
    /// The task in flight, and when it started.
    pub(crate) running: Option<(u64, Tick)>,
    /// The result of the latest run, and when it ended.
    pub(crate) result: Option<(Result<(), String>, Tick)>,
    failures: u32,
}

impl HookRuns {
    pub(crate) fn new(hook: Hook) -> HookRuns {
        HookRuns {
            hook,
            running: None,
            result: None,
            failures: 0,
        }
    }

    pub(crate) fn is_due(&self, now: Tick) -> bool {
        let delay_ms = RETRY.delay_ms(self.failures);
        match &self.result {
            _ if self.running.is_some() => false,
            None => true,
            Some((Ok(()), _)) => false,
            Some((Err(_), at)) => at.after_ms(delay_ms) <= now,
        }
    }

    pub(crate) fn finish(&mut self, result: Result<(), String>, now: Tick) {
        self.failures = self.failures.saturating_add(result.is_err().into());
        (self.running, self.result) = (None, Some((result, now)));
    }

    pub(crate) fn error(&self) -> Option<&str> {
        self.result.as_ref()?.0.as_ref().err().map(String::as_str)
    }

    pub(crate) fn status(&self) -> HookStatus {
        HookStatus {
            operation: self.hook.operation,
            event: self.hook.event.as_str().to_owned(),
            error: self.error().map(str::to_owned),
        }
    }
}
