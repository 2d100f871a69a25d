//! Defines the queries that observe a server, and parses their results.

use std::collections::BTreeMap;

use kingbus_base::injected::{Bug, injected};
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_source::Reply;
use serde::Serialize;

use super::observation::{Channel, Group, Observation, Session};
use super::privileges::{Privilege, parse_grant};
use super::{printable, without_literals};

/// The user-level lock that a session holds for as long as it may change the server.
pub(super) const LOCK: &str = "kingbus_failover";

/// `ER_CANT_INITIALIZE_UDF`, with which a group's functions reject a member that is not online.
const MEMBER_IS_OFFLINE: u16 = 1123;
const UNKNOWN_VARIABLE: u16 = 1193;
/// `ER_ACCESS_DENIED_ERROR`, as a channel's status shows it.
const ACCESS_DENIED: &str = "1045";
/// The errors for a missing privilege: on a database, on a table, on a column, and global.
const DENIED: [u16; 4] = [1044, 1142, 1143, 1227];

/// `wait_timeout` ends the session of a suspended node before another leader can have given up on the
/// server.
const SESSION: &str = "SET SESSION lock_wait_timeout = 1, wait_timeout = 4, time_zone = 'SYSTEM', \
    sql_mode = 'NO_BACKSLASH_ESCAPES'";

/// A server computes `Uptime` from the session's clock, so with this fixed time it changes only at a
/// restart. The clock also dates binlog files and persisted variables, so it is fixed for one query only.
pub const FIXED_CLOCK_S: u32 = 2_000_000_000;

const VARIABLES: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name LIKE 'rpl_semi_sync_%' OR Variable_name \
    IN ('read_only', 'super_read_only', 'offline_mode', 'server_id', 'gtid_mode', 'log_bin', \
    'log_replica_updates', 'log_slave_updates', 'binlog_format', 'binlog_row_image', 'binlog_row_metadata', \
    'replica_skip_errors', 'slave_skip_errors', 'tls_version', 'persisted_globals_load', \
    'group_replication_group_name', 'master_info_repository', 'relay_log_info_repository')";

const SETTINGS: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('sync_binlog', \
    'innodb_flush_log_at_trx_commit', 'binlog_expire_logs_seconds', 'binlog_expire_logs_auto_purge', \
    'expire_logs_days')";

const STATUS: &str =
    "SHOW GLOBAL STATUS WHERE Variable_name LIKE 'Rpl_semi_sync_%' OR Variable_name IN ('Uptime')";

const PERSISTED: &str = "SELECT VARIABLE_NAME, VARIABLE_VALUE FROM performance_schema.persisted_variables \
    WHERE VARIABLE_NAME LIKE 'rpl_semi_sync_%' OR VARIABLE_NAME IN ('read_only', 'super_read_only')";

const SET_AT_RUNTIME: &str = "SELECT VARIABLE_NAME FROM performance_schema.variables_info \
    WHERE VARIABLE_NAME LIKE 'rpl_semi_sync_%' AND VARIABLE_SOURCE IN ('DYNAMIC', 'PERSISTED')";

/// A date in the future identifies those of an account that kingbus used earlier.
const SET_BY_KINGBUS: &str = "SELECT VARIABLE_NAME FROM performance_schema.variables_info \
    WHERE SET_USER = SUBSTRING_INDEX(CURRENT_USER(), '@', 1) OR SET_TIME > NOW() + INTERVAL 1 DAY";

const MARIADB_SET_AT_RUNTIME: &str = "SELECT VARIABLE_NAME FROM information_schema.system_variables \
    WHERE VARIABLE_NAME LIKE 'RPL_SEMI_SYNC_%' AND GLOBAL_VALUE_ORIGIN = 'SQL'";
const MARIADB_VARIABLES: &str = " OR Variable_name IN ('gtid_strict_mode', 'wsrep_on', \
    'encrypt_binlog', 'binlog_storage_engine')";
const EVENTS: &str = "SELECT CONCAT(EVENT_SCHEMA, '.', EVENT_NAME) FROM information_schema.events \
    WHERE STATUS IN ('SLAVESIDE_DISABLED', 'REPLICA_SIDE_DISABLED') LIMIT 5";

/// Killed sessions sort last, so a result without live sessions proves that there are none.
const SESSIONS: &str = "SELECT p.ID, p.USER, p.HOST, p.COMMAND, p.TIME, LEFT(p.INFO, 100), \
    t.trx_rows_modified, TIMESTAMPDIFF(SECOND, t.trx_started, SYSDATE()) \
    FROM information_schema.processlist p \
    LEFT JOIN information_schema.innodb_trx t ON t.trx_mysql_thread_id = p.ID \
    WHERE p.ID <> CONNECTION_ID() AND p.COMMAND NOT IN ('Daemon', 'Binlog Dump', 'Binlog Dump GTID') \
    AND p.USER NOT IN ('system user', 'unauthenticated user') \
    ORDER BY p.COMMAND = 'Killed', t.trx_started IS NULL, p.COMMAND = 'Sleep', t.trx_started, p.TIME DESC \
    LIMIT 200";

