//! Starts a node, recovering its disk as a real shell does.

use kingbus_base::types::{Index, SegmentId};
use kingbus_log::Recovered;
use kingbus_log::state::index::{IndexOp, Row};
use kingbus_node::{Config, Node};

use super::host::Process;
use super::{Event, TICK_US, World};
use crate::engine::trace::Note;
use crate::models::bugs::ModelBug;
use crate::models::disk::Disk;
use crate::models::disk::open::Opened;
use crate::oracles::{ShellState, Violation};
use crate::schedule::Moment;

/// The share of startup crashes that happen after the log has been read.
const STARTED_PPM: u64 = 500_000;

/// The maximum number of effects that such a node executes before it crashes.
const EFFECTS_MAX: u64 = 8;

impl World {
    pub(super) fn start(&mut self, node: usize) -> Result<(), Violation> {
        if self.hosts[node].node.is_some() || self.hosts[node].is_absent {
            return Ok(());
        }
        match self.read_log(node)? {
            Some(recovered) => self.run(node, recovered),
            None => Ok(()),
        }
    }

    /// Recovers the log in a new process. Returns `None` if the node rejects its disk or crashes.
    pub(super) fn read_log(&mut self, node: usize) -> Result<Option<Recovered>, Violation> {
        let number = node as u64 + 1;
        self.mark_impaired();
        let host = &mut self.hosts[node];
        let begun_before = host.life > 0;
        host.life += 1;
        host.refused = false;
        host.corrupt = false;
        if begun_before && self.plant == Some(ModelBug::ForgottenDisk) {
            host.disk = Disk::new(self.schedule.seed, number);
        }
        host.heard_us = self.now_us;
        host.disk.lies = self.plant == Some(ModelBug::WrittenBeforeDurable);
        host.started_us = self.now_us;
        self.timeline.mark_disturbed(self.now_us);
        let checkpoint = host.disk.index.last_checkpoint().is_some();
        self.drill(node)?;
        let Some(opened) = self.open(node)? else {
            return Ok(None);
        };
        if self.dies_starting(node)? {
            return Ok(None);
        }
        self.applied_at_the_start(node, &opened)?;
        let interrupted = self.oracles.logs.interrupted;
        let disk = &self.hosts[node].disk;
        let body = |row: &Row| disk.row_body(row);
        self.oracles
            .recovered(node, &opened.recovered, &opened.ops, body)?;
        let interrupted = self.oracles.logs.interrupted > interrupted;
        self.probes.hit_if(interrupted, "snapshot_interrupted");
        let recovered = opened.recovered;
        self.probes.hit_if(opened.cut_bytes > 0, "torn_tail_cut");
        let void = |id: &SegmentId| *id < recovered.first_segment;
        let torn = recovered.discard.iter().any(|id| !void(id));
        self.probes.hit_if(torn, "segment_discarded");
        let back = recovered.discard.iter().any(void);
        self.probes.hit_if(back, "deletion_finished_at_the_start");
        self.probes.hit_if(
            recovered.end.sealed && begun_before,
            "started_behind_a_seal",
        );
        self.probes.hit_if(
            recovered.applied.open.is_some(),
            "started_inside_a_transaction",
        );
        if begun_before {
            self.probe_recovery(checkpoint, &recovered, &opened.ops);
        }
        let last = recovered.applied.index.0 + recovered.metas.len() as u64;
        self.note(Note::Started {
            node: number,
            term: recovered.hard.term,
            applied: recovered.applied.index.0,
            last,
            cut_bytes: opened.cut_bytes,
        });
        Ok(Some(recovered))
    }

    fn run(&mut self, node: usize, recovered: Recovered) -> Result<(), Violation> {
        let supported_version = self.hosts[node].supported_version;
        let config = Config {
            supported_version,
            ..self.schedule.config(node, self.hosts[node].life)
        };
        let host = &mut self.hosts[node];
        if let Some(recorded) = &mut self.recorded {
            recorded.begin(node, &config, &recovered);
        }
        host.process = Process {
            commit_written: recovered.commit,
            is_sealed: recovered.end.sealed,
            ..Process::default()
        };
        host.node = Some(Node::new(config, recovered));
        host.shell = ShellState::default();
        let life = host.life;
        let first_tick = host.rng.range(1, TICK_US);
        self.after(first_tick, Event::Tick { node, life });
        self.remembers_corruption(node)?;
        self.drain(node, life)
    }

    /// Checks entries that are first applied during recovery. A record carries the commit index
    /// that arrived with its entry, so a node may recover as applied what no running node has
    /// applied.
    fn applied_at_the_start(&mut self, node: usize, opened: &Opened) -> Result<(), Violation> {
        for row in self.unseen_rows(node, opened) {
            self.entry_applied(node, &row)?;
            self.members_applied(node, &row)?;
            self.probes.hit("applied_first_at_a_start");
        }
        Ok(())
    }

    /// Returns the recovered rows that the node did not apply while running, if no node has applied
    /// some of them.
    fn unseen_rows(&self, node: usize, opened: &Opened) -> Vec<Row> {
        let (state, applied) = (&self.oracles.state, opened.recovered.applied.index);
        if state.last().is_some_and(|(last, _)| applied <= last) {
            return Vec::new();
        }
        opened.rows(&self.hosts[node].disk, state.next(node))
    }

    fn probe_recovery(&mut self, checkpoint: bool, recovered: &Recovered, ops: &[Vec<IndexOp>]) {
        let probes = &mut self.probes;
        probes.hit_if(checkpoint, "started_from_a_checkpoint");
        probes.hit_if(!checkpoint, "started_without_a_checkpoint");
        let skips = recovered.unindexed.is_some();
        probes.hit_if(skips && checkpoint, "started_far_ahead_of_the_index");
        probes.hit_if(skips && !checkpoint, "started_from_the_bookmark");
        probes.hit_if(!ops.is_empty(), "index_was_behind_the_log");
        let inside = recovered.applied.first() > recovered.begins.max(Index(1));
        probes.hit_if(inside, "started_inside_a_purge");
        let rebuild = !checkpoint && recovered.begins > Index(1);
        probes.hit_if(rebuild, "index_made_anew_from_a_base");
        let uncommitted = !recovered.metas.is_empty();
        probes.hit_if(uncommitted, "started_with_uncommitted_entries");
        probes.hit_if(
            recovered.applied.index.0 == 0,
            "started_with_nothing_applied",
        );
    }

    /// Whether a node crashes after reading its log and before it runs. An armed crash may instead
    /// be deferred to its first effects.
    fn dies_starting(&mut self, node: usize) -> Result<bool, Violation> {
        if self.hosts[node].armed.is_empty() || self.timeline.is_healed() {
            return Ok(false);
        }
        let Some(fault) = self.take_armed(node, Moment::Starting) else {
            return Ok(false);
        };
        let host = &mut self.hosts[node];
        if host.rng.chance(STARTED_PPM) {
            host.effects_left = Some((host.rng.range(0, EFFECTS_MAX), fault));
            self.probes.hit("crash_at_first_effects");
            return Ok(false);
        }
        let index = self.schedule.faults[fault].what.index_loss();
        self.probes.hit("crash_while_recovering");
        host.disk.crash(&self.schedule.settings, index);
        let for_ms = self.schedule.faults[fault].for_ms.max(1);
        self.after(for_ms * 1_000, Event::Start { node });
        Ok(true)
    }
}
