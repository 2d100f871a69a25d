//! Models the hosts of a MySQL primary and its failover candidates.

use std::fmt;
use std::ops::{Index, IndexMut};

use kingbus_source::Reply;

use super::server::{Server, SessionId, Version};
use crate::schedule::syntax;

/// The interval at which the servers and their clients continue what has had to wait.
pub const TICK_MS: u64 = 25;

/// The accounts. Their passwords are empty until a fault changes one.
pub const KINGBUS: &str = "kingbus";
pub const APPLICATION: &str = "app";
pub const ROOT: &str = "root";

pub const FOREIGN_CHANNEL: &str = "reports";

/// The primary of another replica set, which is not part of the fleet.
pub const UNRELATED_HOST: &str = "other-shard";

/// A server's zero-based index, which is also that of its source history. It prints as its host name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServerId(pub usize);

#[derive(Default)]
pub struct Fleet {
    pub hosts: Vec<Host>,
    /// The server that was last made writable.
    pub primary: ServerId,
    /// The server that the latest failover probe concerned.
    pub involved: ServerId,
}

pub struct Host {
    pub mysql: Server,
    pub quirks: Vec<Quirk>,
    /// One for each active fault.
    pub outages: Vec<Outage>,
    pub restarts: u64,
    /// Whether a `fence` hook or the operator has made it start read-only.
    pub was_power_cycled: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    Killed,
    /// The server is frozen, or its host is gone.
    Silent,
    CutFromMachine(usize),
    CutFromReplicas,
    /// kingbus's dump stays connected, and delivers nothing.
    StalledDump,
    Revoked,
    ChangedPassword,
}

/// How a server differs from a MySQL 8.4 that starts read-only and replicates from kingbus.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quirk {
    Version(Version),
    StartsWritable,
    PersistsReadOnly,
    /// MySQL 8.0 with the semi-sync plugin of 5.7.
    OldPlugin,
    /// kingbus has the required privileges, but not the recommended ones.
    MinimalGrants,
    /// It replicates from the first source.
    Direct,
    /// It also acknowledges the commits of that source.
    Acknowledges,
    /// It also verifies the certificate of that source.
    VerifiesSource,
    ForeignChannel,
    Stopped,
    NoChannel,
    Slow,
    /// Source-side semi-sync is enabled, which blocks its applier.
    SemiSyncEnabled,
    TwoAcknowledgements,
    /// It has persisted a variable of the other semi-sync plugin.
    StalePlugin,
    Filtered,
    Delayed,
    Unprivileged,
    NoPlugin,
    RefusesDumps,
    /// It has the first source's `server_id`.
    SameServerId,
    /// Its commits wait forever, until an operator sets `ack_timeout_ms` at the time of the fault.
    ShortensTimeout,
    /// Its applier hangs without an error. This and the next two start at the time of their fault.
    Hanging,
    ReadLocked,
    BackupLocked,
}

syntax! {
    Quirk, "quirk";
    "5.7" [] => Version(Version::V5_7),
    "8.0" [] => Version(Version::V8_0),
    "8.4" [] => Version(Version::V8_4),
    "9.7" [] => Version(Version::V9_7),
    // Flavors do not mix, so only `mariadb_domains` selects it.
    "11.8" [] => Version(Version::MariaDb),
    "starts-writable" [] => StartsWritable,
    "persists-read-only" [] => PersistsReadOnly,
    "old-plugin" [] => OldPlugin,
    "minimal-grants" [] => MinimalGrants,
    "direct" [] => Direct,
    "acknowledges" [] => Acknowledges,
    "verifies-source" [] => VerifiesSource,
    "foreign-channel" [] => ForeignChannel,
    "stopped" [] => Stopped,
    "no-channel" [] => NoChannel,
    "slow" [] => Slow,
    "semi-sync-enabled" [] => SemiSyncEnabled,
    "two-acknowledgements" [] => TwoAcknowledgements,
    "stale-plugin" [] => StalePlugin,
    "filtered" [] => Filtered,
    "delayed" [] => Delayed,
    "unprivileged" [] => Unprivileged,
    "no-plugin" [] => NoPlugin,
    "refuses-dumps" [] => RefusesDumps,
    "same-server-id" [] => SameServerId,
    "shortens-timeout" [] => ShortensTimeout,
    "hanging" [] => Hanging,
    "read-locked" [] => ReadLocked,
    "backup-locked" [] => BackupLocked,
}

