//! Plays the operator who configures the source, and retries until that has succeeded.

use kingbus_api::status::Status;
use kingbus_base::types::StreamId;
use kingbus_node::io::AdminInput;

use crate::engine::trace::Note;
use crate::engine::{Env, Workload, node_id};
use crate::models::operator::SourceSetup;
use crate::oracles::Verdict;
use crate::schedule::{Fault, What};
use crate::workloads::admin::is_confirmed;
use crate::workloads::streams::has_initial_source;

const FIRST_ATTEMPT_US: u64 = 50_000;
const RETRY_US: u64 = 1_000_000;

#[derive(Default)]
pub(super) struct SourceOperator {
    setup: SourceSetup,
    has_reconfigured: bool,
}

/// Makes the operator configure the primary at the next retry.
pub(super) fn configure_again(env: &mut Env<'_>) {
    env.after(0, |operator: &mut SourceOperator, _| {
        operator.setup.again();
        operator.has_reconfigured = true;
        Ok(())
    });
}

pub(super) fn configure_now(env: &mut Env<'_>) {
    configure_again(env);
    env.after(0, SourceOperator::configure);
}

impl Workload for SourceOperator {
    fn strike(&mut self, env: &mut Env<'_>, fault: &Fault) -> Verdict {
        if fault.what == What::SetSource {
            configure_again(env);
        }
        Ok(())
    }

    fn on_status(&mut self, env: &mut Env<'_>, _: usize, status: &Status) -> Verdict {
        self.setup.look(status, env.sources);
        Ok(())
    }
}

impl SourceOperator {
    pub(super) fn start(env: &mut Env<'_>) {
        let mut operator = SourceOperator::default();
        // A named stream is created with its source.
        operator.setup.answered(
            0,
            env.stream.id != StreamId::DEFAULT && has_initial_source(env),
        );
        env.add_workload(operator);
        env.after(FIRST_ATTEMPT_US, SourceOperator::retry);
    }

    fn retry(&mut self, env: &mut Env<'_>) -> Verdict {
        env.after(RETRY_US, SourceOperator::retry);
        if self.setup.is_done() || env.timeline.converged_us.is_some() {
            return Ok(());
        }
        self.configure(env)
    }

    fn configure(&mut self, env: &mut Env<'_>) -> Verdict {
        let (machine, request) = self.setup.ask(
            env.machines.len(),
            env.settings,
            env.sources,
            &mut env.oracles.history,
        );
        let AdminInput::SetSource {
            token: attempt,
            definition,
        } = request
        else {
            unreachable!("it only sets the source")
        };
        let node = env.node_on(machine);
        if !env.is_awake(node) {
            return Ok(());
        }
        let request = |token| AdminInput::SetSource { token, definition };
        env.request(node, 0, request, move |this: &mut Self, env, reply| {
            let done = is_confirmed(env, node, &reply);
            env.probes.hit_if(!done, "operator_refused");
            let is_set = this.setup.answered(attempt, done);
            env.probes
                .hit_if(is_set && this.has_reconfigured, "source_named_again");
            env.note(Note::Operator {
                node: node_id(node).0,
                done,
            });
            Ok(())
        });
        Ok(())
    }
}
