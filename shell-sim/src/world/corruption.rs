//! Checks how nodes react to corrupt disks, and simulates the operator who restarts them.

use bytes::Bytes;
use kingbus_api::states::DiskState;
use kingbus_api::status::Status;
use kingbus_base::types::Span;
use kingbus_log::{RECORD_HEADER_LEN, RecordHeader, record_start};
use kingbus_node::io::{DiskInput, Input};

use super::host::{Host, Process};
use super::{CLUSTER, Event, World};
use crate::engine::trace::Note;
use crate::models::bugs::ModelBug;
use crate::models::disk::open::Opened;
use crate::oracles::{
    Violation, a_corrupt_disk_is_reported, a_corrupt_node_does_not_participate,
    a_crash_is_not_corruption, cannot_read, check_intact_disk_accepted,
    check_stuck_leader_transfers, corruption_is_detected_at_startup,
};
use crate::schedule::BadReads;

/// The operator restarts a node with a corrupt disk after this delay.
const RESTART_US: u64 = 2_000_000;

/// The share of failed reads on a faulty disk after which writes fail too.
const BROKEN_PPM: u64 = 300_000;

/// A network with a higher loss rate is considered unhealthy.
pub(super) const LOSS_PPM_MAX: u64 = 20_000;

impl World {
    /// Lets a hung `fdatasync` complete.
    pub(super) fn unstick(&mut self, node: usize) -> Result<(), Violation> {
        let host = &mut self.hosts[node];
        host.disk.stuck = host.disk.stuck.saturating_sub(1);
        if host.disk.stuck > 0 || !host.disk.is_syncing() {
            return Ok(());
        }
        let life = host.life;
        self.after(0, Event::Synced { node, life });
        Ok(())
    }

    /// Reads a record body for sending. Returns `None` if it is unreadable, and notifies the node
    /// of any read error.
    pub(super) fn read_body(
        &mut self,
        node: usize,
        life: u64,
        span: Span,
        whom: &'static str,
    ) -> Option<Bytes> {
        let read = self.hosts[node]
            .disk
            .read_body(span, &self.schedule.settings);
        match read {
            Ok(body) => {
                self.probes
                    .hit_if(body.is_none(), "purged_while_it_was_read");
                body
            }
            Err(text) => {
                self.probes.hit(match whom {
                    "replica" => "unreadable_for_a_replica",
                    "peer" => "unreadable_for_a_peer",
                    _ => "unreadable_for_a_cursor",
                });
                self.after(
                    0,
                    Event::BodyUnreadable {
                        node,
                        life,
                        span,
                        text,
                    },
                );
                None
            }
        }
    }

    /// Notifies a node that a body is unreadable or that its whole disk has failed.
    pub(super) fn body_unreadable(
        &mut self,
        node: usize,
        life: u64,
        span: Span,
        text: String,
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[node];
        if !host.is(life) {
            return Ok(());
        }
        if host.disk.bad_reads.is_some() && host.rng.chance(BROKEN_PPM) {
            self.gives_up(node, &text);
            return self.input(node, life, Input::Disk(DiskInput::Corrupt { text }));
        }
        let head = host
            .disk
            .segments
            .range(span.segment, record_start(span).1, RECORD_HEADER_LEN);
        if RecordHeader::parse(&head)
            .is_some_and(|header| header.index >= self.oracles.state.next(node))
        {
            host.maintenance.may_give_up = Some(life);
        }
        self.input(
            node,
            life,
            Input::Disk(DiskInput::Unreadable { span, text }),
        )
    }

    fn gives_up(&mut self, node: usize, text: &str) {
        let host = &mut self.hosts[node];
        let life = host.life;
        if !host.corrupt {
            host.corrupt = true;
            self.after(RESTART_US, Event::Restart { node, life });
            let leads = self.is_leader(node);
            self.probes.hit_if(leads, "leader_found_damage");
            self.noticed(node, text);
        }
    }

    fn noticed(&mut self, node: usize, text: &str) {
        let text = text.to_owned();
        let node = node as u64 + 1;
        self.note(Note::Corrupt { node, text });
    }

