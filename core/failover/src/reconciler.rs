//! Owns the reconciler's volatile state, and handles its inputs. Everything here can be lost with the
//! leadership, because the next leader rebuilds it from the intents and from new observations.

use std::collections::VecDeque;

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::Tick;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_log::state::failover_state::{CANDIDATES_MAX, Server, Targets};
use kingbus_log::state::intents::{Cause, Intents};
use kingbus_log::state::legacy::Rules;
use kingbus_log::state::safeguards::SafeguardChange;
use kingbus_mysql::{Observation, VisitResult};
use serde::{Deserialize, Serialize};

use crate::admission::Role;
use crate::choice::{Chooser, Setbacks};
use crate::hooks::{HOOK_TIMEOUT_MS, HookRuns};
use crate::liveness::Liveness;
use crate::plan::{Planner, Progress, too_late_to_cancel};
use crate::servers::{Reach, Servers};
use crate::task::{Task, TaskResult};
use crate::topology::Topology;
use crate::trials::Trials;
use crate::view::{Replica, View};

/// A task whose result has not arrived after this time is given up. The shell's limits are shorter.
const VISIT_EXPIRY_MS: u64 = 15_000;
const HOOK_EXPIRY_MS: u64 = 2 * HOOK_TIMEOUT_MS + 10_000;

/// Decides what to do to the MySQL servers. Call an input method, then [`poll`](Self::poll) until it
/// returns `None`.
#[derive(Debug, Default, Serialize)]
pub struct Reconciler {
    pub(crate) servers: Servers,
    replicas: Vec<Replica>,
    pub(crate) liveness: Liveness,
    /// Whether this process has seen an operation that an earlier version may have run.
    pub(crate) follows_upgrade: bool,
    pub(crate) progress: Progress,
    pub(crate) setbacks: Setbacks,
    pub(crate) hook: Option<HookRuns>,
    pub(crate) request: Option<PendingRequest>,
    /// The token of a request to cancel, until the operation has ended.
    pub(crate) cancel: Option<u64>,
    trials: Trials,
    /// The number of the latest task. It is never reset, so that a late result matches no later task.
    pub(crate) last_task: u64,
    #[serde(skip)]
    pub(crate) out: VecDeque<Output>,
}

/// Something that the node must do.
#[derive(Debug)]
pub enum Output {
    /// Have the shell run a task, and report its result under this number.
    Run(u64, Task),
    /// Append to the Raft log. A proposal that is dropped is simply planned again.
    Propose(Proposal),
    /// Answer an operator's request.
    Answer(u64, Option<Refusal>),
    /// Write a line to the server log.
    Log { is_warning: bool, text: String },
}

/// A change to the replicated state.
#[derive(Debug)]
pub enum Proposal {
    Intents(Box<Intents>),
    /// Configure the target of the operation as the source.
    Source(Box<SourceDefinition>),
    /// Update the targets of an SRV name.
    Resolved(Server, Targets),
    Safeguard(SafeguardChange),
}

/// An operator's request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    Switchover(Switchover),
    /// Treat the hook that is being retried as successful.
    SkipHook,
    /// Test these settings.
    Test(Box<SourceDefinition>),
    /// Abandon the switchover in progress.
    Cancel,
    /// Check that this server fits the role.
    Admit(Box<SourceDefinition>, Role),
}

/// The options of a switchover.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Switchover {
    /// `None` chooses the best candidate.
    pub to: Option<Server>,
    pub force: bool,
    /// Whether the old source becomes a replica afterwards.
    pub attaches: bool,
    /// Whether the request is only answered, and starts nothing.
    pub is_dry_run: bool,
}

/// A switchover request that has not been answered.
#[derive(Debug, Serialize)]
pub(crate) struct PendingRequest {
    pub(crate) token: u64,
    pub(crate) switchover: Switchover,
    /// Only observations from this time on decide it.
    pub(crate) at: Tick,
    /// The ID of the operation that was proposed for it.
    pub(crate) operation: Option<u64>,
}

impl Reconciler {
    pub fn poll(&mut self) -> Option<Output> {
        self.out.pop_front()
    }

    /// Plans the next actions. Call it on the leader at every tick and after every other input.
    pub fn lead(&mut self, view: &View<'_>) {
        self.note_version(view);
        self.liveness.watch(view);
        self.expire_tasks(view);
        Planner::new(self, view).run();
    }

