//! Tests the failover reconciler in a cluster whose MySQL servers are scripted observations.

mod reports;
mod retries;
mod topology;
mod version2;
