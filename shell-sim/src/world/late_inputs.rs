//! Delivers inputs from a closed source connection after the node has opened the next one.

use std::mem::discriminant;

use kingbus_base::types::{Epoch, ReplicaId};
use kingbus_node::io::{Input, ReplicaInput, SourceInput};

use super::{Event, World};
use crate::oracles::{Violation, is_ignored};

/// The maximum delay of such an input.
const LATE_US_MAX: u64 = 30_000;

/// The maximum number of late inputs per run. Computing a fingerprint is slow.
const INPUTS_MAX: u64 = 8;

/// A node that has not settled after this many no-op steps is considered busy.
const STEPS_MAX: usize = 4;

/// Counts the inputs delivered after their connection had closed.
#[derive(Debug, Default)]
pub(super) struct LateInputs {
    delivered: u64,
}

impl World {
    /// Remembers the last input of each kind from a connection.
    pub(super) fn keep_for_later(&mut self, node: usize, input: &SourceInput) {
        let is_of_none = matches!(
            input,
            SourceInput::Probed {
                epoch: Epoch(0),
                ..
            } | SourceInput::Failed {
                epoch: Epoch(0),
                ..
            }
        );
        if self.schedule.settings.admin > 0
            && !is_of_none
            && self.late_inputs.delivered < INPUTS_MAX
        {
            let kept = &mut self.hosts[node].process.of_source;
            kept.retain(|one| discriminant(one) != discriminant(input));
            kept.push(input.clone());
        }
    }

    /// Schedules the remembered inputs when the node reconnects.
    pub(super) fn bring_late_inputs(&mut self, node: usize, life: u64) {
        for input in std::mem::take(&mut self.hosts[node].process.of_source) {
            self.late_inputs.delivered += 1;
            let (us, input) = (self.hosts[node].rng.below(LATE_US_MAX), Box::new(input));
            self.after(us, Event::Late { node, life, input });
        }
    }

    pub(super) fn late(
        &mut self,
        node: usize,
        life: u64,
        input: &SourceInput,
    ) -> Result<(), Violation> {
        let nothing = Input::Replica(ReplicaInput::Closed {
            replica: ReplicaId(u64::MAX),
        });
        let mut before = None;
        for _ in 0..STEPS_MAX {
            let now = self.fingerprint_after(node, life, nothing.clone())?;
            if let Some(before) = before.filter(|before| Some(*before) == now) {
                self.probes.hit("input_of_an_old_connection");
                let now = self.fingerprint_after(node, life, Input::Source(input.clone()))?;
                return is_ignored(node, input, before, now.unwrap_or(before));
            }
            before = now;
        }
        Ok(())
    }

    fn fingerprint_after(
        &mut self,
        node: usize,
        life: u64,
        input: Input,
    ) -> Result<Option<u64>, Violation> {
        self.input(node, life, input)?;
        let host = &self.hosts[node];
        let running = host.node.as_ref().filter(|_| host.is(life));
        Ok(running.map(|running| running.fingerprint()))
    }
}
