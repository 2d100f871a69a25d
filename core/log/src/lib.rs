//! Stores the Raft log on disk: record and segment formats, the writer, crash recovery and repair.

#![forbid(unsafe_code)]

mod bookmark;
pub mod chunk;
mod effect;
pub mod error;
mod job;
mod log_start;
pub mod members;
mod new_cluster;
mod patch;
mod record;
mod record_reader;
mod recovery;
mod reindex;
mod scan;
pub mod state;
mod verify;
mod verify_segments;
mod writer;

pub use bookmark::Bookmarks;
pub use effect::DiskEffect;
pub use job::{Done, JOB_ROWS_MAX, Job, LogPosition, RepairCopy, StableLog, Store, record_start};
pub use log_start::{LogStart, find_log_start};
pub use new_cluster::NewCluster;
pub use record::{
    ALIGNMENT, Kind, RECORD_HEADER_LEN, RecordHeader, SEGMENT_HEADER_LEN, SegmentHeader, record_len,
};
pub use recovery::{Recovered, Recovery};
pub use reindex::Reindexed;
pub use scan::Corruption;
pub use verify::check_body;
pub use verify_segments::{Checked, CorruptRange};
pub use writer::{End, HardState, Layout, SegmentStart, Writer, entry_crc};
