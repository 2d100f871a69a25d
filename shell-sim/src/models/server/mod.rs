//! Models a MySQL or MariaDB server that executes the SQL of the failover reconciler and of the commands.
//!
//! A statement either has its reply at once, or waits for a lock, a commit or an election. Time passes
//! only in [`Server::advance`], and [`Server::reply`] returns the replies that were delayed. The model
//! has no network: its owner moves transactions into a [`Channel`] and acknowledges the binlog.

mod administration;
mod backups;
mod channels;
mod commits;
mod data;
mod events;
mod gtid_mode;
mod lockouts;
mod mariadb;
mod plugins;
mod queries;
mod sessions;
mod statements;
#[cfg(test)]
mod tests;
mod variables;
mod xa;

use std::collections::{BTreeMap, BTreeSet};

use kingbus_binlog::gtid::{Gtid, GtidSet, Uuid};
use kingbus_mysql::EventStatus;
use kingbus_source::Reply;

pub use self::channels::Channel;
use self::data::Data;
pub use self::data::LOAD;
pub use self::gtid_mode::ANONYMOUS;
pub use self::lockouts::GRANT;
pub use self::mariadb::privilege_names;
use self::plugins::CloneStatus;
use self::sessions::Session;
pub use self::sessions::{SessionId, Slots};
pub use self::statements::UnknownStatement;
use self::variables::Variables;
use self::xa::Xa;

/// The Unix time at which the model's clock reads 0.
const FIRST_SECOND: u64 = 1_700_000_000;

/// A release series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// MariaDB 11.8. It sorts first, because it has none of the additions of MySQL 8.
    MariaDb,
    V5_7,
    V8_0,
    V8_4,
    V9_7,
}

impl Version {
    /// All series of MySQL.
    pub const ALL: [Version; 4] = [Version::V5_7, Version::V8_0, Version::V8_4, Version::V9_7];

    /// Returns the variable that stops the most writes.
    pub fn fence_variable(self) -> &'static str {
        if self == Version::MariaDb {
            "read_only"
        } else {
            "super_read_only"
        }
    }

    /// `VERSION()`.
    pub fn text(self) -> &'static str {
        match self {
            Version::MariaDb => "11.8.9-MariaDB-log",
            Version::V5_7 => "5.7.44-log",
            Version::V8_0 => "8.0.33",
            Version::V8_4 => "8.4.2",
            Version::V9_7 => "9.7.4",
        }
    }
}

/// What a server reads at startup.
#[derive(Clone, Debug)]
pub struct Options {
    pub version: Version,
    /// `server_id`. The server's UUID repeats this byte.
    pub id: u8,
    /// The number of MariaDB's replication domains, over which the sessions are spread.
    pub domains: u64,
    /// The global variables in the option file, under their names in MySQL 8.4.
    pub variables: Vec<(&'static str, String)>,
    /// Whether the source-side semi-sync plugin is loaded.
    pub has_semi_sync: bool,
    /// Whether that plugin names its variables with `master` and `slave`.
    pub has_old_semi_sync: bool,
    /// Whether the clone plugin is loaded.
    pub has_clone: bool,
    /// `replicate-ignore-db`. If it is set, the applier drops the rows of every transaction.
    pub replicate_ignore_db: String,
    /// Whether `mysqld-auto.cnf` still disables a semi-sync plugin with the other names.
    pub has_stale_semi_sync: bool,
    /// `skip-replica-start`.
    pub skips_replica_start: bool,
}

impl Options {
    /// Returns the options of a writable server with GTIDs, whose semi-sync plugin is disabled.
    pub fn new(version: Version, id: u8) -> Options {
        Options {
            version,
            id,
            domains: 1,
            variables: Vec::new(),
            has_semi_sync: true,
            has_old_semi_sync: version <= Version::V5_7,
            has_clone: false,
            replicate_ignore_db: String::new(),
            has_stale_semi_sync: false,
            skips_replica_start: false,
        }
    }
}

/// An account at host `%`.
#[derive(Clone, Debug)]
pub struct Account {
    pub password: String,
    /// Global privileges, as MySQL's `SHOW GRANTS` spells them.
    pub privileges: BTreeSet<String>,
    /// The consecutive logins with a wrong password, after enough of which a server can lock it.
    pub failed_logins: u32,
}

/// An item of the binlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    Transaction(Gtid),
    /// The next file begins.
    Rotation,
}

