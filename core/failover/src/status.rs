//! Reports the state of failover and of the candidates.

use kingbus_api::failover::{
    CandidateStatus, Check, CheckCode, FailoverStatus, Fence, HookStatus, OperationStatus, Step,
};
use kingbus_log::state::failover_state::{Candidate, Server};
use kingbus_log::state::intents::{Demoted, Phase, Stage};

use crate::checks::{self, Checks};
use crate::choice::Chooser;
use crate::hooks::HookEvent;
use crate::integrity::Mismatch;
use crate::precautions;
use crate::readiness;
use crate::reconciler::Reconciler;
use crate::topology::Topology;
use crate::view::View;

impl Reconciler {
    /// Returns the status as the leader sees it, without `had_semi_sync`.
    pub fn status(&self, view: &View<'_>) -> FailoverStatus {
        let (policy, intents) = (view.policy(), view.intents);
        let mut status = FailoverStatus {
            after_ms: policy.after_ms,
            promotes: policy.promotes,
            attaches_old_source: policy.attaches,
            allows_data_loss: policy.allows_data_loss,
            had_all: self.liveness.is_current_for_followers(view),
            failed: intents.failure.clone(),
            hook: self.hook_status(view),
            ..FailoverStatus::default()
        };
        if !view.manages_servers() {
            return status;
        }
        let (topology, chooser) = (self.topology(view), self.chooser(view));
        let next = chooser.best(true, false, false).map(|(server, _)| server);
        let source = topology.source_watch().and_then(|watch| watch.current());
        let detached = intents
            .operation
            .iter()
            .filter(|one| one.phase == Phase::Detached);
        status.operation = operation_status(view);
        status.switching_to = status.operation.as_ref().map(|one| one.to.clone());
        status.candidates = view
            .candidates()
            .iter()
            .map(|one| candidate_status(chooser, one))
            .collect();
        status.fence = detached
            .map(|one| one.fence)
            .chain(
                intents
                    .demoted
                    .iter()
                    .map(|demoted| current_fence(topology, demoted)),
            )
            .min();
        (status.failover_fence, status.fence_risk) = readiness::fence(topology);
        // A source that is being replaced or promoted is covered by the intents, which are more recent.
        let is_changing = status
            .operation
            .as_ref()
            .is_some_and(|one| one.from.is_some());
        status.source_read_only = !is_changing && source.is_some_and(|seen| !seen.is_writable());
        if view.source().is_some() {
            status.source_blockers = chooser.check_source(None).1.blockers;
        }
        if let Some(source) = view.source().filter(|_| topology.is_source_replaced()) {
            status.source_warnings.push(checks::mismatch_blocker(
                topology,
                &source,
                Mismatch::Replaced,
            ));
        }
        status.source_warnings.extend(topology.disabled_events());
        status.source_warnings.extend(topology.many_events());
        status
            .source_warnings
            .extend(source.into_iter().flat_map(|seen| checks::unchecked(seen)));
        status.source_warnings.extend(feeding_channel(topology));
        status.source_warnings.extend(unpersisted_role(view));
        status
            .source_warnings
            .extend(readiness::unfenced_sources(topology));
        if status.failover_fence == Fence::None {
            status.source_warnings.extend(chooser.possible_loss());
        }
        status.next = next.map(|server| server.to_string());
        status
    }

    fn hook_status(&self, view: &View<'_>) -> Option<HookStatus> {
        let runs = self
            .hook
            .as_ref()
            .filter(|runs| !matches!(runs.result, Some((Ok(()), _))));
        runs.map(|runs| runs.status()).or_else(|| {
            Some(HookStatus {
                operation: view.intents.hooks.first()?.operation,
                event: HookEvent::After.as_str().to_owned(),
                error: None,
            })
        })
    }
}

/// Returns the operation or promotion in progress.
pub(crate) fn operation_status(view: &View<'_>) -> Option<OperationStatus> {
    let (id, from, to, step) = match (&view.intents.operation, &view.intents.promotion) {
        (Some(operation), _) => {
            let step = match operation.phase {
                Phase::Preparing => Step::Preparing,
                Phase::Fencing => Step::Fencing,
                Phase::Detached => Step::Detached,
            };
            (
                operation.id,
                Some(&operation.origin),
                operation.to.clone(),
                step,
            )
        }
        (None, Some(promotion)) => {
            let step = match promotion.stage {
                Stage::Connecting => Step::Connecting,
                Stage::Promoting => Step::Promoting,
                Stage::Finishing => Step::Finishing,
            };
            (
                promotion.id,
                promotion.origin.as_ref(),
                view.source()?,
                step,
            )
        }
        (None, None) => return None,
    };
    Some(OperationStatus {
        id,
        from: from.map(Server::to_string),
        to: to.to_string(),
        step,
    })
}

