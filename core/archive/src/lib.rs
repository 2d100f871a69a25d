//! Processes binlog as plain files: decides what to archive, lists an archive's contents, and
//! serves, extracts, searches and imports files.
//!
//! ```text
//!                                 ┌─> Survey    summary of a file        archive, verify, find
//! bytes of a file ──> Splitter ───┼─> Replay    events for a client      dumps from the archive
//!                                 ├─> Excerpt   a range of the binlog    kingbus dump
//!                                 ├─> Recut     the original chunks      repairs
//!                                 └─> Import    chunks for the Raft log  kingbus import
//! ```
//!
//! A file may have holes where kingbus did not store transactions of the source's file. The
//! positions in its events are then the source's positions, not file offsets.

#![forbid(unsafe_code)]

mod archiver;
mod backlog;
mod excerpt;
mod file_scanner;
mod import;
mod inventory;
mod manifest;
mod rebuild_chunks;
mod replay;
mod search;
mod splitter;
mod time_search;

pub use self::archiver::{Archiver, Conflict, LastScn, LogState, Round, Step};
pub use self::backlog::{Backlog, BacklogMonitor, Notice};
pub use self::excerpt::{Bound, Excerpt};
pub use self::file_scanner::FileScanner;
pub use self::import::Import;
pub use self::inventory::{Gap, Inventory, RetainedStart};
pub use self::manifest::{FORMAT, Manifest};
pub use self::rebuild_chunks::ChunkRebuilder;
pub use self::replay::{Next, Replay};
pub use self::search::{Lookup, Match, TextSearch};
pub use self::splitter::{Piece, Splitter, Transaction};
pub use self::time_search::TimeSearch;
