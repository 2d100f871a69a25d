//! Decides whether the source must be replaced, and by which candidate.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use kingbus_api::failover::{CheckCode, Fence};
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::Tick;
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::{Cause, ChannelGoal, Operation, Phase, Stage};
use kingbus_mysql::Privilege;
use serde::Serialize;

use crate::checks::{self, Checks, series};
use crate::liveness::Liveness;
use crate::precautions;
use crate::reconciler::Switchover;
use crate::topology::Topology;
use crate::view::Stream;

/// A candidate that failed, and an operation that a hook vetoed, are tried again after this time.
const RETRY_MS: u64 = 30_000;

/// For this long, a candidate that failed ranks below those that did not, or failed earlier. Otherwise
/// two that fail slowly would take turns forever.
const PENALTY_MS: u64 = 600_000;

/// A stalled source is not replaced sooner than this, because writing one huge transaction to the binlog
/// looks the same.
const STALL_MS_MIN: u64 = 30_000;

/// What this leader has tried without success.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Setbacks {
    pub(crate) failed: BTreeMap<Server, Tick>,
    pub(crate) vetoed_at: Option<Tick>,
}

/// A condition of the source that automatic failover responds to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Problem {
    /// No voter gets any answer from it.
    Unreachable,
    /// It answers, but cannot write its binlog.
    Stalled,
    /// It has lost its own transactions.
    Refused,
    /// It is read-only or has left its group, and somebody else may promote another server.
    Demoted,
}

/// The state of automatic failover.
pub(crate) enum Verdict {
    NotDue,
    /// It is due, but cannot start for this reason.
    Blocked(String),
    Start(Box<Operation>),
}

#[derive(Clone, Copy)]
pub(crate) struct Chooser<'a> {
    pub(crate) topology: Topology<'a>,
    pub(crate) liveness: &'a Liveness,
    pub(crate) setbacks: &'a Setbacks,
}

