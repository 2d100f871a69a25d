//! Starts a node and recovers its disk in the same way as the shell.

use kingbus_log::state::index::Row;
use kingbus_node::io::Input;
use kingbus_node::{Config, Node};
use kingbus_sim::engine::trace::Note;
use kingbus_sim::models::bugs::ModelBug;
use kingbus_sim::models::disk::Disk;
use kingbus_sim::models::disk::open::Opened;
use kingbus_sim::oracles::{
    Violation, a_crash_is_not_corruption, cannot_read, corruption_is_detected_at_startup,
};
use kingbus_sim::schedule::{BadReads, CLUSTER, Moment};
use tokio::sync::mpsc;

use crate::world::{World, now_us};

/// Maximum number of effects that a node executes before a crash at startup.
const EFFECTS_MAX: u64 = 8;

impl World {
    /// Recovers a node's disk. Returns the node and its incarnation, or `None` if it correctly
    /// found its disk corrupt.
    pub fn start(
        &mut self,
        node: usize,
        inbox: mpsc::Sender<Input>,
    ) -> Result<Option<(Node, u64)>, Violation> {
        let checkpoint_bytes = self.schedule.settings.checkpoint_bytes;
        let host = &mut self.hosts[node];
        if host.life > 0 && self.plant == Some(ModelBug::ForgottenDisk) {
            host.disk = Disk::new(self.schedule.seed, node as u64 + 1);
        }
        host.life += 1;
        host.inbox = Some(inbox);
        host.heard_us = now_us();
        host.disk.lies = self.plant == Some(ModelBug::WrittenBeforeDurable);
        let starting = host.armed.take(&self.schedule.faults, Moment::Starting);
        if let Some(fault) = starting {
            host.effects_left = Some((host.rng.range(0, EFFECTS_MAX), fault));
        }
        host.corrupt = false;
        if self.plant != Some(ModelBug::OpenedUnsynced) {
            host.disk.sync_all();
        }
        let from = host.disk.read_from(CLUSTER, checkpoint_bytes);
        let corrupt_range = host.disk.segments.visible_corruption(from);
        let bad_reads = host.disk.bad_reads == Some(BadReads::Failing);
        let opened = match host
            .disk
            .open(CLUSTER, checkpoint_bytes, host.supported_version)
        {
            Ok(opened) => opened,
            Err(corruption) if corruption.later => {
                return cannot_read(node, &format!("cannot start: {corruption}"));
            }
            Err(corruption) if corrupt_range.is_some() || bad_reads => {
                host.stop();
                self.corruption(node, &corruption.to_string());
                return Ok(None);
            }
            Err(corruption) => return a_crash_is_not_corruption(node, &corruption.to_string()),
        };
        let corrupt_range = corrupt_range
            .filter(|_| opened.recovered.passed.is_none() && !host.disk.segments.is_patched());
        corruption_is_detected_at_startup(
            node,
            corrupt_range.map(|corrupt_range| format!("{corrupt_range:?}")),
        )?;
        self.applied_at_the_start(node, &opened)?;
        let recovered = opened.recovered;
        let disk = &self.hosts[node].disk;
        let body = |row: &Row| disk.row_body(row);
        self.oracles
            .recovered(node, &recovered, &opened.ops, body)?;
        self.note(Note::Started {
            node: node as u64 + 1,
            term: recovered.hard.term,
            applied: recovered.applied.index.0,
            last: recovered.applied.index.0 + recovered.metas.len() as u64,
            cut_bytes: opened.cut_bytes,
        });
        let (life, supported_version) = (self.hosts[node].life, self.hosts[node].supported_version);
        let mut config = Config {
            supported_version,
            ..self.schedule.config(node, life)
        };
        // Node IDs never change here.
        config.options.rejoins = false;
        Ok(Some((Node::new(config, recovered), life)))
    }

    /// Reports entries first applied during recovery to the oracles. A record carries the commit
    /// index that arrived with its entry, so recovery can apply entries that no running node has
    /// applied.
    fn applied_at_the_start(&mut self, node: usize, opened: &Opened) -> Result<(), Violation> {
        let (state, applied) = (&self.oracles.state, opened.recovered.applied.index);
        if state.last().is_some_and(|(last, _)| applied <= last) {
            return Ok(());
        }
        for row in opened.rows(&self.hosts[node].disk, state.next(node)) {
            let body = self.hosts[node].disk.row_body(&row);
            self.oracles.applied(node, &row, &body, &self.sources)?;
            self.members_applied(node, &row)?;
        }
        Ok(())
    }
}
