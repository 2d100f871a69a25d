//! The production shell of kingbus: sockets, disks, HTTP and the command line around the state
//! machines of the core.
//!
//! ```text
//! source ────chunks───▶ driver (Node) ─────Effect::Disk──▶ disk (segments, index)
//!                        ▲    │    ▲ └────Effect::Peer──▶ peers
//! http ─────requests─────┘    │    └──frames───────────── peers
//!                             └──Effect::Replica──▶ replicas ──bytes──▶ clients
//! ```
//!
//! One thread drives the node and waits only for its inputs, including the source and peer sockets.
//! Other threads own the segment files and the index. Client sockets run on a tokio runtime. All
//! operating system access goes through [`os`], which the simulation replaces.
//!
//! Each module imports only those before it: `os`, `secret`, `tls`, `metrics`, `config`, `disk`,
//! `node`, `peers`, `archive`, `query`, `replicas`, `source`, `archiver`, `changes`, `sinks`,
//! `row_index`, `http`, `serve`, `cli`.

mod archive;
mod archiver;
mod changes;
pub mod cli;
pub mod config;
pub mod disk;
mod http;
mod metrics;
mod node;
pub mod os;
pub mod peers;
mod query;
#[cfg(test)]
mod reference;
mod replicas;
mod row_index;
pub mod secret;
pub mod serve;
mod sinks;
mod source;
mod tls;
