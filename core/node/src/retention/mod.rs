//! Decides on the leader what to purge: what an operator requests, or what exceeds the retention
//! limits. Entries that a live node is missing or a known replica still needs are kept until the
//! grace or the space runs out. After that, the node catches up from a snapshot, and the replica
//! gets an error that names what is missing. Unarchived entries are kept until the space runs out.
//!
//! ```text
//! list the files ── read their start times ── verify the archive ── read the state at the cut ── propose
//! ```

mod age;
mod archive_check;
pub(crate) mod archive_gap;
mod pins;
mod pressure;
pub(crate) mod purge;
mod schema_wait;
mod size;

use std::collections::BTreeMap;

use kingbus_api::refusal::ErrorCode;
use kingbus_base::buffers::CHUNK_BYTES_MAX;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, Tick};
use kingbus_log::state::base::Base;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::index::{BinlogFile, Checkpoint};
use serde::Serialize;

use self::age::AgeSearch;
use self::archive_check::ArchiveCheck;
use self::schema_wait::SchemaWait;
use crate::admin::{RequestHandler, Requests};
use crate::config::{FILES_READ_MAX, REQUEST_MS_MAX, RETENTION_TICKS};
use crate::consensus::Consensus;
use crate::disk_reads::Reads;
use crate::health::Health;
use crate::ingest::Ingest;
use crate::io::DiskEffect;
use crate::peers::Peers;
use crate::readers::dumps::Replicas;
use crate::state::{Effects, NodeState};

/// Within this time after a purge, every node has deleted its files and reported its free space.
const SETTLED_MS: u64 = 10_000;

/// The leader's state for choosing how far to purge.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Retention {
    stage: Stage,

    /// When this node became the leader.
    led_since: Tick,
    /// Why purging is blocked, for each limit that is exceeded.
    blocked: BTreeMap<Limit, String>,
    /// The limit to check next.
    turn: usize,
    /// When file ages are checked next.
    ages_due: Tick,
    /// When the last purge happened. Disks report the freed space with a short delay.
    purged: Tick,
    /// The first entry that consumers needed when the current purge chose its file.
    consumers_needed: Index,
}

#[derive(Debug, Default, Serialize)]
enum Stage {
    #[default]
    Idle,
    /// Reading the list of binlog files from the index.
    Files { token: u64, request: PurgeRequest },
    /// Reading a file's header, which contains its start time.
    AgeSearch(Box<AgeSearch>),
    /// Waiting for the shell to rewrite the schema history.
    SchemaWait(Box<SchemaWait>),
    /// Waiting for the shell to verify the archived copies.
    ArchiveCheck(Box<ArchiveCheck>),
    /// Reading the state before a file from the index.
    State {
        token: u64,
        request: PurgeRequest,
        file: Box<BinlogFile>,
    },
    /// The purge has been proposed.
    Proposed { first: Index, until: Tick },
}

/// The trigger of a purge.
#[derive(Clone, Debug, Serialize)]
pub(crate) enum PurgeRequest {
    /// Automatic: a limit is exceeded.
    Limit(Limit),
    /// An admin request to purge everything before the named file.
    File { token: u64, name: String },
    /// An admin request to purge the files closed by this time, in Unix seconds. `last` is the last
    /// match so far.
    Time {
        token: u64,
        unix_s: u64,
        last: Option<Box<BinlogFile>>,
    },
}

/// One of the [`Limits`] that binlog can exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) enum Limit {
    Bytes,
    FreeBytes,
    Seconds,
}

impl Limit {
    const ALL: [Limit; 3] = [Limit::Bytes, Limit::FreeBytes, Limit::Seconds];

    /// Describes the problem while this limit is exceeded.
    fn text(self) -> &'static str {
        match self {
            Limit::Bytes => "Purge is blocked, and the binlog exceeds the size limit",
            Limit::FreeBytes => "Purge is blocked, and free disk space is below the limit",
            Limit::Seconds => "Purge is blocked, and the binlog exceeds the age limit",
        }
    }
}

impl Retention {
    /// Records that a purge has been applied.
    pub(crate) fn record_purge(&mut self, node: &NodeState) {
        self.purged = node.now;
    }

