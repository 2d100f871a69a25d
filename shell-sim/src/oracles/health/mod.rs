//! The oracles for availability, resource use and alerts.

pub(crate) mod a_healthy_cluster_is_stable;
pub(crate) mod a_quorum_is_available;
pub(crate) mod a_slow_link_only_slows_commits;
pub(crate) mod a_stuck_leader_transfers_leadership;
pub(crate) mod alerts_match_the_status;
pub(crate) mod an_idle_node_does_no_work;
pub(crate) mod an_unreachable_node_is_reported;
pub mod memory_is_bounded;
