//! Decides what a sink sends, when it may send, and how far its position advances.
//!
//! ```text
//! change stream ──lines──> Records ──> Outbox ──batches──> Kafka or a webhook
//!                                        │ acknowledged
//!                                        v
//!                                      Lease ──positions──> Raft log
//! ```

#![forbid(unsafe_code)]

mod config;
mod debezium;
mod lease;
mod outbox;
mod records;

pub use config::{Config, Topics, check_name, merge};
pub use lease::{Ending, LEASE_MS, Lease, TRANSIT_MS_MAX};
pub use outbox::{Failure, Next, Outbox, Outcome};
pub use records::{Record, Records, Route};
