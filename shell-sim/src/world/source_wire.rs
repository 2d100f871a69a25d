//! Drives a node's source connection in runs that simulate it byte by byte.

use kingbus_node::io::{Input, SourceInput};
use kingbus_source::Output;

use super::{WATCH_US, World};
use crate::oracles::{Violation, the_source_is_understood};

impl World {
    /// Feeds an input to a node's source session, if it has one.
    pub(super) fn step_session(
        &mut self,
        node: usize,
        input: kingbus_source::Input,
    ) -> Result<(), Violation> {
        let Some(link) = &mut self.hosts[node].link else {
            return Ok(());
        };
        let Some(wire) = &mut link.wire else {
            return Ok(());
        };
        let committed = match input {
            kingbus_source::Input::Committed { seq } => Some(seq),
            _ => None,
        };
        wire.tell(input, self.sources.history(link.history))
            .map_err(the_source_is_understood)?;
        let has_failed = matches!(wire.outputs.back(), Some(Output::Failed(_)));
        if let Some(seq) = committed.filter(|_| !has_failed) {
            wire.owed.committed(seq)?;
        }
        let acknowledged = wire.acknowledged.take();
        self.acknowledge(node, acknowledged)
    }

    /// Advances the session's clock, which triggers heartbeats and the idle timeout.
    pub(super) fn watch_session(&mut self, node: usize) -> Result<(), Violation> {
        let Some(link) = &mut self.hosts[node].link else {
            return Ok(());
        };
        let Some(wire) = &mut link.wire else {
            return Ok(());
        };
        wire.tick(WATCH_US / 1_000, self.sources.history(link.history))
            .map_err(the_source_is_understood)?;
        self.read_soon(node);
        self.drain_session(node)
    }

    /// Delivers a session's outputs to its node.
    pub(super) fn drain_session(&mut self, node: usize) -> Result<(), Violation> {
        let life = self.hosts[node].life;
        while let Some(link) = &mut self.hosts[node].link
            && let Some(wire) = &mut link.wire
        {
            if let Some(before) = wire.acknowledged.take() {
                self.acknowledge(node, Some(before))?;
                continue;
            }
            let epoch = link.epoch;
            match wire.outputs.pop_front() {
                None => break,
                Some(Output::Begun) => {
                    link.begun = true;
                    self.input(node, life, Input::Source(SourceInput::Begun { epoch }))?;
                }
                Some(Output::Waits(waits)) => self.input(
                    node,
                    life,
                    Input::Source(SourceInput::Waits { epoch, waits }),
                )?,
                Some(Output::Chunk { seq, body }) => self.give_chunk(node, seq, body)?,
                Some(Output::Failed(failure)) if link.broken || link.refused => {
                    self.probes.hit_if(link.broken, "silent_source_noticed");
                    self.source_failed(node, life, epoch, failure)?;
                }
                Some(Output::Failed(failure)) => self.stream_failed(node, failure)?,
                Some(other) => {
                    return Err(the_source_is_understood(format!("{other:?} in a dump")));
                }
            }
        }
        Ok(())
    }
}
