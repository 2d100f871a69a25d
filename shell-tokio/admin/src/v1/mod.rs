//! Serves the endpoints under `/v1`.

pub(crate) mod binlog;
pub(crate) mod cdc;
pub(crate) mod cluster;
pub(crate) mod settings;
pub(crate) mod source;
