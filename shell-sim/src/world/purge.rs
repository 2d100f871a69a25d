//! Sends the operator's purge requests and checks what nodes delete.

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::types::{Index, SegmentId};
use kingbus_base::version::Version;
use kingbus_log::state::base::Base;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::index::{Content, Row};
use kingbus_node::io::Input;

use super::World;
use crate::engine::trace::Note;
use crate::models::operator;
use crate::oracles::{Violation, is_beyond_limits, recent_binlog_is_retained};

impl World {
    /// Requests a purge of everything before one of the newest files. Sometimes sends the request
    /// to a node other than the leader.
    pub(super) fn ask_purge(&mut self, keep: u64) -> Result<(), Violation> {
        let Some(to) = self.oracles.history.files.newest(keep) else {
            return Ok(());
        };
        let Some(leader) = self.oracles.elections.leader() else {
            return Ok(());
        };
        let other = (leader + keep as usize) % self.hosts.len();
        let host = &self.hosts[other];
        let passes_on = host.is(host.life) && host.paused == 0 && host.cluster_version > 1;
        let node = if passes_on { other } else { leader };
        let life = self.hosts[node].life;
        if self.hosts[node].paused > 0 {
            return Ok(());
        }
        self.input(node, life, Input::Admin(operator::purge(to, self.steps)))
    }

    pub(super) fn purge_answered(&mut self, node: usize, refused: Option<&Refusal>) {
        let probes = &mut self.probes;
        probes.hit_if(refused.is_none(), "purge_done");
        let leads = self.oracles.elections.leader() == Some(node);
        probes.hit_if(refused.is_none() && !leads, "request_passed_on");
        let waits = refused.is_some_and(|refusal| refusal.code == ErrorCode::PurgeBlocked);
        probes.hit_if(waits, "purge_waits_for_a_reader");
        self.note(Note::Purge {
            node: node as u64 + 1,
            done: refused.is_none(),
        });
    }

    /// Checks an entry that a node applies, including any purge in it.
    pub(super) fn entry_applied(&mut self, node: usize, row: &Row) -> Result<(), Violation> {
        let body = self.hosts[node].disk.row_body(row);
        let before = self.oracles.purges.first(node);
        let is_first = self
            .oracles
            .state
            .last()
            .is_none_or(|(last, _)| last < row.index);
        self.oracles.applied(node, row, &body, &self.sources)?;
        let command =
            (row.content == Content::Command).then(|| Command::decode(&body, Version::LAST));
        match command {
            Some(Ok(Command::SetSource { .. })) => self.hosts[node].refused = false,
            Some(Ok(Command::Refuse(_))) => self.probes.hit("refusal_logged"),
            Some(Ok(Command::Purge { by, base, .. })) if is_first => self.is_due(by, &base)?,
            _ => {}
        }
        self.probes
            .hit_if(self.oracles.purges.first(node) > before, "purged");
        Ok(())
    }

    /// Checks the purge, in the log's last entry, of everything before `base`. `by` is the node
    /// that an operator asked, or 0 for an automatic purge.
    fn is_due(&mut self, by: u64, base: &Base) -> Result<(), Violation> {
        let ordinal = base
            .applied
            .file
            .as_ref()
            .map_or(1, |file| file.ordinal + 1);
        let first = self.oracles.history.files.by_ordinal(ordinal);
        let first = first.expect("it was applied");
        if by > 0 {
            return self.purge_requests.granted(first, base, &self.oracles);
        }
        is_beyond_limits(
            base,
            self.schedule.limits(),
            self.was_short_of_space(),
            &self.oracles,
        )?;
        let settings = &self.schedule.settings;
        if settings.retain_s == 0 || settings.retain_bytes > 0 {
            return Ok(());
        }
        self.probes.hit("purged_by_age");
        recent_binlog_is_retained(
            base.first(),
            self.latest_unix_s() - settings.retain_s,
            &self.oracles.history,
        )
    }

    /// Describes a member that has not deleted a fully purged segment, if there is one.
    pub(super) fn pending_deletion(&self) -> Option<String> {
        (0..self.hosts.len())
            .filter(|node| self.takes_part(*node))
            .find_map(|node| {
                let (disk, first) = (&self.hosts[node].disk, self.oracles.purges.first(node));
                let needed = disk.index.file(first)?.span.segment;
                let (oldest, _) = *disk.segments.list().first()?;
                let row = disk.index.rows(Index(1), first, 1).pop();
                if row.is_some_and(|row| row.span.segment < oldest) {
                    return Some(format!("node {} has rows of deleted segments", node + 1));
                }
                // The segment of a snapshot may end before the first entry.
                (oldest.0 + 1 < needed.0)
                    .then(|| format!("node {} has not deleted segment {oldest}", node + 1))
            })
    }

    pub(super) fn segments_forgotten(
        &mut self,
        node: usize,
        before: SegmentId,
    ) -> Result<(), Violation> {
        let disk = &mut self.hosts[node].disk;
        self.oracles.forgets(node, before, disk)?;
        for _ in 0..disk.forget(before) {
            self.probes.hit("segment_deleted");
        }
        self.note(Note::Deleted {
            node: node as u64 + 1,
            before: before.0,
        });
        Ok(())
    }
}
