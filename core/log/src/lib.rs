//! Stores the Raft log on disk: record and segment formats, the writer, crash recovery and repair.

#![forbid(unsafe_code)]

mod beginning;
mod bookmark;
mod check;
mod chore;
pub mod chunk;
mod effect;
pub mod members;
mod pages;
mod patch;
mod record;
mod recovery;
mod reindex;
mod scan;
pub mod state;
mod stored;
mod writer;

pub use beginning::{Beginning, beginning};
pub use bookmark::Bookmarks;
pub use check::{Checked, Flaw};
pub use chore::{CHORE_ROWS_MAX, Chore, Done, Place, Settled, Spare, Store, record_start};
pub use effect::DiskEffect;
pub use record::{
    ALIGNMENT, Kind, RECORD_HEADER_LEN, RecordHeader, SEGMENT_HEADER_LEN, SegmentHeader, record_len,
};
pub use recovery::{Recovered, Recovery};
pub use reindex::Reindexed;
pub use scan::Damage;
pub use stored::check_body;
pub use writer::{End, HardState, Layout, SegmentStart, Writer, entry_crc};
