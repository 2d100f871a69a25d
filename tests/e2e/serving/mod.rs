//! Tests the MySQL port, with real replicas and clients.

mod access;
mod accounts;
mod client_memory;
mod clients;
mod compression;
mod encrypted;
mod file_position;
pub(crate) mod gaps;
mod mysql_tools;
mod readers;
mod semi_sync;
