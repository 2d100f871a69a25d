//! Lists what a cluster that runs 1.2 will do differently with this release, for `kingbus upgrade check`.

use crate::failover::{CheckCode, FailoverStatus};

/// The changes that concern every cluster.
pub const GENERAL: &[&str] = &[
    "Retention keeps unarchived binlog until disk space runs out, and a disconnected replica's within the \
     grace limits.",
    "An alert is raised if the newest backup is eight days old, unless archive.backup_interval is set.",
    "`failover enable` keeps the options that you omit, and `source set` keeps --semi-sync=false.",
    "Once the upgrade is finalized, a new source that has a semi-sync replica needs an explicit --semi-sync.",
    "Each MySQL server's CA is recorded. If it changes, the password is withheld until `kingbus source \
     accept-ca`. An address that moves between servers other than the candidates needs --ssl-ca.",
    "An alert is raised for a server that sends no CA, a node without an admin token, a bucket without a \
     key, and an encrypted source without disk_encrypted = true. A new one of each is refused.",
    "`source prepare` needs --replica for each replica. `replicas attach` and `detach` need --replication-ca \
     for a replica that verifies its source, and such a candidate cannot catch up from a node until then.",
    "A sink stops, and a reader token is refused, if an exclusion or a column rule names something that does \
     not exist. Check `kingbus sinks show`, and the server log for `a token names`.",
    "Exclusions and column rules also cover copies and other names. A sink stops at a table that was renamed \
     or copied from an excluded one, until its --tables name that table.",
    "A new sink with unsafe settings is refused. A running one raises an alert, as do column rules without \
     binlog_row_metadata = FULL. Such rules wait for the source to confirm the order of columns, and stop \
     where it no longer can. They also stop if unlogged DDL may have renamed a hidden column.",
    "`undo` needs --ignore other-server on any server but the source, and --ignore reruns to print a script \
     for a table without a key. `streams add` refuses the name of a deleted stream.",
    "`changes --consumer` needs --save if its output is a pipe. A stream of only rows stops at a \
     statement-format write.",
    "A consumer that keeps its own position gets the existing rows once more if it resumes with --snapshot \
     or snapshot=true. Resume without that option to avoid it.",
    "A command whose result is incomplete exits with 3, as `backups create` does after rounding FLOAT \
     values.",
    "`replicas compare` and drills need SHOW VIEW, TRIGGER and EVENT. Without them, they exit with 3.",
];

/// Returns the changes that concern a stream with this failover status.
pub fn of_failover(status: &FailoverStatus) -> Vec<String> {
    let mut changes = Vec::new();
    if status.awaits_fence() {
        changes.push(
            "Automatic failover has no fence, so it will wait for an operator. Add a fence, or run `kingbus \
             failover set --allow-data-loss` against the first upgraded node."
                .to_owned(),
        );
    }
    for candidate in status.candidates.iter().filter(|one| !one.is_source) {
        let mut checks = candidate.blockers.iter().chain(&candidate.warnings);
        if checks.any(|check| check.code == CheckCode::RowsDiffer) {
            changes.push(format!(
                "{}:{} differs from the source, so it will not be promoted, read from or backed up.",
                candidate.host, candidate.port
            ));
        }
    }
    changes
}

#[test]
fn failover_without_a_fence_is_listed_until_it_has_consent() {
    let mut status = FailoverStatus {
        promotes: true,
        ..FailoverStatus::default()
    };
    assert!(of_failover(&status)[0].contains("--allow-data-loss"));
    status.allows_data_loss = true;
    assert!(of_failover(&status).is_empty());
}
