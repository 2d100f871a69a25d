//! Probes count rare situations, to show which of them a set of seeds covers.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use kingbus_api::alert::Kind;

use crate::schedule::{CorruptionKind, Structure};

/// The share of the seeds that must reach each expected probe, in parts per million.
const EXPECTED_PPM: u64 = 1_000;

/// Fewer seeds than this say too little about the rate of an excuse.
const EXCUSES_SEEDS_MIN: u64 = 300;

/// Situations that the seeds must reach regularly. If one becomes rare, the simulator has lost coverage.
const EXPECTED: &[&str] = &[
    "account_of_the_log_used",
    "acknowledged_before_it_was_applied",
    "acknowledged_by_passing_over",
    "acknowledged_by_the_request",
    "acknowledgement_lost_with_the_connection",
    "acknowledgement_never_arrived",
    "all_voters_replaced",
    "append_rejected",
    "appends_merged",
    "archive_away",
    "archive_file_expired",
    "archive_gap_reported",
    "archive_gave_a_copy",
    "archive_hangs",
    "archive_object_corrupted",
    "archive_object_lost",
    "archive_object_truncated",
    "archive_refused",
    "archive_repaired",
    "archive_replayed",
    "archive_reply_lost",
    "archive_stopped_a_purge",
    "archive_upload_garbled",
    "bytes_of_the_source_lost",
    "came_to_rest",
    "campaigned_instead",
    "change_of_members_refused",
    "clients_wait",
    "connection_died",
    "connection_died_inside_a_frame",
    "crash",
    "crash_at_first_effects",
    "crash_before_the_first_segment_was_durable",
    "crash_between_effects",
    "crash_inside_a_transaction",
    "crash_soon_after_a_start",
    "crash_while_paused",
    "crash_while_recovering",
    "crash_while_syncing",
    "crash_with_a_full_disk",
    "cut_while_on_its_way",
    "damage_found_at_start",
    "damage_passed_at_start",
    "damaged_node_back",
    "damaged_node_mended",
    "deletion_finished_at_the_start",
    "deposed_leader_does_not_know",
    "deposed_leader_speaks",
    "disk_corrupted",
    "disk_corrupted_while_down",
    "disk_emptied",
    "drained_bytes_never_arrived",
    "election_without_winner",
    "emptied_node_noticed",
    "entry_read_from_the_log",
    "fault_ended_at_a_probe",
    "fault_not_admitted",
    "fault_started_at_a_probe",
    "file_beyond_4_gib",
    "file_replaced",
    "file_without_link",
    "files_listed",
    "follower_clock_jumped",
    "follower_found_a_commit",
    "former_leader_stopped",
    "found_by_time",
    "garbled_event_noticed",
    "gtid_committed_late",
    "gtids_never_sent",
    "handed_over",
    "held_messages_released",
    "hole_jumped_over_into_another_file",
    "impostor",
    "index_given_up",
    "index_lost",
    "index_made_anew_from_a_base",
    "index_made_anew_while_running",
    "index_was_behind_the_log",
    "input_of_an_old_connection",
    "joint_left_by_another_leader",
    "leader_clock_jumped",
    "leader_clock_stopped",
    "leader_crashed",
    "leader_cut_off_with_its_source",
    "leader_died_owing_acknowledgements",
    "leader_disk_full",
    "leader_disk_stuck",
    "leader_elected_again",
    "leader_found_damage",
    "leader_leaves",
    "leader_paused",
    "leaders_disk_emptied",
    "leads_with_damage",
    "learner_serves",
    "lease_awaited",
    "led_by_who_reaches_the_source",
    "left_unsynced",
    "log_lost_its_end",
    "log_tail_replaced_before_it_was_durable",
    "login_locked_out",
    "login_refused_by_the_source",
    "lone_voter_got_company",
    "lone_voter_has_a_learner",
    "long_body_padded",
    "loss_noticed",
    "majority_goes_on_without_the_rest",
    "majority_lost",
    "member_demoted",
    "message_doubled",
    "message_lost",
    "message_to_a_dead_node",
    "missing_noticed_in_the_file",
    "nobody_runs",
    "node_far_behind",
    "non_blocking_dump_ended",
    "operator_refused",
    "outside_node_asks_for_votes",
    "outside_node_is_told",
    "patched_without_a_copy",
    "position_refused",
    "pre_vote_refused",
    "program_exchanged",
    "promoted_by_itself",
    "promoted_source_lags_behind_the_store",
    "promotion_checked",
    "purge_checked_against_pins",
    "purge_done",
    "purge_waits_for_a_reader",
    "purged_after_the_grace",
    "purged_by_age",
    "read_from_a_position",
    "recovered",
    "recovery_interrupted",
    "removed_node_deleted",
    "replica_came_again",
    "replica_credit_used_up",
    "replica_finds_no_service",
    "replica_heard_nothing",
    "replica_left_inside_a_transaction",
    "replica_refused",
    "replica_refused_by_a_purge",
    "replica_resumed_by_position",
    "replica_sent_away",
    "replica_sent_away_by_a_purge",
    "replica_with_transactions_of_its_own",
    "reply_lost",
    "request_passed_on",
    "rival_stood_down",
    "rival_took_the_source",
    "rot",
    "rotated_while_nobody_reads",
    "rows_read",
    "segment_discarded",
    "semi_sync_again",
    "semi_sync_given_up",
    "silent_node_found",
    "silent_source_noticed",
    "snapshot_interrupted",
    "source_acknowledged_to_itself",
    "source_answered_late",
    "source_caught_up",
    "source_cut_inside_a_transaction",
    "source_named_again",
    "source_not_read",
    "source_not_there",
    "source_owns_what_waits",
    "source_purged",
    "source_purged_set",
    "source_purged_what_is_needed",
    "source_refused_for_good",
    "source_refused_for_what_it_lacks",
    "source_refused_for_what_it_purged",
    "source_replaced",
    "source_reset",
    "source_reset_under_a_dump",
    "source_restored_from_a_copy",
    "source_resumed",
    "source_switched_to_lower_file_numbers",
    "spare_used",
    "started_behind_a_seal",
    "started_far_ahead_of_the_index",
    "started_from_a_checkpoint",
    "started_from_the_bookmark",
    "started_inside_a_purge",
    "started_inside_a_transaction",
    "started_with_known_damage",
    "started_with_nothing_applied",
    "started_with_uncommitted_entries",
    "started_without_a_checkpoint",
    "stood_down_for_a_rival",
    "stopped_serving",
    "torn_tail_cut",
    "transaction_across_segments",
    "transaction_given_up",
    "unreadable_for_a_cursor",
    "unreadable_for_a_peer",
    "unreadable_for_a_replica",
    "unsynced_writes_lost",
    "vote_refused",
    "woken_with_a_backlog",
    "write_lost",
    "write_misdirected",
    "write_waits_for_space",
];

