//! Tracks the latest observation of each server, and the one task that may be running on it.

use std::collections::BTreeMap;
use std::sync::Arc;

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::Tick;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::failover_state::{CANDIDATES_MAX, Server};
use kingbus_log::state::verification::ChannelCa;
use kingbus_mysql::{
    Action, ChangeError, LOCK_WAIT_TIMEOUT, Lock, Observation, Slice, Subject, Unobserved,
    VisitResult,
};
use serde::Serialize;

use crate::integrity::{Account, Mismatch};
use crate::tables::{Comparison, Listing};

/// Maximum number of watched servers: the source, the candidates and the former sources.
pub const SERVERS_MAX: usize = 1 + 2 * CANDIDATES_MAX;

/// A binlog is stalled once the same check has waited this long for it. The idle session of a lost leader
/// ends sooner.
const STALLED_MS: u64 = 5_000;

pub(crate) type Servers = BTreeMap<Server, Watch>;

/// The leader's knowledge of one server.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Watch {
    pub(crate) reach: Reach,
    /// When `reach` took its current kind.
    pub(crate) reach_since: Tick,
    /// The latest observation, however old.
    pub(crate) seen: Option<Arc<Observation>>,
    /// When the latest finished visit was started. Its result is at least this recent.
    pub(crate) asked_at: Option<Tick>,
    /// When it finished.
    pub(crate) finished_at: Tick,
    pub(crate) running: Option<Running>,
    /// The error code and message of the latest change, if the server rejected it.
    pub(crate) rejected: Option<(u16, String)>,
    /// The latest change, and when it finished.
    pub(crate) last_change: Option<(Vec<Action>, Tick)>,
    /// When the server was first observed to be writable.
    pub(crate) writable_since: Option<Tick>,
    /// Whether it is writable because it restarted.
    pub(crate) started_writable: bool,
    /// When it was last observed to be writable, or when the watch began.
    pub(crate) writable_until: Tick,
    /// Since when its commits have been locked out.
    pub(crate) locked_since: Option<Tick>,
    /// Since when the same check has been waiting for its binlog.
    pub(crate) binlog_busy_since: Option<Tick>,
    /// Since when its channel has been failing.
    pub(crate) failing_since: Option<Tick>,
    /// When its executed set last changed.
    pub(crate) progressed_at: Tick,
    /// The GTIDs that were last judged errant.
    pub(crate) errant: GtidSet,
    /// When the visit finished that they are from.
    pub(crate) judged_at: Tick,
    /// Those that a later visit has shown to precede a promotion. A single visit can read `read_only` before
    /// the promotion, and the GTIDs after the first writes.
    pub(crate) confirmed_errant: GtidSet,
    /// The cluster's executed set at the previous visit and at the latest. A replica that has the
    /// former is keeping up.
    pub(crate) store_at_visits: [Option<GtidSet>; 2],
    /// The channel that was last identified as ours.
    pub(crate) own_channel: Option<String>,
    /// Whether this leader has renewed the dates of the variables that kingbus has persisted there.
    pub(crate) is_redated: bool,
    /// The verdict on its latest observation.
    pub(crate) mismatch: Option<Mismatch>,
    /// Whether this leader has seen a reset that is not in the log yet.
    pub(crate) was_reset: bool,
    /// The stored transactions that it has gained without replication since the source stopped taking writes.
    pub(crate) hand_applied: GtidSet,
    /// How it last verified the nodes. The log has this only once the upgrade is finalized.
    pub(crate) channel_ca: Option<ChannelCa>,
    pub(crate) account: Account,
    /// Its tables, if it is the source.
    pub(crate) listing: Option<Arc<Listing>>,
    pub(crate) tables: Comparison,
}

/// How a server responded to the latest visit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) enum Reach {
    #[default]
    Unknown,
    Observed,
    /// It is alive, but could not be observed: it refused the login, or the connection broke.
    Answered(String),
    /// Nothing came from it.
    Silent(String),
}

/// A task in flight.
#[derive(Debug, Serialize)]
pub(crate) struct Running {
    pub(crate) number: u64,
    pub(crate) at: Tick,
    /// Empty if the task only observes.
    pub(crate) actions: Vec<Action>,
    pub(crate) tables: Option<Slice>,
}

impl Watch {
    /// Returns the latest observation, unless the server has failed to answer since.
    pub(crate) fn current(&self) -> Option<&Arc<Observation>> {
        self.seen.as_ref().filter(|_| self.reach == Reach::Observed)
    }

    /// Whether the latest visit was started at or after `at`.
    pub(crate) fn is_as_of(&self, at: Tick) -> bool {
        self.asked_at >= Some(at)
    }