/// Statements that keep a server from becoming read-only while they run.
const WRITES: [&str; 10] = [
    "INSERT", "UPDATE", "DELETE", "REPLACE", "LOAD", "ALTER", "CREATE", "DROP", "TRUNCATE",
    "OPTIMIZE",
];

/// The parts of an observation that are too expensive to read at every visit.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Details {
    /// The client sessions.
    pub sessions: bool,
    /// Which variables kingbus has set.
    pub authors: bool,
}

/// A query about a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    Session,
    /// Includes the lock holder. If there is none, no earlier task can change what is read next.
    Identity,
    /// The same for a server without a UUID.
    MariadbIdentity,
    Variables,
    FixClock,
    Status,
    ResetClock,
    /// Replaces the fixed clock, which `secure_timestamp` can forbid.
    MariadbBoot,
    Persisted,
    SetAtRuntime,
    SetByKingbus,
    Channels,
    Gtids,
    Grants,
    Events,
    Membership,
    Sessions,
    BinlogFilters,
    /// The variables that only `kingbus doctor` needs.
    Settings,
}

impl Question {
    /// The queries that identify a server and its boot. Every observation starts with them.
    pub(super) const BOOT: [Question; 6] = [
        Question::Identity,
        Question::MariadbIdentity,
        Question::FixClock,
        Question::Status,
        Question::ResetClock,
        Question::MariadbBoot,
    ];

    /// The other queries of an observation, in order.
    pub(super) const STATE: [Question; 11] = [
        Question::Variables,
        Question::Persisted,
        Question::SetAtRuntime,
        Question::SetByKingbus,
        Question::Channels,
        Question::Gtids,
        Question::Grants,
        Question::Events,
        Question::Membership,
        Question::Sessions,
        Question::BinlogFilters,
    ];

    /// Returns the SQL, or `None` if the answers so far show that the query does not apply.
    pub fn sql(self, seen: &Observation, details: Details) -> Option<String> {
        let can_persist = seen.release().has_set_persist() && seen.is_on("persisted_globals_load");
        let sql = match self {
            Question::Session if injected(Bug::FenceUnbounded) => {
                "SET SESSION wait_timeout = 28800"
            }
            Question::Session => SESSION,
            Question::Identity => {
                return Some(format!(
                    "SELECT VERSION(), @@GLOBAL.server_uuid, CURRENT_USER(), IS_USED_LOCK('{LOCK}')"
                ));
            }
            Question::MariadbIdentity => {
                let sql = || {
                    format!(
                        "SELECT VERSION(), @@GLOBAL.server_id, CURRENT_USER(), IS_USED_LOCK('{LOCK}')"
                    )
                };
                return (seen.version.is_empty() || seen.is_mariadb()).then(sql);
            }
            Question::FixClock | Question::ResetClock if seen.is_mariadb() => return None,
            Question::FixClock => return Some(format!("SET SESSION timestamp = {FIXED_CLOCK_S}")),
            Question::ResetClock => "SET SESSION timestamp = DEFAULT",
            Question::MariadbBoot if seen.is_mariadb() => {
                return Some(format!(
                    "SELECT {FIXED_CLOCK_S} - UNIX_TIMESTAMP() + CAST(VARIABLE_VALUE AS SIGNED) \
                     FROM information_schema.global_status WHERE VARIABLE_NAME = 'UPTIME'"
                ));
            }
            Question::Variables if seen.is_mariadb() => {
                return Some([VARIABLES, MARIADB_VARIABLES].concat());
            }
            Question::SetAtRuntime if seen.is_mariadb() && seen.semi_sync().is_some() => {
                MARIADB_SET_AT_RUNTIME
            }
            Question::Channels if seen.is_mariadb() => "SHOW ALL SLAVES STATUS",
            Question::Gtids if seen.is_mariadb() => {
                "SELECT @@GLOBAL.gtid_binlog_state, BINLOG_GTID_POS('', 4), @@GLOBAL.gtid_slave_pos"
            }
            Question::Variables => VARIABLES,
            Question::Settings => SETTINGS,
            Question::Status => STATUS,
            Question::Persisted if can_persist => PERSISTED,
            Question::SetAtRuntime if can_persist && seen.semi_sync().is_some() => SET_AT_RUNTIME,
            Question::SetByKingbus if can_persist && details.authors => SET_BY_KINGBUS,
            Question::Channels => return Some(format!("SHOW {} STATUS", seen.dialect().replica())),
            Question::Gtids => "SELECT @@GLOBAL.gtid_executed, @@GLOBAL.gtid_purged",
            Question::Grants => "SHOW GRANTS",
            Question::Events => EVENTS,
            // Unlike the group's tables in the Performance Schema, this needs no privilege.
            Question::Membership if seen.group.is_some() => {
                "SELECT group_replication_get_write_concurrency()"
            }
            Question::Sessions if details.sessions && seen.has(Privilege::Process) => SESSIONS,
            // It needs the binlog's lock, which a rotation holds while it waits for stuck commits.
            Question::BinlogFilters if details.sessions && seen.waiting_commits() > 0 => {
                return None;
            }
            Question::BinlogFilters => seen.release().show_binlog_status(),
            Question::Persisted
            | Question::SetAtRuntime
            | Question::SetByKingbus
            | Question::MariadbBoot
            | Question::Membership
            | Question::Sessions => {
                return None;
            }
        };
        Some(sql.to_owned())
    }

