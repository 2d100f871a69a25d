//! The oracles for what is stored from a source, and acknowledged to it.

pub(crate) mod a_commit_is_acknowledged;
pub(crate) mod a_leader_gets_in;
pub(crate) mod a_refused_source_is_reported;
pub(crate) mod a_valid_source_is_not_refused;
pub mod acks_use_the_delivering_connection;
pub(crate) mod executed_is_a_function_of_the_log;
pub(crate) mod file_names_never_go_back;
pub(crate) mod late_inputs_change_nothing;
pub(crate) mod no_acknowledged_transaction_is_lost;
pub mod no_silent_merge;
mod nothing_is_left_out;
pub(crate) mod one_cluster_replicates;
pub(crate) mod one_history;
pub(crate) mod only_the_leader_replicates;
pub mod the_source_is_understood;
