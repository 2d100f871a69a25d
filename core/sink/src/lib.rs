//! Decides what a sink sends, when it may send, and what it stores about its destination.
//!
//! ```text
//! change stream ──events──> Intake ──> Queue ───batches──> Kafka or a webhook
//!       ^                                │ acknowledged
//!       │ snapshot jobs                  v
//!    Repairs <──stale tables── Raft log <──position and table states── Lease
//! ```
//!
//! [`Worker`] is the state machine around these, which both the shell and the simulator drive.

#![forbid(unsafe_code)]

pub mod advice;
mod batch;
mod batch_size;
pub mod comparison;
mod config;
mod datum;
mod headers;
pub mod hidden;
mod intake;
pub mod kafka;
mod last_records;
mod lease;
pub mod needs;
mod outbox;
mod position_record;
mod queue;
mod read_back;
mod reads;
mod record;
mod repairs;
pub mod requests;
pub mod risks;
mod status_records;
pub mod tables;
mod topic_watch;
pub mod unlogged;
pub mod verification;
pub mod verification_schedule;
pub mod worker;

pub use batch::{Batch, Failure, Outcome};
pub use config::{
    AvroNames, Config, Guarantee, OnReject, OnStale, Outbox, Policy, ProducerConfig, Properties,
    StaleRules, TopicRole, Topics, check_name, declare_tables, initialize, initialize_copy, merge,
    without_secrets,
};
pub use last_records::{ExpectedRecord, RecordCheck, last_record};
pub use lease::{LEASE_MS, TRANSIT_MS_MAX};
pub use position_record::with_last_records;
pub use record::{Header, Partition, Record, RecordKind, Route};
pub use topic_watch::{TopicIdentity, TopicState, UnnamedTopics, WATCHED_TOPICS_MAX, known_topics};
pub use worker::Worker;