/// The steps of the protocols.
const STEPS: &[&str] = &[
    "archive_asked",
    "archive_listed",
    "archive_part_added",
    "archive_position_rewound",
    "archive_verification_asked",
    "archive_verified",
    "binlog_file_begun",
    "checkpoint_made",
    "consumer_resumed",
    "dump_requested",
    "hole_jumped_over",
    "index_made_in_parts",
    "joint_entered",
    "leader_elected",
    "leader_handed_over",
    "log_tail_replaced",
    "member_added",
    "member_promoted",
    "member_removed",
    "node_renumbered",
    "part_applied",
    "patched_with_a_copy",
    "purge_requested",
    "purged",
    "refusal_logged",
    "replica_resumed",
    "segment_deleted",
    "segment_made",
    "snapshot_restored",
    "snapshot_sent",
    "source_connecting",
    "source_promoted",
    "source_switched",
    "version_raised",
    "vote_granted",
];

/// Situations that only a scenario or an occasional seed reaches.
const RARER: &[&str] = &[
    "applied_first_at_a_start",
    "chunk_void",
    "dump_refused_by_the_source",
    "emptied_node_votes",
    "learner_paced",
    "lease_missing",
    "lockout_ended_by_the_operator",
    "lost_tail_noticed_in_the_file",
    "no_copy_is_left",
    "node_renumbered_again",
    "program_went_back",
    "purged_while_it_was_read",
    "recovered_inside_a_change",
    "replaced_entry_came_back",
    "replica_refused_for_more_than_the_source_has",
    "replica_rotated_back",
    "replica_told_of_a_loss",
    "spare_used_without_a_query",
];

