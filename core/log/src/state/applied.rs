//! Defines the replicated state that results from applying committed entries: the executed GTID
//! set, the binlog position and the catalog. It is a pure fold over the log, identical on every
//! node, both at run time and during recovery.

use kingbus_api::dump::Gaps;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{DiskId, Epoch, Index, Span};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use serde::{Deserialize, Serialize};

use super::abandonment::LastNonempty;
use super::base::Base;
use super::catalog::{Catalog, Command};
use super::commit_times::CommitTimes;
use super::index::{BinlogFile, ChunkRow, Content, IndexOp};
use super::meta::{Change, Meta};
use super::safeguards::SafeguardChange;
use super::schemas::{SchemaParts, StoredSchemas, Tracking};
use super::streams::RegistryChange;
use crate::chunk::Part;
use crate::members::Members;
use crate::state::meta::LastTransaction;

/// Maximum number of entries between two index checkpoints. A search for a position scans them
/// linearly.
pub const CHECKPOINT_ROWS_MAX: u64 = 1_024;

/// State after entry `index`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// The last applied entry.
    pub index: Index,
    /// All GTIDs that the cluster has received, including `purged`.
    pub executed: GtidSet,
    /// GTIDs that the cluster has purged or never stored.
    pub purged: GtidSet,
    /// The highest epoch of any accepted chunk.
    pub epoch: Epoch,
    /// The highest epoch of a rejected chunk. Later chunks from that connection are also rejected,
    /// because they would leave a gap.
    pub refused: Epoch,
    /// The transaction whose last part has not arrived yet.
    pub open: Option<Open>,
    /// The binlog file at the end of the stream.
    pub file: Option<BinlogFile>,
    /// The source that file came from.
    pub file_source: Option<Uuid>,
    /// Position in that file at the end of the stream.
    pub position: u64,
    /// The commit times in that file so far. Absent if it began before cluster version 3.
    pub commit_times: Option<CommitTimes>,
    /// The last transaction, if it originated on the source.
    pub last: Option<LastTransaction>,
    /// From cluster version 7 on.
    pub last_nonempty: Option<LastNonempty>,
    pub catalog: Catalog,
    /// The cluster membership. Empty until the log has a membership entry.
    pub members: Members,
    /// Bytes of entries since the last checkpoint, plus a fixed charge per entry that limits the
    /// number of entries between checkpoints.
    pub since_checkpoint: u64,
    /// Bytes of all entries so far, purged ones included.
    pub log_bytes: u64,
    /// The state at the start of the log, once something has been purged.
    pub base: Option<Box<Base>>,
    /// Name of the first retained binlog file.
    pub first_file: Option<String>,
    /// The cluster version, which determines the format of later entries.
    pub cluster_version: Version,
    /// All GTIDs that a source had but never sent.
    pub skipped: GtidSet,
    /// Ordinals of the binlog files at which the source changed.
    pub generations: Vec<u64>,
    /// The log's previous founders, one for each time that a new cluster was forced.
    pub ancestors: Vec<DiskId>,
    /// The location of the schema history.
    pub schemas: Option<StoredSchemas>,
    pub schema_parts: SchemaParts,
    pub schema_tracking: Tracking,
}

/// A transaction of which only some parts have been applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Open {
    /// The connection that delivered it.
    pub epoch: Epoch,
    /// The entry with its first part.
    pub first: Index,
    /// Its GTID.
    pub gtids: GtidSet,
    /// Its start position in the source's file.
    pub start: u64,
    /// The start position of its next part in the source's file.
    pub position: u64,
}

