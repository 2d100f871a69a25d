//! kingbus in production: sockets, disks, HTTP and command line around the machines of `kingbus-core`.
//!
//! ```text
//! source.rs ──chunks──▶ driver.rs (Node) ──Effect::Disk──▶ disk/ (segments, index)
//!                        ▲    │    ▲ └────Effect::Peer──▶ peers/
//! admin/ ───requests─────┘    │    └──frames───────────── peers/
//!                             └──Effect::Replica──▶ replicas/ ──bytes──▶ clients
//! ```
//!
//! One thread drives the node and never waits for anything but its inputs, among them the sockets of the
//! source and of other nodes; others own the segment files and the index; the sockets of clients live on a
//! tokio runtime. What comes from the operating system comes through [`os`], which a simulation replaces.

mod archive;
pub mod cli;
pub mod config;
pub mod disk;
mod http;
mod metrics;
pub mod node;
pub mod os;
pub mod peers;
#[cfg(test)]
mod reference;
pub mod replicas;
pub mod secret;
pub mod serve;
mod source;
mod tls;
