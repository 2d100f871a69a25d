//! Replaces the source, either automatically when it fails (failover) or on request (switchover).
//!
//! ```text
//! monitoring  the leader probes the candidates periodically
//!    │        the source is unreachable, has lost transactions or is read-only; or a switchover is requested
//!    v
//! draining    Switch { left: false }   the source is made read-only, if reachable; its remaining binlog is ingested
//!    v
//! detached    Switch { left: true }    nothing more is acknowledged to the old source
//!    │        the new source catches up from the cluster and is made writable
//!    v
//! replicating SetSource
//! ```
//!
//! Each step is a log entry, so a new leader resumes where the previous one stopped. A switch that
//! takes too long is aborted: `Switch { stays: true }` resumes replication from the old source, and
//! stays set until that source is writable again.

mod asked;
mod choice;
pub mod order;
mod status;

use std::collections::BTreeMap;

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, TICK_MS, Tick};
use kingbus_base::version::Version;
use kingbus_log::state::catalog::{Command, SourceDefinition};
use kingbus_log::state::failover_state::{CANDIDATES_MAX, FailoverChange, Server, Switch, Targets};
use serde::Serialize;

use self::choice::{ProbeResult, Readiness};
use super::Node;
use super::ingest::State;
use super::port::{Action, Effect, Outcome, SourceEffect};

/// Interval at which candidates are probed.
const PROBE_INTERVAL_MS: u64 = 5_000;

/// Probe interval while the source has a problem or a switch is in progress.
const PROBE_INTERVAL_FAST_MS: u64 = 250;

/// An unanswered probe is repeated after this time. The shell's own timeout is shorter.
const PROBE_TIMEOUT_MS: u64 = 15_000;

/// Number of action kinds. A server has at most one action of each kind in flight.
pub(super) const ACTIONS_MAX: usize = 7;

/// A switch that takes longer than this is aborted.
const SWITCH_MS_MAX: u64 = 60_000;

/// Delay after an aborted switch before automatic failover is attempted again.
const FAILOVER_RETRY_MS: u64 = 30_000;

/// The leader's view of the candidates.
#[derive(Debug, Default, Serialize)]
pub(super) struct Failover {
    seen: BTreeMap<Server, ProbeResult>,
    /// Actions in flight, by number. At most one of each kind per server.
    orders: BTreeMap<u64, (Server, Action, Tick)>,
    last: u64,
    looked: Tick,
    /// The source's current problem and when it started.
    trouble: Option<(SourceProblem, Tick)>,
    /// When this leader first saw that a switch is in progress.
    since: Option<Tick>,
    /// When everything received from the old source had been applied.
    settled: Option<Tick>,
    /// Whether the operator's pre-switch hook has allowed the switch.
    begun: bool,
    /// Whether the new source is already replicating from the cluster. Repeating that action would
    /// discard its relay log.
    catches_up: bool,
    /// Why and when the last attempt was aborted.
    failed: Option<(String, Tick)>,
    /// This leader's most recent proposal and its log index.
    proposed: Option<(Index, FailoverChange)>,
}

/// The reason for a failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
enum SourceProblem {
    /// No node can connect to the source.
    Unreachable,
    /// The source has lost its own transactions.
    Refused,
    /// The source is read-only.
    ReadOnly,
}

impl Failover {
    /// Returns the number of tracked servers plus the number of actions in flight.
    pub(super) fn known(&self) -> usize {
        self.seen.len() + self.orders.len()
    }
}