/// How many of the seeds should reach a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rate {
    Expected,
    /// It is expected, and generated faults often wait for it.
    Step,
    Rare,
    /// The run passes only because of a documented limit, as this share of the seeds may, in parts per
    /// million. A higher rate means that the limit has widened, or that the excuse hides a bug.
    Excuse(u64),
}

const EXCUSES: [(&str, u64); 5] = [
    ("excused_divergence_that_the_operator_accepted", 40_000),
    ("excused_last_copy_put_back", 10_000),
    ("excused_position_on_a_lagging_node", 10_000),
    ("excused_source_rebuilt_from_a_replica", 180_000),
    ("excused_undetectable_divergence", 10_000),
];

/// Returns all probes. Each alert kind is one too.
pub fn all() -> impl Iterator<Item = (&'static str, Rate)> {
    let expected = EXPECTED
        .iter()
        .copied()
        .chain(FAULT_MATRIX.iter().flatten().map(String::as_str));
    let rare = RARER.iter().copied().chain(Kind::ALL.map(Kind::name));
    expected
        .map(|name| (name, Rate::Expected))
        .chain(STEPS.iter().map(|name| (*name, Rate::Step)))
        .chain(rare.map(|name| (name, Rate::Rare)))
        .chain(EXCUSES.map(|(name, ppm)| (name, Rate::Excuse(ppm))))
        .chain(
            crate::workloads::ALL
                .iter()
                .flat_map(|workload| workload.probes)
                .copied(),
        )
}

pub fn known() -> impl Iterator<Item = &'static str> {
    all().map(|(name, _)| name)
}

pub fn steps() -> impl Iterator<Item = &'static str> {
    all()
        .filter(|(_, rate)| *rate == Rate::Step)
        .map(|(name, _)| name)
}

fn expected() -> impl Iterator<Item = &'static str> {
    all()
        .filter(|(_, rate)| matches!(rate, Rate::Expected | Rate::Step))
        .map(|(name, _)| name)
}

/// The fault matrix: each kind of corruption is also expected in each structure.
static FAULT_MATRIX: LazyLock<[[String; CorruptionKind::ALL.len()]; Structure::ALL.len()]> =
    LazyLock::new(|| {
        Structure::ALL.map(|name| {
            CorruptionKind::ALL.map(|harm| format!("atlas_{name}_{harm}").replace('-', "_"))
        })
    });

/// Returns the probe name of one cell of the fault matrix.
pub fn cell(structure: Structure, harm: CorruptionKind) -> &'static str {
    &FAULT_MATRIX[structure as usize][harm as usize]
}

/// Whether a probe with this name exists.
pub fn is_known(name: &str) -> bool {
    known().any(|known| known == name)
}

/// Hit counts by probe name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Probes {
    counts: BTreeMap<&'static str, u64>,
    /// The machine that is acting.
    pub machine: usize,
    /// The probes that faults wait for, and those of them that were just hit, each with its machine.
    pub(super) awaited: Vec<&'static str>,
    pub(super) reached: Vec<(&'static str, usize)>,
}

impl Probes {
    /// Counts a hit.
    pub fn hit(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
        if self.awaited.contains(&name) {
            self.awaited.retain(|other| *other != name);
            self.reached.push((name, self.machine));
        }
    }

    /// Counts a hit if `is` is true.
    pub fn hit_if(&mut self, is: bool, name: &'static str) {
        if is {
            self.hit(name);
        }
    }