    /// Adds a reply to the observation. An error makes the whole observation unusable.
    pub fn record(self, seen: &mut Observation, reply: Reply) -> Result<(), String> {
        match reply {
            Reply::Error { code, message } => self.refused(seen, code, &message),
            Reply::Done => self.parse(seen, &[], &[]).ok_or_else(|| self.malformed()),
            Reply::Rows { columns, rows } => self
                .parse(seen, &columns, &rows)
                .ok_or_else(|| self.malformed()),
        }
    }

    fn malformed(self) -> String {
        format!("unexpected reply to the query for {self:?}")
    }

    fn refused(self, seen: &mut Observation, code: u16, message: &str) -> Result<(), String> {
        match (self, &mut seen.group) {
            (Question::Membership, Some(group)) if code == MEMBER_IS_OFFLINE => {
                group.is_online = Some(false)
            }
            (Question::Identity, _) if code == UNKNOWN_VARIABLE => {}
            (Question::Membership | Question::Events | Question::Sessions, _) => {}
            (Question::Channels | Question::BinlogFilters | Question::Persisted, _)
                if DENIED.contains(&code) => {}
            _ => return Err(format!("error {code}: {}", printable(message))),
        }
        Ok(())
    }

    fn parse(self, seen: &mut Observation, columns: &[String], rows: &[Vec<String>]) -> Option<()> {
        let firsts = || rows.iter().filter_map(|row| row.first());
        match self {
            Question::Session | Question::FixClock | Question::ResetClock => {}
            Question::Identity | Question::MariadbIdentity => {
                let [version, uuid, account, holder] = rows.first()?.as_slice() else {
                    return None;
                };
                (seen.version, seen.account) = (printable(version), printable(account));
                (seen.uuid, seen.lock_holder) = (Uuid::of_identity(uuid)?, holder.parse().ok());
            }
            Question::Variables => {
                seen.variables = pairs(rows)?;
                seen.variables.get("read_only")?;
                seen.has_old_semi_sync =
                    firsts().any(|name| name == "rpl_semi_sync_master_enabled");
                let name = seen.variable("group_replication_group_name").to_owned();
                seen.group = (!name.is_empty() && !injected(Bug::GroupIgnored)).then_some(Group {
                    name,
                    is_online: None,
                });
            }
            Question::Settings => seen.variables.extend(pairs(rows)?),
            Question::Status => {
                seen.status = pairs(rows)?;
                seen.boot = seen.status.get("uptime")?.parse::<i128>().ok()? as i64;
            }
            Question::MariadbBoot => seen.boot = firsts().next()?.parse().ok()?,
            Question::Persisted => seen.persisted = Some(pairs(rows)?),
            Question::SetByKingbus => {
                seen.set_by_kingbus = Some(firsts().map(|name| modern(name)).collect())
            }
            Question::SetAtRuntime => {
                seen.set_at_runtime = firsts().map(|name| modern(name)).collect()
            }
            Question::Channels => {
                let all: Option<Vec<_>> = rows
                    .iter()
                    .map(|row| channel(&named(columns, row)))
                    .collect();
                let is_async = |one: &Channel| !one.name.starts_with("group_replication_");
                seen.channels = Some(all?.into_iter().filter(is_async).collect());
            }
            Question::Gtids => {
                let [executed, purged, replicated @ ..] = rows.first()?.as_slice() else {
                    return None;
                };
                (seen.executed, seen.purged) = (executed.parse().ok()?, purged.parse().ok()?);
                seen.replicated = replicated.concat().parse().ok()?;
            }
            Question::Grants => {
                seen.privileges = firsts()
                    .flat_map(|row| parse_grant(row))
                    .map(str::to_owned)
                    .collect();
            }
            Question::Events => {
                seen.disabled_events = firsts().map(|name| printable(name)).collect()
            }
            Question::Membership => seen.group.as_mut()?.is_online = Some(true),
            Question::Sessions => {
                seen.sessions = Some(rows.iter().map(|row| session(row)).collect::<Option<_>>()?)
            }
            Question::BinlogFilters => {
                let row = rows
                    .first()
                    .map(|row| named(columns, row))
                    .unwrap_or_default();
                seen.binlog_filters = Some(options(&row, &["binlog_do_db", "binlog_ignore_db"]));
            }
        }
        Some(())
    }
}