    /// Drops everything that only a leader knows. Call it at every tick on any other node.
    pub fn follow(&mut self, view: &View<'_>) {
        self.note_version(view);
        self.liveness.follow(view);
        if let Some(request) = self.request.take() {
            let refusal = match request.operation {
                None => Refusal::new(ErrorCode::NoLeader, "The leader changed. Try again."),
                Some(_) => Refusal::new(
                    ErrorCode::Timeout,
                    "The leader changed, and the switchover may have started. See `kingbus candidates`.",
                ),
            };
            self.out
                .push_back(Output::Answer(request.token, Some(refusal)));
        }
        if let Some(token) = self.cancel.take() {
            let refusal = Refusal::new(ErrorCode::NoLeader, "The leader changed. Try again.");
            self.out.push_back(Output::Answer(token, Some(refusal)));
        }
        self.trials.abandon(&mut self.out);
        self.servers.clear();
        if injected(Bug::OrdersNumberedAnew) {
            self.last_task = 0;
        }
        (self.progress, self.setbacks, self.hook) = Default::default();
    }

    fn note_version(&mut self, view: &View<'_>) {
        let rules = Rules::of(view.applied.cluster_version);
        self.follows_upgrade |= !rules.dates_variables_correctly && view.intents.last_id > 0;
    }

    /// Returns when the latest visit to the source was started, if it logged in or got no answer at all.
    pub fn login_not_refused_at(&self, source: &Server) -> Option<Tick> {
        let watch = self.servers.get(source)?;
        watch
            .asked_at
            .filter(|_| watch.current().is_some() || watch.is_silent())
    }

    /// Whether the source answers, but cannot write its binlog.
    pub fn is_source_stalled(&self, view: &View<'_>) -> bool {
        self.topology(view).is_source_stalled()
    }

    /// Adopts the leader's report of whether the cluster is current with `source`.
    pub fn leader_reported(
        &mut self,
        view: &View<'_>,
        source: &Server,
        is_current: bool,
        is_streaming: bool,
    ) {
        self.liveness
            .reported(view, source, is_current, is_streaming);
    }

    /// Replaces the list of the cluster's replicas.
    pub fn set_replicas(&mut self, replicas: Vec<Replica>) {
        self.replicas = replicas;
    }

    /// Accepts an operator's request on the leader.
    pub fn request(&mut self, view: &View<'_>, token: u64, request: Request) {
        let refusal = match request {
            Request::SkipHook => match self.hook.as_mut().filter(|runs| runs.error().is_some()) {
                Some(runs) => {
                    runs.finish(Ok(()), view.now);
                    None
                }
                None => Some(Refusal::new(
                    ErrorCode::NotFound,
                    "No hook is being retried.",
                )),
            },
            Request::Test(server) => {
                self.last_task += 1;
                return self
                    .out
                    .push_back(self.trials.start(self.last_task, token, server));
            }
            Request::Admit(definition, role) => {
                let server = definition.server();
                let is_decided_by_log = view.is_source(&server)
                    || view.is_in_maintenance(&server)
                    || view.applied.executed.is_empty();
                if server.is_service()
                    || is_decided_by_log && !matches!(role, Role::NewSource { .. })
                {
                    self.refusal_to_admit(view, role, &server, None)
                } else {
                    self.last_task += 1;
                    let output =
                        self.trials
                            .start_admission(self.last_task, token, definition, role);
                    return self.out.push_back(output);
                }
            }
            Request::Cancel => match &view.intents.operation {
                Some(operation) if operation.cause != Cause::Switchover => Some(Refusal::rejected(
                    "This is a failover, which would start again. Run `kingbus failover disable`, and then \
                     `kingbus source set` with the old source.",
                )),
                Some(_) if self.cancel.is_some() => {
                    Some(Refusal::new(ErrorCode::InProgress, "It is being canceled."))
                }
                Some(_) => {
                    self.cancel = Some(token);
                    return;
                }
                None => Some(too_late_to_cancel(view).unwrap_or_else(|| {
                    Refusal::new(ErrorCode::NotFound, "No switchover is in progress.")
                })),
            },
            Request::Switchover(_) if self.request.is_some() => Some(Refusal::new(
                ErrorCode::InProgress,
                "Another switchover is starting.",
            )),
            Request::Switchover(switchover) => {
                self.request = Some(PendingRequest {
                    token,
                    switchover,
                    at: view.now,
                    operation: None,
                });
                return;
            }
        };
        self.out.push_back(Output::Answer(token, refusal));
    }

