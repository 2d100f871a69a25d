//! Executes the effects that a node emits.

use bytes::Bytes;
use kingbus_base::types::{SegmentId, Slice};
use kingbus_log::chunk::Part;
use kingbus_log::state::index::{Content, IndexOp, Row};
use kingbus_log::{Kind, RECORD_HEADER_LEN, RecordHeader, record_start};
use kingbus_node::io::{AdminEffect, DiskEffect, DiskInput, Effect, Input, ReplicaEffect, Serving};

use super::replicas::END_OF_FILE;
use super::{Event, World};
use crate::engine::trace::Note;
use crate::models::operator::{ADMIN_TOKENS, ARCHIVER_TOKENS, DBA_TOKENS, FIND_TOKENS};
use crate::oracles::{
    Violation, a_dump_ends_once, applied_is_durable, check_sent_entry, checkpoints_read_back,
    write_sequence_numbers_increase,
};

impl World {
    pub(super) fn effect(
        &mut self,
        node: usize,
        life: u64,
        effect: Effect,
    ) -> Result<(), Violation> {
        match effect {
            Effect::Peer(envelope) => self.send(node, life, envelope),
            Effect::Source(effect) => self.source_effect(node, life, effect),
            Effect::Replica(effect) => {
                let (ReplicaEffect::Send { replica, .. }
                | ReplicaEffect::Refuse { replica, .. }
                | ReplicaEffect::Eof { replica }
                | ReplicaEffect::Close { replica }) = effect;
                let ended = &mut self.hosts[node].process.ended;
                match effect {
                    ReplicaEffect::Send { .. } => a_dump_ends_once(node, ended.contains(&replica))?,
                    _ => drop(ended.insert(replica)),
                }
                if let ReplicaEffect::Send {
                    body: Some(slice), ..
                } = effect
                {
                    self.check_sent(node, slice)?;
                }
                match replica.0 {
                    DBA_TOKENS.. => self.dba_reads(replica, effect),
                    FIND_TOKENS.. => self.for_consumer(replica, effect),
                    _ => self.replica_effect(node, life, effect),
                }
            }
            Effect::Disk(effect) => {
                self.check_idle_disk_use(node, &effect)?;
                self.disk_effect(node, life, effect)
            }
            Effect::Admin(effect) => self.admin_effect(node, life, effect),
            Effect::Serving(serving) => {
                let yes = matches!(serving, Serving::Yes { .. });
                if yes {
                    self.corrupt_is_silent(node, "serves")?;
                }
                if let Serving::Yes {
                    version,
                    binlog_checksum,
                    ..
                } = serving
                {
                    self.hosts[node].greeting = Some((version, binlog_checksum));
                }
                let served = std::mem::replace(&mut self.hosts[node].serves, yes);
                self.probes.hit_if(served && !yes, "stopped_serving");
                self.note(Note::Serving {
                    node: node as u64 + 1,
                    yes,
                });
                Ok(())
            }
            Effect::Members(members) => {
                // A member may leave and rejoin between two status polls.
                self.hosts[node]
                    .known_us
                    .retain(|id, _| members.iter().any(|member| member.id.0 == *id));
                self.hosts[node].shell.members = members;
                Ok(())
            }
            Effect::ClusterVersion(version) => {
                self.hosts[node].shell.cluster_version = version.0;
                Ok(())
            }
            Effect::Accounts(all) => {
                self.hosts[node].shell.accounts.set(all);
                Ok(())
            }
            Effect::Event(_) => Ok(()),
        }
    }

    fn check_sent(&self, node: usize, Slice { span, .. }: Slice) -> Result<(), Violation> {
        let segments = &self.hosts[node].disk.segments;
        if segments.is_deleted(span.segment) {
            return Ok(());
        }
        let head = segments.read_as_written(
            span.segment,
            record_start(span).1,
            RECORD_HEADER_LEN as usize,
        );
        RecordHeader::parse(&head).map_or(Ok(()), |header| {
            check_sent_entry(node, header.index, self.oracles.state.next(node))
        })
    }