impl Node {
    /// Probes the candidates, and starts or advances a switch if one is needed.
    pub(super) fn failover_tick(&mut self) {
        let leads = self.leads_with_all_applied() && self.disk.corrupt.is_none();
        let failover_state = &self.applied.catalog.failover_state;
        let has_any = !failover_state.candidates.is_empty() || failover_state.switch.is_some();
        if !leads || !has_any || self.applied.cluster_version < Version::SECOND {
            // Keep the counter: a late result must not be mistaken for that of an action from the
            // next term as leader.
            let last = if injected(Bug::OrdersNumberedAnew) {
                0
            } else {
                self.failover.last
            };
            self.failover = Failover {
                last,
                ..Failover::default()
            };
            return;
        }
        let now = self.now;
        self.failover.trouble = match (self.trouble(), self.failover.trouble) {
            (Some(SourceProblem::Unreachable), _) => {
                Some((SourceProblem::Unreachable, self.ingest.away.unwrap_or(now)))
            }
            (Some(is), Some((was, since))) if is == was => Some((is, since)),
            (is, _) => is.map(|is| (is, now)),
        };
        self.look_at_candidates();
        match self.applied.catalog.failover_state.switch.clone() {
            Some(switch) => self.go_over(&switch),
            None => {
                self.failover.since = None;
                self.failover.settled = None;
                self.failover.begun = false;
                self.failover.catches_up = false;
                if let Some(to) = self.successor() {
                    self.propose_switch(Some(to));
                }
            }
        }
    }

    fn trouble(&self) -> Option<SourceProblem> {
        let catalog = &self.applied.catalog;
        if catalog.source.is_none() || catalog.paused {
            return None;
        }
        if self.refused().is_some() {
            return Some(SourceProblem::Refused);
        }
        match self.ingest.away {
            Some(_) => self
                .is_reached_by_nobody()
                .then_some(SourceProblem::Unreachable),
            None => self.ingest.read_only.then_some(SourceProblem::ReadOnly),
        }
    }

    fn look_at_candidates(&mut self) {
        let is_busy = self.failover.trouble.is_some() || self.failover.since.is_some();
        let pause = if is_busy {
            PROBE_INTERVAL_FAST_MS
        } else {
            PROBE_INTERVAL_MS
        };
        let is_first = self.failover.looked == Tick(0);
        if !is_first && self.failover.looked.after_ms(pause) > self.now {
            return;
        }
        self.failover.looked = self.now;
        let catalog = &self.applied.catalog;
        let candidates = catalog.failover_state.candidates.iter();
        let mut all: Vec<SourceDefinition> = candidates.map(|one| one.definition.clone()).collect();
        let source = catalog.source.clone();
        all.extend(
            source.filter(|source| catalog.failover_state.candidate(&source.server()).is_none()),
        );
        let known = all.iter().map(SourceDefinition::server).collect::<Vec<_>>();
        self.failover
            .seen
            .retain(|server, _| known.contains(server));
        for definition in all {
            match definition.server().is_service() {
                true => self.order(definition, Action::Resolve),
                false => self.order(definition, Action::Probe),
            }
        }
    }

    /// Issues an action for a server, unless the same action is already in flight.
    fn order(&mut self, definition: SourceDefinition, order: Action) {
        let (now, failover) = (self.now, &mut self.failover);
        failover.orders.retain(|_, (_, order, at)| {
            // A reissued action would run concurrently with the first, so only probes expire early.
            let only_asks = matches!(order, Action::Probe | Action::Resolve);
            at.after_ms(if only_asks {
                PROBE_TIMEOUT_MS
            } else {
                SWITCH_MS_MAX
            }) >= now
        });
        let server = definition.server();
        let mut orders = failover.orders.values();
        if orders.any(|(to, given, _)| *to == server && *given == order) {
            return;
        }
        failover.last += 1;
        let number = failover.last;
        failover.orders.insert(number, (server, order.clone(), now));
        self.out.push_back(Effect::Source(SourceEffect::Action {
            number,
            definition,
            order,
        }));
    }

