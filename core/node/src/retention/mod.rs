//! Decides on the leader what to purge: what an operator requests, or what exceeds the retention
//! limits. Entries that a live node is missing or a connected replica is still reading are kept
//! until the grace allowance runs out. After that, the node catches up from a snapshot, and the
//! replica gets an error that names what is missing.
//!
//! ```text
//! purge due ── list the files ── read their start times ── read the state at the cut ── propose an entry
//! ```

mod age;
mod held;
pub(super) mod purge;
pub(super) mod space;

use std::collections::BTreeMap;

use kingbus_api::refusal::ErrorCode;
use kingbus_api::retention::Limits;
use kingbus_base::buffers::CHUNK_BYTES_MAX;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, NodeId, Tick};
use kingbus_log::state::base::Base;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::index::{BinlogFile, Checkpoint};
use serde::Serialize;

use self::age::{AgeSearch, Clock};
use super::Node;
use super::config::{FILES_READ_MAX, REQUEST_MS_MAX, RETENTION_TICKS};
use super::port::DiskEffect;

/// Within this time after a purge, every node has deleted its files and reported its free space.
const SETTLED_MS: u64 = 10_000;

/// The leader's state for choosing how far to purge.
#[derive(Debug, Default, Serialize)]
pub(super) struct Retention {
    stage: Stage,
    /// The first entry that each other node's replicas need, and when that was reported.
    needs: BTreeMap<NodeId, (Index, Tick)>,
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
    pub(super) clock: Clock,
}

#[derive(Debug, Default, Serialize)]
enum Stage {
    #[default]
    Idle,
    /// Reading the list of binlog files from the index.
    Files { token: u64, wish: PurgeRequest },
    /// Reading a file's header, which contains its start time.
    AgeSearch(Box<AgeSearch>),
    /// Reading the state before a file from the index.
    State {
        token: u64,
        wish: PurgeRequest,
        file: Box<BinlogFile>,
    },
    /// The purge has been proposed.
    Proposed { first: Index, until: Tick },
}

/// The trigger of a purge.
#[derive(Clone, Debug, Serialize)]
enum PurgeRequest {
    /// Automatic: a limit is exceeded.
    Limit(Limit),
    /// An admin request to purge everything before the named file.
    File { request: u64, name: String },
    /// An admin request to purge the files closed by this time, in Unix seconds. `last` is the last
    /// match so far.
    Time {
        request: u64,
        unix_s: u64,
        last: Option<Box<BinlogFile>>,
    },
}

/// One of the [`Limits`] that binlog can exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
enum Limit {
    Bytes,
    FreeBytes,
    Seconds,
}

impl Limit {
    const ALL: [Limit; 3] = [Limit::Bytes, Limit::FreeBytes, Limit::Seconds];

    /// Describes the problem while this limit is exceeded.
    fn text(self) -> &'static str {
        match self {
            Limit::Bytes => "more binlog is kept than there should be",
            Limit::FreeBytes => "less of a disk is free than there should be",
            Limit::Seconds => "binlog is kept for longer than it should be",
        }
    }
}

/// The decision for everything before a given file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Retain,
    /// It would be purged if it were not pinned.
    Pinned,
    Purge,
}

impl Node {
    /// Returns the retention limits: the cluster-wide ones if set, and otherwise those in this
    /// node's configuration.
    pub(super) fn limits(&self) -> Limits {
        self.applied.catalog.limits.unwrap_or(self.config.limits)
    }

