//! Defines what is known about a server after one visit.
//!
//! Names of variables and columns are in lower case and in the terms of MySQL 8.4 on every version:
//! `source` for `master`, and `replica` for `slave`.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_base::injected::{Bug, injected};
use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::{Gtid, GtidSet, Uuid};
use kingbus_log::state::intents::{ChannelGoal, Persisted, SemiSyncSettings};
use kingbus_log::state::verification::ChannelCa;
use kingbus_source::Release;
use serde::{Deserialize, Serialize};

use crate::action::Dialect;
use crate::events::Events;

/// A semi-sync timeout from this value on outlasts any failover.
pub const FOREVER_MS: u64 = 3_600_000;

pub const ENABLED: &str = "rpl_semi_sync_source_enabled";
pub const TIMEOUT: &str = "rpl_semi_sync_source_timeout";
pub const WAIT_POINT: &str = "rpl_semi_sync_source_wait_point";
pub const WAIT_NO_REPLICA: &str = "rpl_semi_sync_source_wait_no_replica";
pub(crate) const WAIT_COUNT: &str = "rpl_semi_sync_source_wait_for_replica_count";
pub const REPLICA_ENABLED: &str = "rpl_semi_sync_replica_enabled";

/// The temporary channel of `kingbus replicas catch-up`.
pub const CATCH_UP_CHANNEL: &str = "kingbus_catch_up";

/// The state of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observation {
    pub version: String,
    pub uuid: Uuid,
    /// `CURRENT_USER()`.
    pub account: String,
    /// How that account logs in, if the settings were requested.
    pub login: Option<Login>,
    /// What is wrong with its certificate, although a cached login has succeeded. The shell sets it.
    pub certificate_risk: Option<String>,
    /// Changes whenever the server restarts.
    pub boot: i64,
    /// A session of kingbus that may still change the server.
    pub lock_holder: Option<u64>,
    /// Global variables.
    pub variables: BTreeMap<String, String>,
    /// Global status variables.
    pub status: BTreeMap<String, String>,
    /// The contents of `mysqld-auto.cnf`, or `None` if the server cannot persist variables.
    pub persisted: Option<BTreeMap<String, String>>,
    /// Variables whose current value does not come from an option file or the command line.
    pub set_at_runtime: BTreeSet<String>,
    /// Variables that may have been persisted with the fixed clock, if they were requested.
    pub misdated: Option<BTreeSet<String>>,
    /// Whether the semi-sync plugin names its variables with `master` and `slave`.
    pub has_old_semi_sync: bool,
    /// Read after `variables`, so it is final if the server is read-only and does not replicate.
    pub executed: GtidSet,
    pub purged: GtidSet,
    /// MariaDB's `gtid_slave_pos`.
    pub replicated: GtidSet,
    /// MariaDB's `gtid_binlog_state`: the last logged GTID of each server in each domain.
    pub binlog_state: GtidSet,
    /// `None` if the account may not see them.
    pub channels: Option<Vec<Channel>>,
    /// `binlog-do-db` and `binlog-ignore-db`, if they were read.
    pub binlog_filters: Option<String>,
    /// Another session of kingbus that is still trying to read them.
    pub binlog_reader: Option<u64>,
    /// The account's global privileges.
    pub privileges: BTreeSet<String>,
    /// Some of the events that are disabled because they were replicated.
    pub disabled_events: Vec<String>,
    /// Some of the events that MariaDB's scheduler runs.
    pub enabled_events: Vec<String>,
    /// All scheduled events, if they were requested. It has one more than the limit if some are left out.
    pub events: Option<Events>,
    pub group: Option<Group>,
    /// The client sessions, oldest work first, if they were requested and the account may see them.
    pub sessions: Option<Vec<ClientSession>>,
    /// `None` unless they were requested and could be counted.
    pub open_writes: Option<OpenWrites>,
    /// A lock that another session was found to hold.
    pub lock: Option<Lock>,
    /// The databases and tables that the account can see, if they were requested. If `unchecked` has
    /// [`Subject::Tables`], only the first ones.
    pub objects: Option<BTreeSet<ObjectName>>,
    /// What could not be read, each with the error.
    pub unchecked: BTreeMap<Subject, String>,
}

