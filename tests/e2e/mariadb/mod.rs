//! Tests MariaDB as a source. Each test runs on both versions, and at most one of the two in the gate.

mod candidates;
mod changes;
mod clients;
mod failover;
mod old_times;
mod refusals;
mod restore;
mod serving;

use kingbus_harness::check::{assert_same_data, replica_status, wait_same_executed};
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::wait;

macro_rules! tests {
    ($($test:path => $older:ident, $newer:ident;)*) => {$(
        #[test]
        fn $older() {
            $test(Version::Maria10_11);
        }

        #[test]
        fn $newer() {
            $test(Version::Maria11_8);
        }
    )*};
}

tests! {
    serving::dumps_equal_the_source => dumps_10_11, slow_dumps_11_8;
    serving::killed_leader_loses_nothing => slow_killed_leader_10_11, slow_killed_leader_11_8;
    crate::serving::gaps::gap_is_never_skipped_silently => slow_gaps_10_11, gaps_11_8;
    clients::libraries_get_the_events_of_the_source => libraries_10_11, slow_libraries_11_8;
    clients::replication_statements_are_answered => statements_10_11, slow_statements_11_8;
    old_times::values_are_exact_or_unreadable => old_times_10_11, slow_old_times_11_8;
    refusals::histories_never_merge => slow_histories_10_11, histories_11_8;
    refusals::flavors_stay_apart => slow_flavors_10_11, slow_flavors_11_8;
    failover::switchover_and_failover_lose_nothing => slow_failover_10_11, slow_failover_11_8;
    candidates::settings_and_local_writes_are_found => slow_checks_10_11, checks_11_8;
    candidates::trimmed_source_is_attached_and_outlives_its_node => slow_trimmed_10_11, slow_trimmed_11_8;
    candidates::trimmed_source_that_skips_its_transactions_is_blocked => slow_skips_10_11, slow_skips_11_8;
    restore::archive_restores_a_backup => slow_restore_10_11, slow_restore_11_8;
    crate::snapshot::freshness::statements_wait_for_a_replica => slow_freshness_10_11, freshness_11_8;
    restore::server_without_a_binlog_is_restored => slow_no_binlog_10_11, no_binlog_11_8;
    crate::snapshot::keys::any_table_is_read => slow_snapshot_keys_10_11, slow_snapshot_keys_11_8;
    changes::snapshot_sink_and_undo_are_exact => slow_changes_10_11, slow_changes_11_8;
}

fn assert_replicates(source: &Server, replica: &Server) {
    wait_same_executed(source, replica);
    assert_same_data(source, replica);
}

fn wait_io_error(replica: &Server, part: &str) {
    wait::until(part, || {
        replica_status(replica, "Last_IO_Error")
            .contains(part)
            .then_some(())
    });
}
