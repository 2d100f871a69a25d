//! End-to-end tests, linked into one executable.

mod admin;
mod archive;
mod backups;
mod changes;
mod cli;
mod cluster;
mod endurance;
mod failover;
mod harness;
mod mariadb;
mod procedures;
mod repair;
mod restore;
mod servers;
mod serving;
mod sinks;
mod snapshot;
mod source;
mod storage;
mod streams;
mod undo;
