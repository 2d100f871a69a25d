//! Simulates failover: real nodes, several model MySQL servers, and applications that write to them.

pub mod model;
