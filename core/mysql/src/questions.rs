//! Defines the queries that observe a server, and parses their results.

use kingbus_api::facts::zone_offsets_query;
use kingbus_base::injected::{Bug, injected};
use kingbus_binlog::gtid::Uuid;
use kingbus_source::Reply;
use serde::Serialize;

use crate::events::{ALL_EVENTS, EVENTS_MAX, Events};
use crate::objects::{OBJECTS_MAX, Slice};
use crate::observation::{Channel, Group, Lock, Observation, Subject};
use crate::privileges::{Privilege, parse_grant};
use crate::rows::{
    channel, login, modern, named, object_name, open_writes, options, pairs, session,
};
use crate::{LOCK_WAIT_TIMEOUT, password_expiry, printable};

/// The user-level lock that a session holds for as long as it may change the server.
pub(crate) const LOCK: &str = "kingbus_failover";

/// The lock that takes its place while a stuck session cannot release it.
pub(crate) const RESCUE_LOCK: &str = "kingbus_failover_rescue";

/// The lock that a session holds while it reads the binlog's status. That statement hangs and survives
/// `KILL` while the binlog cannot be written, so only one session at a time may run it.
const BINLOG_LOCK: &str = "kingbus_binlog_check";

/// An observation holds one of this many locks, which limits the sessions that any other hanging query can
/// leave behind.
const OBSERVERS_MAX: usize = 8;

/// `ER_CANT_INITIALIZE_UDF`, with which a group's functions reject a member that is not online.
const MEMBER_IS_OFFLINE: u16 = 1123;
const UNKNOWN_VARIABLE: u16 = 1193;
const NO_SUCH_CHANNEL: u16 = 3074;
/// `ER_RPL_CANT_STOP_REPLICA_WHILE_LOCKED_BACKUP`.
const LOCKED_FOR_BACKUP: u16 = 3857;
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
    'group_replication_group_name', 'master_info_repository', 'relay_log_info_repository', \
    'replica_exec_mode', 'slave_exec_mode', 'replica_type_conversions', 'slave_type_conversions', \
    'binlog_encryption', 'lower_case_table_names', 'system_time_zone', 'time_zone')";

const SETTINGS: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('sync_binlog', \
    'innodb_flush_log_at_trx_commit', 'binlog_expire_logs_seconds', 'binlog_expire_logs_auto_purge', \
    'expire_logs_days', 'binlog_space_limit', 'max_binlog_total_size', 'log_bin_basename', 'basedir', \
    'aurora_version', 'cloudsql_iam_authentication', 'aad_auth_only', 'thread_handling', 'extra_port', \
    'extra_max_connections', 'default_password_lifetime')";

/// The setting of RDS and Aurora that replaces the expiry. It is among the variables if it could be read.
pub const RDS_RETENTION: &str = "binlog retention hours";

const STATUS: &str = "SHOW GLOBAL STATUS WHERE Variable_name LIKE 'Rpl_semi_sync_%' OR Variable_name \
    IN ('Uptime', 'Com_xa_start', 'Com_xa_prepare', 'Com_xa_rollback')";

const PERSISTED: &str = "SELECT VARIABLE_NAME, VARIABLE_VALUE FROM performance_schema.persisted_variables \
    WHERE VARIABLE_NAME LIKE 'rpl_semi_sync_%' OR VARIABLE_NAME IN ('read_only', 'super_read_only')";

const SET_AT_RUNTIME: &str = "SELECT VARIABLE_NAME FROM performance_schema.variables_info \
    WHERE VARIABLE_NAME LIKE 'rpl_semi_sync_%' AND VARIABLE_SOURCE IN ('DYNAMIC', 'PERSISTED')";

/// `SET_TIME` is the persisted date only after a restart.
const MISDATED: &str = "SELECT VARIABLE_NAME FROM performance_schema.variables_info \
    WHERE SET_TIME > NOW() + INTERVAL 1 DAY";
const OR_SET_BY_KINGBUS: &str = " OR SET_USER = SUBSTRING_INDEX(CURRENT_USER(), '@', 1)";

const MARIADB_SET_AT_RUNTIME: &str = "SELECT VARIABLE_NAME FROM information_schema.system_variables \
    WHERE (VARIABLE_NAME LIKE 'RPL_SEMI_SYNC_%' OR VARIABLE_NAME = 'READ_ONLY') \
    AND GLOBAL_VALUE_ORIGIN = 'SQL'";
