//! Checks the settings and GTIDs that only MariaDB has.
//!
//! `slave_ddl_exec_mode` is harmless: it lets `CREATE` and `DROP` succeed with the result that they
//! had on the source.

use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_mysql::Observation;

use crate::Target;
use crate::checks::shown;

/// Variables with their harmful values, what those do, and the value to use.
pub(crate) const SETTINGS: [(&str, &[&str], &str, &str); 3] = [
    (
        "replicate_events_marked_for_skip",
        &["FILTER_ON_SLAVE", "FILTER_ON_MASTER"],
        "leaves out changes made with skip_replication",
        "REPLICATE",
    ),
    (
        "slave_run_triggers_for_rbr",
        &["YES", "LOGGING", "ENFORCE"],
        "runs triggers in addition to the logged changes",
        "NO",
    ),
    (
        "secure_timestamp",
        &["YES"],
        "replaces the time of replicated statements",
        "REPLICATION",
    ),
];

pub(crate) fn setting_blockers(seen: &Observation) -> Vec<String> {
    let mut all = Vec::new();
    for (name, harmful, effect, safe) in SETTINGS {
        let value = seen.variable(&name.replace("slave", "replica"));
        if harmful.contains(&value) {
            all.push(format!(
                "{name} is {value}, which {effect}. Set it to {safe}."
            ));
        }
    }
    if seen.is_on("gtid_ignore_duplicates") {
        let text = "gtid_ignore_duplicates is ON, which kingbus does not support. Set it to OFF.";
        all.push(text.to_owned());
    }
    all
}

/// Compares the GTIDs of other servers in `gtid_binlog_state` with `gtid_slave_pos`. Replication
/// looks only at the latter, so it would overlook what else the server has executed.
pub(crate) fn binlog_blocker(
    logged: &GtidSet,
    replicated: &GtidSet,
    target: &Target,
) -> Option<String> {
    let applied = replicated.domain_ends();
    let unavailable = target.known.minus(&target.available).domain_ends();
    let known = target.known.domain_ends();
    let mut errant = GtidSet::new();
    let mut ahead = GtidSet::new();
    for gtid in logged.state() {
        let Some(domain) = gtid.tsid.domain() else {
            continue;
        };
        let is_ahead = applied.get(&domain).is_none_or(|end| end.gno < gtid.gno);
        // It is not always known which servers wrote the transactions before the stored ones.
        let is_verifiable = known.contains_key(&domain)
            && unavailable
                .get(&domain)
                .is_none_or(|end| end.gno < gtid.gno);
        if !target.known.contains(&gtid) && (is_ahead || is_verifiable) {
            errant.add(gtid);
        } else if is_ahead {
            ahead.add(gtid);
        }
    }
    if !errant.is_empty() {
        return Some(format!(
            "The server's binlog has errant GTIDs, up to {}, so its data may differ from the \
             source's. Use another backup. If they are harmless, run RESET MASTER.",
            shown(&errant)
        ));
    }
    (!ahead.is_empty()).then(|| {
        format!(
            "The server's binlog has {}, which is after its gtid_slave_pos, so transactions would \
             be applied twice. Set gtid_slave_pos to the backup's position. If that binlog is from \
             before the backup was loaded, run RESET MASTER.",
            shown(&ahead)
        )
    })
}

/// A promoted source keeps the `gtid_slave_pos` that it had as a replica, and so does a physical backup of
/// it.
pub(crate) fn promotion_blocker(replicated: &GtidSet, target: &Target) -> Option<String> {
    let known = target.known.domain_ends();
    let is_promotion = |(domain, last): (u32, Gtid)| {
        let next = Gtid {
            gno: last.gno + 1,
            ..last
        };
        let is_continued = known.get(&domain).is_some_and(|end| end.gno >= next.gno);
        is_continued && target.known.contains(&last) && !target.known.contains(&next)
    };
    replicated.domain_ends().into_iter().any(is_promotion).then(|| {
        format!(
            "The server's gtid_slave_pos is {}, where another source took over. A physical backup of that \
             source keeps this position, although it has later transactions. Give the backup's position with \
             --backup-gtids. It is in xtrabackup_binlog_info or mariadb_backup_binlog_info.",
            shown(replicated)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binlog_must_agree_with_the_replicated_position() {
        let set = |text: &str| text.parse::<GtidSet>().expect(text);
        let through = |text| GtidSet::new().through(&set(text));
        let target = Target {
            known: through("0-1-30"),
            available: through("0-1-30").minus(&through("0-1-10")),
            ..Target::default()
        };
        let blocker = |logged| binlog_blocker(&set(logged), &set("0-1-20,7-3-4"), &target);
        for logged in ["", "0-1-20", "0-9-5,0-1-15", "7-3-4"] {
            assert_eq!(blocker(logged), None, "{logged}");
        }
        for (logged, cause) in [
            ("0-9-15,0-1-20", "errant"),
            ("5-9-1", "errant"),
            ("0-1-21", "twice"),
        ] {
            assert!(blocker(logged).expect(logged).contains(cause), "{logged}");
        }
    }
}