impl Applied {
    /// Applies one committed entry and returns the resulting index operations.
    pub fn apply(&mut self, meta: &mut Meta) -> Vec<IndexOp> {
        assert_eq!(
            meta.row.index,
            self.index.next(),
            "entries are applied in order"
        );
        self.index = meta.row.index;
        self.since_checkpoint += u64::from(meta.row.span.len);
        let mut ops = Vec::with_capacity(2);
        match &meta.change {
            Change::Command(command) => self.command(command, meta.row.span),
            Change::Members(entry) => self.set_members(&entry.members),
            Change::None | Change::File { .. } => {}
        }
        if let Content::Chunk(chunk) = &mut meta.row.content {
            chunk.void = !self.accepts(chunk);
            if chunk.void {
                self.refused = self.refused.max(chunk.epoch);
            } else {
                self.chunk(meta.row.index, chunk);
                self.set_last(chunk.part, meta.last);
                if let Some((gtid, us)) =
                    meta.last_nonempty.filter(|_| self.stores_promotion_facts())
                {
                    self.last_nonempty = Some(LastNonempty::after(self.last_nonempty, gtid, us));
                }
                if let Change::File {
                    name,
                    raise,
                    format_len,
                    header_len,
                    mark,
                    checksum,
                } = &meta.change
                {
                    let file = BinlogFile {
                        ordinal: chunk.file_ordinal,
                        name: name.clone(),
                        raise: *raise,
                        first: meta.row.index,
                        span: meta.row.span,
                        events_from: chunk.events_from,
                        format_len: *format_len,
                        header_len: *header_len,
                        mark: *mark,
                        checksum: *checksum,
                        log_bytes: self.log_bytes,
                    };
                    self.first_file.get_or_insert_with(|| name.clone());
                    let source = self.catalog.identity.as_ref().map(|i| i.server_uuid);
                    let is_other = self.file.is_some() && self.file_source != source;
                    if is_other && self.rules().counts_generations {
                        self.generations.push(file.ordinal);
                    }
                    self.file = Some(file.clone());
                    self.set_checksum(*checksum);
                    self.file_source = source;
                    self.commit_times = self
                        .rules()
                        .records_commit_times
                        .then_some(CommitTimes::EMPTY);
                    ops.push(IndexOp::File(file));
                }
                if let Some(times) = &mut self.commit_times {
                    *times = times.then(meta.commit_times);
                }
            }
        }
        self.log_bytes += u64::from(meta.row.span.len);
        ops.push(IndexOp::Row(meta.row.clone()));
        ops
    }

    /// Whether this entry, which must be the next one, starts a binlog file.
    pub fn begins_file(&self, meta: &Meta) -> bool {
        match &meta.row.content {
            Content::Chunk(chunk) => chunk.begins_file && self.accepts(chunk),
            Content::Command | Content::Members | Content::Empty => false,
        }
    }

    /// Returns the first entry that has not been purged. After a snapshot, it may not have arrived
    /// yet.
    pub fn first(&self) -> Index {
        self.base.as_ref().map_or(Index(1), |base| base.first())
    }

    /// Returns the last entry up to which every transaction is complete or permanently abandoned.
    pub fn visible(&self) -> Index {
        match &self.open {
            Some(open) => Index(open.first.0 - 1),
            None => self.index,
        }
    }

    /// Returns the position after the last complete transaction in the current binlog file.
    pub fn complete_position(&self) -> u64 {
        self.open.as_ref().map_or(self.position, |open| open.start)
    }

    /// Returns [`Gaps::resume_position`] while a source's first file has no transaction. It is not known
    /// yet how much of that file the source omits.
    pub fn resume_position(&self) -> Option<u64> {
        let file = self.file.as_ref()?;
        let is_first = file.ordinal == self.generations.last().copied().unwrap_or(1);
        let is_empty = self.commit_times == Some(CommitTimes::EMPTY);
        (is_first && is_empty && !self.executed.is_empty())
            .then(|| Gaps::resume_position(file.format_len))
    }

    /// Whether a checkpoint is due after one more entry, either because `bytes` have been written
    /// since the last one or because there were many small entries. Returning true resets the
    /// counter.
    pub fn take_checkpoint_due(&mut self, bytes: u64) -> bool {
        self.since_checkpoint += bytes.div_ceil(CHECKPOINT_ROWS_MAX);
        let due = self.since_checkpoint >= bytes;
        if due {
            self.since_checkpoint = 0;
        }
        due
    }

    /// Returns a copy of the fields that [`accepts`](Self::accepts) uses. Chunks can be applied to
    /// it, but commands cannot.
    pub fn for_chunks(&self) -> Applied {
        Applied {
            index: self.index,
            executed: self.executed.clone(),
            epoch: self.epoch,
            refused: self.refused,
            open: self.open.clone(),
            file: self.file.clone(),
            log_bytes: self.log_bytes,
            catalog: Catalog {
                begun: self.catalog.begun,
                ..Catalog::default()
            },
            ..Applied::default()
        }
    }

