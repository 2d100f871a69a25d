//! The oracles for admin requests and the status.

pub(crate) mod requests_are_answered;
pub(crate) mod settings_are_a_function_of_the_log;
pub(crate) mod shell_state_matches_the_log;
pub(crate) mod the_status_is_accurate;
