//! Processes binlog as plain files: decides what to archive, lists an archive's contents, and
//! serves, extracts, searches and imports files.
//!
//! ```text
//!                                ┌─> FileScanner     summary of a file        archive, verify
//! bytes of a file ──> Splitter ──┼─> Replay          events for a client      dumps from the archive
//!                                ├─> Excerpt         a range of the binlog    kingbus dump
//!                                ├─> ChunkRebuilder  the original chunks      repairs
//!                                └─> Import          chunks for the Raft log  kingbus import
//! ```
//!
//! A file may have holes where kingbus did not store transactions of the source's file. The
//! positions in its events are then the source's positions, not file offsets.

#![forbid(unsafe_code)]

mod archiver;
mod backlog;
mod backups;
mod contents;
pub mod error;
mod excerpt;
mod file_scanner;
#[cfg(test)]
mod fixtures;
mod import;
mod inventory;
mod listing_cache;
mod listing_schedule;
mod log_state;
mod manifest;
mod objects;
mod other_writer;
mod rebuild_chunks;
mod replay;
mod round;
mod search;
mod settings;
mod shared_gtids;
mod splitter;
mod summary;
mod time_search;
mod verifier;

pub use self::archiver::{Archiver, Cleanup};
pub use self::backlog::{Backlog, BacklogMonitor, Notice};
pub use self::backups::{
    Backup, BackupPolicy, BackupState, BackupWarning, Backups, Caveat, ChoiceError, Drill,
    DrillOutcome, DrillResult, DrillVerdict, Eligible, ListedBackup, Method, Recovery, Window,
};
pub use self::contents::{Contents, Corruption, ManifestRead, Recoverable};
pub use self::excerpt::{Bound, Excerpt};
pub use self::file_scanner::FileScanner;
pub use self::import::Import;
pub use self::inventory::{Fork, Gap, Inventory, RetainedStart};
pub use self::listing_cache::ListingCache;
pub use self::listing_schedule::{Extent, Interest, ListingSchedule};
pub use self::log_state::LogState;
pub use self::manifest::{FORMAT, Manifest, Part};
pub use self::objects::{Object, ObjectKind, ObjectName, Objects};
pub use self::other_writer::OtherWriter;
pub use self::rebuild_chunks::ChunkRebuilder;
pub use self::replay::{Next, Replay};
pub use self::round::{
    Conflict, LastScn, OpenStep, Round, Step, Transfer, check_chain, check_owner,
};
pub use self::search::{Lookup, Match, TextSearch};
pub use self::settings::SettingsVersions;
pub use self::shared_gtids::SharedGtids;
pub use self::splitter::{Piece, Splitter, Transaction};
pub use self::summary::{Blocks, Summary, SummaryChanges, SummaryPolicy};
pub use self::time_search::TimeSearch;
pub use self::verifier::Verifier;