const MARIADB_VARIABLES: &str = " OR Variable_name IN ('gtid_strict_mode', 'wsrep_on', \
    'encrypt_binlog', 'binlog_storage_engine', 'event_scheduler', 'slave_run_triggers_for_rbr', \
    'secure_timestamp') OR Variable_name LIKE 'replicate_%'";
const ENABLED_EVENTS: &str = "SELECT CONCAT(EVENT_SCHEMA, '.', EVENT_NAME) FROM information_schema.events \
    WHERE STATUS = 'ENABLED' LIMIT 5";
const EVENTS: &str = "SELECT CONCAT(EVENT_SCHEMA, '.', EVENT_NAME) FROM information_schema.events \
    WHERE STATUS IN ('SLAVESIDE_DISABLED', 'REPLICA_SIDE_DISABLED') LIMIT 5";

pub const SESSIONS_MAX: usize = 200;

/// Killed sessions sort last, so a result without live sessions proves that there are none.
const SESSIONS: &str = "SELECT p.ID, p.USER, p.HOST, p.COMMAND, p.TIME, LEFT(p.INFO, 100), \
    t.trx_rows_modified, TIMESTAMPDIFF(SECOND, t.trx_started, SYSDATE()) \
    FROM information_schema.processlist p \
    LEFT JOIN information_schema.innodb_trx t ON t.trx_mysql_thread_id = p.ID \
    WHERE p.ID <> CONNECTION_ID() AND p.COMMAND NOT IN ('Daemon', 'Binlog Dump', 'Binlog Dump GTID') \
    AND p.USER NOT IN ('system user', 'unauthenticated user') \
    ORDER BY p.COMMAND = 'Killed', t.trx_started IS NULL, p.COMMAND = 'Sleep', t.trx_started, p.TIME DESC";

/// Why a reply does not answer its question.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuestionError {
    #[error("{OBSERVERS_MAX} earlier checks are still hanging there. See SHOW PROCESSLIST")]
    Hanging,
    #[error("unexpected reply to the query for {question:?}")]
    Malformed { question: Question },
    #[error("error {code}: {message}")]
    Refused { code: u16, message: String },
}

/// The parts of an observation that are too expensive to read at every visit.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Details {
    /// The client sessions.
    pub sessions: bool,
    /// The variables that may have been persisted with the fixed clock.
    pub misdated: bool,
    /// Whether that can be true of every variable that kingbus has set.
    pub follows_upgrade: bool,
    /// The open write transactions.
    pub transactions: bool,
    /// Whether commits are locked out. If they are, finding out takes a second.
    pub commit_lock: bool,
    /// Whether the instance is locked for a backup.
    pub backup_lock: bool,
    /// Whether the server still answers, if the logins to it are paused.
    pub liveness: bool,
    /// The names of the databases and tables.
    pub tables: Option<Slice>,
    /// All scheduled events.
    pub events: bool,
}

/// A query about a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    Session,
    /// Takes one of the locks for observations.
    Admission,
    /// Includes the lock holder. If there is none, no earlier task can change what is read next.
    Identity,
    /// The same for a server without a UUID.
    MariadbIdentity,
    Variables,
    ZoneOffsets,
    FixClock,
    Status,
    ResetClock,
    /// Replaces the fixed clock, which `secure_timestamp` can forbid.
    MariadbBoot,
    Persisted,
    SetAtRuntime,
    Misdated,
    Channels,
    /// Precedes the GTIDs, which therefore include every transaction that is no longer open.
    OpenWrites,
    /// Precedes the GTIDs too, which therefore include the DDL of every table that is listed.
    Tables,
    Gtids,
    Grants,
    Events,
    EnabledEvents,
    AllEvents,
    Membership,
    Sessions,
    LockBinlogStatus,
    BinlogFilters,
    UnlockBinlogStatus,
    /// Stops a channel that does not exist. The server checks the backup lock first.
    BackupLock,
    /// Rolling back an empty XA transaction waits for the same lock as a commit. Unlike any query about
    /// locks it needs no privilege, and it writes nothing.
    XaStart,
    XaEnd,
    XaRollback,
    /// The variables that only `kingbus doctor` needs.
    Settings,
    RdsRetention,
    /// The plugin and the password policy of this account.
    Account,
    PasswordAge,
}

