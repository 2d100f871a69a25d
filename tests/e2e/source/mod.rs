//! Tests replication from the source.

mod configured;
mod content;
mod faults;
mod history;
mod lease;
mod lockout;
mod managed;
mod protection;
mod session_modes;
mod standby;
mod start;