/// Returns a former source's recorded fence, unless the server shows that it has lost it.
fn current_fence(topology: Topology<'_>, demoted: &Demoted) -> Fence {
    let seen = topology.current(&demoted.definition.server());
    let Some(seen) = seen.filter(|seen| seen.is_writable()) else {
        return demoted.fence;
    };
    match demoted.fence {
        Fence::ReadOnly => Fence::None,
        // An eviction disables semi-sync only after it has shut the clients out.
        Fence::SemiSync if seen.semi_sync().is_none() && !seen.is_on("offline_mode") => Fence::None,
        Fence::None | Fence::SemiSync | Fence::Hook => demoted.fence,
    }
}

/// Returns a warning until the role that `--promote` has removed is persisted again.
fn unpersisted_role(view: &View<'_>) -> Option<Check> {
    view.applied.catalog.is_restoring_role().then(|| Check {
        code: CheckCode::UnpersistedRole,
        text: "The source may restart read-only, because kingbus has not been able to persist its role yet."
            .to_owned(),
        forceable: true,
    })
}

/// Returns a warning about a channel that feeds the source, because no fence stops an applier.
fn feeding_channel(topology: Topology<'_>) -> Option<Check> {
    let source = topology.view.source()?;
    let seen = topology.current(&source)?;
    let own = topology.own_channels(&source, seen);
    let mut all = seen.channels.iter().flatten();
    let channel = all.find(|one| one.applier && !own.contains(one))?;
    Some(Check {
        code: CheckCode::OtherChannel,
        text: format!(
            "The source replicates from {}:{} through channel {:?}, also when it is fenced. Stop that \
             channel before a switchover, and create it on the new source.",
            channel.host, channel.port, channel.name
        ),
        forceable: true,
    })
}

fn candidate_status(chooser: Chooser<'_>, candidate: &Candidate) -> CandidateStatus {
    let topology = chooser.topology;
    let server = candidate.definition.server();
    let is_source = Some(&server) == topology.view.source().as_ref();
    let watch = topology.servers.get(&server);
    let seen = topology.current(&server);
    let mut checks = Checks::default();
    if is_source {
        if let Some(text) = topology.inherited_difference(&server) {
            checks.warn(CheckCode::RowsDiffer, format!("{text}."));
        }
    } else if !server.is_service() {
        checks = checks::candidate(topology, &server);
        let of_source = chooser.check_source(Some(&server)).1.blockers.into_iter();
        checks
            .blockers
            .extend(of_source.filter(|check| check.code == CheckCode::DataLoss));
        checks
            .warnings
            .extend(precautions::candidate(topology, &server).blockers);
    }
    let Checks { blockers, warnings } = checks;
    let keeps_up = seen.is_some_and(|seen| is_source || topology.keeps_up(&server, seen));
    let text = match (blockers.first(), seen) {
        _ if is_source => "source".to_owned(),
        _ if server.is_service() => match watch.and_then(|watch| watch.error()) {
            Some(error) => error.to_owned(),
            None => {
                let all = topology.view.candidates().iter();
                let listed = all
                    .filter(|one| one.named_by.as_ref() == Some(&server))
                    .count();
                format!("SRV records, which list {listed} of these servers")
            }
        },
        (Some(blocker), _) => format!("blocked: {}", blocker.text),
        (None, Some(seen)) if !keeps_up => format!(
            "lagging: missing {}",
            checks::gtids(&topology.missing(seen))
        ),
        (None, _) => "ready".to_owned(),
    };
    let last_seen = watch.and_then(|watch| watch.seen.as_ref());
    let is_unreachable = watch.is_some_and(|watch| watch.is_silent());
    CandidateStatus {
        host: server.host.clone(),
        port: server.port,
        user: candidate.definition.user.clone(),
        priority: candidate.priority,
        is_source,
        read_only: last_seen
            .filter(|_| !is_unreachable)
            .map(|seen| !seen.is_writable()),
        ready: keeps_up && blockers.is_empty(),
        text,
        version: last_seen.map(|seen| seen.version.clone()),
        blockers,
        warnings,
    }
}