impl Question {
    /// The queries that identify a server and its boot. Every observation starts with them.
    pub const BOOT: [Question; 6] = [
        Question::Identity,
        Question::MariadbIdentity,
        Question::FixClock,
        Question::Status,
        Question::ResetClock,
        Question::MariadbBoot,
    ];

    /// The other queries of an observation, in order.
    pub(crate) const STATE: [Question; 22] = [
        Question::Variables,
        Question::ZoneOffsets,
        Question::Persisted,
        Question::SetAtRuntime,
        Question::Misdated,
        Question::Grants,
        Question::Channels,
        Question::OpenWrites,
        Question::Tables,
        Question::Gtids,
        Question::Events,
        Question::EnabledEvents,
        Question::AllEvents,
        Question::Membership,
        Question::Sessions,
        Question::LockBinlogStatus,
        Question::BinlogFilters,
        Question::UnlockBinlogStatus,
        Question::BackupLock,
        Question::XaStart,
        Question::XaEnd,
        Question::XaRollback,
    ];

    /// Returns the SQL, or `None` if the answers so far show that the query does not apply.
    pub fn sql(self, seen: &Observation, details: Details) -> Option<String> {
        let can_persist = seen.release().has_set_persist() && seen.is_on("persisted_globals_load");
        let sql = match self {
            Question::Session if injected(Bug::FenceUnbounded) => {
                "SET SESSION wait_timeout = 28800"
            }
            Question::Session => SESSION,
            Question::Admission => {
                let locks = (1..=OBSERVERS_MAX)
                    .map(|number| format!("GET_LOCK('kingbus_check_{number}', 0)"));
                return Some(format!("SELECT {}", locks.collect::<Vec<_>>().join(" OR ")));
            }
            Question::Identity => return Some(identity("server_uuid")),
            Question::MariadbIdentity => {
                return (seen.version.is_empty() || seen.is_mariadb())
                    .then(|| identity("server_id"));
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
            Question::SetAtRuntime if seen.is_mariadb() => MARIADB_SET_AT_RUNTIME,
            Question::Channels if seen.is_mariadb() => "SHOW ALL SLAVES STATUS",
            Question::Gtids if seen.is_mariadb() => {
                "SELECT @@GLOBAL.gtid_binlog_state, BINLOG_GTID_POS('', 4), @@GLOBAL.gtid_slave_pos"
            }
            Question::Variables => VARIABLES,
            Question::ZoneOffsets => return zone_offsets_query(&seen.variables),
            Question::Settings => SETTINGS,
            Question::Account => "SHOW CREATE USER CURRENT_USER()",
            Question::PasswordAge => return password_expiry::age_query(seen),
            Question::RdsRetention => {
                let is_rds = seen.variable("basedir").contains("/rdsdbbin/")
                    || seen
                        .variable("log_bin_basename")
                        .ends_with("mysql-bin-changelog");
                return is_rds.then(|| {
                    format!("SELECT name, value FROM mysql.rds_configuration WHERE name = '{RDS_RETENTION}'")
                });
            }
            Question::Status => STATUS,
            Question::Persisted if can_persist => PERSISTED,
            Question::SetAtRuntime if can_persist && seen.semi_sync().is_some() => SET_AT_RUNTIME,
            Question::Misdated if can_persist && details.misdated && details.follows_upgrade => {
                return Some([MISDATED, OR_SET_BY_KINGBUS].concat());
            }
            Question::Misdated if can_persist && details.misdated => MISDATED,
            Question::Channels => return Some(format!("SHOW {} STATUS", seen.dialect().replica())),
            Question::Gtids => "SELECT @@GLOBAL.gtid_executed, @@GLOBAL.gtid_purged",
            Question::Tables => {
                return Some(format!("{} LIMIT {OBJECTS_MAX}", details.tables?.query()));
            }
            Question::AllEvents => {
                return details
                    .events
                    .then(|| format!("{ALL_EVENTS} LIMIT {}", EVENTS_MAX + 1));
            }
            Question::Grants => "SHOW GRANTS",
            Question::Events => EVENTS,
            Question::EnabledEvents if seen.is_on("event_scheduler") => ENABLED_EVENTS,
            // Unlike the group's tables in the Performance Schema, this needs no privilege.
            Question::Membership if seen.group.is_some() => {
                "SELECT group_replication_get_write_concurrency()"
            }
            Question::Sessions if details.sessions && seen.has(Privilege::Process) => {
                return Some(format!("{SESSIONS} LIMIT {SESSIONS_MAX}"));
            }
            // It needs the binlog's lock, which a rotation holds while it waits for stuck commits.
            Question::LockBinlogStatus | Question::BinlogFilters | Question::UnlockBinlogStatus
                if details.sessions && seen.waiting_commits() > 0
                    || seen.binlog_reader.is_some() =>
            {
                return None;
            }
            Question::LockBinlogStatus => {
                return Some(format!(
                    "SELECT GET_LOCK('{BINLOG_LOCK}', 0), IS_USED_LOCK('{BINLOG_LOCK}')"
                ));
            }
            Question::UnlockBinlogStatus => {
                return Some(format!("DO RELEASE_LOCK('{BINLOG_LOCK}')"));
            }
            Question::BinlogFilters => seen.release().show_binlog_status(),
            Question::OpenWrites if details.transactions && seen.has(Privilege::Process) => {
                "SHOW ENGINE INNODB STATUS"
            }
            Question::BackupLock if details.backup_lock && can_check_backup_lock(seen) => {
                "STOP REPLICA FOR CHANNEL 'kingbus_lock_check'"
            }
            Question::XaStart if details.commit_lock => "XA START 'kingbus_lock_check'",
            Question::XaEnd if details.commit_lock => "XA END 'kingbus_lock_check'",
            Question::XaRollback if details.commit_lock => "XA ROLLBACK 'kingbus_lock_check'",
            Question::OpenWrites
            | Question::BackupLock
            | Question::XaStart
            | Question::XaEnd
            | Question::XaRollback
            | Question::Persisted
            | Question::SetAtRuntime
            | Question::Misdated
            | Question::MariadbBoot
            | Question::EnabledEvents
            | Question::Membership
            | Question::Sessions => {
                return None;
            }
        };
        Some(sql.to_owned())
    }

    /// Adds a reply to the observation. An error here makes the whole observation unusable.
    pub fn record(self, seen: &mut Observation, reply: Reply) -> Result<(), QuestionError> {
        match reply {
            Reply::Error { code, message } => self.refused(seen, code, &message),
            Reply::Rows { rows, .. } if self == Question::Admission && rows == [["0"]] => {
                Err(QuestionError::Hanging)
            }
            Reply::Done => self.parse(seen, &[], &[]).ok_or_else(|| self.malformed()),
            Reply::Rows { columns, rows } => self
                .parse(seen, &columns, &rows)
                .ok_or_else(|| self.malformed()),
        }
    }

    fn malformed(self) -> QuestionError {
        QuestionError::Malformed { question: self }
    }

    fn refused(
        self,
        seen: &mut Observation,
        code: u16,
        message: &str,
    ) -> Result<(), QuestionError> {
        let error = QuestionError::Refused {
            code,
            message: printable(message),
        };
        match (self, &mut seen.group) {
            (Question::Membership, Some(group)) if code == MEMBER_IS_OFFLINE => {
                group.is_online = Some(false)
            }
            (Question::Identity, _) if code == UNKNOWN_VARIABLE => {}
            (
                Question::RdsRetention
                | Question::ZoneOffsets
                | Question::Account
                | Question::PasswordAge,
                _,
            ) => {}
            // A server without user-level locks can still be observed.
            (
                Question::Admission | Question::LockBinlogStatus | Question::UnlockBinlogStatus,
                _,
            ) => {}
            (Question::BackupLock, _) if code == NO_SUCH_CHANNEL => {}
            (Question::BackupLock, _) if code == LOCKED_FOR_BACKUP => {
                seen.lock = Some(Lock::Backup)
            }
            (Question::XaRollback, _) if code == LOCK_WAIT_TIMEOUT => {
                seen.lock = Some(Lock::Commits)
            }
            // The check of the privileges reports these.
            (Question::Channels | Question::BinlogFilters, _) if DENIED.contains(&code) => {}
            (Question::Persisted, _) if !DENIED.contains(&code) => return Err(error),
            _ => match self.optional_subject() {
                Some(subject) => drop(seen.unchecked.entry(subject).or_insert(error.to_string())),
                None => return Err(error),
            },
        }
        Ok(())
    }

    /// Returns what stays unknown if this query fails, unless the observation is useless without it.
    fn optional_subject(self) -> Option<Subject> {
        Some(match self {
            Question::Persisted | Question::Misdated => Subject::PersistedVariables,
            Question::Events | Question::EnabledEvents | Question::AllEvents => Subject::Events,
            Question::Tables => Subject::Tables,
            Question::Membership => Subject::Membership,
            Question::Sessions | Question::OpenWrites => Subject::Transactions,
            Question::BackupLock | Question::XaStart | Question::XaEnd | Question::XaRollback => {
                Subject::Locks
            }
            _ => return None,
        })
    }

    fn parse(self, seen: &mut Observation, columns: &[String], rows: &[Vec<String>]) -> Option<()> {
        let firsts = || rows.iter().filter_map(|row| row.first());
        match self {
            Question::Session
            | Question::Admission
            | Question::UnlockBinlogStatus
            | Question::FixClock
            | Question::ResetClock
            | Question::BackupLock
            | Question::XaStart
            | Question::XaEnd
            | Question::XaRollback => {}
            Question::OpenWrites => {
                seen.open_writes = open_writes(rows.first()?.last()?);
                if seen.open_writes.is_none() {
                    let error = "SHOW ENGINE INNODB STATUS is truncated".to_owned();
                    seen.unchecked.insert(Subject::Transactions, error);
                }
            }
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
            Question::Settings | Question::RdsRetention | Question::ZoneOffsets => {
                seen.variables.extend(pairs(rows)?)
            }
            Question::Status => {
                seen.status = pairs(rows)?;
                seen.boot = seen.status.get("uptime")?.parse::<i128>().ok()? as i64;
            }
            Question::Account => seen.login = firsts().next().map(|row| login(row, seen)),
            Question::PasswordAge => {
                seen.login.as_mut()?.age_days = firsts().next().and_then(|days| days.parse().ok())
            }
            Question::MariadbBoot => seen.boot = firsts().next()?.parse().ok()?,
            Question::Persisted => {
                // The server keeps and ignores the variables of the other semi-sync plugin.
                let is_used = |name: &String| seen.dialect().spelled(&modern(name)) == *name;
                let used = rows.iter().filter(|row| row.first().is_some_and(is_used));
                seen.persisted = Some(pairs(&used.cloned().collect::<Vec<_>>())?);
            }
            Question::Misdated => seen.misdated = Some(firsts().map(|name| modern(name)).collect()),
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
            Question::Tables => {
                seen.objects = rows.iter().map(|row| object_name(row)).collect();
                if rows.len() >= OBJECTS_MAX {
                    let error = format!(
                        "a list of them has {OBJECTS_MAX} or more, so only databases are compared"
                    );
                    seen.unchecked.insert(Subject::Tables, error);
                }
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
            Question::EnabledEvents => {
                seen.enabled_events = firsts().map(|name| printable(name)).collect()
            }
            Question::AllEvents => seen.events = Some(Events::parse(rows)?),
            Question::Membership => seen.group.as_mut()?.is_online = Some(true),
            Question::Sessions => {
                seen.sessions = Some(rows.iter().map(|row| session(row)).collect::<Option<_>>()?)
            }
            Question::LockBinlogStatus => {
                let [is_taken, holder] = rows.first()?.as_slice() else {
                    return None;
                };
                seen.binlog_reader = holder.parse().ok().filter(|_| is_taken != "1");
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

fn identity(variable: &str) -> String {
    format!(
        "SELECT VERSION(), @@GLOBAL.{variable}, CURRENT_USER(), \
         COALESCE(IS_USED_LOCK('{RESCUE_LOCK}'), IS_USED_LOCK('{LOCK}'))"
    )
}

/// The lock matters only to a running applier, which cannot be stopped under it.
fn can_check_backup_lock(seen: &Observation) -> bool {
    seen.release().has_replica_keywords()
        && seen.has(Privilege::ReplicationSlaveAdmin)
        && seen.channels.iter().flatten().any(|one| one.applier)
}