    /// Whether a chunk becomes part of the stream. It is rejected if its connection was superseded
    /// or already had a chunk rejected, if it repeats a GTID, if it belongs to a file other than
    /// the current one, or if it continues a transaction that is not open.
    pub fn accepts(&self, chunk: &ChunkRow) -> bool {
        let ordinal = self.file.as_ref().map_or(0, |file| file.ordinal);
        let in_file = chunk.file_ordinal == ordinal + u64::from(chunk.begins_file);
        let continues = match (chunk.part, &self.open) {
            (Part::Whole | Part::First, _) => true,
            (Part::Middle | Part::Last, None) => false,
            (Part::Middle | Part::Last, Some(open)) => {
                open.epoch == chunk.epoch
                    && open.gtids == chunk.gtids
                    && open.position == chunk.start_position
            }
        };
        self.catalog.begun
            && chunk.epoch >= self.epoch
            && chunk.epoch > self.refused
            && in_file
            && continues
            && !self.executed.intersects(&chunk.gtids)
    }

    fn chunk(&mut self, index: Index, chunk: &ChunkRow) {
        self.epoch = chunk.epoch;
        self.position = chunk.end_position;
        match chunk.part {
            Part::Whole | Part::Last => {
                self.open = None;
                self.executed.union(&chunk.gtids);
            }
            Part::First => {
                self.open = Some(Open {
                    epoch: chunk.epoch,
                    first: index,
                    gtids: chunk.gtids.clone(),
                    start: chunk.start_position,
                    position: chunk.end_position,
                });
                if injected(Bug::GtidCountedAtFirstPart) {
                    self.executed.union(&chunk.gtids);
                }
            }
            Part::Middle => {
                let open = self.open.as_mut().expect("a middle part was accepted");
                open.position = chunk.end_position;
            }
        }
    }

    fn set_last(&mut self, part: Part, last: Option<LastTransaction>) {
        if !self.rules().records_last_transaction {
            return;
        }
        let source = self.catalog.identity.as_ref().map(|i| i.server_uuid);
        let is_own = |last: &LastTransaction| Some(last.gtid.tsid.uuid.server()) == source;
        let last = if self.rules().records_last_content {
            last
        } else {
            last.filter(|last| last.committed_us > 0 && !last.is_large)
                .map(|last| LastTransaction { tail: None, ..last })
        };
        match (part, last) {
            (Part::Whole, None) | (Part::First | Part::Middle, _) => {}
            (Part::Whole | Part::Last, last) => self.last = last.filter(is_own),
        }
    }

    fn set_members(&mut self, members: &Members) {
        let before = self.members.founder();
        if before != members.founder() {
            self.ancestors.extend(before);
            let is_recovery = before.is_some() && self.rules().has_safeguards;
            self.catalog.safeguards.is_source_unconfirmed =
                is_recovery && self.catalog.can_fail_over();
        }
        self.members = members.clone();
    }

    /// Reports the latest file's checksum setting to replicas. The source changes that setting only
    /// with a new file.
    fn set_checksum(&mut self, checksum: bool) {
        if let Some(identity) = &mut self.catalog.identity {
            let name = if checksum { "CRC32" } else { "NONE" };
            identity.binlog_checksum = name.to_owned();
        }
    }