    /// Handles the result of an action.
    pub(super) fn action_finished(&mut self, number: u64, result: Result<Outcome, String>) {
        let Some((server, order, _)) = self.failover.orders.remove(&number) else {
            return;
        };
        match (order, result) {
            (Action::Probe, Ok(Outcome::Facts(facts))) => {
                let (at, facts) = (self.now, Some(facts));
                self.failover.seen.insert(
                    server,
                    ProbeResult {
                        at,
                        facts,
                        error: None,
                    },
                );
            }
            (Action::Resolve, Ok(Outcome::Targets(targets))) => self.resolved(server, targets),
            (Action::Probe | Action::Resolve, result) => {
                self.failover.seen.entry(server).or_default().error = result.err();
            }
            (Action::BeforeSwitch { .. }, Ok(_)) => self.failover.begun = true,
            (Action::BeforeSwitch { .. }, Err(text)) => {
                self.give_up(&format!("the command before a switch failed: {text}"));
            }
            (Action::Fence, Err(text)) => {
                self.give_up(&format!(
                    "{server} cannot be made read-only: {text}. Make it so yourself, or grant \
                     SYSTEM_VARIABLES_ADMIN to the account"
                ));
            }
            (Action::Promote { .. }, Err(text)) => {
                self.give_up(&format!("{server} cannot be made writable: {text}"));
            }
            (Action::Unfence, Err(text)) => {
                let text = format!(
                    "{server} stays the source, and cannot be made writable again: {text}. Run SET GLOBAL \
                     read_only = OFF there"
                );
                self.failover.failed = Some((text, self.now));
            }
            (Action::Unfence, Ok(_)) => self.propose_switch(None),
            // Probe right away to see the effect.
            (Action::Fence | Action::Promote { .. }, Ok(_)) => self.failover.looked = Tick(0),
            (Action::CatchUp, Ok(_)) => self.failover.catches_up = true,
            (Action::CatchUp, Err(text)) => {
                self.give_up(&format!(
                    "{server} cannot be made a replica of this store: {text}"
                ));
            }
            (Action::AfterSwitch { .. }, _) => {}
        }
    }

    /// Proposes the targets of a service's SRV records if they have changed. The candidate list is
    /// frozen during a switch.
    fn resolved(&mut self, service: Server, mut targets: Targets) {
        self.failover
            .seen
            .insert(service.clone(), ProbeResult::default());
        targets.sort_by_key(|(server, priority)| (*priority, server.clone()));
        targets.truncate(CANDIDATES_MAX);
        let change = FailoverChange::Resolved(service, targets);
        let before = &self.applied.catalog.failover_state;
        let mut after = before.clone();
        after.change(&change);
        if after != *before && before.switch.is_none() {
            self.propose_failover(change);
        }
    }

    /// Returns the switch to start, if automatic failover is due.
    fn successor(&self) -> Option<Switch> {
        let policy = self.applied.catalog.failover_state.policy;
        let (trouble, since) = self.failover.trouble?;
        let is_due = since.after_ms(policy.after_ms?) <= self.now;
        let failed = self.failover.failed.as_ref();
        let failed_lately = failed.is_some_and(|(_, at)| at.after_ms(FAILOVER_RETRY_MS) > self.now);
        if !is_due || failed_lately {
            return None;
        }
        // Transactions that the cluster is missing may exist nowhere else, and would be lost.
        if trouble == SourceProblem::Unreachable && !self.had_all_of_source() {
            return None;
        }
        // A live source is read-only on purpose: someone is about to promote another server.
        let promotes = policy.promotes && trouble != SourceProblem::ReadOnly;
        let to = self.best_candidate(promotes)?;
        Some(Switch {
            to,
            promotes,
            left: false,
            fences: false,
            stays: false,
        })
    }

    fn propose_switch(&mut self, switch: Option<Switch>) {
        self.propose_failover(FailoverChange::Switch(switch));
    }

    fn propose_failover(&mut self, change: FailoverChange) {
        // Every tick reaches the same decision until it is applied, so a rejected proposal is
        // retried.
        let is_under_way =
            |(entry, last): &(Index, _)| *entry > self.applied.index && *last == change;
        if !self.failover.proposed.as_ref().is_some_and(is_under_way)
            && self.propose_command(&Command::ChangeFailover {
                by: 0,
                number: 0,
                change: change.clone(),
            })
        {
            self.failover.proposed = Some((Index(self.raft.raft.raft_log.last_index()), change));
        }
    }

