//! Defines the types that a node exchanges with its clients and operators: status, alerts, requests
//! and errors.

#![forbid(unsafe_code)]

pub mod abandonment;
pub mod alert;
mod alert_texts;
pub mod answers;
pub mod cdc;
pub mod completeness;
pub mod doctor;
pub mod dump;
pub mod dump_errors;
pub mod facts;
pub mod failover;
pub mod failover_stats;
pub mod gtid_position;
pub mod input;
pub mod inspection;
pub mod purge_preview;
pub mod read_routing;
pub mod refusal;
pub mod report;
pub mod retention;
pub mod schema;
pub mod search;
pub mod sink_settings;
pub mod sink_tables;
pub mod standby;
pub mod states;
pub mod status;
pub mod stream_position;
pub mod streams;
mod string_enum;
pub mod timeline;
pub mod upgrade_changes;
pub mod warning;
