//! Writes the checks of a restore as statements, for an operator who runs the steps by hand.
//!
//! Plain SQL cannot raise an error, so a guard that fails assigns its message to `sql_mode`. The server
//! quotes the invalid value in its error, up to the first comma.

use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::GtidSet;
use kingbus_schema::service_tables::PATTERNS;
use kingbus_source::Release;

use crate::Settings;
use crate::server::name_in;
use crate::{Target, mariadb, series};

const EXECUTED: &str = "@@GLOBAL.gtid_executed";

const FILTERS: &str = "performance_schema.replication_applier_global_filters";

const EVENTS: &str = "information_schema.events WHERE STATUS = 'ENABLED'";

const SEMI_SYNC: &str = "performance_schema.global_variables WHERE VARIABLE_VALUE = 'ON' AND\n    \
    VARIABLE_NAME IN ('rpl_semi_sync_source_enabled', 'rpl_semi_sync_master_enabled')";

const MARIADB_FILTERS: &str = "information_schema.global_variables WHERE LENGTH(VARIABLE_VALUE) > 0 \
    AND\n    VARIABLE_NAME RLIKE '^REPLICATE_.*_(DB|TABLE)$'";

/// Whether MariaDB has logged a transaction with its own server ID.
const HAS_LOCAL_GTIDS: &str = "@@gtid_binlog_state LIKE CONCAT('%-', @@GLOBAL.server_id, '-%')";

/// Returns statements that fail unless a server of this release can be brought to the target.
pub fn guards(target: &Target, release: Release) -> String {
    if release.flavor().is_mariadb() {
        return mariadb_guards(target);
    }
    let (expected, required) = (
        literal(&target.expected),
        target.expected.minus(&target.available),
    );
    let uuids = target.known.tsids().map(|tsid| format!("'{}'", tsid.uuid));
    let ids = [0].iter().chain(&target.server_ids).map(u32::to_string);
    let (major, minor) = target.release.map_or((5, 6), series);
    let (skips, mode) = (
        name_in(release, "replica_skip_errors"),
        name_in(release, "replica_exec_mode"),
    );
    let mut all = vec![
        guard(
            &format!("@@server_uuid NOT IN ({})", list(uuids)),
            "This server has the UUID of a source: delete auto.cnf",
        ),
        guard(
            &format!("@@server_id NOT IN ({})", list(ids)),
            "This server has the server_id of a source: change it",
        ),
        guard(
            &format!("GTID_SUBSET({EXECUTED}, {expected})"),
            "The backup is newer than the target or has local transactions",
        ),
        guard(
            &format!("GTID_SUBSET({}, {EXECUTED})", literal(&required)),
            "The backup is older than the available binlog",
        ),
        guard(
            &format!("FALSE /*!{major}{minor:02}00 OR TRUE */"),
            &format!("The binlog needs MySQL {major}.{minor} or later"),
        ),
        guard(
            &format!("@@{skips} = 'OFF' AND @@{mode} = 'STRICT'"),
            &format!("{skips} or {mode} hides errors"),
        ),
        guard(
            &format!("NOT EXISTS (SELECT * FROM {SEMI_SYNC})"),
            "Commits would wait for a semi-sync replica: disable it",
        ),
        guard(
            &format!("@@event_scheduler <> 'ON' OR\n    NOT EXISTS (SELECT * FROM {EVENTS})"),
            "Scheduled events would change data: turn event_scheduler off",
        ),
    ];
    all.push(conversion_guard(&name_in(
        release,
        "replica_type_conversions",
    )));
    all.push(match series(release) >= (8, 0) {
        true => guard(
            &format!(
                "NOT EXISTS (SELECT * FROM {FILTERS} WHERE\n    {})",
                affects_user_data("FILTER_NAME", "FILTER_RULE")
            ),
            "Replication filters would leave out changes: remove them",
        ),
        false => "-- Check that the server has no replicate-* options.\n".to_owned(),
    });
    all.concat()
}

