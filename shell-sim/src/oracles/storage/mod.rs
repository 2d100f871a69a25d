//! The oracles for recovery, corruption and repair.

pub mod a_corrupt_disk_is_reported;
pub mod a_corrupt_node_does_not_participate;
pub mod a_crash_is_not_corruption;
pub(crate) mod a_voter_has_checked_its_log;
pub(crate) mod checkpoints_read_back;
pub mod corruption_is_detected_at_startup;
pub(crate) mod corruption_is_detected_in_time;
pub(crate) mod heartbeats_continue;
pub(crate) mod lost_data_has_no_copy;
pub(crate) mod recovery_keeps_what_was_durable;
pub(crate) mod repairs_are_paced;
pub mod write_sequence_numbers_increase;
