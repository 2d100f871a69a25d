//! Checks the settings and states that only MariaDB has.

use kingbus_api::failover::CheckCode;
use kingbus_binlog::gtid::GtidSet;
use kingbus_mysql::{Observation, Privilege, REPLICA_ENABLED, Subject};

use super::{Checker, gtids};

/// The filters that a connection gets when it is created.
const DEFAULT_FILTERS: [&str; 7] = [
    "replicate_do_db",
    "replicate_ignore_db",
    "replicate_do_table",
    "replicate_ignore_table",
    "replicate_wild_do_table",
    "replicate_wild_ignore_table",
    "replicate_rewrite_db",
];

impl Checker<'_> {
    pub(super) fn mariadb(&mut self) {
        self.old_local_writes();
        self.discarded_own_transactions();
        self.dropped_events();
        let triggers = self.seen.variable("replica_run_triggers_for_rbr");
        if !matches!(triggers, "" | "NO") {
            let text = format!(
                "slave_run_triggers_for_rbr is {triggers}, so its data may differ from the source's."
            );
            self.checks.warn(CheckCode::Filter, text);
        }
        if self.seen.variable("secure_timestamp") == "YES" {
            let text = "secure_timestamp is YES, so replicated statements get its time and not the source's.";
            self.checks.warn(CheckCode::Filter, text.to_owned());
        }
        if let Some(events) = unfenced_events(self.seen) {
            self.checks.warn(CheckCode::Events, format!("It {events}"));
        }
    }

    /// Only the source's state can confirm a GTID from before the stored binlog, and a restore resets that.
    fn old_local_writes(&mut self) {
        let topology = self.topology;
        let Some(source) = topology.source_seen() else {
            return;
        };
        let confirmed = source.binlog_state.state();
        let mut doubtful = GtidSet::new();
        doubtful.extend(topology.overtaken(self.seen).filter(|gtid| {
            let is_confirmed = confirmed
                .iter()
                .any(|last| last.tsid == gtid.tsid && last.gno >= gtid.gno);
            topology.is_before_binlog(*gtid) && !is_confirmed
        }));
        if !doubtful.is_empty() {
            let text = format!(
                "Has logged {}, which precedes the stored binlog and is not in the source's \
                 gtid_binlog_state. It may be a local write. Compare the data of the two servers.",
                gtids(&doubtful)
            );
            self.checks.warn(CheckCode::ErrantGtids, text);
        }
    }

    /// A replica normally drops the events that have its own `server_id`, and moves its position past them.
    fn discarded_own_transactions(&mut self) {
        let stored = &self.topology.view.applied.executed;
        let state = &self.seen.binlog_state;
        let own = state.of_uuid(self.seen.uuid);
        let passed = stored.executed_by(state).of_uuid(self.seen.uuid);
        let mut discarded = GtidSet::new();
        for logged in own.state() {
            for (tsid, first, last) in passed.ranges().filter(|range| range.0 == logged.tsid) {
                discarded.add_range(tsid, first.max(logged.gno + 1), last);
            }
        }
        if !discarded.is_empty() {
            let text = format!(
                "Has lost its own transactions {}, and skipped them as a replica, so it is missing \
                 their rows.",
                gtids(&discarded)
            );
            self.checks.block(CheckCode::LostGtids, text);
        }
    }

    fn dropped_events(&mut self) {
        let seen = self.seen;
        let own = self.topology.own_channels(self.server, seen);
        let mut settings = Vec::new();
        let marked = seen.variable("replicate_events_marked_for_skip");
        if !matches!(marked, "" | "REPLICATE") {
            settings.push(format!("replicate_events_marked_for_skip={marked}"));
        }
        for channel in own.iter().filter(|channel| channel.skip_counter > 0) {
            settings.push(format!("sql_slave_skip_counter={}", channel.skip_counter));
        }
        if seen.channels.as_ref().is_some_and(Vec::is_empty) {
            let filters = DEFAULT_FILTERS
                .iter()
                .filter(|name| !seen.variable(name).is_empty());
            settings.extend(filters.map(|name| format!("{name}={}", seen.variable(name))));
        }
        if !settings.is_empty() {
            let text = format!(
                "Drops replicated events, so it may be missing data: {}.",
                settings.join(", ")
            );
            self.checks.block(CheckCode::Filter, text);
        }
    }
}

/// Whether a former source can replicate the transactions that it has cut from its binlog in crash recovery.
/// Only a semi-sync replica in strict mode accepts its own `server_id`, and only a server that has been
/// read-only since its start cannot have reused their GTIDs.
pub(crate) fn can_refetch_own(seen: &Observation) -> bool {
    seen.is_mariadb()
        && seen.is_on(REPLICA_ENABLED)
        && seen.is_on("gtid_strict_mode")
        && !seen.is_writable()
        && !seen.set_at_runtime.contains("read_only")
}

/// Completes a sentence about a server whose scheduled events can write although it is read-only. The
/// privileges of their definers are not visible to kingbus.
pub(crate) fn unfenced_events(seen: &Observation) -> Option<String> {
    let is_listed = seen.has(Privilege::Event) && !seen.unchecked.contains_key(&Subject::Events);
    let events = match seen.enabled_events.as_slice() {
        _ if !seen.is_on("event_scheduler") => return None,
        [] if is_listed => return None,
        [] => "may run scheduled events".to_owned(),
        names => format!("runs scheduled events ({})", names.join(", ")),
    };
    Some(format!(
        "{events}, which read_only does not stop if their definer has READ_ONLY ADMIN. Run SET GLOBAL \
         event_scheduler = OFF there."
    ))
}
