//! Counts and times what the process does, for Prometheus and the web UI.

pub mod alert_labels;
pub mod counters;
pub mod exposition;
pub mod gauge;
pub mod histogram;
pub mod history;
