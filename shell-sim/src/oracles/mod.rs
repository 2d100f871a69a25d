//! The oracles: invariants that must always hold. Each file checks one property, has the name under
//! which violations are reported, and cites the promise in the architecture document or the section
//! of the Raft paper ("In Search of an Understandable Consensus Algorithm", extended version).
//! Oracles are notified of events and see only what nodes send, report and write.
//!
//! Four modules are not oracles: `record`, `logs` and `configurations` hold shared state, and `all`
//! dispatches events.

pub(crate) mod admin;
mod all;
pub(crate) mod archive;
mod configurations;
pub mod convergence;
pub(crate) mod failover;
pub mod health;
pub mod ingest;
mod logs;
pub mod raft;
pub(crate) mod readers;
mod record;
pub(crate) mod retention;
pub mod storage;
pub(crate) mod streams;

use std::fmt;

pub use self::admin::requests_are_answered::Requests;
pub use self::admin::settings_are_a_function_of_the_log::{Commands, OperatorSettings};
pub use self::admin::shell_state_matches_the_log::ShellState;
pub use self::admin::the_status_is_accurate::{Observed, the_status_is_accurate};
pub use self::all::Oracles;
pub use self::archive::archive_loses_nothing::{
    archive_is_own, delete_is_allowed, expiry_is_in_order, histories_stay_apart, manifest_is_true,
    part_was_superseded, position_is_archived, purged_is_archived, recoverable_is_true,
};
pub use self::archive::archived_binlog_is_served::{
    check_lookups, check_replay_end, replay_failed,
};
pub use self::archive::backups_stay_restorable::{backup_may_be_deleted, binlog_is_not_needed};
pub use self::archive::extracts_are_exact::extracts_are_exact;
pub use self::configurations::{Configurations, text as members_text};
pub use self::convergence::{NodeReport, membership_lag, node_lag, replica_lag, source_lag};
pub use self::health::a_healthy_cluster_is_stable::Steady;
pub use self::health::a_quorum_is_available::QuorumAvailability;
pub use self::health::a_slow_link_only_slows_commits::SlowCommits;
pub use self::health::a_stuck_leader_transfers_leadership::{
    Backlog, check_stuck_leader_transfers,
};
pub use self::health::alerts_match_the_status::HealthChecks;
pub use self::health::an_idle_node_does_no_work::{has_settled, holds_nothing, uses_no_disk};
pub use self::health::an_unreachable_node_is_reported::an_unreachable_node_is_reported;
pub use self::health::memory_is_bounded::{credit_is_kept, memory_is_bounded};
pub use self::ingest::a_commit_is_acknowledged::OwedAcks;
pub use self::ingest::a_leader_gets_in::a_leader_gets_in;
pub use self::ingest::a_refused_source_is_reported::{
    PURGED, SOURCE_MISSING_GTIDS, SOURCE_REFUSED_PERMANENTLY, SourceAssessment,
    a_refused_source_is_reported, check_refusal_persists,
};
pub use self::ingest::a_valid_source_is_not_refused::{
    check_loss, check_missing_link, check_override,
};
pub use self::ingest::acks_use_the_delivering_connection::acks_use_the_delivering_connection;
pub use self::ingest::file_names_never_go_back::{ServedFile, ServedFiles};
pub use self::ingest::late_inputs_change_nothing::is_ignored;
pub use self::ingest::no_acknowledged_transaction_is_lost::check_dump_request;
pub use self::ingest::no_silent_merge::{Excuse, no_silent_merge};
pub use self::ingest::one_cluster_replicates::Contest;
pub use self::ingest::one_history::OneHistory;
pub use self::ingest::only_the_leader_replicates::only_the_leader_replicates;
pub use self::ingest::the_source_is_understood::the_source_is_understood;
pub use self::logs::Logs;
pub use self::raft::a_membership_change_is_safe::{
    check_completion, check_promotion, check_quorum_is_left,
};
pub use self::raft::a_survivor_forms_a_new_cluster::a_survivor_forms_a_new_cluster;
pub use self::raft::a_transfer_changes_the_leader::check_leadership_transferred;
pub use self::raft::answers_are_durable::vote_is_durable;
pub use self::raft::applied_is_durable::applied_is_durable;
pub use self::raft::election_safety::ElectionSafety;
pub use self::raft::frames_read_back::frames_read_back;
pub use self::raft::learners_are_paced::Paced;
pub use self::raft::no_node_gets_unsupported_data::{
    cannot_read, nobody_is_sent_what_it_cannot_read,
};
pub use self::raft::one_vote_per_term::OneVoteATerm;
pub use self::raft::only_an_empty_node_is_renumbered::only_an_empty_node_is_renumbered;
pub use self::raft::state_machine_safety::StateMachineSafety;
pub use self::raft::upgrades_wait_for_the_operator::{check_finalized, check_may_act, check_rise};
pub use self::readers::a_consumer_gets_every_row::ConsumerProgress;
pub use self::readers::a_copy_is_right_or_stale::CopyCheck;
pub use self::readers::a_dump_ends_once::a_dump_ends_once;
pub use self::readers::a_node_serves_only_while_current::{Lag, check_serves_while_fresh};
pub use self::readers::a_sink_acts_in_order::{OrderCheck, epochs_commit_in_order};
pub use self::readers::a_wrong_position_is_refused::{
    check_diverged_lookup, check_wrong_positions,
};
pub use self::readers::acknowledgements_are_reported::acknowledgements_are_reported;
pub use self::readers::clients_are_understood::clients_are_understood;
pub use self::readers::each_change_commits_once::OnceCheck;
pub use self::readers::honest_purge::{check_cause_of_refusal, check_unknown_position};
pub use self::readers::missing_gtids_are_reported::missing_gtids_are_reported;
pub use self::readers::no_gap_no_repeat::{ReplicaProgress, ReplicaStream, check_dump_is_complete};
pub use self::readers::one_clock::OneClock;
pub use self::readers::one_dump_per_replica::one_dump_per_replica;
pub use self::readers::only_what_is_committed_is_served::check_sent_entry;
pub use self::readers::pass_through_is_current::{check_answer_is_current, check_may_wait};
pub use self::readers::positions_match_the_source::{
    dump_is_true, files_are_true, found_by_time_is_true, found_is_true, place_is_refused,
};
pub use self::readers::snapshot_rows_are_current::snapshot_rows_are_current;
pub use self::readers::stale_marks_are_true::MarkCheck;
pub use self::retention::only_eligible_binlog_is_purged::{PurgeRequests, is_beyond_limits};
pub use self::retention::pinned_binlog_stays::{Pin, pinned_binlog_stays};
pub use self::retention::purged_is_a_function_of_the_log::Purges;
pub use self::retention::recent_binlog_is_retained::recent_binlog_is_retained;
pub use self::retention::space_is_left_for_a_purge::space_is_left_for_a_purge;
pub use self::storage::a_corrupt_disk_is_reported::a_corrupt_disk_is_reported;
pub use self::storage::a_corrupt_node_does_not_participate::a_corrupt_node_does_not_participate;
pub use self::storage::a_crash_is_not_corruption::{
    a_crash_is_not_corruption, check_intact_disk_accepted,
};
pub use self::storage::a_voter_has_checked_its_log::a_voter_has_checked_its_log;
pub use self::storage::checkpoints_read_back::checkpoints_read_back;
pub use self::storage::corruption_is_detected_at_startup::corruption_is_detected_at_startup;
pub use self::storage::corruption_is_detected_in_time::{
    UnsavedNotes, corruption_is_detected_in_time, corruption_is_remembered,
};
pub use self::storage::heartbeats_continue::heartbeats_continue;
pub use self::storage::lost_data_has_no_copy::lost_data_has_no_copy;
pub use self::storage::repairs_are_paced::repairs_are_paced;
pub use self::storage::write_sequence_numbers_increase::write_sequence_numbers_increase;

/// The result of a check.
pub type Verdict = Result<(), Violation>;

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the oracle.
    pub oracle: &'static str,
    /// A description of the violation.
    pub text: String,
}

impl Violation {
    pub(crate) fn new(oracle: &'static str, text: impl Into<String>) -> Violation {
        Violation {
            oracle,
            text: text.into(),
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.oracle, self.text)
    }
}

/// Converts a zero-based node index to its one-based node ID.
fn number(node: usize) -> u64 {
    node as u64 + 1
}