    fn admin_effect(
        &mut self,
        node: usize,
        life: u64,
        effect: AdminEffect,
    ) -> Result<(), Violation> {
        let answer = match &effect {
            AdminEffect::Refused { token, refusal } => Some((*token, Some(refusal))),
            AdminEffect::Done { token }
            | AdminEffect::Files { token, .. }
            | AdminEffect::Found { token, .. }
            | AdminEffect::Schemas { token, .. } => Some((*token, None)),
            AdminEffect::Status { .. }
            | AdminEffect::Catalog { .. }
            | AdminEffect::RequestRepairCopies { .. }
            | AdminEffect::VerifyArchive { .. }
            | AdminEffect::Renumber { .. } => None,
        };
        if let Some((token, refused)) = answer {
            let requests = &mut self.hosts[node].process.requests;
            let request = requests.answered(node, token, refused, &self.oracles)?;
            if token >= ARCHIVER_TOKENS {
                self.archiver_answered(node, token, effect);
                return Ok(());
            } else if token >= ADMIN_TOKENS {
                return self.admin_answered(node, &request, &effect);
            }
        }
        match effect {
            AdminEffect::Status {
                token: token @ ADMIN_TOKENS..,
                status,
            } => self.on_health_check_status(node, token, &status),
            AdminEffect::Status { status, .. } => self.status(node, life, &status),
            AdminEffect::Catalog { .. } => unreachable!("only the shell asks for the catalog"),
            AdminEffect::Files { token, .. }
            | AdminEffect::Found {
                token: token @ DBA_TOKENS..,
                ..
            }
            | AdminEffect::Refused {
                token: token @ DBA_TOKENS..,
                ..
            }
            | AdminEffect::Done {
                token: token @ DBA_TOKENS..,
            } => self.dba_answered(token, effect),
            AdminEffect::Found { token, found } => self.consumer_found(token, Some(*found)),
            AdminEffect::VerifyArchive { before } => {
                self.archive_verification_asked(node, before);
                Ok(())
            }
            AdminEffect::RequestRepairCopies { first, rows, .. } => {
                self.archive_asked(node, life, first, &rows);
                Ok(())
            }
            AdminEffect::Schemas { .. } => unreachable!("no operator here asks for this"),
            AdminEffect::Renumber { node: id } => self.renumber(node, id),
            AdminEffect::Done { token } => self.operator_answered(node, token, None),
            AdminEffect::Refused { token, refusal } => {
                self.operator_answered(node, token, Some(&refusal))
            }
        }
    }

    fn replica_effect(
        &mut self,
        node: usize,
        life: u64,
        effect: ReplicaEffect,
    ) -> Result<(), Violation> {
        match effect {
            ReplicaEffect::Send {
                replica,
                head,
                body,
                ..
            } => {
                self.corrupt_is_silent(node, "sends to a replica")?;
                match self.read_slice(node, life, body) {
                    Some(body) => self.send_to_replica(node, replica, head, body),
                    None => self.end_replica(node, replica, "unreadable"),
                }
            }
            ReplicaEffect::Refuse {
                replica,
                reason,
                code,
                state,
                text,
            } => {
                self.send_error(node, replica, (code, state, text.clone()));
                self.refuse_replica(node, replica, reason, &text)
            }
            ReplicaEffect::Eof { replica } => self.end_replica(node, replica, END_OF_FILE),
            ReplicaEffect::Close { replica } => {
                self.probes.hit("replica_sent_away");
                let purged = self.hosts[node].serves;
                self.probes.hit_if(purged, "replica_sent_away_by_a_purge");
                self.end_replica(node, replica, "disconnected by the node")
            }
        }
    }

    /// Reads the stored events for a client. Returns `None` if they are unreadable.
    pub(super) fn read_slice(
        &mut self,
        node: usize,
        life: u64,
        slice: Option<Slice>,
    ) -> Option<Bytes> {
        let Some(Slice { span, from, to }) = slice else {
            return Some(Bytes::new());
        };
        Some(
            self.read_body(node, life, span, "replica")?
                .slice(from as usize..to as usize),
        )
    }