    /// Returns a probe's hit count.
    pub fn count(&self, name: &str) -> u64 {
        self.counts.get(name).copied().unwrap_or(0)
    }

    /// Given how many of `seeds` runs reached each probe, returns the expected probes that too few did.
    pub fn too_rare(&self, seeds: u64) -> Vec<&'static str> {
        let is_rare = |name: &&str| self.count(name) * 1_000_000 < seeds * EXPECTED_PPM;
        expected().filter(is_rare).collect()
    }

    /// Given how many of `seeds` runs reached each probe, returns the excuses that too many needed.
    pub fn too_often_excused(&self, seeds: u64) -> Vec<&'static str> {
        let is_common = |(name, rate): &(&str, Rate)| {
            seeds >= EXCUSES_SEEDS_MIN
                && matches!(rate, Rate::Excuse(ppm) if self.count(name) * 1_000_000 > seeds * ppm)
        };
        all().filter(is_common).map(|(name, _)| name).collect()
    }

    /// Returns all counts, sorted by name.
    pub fn list(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        self.counts.iter().map(|(name, count)| (*name, *count))
    }

    /// Counts one hit for each probe that a run has reached.
    pub fn add_run(&mut self, run: &Probes) {
        run.list().for_each(|(name, _)| self.hit(name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_expected_is_listed_once_and_in_order() {
        assert!(EXPECTED.is_sorted_by(|one, next| one < next));
        assert!(EXPECTED.len() >= 40);
        assert!(RARER.is_sorted_by(|one, next| one < next));
    }

    /// Extracts the probe names from the source text that follows a `hit`.
    fn names(call: &str) -> Vec<&str> {
        let open = call.find('(').expect("a call");
        let mut depth = 0;
        let end = call[open..].find(|c| {
            depth += i32::from(c == '(') - i32::from(c == ')');
            depth == 0
        });
        let inside = &call[open + 1..open + end.expect("it ends")];
        let texts: Vec<&str> = inside.split('"').skip(1).step_by(2).collect();
        // In a `match`, probe names are distinguished from patterns by their underscores.
        let chosen = inside.contains("=>");
        let is_name = |text: &&str| !chosen || text.contains('_');
        texts.into_iter().filter(is_name).collect()
    }

    #[test]
    fn all_that_is_counted_is_listed() {
        let mut paths = vec![std::path::PathBuf::from("src")];
        let mut count = 0;
        while let Some(path) = paths.pop() {
            if let Ok(entries) = std::fs::read_dir(&path) {
                paths.extend(entries.map(|entry| entry.expect("an entry").path()));
                continue;
            }
            let text = std::fs::read_to_string(&path).expect("a source file");
            for call in text
                .split("#[cfg(test)]")
                .next()
                .unwrap()
                .split(".hit")
                .skip(1)
            {
                if !call.starts_with('(') && !call.starts_with("_if(") {
                    continue;
                }
                for name in names(call) {
                    count += 1;
                    let file = path.display();
                    assert!(is_known(name), "{file}: {name} is not declared");
                }
            }
        }
        assert!(count > 80, "only {count} were found");
    }

    #[test]
    fn a_probe_must_be_reached_by_enough_seeds() {
        let mut run = Probes::default();
        let mut seeds = Probes::default();
        (0..100).for_each(|_| run.hit(EXPECTED[3]));
        seeds.add_run(&run);
        assert!(!seeds.too_rare(1_000).contains(&EXPECTED[3]));
        assert!(seeds.too_rare(1_001).contains(&EXPECTED[3]));
    }

    #[test]
    fn an_excuse_must_stay_rare() {
        let ((name, ppm), mut seeds) = (EXCUSES[0], Probes::default());
        (0..ppm / 1_000).for_each(|_| seeds.hit(name));
        assert_eq!(seeds.too_often_excused(1_000), [""; 0]);
        seeds.hit(name);
        assert_eq!(seeds.too_often_excused(1_000), [name]);
    }
}
