//! Connects the rest of the process to the core's `Node`: its input queues, a handle for requests,
//! its events and its identity on disk. The node's thread is in `serve/driver.rs`.

pub mod audit;
pub mod event_log;
mod files;
pub mod handle;
pub mod host;
pub mod identity;
pub mod inbox;
pub mod journal;
pub mod mariadb;
pub mod recording;
pub mod rejoin;
pub mod sampler;
pub mod serving;
pub mod source_settings;
pub mod subscriptions;