impl Entry {
    pub fn gtid(&self) -> Option<Gtid> {
        match self {
            Entry::Transaction(gtid) => Some(*gtid),
            Entry::Rotation => None,
        }
    }
}

/// A server's view of its single-primary replication group.
#[derive(Clone, Debug)]
pub struct Group {
    pub name: Uuid,
    pub is_online: bool,
    /// The member that a waiting `group_replication_set_as_primary()` names. The model's owner holds
    /// the election, and then clears this.
    pub election: Option<Uuid>,
}

/// Something that a statement has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A global variable has a new value.
    Variable(&'static str, String),
    /// A channel was started, stopped, changed or removed.
    Channel(String),
    EventEnabled(String),
    /// This was dated by a session whose clock is fixed.
    Misdated(&'static str),
}

/// A MySQL server.
#[derive(Debug)]
pub struct Server {
    /// Changes take effect at the next start.
    pub options: Options,
    pub accounts: BTreeMap<String, Account>,
    /// The connection slots that other clients have left.
    pub slots: Slots,
    /// One more session is reserved for an administrator.
    pub max_connections: usize,
    /// Whether writes to the binlog wait for free space. A restart frees some.
    pub is_disk_full: bool,
    pub channels: Vec<Channel>,
    pub group: Option<Group>,
    /// The scheduled events of the database `d`.
    pub events: BTreeMap<&'static str, EventStatus>,
    /// How long the applier takes for one transaction.
    pub apply_ms: u64,
    /// What statements have changed, with the user of each. The model's owner may drain it.
    pub changes: Vec<(String, Change)>,
    is_up: bool,
    now_ms: u64,
    started_s: u64,
    variables: Variables,
    xa: Xa,
    data: Data,
    clone: Option<CloneStatus>,
    sessions: BTreeMap<SessionId, Session>,
    last_session: u64,
    user_locks: BTreeMap<String, SessionId>,
    binlog: Vec<Entry>,
    /// The GTIDs in the binlog.
    logged: GtidSet,
    executed: GtidSet,
    /// `gtid_purged`, as the last load has set it.
    purged: GtidSet,
    /// The transactions up to MariaDB's `gtid_slave_pos`.
    replicated: GtidSet,
    /// The executed transactions whose rows a filter has dropped, or that are not loaded yet.
    filtered: GtidSet,
    /// `Rpl_semi_sync_source_status`.
    is_semi_sync_active: bool,
    /// The number of binlog entries that need no further acknowledgement.
    acknowledged: usize,
}

impl Server {
    /// Starts a server with an empty table `d.t`, and without accounts.
    pub fn new(options: Options) -> Server {
        let mut server = Server {
            variables: Variables::default(),
            xa: Xa::default(),
            data: Data::default(),
            clone: None,
            options,
            accounts: BTreeMap::new(),
            slots: Slots::Free,
            max_connections: usize::MAX,
            is_disk_full: false,
            channels: Vec::new(),
            group: None,
            events: BTreeMap::new(),
            apply_ms: 0,
            changes: Vec::new(),
            is_up: true,
            now_ms: 0,
            started_s: FIRST_SECOND,
            sessions: BTreeMap::new(),
            last_session: 0,
            user_locks: BTreeMap::new(),
            binlog: Vec::new(),
            logged: GtidSet::new(),
            executed: GtidSet::new(),
            purged: GtidSet::new(),
            replicated: GtidSet::new(),
            filtered: GtidSet::new(),
            is_semi_sync_active: false,
            acknowledged: 0,
        };
        server.load_variables();
        server
    }

    /// Creates or replaces an account.
    pub fn create_account(&mut self, user: &str, password: &str, privileges: &[&str]) {
        let account = Account {
            password: password.to_owned(),
            failed_logins: 0,
            privileges: privileges.iter().map(|name| (*name).to_owned()).collect(),
        };
        self.accounts.insert(user.to_owned(), account);
    }

    /// Moves the clock to `now_ms`, and continues whatever was waiting.
    pub fn advance(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
        if self.is_up {
            self.expire_sessions();
            self.settle();
        }
    }

    /// Kills the process. The binlog and MySQL's relay logs are durable.
    pub fn kill(&mut self) {
        self.is_up = false;
        self.sessions.clear();
        self.user_locks.clear();
        self.xa.counters = [0; 3];
        self.channels.iter_mut().for_each(Channel::halt);
        if let Some(group) = &mut self.group {
            (group.is_online, group.election) = (false, None);
        }
    }

    /// Shuts down cleanly, and returns the sessions whose clients are told that their commit has succeeded.
    /// Semi-sync stops waiting if no replica is connected, before the connections are closed.
    pub fn shut_down(&mut self) -> Vec<SessionId> {
        let is_committing =
            |id: &SessionId| matches!(self.sessions[id].work, Some(commits::Work::Committing(_)));
        let mut acknowledged: Vec<_> = self
            .sessions
            .keys()
            .copied()
            .filter(is_committing)
            .collect();
        self.is_semi_sync_active &= self.semi_sync_clients() > 0;
        self.settle();
        acknowledged.retain(|id| self.reply(*id) == Some(Reply::Done));
        self.kill();
        acknowledged
    }

    /// Kills the process if it runs, and starts it. Crash recovery commits all that is in the binlog.
    pub fn restart(&mut self) {
        self.kill();
        (self.is_up, self.slots) = (true, Slots::Free);
        self.is_disk_full = false;
        self.started_s = (FIRST_SECOND + self.now_ms / 1_000).max(self.started_s + 1);
        self.executed.union(&self.logged);
        self.binlog.push(Entry::Rotation);
        self.load_variables();
        if self.is_mariadb() {
            for channel in &mut self.channels {
                channel.discard_relay_log();
                channel.source_uuid = None;
            }
        }
        if !self.options.skips_replica_start {
            self.channels
                .iter_mut()
                .for_each(|channel| channel.start(true, true));
        }
    }

    pub fn is_up(&self) -> bool {
        self.is_up
    }

    /// Whether it runs, and `read_only` is off.
    pub fn is_writable(&self) -> bool {
        self.is_up && !self.variables.is_read_only
    }

    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    pub fn uuid(&self) -> Uuid {
        if self.is_mariadb() {
            return Uuid::of_mariadb_server(self.options.id.into());
        }
        Uuid([self.options.id; 16])
    }

    pub fn binlog(&self) -> &[Entry] {
        &self.binlog
    }

    /// Returns the GTIDs in the binlog. Those of commits that wait for semi-sync may not be executed.
    pub fn logged(&self) -> &GtidSet {
        &self.logged
    }

    /// Returns the GTIDs in the binlog and the relay logs.
    pub fn received(&self) -> GtidSet {
        let mut received = self.logged.clone();
        for channel in &self.channels {
            received.union(&channel.retrieved);
        }
        received
    }

    /// `gtid_executed`.
    pub fn executed(&self) -> &GtidSet {
        &self.executed
    }

    /// Returns the executed transactions whose rows a filter has dropped, or that are not loaded yet.
    pub fn filtered(&self) -> &GtidSet {
        &self.filtered
    }
}

fn error(code: u16, message: impl Into<String>) -> Reply {
    let message = message.into();
    Reply::Error { code, message }
}

fn syntax_error() -> Reply {
    error(1064, "You have an error in your SQL syntax")
}

fn rows(columns: &[&str], rows: Vec<Vec<String>>) -> Reply {
    let columns = columns.iter().map(|name| (*name).to_owned()).collect();
    Reply::Rows { columns, rows }
}

fn value(text: impl Into<String>) -> Reply {
    rows(&["value"], vec![vec![text.into()]])
}

fn on_off(is_on: bool) -> &'static str {
    if is_on { "ON" } else { "OFF" }
}