impl Chooser<'_> {
    /// Returns the source's problem and when it began.
    pub(crate) fn problem(&self) -> Option<(Problem, Tick)> {
        let (view, watch) = (self.topology.view, self.topology.source_watch()?);
        if view.applied.catalog.paused || view.safeguards().is_source_unconfirmed {
            return None;
        }
        if view.is_refused {
            return Some((Problem::Refused, self.liveness.refused_at()?));
        }
        let is_gone = view.voters_cannot_reach || self.topology.is_source_replaced();
        if watch.is_silent() && view.stream == Stream::Down && is_gone {
            return Some((
                Problem::Unreachable,
                watch.reach_since.max(self.liveness.alive_at()),
            ));
        }
        let seen = watch.current()?;
        if let Some(since) = watch
            .stalled_since()
            .filter(|_| seen.is_writable() && seen.group.is_none())
        {
            return Some((Problem::Stalled, since));
        }
        let has_left = seen
            .group
            .as_ref()
            .is_some_and(|group| group.is_online == Some(false));
        (has_left || !seen.is_writable()).then_some((Problem::Demoted, watch.writable_until))
    }

    /// Decides about automatic failover.
    pub(crate) fn automatic(&self) -> Verdict {
        let (view, policy) = (self.topology.view, self.topology.view.policy());
        let (Some((problem, since)), Some(after_ms)) = (self.problem(), policy.after_ms) else {
            return Verdict::NotDue;
        };
        if problem == Problem::Stalled && view.ms_since(since) < STALL_MS_MIN {
            return Verdict::NotDue;
        }
        // The choice must see what each candidate has received from the source until the end.
        let is_checked = self
            .topology
            .others()
            .all(|(_, watch)| watch.is_as_of(since));
        if view.ms_since(since) < after_ms || !is_checked || view.intents.operation.is_some() {
            return Verdict::NotDue;
        }
        let may_promote = policy.promotes && problem != Problem::Demoted;
        let Some((to, promotes)) = self.best(may_promote, false, true) else {
            return match (problem, self.topology.source_group()) {
                (Problem::Demoted, _) => Verdict::NotDue,
                (_, Some(_)) => {
                    Verdict::Blocked("No candidate is the primary of the group yet.".to_owned())
                }
                (_, None) if !may_promote => Verdict::Blocked(self.no_successor()),
                (_, None) => Verdict::Blocked("No candidate is usable.".to_owned()),
            };
        };
        if self.is_recent(self.setbacks.vetoed_at) {
            return Verdict::Blocked("The failover will be retried in 30 s.".to_owned());
        }
        let cause = match problem {
            Problem::Unreachable | Problem::Stalled => Cause::Unreachable,
            Problem::Refused => Cause::Unusable,
            Problem::Demoted => Cause::Switchover,
        };
        if let Some(obstacle) = self
            .obstacle_to_failover(&to)
            .filter(|_| cause == Cause::Unreachable)
        {
            return Verdict::Blocked(obstacle);
        }
        if cause == Cause::Unreachable && promotes && self.lacks_fence_for(&to) {
            let text = "The source has no fence, so it may have acknowledged writes that no candidate has, \
                        and may still take more. Bring the source back, or stop it and accept the loss with \
                        `kingbus switchover`.";
            return Verdict::Blocked(text.to_owned());
        }
        if problem == Problem::Refused && self.may_acknowledge() {
            let text = "The source has lost transactions, and may have acknowledged others since. To \
                        discard the newer ones, run `kingbus switchover`.";
            return Verdict::Blocked(text.to_owned());
        }
        Verdict::Start(Box::new(Operation {
            attaches: policy.attaches,
            ..self.operation(cause, to, promotes)
        }))
    }

    /// Explains why there is no server to follow.
    fn no_successor(&self) -> String {
        let topology = self.topology;
        let promoted = topology.others().find_map(|(server, watch)| {
            let seen = watch.current()?;
            (topology.acts_as_successor(server, seen)).then(|| (server, topology.missing(seen)))
        });
        match promoted {
            Some((server, missing)) if !missing.is_empty() => format!(
                "{server} is writable, but is missing {}. See `kingbus replicas catch-up --help`.",
                checks::gtids(&missing)
            ),
            Some((server, _)) => format!("{server} is writable, but has a blocker."),
            None => "No candidate has been promoted, and --promote is not set.".to_owned(),
        }
    }

    /// Returns the best usable candidate, and whether kingbus would promote it. Without `may_promote`,
    /// only a server that somebody else has promoted is usable.
    pub(crate) fn best(
        &self,
        may_promote: bool,
        force: bool,
        is_automatic: bool,
    ) -> Option<(Server, bool)> {
        let topology = self.topology;
        let source_is_gone = topology
            .source_watch()
            .is_some_and(|watch| watch.is_silent() || watch.stalled_since().is_some());
        let identity = topology.view.applied.catalog.identity.as_ref();
        let source_series = identity.map(|identity| series(&identity.version));
        let ranked = topology.view.candidates().iter().filter_map(|candidate| {
            let server = candidate.definition.server();
            let seen = topology
                .current(&server)
                .filter(|_| Some(&server) != topology.view.source().as_ref())?;
            let checks = checks::candidate(topology, &server);
            let promotes = self.promotes(&server, &checks, may_promote, force)?;
            let was_promoted = topology.was_promoted(&server, seen);
            let has_failed = self.has_failed(&server) && !injected(Bug::BrokenCandidateRetried);
            let awaits_election = topology.is_in_source_group(seen) && !was_promoted;
            if is_automatic && (has_failed || awaits_election) {
                return None;
            }
            let ahead = if source_is_gone {
                topology.ahead(seen).count()
            } else {
                0
            };
            let lag = if topology.keeps_up(&server, seen) {
                0
            } else {
                topology.missing(seen).count()
            };
            let failed_at = self.penalized_since(&server);
            let would_lose = source_is_gone && !force && self.known_loss(&server, seen).is_some();
            let rank = (
                !was_promoted,
                checks.blockers.len(),
                would_lose,
                topology.view.differing_tables(&server).is_some(),
                has_failed,
                Reverse(ahead),
                failed_at,
                lag,
            );
            // Replication to an older series is not supported.
            let own_series = series(&seen.version);
            let preference = (
                candidate.priority,
                Some(own_series) != source_series,
                own_series,
            );
            Some((rank, preference, server, promotes))
        });
        ranked
            .min()
            .map(|(_, _, server, promotes)| (server, promotes))
    }

    /// Returns whether kingbus would promote this candidate, or `None` if it is not usable.
    fn promotes(
        &self,
        server: &Server,
        checks: &Checks,
        may_promote: bool,
        force: bool,
    ) -> Option<bool> {
        let seen = self.topology.current(server)?;
        if may_promote && checks.remaining(force).next().is_none() {
            return Some(seen.group.is_none());
        }
        (self.topology.was_promoted(server, seen) && checks.allow_following()).then_some(false)
    }

    /// Returns the best replacement for an unreachable source, if it has just failed. It stays the best
    /// while only it has the last transactions, so trying again does not help.
    pub(crate) fn failed_replacement(&self) -> Option<Server> {
        if !self.topology.source_watch()?.is_silent() || self.topology.view.stream != Stream::Down {
            return None;
        }
        let (best, _) = self.best(true, false, false)?;
        self.has_failed(&best).then_some(best)
    }

    /// Whether an attempt with this server has failed recently.
    pub(crate) fn has_failed(&self, server: &Server) -> bool {
        self.is_recent(self.setbacks.failed.get(server).copied())
    }

    /// Returns the time of a failed attempt that still lowers this server's rank.
    pub(crate) fn penalized_since(&self, server: &Server) -> Option<Tick> {
        let at = *self.setbacks.failed.get(server)?;
        (self.topology.view.ms_since(at) < PENALTY_MS && !injected(Bug::BrokenCandidateRetried))
            .then_some(at)
    }

    fn is_recent(&self, at: Option<Tick>) -> bool {
        at.is_some_and(|at| self.topology.view.ms_since(at) < RETRY_MS)
    }

    /// Checks what a switchover needs of the source, and returns how the source would be left.
    pub(crate) fn check_source(&self, to: Option<&Server>) -> (Cause, Checks) {
        let (topology, view) = (self.topology, self.topology.view);
        let mut checks = Checks::default();
        let watch = topology.source_watch();
        let promotion = view.intents.promotion.as_ref();
        if view.is_refused || promotion.is_some_and(|one| one.stage == Stage::Connecting) {
            return (Cause::Unusable, checks);
        }
        if view.applied.catalog.paused {
            let text = "Replication is paused. Run `kingbus source resume` first.";
            checks.forbid(CheckCode::NotStreaming, text.to_owned());
        } else if matches!(
            self.problem(),
            Some((Problem::Unreachable | Problem::Stalled, _))
        ) {
            if let Some(obstacle) = to.and_then(|to| self.obstacle_to_failover(to)) {
                checks.block(CheckCode::DataLoss, obstacle);
            }
        } else if let Some(seen) = watch.and_then(|watch| watch.current()) {
            if view.stream == Stream::Down {
                let text = "The source is running, but kingbus is not replicating from it. \
                            See `kingbus status`.";
                checks.forbid(CheckCode::NotStreaming, text.to_owned());
            }
            let grant = seen.missing_grant(&[Privilege::SystemVariablesAdmin]);
            if let Some(grant) = grant.filter(|_| seen.is_writable() && seen.group.is_none()) {
                let text =
                    format!("kingbus cannot make the source read-only. Run this there: {grant};");
                checks.forbid(CheckCode::Privileges, text);
            }
            let grant = seen.missing_grant(&[Privilege::Process]);
            if let Some(grant) = grant.filter(|_| seen.uses_xa() && seen.group.is_none()) {
                let text = format!(
                    "The source's clients use XA, which can commit after the fence. To let kingbus wait \
                     for that, run this there: {grant};"
                );
                checks.block(CheckCode::Xa, text);
            }
            if let Some(events) = checks::unfenced_events(seen) {
                checks.block(CheckCode::Events, format!("The source {events}"));
            }
            return (Cause::Switchover, checks);
        } else if let Some(error) = watch.and_then(|watch| watch.error()) {
            let text = format!(
                "The source may be taking writes, and cannot be made read-only: {error}. Forcing the \
                 switchover can lose transactions and leave two writable servers."
            );
            checks.block(CheckCode::Unreachable, text);
        } else {
            checks.forbid(
                CheckCode::NotChecked,
                "The source has not been checked yet.".to_owned(),
            );
        }
        (Cause::Unreachable, checks)
    }

    /// Turns an operator's request into an operation.
    pub(crate) fn requested(&self, request: &Switchover) -> Result<Operation, Refusal> {
        let (topology, view) = (self.topology, self.topology.view);
        let to = match &request.to {
            Some(to) if Some(to) == view.source().as_ref() => {
                return Err(Refusal::rejected(format!("{to} is already the source.")));
            }
            Some(to)
                if to.is_service()
                    || view.applied.catalog.failover_state.candidate(to).is_none() =>
            {
                let text =
                    format!("{to} is not a candidate. Add it with `kingbus candidates add`.");
                return Err(Refusal::new(ErrorCode::NotFound, text));
            }
            Some(to) => to.clone(),
            None => {
                self.best(true, request.force, false)
                    .ok_or_else(|| self.no_candidate())?
                    .0
            }
        };
        let (cause, mut checks) = self.check_source(Some(&to));
        let candidate = checks::candidate(topology, &to);
        let promotes = self.promotes(&to, &candidate, true, request.force);
        checks.blockers.extend(
            candidate
                .blockers
                .into_iter()
                .filter(|_| promotes.is_none()),
        );
        if cause == Cause::Switchover {
            checks
                .blockers
                .extend(precautions::candidate(topology, &to).blockers);
            checks
                .blockers
                .extend(self.check_attachment(request).blockers);
        }
        let (Some(promotes), None) = (promotes, checks.remaining(request.force).next()) else {
            return Err(Refusal::rejected(refusal_text(&to, &checks, request.force)));
        };
        Ok(Operation {
            force: request.force,
            attaches: request.attaches,
            ..self.operation(cause, to, promotes)
        })
    }

    fn check_attachment(&self, request: &Switchover) -> Checks {
        let (topology, mut checks) = (self.topology, Checks::default());
        let source = topology.view.source().filter(|_| request.attaches);
        let obstacle = source.and_then(|source| {
            let seen = topology
                .current(&source)
                .filter(|seen| seen.group.is_none())?;
            checks::obstacle_to_connect(topology, seen, topology.own_channel(&source, seen))
        });
        if let Some(obstacle) = obstacle {
            checks.block(
                CheckCode::CatchUp,
                format!("The old source could not be attached: {obstacle}"),
            );
        }
        checks
    }

    fn no_candidate(&self) -> Refusal {
        let candidates = self
            .topology
            .view
            .candidates()
            .iter()
            .map(|one| one.definition.server());
        let source = self.topology.view.source();
        let mut lines = Vec::new();
        for server in candidates.filter(|one| Some(one) != source.as_ref() && !one.is_service()) {
            let blockers = checks::candidate(self.topology, &server).blockers;
            lines.extend(
                blockers
                    .iter()
                    .map(|check| format!("\n  {server}: {}", check.text)),
            );
        }
        Refusal::rejected(match lines.is_empty() {
            true => "There is no candidate. Add one with `kingbus candidates add`.".to_owned(),
            false => format!(
                "No candidate is usable. Nothing was changed.{}",
                lines.concat()
            ),
        })
    }

    /// Returns a new operation that replaces the configured source.
    pub(crate) fn operation(&self, cause: Cause, to: Server, promotes: bool) -> Operation {
        let (topology, intents) = (self.topology, self.topology.view.intents);
        let unfinished = intents
            .promotion
            .as_ref()
            .filter(|one| one.stage < Stage::Finishing);
        let origin = unfinished
            .and_then(|one| one.origin.clone())
            .or(topology.view.source());
        let channel = topology
            .current(&to)
            .filter(|seen| promotes && seen.channels.is_some());
        let channel = channel.map(|seen| topology.own_channel(&to, seen));
        Operation {
            id: intents.last_id + 1,
            cause,
            phase: Phase::Preparing,
            origin: origin.expect("only a configured source is replaced"),
            promotes,
            force: false,
            attaches: false,
            fence: Fence::None,
            fence_hook_done: false,
            unfence: None,
            channel: channel.map(|channel| channel.map_or(ChannelGoal::Absent, |one| one.state())),
            to,
        }
    }
}

fn refusal_text(to: &Server, checks: &Checks, force: bool) -> String {
    let mut text = format!("Cannot switch over to {to}. Nothing was changed.");
    for check in checks.remaining(force) {
        text += &format!("\n  {}", check.text);
    }
    if checks.remaining(true).next().is_none() {
        text += "\nUse --force to accept these risks.";
    }
    text
}
