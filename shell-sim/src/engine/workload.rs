//! The interface between the engine and the components that act on a stream and check it.

use std::any::{Any, TypeId};

use kingbus_api::status::Status;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::index::Row;
use kingbus_node::io::{Effect, Input};

use super::env::Env;
use super::queue::Task;
use crate::oracles::Verdict;
use crate::schedule::{Fault, What};

/// A component with private state. It is never re-entered: what it sends takes effect after it returns.
#[allow(unused_variables)]
pub trait Workload: Any {
    /// Whether kingbus promises to survive this fault in the current state. Otherwise it does not strike.
    fn admits(&self, env: &Env<'_>, what: &What) -> bool {
        true
    }

    /// A fault strikes. A workload ignores the faults that are not its own.
    fn strike(&mut self, env: &mut Env<'_>, fault: &Fault) -> Verdict {
        Ok(())
    }

    /// All faults have ended, and the nodes run.
    fn heal(&mut self, env: &mut Env<'_>) -> Verdict {
        Ok(())
    }

    /// Describes something that has to happen before the stream has converged.
    fn pending(&mut self, env: &mut Env<'_>) -> Option<String> {
        None
    }

    /// Whether the run may end, now that all streams have converged.
    fn may_end(&self, env: &Env<'_>) -> bool {
        true
    }

    /// Called every [`WATCH_US`](super::WATCH_US), before the nodes are polled.
    fn before_poll(&mut self, env: &mut Env<'_>) -> Verdict {
        Ok(())
    }

    /// A node that is running is about to be polled.
    fn before_status(&mut self, env: &mut Env<'_>, node: usize) -> Verdict {
        Ok(())
    }

    fn on_status(&mut self, env: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
        Ok(())
    }

    fn after_poll(&mut self, env: &mut Env<'_>) -> Verdict {
        Ok(())
    }

    /// Called before and after each tick in which a node checks its health.
    fn around_health_check(&mut self, env: &mut Env<'_>, node: usize) {}

    fn on_start(&mut self, env: &mut Env<'_>, node: usize) -> Verdict {
        Ok(())
    }

    fn on_stop(&mut self, env: &mut Env<'_>, node: usize) {}

    /// A node is about to get an input other than a tick or a peer's message.
    fn on_input(&mut self, env: &mut Env<'_>, node: usize, input: &Input) {}

    /// A node has emitted an effect other than a message to a peer.
    fn on_effect(&mut self, env: &mut Env<'_>, node: usize, effect: &Effect) -> Verdict {
        Ok(())
    }

    /// A leader writes an entry of its own, and has known what was true at `since_us`.
    fn on_proposal(
        &mut self,
        env: &mut Env<'_>,
        leader: usize,
        since_us: u64,
        body: &[u8],
    ) -> Verdict {
        Ok(())
    }

    /// A node has applied an entry, and the stream's oracles have recorded it.
    fn on_applied(&mut self, env: &mut Env<'_>, entry: &AppliedEntry<'_>) -> Verdict {
        Ok(())
    }
}

pub struct AppliedEntry<'a> {
    pub node: usize,
    pub row: &'a Row,
    pub command: Option<Command>,
    /// Whether no node has applied it before.
    pub is_first: bool,
}

/// The workloads of a stream.
#[derive(Default)]
pub(super) struct Workloads {
    /// A slot is empty while its workload runs.
    slots: Vec<(TypeId, Option<Box<dyn Workload>>)>,
    deferred: Vec<Task>,
}

impl Env<'_> {
    pub fn add_workload<W: Workload>(&mut self, workload: W) {
        self.workloads
            .slots
            .push((TypeId::of::<W>(), Some(Box::new(workload))));
    }

    /// Returns another workload of this stream, if it is enabled.
    pub fn workload<W: Workload>(&self) -> Option<&W> {
        let workload: &dyn Any = self.workloads.slots[self.slot::<W>()?].1.as_deref()?;
        workload.downcast_ref()
    }

    /// Runs a task as soon as the calling workload has returned, after those that it deferred earlier.
    pub fn defer(&mut self, task: impl FnOnce(&mut Env<'_>) -> Verdict + 'static) {
        self.workloads.deferred.push(Box::new(task));
    }

    /// Calls a workload, if it is enabled. No workload may be running.
    pub fn call<W: Workload>(
        &mut self,
        act: impl FnOnce(&mut W, &mut Env<'_>) -> Verdict,
    ) -> Verdict {
        let Some(slot) = self.slot::<W>() else {
            return Ok(());
        };
        self.enter(slot, |workload, env| {
            let workload: &mut dyn Any = workload;
            act(
                workload.downcast_mut().expect("it is that type's slot"),
                env,
            )
        })
    }

    /// Calls all workloads, in the order of their registration.
    pub(super) fn call_all(
        &mut self,
        mut act: impl FnMut(&mut dyn Workload, &mut Env<'_>) -> Verdict,
    ) -> Verdict {
        for slot in 0..self.workloads.slots.len() {
            self.enter(slot, &mut act)?;
        }
        Ok(())
    }

    pub(super) fn notify_all(
        &mut self,
        mut act: impl FnMut(&mut dyn Workload, &mut Env<'_>),
    ) -> Verdict {
        self.call_all(|workload, env| {
            act(workload, env);
            Ok(())
        })
    }

    pub(super) fn slot<W: Workload>(&self) -> Option<usize> {
        self.workloads
            .slots
            .iter()
            .position(|(id, _)| *id == TypeId::of::<W>())
    }

    #[inline]
    fn enter(
        &mut self,
        slot: usize,
        act: impl FnOnce(&mut dyn Workload, &mut Env<'_>) -> Verdict,
    ) -> Verdict {
        let workload = self.workloads.slots[slot].1.take();
        let mut workload = workload.expect("a workload must defer what calls other workloads");
        act(&mut *workload, self)?;
        self.workloads.slots[slot].1 = Some(workload);
        if self.workloads.deferred.is_empty() {
            return Ok(());
        }
        self.run_deferred()
    }

    /// Runs the deferred tasks now. No workload may be running.
    pub fn run_deferred(&mut self) -> Verdict {
        for task in std::mem::take(&mut self.workloads.deferred) {
            task(self)?;
            self.run_deferred()?;
        }
        Ok(())
    }
}