    pub(super) fn disk_effect(
        &mut self,
        node: usize,
        life: u64,
        effect: DiskEffect,
    ) -> Result<(), Violation> {
        match effect {
            DiskEffect::Create { segment, len } => {
                self.hosts[node].disk.segments.create(segment, len);
                self.probes.hit("segment_made");
                Ok(())
            }
            DiskEffect::Write {
                seq,
                segment,
                offset,
                parts,
                sync,
            } => self.write(node, (seq, segment, offset, parts, sync)),
            DiskEffect::Index(ops) => self.index(node, ops),
            DiskEffect::Job(given) => self.job(node, life, *given),
            DiskEffect::Forget { before } => self.segments_forgotten(node, before),
            question @ (DiskEffect::ReadRows { .. }
            | DiskEffect::ReadCheckpoint { .. }
            | DiskEffect::FindCheckpoint { .. }
            | DiskEffect::ReadFile { .. }
            | DiskEffect::ReadFiles { .. }
            | DiskEffect::ReadBody { .. }) => {
                let us = self.hosts[node].disk.read_us(&self.schedule.settings);
                self.after(
                    us,
                    Event::Answer {
                        node,
                        life,
                        question,
                    },
                );
                Ok(())
            }
        }
    }

    pub(super) fn answer(
        &mut self,
        node: usize,
        life: u64,
        question: DiskEffect,
    ) -> Result<(), Violation> {
        if !self.hosts[node].is(life) {
            return Ok(());
        }
        if !matches!(question, DiskEffect::ReadBody { .. }) {
            let host = &mut self.hosts[node];
            // A shell answers in order, so a failure never overtakes the notification that the
            // index was rebuilt.
            if host.maintenance.busy != Some(life) && host.disk.index_fails() {
                self.probes.hit("index_given_up");
                let failed = DiskInput::IndexFailed("it cannot be read".to_owned());
                return self.input(node, life, Input::Disk(failed));
            }
            // Neither does a reply from the new index. The node retries once it has been notified.
            if host.disk.index_failed || host.process.is_reindexed {
                return Ok(());
            }
        }
        let answer = if let DiskEffect::ReadBody { token, span } = question {
            let Some(body) = self.read_body(node, life, span, "cursor") else {
                return Ok(());
            };
            Some(DiskInput::Body { token, body })
        } else {
            let disk = &self.hosts[node].disk;
            disk.answer(&question, &self.schedule.settings)
        };
        self.probe_jump(node, &question, &answer);
        let rows = matches!(answer, Some(DiskInput::Rows { .. }));
        self.probes.hit_if(rows, "rows_read");
        match answer {
            Some(answer) => self.input(node, life, Input::Disk(answer)),
            None => Ok(()),
        }
    }

    /// Hits the probes for a cursor that jumps over a gap, as opposed to one that is starting.
    fn probe_jump(&mut self, node: usize, question: &DiskEffect, answer: &Option<DiskInput>) {
        let DiskEffect::FindCheckpoint { from, .. } = *question else {
            return;
        };
        let Some(DiskInput::Checkpoint {
            checkpoint: Some(checkpoint),
            ..
        }) = answer
        else {
            return;
        };
        let starts = from <= self.oracles.purges.first(node);
        if starts || checkpoint.applied.visible() < from {
            return;
        }
        let file = self.hosts[node].disk.index.file(from);
        let other = file != checkpoint.applied.file;
        self.probes.hit("hole_jumped_over");
        self.probes
            .hit_if(other, "hole_jumped_over_into_another_file");
    }

    fn write(
        &mut self,
        node: usize,
        (seq, segment, offset, parts, sync): (u64, SegmentId, u64, Vec<Bytes>, bool),
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[node];
        write_sequence_numbers_increase(node, seq, host.last_seq)?;
        host.last_seq = seq;
        host.disk.write(seq, segment, offset, &parts, sync);
        let is_padding = |part: &Bytes| {
            RecordHeader::parse(part).is_some_and(|header| header.kind == Kind::Padding)
        };
        self.probes
            .hit_if(parts.iter().any(is_padding), "long_body_padded");
        let len = parts.iter().map(|part| part.len() as u64).sum();
        self.note(Note::Wrote {
            node: node as u64 + 1,
            seq,
            segment: segment.0,
            offset,
            len,
            sync,
        });
        let full = self.hosts[node].disk.full;
        self.probes.hit_if(full, "write_waits_for_space");
        self.log_written(node, seq, (segment, offset, len))?;
        self.begin_sync(node);
        self.trigger_crash_while_syncing(node);
        Ok(())
    }

