//! Compares the observations with the intents, and issues the next tasks and proposals.
//!
//! Every rule reads only committed intents, and has the same shape: if its goal is observed, move on;
//! otherwise start the change that reaches it. So any rule can be interrupted and repeated.

pub(crate) mod conditions;
mod drift;
mod events;
mod fallback;
mod fence;
mod invariants;
mod observe;
mod operation;
mod prepare;
mod promotion;
mod proof;
mod redate;
mod redirect;
mod replication;
mod safeguards;
mod start;
mod verification;

use std::sync::Arc;

use kingbus_api::failover::Step;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::Tick;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::Intents;
use kingbus_mysql::{Action, Change, Observation, Visit};
use serde::Serialize;
use tracing::debug;

use self::conditions::Pace;
pub(crate) use self::start::too_late_to_cancel;
use crate::choice::Chooser;
use crate::hooks::{HOOK_TIMEOUT_MS, Hook, HookEvent, HookRuns};
use crate::reconciler::{Output, Proposal, Reconciler};
use crate::servers::{Running, Watch};
use crate::status::operation_status;
use crate::task::Task;
use crate::topology::Topology;
use crate::view::View;

/// A change that had no effect is repeated after this time, and one that was rejected after the second.
const REPEAT_MS: u64 = 1_000;
const REPEAT_REJECTED_MS: u64 = 3_000;

/// While nothing happens, the rules are evaluated at this interval.
const IDLE_MS: u64 = 100;

/// This leader's progress within the current step.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Progress {
    /// The source, and the operation's ID, target and step.
    step: (Option<Server>, Option<(u64, String, Step)>),
    /// When this leader first saw that step.
    pub(crate) since: Tick,
    /// The number of the last task of the previous step.
    last_earlier_task: u64,
    /// When this node's leadership began.
    led_since: Option<Tick>,
    /// The servers for which an earlier leader may have started the `promote` hook.
    promoted_earlier: Vec<Server>,
    planned_at: Tick,
    pace: Pace,
    /// When a long write was first seen on the source.
    long_write_since: Option<Tick>,
    has_rotated: bool,
    has_logged_wait: bool,
    /// Whether the `promote` hook has left the source read-only.
    has_hook_failed: bool,
    /// What the new source had executed before its first write.
    unwritten: Option<GtidSet>,
    /// The failure that was last written to the server log.
    logged_failure: Option<String>,
}

impl Progress {
    fn step(view: &View<'_>) -> (Option<Server>, Option<(u64, String, Step)>) {
        (
            view.source(),
            operation_status(view).map(|one| (one.id, one.to, one.step)),
        )
    }

    /// Whether a task was planned in the current step.
    pub(crate) fn includes(&self, view: &View<'_>, task: u64) -> bool {
        task > self.last_earlier_task && self.step == Progress::step(view)
    }
}

/// One evaluation of the rules.
pub(crate) struct Planner<'a> {
    state: &'a mut Reconciler,
    view: &'a View<'a>,
    /// The intents to propose, if a rule has changed them.
    next: Option<Intents>,
    /// The source to propose instead.
    next_source: Option<SourceDefinition>,
    /// Whether a rule has asked for a hook.
    wants_hook: bool,
}