impl ServerId {
    pub const FIRST: ServerId = ServerId(0);

    /// Returns the server with this host name or address.
    pub fn at(address: &str) -> ServerId {
        let digit = address
            .strip_prefix("db")
            .and_then(|rest| rest.bytes().next());
        ServerId(usize::from(digit.expect("it is a model server") - b'1'))
    }
}

impl fmt::Display for ServerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "db{}", self.0 + 1)
    }
}

impl Fleet {
    pub fn ids(&self) -> impl Iterator<Item = ServerId> + use<> {
        (0..self.hosts.len()).map(ServerId)
    }
}

impl Index<ServerId> for Fleet {
    type Output = Host;

    fn index(&self, server: ServerId) -> &Host {
        &self.hosts[server.0]
    }
}

impl IndexMut<ServerId> for Fleet {
    fn index_mut(&mut self, server: ServerId) -> &mut Host {
        &mut self.hosts[server.0]
    }
}

impl Host {
    pub fn has(&self, quirk: Quirk) -> bool {
        self.quirks.contains(&quirk)
    }

    pub fn suffers(&self, outage: Outage) -> bool {
        self.outages.contains(&outage)
    }

    pub fn is_running(&self) -> bool {
        self.mysql.is_up() && !self.suffers(Outage::Silent)
    }

    /// Whether it reacts to a machine's packets, if only by refusing a connection.
    pub fn answers(&self, machine: usize) -> bool {
        !self.suffers(Outage::Silent) && !self.suffers(Outage::CutFromMachine(machine))
    }

    pub fn can_persist(&self) -> bool {
        self.mysql.options.version > Version::V5_7
    }

    /// Whether it is read-only or down, and if it can persist that, stays so after a restart.
    pub fn is_fenced(&self) -> bool {
        let is_volatile = !self.can_persist() && self.mysql.is_on("read_only");
        !self.mysql.is_writable() && (self.mysql.starts_read_only() || is_volatile)
    }

    pub fn is_privileged(&self) -> bool {
        !self.has(Quirk::Unprivileged) && !self.suffers(Outage::Revoked)
    }

    /// Whether its setup lets it become the source without an operator.
    pub fn is_promotable(&self) -> bool {
        use Quirk::*;
        let misconfigured = [Filtered, Delayed, NoPlugin, RefusesDumps, SameServerId];
        let mut blockers = misconfigured
            .iter()
            .chain(&[Hanging, ReadLocked, BackupLocked]);
        self.is_privileged() && !blockers.any(|quirk| self.has(*quirk))
    }

    /// Sets the password and the privileges of kingbus's account from the quirks and outages.
    pub fn update_account(&mut self) {
        let needs_super = self.mysql.options.version == Version::V5_7;
        let mut privileges = vec!["REPLICATION SLAVE", "REPLICATION CLIENT"];
        if self.is_privileged() && !needs_super {
            privileges.extend(["RELOAD", "REPLICATION_SLAVE_ADMIN"]);
            privileges.extend(["SYSTEM_VARIABLES_ADMIN", "GROUP_REPLICATION_ADMIN"]);
        } else if self.is_privileged() {
            privileges.extend(["RELOAD", "SUPER"]);
        }
        if !self.has(Quirk::MinimalGrants) && !self.suffers(Outage::Revoked) {
            privileges.extend(["PROCESS", "EVENT", "REFERENCES"]);
            privileges.extend((!needs_super).then_some("CONNECTION_ADMIN"));
        }
        let is_changed = self.suffers(Outage::ChangedPassword);
        let account = self.mysql.accounts.get_mut(KINGBUS).expect("it exists");
        account.privileges = privileges.into_iter().map(str::to_owned).collect();
        account.password = if is_changed { "changed" } else { "" }.to_owned();
    }

    pub fn log_in(&mut self, user: &str) -> Option<SessionId> {
        if !self.is_running() || self.mysql.blocks_logins() {
            return None;
        }
        self.mysql.connect(user, "").ok()
    }

    /// Executes one of the simulator's own statements.
    pub fn execute(&mut self, session: SessionId, sql: &str) -> Option<Reply> {
        self.mysql.execute(session, sql).expect("it is modelled")
    }

    /// Executes a statement as root, without waiting for its result.
    pub fn administer(&mut self, sql: &str) {
        if let Some(session) = self.log_in(ROOT) {
            self.execute(session, sql);
            self.mysql.disconnect(session);
        }
    }
}
