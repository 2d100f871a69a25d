//! Defines the types that a node exchanges with its clients and operators: status, alerts, requests
//! and errors.

#![forbid(unsafe_code)]

pub mod alert;
mod alert_texts;
pub mod completeness;
pub mod doctor;
pub mod dump;
pub mod dump_errors;
pub mod facts;
pub mod failover;
pub mod input;
pub mod purge_preview;
pub mod refusal;
pub mod report;
pub mod retention;
pub mod search;
pub mod states;
pub mod status;
mod string_enum;
pub mod timeline;
