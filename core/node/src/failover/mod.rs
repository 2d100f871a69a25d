//! Replaces the source, either automatically when it fails (failover) or on request (switchover).
//!
//! ```text
//! monitoring  the leader probes the candidates periodically
//!    │        the source is unreachable, has lost transactions or is read-only; or a switchover is requested
//!    v
//! draining    Switch { left: false }   a reachable source is fenced; its remaining binlog is ingested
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

pub(crate) mod action;
mod admin_requests;
mod candidates;
mod status;
mod switch;

use std::collections::BTreeMap;

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, Tick};
use kingbus_base::version::Version;
use kingbus_log::state::catalog::{Command, SourceDefinition};
use kingbus_log::state::failover_state::{CANDIDATES_MAX, FailoverChange, Server, Switch, Targets};
use serde::Serialize;

use self::candidates::ProbeResult;
use crate::admin::{RequestHandler, Requests};
use crate::consensus::Consensus;
use crate::health::Health;
use crate::ingest::Ingest;
use crate::io::{Action, Effect, Outcome, SourceEffect};
use crate::peers::Peers;
use crate::state::{Effects, NodeState};

/// Interval at which candidates are probed.
const PROBE_INTERVAL_MS: u64 = 5_000;

/// Probe interval while the source has a problem or a switch is in progress.
const PROBE_INTERVAL_FAST_MS: u64 = 250;

/// An unanswered probe is repeated after this time. The shell's own timeout is shorter.
const PROBE_TIMEOUT_MS: u64 = 15_000;

/// Number of action kinds. A server has at most one action of each kind in flight.
pub(crate) const ACTIONS_MAX: usize = 7;

/// A switch that takes longer than this is aborted.
const SWITCH_MS_MAX: u64 = 60_000;

/// Delay after an aborted switch before automatic failover is attempted again.
const FAILOVER_RETRY_MS: u64 = 30_000;

/// The leader's view of the candidates.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Failover {
    probes: BTreeMap<Server, ProbeResult>,
    /// Actions in flight, by number. At most one of each kind per server.
    actions: BTreeMap<u64, (Server, Action, Tick)>,
    last: u64,
    probed_at: Tick,
    /// The source's current problem and when it started.
    problem: Option<(SourceProblem, Tick)>,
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
    pub(crate) fn tracked(&self) -> usize {
        self.probes.len() + self.actions.len()
    }
}

/// Probes the candidates and performs the steps of a failover or switchover.
pub(crate) struct FailoverHandler<'a> {
    pub(crate) failover: &'a mut Failover,
    pub(crate) node: &'a NodeState,
    pub(crate) consensus: &'a mut Consensus,
    pub(crate) peers: &'a Peers,
    pub(crate) ingest: &'a Ingest,
    pub(crate) health: &'a Health,
    pub(crate) requests: &'a mut Requests,
    pub(crate) out: &'a mut Effects,
}

