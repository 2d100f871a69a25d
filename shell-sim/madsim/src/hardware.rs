//! Injects and heals hardware faults: bit rot, lost writes, unreadable or stuck disks, and clocks
//! that jump or stop. Also models the operator who restarts a node with a corrupt disk.

use std::time::Duration;

use kingbus_api::states::DiskState;
use kingbus_api::status::Status;
use kingbus_base::types::TICK_MS;
use kingbus_node::io::{DiskInput, Input};
use kingbus_sim::engine::trace::Note;
use kingbus_sim::oracles::{
    Violation, a_corrupt_disk_is_reported, a_corrupt_node_does_not_participate,
    check_intact_disk_accepted,
};
use kingbus_sim::rng::Rng;
use kingbus_sim::schedule::Hardware;
use madsim::runtime::Handle;
use madsim::task::spawn;

use crate::address::node_name;
use crate::faults::ActiveFault;
use crate::world::{RunEvent, World, now_us};

/// Delay before the operator restarts a node with a corrupt disk.
pub const RESTART: Duration = Duration::from_secs(2);

impl World {
    /// Starts a hardware fault and returns its recovery action, if any.
    pub fn hardware(&mut self, what: Hardware, (at_ms, for_ms): (u64, u64)) -> Option<ActiveFault> {
        let mut rng = Rng::new(self.schedule.seed, "hardware", at_ms);
        match what {
            Hardware::Corrupt {
                target,
                harm,
                count,
            } => {
                let node = self.resolve(target);
                let segments = &mut self.hosts[node].disk.segments;
                segments.corrupt(&mut rng, harm, count);
                None
            }
            Hardware::Rot {
                target,
                structure,
                harm,
            } => {
                let node = self.resolve(target);
                self.hosts[node].disk.rot(&mut rng, structure, harm);
                None
            }
            Hardware::LoseWrite { target, elsewhere } => {
                let node = self.resolve(target);
                let segments = &mut self.hosts[node].disk.segments;
                segments.lose_next(rng, elsewhere);
                None
            }
            Hardware::Wipe { target } => {
                self.wipe(self.resolve(target), for_ms);
                None
            }
            Hardware::BadReads { target, how } => {
                let node = self.resolve(target);
                self.hosts[node].disk.bad_reads = Some(how);
                Some(ActiveFault::BadReads(node))
            }
            Hardware::StuckDisk { target } => {
                let node = self.resolve(target);
                self.hosts[node].disk.stuck += 1;
                Some(ActiveFault::StuckDisk(node))
            }
            Hardware::Disconnect { from, to, moment } => {
                self.disconnect((from, to), moment, for_ms);
                None
            }
            Hardware::ClockJump { target, by_ms } => {
                self.jump(self.resolve(target), by_ms);
                None
            }
            Hardware::ClockStop { target } => {
                let node = self.resolve(target);
                self.hosts[node].stopped += 1;
                Some(ActiveFault::ClockStop(node))
            }
        }
    }

    /// Kills a node and wipes its disk. Does nothing before the cluster has bootstrapped, because
    /// bootstrapping needs all voters, and until then there is nothing to lose.
    fn wipe(&mut self, node: usize, for_ms: u64) {
        if !self.oracles.members.have_begun() {
            return;
        }
        let host = &mut self.hosts[node];
        if host.inbox.is_some() {
            host.armed.died(&self.schedule.faults);
            self.kill(node, for_ms.max(1));
        }
        let host = &mut self.hosts[node];
        host.disk.lose_all(self.schedule.seed, node as u64 + 1);
        host.wiped = true;
        self.oracles.wiped(node);
        let node = node as u64 + 1;
        let text = "its disk is empty".to_owned();
        self.note(Note::Corrupt { node, text });
    }

    /// Kills a node's process and restarts it after `after_ms`. Its addresses are released once its
    /// tasks are gone.
    fn kill(&mut self, node: usize, after_ms: u64) {
        self.hosts[node].stop();
        Handle::current().resume(node_name(node));
        Handle::current().kill(node_name(node));
        self.tell(RunEvent::Start { node, after_ms });
    }

    /// Advances a node's clock by `by_ms` at once.
    fn jump(&self, node: usize, by_ms: u64) {
        let host = &self.hosts[node];
        let Some(inbox) = host.inbox.clone().filter(|_| host.paused == 0) else {
            return;
        };
        spawn(async move {
            for _ in 0..by_ms / TICK_MS {
                // The node may have crashed in the meantime.
                let _ = inbox.send(Input::Tick).await;
            }
        });
    }

    /// Completes a stuck `fdatasync`, unless another fault also blocks it.
    pub fn unstick(&mut self, node: usize) {
        let host = &mut self.hosts[node];
        host.disk.stuck = host.disk.stuck.saturating_sub(1);
        host.wants_sync.notify_one();
    }

    /// Restarts a stopped clock. The node cannot tell how long it was stopped.
    pub fn resume_clock(&mut self, node: usize) {
        let host = &mut self.hosts[node];
        host.stopped = host.stopped.saturating_sub(1);
        host.heard_us = now_us();
    }

    /// Heals a node's hardware. The operator restores missing data on the disk, and starts the node
    /// if it is down or considers its disk corrupt.
    pub fn heal_hardware(&mut self, node: usize) {
        let host = &mut self.hosts[node];
        host.disk.bad_reads = None;
        host.disk.segments.repair();
        (host.disk.stuck, host.stopped) = (0, 0);
        host.heard_us = now_us();
        host.wants_sync.notify_one();
        let life = host.life;
        self.begin(node);
        self.restart(node, life);
    }

    /// Records that a node was told that its disk is corrupt.
    pub fn on_corruption_reported(&mut self, node: usize, text: &str) {
        if !self.hosts[node].corrupt {
            self.corruption(node, text);
        }
    }

    /// Marks a node's disk as corrupt and schedules a restart.
    pub fn corruption(&mut self, node: usize, text: &str) {
        let host = &mut self.hosts[node];
        host.corrupt = true;
        let life = host.life;
        self.tell(RunEvent::Restart { node, life });
        let text = text.to_owned();
        let node = node as u64 + 1;
        self.note(Note::Corrupt { node, text });
    }

    /// Restarts a node that considers its disk corrupt, in case the error was only a transient read
    /// failure.
    pub fn restart(&mut self, node: usize, life: u64) {
        let host = &mut self.hosts[node];
        if host.life != life || !host.corrupt {
            return;
        }
        if host.paused > 0 {
            self.tell(RunEvent::Restart { node, life });
            return;
        }
        if host.inbox.is_some() {
            host.disk.stop();
            return self.kill(node, 1);
        }
        self.begin(node);
    }

    /// Checks that a node that performs an action is not corrupt.
    pub fn check_corrupt_node_is_idle(&self, node: usize, does: &str) -> Result<(), Violation> {
        a_corrupt_node_does_not_participate(node, self.hosts[node].corrupt, does)
    }

    /// Checks the disk state in a node's status.
    pub fn check_reported_corruption(
        &mut self,
        node: usize,
        status: &Status,
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[node];
        host.given_up = host.wiped && status.disk.state == DiskState::Corrupt;
        match host.corrupt || host.given_up {
            true => a_corrupt_disk_is_reported(status),
            false => check_intact_disk_accepted(status),
        }
    }
}

/// Builds the input that reports an unreadable disk.
pub fn corrupt(text: String) -> Input {
    Input::Disk(DiskInput::Corrupt { text })
}