    /// Performs the next step of a switch.
    fn go_over(&mut self, switch: &Switch) {
        let since = *self.failover.since.get_or_insert(self.now);
        if switch.stays {
            return self.stay(since);
        }
        let catalog = &self.applied.catalog;
        let Some(next) = catalog.failover_state.candidate(&switch.to) else {
            return self.give_up(&format!("{} is no candidate any more", switch.to));
        };
        let next = next.definition.clone();
        if since.after_ms(SWITCH_MS_MAX) < self.now {
            let text = format!(
                "{} was not ready in time: {}",
                switch.to,
                self.standing_text(&switch.to)
            );
            return self.give_up(&text);
        }
        // The last proposal has not been applied yet.
        if !self.settled() {
            return;
        }
        if !self.failover.begun {
            let from = catalog.source.as_ref().map(SourceDefinition::server);
            return self.order(next, Action::BeforeSwitch { from });
        }
        if !switch.left {
            if self.may_leave(switch) {
                let left = true;
                self.propose_switch(Some(Switch {
                    left,
                    ..switch.clone()
                }));
            }
            return;
        }
        let settled = *self.failover.settled.get_or_insert(self.now);
        match self.standing(&switch.to, settled) {
            Readiness::Writable => self.follow_next(next),
            Readiness::ReadOnly if switch.promotes => self.promote(next),
            Readiness::Missing(_) if injected(Bug::PromotedBehind) => self.promote(next),
            Readiness::Missing(_) if switch.promotes && !self.failover.catches_up => {
                self.order(next, Action::CatchUp)
            }
            Readiness::Diverged(set) => {
                let text = format!("{} has transactions that the store lacks: {set}", switch.to);
                self.give_up(&text);
            }
            Readiness::Lost(set) => self.give_up(&format!(
                "{} has lost transactions of its own: {set}",
                switch.to
            )),
            Readiness::ReadOnly | Readiness::Missing(_) | Readiness::Unknown(_) => {}
        }
    }

    /// Whether the old source has delivered everything it ever will. A reachable source is made
    /// read-only to ensure this.
    fn may_leave(&mut self, switch: &Switch) -> bool {
        let Some(source) = self.applied.catalog.source.clone() else {
            return true;
        };
        let is_there = matches!(self.ingest.state, State::Streaming(_));
        match self.failover.trouble {
            Some((SourceProblem::Unreachable | SourceProblem::Refused, _)) if !is_there => {
                return true;
            }
            _ => {}
        }
        let server = source.server();
        let Some(seen) = self.failover.seen.get(&server) else {
            return false;
        };
        match &seen.facts {
            Some(facts) if facts.read_only => {
                let mut has = facts.executed.clone();
                has.union(&facts.owned);
                self.applied.executed.contains_set(&has)
            }
            Some(_) => {
                if switch.fences {
                    self.order(source, Action::Fence);
                } else {
                    // Record this first: the next leader must know to make the source writable
                    // again if the switch fails.
                    self.propose_switch(Some(Switch {
                        fences: true,
                        ..switch.clone()
                    }));
                }
                false
            }
            None => false,
        }
    }

    fn promote(&mut self, server: SourceDefinition) {
        let semi_sync = server.semi_sync && self.had_semi_sync_source();
        self.order(server, Action::Promote { semi_sync });
    }

    fn follow_next(&mut self, next: SourceDefinition) {
        let from = self.applied.catalog.source.as_ref();
        let from = from.map(SourceDefinition::server);
        let command = Command::SetSource {
            by: 0,
            number: 0,
            definition: Some(next.clone()),
        };
        if self.propose_command(&command) {
            self.order(next, Action::AfterSwitch { from });
        }
    }

    /// Aborts the switch. Replication from the old source resumes, and it is made writable again if
    /// it was fenced.
    fn give_up(&mut self, why: &str) {
        let failover_state = &self.applied.catalog.failover_state;
        let Some(switch) = failover_state.switch.clone() else {
            return;
        };
        self.failover.failed = Some((why.to_owned(), self.now));
        self.failover.since = None;
        let stays = switch.fences && !switch.stays;
        self.propose_switch(stays.then_some(Switch {
            left: false,
            stays,
            ..switch
        }));
    }

    /// Makes the fenced source writable again.
    fn stay(&mut self, since: Tick) {
        match self.applied.catalog.source.clone() {
            Some(source) if since.after_ms(SWITCH_MS_MAX) > self.now => {
                if self.now.0.is_multiple_of(PROBE_INTERVAL_FAST_MS / TICK_MS) {
                    self.order(source, Action::Unfence);
                }
            }
            Some(_) | None => self.propose_switch(None),
        }
    }
}