impl FailoverHandler<'_> {
    /// Probes the candidates, and starts or advances a switch if one is needed.
    pub(crate) fn tick(&mut self) {
        let leads = self.consensus.leads_with_all_applied() && self.node.disk.corrupt.is_none();
        let failover_state = &self.node.applied.catalog.failover_state;
        let has_any = !failover_state.candidates.is_empty() || failover_state.switch.is_some();
        if !leads || !has_any || self.node.applied.cluster_version < Version::SECOND {
            // Keep the counter: a late result must not be mistaken for that of an action from the
            // next term as leader.
            let last = if injected(Bug::OrdersNumberedAnew) {
                0
            } else {
                self.failover.last
            };
            *self.failover = Failover {
                last,
                ..Failover::default()
            };
            return;
        }
        let now = self.node.now;
        self.failover.problem = match (self.source_problem(), self.failover.problem) {
            (Some(SourceProblem::Unreachable), _) => Some((
                SourceProblem::Unreachable,
                self.ingest.unreachable_since().unwrap_or(now),
            )),
            (Some(is), Some((was, since))) if is == was => Some((is, since)),
            (is, _) => is.map(|is| (is, now)),
        };
        self.probe_candidates();
        match self.node.applied.catalog.failover_state.switch.clone() {
            Some(switch) => self.advance_switch(&switch),
            None => {
                self.failover.since = None;
                self.failover.settled = None;
                self.failover.begun = false;
                self.failover.catches_up = false;
                if let Some(to) = self.due_failover() {
                    self.propose_switch(Some(to));
                }
            }
        }
    }

    fn source_problem(&self) -> Option<SourceProblem> {
        let catalog = &self.node.applied.catalog;
        if catalog.source.is_none() || catalog.paused {
            return None;
        }
        if self.ingest.refusal(self.node).is_some() {
            return Some(SourceProblem::Refused);
        }
        match self.ingest.unreachable_since() {
            Some(_) => self
                .ingest
                .is_unreachable_from_all(self.node)
                .then_some(SourceProblem::Unreachable),
            None => self.ingest.read_only().then_some(SourceProblem::ReadOnly),
        }
    }

    fn probe_candidates(&mut self) {
        let is_busy = self.failover.problem.is_some() || self.failover.since.is_some();
        let pause = if is_busy {
            PROBE_INTERVAL_FAST_MS
        } else {
            PROBE_INTERVAL_MS
        };
        let is_first = self.failover.probed_at == Tick(0);
        if !is_first && self.failover.probed_at.after_ms(pause) > self.node.now {
            return;
        }
        self.failover.probed_at = self.node.now;
        let catalog = &self.node.applied.catalog;
        let candidates = catalog.failover_state.candidates.iter();
        let mut all: Vec<SourceDefinition> = candidates.map(|one| one.definition.clone()).collect();
        let source = catalog.source.clone();
        all.extend(
            source.filter(|source| catalog.failover_state.candidate(&source.server()).is_none()),
        );
        let known = all.iter().map(SourceDefinition::server).collect::<Vec<_>>();
        self.failover
            .probes
            .retain(|server, _| known.contains(server));
        for definition in all {
            match definition.server().is_service() {
                true => self.execute(definition, Action::Resolve),
                false => self.execute(definition, Action::Probe),
            }
        }
    }

    /// Issues an action for a server, unless the same action is already in flight.
    fn execute(&mut self, definition: SourceDefinition, action: Action) {
        let (now, failover) = (self.node.now, &mut *self.failover);
        failover.actions.retain(|_, (_, action, at)| {
            // A reissued action would run concurrently with the first, so only probes expire early.
            let only_asks = matches!(action, Action::Probe | Action::Resolve);
            at.after_ms(if only_asks {
                PROBE_TIMEOUT_MS
            } else {
                SWITCH_MS_MAX
            }) >= now
        });
        let server = definition.server();
        let mut actions = failover.actions.values();
        if actions.any(|(to, given, _)| *to == server && *given == action) {
            return;
        }
        failover.last += 1;
        let number = failover.last;
        failover
            .actions
            .insert(number, (server, action.clone(), now));
        self.out.push_back(Effect::Source(SourceEffect::Action {
            number,
            definition,
            order: action,
        }));
    }

    /// Handles the result of an action.
    pub(crate) fn action_finished(&mut self, number: u64, result: Result<Outcome, String>) {
        let Some((server, action, _)) = self.failover.actions.remove(&number) else {
            return;
        };
        match (action, result) {
            (Action::Probe, Ok(Outcome::Facts(facts))) => {
                let (at, facts) = (self.node.now, Some(facts));
                self.failover.probes.insert(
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
                self.failover.probes.entry(server).or_default().error = result.err();
            }
            (Action::BeforeSwitch { .. }, Ok(_)) => self.failover.begun = true,
            (Action::BeforeSwitch { .. }, Err(text)) => {
                self.abort_switch(&format!("the command before a switch failed: {text}"));
            }
            (Action::Fence, Err(text)) => {
                self.abort_switch(&format!(
                    "{server} cannot be made read-only: {text}. Make it so yourself, or grant \
                     SYSTEM_VARIABLES_ADMIN to the account"
                ));
            }
            (Action::Promote { .. }, Err(text)) => {
                self.abort_switch(&format!("{server} cannot be made writable: {text}"));
            }
            (Action::Unfence, Err(text)) => {
                let text = format!(
                    "{server} stays the source, and cannot be made writable again: {text}. Run SET GLOBAL \
                     read_only = OFF there"
                );
                self.failover.failed = Some((text, self.node.now));
            }
            (Action::Unfence, Ok(_)) => self.propose_switch(None),
            // Probe right away to see the effect.
            (Action::Fence | Action::Promote { .. }, Ok(_)) => self.failover.probed_at = Tick(0),
            (Action::CatchUp, Ok(_)) => self.failover.catches_up = true,
            (Action::CatchUp, Err(text)) => {
                self.abort_switch(&format!(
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
            .probes
            .insert(service.clone(), ProbeResult::default());
        targets.sort_by_key(|(server, priority)| (*priority, server.clone()));
        targets.truncate(CANDIDATES_MAX);
        let change = FailoverChange::Resolved(service, targets);
        let before = &self.node.applied.catalog.failover_state;
        let mut after = before.clone();
        after.change(&change);
        if after != *before && before.switch.is_none() {
            self.propose_failover(change);
        }
    }

    /// Returns the switch to start, if automatic failover is due.
    fn due_failover(&self) -> Option<Switch> {
        let policy = self.node.applied.catalog.failover_state.policy;
        let (problem, since) = self.failover.problem?;
        let is_due = since.after_ms(policy.after_ms?) <= self.node.now;
        let failed = self.failover.failed.as_ref();
        let failed_lately =
            failed.is_some_and(|(_, at)| at.after_ms(FAILOVER_RETRY_MS) > self.node.now);
        if !is_due || failed_lately {
            return None;
        }
        // Transactions that the cluster is missing may exist nowhere else, and would be lost.
        if problem == SourceProblem::Unreachable
            && !self.ingest.was_caught_up(self.node, self.health)
        {
            return None;
        }
        // A live source is read-only on purpose: someone is about to promote another server.
        let promotes = policy.promotes && problem != SourceProblem::ReadOnly;
        let to = self.failover.best_candidate(self.node, promotes)?;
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
            |(entry, last): &(Index, _)| *entry > self.node.applied.index && *last == change;
        if !self.failover.proposed.as_ref().is_some_and(is_under_way)
            && self.consensus.propose_command(
                self.node,
                &Command::ChangeFailover {
                    by: 0,
                    number: 0,
                    change: change.clone(),
                },
            )
        {
            self.failover.proposed = Some((self.consensus.last_index(), change));
        }
    }

    fn request_handler(&mut self) -> RequestHandler<'_> {
        RequestHandler {
            requests: self.requests,
            node: self.node,
            consensus: self.consensus,
            peers: self.peers,
            out: self.out,
        }
    }
}
