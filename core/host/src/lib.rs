//! Decides what a node does with its copies of many streams: which it opens and deletes, where new
//! ones go, who leads them, and how they share memory and disk. See docs/internals/streams.md.
//!
//! [`Host`] compares the registry with the copies on the disk, and returns the next [`Action`]s. It
//! remembers no work in progress, so a crash at any point only delays it.

#![forbid(unsafe_code)]

mod advice;
mod archives;
mod balance;
mod compression;
mod copy;
pub mod disk_scheduler;
mod founding;
mod invariants;
mod overview;
mod placement;
mod reconcile;
pub mod recovery;
mod shares;
mod view;

pub use self::archives::{ArchiveId, ChoiceError};
pub use self::compression::Compression;
pub use self::copy::{CopyId, CopyState};
pub use self::overview::Absence;
pub use self::placement::{COPIES_DEFAULT, NodeChoice};
pub use self::reconcile::{Action, Host, Observation, ROUND_MS};
pub use self::shares::Share;
pub use self::view::{Endpoints, Report, Saved, View};

#[cfg(test)]
mod tests;