    /// Returns since when the server has been unable to write its binlog, and so to commit.
    pub(crate) fn stalled_since(&self) -> Option<Tick> {
        self.current()?;
        self.binlog_busy_since
            .filter(|since| self.is_as_of(since.after_ms(STALLED_MS)))
    }

    pub(crate) fn is_changing(&self) -> bool {
        self.running
            .as_ref()
            .is_some_and(|running| !running.actions.is_empty())
    }

    pub(crate) fn is_silent(&self) -> bool {
        matches!(self.reach, Reach::Silent(_))
    }

    /// Whether these were the latest actions, whatever became of them.
    pub(crate) fn has_tried(&self, actions: &[Action]) -> bool {
        self.last_change
            .as_ref()
            .is_some_and(|(last, _)| last == actions)
    }

    /// Returns why the latest visit failed.
    pub(crate) fn error(&self) -> Option<&str> {
        match &self.reach {
            Reach::Answered(text) | Reach::Silent(text) => Some(text),
            Reach::Unknown | Reach::Observed => None,
        }
    }

    /// Whether the latest change timed out behind another session's lock.
    pub(crate) fn is_lock_blocked(&self) -> bool {
        matches!(self.rejected, Some((LOCK_WAIT_TIMEOUT, _)))
    }

    /// Whether the latest change was rejected for a reason that waiting does not remove.
    pub(crate) fn is_denied(&self) -> bool {
        self.rejected.is_some() && !self.is_lock_blocked()
    }

    /// Records the result of the running task. `store` is the cluster's executed set.
    pub(crate) fn record(
        &mut self,
        running: Running,
        result: VisitResult,
        now: Tick,
        store: &GtidSet,
    ) {
        (self.asked_at, self.finished_at) = (Some(running.at), now);
        match result.error {
            // Nothing happened, so the change may be planned again at once.
            Some(ChangeError::Skipped) => self.last_change = None,
            Some(ChangeError::Rejected { code, text }) => {
                self.rejected = Some((code, text));
                self.last_change = Some((running.actions, now));
            }
            None if running.actions.is_empty() => {}
            None => {
                self.rejected = None;
                self.last_change = Some((running.actions, now));
            }
        }
        self.account = self.account.after(&result.observed);
        match result.observed {
            Ok(seen) => self.observed(seen, running.at, now, store),
            Err(Unobserved {
                answered: true,
                text,
                ..
            }) if !injected(Bug::ErrorTakenForSilence) => {
                self.set_reach(Reach::Answered(text), running.at)
            }
            Err(Unobserved { text, .. }) => self.set_reach(Reach::Silent(text), running.at),
        }
    }

    fn observed(&mut self, mut seen: Observation, asked_at: Tick, now: Tick, store: &GtidSet) {
        self.set_reach(Reach::Observed, asked_at);
        let before = self.seen.as_ref();
        if before.is_none_or(|before| before.executed != seen.executed) {
            self.progressed_at = now;
        }
        if before.is_some_and(|before| before.boot != seen.boot) {
            (self.rejected, self.last_change, self.started_writable) = (None, None, true);
            self.is_redated = false;
        }
        let same_boot = before.filter(|before| before.boot == seen.boot);
        // Few visits list the tables, so the outcome of the last attempt is carried over.
        if seen.objects.take().is_none()
            && let Some(error) = same_boot.and_then(|before| before.unchecked.get(&Subject::Tables))
        {
            seen.unchecked
                .entry(Subject::Tables)
                .or_insert_with(|| error.clone());
        }
        if seen.binlog_filters.is_none() {
            seen.binlog_filters = same_boot.and_then(|before| before.binlog_filters.clone());
        }
        // A rotation also holds the binlog while commits wait for semi-sync, which is not the server's fault.
        let is_busy = seen.binlog_reader.is_some() && seen.waiting_commits() == 0;
        let is_same_wait =
            same_boot.is_some_and(|before| before.binlog_reader == seen.binlog_reader);
        let since = self.binlog_busy_since.filter(|_| is_same_wait);
        self.binlog_busy_since = is_busy.then(|| since.unwrap_or(now));
        self.started_writable &= seen.is_writable();
        self.writable_since = seen
            .is_writable()
            .then(|| self.writable_since.unwrap_or(now));
        if seen.is_writable() {
            self.writable_until = now;
        }
        self.locked_since =
            (seen.lock == Some(Lock::Commits)).then(|| self.locked_since.unwrap_or(asked_at));
        self.store_at_visits = [self.store_at_visits[1].take(), Some(store.clone())];
        self.seen = Some(Arc::new(seen));
    }

    pub(crate) fn set_reach(&mut self, reach: Reach, at: Tick) {
        if std::mem::discriminant(&reach) != std::mem::discriminant(&self.reach) {
            self.reach_since = at;
        }
        self.reach = reach;
    }
}