impl<'a> Planner<'a> {
    pub(crate) fn new(state: &'a mut Reconciler, view: &'a View<'a>) -> Planner<'a> {
        Planner {
            state,
            view,
            next: None,
            next_source: None,
            wants_hook: false,
        }
    }

    pub(crate) fn run(mut self) {
        let (view, progress) = (self.view, &self.state.progress);

        let has_news = self
            .state
            .servers
            .values()
            .any(|watch| watch.finished_at == view.now);
        if self.is_calm()
            && !has_news
            && progress.step.1.is_none()
            && view.ms_since(progress.planned_at) < IDLE_MS
        {
            return;
        }
        self.track_servers();
        self.track_step();
        self.expire_request();
        if view.is_settled {
            self.reconcile();
        }
        self.observe();
    }

    fn reconcile(&mut self) {
        let intents = self.view.intents;
        let is_canceled = self.cancel_operation();
        if self.view.safeguards().is_source_unconfirmed {
            self.confirm_source();
            return self.refuse_request();
        }
        if !is_canceled && self.view.source().is_some() && self.view.manages_servers() {
            self.record_quarantines();
            self.record_events();
            self.advance();
            self.correct_drift();
            if self.is_calm() && self.next.is_none() {
                self.redate_variables();
                self.enable_events();
            }
        }
        self.refuse_request();
        self.run_after_hook();
        if !self.wants_hook {
            self.state.hook.take_if(|runs| runs.running.is_none());
        }
        // A change of the source also changes the intents, and these would overwrite the result.
        if let Some(definition) = self.next_source.take() {
            self.assert_new_source(&definition.server());
            self.propose(Proposal::Source(Box::new(definition)));
        } else if let Some(next) = self.next.take().filter(|next| next != intents) {
            self.propose(Proposal::Intents(Box::new(next)));
        }
    }

    fn advance(&mut self) {
        let intents = self.view.intents;
        if let Some(operation) = &intents.operation {
            return self.advance_operation(operation);
        }
        let has_started = self.start_operation();
        if has_started {
            return;
        }
        match &intents.promotion {
            Some(promotion) => self.advance_promotion(promotion),
            None => self.watch_source(),
        }
    }

    /// Restarts the timers when the committed step has changed, and logs the change.
    fn track_step(&mut self) {
        let (view, step) = (self.view, Progress::step(self.view));
        let progress = &mut self.state.progress;
        progress.planned_at = view.now;
        let is_new_leader = progress.led_since.is_none();
        let led_since = Some(progress.led_since.unwrap_or(view.now));
        if is_new_leader && view.intents.last_id > 0 {
            let former = view
                .intents
                .demoted
                .iter()
                .map(|one| one.definition.server());
            progress.promoted_earlier = former.chain(view.source()).collect();
        }
        let logged = std::mem::replace(&mut progress.logged_failure, view.intents.failure.clone());
        if let Some(failure) = view
            .intents
            .failure
            .as_ref()
            .filter(|is| Some(*is) != logged.as_ref() && !is_new_leader)
        {
            self.log(true, failure.clone());
        }
        if self.state.progress.step == step && !is_new_leader {
            return;
        }
        match (&step.1, &self.state.progress.step.1, &step.0) {
            (Some((id, to, step)), _, _) => self.log(
                false,
                format!("Changing the source to {to} (operation {id}): {step}"),
            ),
            (None, Some((id, ..)), Some(source)) => {
                self.log(
                    false,
                    format!("Operation {id} has ended. The source is {source}"),
                );
            }
            (None, _, _) => {}
        }
        self.state
            .servers
            .values_mut()
            .for_each(|watch| watch.rejected = None);
        self.state.progress = Progress {
            step,
            since: view.now,
            last_earlier_task: self.state.last_task,
            led_since,
            promoted_earlier: std::mem::take(&mut self.state.progress.promoted_earlier),
            planned_at: view.now,
            logged_failure: view.intents.failure.clone(),
            ..Progress::default()
        };
    }

    fn run_after_hook(&mut self) {
        let hooks = &self.view.intents.hooks;
        let Some(first) = hooks.first().filter(|_| !self.wants_hook) else {
            return;
        };
        let result = self.hook(Hook {
            event: HookEvent::After,
            operation: first.operation,
            from: Some(first.from.clone()),
            to: first.to.clone(),
        });
        // A later operation supersedes a hook that fails, perhaps because its server is gone.
        if result.is_some_and(|result| {
            result.is_ok() || hooks.len() > 1 || injected(Bug::AfterHookDropped)
        }) {
            self.intents().hooks.retain(|one| one != first);
        }
    }

    /// Runs a hook if it is due, and returns the result of its latest run.
    fn hook(&mut self, hook: Hook) -> Option<Result<(), String>> {
        self.assert_hook(&hook);
        self.wants_hook = true;
        match &self.state.hook {
            Some(runs) if runs.hook == hook => {}
            Some(runs) if runs.running.is_some() => return None,
            Some(_) | None => self.state.hook = Some(HookRuns::new(hook.clone())),
        }
        let (now, runs) = (self.view.now, self.state.hook.as_mut()?);
        let result = runs.result.as_ref().map(|(result, _)| result.clone());
        if runs.is_due(now) {
            self.state.last_task += 1;
            runs.running = Some((self.state.last_task, now));
            self.state
                .out
                .push_back(Output::Run(self.state.last_task, Task::Hook(hook)));
        }
        result.filter(|_| runs.running.is_none())
    }

    /// Returns a server's observation if nothing that kingbus started can still change it. Kills a
    /// session that an abandoned task has left behind.
    fn settle(&mut self, server: &Server) -> Option<Arc<Observation>> {
        let watch = self.watch(server).filter(|watch| !watch.is_changing())?;
        let seen = watch.current()?.clone();
        match seen.lock_holder {
            None => return Some(seen),
            Some(session) => self.start_change(server, &seen, vec![Action::Kill(session)], false),
        }
        None
    }

    /// Starts actions on a server, unless it is busy or has just been given the same ones.
    fn change(&mut self, server: &Server, seen: &Observation, actions: Vec<Action>) {
        self.start_change(server, seen, actions, true);
    }

    fn start_change(
        &mut self,
        server: &Server,
        seen: &Observation,
        actions: Vec<Action>,
        needs_lock: bool,
    ) {
        let Some(watch) = self.watch(server).filter(|watch| watch.running.is_none()) else {
            return;
        };
        if !self.topology().may_change(server) {
            return;
        }
        let previous = watch
            .last_change
            .as_ref()
            .filter(|(previous, _)| *previous == actions);
        let pause_ms = if watch.rejected.is_some() {
            REPEAT_REJECTED_MS
        } else {
            REPEAT_MS
        };
        if previous.is_some_and(|(_, at)| self.view.ms_since(*at) < pause_ms) {
            return;
        }
        if previous.is_none() || watch.rejected.is_none() {
            let texts: Vec<String> = actions.iter().take(8).map(Action::to_string).collect();
            self.log(false, format!("{server}: {}", texts.join(", ")));
        }
        debug!(
            %server,
            ?actions,
            writable = seen.is_writable(),
            waiting_commits = seen.waiting_commits(),
            "changing a server"
        );
        let change = Change {
            boot: seen.boot,
            dialect: seen.dialect(),
            actions,
            needs_lock,
        };
        self.assert_change(server, seen, &change);
        self.visit(server, Some(change));
    }

    fn visit(&mut self, server: &Server, change: Option<Change>) {
        let mut details = self.details(server);
        details.tables.take_if(|_| change.is_some());
        let (Some(definition), Some(watch)) = (
            self.view.definition(server),
            self.state.servers.get_mut(server),
        ) else {
            return;
        };
        assert!(
            watch.running.is_none(),
            "a server has at most one task: {server}"
        );
        self.state.last_task += 1;
        let number = self.state.last_task;
        watch.running = Some(Running {
            number,
            at: self.view.now,
            tables: details.tables,
            actions: change
                .iter()
                .flat_map(|change| change.actions.clone())
                .collect(),
        });
        let task = match server.is_service() {
            true => Task::Resolve(server.host.clone()),
            false => Task::Visit(Box::new(definition.clone()), Visit { change, details }),
        };
        self.state.out.push_back(Output::Run(number, task));
    }

    /// Returns the intents to be proposed. They allow nothing until they are committed.
    fn intents(&mut self) -> &mut Intents {
        self.next.get_or_insert_with(|| self.view.intents.clone())
    }

    fn propose(&mut self, proposal: Proposal) {
        self.state.out.push_back(Output::Propose(proposal));
    }

    fn log(&mut self, is_warning: bool, text: String) {
        self.state.out.push_back(Output::Log { is_warning, text });
    }

    fn watch(&self, server: &Server) -> Option<&Watch> {
        self.state.servers.get(server)
    }

    fn source(&self) -> Server {
        self.view
            .source()
            .expect("the rules run only with a source")
    }

    /// Whether no operation is in progress or requested.
    fn is_calm(&self) -> bool {
        let intents = self.view.intents;
        intents.operation.is_none() && intents.promotion.is_none() && self.state.request.is_none()
    }

    /// Whether a `promote` hook that an earlier leader started for the source may still be running.
    fn may_hook_linger(&self) -> bool {
        let progress = &self.state.progress;
        let is_new = progress
            .led_since
            .is_some_and(|since| self.view.ms_since(since) < HOOK_TIMEOUT_MS);
        self.view.hooks.promotes && is_new && progress.promoted_earlier.contains(&self.source())
    }

    fn step_ms(&self) -> u64 {
        self.view.ms_since(self.state.progress.since)
    }

    fn topology(&self) -> Topology<'_> {
        self.state.topology(self.view)
    }

    fn chooser(&self) -> Chooser<'_> {
        self.state.chooser(self.view)
    }
}
