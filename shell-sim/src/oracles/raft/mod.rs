//! The oracles for the Raft protocol and membership changes.

pub(crate) mod a_leader_has_a_quorum;
pub(crate) mod a_leader_is_a_voter;
pub(crate) mod a_membership_change_is_safe;
pub(crate) mod a_survivor_forms_a_new_cluster;
pub(crate) mod a_transfer_changes_the_leader;
pub(crate) mod answers_are_durable;
pub(crate) mod applied_is_durable;
pub(crate) mod committed_is_durable_on_a_quorum;
pub(crate) mod election_safety;
pub mod frames_read_back;
pub(crate) mod leader_completeness;
pub(crate) mod learners_are_paced;
pub(crate) mod log_has_no_gap;
pub(crate) mod log_matching;
pub(crate) mod members_are_a_function_of_the_log;
pub(crate) mod no_node_gets_unsupported_data;
pub(crate) mod one_vote_per_term;
pub(crate) mod only_an_empty_node_is_renumbered;
pub(crate) mod snapshots_are_committed;
pub(crate) mod state_machine_safety;
pub(crate) mod term_and_commit_never_go_back;
pub(crate) mod upgrades_wait_for_the_operator;
