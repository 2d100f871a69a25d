//! Implements a cluster node for one stream: Raft, the log layout, ingest and the replicas'
//! cursors.
//!
//! One thread drives it by calling [`Node::step`] with an input, then [`Node::poll`] until it
//! returns `None`. It never blocks and never reads a clock. Payloads enter as [`bytes::Bytes`] and
//! leave as spans of the log.
//!
//! [`Node`] owns a set of components, each with private state. A component reads the shared
//! `NodeState`, appends to the effect queue, and borrows the few other components that it needs,
//! either as parameters or through a short-lived handler. Only `consensus` sees raft-rs.

#![forbid(unsafe_code)]

mod admin;
pub mod config;
mod consensus;
mod disk_reads;
pub mod doctor;
mod events;
mod failover;
mod health;
mod ingest;
pub mod io;
mod leader_transfer;
pub mod links;
mod local_state;
mod maintenance;
pub mod members;
mod node;
mod peers;
pub mod protection;
mod readers;
pub mod recording;
mod retention;
mod state;
mod status;
mod ticker;
pub mod timeline;

pub use self::config::Config;
pub use self::consensus::{envelope, force_new_cluster};
pub use self::local_state::LocalState;
pub use self::node::{Node, bounds};
pub use self::peers::control_message::corrupt_node_reports;
pub use self::ticker::{Ticker, Ticks};