    fn log_written(
        &mut self,
        node: usize,
        seq: u64,
        (segment, offset, len): (SegmentId, u64, u64),
    ) -> Result<(), Violation> {
        let logs = &self.oracles.logs;
        let before = (logs.overwritten, logs.overwritten_early, logs.came_back);
        let segments = &self.hosts[node].disk.segments;
        let written = segments.records(segment, offset, len);
        let process = &mut self.hosts[node].process;
        for (header, _) in &written {
            process.commit_written = process.commit_written.max(header.commit);
            process.is_sealed = header.kind == Kind::Seal;
        }
        for (header, body) in written
            .iter()
            .filter(|(header, _)| header.kind == Kind::Entry)
        {
            self.check_proposal(node, header, body)?;
        }
        let restored = self.oracles.wrote(node, seq, offset, &written)?;
        if let Some(base) = restored {
            self.probes.hit("snapshot_restored");
            self.hosts[node].refused &= base.applied.catalog.refusal.is_some();
            self.note(Note::Restored {
                node: node as u64 + 1,
                index: base.applied.index.0,
            });
        }
        let (logs, probes) = (&self.oracles.logs, &mut self.probes);
        probes.hit_if(logs.overwritten > before.0, "log_tail_replaced");
        probes.hit_if(
            logs.overwritten_early > before.1,
            "log_tail_replaced_before_it_was_durable",
        );
        probes.hit_if(logs.came_back > before.2, "replaced_entry_came_back");
        Ok(())
    }

    fn index(&mut self, node: usize, ops: Vec<IndexOp>) -> Result<(), Violation> {
        for op in &ops {
            match op {
                IndexOp::Row(row) => self.row_applied(node, row)?,
                IndexOp::File(_) => self.probes.hit("binlog_file_begun"),
                IndexOp::Checkpoint(checkpoint) => {
                    self.probes.hit("checkpoint_made");
                    if self.schedule.settings.wire + self.schedule.settings.admin > 0 {
                        checkpoints_read_back(checkpoint)?;
                    }
                }
                IndexOp::Forget(before) => {
                    self.oracles.purges.rows_forgotten(node, *before)?;
                }
            }
        }
        self.hosts[node].disk.put(ops, &self.schedule.settings);
        Ok(())
    }

    fn row_applied(&mut self, node: usize, row: &Row) -> Result<(), Violation> {
        let aborted = self.oracles.history.aborted;
        self.entry_applied(node, row)?;
        self.members_applied(node, row)?;
        if self.hosts[node].node.is_some() && !self.hosts[node].disk.lies {
            applied_is_durable(node, row, &self.oracles.logs)?;
        }
        let (index, term) = (row.index.0, row.term.0);
        let crc = self.oracles.state.crc(row.index);
        self.probes.hit_if(
            self.oracles.history.aborted > aborted,
            "transaction_given_up",
        );
        let (mut void, mut part) = (false, None);
        if let Content::Chunk(chunk) = &row.content {
            (void, part) = (chunk.void, Some(chunk.part));
            let process = &mut self.hosts[node].process;
            if chunk.commits.1 > 0 {
                process.last_commit = Some((chunk.commits.1, process.ticks));
            }
        }
        self.probes.hit_if(void, "chunk_void");
        self.note(Note::Applied {
            node: node as u64 + 1,
            index,
            term,
            crc,
            void,
        });
        let goes_on = matches!(part, Some(Part::First | Part::Middle));
        let segment = goes_on.then_some(row.span.segment);
        let before = std::mem::replace(&mut self.hosts[node].part_in, segment);
        let across = part.is_some() && before.is_some_and(|before| before != row.span.segment);
        self.probes.hit_if(across, "transaction_across_segments");
        if goes_on {
            self.probes.hit("part_applied");
            self.trigger_crash_mid_transaction(node);
        }
        Ok(())
    }
}
