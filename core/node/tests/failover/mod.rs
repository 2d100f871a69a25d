//! Tests the failover reconciler in a cluster whose MySQL servers are scripted observations.

mod maintenance;
mod monitoring;
mod readiness;
mod reports;
mod retries;
mod topology;
mod upgrade;
mod verification;
