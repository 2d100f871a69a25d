//! Defines the types that a node exchanges with its clients and operators: status, alerts, requests
//! and errors.

#![forbid(unsafe_code)]

pub mod dump;
pub mod dump_errors;
pub mod facts;
pub mod finding;
pub mod limits;
pub mod report;
pub mod search;
pub mod status;
