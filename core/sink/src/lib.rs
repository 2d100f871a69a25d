//! Decides what a sink sends, when it may send, and what it stores about its destination.
//!
//! ```text
//! change stream ──events──> Intake ──> Outbox ──batches──> Kafka or a webhook
//!       ^                                │ acknowledged
//!       │ snapshot jobs                  v
//!    Repairs <──stale tables── Raft log <──position and table states── Lease
//! ```
//!
//! [`Worker`] is the state machine around these, which both the shell and the simulator drive.

#![forbid(unsafe_code)]

mod batch_size;
mod config;
mod intake;
mod lease;
mod outbox;
mod reads;
mod record;
mod repairs;
pub mod requests;
pub mod risks;
pub mod tables;
pub mod worker;

pub use config::{Config, OnReject, OnStale, Policy, Topics, check_name, merge, required_version};
pub use lease::{LEASE_MS, TRANSIT_MS_MAX};
pub use outbox::{Batch, Failure, Outcome};
pub use record::{Partition, Record, RecordKind, Route};
pub use worker::Worker;