/// What can end an account's logins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// Whether it uses `mysql_native_password`, which MySQL 8.4 disables.
    pub is_native: bool,
    /// After how many days its password expires, or 0.
    pub lifetime_days: u32,
    /// How many days ago it was set, if it expires and the account may read that.
    pub age_days: Option<u32>,
}

/// The name of a database or a table, in lower case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObjectName {
    pub database: String,
    pub table: Option<String>,
}

/// The InnoDB transactions that have written and not ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenWrites {
    pub prepared: u64,
    /// The age of the oldest prepared one.
    pub prepared_s: u64,
    pub unprepared: u64,
}

/// A lock on a whole server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lock {
    /// `LOCK INSTANCE FOR BACKUP`. Rows can be written, but replication cannot be stopped.
    Backup,
    /// `FLUSH TABLES WITH READ LOCK`, or the last stage of a MariaDB backup. Nothing can commit.
    Commits,
}

/// A part of an observation that may be missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Subject {
    PersistedVariables,
    Events,
    Membership,
    Transactions,
    Locks,
    Tables,
}

impl Subject {
    pub fn as_str(self) -> &'static str {
        match self {
            Subject::PersistedVariables => "persisted variables",
            Subject::Events => "scheduled events",
            Subject::Membership => "group membership",
            Subject::Transactions => "open transactions",
            Subject::Locks => "locks",
            Subject::Tables => "tables",
        }
    }
}

/// A replication channel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Channel {
    pub name: String,
    pub host: String,
    pub port: u16,
    pub user: String,
    /// `None` until it has connected to that host.
    pub source_uuid: Option<Uuid>,
    /// Whether the receiver thread runs. It may still be connecting.
    pub receiver: bool,
    pub is_connected: bool,
    /// Whether its last login was refused.
    pub is_denied: bool,
    pub applier: bool,
    pub receiver_error: Option<String>,
    pub applier_error: Option<String>,
    pub delay_s: u64,
    /// The number of events that MariaDB is about to skip. MySQL cannot do that with GTIDs.
    pub skip_counter: u64,
    /// The replication filters, or an empty string.
    pub filters: String,
    /// Whether it verifies its source's certificate, and whether it presents one of its own.
    pub verifies_source: bool,
    pub has_certificate: bool,
    /// Whether it names a CA. MariaDB can verify a certificate without one.
    pub has_ca: bool,
    /// The options with which it verifies its source.
    pub ca: Option<ChannelCa>,
    /// The transactions in its relay log.
    pub retrieved: GtidSet,
    /// Whether it finds its position by GTID. Otherwise MariaDB does not report `retrieved`.
    pub auto_position: bool,
    /// Whether its relay log has events that are not applied, if only part of a transaction.
    pub has_unapplied_events: bool,
    /// The file and the offset in its source's binlog up to which it has applied everything.
    pub applied: Option<(String, u64)>,
    /// Whether it has the retry options that kingbus sets, as far as the server shows them.
    pub has_our_options: bool,
}

/// A server's place in a replication group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    pub name: String,
    /// Whether the server is online in a group that has a quorum. `None` if that is unknown.
    pub is_online: Option<bool>,
}

/// A client session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientSession {
    pub id: u64,
    /// `user@host`.
    pub client: String,
    /// Whether its connection is closed, so that its client can no longer be told of a commit.
    pub is_killed: bool,
    /// Whether it is running anything but a read.
    pub may_be_committing: bool,
    /// The age of its write transaction or write statement, if it has one.
    pub writing_s: Option<u64>,
    /// Its current statement, without literals.
    pub statement: String,
}

impl Observation {
    pub fn release(&self) -> Release {
        Release::of(&self.version)
    }

    pub fn is_mariadb(&self) -> bool {
        Flavor::of(&self.version).is_mariadb()
    }

    /// Translates MariaDB's GTID positions into sets that can be compared with the stored one.
    pub fn resolve(&mut self, stored: &GtidSet) {
        if self.is_mariadb() {
            self.binlog_state = self.executed.clone();
            self.executed = stored.executed_by_replica(&self.executed, &self.replicated);
            self.purged = stored.through(&self.purged);
            for channel in self.channels.iter_mut().flatten() {
                channel.retrieved = match stored.contains_set(&channel.retrieved) {
                    true => stored.through(&channel.retrieved),
                    false => self.executed.through(&channel.retrieved),
                };
            }
        }
    }