    /// Recovers the log. Returns `None` if the node correctly rejects its disk.
    pub(super) fn open(&mut self, node: usize) -> Result<Option<Opened>, Violation> {
        let checkpoint_bytes = self.schedule.settings.checkpoint_bytes;
        let supported_version = self.hosts[node].supported_version;
        let disk = &mut self.hosts[node].disk;
        if self.plant != Some(ModelBug::OpenedUnsynced) {
            disk.sync_all();
        }
        let from = disk.read_from(CLUSTER, checkpoint_bytes);
        let corrupt_range = disk.segments.visible_corruption(from);
        let bad_reads = disk.bad_reads == Some(BadReads::Failing);
        match disk.open(CLUSTER, checkpoint_bytes, supported_version) {
            Ok(opened) => {
                let is_known = opened.recovered.passed.is_some();
                self.probes.hit_if(is_known, "damage_passed_at_start");
                let corrupt_range = corrupt_range
                    .filter(|_| !is_known && !disk.segments.is_patched())
                    .map(|corrupt_range| format!("{corrupt_range:?}"));
                corruption_is_detected_at_startup(node, corrupt_range).map(|()| Some(opened))
            }
            Err(corruption) if corruption.later => {
                cannot_read(node, &format!("cannot start: {corruption}"))
            }
            Err(corruption) if corrupt_range.is_some() || bad_reads => {
                let host = &mut self.hosts[node];
                host.corrupt = true;
                let life = host.life;
                self.probes.hit("damage_found_at_start");
                self.noticed(node, &corruption.to_string());
                self.after(RESTART_US, Event::Restart { node, life });
                Ok(None)
            }
            Err(corruption) => a_crash_is_not_corruption(node, &corruption.to_string()),
        }
    }

    /// Restarts a node with a corrupt disk, in case only the reads were faulty. After the fault
    /// phase the operator first restores the lost data.
    pub(super) fn restart(&mut self, node: usize, life: u64) -> Result<(), Violation> {
        let host = &mut self.hosts[node];
        if host.life != life || !host.corrupt {
            return Ok(());
        }
        if host.paused > 0 {
            self.after(RESTART_US, Event::Restart { node, life });
            return Ok(());
        }
        if self.timeline.is_healed() {
            self.probes.hit("damaged_node_mended");
            host.disk.segments.repair();
        }
        if host.node.is_some() {
            self.stop(node);
        }
        self.start(node)?;
        let sound = !self.hosts[node].corrupt;
        self.probes.hit_if(sound, "damaged_node_back");
        Ok(())
    }

    /// Ends a disk's faults. Existing corruption remains for the node to repair, unless the node
    /// has given up on the disk.
    pub(super) fn heal_disk(&mut self, node: usize) -> Result<(), Violation> {
        let disk = &mut self.hosts[node].disk;
        disk.bad_reads = None;
        disk.segments.cancel_lost_write();
        disk.stuck = disk.stuck.min(1);
        self.unstick(node)?;
        self.restart(node, self.hosts[node].life)
    }

    /// Checks that a leader with a hung disk transfers leadership, provided that the other nodes
    /// are healthy and undisturbed.
    pub(super) fn check_stuck_leader(&mut self, node: usize) -> Result<(), Violation> {
        let host = &self.hosts[node];
        let stuck = host.disk.stuck > 0 && host.disk.is_syncing() && host.leads;
        if !stuck
            || host.stopped > 0
            || !self.oracles.members.can_do_without(node)
            || self.oracles.elections.leader() != Some(node)
        {
            return Ok(());
        }
        let others = self.hosts.iter().enumerate().filter(|(n, _)| *n != node);
        let lossy = self.schedule.settings.loss_ppm > LOSS_PPM_MAX;
        if lossy
            || !self.network.is_fully_connected()
            || !others
                .map(|(_, other)| other)
                .all(|other: &Host| other.is_healthy() && other.low_disk.is_none())
        {
            return Ok(());
        }
        let mut since_us = host.syncing_us.max(self.timeline.disturbed_us());
        if self.schedule.settings.link_kib_s > 0 {
            let members = self.oracles.members.of(node);
            let voters = members.voters().map(|id| id.0 as usize - 1);
            let others = voters.filter(|other| *other != node);
            let furthest = others.map(|other| self.hosts[other].process.last).max();
            let Process { last, backlog, .. } = &mut self.hosts[node].process;
            since_us = backlog.deadline_start(self.now_us, since_us, *last, furthest.unwrap_or(0));
        }
        check_stuck_leader_transfers(node, self.now_us, since_us)
    }

    pub(super) fn corrupt_is_silent(&self, node: usize, does: &str) -> Result<(), Violation> {
        a_corrupt_node_does_not_participate(node, self.hosts[node].corrupt, does)
    }

    /// Checks the disk state in a node's status.
    pub(super) fn says_corrupt(&mut self, node: usize, status: &Status) -> Result<(), Violation> {
        let says = status.disk.state == DiskState::Corrupt;
        if says && self.hosts[node].maintenance.may_give_up == Some(self.hosts[node].life) {
            self.gives_up(node, status.disk.error.as_deref().unwrap_or_default());
        }
        let host = &self.hosts[node];
        match host.corrupt || (host.wiped && says) {
            true => a_corrupt_disk_is_reported(status),
            false => check_intact_disk_accepted(status),
        }
    }
}
