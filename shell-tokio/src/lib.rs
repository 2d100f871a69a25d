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

mod admin;
mod archive;
pub mod config;
mod counted;
mod counters;
pub mod disk;
mod driver;
pub mod folder;
pub mod identity;
mod import;
mod init;
mod inspection;
mod journal;
mod listening;
pub mod log_lines;
mod moment;
mod open_files;
pub mod opening;
mod orders;
pub mod os;
mod own_source;
pub mod peers;
mod ports;
pub mod recording;
pub mod recover;
#[cfg(test)]
mod reference;
mod rejoin;
mod reload;
pub mod replicas;
mod schemas;
pub mod secret;
pub mod serve;
pub mod service_manager;
mod serving;
mod source;
mod srv;
mod times;
mod tls;

pub use admin::cli;