fn mariadb_guards(target: &Target) -> String {
    let ids = [0].iter().chain(&target.server_ids).map(u32::to_string);
    let (major, minor) = target.release.map_or((10, 0), series);
    let settings = mariadb::SETTINGS.map(|(name, harmful, _, safe)| {
        guard(
            &format!("@@{name} NOT IN ('{}')", harmful.join("', '")),
            &format!("Set {name} to {safe}"),
        )
    });
    [
        guard(
            &format!("@@server_id NOT IN ({})", list(ids)),
            "This server has the server_id of a source: change it",
        ),
        guard(&is_not_past(target), "The backup is newer than the target"),
        guard(
            &has_reached(&target.expected.minus(&target.available)),
            "The backup is older than the available binlog",
        ),
        guard(
            "@@slave_skip_errors = 'OFF' AND @@slave_exec_mode = 'STRICT'",
            "slave_skip_errors or slave_exec_mode hides errors",
        ),
        guard(
            &format!(
                "@@slave_parallel_threads <= {}",
                Settings::safe_workers(u16::MAX, &target.expected)
            ),
            "Parallel threads would reorder the domains",
        ),
        guard(
            "NOT @@rpl_semi_sync_master_enabled",
            "Commits would wait for a semi-sync replica: disable it",
        ),
        guard(
            "@@event_scheduler <> 'ON'",
            "Scheduled events could change data: turn event_scheduler off",
        ),
        guard(
            &format!("NOT ({HAS_LOCAL_GTIDS})"),
            "This server has logged transactions of its own",
        ),
        guard(
            "MASTER_GTID_WAIT(@@gtid_binlog_pos, 0) = 0",
            "This server has logged transactions after its gtid_slave_pos",
        ),
        guard(
            &format!("FALSE /*!{major}{minor:02}00 OR TRUE */"),
            &format!("The binlog needs MariaDB {major}.{minor} or later"),
        ),
        guard(
            &format!(
                "NOT EXISTS (SELECT * FROM {MARIADB_FILTERS} AND\n    {})",
                affects_user_data("VARIABLE_NAME", "VARIABLE_VALUE")
            ),
            "Replication filters would leave out changes: remove them",
        ),
        guard(
            "@@sql_slave_skip_counter = 0",
            "Set sql_slave_skip_counter to 0",
        ),
        guard(
            "NOT @@gtid_ignore_duplicates",
            "Set gtid_ignore_duplicates to OFF",
        ),
        conversion_guard("slave_type_conversions"),
        settings.concat(),
        "-- Check that gtid_slave_pos is the position of the backup, and that SHOW ALL SLAVES \
         STATUS is empty.\n"
            .to_owned(),
    ]
    .concat()
}

/// Returns the condition that a filter has rules other than those for service tables. It has no
/// backslash, whose meaning depends on the SQL mode.
fn affects_user_data(filter: &str, rules: &str) -> String {
    let tables = PATTERNS.iter().filter_map(|one| one.strip_prefix("mysql."));
    let tables = Vec::from_iter(tables).join("|").replace('\\', "/");
    format!(
        "({filter} <> 'REPLICATE_WILD_IGNORE_TABLE' OR REPLACE({rules}, CHAR(92 USING ascii), '/')\n    \
         NOT RLIKE '^(mysql[.]({tables}),?)*$')"
    )
}

fn conversion_guard(name: &str) -> String {
    guard(
        &format!("NOT FIND_IN_SET('ALL_LOSSY', @@{name})"),
        &format!("{name} would truncate values: clear it"),
    )
}

/// Returns the condition that a MariaDB replica has applied these transactions.
fn has_reached(gtids: &GtidSet) -> String {
    format!("MASTER_GTID_WAIT('{}', 0) = 0", gtids.position())
}

/// Returns the condition that it has applied nothing after the target in any domain.
fn is_not_past(target: &Target) -> String {
    let ends = target.expected.domain_ends();
    let conditions = target
        .known
        .domain_ends()
        .into_iter()
        .map(|(domain, mut next)| {
            next.gno = ends.get(&domain).map_or(1, |end| end.gno + 1);
            format!("MASTER_GTID_WAIT('{next}', 0) < 0")
        });
    conditions.collect::<Vec<_>>().join(" AND ")
}

/// Returns a statement that fails unless the server is exactly at the target.
pub fn arrival_guard(target: &Target) -> String {
    if target.known.flavor() == Some(Flavor::MariaDb) {
        return guard(
            &format!(
                "{} AND {} AND\n    NOT ({HAS_LOCAL_GTIDS})",
                has_reached(&target.expected),
                is_not_past(target)
            ),
            "The server is not at the target",
        );
    }
    let expected = literal(&target.expected);
    guard(
        &format!(
            "GTID_SUBSET({expected}, {EXECUTED}) AND\n    GTID_SUBSET({EXECUTED}, {expected})"
        ),
        "The server is not at the target",
    )
}

fn guard(condition: &str, message: &str) -> String {
    format!("SET sql_mode = IF({condition},\n  @@sql_mode, '{message}');\n")
}

fn literal(gtids: &GtidSet) -> String {
    format!("'{}'", gtids.to_string().replace('\n', ""))
}

fn list(items: impl Iterator<Item = String>) -> String {
    let mut items: Vec<String> = items.collect();
    items.dedup();
    items.join(", ")
}
