//! Re-exports the pure crates of kingbus. None of them uses a clock, socket, file, thread or source of
//! randomness, so the simulator can run all of their decisions.

pub use kingbus_api as api;
pub use kingbus_archive as archive;
pub use kingbus_base as base;
pub use kingbus_binlog as binlog;
pub use kingbus_failover as failover;
pub use kingbus_host as host;
pub use kingbus_log as log;
pub use kingbus_node as node;
pub use kingbus_protocol as protocol;
pub use kingbus_restore as restore;
pub use kingbus_rows as rows;
pub use kingbus_server as server;
pub use kingbus_sink as sink;
pub use kingbus_source as source;
