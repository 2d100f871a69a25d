//! Injects the faults in which a component stays up but misbehaves.

use kingbus_base::types::Epoch;
use kingbus_node::config::SEGMENTS_FREE_MIN;
use kingbus_node::io::{DiskInput, Input, SourceInput};
use kingbus_source::{Failure, Retry};

use super::{Event, World};
use crate::engine::trace::Note;
use crate::oracles::Violation;
use crate::schedule::Misbehavior;

/// The share of reads from a garbling source that are affected.
const GARBLED_PPM: u64 = 100_000;

/// The sources' active faults, each with the time at which it ends.
#[derive(Debug, Default)]
pub(super) struct SourceFaults(Vec<(Misbehavior, u64)>);

/// A disk with little free space.
#[derive(Clone, Copy, Debug)]
pub struct LowDisk {
    since_us: u64,
    until_us: u64,
    segments: u64,
}

impl LowDisk {
    /// Whether the disk has been nearly full ever since `us`.
    pub(super) fn is_nearly_full_since(&self, us: u64) -> bool {
        self.since_us <= us && self.segments < SEGMENTS_FREE_MIN
    }
}

/// Returns what a node is told when the source rejects its account.
pub(super) fn access_denied() -> Failure {
    Failure {
        retry: Retry::Seldom,
        answered: true,
        .."1045: Access denied".into()
    }
}

impl World {
    pub(super) fn misbehave(&mut self, what: Misbehavior, lasts_us: u64) {
        let (since_us, until_us) = (self.now_us, self.now_us + lasts_us);
        match what {
            Misbehavior::RefuseLogins | Misbehavior::RefuseDumps | Misbehavior::Garble => {
                self.source_faults.0.push((what, until_us));
            }
            Misbehavior::LiveReset => self.reset_under_dumps(),
            Misbehavior::Rival { is_stray } => self.start_rival(is_stray, until_us),
            Misbehavior::LowDisk { target, segments } => {
                let node = self.resolve(target);
                self.hosts[node].short_of_space_us = Some(since_us);
                self.hosts[node].low_disk = Some(LowDisk {
                    since_us,
                    until_us,
                    segments,
                });
            }
        }
    }

    /// Whether the sources currently misbehave in this way.
    pub(super) fn source_misbehaves(&self, how: Misbehavior) -> bool {
        let is_active =
            |(what, until_us): &(Misbehavior, u64)| *what == how && self.now_us < *until_us;
        !self.timeline.is_healed() && self.source_faults.0.iter().any(is_active)
    }

    /// Decides whether the next read of a node's dump is garbled.
    pub(super) fn maybe_garble(&mut self, node: usize) {
        if !self.source_misbehaves(Misbehavior::Garble) {
            return;
        }
        let host = &mut self.hosts[node];
        if let Some(link) = host.link.as_mut().filter(|_| host.rng.chance(GARBLED_PPM)) {
            link.garble(host.rng.draw());
        }
    }

    /// Delivers what the source has reported, possibly so late that it is no longer true.
    pub(super) fn deliver_facts(
        &mut self,
        node: usize,
        life: u64,
        input: SourceInput,
    ) -> Result<(), Violation> {
        let settings = &self.schedule.settings;
        if settings.stale_us_max == 0 || settings.wire > 0 || self.timeline.is_healed() {
            return self.input(node, life, Input::Source(input));
        }
        self.probes.hit("source_answered_late");
        let longest_us = self.hosts[node].rng.below(settings.stale_us_max);
        let (us, input) = (
            self.hosts[node].rng.below(longest_us),
            Box::new(Input::Source(input)),
        );
        self.after(us, Event::Input { node, life, input });
        Ok(())
    }

    /// Refuses a probe's login. Only a follower is told, because that proves the source to be alive.
    pub(super) fn refuse_probe(
        &mut self,
        node: usize,
        life: u64,
        epoch: Epoch,
    ) -> Result<(), Violation> {
        let failure = access_denied();
        match epoch {
            Epoch(0) => self.input(
                node,
                life,
                Input::Source(SourceInput::Failed { epoch, failure }),
            ),
            _ => Ok(()),
        }
    }

    fn reset_under_dumps(&mut self) {
        if !self.sources.primary().up {
            return;
        }
        let (old, settings) = (self.sources.primary_history(), &self.schedule.settings);
        self.sources
            .rewrite(|source, seed, life| source.reset(seed, settings, life));
        self.note(Note::Source { up: true });
        let (new, number) = (
            self.sources.primary_history(),
            self.sources.primary().number,
        );
        for node in 0..self.hosts.len() {
            let Some(link) = self.hosts[node]
                .link
                .as_mut()
                .filter(|link| link.number == number)
            else {
                continue;
            };
            if link.history == old && link.continue_in(new, self.sources.primary()) {
                self.probes.hit("source_reset_under_a_dump");
                self.read_soon(node);
            } else {
                self.break_link(node);
            }
        }
    }

    /// Reports the free space of a disk that has little, and once more when it has enough again.
    pub(super) fn report_low_disk(&mut self, node: usize) -> Result<(), Violation> {
        let host = &mut self.hosts[node];
        let Some(low) = host.low_disk.filter(|_| !host.disk.full) else {
            return Ok(());
        };
        let mut free = low.segments * self.schedule.settings.segment_bytes;
        if low.until_us <= self.now_us || self.timeline.is_healed() {
            (host.low_disk, free) = (None, u64::MAX);
        }
        self.input(
            node,
            self.hosts[node].life,
            Input::Disk(DiskInput::Free(free)),
        )
    }
}