    /// Whether a task may proceed, given that a quorum has just confirmed this leader. It may not once
    /// the step that it was planned for is over.
    pub fn permits(&self, view: &View<'_>, number: u64) -> bool {
        let mut tasks = self
            .servers
            .iter()
            .filter(|(server, _)| !view.is_in_maintenance(server))
            .filter_map(|(_, watch)| watch.running.as_ref());
        let hook = self.hook.as_ref().and_then(|runs| runs.running);
        let is_running =
            tasks.any(|one| one.number == number) || hook.is_some_and(|(one, _)| one == number);
        is_running && self.progress.includes(view, number)
    }

    /// Handles the result of a task.
    pub fn task_finished(&mut self, view: &View<'_>, number: u64, result: TaskResult) {
        let runs = self
            .hook
            .as_mut()
            .filter(|runs| runs.running.is_some_and(|(one, _)| one == number));
        match (result, runs) {
            (TaskResult::Visited(mut result), _) => {
                if let Ok(seen) = &mut result.observed {
                    seen.resolve(&view.applied.executed);
                }
                let Some((token, server, role)) = self.trials.finish_admission(number) else {
                    return self.visited(view, number, *result);
                };
                let refusal =
                    self.refusal_to_admit(view, role, &server, result.observed.as_ref().ok());
                self.out.push_back(Output::Answer(token, refusal));
            }
            (TaskResult::Tested(result), _) => {
                let stored = view.applied.executed.flavor();
                self.out.extend(self.trials.finish(number, result, stored));
            }
            (TaskResult::Resolved(result), _) => self.resolved(view, number, result),
            (TaskResult::HookCancelled, Some(runs)) => runs.running = None,
            (TaskResult::HookRan(result), Some(runs)) => {
                let (event, operation) = (runs.hook.event.as_str(), runs.hook.operation);
                if let Err(error) = &result {
                    let text =
                        format!("The `{event}` hook of operation {operation} failed: {error}");
                    self.out.push_back(Output::Log {
                        is_warning: true,
                        text,
                    });
                }
                runs.finish(result, view.now);
            }
            (TaskResult::HookCancelled | TaskResult::HookRan(_), None) => {}
        }
    }

    fn refusal_to_admit(
        &self,
        view: &View<'_>,
        role: Role,
        server: &Server,
        seen: Option<&Observation>,
    ) -> Option<Refusal> {
        let objection = self.topology(view).objection(role, server, seen)?;
        let text = format!("{server} {objection} Nothing was changed.");
        Some(Refusal::rejected(text))
    }

    fn resolved(&mut self, view: &View<'_>, number: u64, result: Result<Targets, String>) {
        let found = self.servers.iter_mut().find_map(|(server, watch)| {
            let running = watch.running.take_if(|running| running.number == number)?;
            (watch.asked_at, watch.finished_at) = (Some(running.at), view.now);
            Some((server.clone(), watch))
        });
        match (found, result) {
            (None, _) => {}
            (Some((_, watch)), Err(error)) => watch.set_reach(Reach::Silent(error), view.now),
            (Some((service, watch)), Ok(mut targets)) => {
                watch.set_reach(Reach::Observed, view.now);
                targets.sort_by_key(|(server, priority)| (*priority, server.clone()));
                targets.truncate(CANDIDATES_MAX);
                // The list is frozen during an operation, which refers to it.
                if view.is_settled && view.intents.operation.is_none() {
                    self.out
                        .push_back(Output::Propose(Proposal::Resolved(service, targets)));
                }
            }
        }
    }

    fn expire_tasks(&mut self, view: &View<'_>) {
        for watch in self.servers.values_mut() {
            if let Some(running) = watch
                .running
                .take_if(|one| view.ms_since(one.at) > VISIT_EXPIRY_MS)
            {
                // Nothing is known, and that must not count as the server's silence.
                let result = VisitResult::interrupted(true, "the check did not finish");
                watch.record(running, result, view.now, &view.applied.executed);
            }
        }
        let is_lost = |runs: &&mut HookRuns| {
            runs.running
                .is_some_and(|(_, at)| view.ms_since(at) > HOOK_EXPIRY_MS)
        };
        if let Some(runs) = self.hook.as_mut().filter(is_lost) {
            runs.finish(Err("it did not finish".to_owned()), view.now);
        }
    }

    /// Returns the number of watched servers.
    pub fn watched(&self) -> usize {
        self.servers.len()
    }

    pub(crate) fn topology<'a>(&'a self, view: &'a View<'a>) -> Topology<'a> {
        Topology {
            view,
            servers: &self.servers,
            replicas: &self.replicas,
        }
    }

    pub(crate) fn chooser<'a>(&'a self, view: &'a View<'a>) -> Chooser<'a> {
        Chooser {
            topology: self.topology(view),
            liveness: &self.liveness,
            setbacks: &self.setbacks,
        }
    }
}