/// Converts a name to lower case and to the terms of MySQL 8.4.
fn modern(name: &str) -> String {
    name.to_ascii_lowercase()
        .replace("master", "source")
        .replace("slave", "replica")
}

fn pairs(rows: &[Vec<String>]) -> Option<BTreeMap<String, String>> {
    let pair = |row: &Vec<String>| Some((modern(row.first()?), printable(row.get(1)?)));
    rows.iter().map(pair).collect()
}

type NamedRow<'a> = BTreeMap<String, &'a str>;

fn named<'a>(columns: &[String], row: &'a [String]) -> NamedRow<'a> {
    columns
        .iter()
        .map(|name| modern(name))
        .zip(row.iter().map(String::as_str))
        .collect()
}

/// Lists the non-empty columns among `names` as server options.
fn options(row: &NamedRow<'_>, names: &[&str]) -> String {
    let option = |name: &&str| {
        let value = row.get(*name).filter(|value| !value.is_empty())?;
        Some(format!("{}={value}", name.replace('_', "-")))
    };
    printable(
        &names
            .iter()
            .filter_map(option)
            .collect::<Vec<_>>()
            .join(", "),
    )
}

fn channel(row: &NamedRow<'_>) -> Option<Channel> {
    const FILTERS: [&str; 10] = [
        "replicate_do_domain_ids",
        "replicate_ignore_domain_ids",
        "replicate_do_db",
        "replicate_ignore_db",
        "replicate_do_table",
        "replicate_ignore_table",
        "replicate_wild_do_table",
        "replicate_wild_ignore_table",
        "replicate_rewrite_db",
        "replicate_ignore_server_ids",
    ];
    let text = |name: &str| row.get(name).copied().unwrap_or_default();
    let error = |code: &str, message: &str| {
        let code = Some(text(code)).filter(|code| !matches!(*code, "" | "0"))?;
        Some(format!("error {code}: {}", printable(text(message))))
    };
    let receiver = *row.get("replica_io_running")?;
    let mut channel = Channel {
        name: text("channel_name").to_owned(),
        host: printable(text("source_host")),
        port: text("source_port").parse().unwrap_or(0),
        user: text("source_user").to_owned(),
        source_uuid: text("source_uuid").parse().ok(),
        receiver: receiver != "No",
        is_connected: receiver == "Yes",
        is_denied: text("last_io_errno") == ACCESS_DENIED,
        applier: *row.get("replica_sql_running")? == "Yes",
        receiver_error: error("last_io_errno", "last_io_error"),
        applier_error: error("last_sql_errno", "last_sql_error"),
        delay_s: text("sql_delay").parse().unwrap_or(0),
        filters: options(row, &FILTERS),
        retrieved: text("retrieved_gtid_set").parse::<GtidSet>().ok()?,
    };
    // Only MariaDB has this column.
    if let Some(name) = row.get("connection_name") {
        (channel.name, channel.source_uuid) = (
            (*name).to_owned(),
            Uuid::of_identity(text("source_server_id")),
        );
        // It discards the relay log of a stopped channel.
        if channel.is_running() {
            channel.retrieved = text("gtid_io_pos").parse().ok()?;
        }
    }
    Some(channel)
}

fn session(row: &[String]) -> Option<Session> {
    let [
        id,
        user,
        host,
        command,
        time,
        statement,
        rows_modified,
        transaction_s,
    ] = row
    else {
        return None;
    };
    let verb = statement.split_whitespace().next().unwrap_or_default();
    let is_write = WRITES.iter().any(|write| write.eq_ignore_ascii_case(verb));
    let has_written = !matches!(rows_modified.as_str(), "" | "0");
    let statement_s = time.parse().ok().filter(|_| is_write);
    let transaction_s = transaction_s.parse().ok().filter(|_| has_written);
    Some(Session {
        id: id.parse().ok()?,
        client: printable(&format!("{user}@{host}")),
        is_killed: command == "Killed",
        writing_s: statement_s.max(transaction_s),
        statement: without_literals(statement),
    })
}
