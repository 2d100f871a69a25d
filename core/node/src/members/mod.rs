//! Manages cluster membership: configuration changes, node identity and the cluster version.

pub(super) mod alone;
pub(super) mod reconfigure;
pub mod rejoin;
pub(super) mod stranger;
pub(super) mod versions;
pub(super) mod wiped;