    /// Periodically checks whether a retention limit is exceeded.
    pub(super) fn keep_what_is_needed(&mut self) {
        if !self.leads_with_all_applied() || self.disk.corrupt.is_some() {
            self.retention.needs.clear();
            self.retention.led_since = self.now;
            self.end_search(
                ErrorCode::NotLeader,
                "this node does not lead any more; ask the leader",
            );
            self.retention.blocked.clear();
            return;
        }
        self.end_purge();
        let idle = matches!(self.retention.stage, Stage::Idle);
        if !idle || !self.now.0.is_multiple_of(RETENTION_TICKS) {
            return;
        }
        // Round robin, so that a limit that is always due cannot starve the others.
        for _ in Limit::ALL {
            let limit = Limit::ALL[self.retention.turn];
            self.retention.turn = (self.retention.turn + 1) % Limit::ALL.len();
            match self.is_due(limit) {
                Some(true) => {
                    return self.ask_files(self.applied.first().next(), PurgeRequest::Limit(limit));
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
        let limits = self.limits();
        match limit {
            // A purge starts a new segment, so it must free at least one.
            Limit::Bytes => {
                let most = limits.bytes?.saturating_add(self.config.segment_bytes);
                (self.kept_bytes() >= most).then_some(true)
            }
            Limit::FreeBytes if self.retention.purged.after_ms(SETTLED_MS) > self.now => {
                Some(false)
            }
            Limit::FreeBytes => (self.short_bytes(limits.free_bytes?) > 0).then_some(true),
            Limit::Seconds => {
                let seconds = limits.seconds?;
                let is_due = self.retention.ages_due <= self.now;
                if is_due {
                    self.retention.ages_due = self.now.after_ms(age::pause_ms(seconds));
                }
                Some(is_due)
            }
        }
    }

    /// Returns to idle once the last purge has completed or timed out.
    fn end_purge(&mut self) {
        if let Stage::Proposed { first, until } = self.retention.stage
            && (self.applied.first() >= first || until < self.now)
        {
            self.retention.stage = Stage::Idle;
        }
    }

    /// Handles an admin request to purge everything before a binlog file.
    pub(super) fn purge_asked(&mut self, request: u64, name: String) {
        if self.leads_with_all_applied() && self.applied.first_file.as_ref() == Some(&name) {
            return self.answer_done(request);
        }
        self.begin_purge(request, PurgeRequest::File { request, name });
    }

    /// Handles an admin request to purge the files closed by `unix_s`.
    pub(super) fn purge_before_asked(&mut self, request: u64, unix_s: u64) {
        let last = None;
        let wish = PurgeRequest::Time {
            request,
            unix_s,
            last,
        };
        self.begin_purge(request, wish);
    }

    fn begin_purge(&mut self, request: u64, wish: PurgeRequest) {
        if !self.leads_with_all_applied() {
            return self.answer(request, Some(self.who_leads()));
        }
        if let Some(text) = self.lacks_index() {
            return self.refuse_request(request, ErrorCode::Unavailable, &text);
        }
        self.end_purge();
        match self.retention.stage {
            Stage::Idle => self.ask_files(self.applied.first().next(), wish),
            Stage::Files { .. }
            | Stage::AgeSearch(_)
            | Stage::State { .. }
            | Stage::Proposed { .. } => {
                self.refuse_request(
                    request,
                    ErrorCode::InProgress,
                    "another purge is under way; try again",
                );
            }
        }
    }

    fn ask_files(&mut self, from: Index, wish: PurgeRequest) {
        let token = self.ask_for_retention(|token| DiskEffect::ReadFiles {
            token,
            from,
            files_max: FILES_READ_MAX,
        });
        self.retention.stage = Stage::Files { token, wish };
    }

    /// Aborts the search, if any, and fails its request with `why`.
    fn end_search(&mut self, code: ErrorCode, why: &str) {
        match std::mem::take(&mut self.retention.stage) {
            Stage::Files { wish, .. } | Stage::State { wish, .. } => {
                self.refuse_wish(wish, code, why)
            }
            Stage::AgeSearch(ages) => {
                self.reads.forget_retention();
                self.refuse_wish(ages.wish, code, why);
            }
            Stage::Idle | Stage::Proposed { .. } => {}
        }
    }

    fn refuse_wish(&mut self, wish: PurgeRequest, code: ErrorCode, why: &str) {
        match wish {
            PurgeRequest::File { request, .. } | PurgeRequest::Time { request, .. } => {
                self.refuse_request(request, code, why);
            }
            PurgeRequest::Limit(limit) => {
                self.retention.blocked.insert(limit, why.to_owned());
            }
        }
    }

    /// Explains why binlog that exceeds a limit has not been purged.
    pub(super) fn kept_beyond_limits(&self) -> Option<String> {
        let (limit, why) = self.retention.blocked.first_key_value()?;
        Some(format!("{}: {why}", limit.text()))
    }

    /// Returns the size in bytes of the retained entries.
    pub(super) fn kept_bytes(&self) -> u64 {
        let base = self.applied.base.as_ref();
        self.applied.log_bytes - base.map_or(0, |base| base.applied.log_bytes)
    }

    pub(super) fn files_found(&mut self, answered: u64, mut files: Vec<BinlogFile>) {
        let wish = match &self.retention.stage {
            Stage::Files { token, wish } if *token == answered => wish.clone(),
            Stage::Idle
            | Stage::Files { .. }
            | Stage::AgeSearch(_)
            | Stage::State { .. }
            | Stage::Proposed { .. } => return,
        };
        self.retention.stage = Stage::Idle;
        if let (PurgeRequest::Limit(_), Some(unarchived)) = (&wish, self.unarchived()) {
            files.retain(|file| file.first <= unarchived);
        }
        let more = files.last().filter(|_| files.len() == FILES_READ_MAX);
        match &wish {
            PurgeRequest::Limit(Limit::Seconds) | PurgeRequest::Time { .. } => {
                self.ask_ages(wish, files)
            }
            PurgeRequest::Limit(limit) => match more {
                // These files are too small to be worth a purge, so read the next page.
                Some(last) if !self.is_worth_a_purge(last) => {
                    self.ask_files(last.first.next(), wish);
                }
                Some(_) | None => self.purge_beyond(*limit, &files),
            },
            PurgeRequest::File { request, name } => {
                match files.iter().find(|file| file.name == *name) {
                    Some(file) => self.purge_wished(wish, file.clone()),
                    None => match more {
                        Some(last) => self.ask_files(last.first.next(), wish),
                        None => {
                            let text = format!("the store has no binlog file {name}");
                            self.refuse_request(*request, ErrorCode::NotFound, &text);
                        }
                    },
                }
            }
        }
    }

    /// Purges what exceeds a limit and is not pinned.
    fn purge_beyond(&mut self, limit: Limit, files: &[BinlogFile]) {
        let needed = self.needed();
        let verdicts = (0..files.len()).map(|at| self.verdict(limit, files, at, needed));
        let verdicts: Vec<Verdict> = verdicts.collect();
        match verdicts.iter().rposition(|one| *one == Verdict::Purge) {
            Some(last) => self.ask_state_before(PurgeRequest::Limit(limit), files[last].clone()),
            None => self.is_held(limit, verdicts.contains(&Verdict::Pinned)),
        }
    }

    /// Decides whether to purge everything before a file, for a limit that does not require reading
    /// the files.
    fn verdict(&self, limit: Limit, files: &[BinlogFile], at: usize, needed: Index) -> Verdict {
        let (limits, file) = (self.limits(), &files[at]);
        if !self.is_worth_a_purge(file) {
            return Verdict::Retain;
        }
        let (is_beyond, was_held) = match limit {
            Limit::Bytes => {
                let kept = self.applied.log_bytes - file.log_bytes;
                let least = limits.bytes.unwrap_or(u64::MAX);
                let most = least.saturating_add(limits.held_bytes);
                (kept >= least, kept >= most)
            }
            Limit::FreeBytes => {
                let short = limits.free_bytes.map_or(0, |free| self.short_bytes(free));
                let before = at.checked_sub(1).map(|last| self.given_back(&files[last]));
                (before.unwrap_or(0) < short, self.is_short_of_space())
            }
            Limit::Seconds => unreachable!("their heads are read"),
        };
        match (is_beyond, was_held || file.first <= needed) {
            (false, _) => Verdict::Retain,
            (true, false) => Verdict::Pinned,
            (true, true) => Verdict::Purge,
        }
    }

    /// Returns the bytes freed by purging everything before this file. More may have been purged
    /// since the index was read.
    fn given_back(&self, file: &BinlogFile) -> u64 {
        let gone = self.applied.log_bytes - self.kept_bytes();
        file.log_bytes.saturating_sub(gone)
    }

    /// Whether purging everything before this file frees at least one segment, since a purge starts
    /// a new one.
    fn is_worth_a_purge(&self, file: &BinlogFile) -> bool {
        self.given_back(file) >= self.config.segment_bytes
    }

    /// Purges everything before this file for an admin request, unless it is pinned.
    fn purge_wished(&mut self, wish: PurgeRequest, file: BinlogFile) {
        if file.first > self.needed() {
            let name = &file.name;
            let text = format!(
                "a node or a replica still needs what is before {name}, or a consumer or the archive does: \
                 see the status of the nodes; wait for it, or stop it"
            );
            return self.refuse_wish(wish, ErrorCode::PurgeBlocked, &text);
        }
        self.ask_state_before(wish, file);
    }

    fn ask_state_before(&mut self, wish: PurgeRequest, file: BinlogFile) {
        let at = Index(file.first.0 - 1);
        let token = self.ask_for_retention(|token| DiskEffect::ReadCheckpoint { token, at });
        let file = Box::new(file);
        self.retention.stage = Stage::State { token, wish, file };
    }

    pub(super) fn state_found(&mut self, answered: u64, state: Option<Box<Checkpoint>>) {
        match &self.retention.stage {
            Stage::State { token, .. } if *token == answered => {}
            Stage::Idle
            | Stage::Files { .. }
            | Stage::AgeSearch(_)
            | Stage::State { .. }
            | Stage::Proposed { .. } => return,
        }
        let Stage::State { wish, file, .. } = std::mem::take(&mut self.retention.stage) else {
            return;
        };
        let state = state.expect("there is a checkpoint before each binlog file");
        if state.applied.members.is_empty() || state.applied.members.is_joint() {
            let why =
                "the members were being changed when that file began; take the one before or after";
            return self.refuse_wish(wish, ErrorCode::Rejected, why);
        }
        self.propose_purge(wish, Box::new(Base::new(*state, &file)));
    }

    fn propose_purge(&mut self, wish: PurgeRequest, base: Box<Base>) {
        let first = base.first();
        if injected(Bug::PurgedOnlyHere) {
            self.applied.purge(&base);
            return self.purge_applied();
        }
        let (by, number) = match &wish {
            PurgeRequest::Limit(_) => (0, 0),
            PurgeRequest::File { .. } | PurgeRequest::Time { .. } => {
                (self.config.id.0, self.next_request())
            }
        };
        let command = Command::Purge { by, number, base };
        if command.encode().len() > CHUNK_BYTES_MAX {
            return self.refuse_wish(
                wish,
                ErrorCode::Rejected,
                "the state before that file has GTID sets in too many pieces for an entry",
            );
        }
        if !self.propose_command(&command) {
            return self.refuse_wish(
                wish,
                ErrorCode::NoLeader,
                "the leadership is being handed over; try again",
            );
        }
        match wish {
            PurgeRequest::File { request, .. } | PurgeRequest::Time { request, .. } => {
                self.await_request(number, request);
            }
            PurgeRequest::Limit(limit) => {
                self.retention.blocked.remove(&limit);
            }
        }
        let until = self.now.after_ms(REQUEST_MS_MAX);
        self.retention.stage = Stage::Proposed { first, until };
    }

    /// Handles an applied purge. Nothing may continue to read the purged entries.
    pub(super) fn purge_applied(&mut self) {
        self.retention.purged = self.now;
        self.compact();
        self.end_purged_cursors();
    }
}
