//! Describes the risk of acknowledging beside a standby: a semi-sync replica of the source that
//! something other than kingbus may promote.

/// The name of the check in `kingbus doctor`.
pub const CHECK: &str = "standby";

pub const RISK: &str = "kingbus acknowledges commits in place of another semi-sync replica, so a \
    failover to that replica can lose acknowledged commits.";

pub const REMEDY: &str = "If a managed service or another tool may promote it, run `kingbus source \
    set --semi-sync=false`. Otherwise disable semi-sync on that replica.";
