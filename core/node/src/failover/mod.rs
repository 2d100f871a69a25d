//! Connects the failover reconciler to the node: gives it a view of the node's state, proposes its
//! intents, and passes its tasks to the shell.

mod admin_requests;
mod monitoring;

use kingbus_api::alert::Kind;
use kingbus_api::failover::{Check, CheckCode, FailoverStatus};
use kingbus_api::status::SourceStatus;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::Tick;
use kingbus_failover::{Output, Proposal, Reconciler, Replica, Stream, TaskResult, View};
use kingbus_log::state::catalog::Command;
use kingbus_log::state::failover_state::{FailoverChange, Server};
use kingbus_log::state::meta::Change;
use kingbus_log::state::safeguards::SafeguardChange;
use serde::Serialize;

use self::monitoring::Monitoring;
use crate::admin::{RequestHandler, Requests};
use crate::consensus::{Confirmation, Consensus};
use crate::ingest::Ingest;
use crate::io::{Effect, Event, SourceEffect};
use crate::peers::Peers;
use crate::state::{Effects, NodeState};

/// The reconciler, and the term in which it leads.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Failover {
    reconciler: Reconciler,
    term: Option<u64>,
    monitoring: Monitoring,
}

impl Failover {
    /// Returns the number of watched servers.
    pub(crate) fn watched(&self) -> usize {
        self.reconciler.watched()
    }

    pub(crate) fn login_not_refused_at(&self, node: &NodeState) -> Option<Tick> {
        self.reconciler
            .login_not_refused_at(&node.applied.catalog.source.as_ref()?.server())
    }

    pub(crate) fn is_source_stalled(&self, node: &NodeState, ingest: &Ingest) -> bool {
        self.reconciler.is_source_stalled(&view(node, ingest))
    }

    pub(crate) fn set_replicas(&mut self, replicas: Vec<Replica>) {
        self.reconciler.set_replicas(replicas);
    }

    /// Adopts what the leader reports about the source, for when this node takes over.
    pub(crate) fn leader_reported(
        &mut self,
        node: &NodeState,
        ingest: &Ingest,
        source: &SourceStatus,
    ) {
        if let (Some(host), Some(port), Some(status)) =
            (source.host.clone(), source.port, &source.failover_state)
        {
            let view = view(node, ingest);
            self.monitoring.lag.leader_reported(status, node.now);
            self.reconciler.leader_reported(
                &view,
                &Server { host, port },
                status.had_all,
                source.state.is_connected(),
            );
        }
    }

    /// Returns the failover status as the leader sees it.
    pub(crate) fn status(&self, node: &NodeState, ingest: &Ingest) -> FailoverStatus {
        let mut status = self.reconciler.status(&view(node, ingest));
        // Without candidates, only the replication connection looks at the source.
        status.source_read_only |=
            status.candidates.is_empty() && ingest.is_dumping() && ingest.read_only();
        if ingest.is_source_incomplete() && !status.is_wrong_source() {
            status.source_warnings.push(Check {
                code: CheckCode::WrongServer,
                text: "Is missing transactions that kingbus has stored. See `kingbus status`."
                    .to_owned(),
                forceable: false,
            });
        }
        status
    }

    pub(crate) fn alerts(&self, node: &NodeState, ingest: &Ingest) -> Vec<(Kind, String, String)> {
        self.reconciler.alerts(&view(node, ingest))
    }
}

/// Returns a view in which the reconciler decides nothing.
fn view<'a>(node: &'a NodeState, ingest: &Ingest) -> View<'a> {
    View {
        now: node.now,
        unix_s: node.unix_s(),
        applied: &node.applied,
        intents: &node.applied.catalog.failover_state.intents,
        is_settled: false,
        is_all_applied: false,
        stream: match (ingest.is_streaming_now(), ingest.is_caught_up(node)) {
            (false, _) => Stream::Down,
            (true, false) => Stream::Sending,
            (true, true) => Stream::CaughtUp,
        },
        semi_sync_since: ingest.semi_sync_since(),
        skips_acknowledgements: ingest.skips_acknowledgements(),
        is_refused: ingest.refusal(node).is_some(),
        is_source_read_only: ingest.read_only(),
        is_source_unreachable: ingest.is_source_unreachable(),
        answered_at: ingest
            .answered_at()
            .filter(|at| *at > Tick(0) && !injected(Bug::ErrorTakenForSilence)),
        voters_cannot_reach: ingest.is_unreachable_from_all(node),
        store_uuid: node.config.cluster,
        store_server_id: node.config.server_id,
        source_ids: ingest.source_ids(),
        hooks: node.config.options.hooks,
        logins: node.config.options.logins,
        encryption_refusal: (node.config.options.protection).encryption_refusal(&node.applied),
    }
}

