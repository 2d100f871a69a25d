//! Queries and changes the server that is being restored.

use std::collections::BTreeSet;

use kingbus_api::dump::split_until;
use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::failover_state;
use kingbus_mysql::{Action, Channel, Io, Observation, Session, StoreAccount, on, printable};
use kingbus_source::{Release, Reply};

use crate::error::RestoreError;
use crate::filters::{Filters, wild_ignore_statement};

/// Sets up a new session. `wait_timeout` releases the lock of a client that has vanished.
pub const SESSION: &str = "SET SESSION wait_timeout = 60, sql_mode = 'NO_BACKSLASH_ESCAPES'";

/// Unlike tables, all databases and events are visible with the global EVENT privilege.
const ANY_EVENT: &str = "SELECT CONCAT(EVENT_SCHEMA, '.', EVENT_NAME) FROM information_schema.events \
    WHERE STATUS = 'ENABLED' LIMIT 1";

/// The original error. The other workers then stop with error 3030 to preserve the commit order.
const WORKER_ERROR: &str = "SELECT LAST_ERROR_MESSAGE FROM \
    performance_schema.replication_applier_status_by_worker WHERE LAST_ERROR_NUMBER <> 0 \
    ORDER BY LAST_ERROR_NUMBER = 3030, LAST_ERROR_TIMESTAMP LIMIT 1";

/// Grows with each write or DDL of a client while `userstat` is on.
const CLIENT_WRITES: &str = "SELECT COALESCE(SUM(UPDATE_COMMANDS + ROWS_INSERTED + ROWS_UPDATED + \
    ROWS_DELETED), 0) FROM information_schema.user_statistics WHERE USER <> '#mysql_system#'";

/// A server and what was last seen of it.
pub struct Server<'a> {
    pub(crate) io: &'a mut dyn Io,
    address: &'a failover_state::Server,
    stored: &'a GtidSet,
    /// Whether this session has taken the lock.
    is_locked: bool,
    /// The default channel is this command's if it logs in with this name, although that has no target.
    pub(crate) own_user: Option<String>,
    pub(crate) seen: Observation,
    /// The GTIDs of other servers in MariaDB's `gtid_binlog_state`.
    pub(crate) logged: GtidSet,
    pub(crate) filters: Filters,
    pub(crate) has_databases: bool,
    /// A scheduled event that can run.
    pub(crate) enabled_event: Option<String>,
}