    fn command(&mut self, command: &Command, span: Span) {
        match command {
            Command::SetSource { definition, .. } => {
                let named = definition.as_ref().map(|source| source.server());
                if self.rules().has_safeguards {
                    self.catalog.note_held_back(named.as_ref());
                }
                let before = std::mem::replace(&mut self.catalog.source, definition.clone());
                if named != before.as_ref().map(|source| source.server()) {
                    self.catalog.stood_down = None;
                }
                let former = before.as_ref().map(|source| source.server());
                self.doubt_sinks_of_early_promotion(named.as_ref());
                let safeguards = &mut self.catalog.safeguards;
                safeguards.source_configured(named.as_ref());
                safeguards.pass_on_empty_transactions(former, named.clone());
                self.catalog.update_semi_sync_expectation();
                self.catalog
                    .failover_state
                    .source_changed(before.as_ref(), named);
                self.catalog.paused = false;
                // The operator has overridden the refusal, so the source is treated as a new one.
                if self.catalog.refusal.take().is_some() {
                    self.file_source = None;
                }
            }
            Command::Begin { purged } => {
                // The starting point can move only while nothing is stored.
                if self.file.is_none() {
                    self.catalog.begun = true;
                    self.purged = purged.clone();
                    self.executed = purged.clone();
                    self.exclude_implausible_start();
                }
            }
            Command::Identify(identity) => {
                let before = self.catalog.identity.replace(identity.clone());
                if before.is_some_and(|before| before.server_uuid != identity.server_uuid) {
                    self.catalog.safeguards.is_role_unpersisted = false;
                }
                self.require_empty_check(identity.server_uuid);
            }
            Command::Purge { base, .. } => self.purge(base),
            Command::SetClusterVersion(version) => {
                let stored_cas = self.stores_cas();
                self.cluster_version = self.cluster_version.max(*version);
                if self.stores_cas() && !stored_cas {
                    self.catalog.exempt_servers_in_use();
                }
            }
            Command::Follow { follow, .. } => self.catalog.paused = !follow,
            Command::StandDown(reason) => {
                self.catalog.paused |= reason.is_some();
                self.catalog.stood_down = *reason;
            }
            Command::UpdateSource { update, .. } => self.catalog.update_source(update),
            Command::Account { by, number, change } => {
                self.catalog.accounts.change(*by, *number, change);
            }
            Command::ChangeFailover { change, .. } if self.rules().has_safeguards => {
                self.keeping_differences(|catalog| catalog.change_failover_with_safeguards(change))
            }
            Command::ChangeFailover { change, .. } => self.catalog.failover_state.change(change),
            Command::Safeguard {
                change: SafeguardChange::Abandon(loss),
                ..
            } => self.abandon(loss),
            Command::Safeguard {
                change: SafeguardChange::ComparedAny(server, seen, result),
                ..
            } => self.catalog.record_comparison(server, *seen, result),
            Command::Safeguard {
                change: SafeguardChange::Doubt(server, doubt),
                ..
            } => self.doubt_source(server, *doubt),
            Command::Safeguard { change, .. } => {
                self.keeping_differences(|catalog| catalog.change_safeguard(change))
            }
            Command::SetIntents(intents) => {
                self.catalog.failover_state.switch = None;
                self.catalog.failover_state.intents = (**intents).clone();
            }
            Command::Consume { change, .. } => self.catalog.change_consumer(change),
            Command::Registry { change, .. } => {
                if let RegistryChange::GiveUp(address) = &**change {
                    self.catalog.safeguards.former_streams.add(address);
                }
                self.catalog.registry.apply(change);
            }
            Command::Place(placement) => {
                if placement.version > self.catalog.placement.version {
                    self.catalog.placement.clone_from(placement);
                }
            }
            Command::Cdc { change, .. } => self.catalog.change_cdc(change, self.index),
            Command::Schemas { new, .. } => self.set_schemas(new.as_ref(), span),
            Command::SetRetention { limits, .. } => self.catalog.limits = *limits,
            Command::Refuse(refusal) => self.catalog.refusal = Some(refusal.clone()),
            Command::Skip(gtids) => {
                // Transactions that are already stored are kept.
                let lacking = gtids.minus(&self.executed);
                for set in [&mut self.skipped, &mut self.purged, &mut self.executed] {
                    set.union(&lacking);
                }
                if !lacking.is_empty() {
                    self.note_gap();
                }
            }
        }
        if !self.rules().keeps_stale_reasons {
            self.catalog.cdc.set_earlier_reasons(Default::default());
        }
    }

    /// Marks everything before `base` as purged, unless the log has already been purged further.
    pub fn purge(&mut self, base: &Base) {
        if base.first() > self.first() && base.first() <= self.index {
            self.purged = base.applied.purged.clone();
            self.purged.union(&self.skipped);
            self.first_file.clone_from(&base.applied.first_file);
            self.base = Some(Box::new(base.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of entries of size `len` between successive checkpoints.
    fn entries_between_checkpoints(len: u64, bytes: u64) -> Vec<u64> {
        let mut applied = Applied::default();
        let due = (1..=10_000).filter(|_| {
            applied.since_checkpoint += len;
            applied.take_checkpoint_due(bytes)
        });
        let due: Vec<u64> = due.collect();
        due.windows(2).map(|two| two[1] - two[0]).collect()
    }

    #[test]
    fn checkpoints_are_near_each_other_in_bytes_and_in_entries() {
        let long = entries_between_checkpoints(1 << 20, 16 << 20);
        assert!(long.iter().all(|entries| *entries == 16), "{long:?}");
        let short = entries_between_checkpoints(600, 16 << 20);
        let usual = CHECKPOINT_ROWS_MAX * 9 / 10..=CHECKPOINT_ROWS_MAX;
        assert!(
            !short.is_empty() && short.iter().all(|n| usual.contains(n)),
            "{short:?}"
        );
        let none = entries_between_checkpoints(0, 2 << 10);
        assert!(none.iter().all(|n| *n <= CHECKPOINT_ROWS_MAX), "{none:?}");
    }
}