/// Runs the reconciler and carries out its decisions.
pub(crate) struct FailoverHandler<'a> {
    pub(crate) failover: &'a mut Failover,
    pub(crate) node: &'a NodeState,
    pub(crate) consensus: &'a mut Consensus,
    pub(crate) peers: &'a Peers,
    pub(crate) ingest: &'a Ingest,
    pub(crate) requests: &'a mut Requests,
    pub(crate) out: &'a mut Effects,
}

impl FailoverHandler<'_> {
    pub(crate) fn tick(&mut self) {
        self.step(|_, _| {});
    }

    pub(crate) fn task_finished(&mut self, number: u64, result: TaskResult) {
        self.step(|reconciler, view| reconciler.task_finished(view, number, result));
    }

    /// Asks a quorum whether this node still leads, on behalf of a task that is about to act.
    pub(crate) fn request_permit(&mut self, number: u64) {
        match self.is_permitted(number) && !injected(Bug::PermitNotConfirmed) {
            true => self
                .consensus
                .confirm_leadership(Confirmation::Task(number)),
            false => self.answer_permit(number),
        }
    }

    /// Answers a task that is waiting for its permit. Only a confirmed leader may grant it.
    pub(crate) fn answer_permit(&mut self, number: u64) {
        let is_granted = self.is_permitted(number);
        self.out
            .push_back(Effect::Source(SourceEffect::Permit { number, is_granted }));
    }

    fn is_permitted(&self, number: u64) -> bool {
        let view = view(self.node, self.ingest);
        self.leads()
            && self.failover.term == Some(self.consensus.term())
            && self.failover.reconciler.permits(&view, number)
    }

    fn leads(&self) -> bool {
        self.consensus.is_ready_leader(self.node)
            && self.node.disk.corrupt.is_none()
            && self.node.applied.catalog.stood_down.is_none()
    }

    /// Gives the reconciler an input, and lets it plan if this node leads.
    fn step(&mut self, input: impl FnOnce(&mut Reconciler, &View<'_>)) {
        let term = self.leads().then(|| self.consensus.term());
        let (node, failover) = (self.node, &mut *self.failover);
        if term.is_none() || failover.term != term {
            failover.reconciler.follow(&view(node, self.ingest));
        }
        failover.term = term;
        failover.summarize(node, self.ingest, self.out);
        if term.is_some() {
            let view = View {
                is_settled: self.is_settled(),
                is_all_applied: self.consensus.is_all_applied(node),
                ..view(node, self.ingest)
            };
            let reconciler = &mut self.failover.reconciler;
            input(reconciler, &view);
            reconciler.lead(&view);
        }
        while let Some(output) = self.failover.reconciler.poll() {
            self.carry_out(output);
        }
    }

    /// Whether the applied state is the one that a proposal made now will be applied to.
    fn is_settled(&self) -> bool {
        let matters = |change: &Change| match change {
            Change::Command(command) if let Command::Safeguard { change, .. } = &**command => {
                !matches!(
                    change,
                    SafeguardChange::ExpectVoters(_)
                        | SafeguardChange::ExpectSemiSync
                        | SafeguardChange::ArchiveGap(_)
                )
            }
            Change::Command(command) => matches!(
                **command,
                Command::SetSource { .. }
                    | Command::SetIntents(_)
                    | Command::StandDown(_)
                    | Command::UpdateSource { .. }
                    | Command::ChangeFailover { .. }
                    | Command::Follow { .. }
                    | Command::Refuse(_)
            ),
            Change::None | Change::Members(_) | Change::File { .. } => false,
        };
        self.consensus.log().last() == self.consensus.last_index()
            && !self
                .consensus
                .unapplied(self.node)
                .any(|meta| matters(&meta.change))
    }

    fn carry_out(&mut self, output: Output) {
        match output {
            Output::Run(number, task) => self
                .out
                .push_back(Effect::Source(SourceEffect::Task { number, task })),
            Output::Answer(token, refusal) => self.request_handler().answer(token, refusal),
            Output::Log { is_warning, text } => self
                .out
                .push_back(Effect::Event(Event::Failover { is_warning, text })),
            Output::Propose(Proposal::Intents(intents)) => {
                self.propose(&Command::SetIntents(intents))
            }
            Output::Propose(Proposal::Source(definition)) => self.propose(&Command::SetSource {
                by: 0,
                number: 0,
                definition: Some(*definition),
            }),
            Output::Propose(Proposal::Safeguard(change)) => self.propose(&Command::Safeguard {
                by: 0,
                number: 0,
                change,
            }),
            Output::Propose(Proposal::Resolved(service, targets)) => {
                let change = FailoverChange::Resolved(service, targets);
                let before = &self.node.applied.catalog.failover_state;
                let mut after = before.clone();
                after.change(&change);
                if after != *before {
                    self.propose(&Command::ChangeFailover {
                        by: 0,
                        number: 0,
                        change,
                    });
                }
            }
        }
    }

    /// The reconciler repeats a proposal until it is applied, so it may be dropped.
    fn propose(&mut self, command: &Command) {
        if command.fits() {
            self.consensus.propose_command(self.node, command);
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