impl<'a> Server<'a> {
    /// Reads the server's state. Its sessions must start with [`SESSION`]. `stored` has the GTIDs of the
    /// cluster.
    pub fn inspect(
        io: &'a mut dyn Io,
        address: &'a failover_state::Server,
        stored: &'a GtidSet,
    ) -> Result<Server<'a>, RestoreError> {
        let mut seen = on(io, address).identify()?;
        let own = Flavor::of(&seen.version);
        if let Some(other) = stored.flavor().filter(|flavor| *flavor != own) {
            return Err(RestoreError::WrongFlavor { own, other });
        }
        on(io, address).read_settings(&mut seen)?;
        let mut server = Server {
            io,
            address,
            stored,
            is_locked: false,
            own_user: None,
            seen,
            logged: GtidSet::new(),
            filters: Filters::default(),
            has_databases: false,
            enabled_event: None,
        };
        server.refresh()?;
        server.has_databases = !server.session().databases()?.is_empty();
        if server.seen.is_on("event_scheduler") {
            server.enabled_event = server.value(ANY_EVENT)?.map(|name| printable(&name));
        }
        Ok(server)
    }

    /// Returns what was last seen.
    pub fn observation(&self) -> &Observation {
        &self.seen
    }

    /// Reads the channels and the GTIDs again.
    pub(crate) fn refresh(&mut self) -> Result<(), RestoreError> {
        let status = on(self.io, self.address).refresh(&mut self.seen)?;
        self.filters = Filters::parse(&status);
        if self.seen.is_mariadb() {
            // Replication resumes at `gtid_slave_pos`, whatever the server's own binlog has.
            let state = std::mem::take(&mut self.seen.executed);
            let local = state.of_uuid(self.seen.uuid);
            self.logged = state.minus(&local);
            self.seen.resolve(self.stored);
            self.seen.executed.union(&local);
        }
        Ok(())
    }

    /// Returns the channel of a restore. It is the default channel, because MySQL 5.7 has no other
    /// unless it is configured for them.
    pub(crate) fn channel(&self) -> Option<&Channel> {
        self.seen.channels.iter().flatten().find(|channel| {
            is_of_restore(channel)
                || channel.name.is_empty() && Some(&channel.user) == self.own_user.as_ref()
        })
    }

    /// Takes the lock, which a lost session may have released, and reads the state again.
    pub(crate) fn lock(&mut self) -> Result<(), RestoreError> {
        self.session().lock()?;
        self.is_locked = true;
        self.refresh()
    }

    /// Returns the error of an applier worker, which is more specific than the channel's.
    pub(crate) fn worker_error(&mut self) -> Option<String> {
        self.value(WORKER_ERROR)
            .ok()?
            .map(|error| error.replace(char::is_control, " "))
    }

    pub(crate) fn act(
        &mut self,
        action: &Action,
        account: &StoreAccount,
    ) -> Result<(), RestoreError> {
        assert!(self.is_locked, "{action} without the lock");
        let is_own = match action {
            Action::Connect(name) | Action::Start(name, _) => name.is_empty(),
            Action::Stop(name, _) | Action::Remove(name) => {
                self.channel().is_some_and(|channel| channel.name == *name)
            }
            _ => false,
        };
        assert!(is_own, "a restore changes only its own channel: {action}");
        let statements = action.statements(self.seen.dialect(), account);
        statements
            .iter()
            .try_for_each(|statement| self.execute(statement).map(drop))
    }

    /// Sets a global variable, given by its name in MySQL 8.4, to a number or a keyword.
    pub(crate) fn set(&mut self, name: &str, value: &str) -> Result<(), RestoreError> {
        assert!(self.is_locked, "set {name} without the lock");
        let name = name_in(self.seen.release(), name);
        let value: String = value
            .chars()
            .filter(|c| c.is_ascii_alphanumeric() || *c == '_')
            .collect();
        let quote = if value.parse::<u64>().is_ok() {
            ""
        } else {
            "'"
        };
        self.execute(&format!("SET GLOBAL {name} = {quote}{value}{quote}"))
            .map(drop)
    }

    pub(crate) fn commit_empty_transactions(
        &mut self,
        abandoned: &GtidSet,
    ) -> Result<(), RestoreError> {
        assert!(self.is_locked, "committed without the lock");
        Ok(on(self.io, self.address).commit_empty_transactions(&self.seen.executed, abandoned)?)
    }

    /// The channel does not verify certificates, and MariaDB would keep that setting for the next one.
    pub(crate) fn reset_verification(&mut self) -> Result<(), RestoreError> {
        assert!(self.is_locked, "changed a channel without the lock");
        if self.seen.is_mariadb() && self.seen.release() >= Release([11, 4, 0]) {
            self.execute("CHANGE MASTER TO MASTER_SSL_VERIFY_SERVER_CERT = 1")?;
        }
        Ok(())
    }

    pub(crate) fn set_wild_ignored(
        &mut self,
        rules: &BTreeSet<String>,
    ) -> Result<(), RestoreError> {
        assert!(self.is_locked, "set a filter without the lock");
        self.execute(&wild_ignore_statement(self.seen.is_mariadb(), rules))
            .map(drop)
    }

    /// Disables the scheduled events as on a replica, and returns their number. The session must be unlogged.
    pub(crate) fn disable_events(&mut self) -> Result<usize, RestoreError> {
        assert!(self.is_locked, "disabled events without the lock");
        let events = on(self.io, self.address).statements_to_disable_events(&self.seen)?;
        for statement in events.iter().flatten() {
            self.execute(statement)?;
        }
        Ok(events.len())
    }

    pub(crate) fn client_writes(&mut self) -> Result<Option<String>, RestoreError> {
        self.value(CLIENT_WRITES)
    }

    pub(crate) fn value(&mut self, query: &str) -> Result<Option<String>, RestoreError> {
        Ok(self.session().value(query)?)
    }

    pub(crate) fn rows(&mut self, query: &str) -> Result<Vec<Vec<String>>, RestoreError> {
        Ok(self.session().rows(query)?)
    }

    pub(crate) fn execute(&mut self, statement: &str) -> Result<Reply, RestoreError> {
        Ok(self.session().execute(statement)?)
    }

    pub(crate) fn session(&mut self) -> Session<'_> {
        on(self.io, self.address)
    }
}

pub(crate) fn is_of_restore(channel: &Channel) -> bool {
    channel.name.is_empty() && split_until(&channel.user).is_some()
}

/// Returns the name that a release has for a variable of MySQL 8.4.
pub(crate) fn name_in(release: Release, name: &str) -> String {
    match release.has_replica_variables() {
        true => name.to_owned(),
        false => name.replace("replica", "slave"),
    }
}