    /// Explains why binlog that exceeds a limit has not been purged.
    pub(crate) fn blocked_reason(&self) -> Option<String> {
        let (limit, why) = self.blocked.first_key_value()?;
        Some(format!("{}: {why}", limit.text()))
    }
}

/// Chooses how far to purge, and proposes the purge.
pub(crate) struct RetentionHandler<'a> {
    pub(crate) retention: &'a mut Retention,
    pub(crate) node: &'a NodeState,
    pub(crate) consensus: &'a mut Consensus,
    pub(crate) peers: &'a Peers,
    pub(crate) ingest: &'a Ingest,
    pub(crate) replicas: &'a Replicas,
    pub(crate) health: &'a Health,
    pub(crate) requests: &'a mut Requests,
    pub(crate) reads: &'a mut Reads,
    pub(crate) out: &'a mut Effects,
}

impl RetentionHandler<'_> {
    /// Periodically checks whether a retention limit is exceeded.
    pub(crate) fn tick(&mut self) {
        if !self.consensus.is_ready_leader(self.node) || self.node.disk.corrupt.is_some() {
            self.retention.led_since = self.node.now;
            self.abort_search(
                ErrorCode::NotLeader,
                "this node is no longer the leader; try again",
            );
            self.retention.blocked.clear();
            return;
        }
        self.end_purge();
        self.end_schema_wait();
        self.expire_archive_check();
        let idle = matches!(self.retention.stage, Stage::Idle);
        if !idle || !self.node.now.0.is_multiple_of(RETENTION_TICKS) {
            return;
        }
        // Round robin, so that a limit that is always due cannot starve the others.
        for _ in Limit::ALL {
            let limit = Limit::ALL[self.retention.turn];
            self.retention.turn = (self.retention.turn + 1) % Limit::ALL.len();
            match self.is_due(limit) {
                Some(true) => {
                    return self
                        .read_files(self.node.applied.first().next(), PurgeRequest::Limit(limit));
                }
                Some(false) => {}
                None => {
                    self.retention.blocked.remove(&limit);
                }
            }
        }
    }

    /// Whether a limit should be checked now. Returns `None` if it is certainly not exceeded.
    fn is_due(&mut self, limit: Limit) -> Option<bool> {
        let limits = self.node.limits();
        match limit {
            // A purge starts a new segment, so it must free at least one.
            Limit::Bytes => {
                let most = limits.bytes?.saturating_add(self.node.config.segment_bytes);
                (self.node.retained_bytes() >= most).then_some(true)
            }
            Limit::FreeBytes if self.retention.purged.after_ms(SETTLED_MS) > self.node.now => {
                Some(false)
            }
            Limit::FreeBytes => (self.shortfall_bytes(limits.free_bytes?) > 0).then_some(true),
            Limit::Seconds => {
                let seconds = limits.seconds?;
                if self.pressure_bytes() > 0 {
                    let soon = self.node.now.after_ms(age::PAUSE_MS_MIN);
                    self.retention.ages_due = self.retention.ages_due.min(soon);
                }
                let is_due = self.retention.ages_due <= self.node.now;
                if is_due {
                    self.retention.ages_due = self.node.now.after_ms(age::pause_ms(seconds));
                }
                Some(is_due)
            }
        }
    }

    /// Returns to idle once the last purge has completed or timed out.
    fn end_purge(&mut self) {
        if let Stage::Proposed { first, until } = self.retention.stage
            && (self.node.applied.first() >= first || until < self.node.now)
        {
            self.retention.stage = Stage::Idle;
        }
    }

    /// Handles an admin request to purge everything before a binlog file.
    pub(crate) fn request_purge_to(
        &mut self,
        token: u64,
        name: String,
        index_error: Option<String>,
    ) {
        if self.consensus.is_ready_leader(self.node)
            && self.node.applied.first_file.as_ref() == Some(&name)
        {
            return self.request_handler().answer_done(token);
        }
        self.begin_purge(token, PurgeRequest::File { token, name }, index_error);
    }

    /// Handles an admin request to purge the files closed by `unix_s`.
    pub(crate) fn request_purge_before(
        &mut self,
        token: u64,
        unix_s: u64,
        index_error: Option<String>,
    ) {
        let last = None;
        let request = PurgeRequest::Time {
            token,
            unix_s,
            last,
        };
        self.begin_purge(token, request, index_error);
    }

    /// Starts a purge for an admin request. `index_error` says why the index is unavailable, if it is.
    fn begin_purge(&mut self, token: u64, request: PurgeRequest, index_error: Option<String>) {
        if !self.consensus.is_ready_leader(self.node) {
            let refusal = self.consensus.not_leader_error(self.node);
            return self.request_handler().answer(token, Some(refusal));
        }
        if let Some(text) = index_error {
            return self
                .request_handler()
                .refuse(token, ErrorCode::Unavailable, &text);
        }
        self.end_purge();
        match self.retention.stage {
            Stage::Idle => self.read_files(self.node.applied.first().next(), request),
            Stage::Files { .. }
            | Stage::AgeSearch(_)
            | Stage::SchemaWait(_)
            | Stage::ArchiveCheck(_)
            | Stage::State { .. }
            | Stage::Proposed { .. } => {
                self.request_handler().refuse(
                    token,
                    ErrorCode::InProgress,
                    "another purge is in progress; try again",
                );
            }
        }
    }

    fn read_files(&mut self, from: Index, request: PurgeRequest) {
        let token = self
            .reads
            .read_for_retention(self.out, |token| DiskEffect::ReadFiles {
                token,
                from,
                files_max: FILES_READ_MAX,
            });
        self.retention.stage = Stage::Files { token, request };
    }

    /// Aborts the search, if any, and fails its request with `why`.
    fn abort_search(&mut self, code: ErrorCode, why: &str) {
        match std::mem::take(&mut self.retention.stage) {
            Stage::Files { request, .. } | Stage::State { request, .. } => {
                self.fail(request, code, why)
            }
            Stage::SchemaWait(wait) => self.fail(wait.request, code, why),
            Stage::ArchiveCheck(check) => self.fail(check.request, code, why),
            Stage::AgeSearch(ages) => {
                self.reads.forget_retention();
                self.fail(ages.request, code, why);
            }
            Stage::Idle | Stage::Proposed { .. } => {}
        }
    }

    fn fail(&mut self, request: PurgeRequest, code: ErrorCode, why: &str) {
        match request {
            PurgeRequest::File { token, .. } | PurgeRequest::Time { token, .. } => {
                self.request_handler().refuse(token, code, why);
            }
            PurgeRequest::Limit(limit) => {
                self.retention.blocked.insert(limit, why.to_owned());
            }
        }
    }

    pub(crate) fn files_read(&mut self, answered: u64, mut files: Vec<BinlogFile>) {
        let request = match &self.retention.stage {
            Stage::Files { token, request } if *token == answered => request.clone(),
            Stage::Idle
            | Stage::Files { .. }
            | Stage::AgeSearch(_)
            | Stage::SchemaWait(_)
            | Stage::ArchiveCheck(_)
            | Stage::State { .. }
            | Stage::Proposed { .. } => return,
        };
        self.retention.stage = Stage::Idle;
        if let (PurgeRequest::Limit(_), Some(unarchived)) = (&request, self.unarchived()) {
            files.retain(|file| file.first <= unarchived);
        }
        let more = files.last().filter(|_| files.len() == FILES_READ_MAX);
        match &request {
            PurgeRequest::Limit(Limit::Seconds) | PurgeRequest::Time { .. } => {
                self.start_age_search(request, files)
            }
            PurgeRequest::Limit(limit) => match more {
                // These files are too small to be worth a purge, so read the next page.
                Some(last) if !self.is_worth_a_purge(last) => {
                    self.read_files(last.first.next(), request);
                }
                Some(_) | None => self.purge_excess(*limit, &files),
            },
            PurgeRequest::File { token, name } => {
                match files.iter().find(|file| file.name == *name) {
                    Some(file) => self.purge_unless_pinned(request, file.clone()),
                    None => match more {
                        Some(last) => self.read_files(last.first.next(), request),
                        None => {
                            let text =
                                format!("binlog file {name} does not exist; see `kingbus binlogs`");
                            self.request_handler()
                                .refuse(*token, ErrorCode::NotFound, &text);
                        }
                    },
                }
            }
        }
    }

    /// Purges everything before this file for an admin request, unless it is pinned.
    fn purge_unless_pinned(&mut self, request: PurgeRequest, file: BinlogFile) {
        if file.first > self.first_pinned() {
            let text = format!(
                "a reader or node still needs the binlog before {} ({}). Wait until it has \
                 caught up, or remove a reader that is no longer needed",
                file.name,
                self.holders_before(file.first)
            );
            return self.fail(request, ErrorCode::PurgeBlocked, &text);
        }
        self.purge_before(request, file);
    }

    fn read_checkpoint_before(&mut self, request: PurgeRequest, file: BinlogFile) {
        let at = Index(file.first.0 - 1);
        let token = self
            .reads
            .read_for_retention(self.out, |token| DiskEffect::ReadCheckpoint { token, at });
        let file = Box::new(file);
        self.retention.stage = Stage::State {
            token,
            request,
            file,
        };
    }

    fn consumers_need(&self) -> Index {
        let consumers = self.node.applied.catalog.consumers.iter();
        consumers
            .map(|consumer| consumer.entry)
            .min()
            .unwrap_or(Index(u64::MAX))
    }

    /// Handles the checkpoint before the first retained file, and returns the purge to propose.
    pub(crate) fn checkpoint_read(
        &mut self,
        answered: u64,
        state: Option<Box<Checkpoint>>,
    ) -> Option<(PurgeRequest, Box<Base>)> {
        match &self.retention.stage {
            Stage::State { token, .. } if *token == answered => {}
            Stage::Idle
            | Stage::Files { .. }
            | Stage::AgeSearch(_)
            | Stage::SchemaWait(_)
            | Stage::ArchiveCheck(_)
            | Stage::State { .. }
            | Stage::Proposed { .. } => return None,
        }
        let Stage::State { request, file, .. } = std::mem::take(&mut self.retention.stage) else {
            return None;
        };
        if self.consumers_need() < file.first.min(self.retention.consumers_needed)
            && !injected(Bug::ResetPinIgnored)
        {
            let why =
                "a consumer or sink has just moved back to this binlog; see `kingbus consumers`";
            self.fail(request, ErrorCode::PurgeBlocked, why);
            return None;
        }
        let state = state.expect("there is a checkpoint before each binlog file");
        if state.applied.members.is_empty() || state.applied.members.is_joint() {
            let why = "cannot purge up to this file, because it started during a membership change. Use the \
                 previous or the next file";
            self.fail(request, ErrorCode::Rejected, why);
            return None;
        }
        Some((request, Box::new(Base::new(*state, &file))))
    }

    pub(crate) fn propose_purge(&mut self, request: PurgeRequest, base: Box<Base>) {
        let first = base.first();

        let (by, number) = match &request {
            PurgeRequest::Limit(_) => (0, 0),
            PurgeRequest::File { .. } | PurgeRequest::Time { .. } => {
                (self.node.config.id.0, self.requests.next_number(self.node))
            }
        };
        let gap = self.archive_gap(&base);
        let command = Command::Purge { by, number, base };
        if command.encode().len() > CHUNK_BYTES_MAX {
            return self.fail(
                request,
                ErrorCode::Rejected,
                "cannot purge up to this file, because its GTID sets have too many intervals to fit into a \
                 Raft entry",
            );
        }
        // The gap comes first, so that the purge cannot be committed without it.
        let mut commands = gap.iter().chain([&command]);
        if !commands.all(|command| self.consensus.propose_command(self.node, command)) {
            return self.fail(
                request,
                ErrorCode::NoLeader,
                "leadership is being transferred; try again",
            );
        }
        match request {
            PurgeRequest::File { token, .. } | PurgeRequest::Time { token, .. } => {
                self.requests.register(self.node, number, token);
            }
            PurgeRequest::Limit(limit) => {
                self.retention.blocked.remove(&limit);
            }
        }
        let until = self.node.now.after_ms(REQUEST_MS_MAX);
        self.retention.stage = Stage::Proposed { first, until };
    }

    fn request_handler(&mut self) -> RequestHandler<'_> {
        RequestHandler {
            requests: self.requests,
            node: self.node,
            consensus: self.consensus,
            peers: self.peers,
            out: self.out,
        }
    }
}
