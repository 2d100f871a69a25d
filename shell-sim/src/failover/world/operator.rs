//! Plays the operator, who configures the cluster and requests the planned switchovers. After the
//! faults, the operator does what an alert says, and only where kingbus cannot be expected to.

use kingbus_api::alert::{AlertStatus, Kind};
use kingbus_api::status::Status;
use kingbus_failover::{Request, Switchover};
use kingbus_log::state::failover_state::{Candidate, FailoverChange};
use kingbus_node::io::{AdminEffect, AdminInput, Input};

use super::World;
use super::servers::{definition, semi_sync_variables};
use crate::failover::plan::Quirk;

const SETUP_MS: u64 = 100;

/// The operator reacts to an alert once it is this old, and looks at this interval.
const REACTION_S: u64 = 3;

#[derive(Default)]
pub(super) struct Operator {
    /// The number of configuration requests that have succeeded. It is also the next one's token.
    configured: usize,
    requests: u64,
}

impl World {
    pub(super) fn run_operator(&mut self) {
        let is_healed = self.now_ms > self.plan.faults_ms.max(self.faults.until_ms);
        if self.operator.configured <= self.machines.len() && self.now_ms.is_multiple_of(SETUP_MS) {
            self.configure();
        } else if is_healed
            && self.now_ms.is_multiple_of(REACTION_S * 1_000)
            && let Some(status) = self.leader().and_then(|leader| self.status(leader))
        {
            for alert in status
                .alerts
                .iter()
                .filter(|alert| alert.for_s >= REACTION_S)
            {
                self.note(format_args!("alert {}: {}", alert.name, alert.text));
                self.follow_alert(alert, &status);
            }
        }
    }

    fn configure(&mut self) {
        let (step, Some(leader)) = (self.operator.configured, self.leader()) else {
            return;
        };
        let token = step as u64;
        let change = match step < self.machines.len() {
            true => FailoverChange::Add(Box::new(Candidate {
                definition: definition(step),
                priority: step as u32,
                named_by: None,
            })),
            false => FailoverChange::Policy(self.plan.policy),
        };
        let request = match step {
            0 => AdminInput::SetSource {
                token,
                definition: Some(definition(0)),
            },
            _ => AdminInput::ChangeFailover { token, change },
        };
        self.input(leader, Input::Admin(request));
    }

    pub(super) fn operator_answered(&mut self, effect: AdminEffect) {
        match effect {
            AdminEffect::Done { token } if token == self.operator.configured as u64 => {
                self.operator.configured += 1
            }
            AdminEffect::Refused { refusal, .. } => self.note(format_args!("refused: {refusal:?}")),
            _ => {}
        }
    }

    /// Sends a request to the leader, if there is one.
    pub(super) fn request(&mut self, request: impl FnOnce(u64) -> AdminInput) {
        self.operator.requests += 1;
        if let Some(leader) = self.leader() {
            self.input(
                leader,
                Input::Admin(request(1_000 + self.operator.requests)),
            );
        }
    }

    pub(super) fn request_switchover(&mut self, to: Option<usize>, attaches: bool, force: bool) {
        let to = to.map(|server| definition(server).server());
        let request = Request::Switchover(Switchover {
            to,
            force,
            attaches,
            is_dry_run: false,
        });
        self.request(|token| AdminInput::Failover { token, request });
    }

    fn follow_alert(&mut self, alert: &AlertStatus, status: &Status) {
        let (primary, is) = (self.oracles.primary, |kind: Kind| alert.name == kind.name());
        let failover = status.source.failover_state.as_ref();
        let is_alive = self.machines[primary].server.is_up();
        // Without --promote, kingbus only reports that a restart has changed the source.
        let only_reports = is_alive && !self.plan.policy.promotes && self.oracles.has_restarted;
        let is_gone = !is_alive
            && (alert.text.contains("--force")
                || is(Kind::SourceLost) && !self.plan.policy.promotes);
        if is_gone && let Some(next) = failover.and_then(|status| status.next.as_ref()) {
            self.oracles.is_forced = true;
            self.request_switchover(Some(self.server_at(next)), false, true);
        } else if is(Kind::HookFailed) && self.plan.is_after_hook_broken {
            self.oracles.has_skipped_hook = true;
            self.request(|token| AdminInput::Failover {
                token,
                request: Request::SkipHook,
            });
        } else if is(Kind::NoWritable) && only_reports {
            self.machines[primary].administer("SET GLOBAL read_only = OFF");
        } else if is(Kind::SemiSyncLost) && only_reports {
            for (name, value) in semi_sync_variables(&self.plan) {
                self.machines[primary].server.assign(name, &value);
            }
        } else if !self.plan.has_recommended && alert.text.contains("GRANT ") {
            self.plan.has_recommended = true;
            for (machine, plan) in self.machines.iter_mut().zip(&self.plan.servers) {
                machine.grant(plan.quirk != Quirk::Unprivileged, true);
            }
        } else if is(Kind::MultipleWritable) && alert.text.contains("GRANT ") {
            let writable = self
                .machines
                .iter_mut()
                .filter(|one| one.server.is_writable());
            writable.for_each(|machine| machine.grant(true, true));
        } else {
            return;
        }
        self.oracles.counts.interventions += 1;
        self.note(format_args!("the operator follows that alert"));
    }
}
