//! Serves the endpoints under `/v1`.

pub mod binlog;
pub mod cdc;
pub mod cluster;
pub mod source;
