//! Binlog as plain files: what an archive has of them, and how they are served, cut, searched and imported.
//!
//! ```text
//!                                 ┌─> Survey    what is in a file        archive, verify, find
//! bytes of a file ──> Splitter ───┼─> Replay    what a client is sent    dumps from the archive
//!                                 ├─> Excerpt   a part of the binlog     kingbus dump
//!                                 ├─> Recut     the same chunks again    repairs
//!                                 └─> Import    chunks for the log       kingbus import
//! ```
//!
//! A file may have holes, where the store lacks transactions of the source's file. The positions in its
//! events are those of the source then, and not offsets.

#![forbid(unsafe_code)]

mod excerpt;
mod import;
mod inventory;
mod manifest;
mod recut;
mod replay;
mod search;
mod splitter;
mod survey;

pub use self::excerpt::{Bound, Excerpt};
pub use self::import::Import;
pub use self::inventory::{Gap, Inventory, Oldest};
pub use self::manifest::{FORMAT, Manifest};
pub use self::recut::Recut;
pub use self::replay::{Next, Replay};
pub use self::search::{Lookup, Match, TextSearch};
pub use self::splitter::{Piece, Splitter, Transaction};
pub use self::survey::Survey;