    /// Whether it has executed a transaction, even one that MariaDB's position has passed.
    pub fn has_gtid(&self, gtid: Gtid) -> bool {
        let mut logged = self.binlog_state.ranges();
        self.executed.contains(&gtid)
            || logged.any(|(tsid, _, last)| tsid == gtid.tsid && last >= gtid.gno)
    }

    pub fn dialect(&self) -> Dialect {
        Dialect {
            release: self.release(),
            can_persist: self.persisted.is_some(),
            has_super_read_only: self.variables.contains_key("super_read_only"),
            has_old_semi_sync: self.has_old_semi_sync,
            has_modern_tls: ["TLSv1.2", "TLSv1.3"]
                .iter()
                .any(|v| self.variable("tls_version").contains(v)),
        }
    }

    /// Returns a global variable, or an empty string if the server does not have it.
    pub fn variable(&self, name: &str) -> &str {
        self.variables.get(name).map_or("", String::as_str)
    }

    pub fn is_on(&self, name: &str) -> bool {
        self.variable(name) == "ON"
    }

    pub fn is_writable(&self) -> bool {
        // MariaDB 12 also has the stricter levels NO_LOCK and NO_LOCK_NO_ADMIN.
        matches!(self.variable("read_only"), "OFF" | "")
    }

    /// Whether nobody can write, not even after a restart if the server can persist variables.
    pub fn is_fenced(&self) -> bool {
        !self.is_writable()
            && self.variable("super_read_only") != "OFF"
            && self
                .persisted_read_only()
                .is_none_or(|is| is == Persisted::both(true))
    }

    /// Returns `None` if the server cannot persist variables.
    pub fn persisted_read_only(&self) -> Option<Persisted> {
        let persisted = self
            .persisted
            .as_ref()
            .filter(|_| !injected(Bug::RoleNotPersisted))?;
        let value = |name| persisted.get(name).map(|value| value == "ON");
        Some(Persisted {
            read_only: value("read_only"),
            super_read_only: value("super_read_only"),
        })
    }

    /// Whether it can have more than one channel. MySQL 5.7 cannot by default.
    pub fn allows_channels(&self) -> bool {
        let repositories = ["source_info_repository", "relay_log_info_repository"];
        repositories
            .iter()
            .all(|name| self.variable(name) != "FILE")
    }

    pub fn has_semi_sync_plugin(&self) -> bool {
        self.variables.contains_key(ENABLED)
    }

    /// Returns the source-side semi-sync settings, if semi-sync is enabled.
    pub fn semi_sync(&self) -> Option<SemiSyncSettings> {
        self.is_on(ENABLED).then(|| SemiSyncSettings {
            timeout_ms: self.variable(TIMEOUT).parse().unwrap_or(0),
            after_commit: self.variable(WAIT_POINT) != "AFTER_SYNC",
            waits_without_replica: self.is_on(WAIT_NO_REPLICA),
        })
    }

    /// Whether the server shows where a variable was set. MySQL 5.7 does not.
    pub fn shows_origins(&self) -> bool {
        self.persisted.is_some() || self.is_mariadb()
    }

    /// Whether a restart is known to keep the semi-sync settings.
    pub fn semi_sync_survives_restart(&self) -> bool {
        let survives = |name: &str| match self.persisted.as_ref().and_then(|all| all.get(name)) {
            Some(value) => value == self.variable(name),
            None => !self.set_at_runtime.contains(name),
        };
        self.shows_origins()
            && [ENABLED, TIMEOUT, WAIT_NO_REPLICA]
                .into_iter()
                .all(survives)
    }

    /// Whether a commit waits for an acknowledgement even if no replica is connected.
    pub fn blocks_without_replica(&self) -> bool {
        let is_active = self
            .status
            .get("rpl_semi_sync_source_status")
            .is_some_and(|is| is == "ON");
        is_active
            && self
                .semi_sync()
                .is_some_and(|semi_sync| semi_sync.waits_without_replica)
    }

    /// Whether source-side semi-sync makes an applier wait for acknowledgements that nobody sends.
    pub fn blocks_applier(&self) -> bool {
        self.blocks_without_replica() && self.semi_sync_clients() == 0 && !self.is_writable()
    }

    pub fn semi_sync_clients(&self) -> u64 {
        self.counter("rpl_semi_sync_source_clients")
    }

