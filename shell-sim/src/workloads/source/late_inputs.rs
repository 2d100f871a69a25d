//! Delivers inputs from a closed source connection after the node has opened the next one.

use std::mem::discriminant;

use kingbus_base::types::{Epoch, ReplicaId};
use kingbus_node::io::{Effect, Input, ReplicaInput, SourceEffect, SourceInput};

use crate::engine::{Channel, Env, PerNode, Workload, shell};
use crate::oracles::{Verdict, Violation, is_ignored};

/// The maximum delay of such an input.
const LATE_US_MAX: u64 = 30_000;
/// The maximum number of late inputs per run. Computing a fingerprint is slow.
const INPUTS_MAX: u64 = 8;
/// A node that has not settled after this many no-op steps is considered busy.
const STEPS_MAX: usize = 4;

#[derive(Default)]
pub(super) struct LateInputs {
    /// The last input of each kind from each node's latest connection.
    kept: PerNode<Vec<SourceInput>>,
    delivered: u64,
}

impl Workload for LateInputs {
    fn on_stop(&mut self, _: &mut Env<'_>, node: usize) {
        self.kept[node].clear();
    }

    fn on_input(&mut self, _: &mut Env<'_>, node: usize, input: &Input) {
        let Input::Source(input) = input else { return };
        let is_of_follower = matches!(
            input,
            SourceInput::Probed {
                epoch: Epoch(0),
                ..
            } | SourceInput::Failed {
                epoch: Epoch(0),
                ..
            }
        );
        // A spare outlives the replication connection.
        let is_of_spare = matches!(input, SourceInput::Spare { .. });
        if !is_of_follower && !is_of_spare && self.delivered < INPUTS_MAX {
            self.kept[node].retain(|kept| discriminant(kept) != discriminant(input));
            self.kept[node].push(input.clone());
        }
    }

    fn on_effect(&mut self, env: &mut Env<'_>, node: usize, effect: &Effect) -> Verdict {
        if !matches!(effect, Effect::Source(SourceEffect::Connect { .. })) {
            return Ok(());
        }
        for input in std::mem::take(&mut self.kept[node]) {
            self.delivered += 1;
            let us = env.nodes[node].rng.below(LATE_US_MAX).max(1);
            env.in_process(env.process(node), Channel::Local, us, move |env| {
                check_ignored(env, node, &input)
            });
        }
        Ok(())
    }
}

fn check_ignored(env: &mut Env<'_>, node: usize, input: &SourceInput) -> Verdict {
    let nothing = Input::Replica(ReplicaInput::Closed {
        replica: ReplicaId(u64::MAX),
    });
    let mut before = None;
    for _ in 0..STEPS_MAX {
        let now = fingerprint_after(env, node, nothing.clone())?;
        if let Some(before) = before.filter(|before| Some(*before) == now) {
            env.probes.hit("input_of_an_old_connection");
            let now = fingerprint_after(env, node, Input::Source(input.clone()))?;
            return is_ignored(node, input, before, now.unwrap_or(before));
        }
        before = now;
    }
    Ok(())
}

fn fingerprint_after(
    env: &mut Env<'_>,
    node: usize,
    input: Input,
) -> Result<Option<u64>, Violation> {
    shell::step(env, env.process(node), input)?;
    Ok(env.nodes[node].core.as_ref().map(|core| core.fingerprint()))
}