    /// Whether the semi-sync replicas other than kingbus are enough for a commit.
    pub fn has_standby(&self, kingbus_acknowledges: bool) -> bool {
        let others = self
            .semi_sync_clients()
            .saturating_sub(kingbus_acknowledges.into());
        self.semi_sync().is_some() && others >= self.acknowledgements()
    }

    /// Returns the number of commits that are waiting for an acknowledgement.
    pub fn waiting_commits(&self) -> u64 {
        self.counter("rpl_semi_sync_source_wait_sessions")
    }

    /// Returns the number of acknowledgements that a commit needs.
    pub fn acknowledgements(&self) -> u64 {
        self.variable(WAIT_COUNT).parse().unwrap_or(1)
    }

    /// Whether a client has used XA since the server started. The check for locks starts and rolls back one
    /// XA transaction each time.
    pub fn uses_xa(&self) -> bool {
        self.counter("com_xa_prepare") > 0
            || self.counter("com_xa_start") != self.counter("com_xa_rollback")
    }

    /// Whether an XA transaction could commit in spite of `super_read_only`, which stops neither `XA PREPARE`
    /// nor `XA COMMIT`. The server does not show which unprepared transactions are XA.
    pub fn may_commit_xa(&self) -> bool {
        match self.open_writes {
            Some(open) => open.prepared > 0 || open.unprepared > 0 && self.uses_xa(),
            None => self.uses_xa(),
        }
    }

    pub fn server_id(&self) -> Option<u32> {
        self.variable("server_id").parse().ok()
    }

    fn counter(&self, name: &str) -> u64 {
        self.status
            .get(name)
            .and_then(|value| value.parse().ok())
            .unwrap_or(0)
    }

    /// Explains why the server could acknowledge a write that kingbus has not acknowledged. `kingbus`
    /// is the number of its semi-sync clients that are kingbus.
    pub fn semi_sync_gap_now(&self, kingbus: u64) -> Option<&'static str> {
        let Some(semi_sync) = self.semi_sync() else {
            return Some("replication is asynchronous");
        };
        if self.is_mariadb() {
            Some("KILL QUERY makes a waiting commit succeed")
        } else if semi_sync.timeout_ms < FOREVER_MS {
            Some("the semi-sync timeout is shorter than one hour")
        } else if !self.blocks_without_replica() {
            Some("commits do not wait while no semi-sync replica is connected")
        } else if self.semi_sync_clients() > kingbus {
            Some("another semi-sync replica can acknowledge commits")
        } else {
            None
        }
    }

    /// The same, also after a restart.
    pub fn semi_sync_gap(&self, kingbus: u64) -> Option<&'static str> {
        if let Some(gap) = self.semi_sync_gap_now(kingbus) {
            Some(gap)
        } else if !self.shows_origins() {
            Some("this server cannot show whether semi-sync survives a restart")
        } else if !self.semi_sync_survives_restart() {
            Some("the semi-sync settings are neither persisted nor in an option file")
        } else {
            None
        }
    }

    /// Returns the oldest write that has been running for at least `seconds`.
    pub fn long_write(&self, seconds: u64) -> Option<&ClientSession> {
        let sessions = self.sessions.iter().flatten();
        sessions
            .filter(|one| one.writing_s >= Some(seconds))
            .max_by_key(|one| one.writing_s)
    }
}

impl Channel {
    pub fn is_running(&self) -> bool {
        self.receiver || self.applier
    }

    /// Returns the error that keeps a thread from working.
    pub fn error(&self) -> Option<&String> {
        let applier = self.applier_error.as_ref().filter(|_| !self.applier);
        applier.or(self.receiver_error.as_ref().filter(|_| !self.is_connected))
    }

    pub fn state(&self) -> ChannelGoal {
        ChannelGoal::Threads {
            receiver: self.receiver,
            applier: self.applier,
        }
    }
}

impl std::fmt::Display for ObjectName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.table {
            Some(table) => write!(f, "{}.{table}", self.database),
            None => f.write_str(&self.database),
        }
    }
}

impl std::fmt::Display for ClientSession {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (id, client, seconds) = (self.id, &self.client, self.writing_s.unwrap_or(0));
        write!(
            f,
            "session {id} ({client}) has been in a write transaction for {seconds} s"
        )?;
        match self.statement.as_str() {
            "" => f.write_str(" and is idle"),
            statement => write!(f, " and is running `{statement}`"),
        }
    }
}
