//! Models logins, privileges and the life of a session, which can outlast its connection.

use kingbus_binlog::gtid::{Gtid, Uuid};
use kingbus_mysql::Lock;
use kingbus_source::Reply;

use super::commits::Work;
use super::xa::Phase;
use super::{Server, Version, error};

/// The defaults of `lock_wait_timeout` and `wait_timeout`.
const LOCK_WAIT_MS: u64 = 31_536_000_000;
const IDLE_MS: u64 = 28_800_000;

/// `CONNECTION_ID()`. Unlike on a real server, it is not reused after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionId(pub u64);

/// The connection slots that are available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slots {
    Free,
    /// Only the slot for an account with `CONNECTION_ADMIN` or `SUPER`.
    Reserved,
    None,
}

#[derive(Debug)]
pub(super) struct Session {
    pub(super) user: String,
    /// The client has closed the connection. The server notices when the statement ends.
    pub(super) is_abandoned: bool,
    pub(super) is_killed: bool,
    /// `sql_log_bin`.
    pub(super) is_logged: bool,
    pub(super) timestamp: Option<u64>,
    pub(super) lock_wait_ms: u64,
    pub(super) idle_ms_max: u64,
    /// When its statement began or ended.
    pub(super) since_ms: u64,
    pub(super) work: Option<Work>,
    pub(super) statement: String,
    pub(super) reply: Option<Reply>,
    /// Whether it has executed `BEGIN`.
    pub(super) is_in_transaction: bool,
    /// When its transaction first wrote a row.
    pub(super) wrote_ms: Option<u64>,
    pub(super) committed: Option<Gtid>,
    pub(super) gtid_next: Option<Gtid>,
    pub(super) xa: Option<Phase>,
    pub(super) lock: Option<Lock>,
    /// If it is a binlog dump: the replica's UUID, and whether the replica uses semi-sync.
    pub(super) dump: Option<(Uuid, bool)>,
}

impl Server {
    /// Logs in to a running server. The error is a [`Reply::Error`].
    pub fn connect(&mut self, user: &str, password: &str) -> Result<SessionId, Reply> {
        assert!(self.is_up, "a stopped server does not answer");
        let is_known = self
            .accounts
            .get(user)
            .is_some_and(|one| one.password == password);
        let is_admin = self.user_has(user, "CONNECTION_ADMIN");
        let slots = self.free_slots();
        if let Some(account) = self.accounts.get_mut(user).filter(|_| slots != Slots::None) {
            account.failed_logins = if is_known {
                0
            } else {
                account.failed_logins + 1
            };
        }
        match slots {
            Slots::None => return Err(error(1040, "Too many connections")),
            _ if !is_known => return Err(error(1045, format!("Access denied for user '{user}'"))),
            Slots::Reserved if !is_admin => return Err(error(1040, "Too many connections")),
            _ if self.is_on("offline_mode") && !is_admin => {
                return Err(error(3032, "The server is currently in offline mode"));
            }
            Slots::Free | Slots::Reserved => {}
        }
        self.last_session += 1;
        let session = Session {
            user: user.to_owned(),
            is_abandoned: false,
            is_killed: false,
            is_logged: true,
            timestamp: None,
            lock_wait_ms: LOCK_WAIT_MS,
            idle_ms_max: IDLE_MS,
            since_ms: self.now_ms,
            work: None,
            statement: String::new(),
            reply: None,
            is_in_transaction: false,
            wrote_ms: None,
            committed: None,
            gtid_next: None,
            xa: None,
            lock: None,
            dump: None,
        };
        self.sessions.insert(SessionId(self.last_session), session);
        Ok(SessionId(self.last_session))
    }

    /// Closes the client's end of a connection. A statement that is waiting continues to wait.
    pub fn disconnect(&mut self, id: SessionId) {
        match self.sessions.get_mut(&id) {
            Some(session) if session.work.is_some() => session.is_abandoned = true,
            Some(_) => self.end_session(id),
            None => {}
        }
    }

    /// Closes the client's end of all connections of an account.
    pub fn disconnect_user(&mut self, user: &str) {
        let own = self
            .sessions
            .iter()
            .filter(|(_, session)| session.user == user);
        for id in Vec::from_iter(own.map(|(id, _)| *id)) {
            self.disconnect(id);
        }
    }

    /// Whether a session holds a user-level lock whose name starts with `prefix`.
    pub fn holds_lock(&self, id: SessionId, prefix: &str) -> bool {
        let mut locks = self.user_locks.iter();
        locks.any(|(name, holder)| *holder == id && name.starts_with(prefix))
    }

    /// Whether the server's end of a connection is open.
    pub fn is_connected(&self, id: SessionId) -> bool {
        self.sessions
            .get(&id)
            .is_some_and(|one| !one.is_killed && !one.is_abandoned)
    }

    /// Whether a session still exists, even if it has lost its connection.
    pub fn has_session(&self, id: SessionId) -> bool {
        self.sessions.contains_key(&id)
    }

    /// Whether a session is connected, and ready for a statement.
    pub fn is_idle(&self, id: SessionId) -> bool {
        self.is_connected(id) && self.sessions[&id].work.is_none()
    }

    /// Takes the reply to a statement that had to wait.
    pub fn reply(&mut self, id: SessionId) -> Option<Reply> {
        self.sessions.get_mut(&id)?.reply.take()
    }

    /// Returns the GTID of a session's latest commit.
    pub fn committed(&self, id: SessionId) -> Option<Gtid> {
        self.sessions.get(&id)?.committed
    }

    /// Turns a session into a binlog dump, which replaces an earlier dump of the same replica.
    pub fn begin_dump(&mut self, id: SessionId, replica: Uuid, is_semi_sync: bool) {
        let dump = Some((replica, is_semi_sync && self.options.has_semi_sync));
        self.sessions
            .retain(|_, one| one.dump.is_none_or(|(uuid, _)| uuid != replica));
        if let Some(session) = self.sessions.get_mut(&id) {
            session.dump = dump;
        }
    }

    /// Whether a session's account has a privilege, directly or through `SUPER`.
    pub(super) fn has(&self, id: SessionId, privilege: &str) -> bool {
        self.user_has(&self.sessions[&id].user, privilege)
    }

    fn user_has(&self, user: &str, privilege: &str) -> bool {
        let has = |name| {
            self.accounts
                .get(user)
                .is_some_and(|one| one.privileges.contains(name))
        };
        let is_dynamic = privilege.ends_with("_ADMIN");
        let exists = !is_dynamic || self.options.version != Version::V5_7;
        exists && has(privilege)
            || has("ALL PRIVILEGES")
            || (is_dynamic || privilege == "REPLICATION CLIENT") && has("SUPER")
    }

    pub(super) fn require(&self, id: SessionId, privilege: &str) -> Result<(), Reply> {
        let text =
            || format!("Access denied; you need the {privilege} privilege for this operation");
        self.has(id, privilege)
            .then_some(())
            .ok_or_else(|| error(1227, text()))
    }

    pub(super) fn kill_statement(&mut self, id: SessionId, victim: SessionId) -> Result<(), Reply> {
        let Some(session) = self.sessions.get(&victim) else {
            return Err(error(1094, format!("Unknown thread id: {}", victim.0)));
        };
        let is_system = |id| self.options.version > Version::V5_7 && self.has(id, "SYSTEM_USER");
        let is_foreign =
            session.user != self.sessions[&id].user && !self.has(id, "CONNECTION_ADMIN");
        if is_foreign || is_system(victim) && !is_system(id) {
            return Err(error(
                1095,
                format!("You are not owner of thread {}", victim.0),
            ));
        }
        self.kill_session(victim);
        Ok(())
    }

    /// Closes the connection. What cannot be interrupted, such as a wait for semi-sync, continues.
    pub fn kill_session(&mut self, id: SessionId) {
        // With a full disk, a real server aborts instead. This is the harder case of a disk that hangs.
        let is_binlog_stuck = self.is_disk_full || self.is_commit_queued();
        let survives = |work: &Work| {
            let needs_binlog =
                work.is_writing_binlog() || matches!(work, Work::ReadingBinlogStatus);
            work.survives_kill() || is_binlog_stuck && needs_binlog
        };
        match self.sessions.get_mut(&id) {
            Some(session) if session.work.as_ref().is_some_and(survives) => {
                session.is_killed = true
            }
            Some(_) => self.end_session(id),
            None => {}
        }
    }

    /// Disconnects the clients that may not use a server in `offline_mode`.
    pub(super) fn go_offline(&mut self) {
        let all = self.sessions.keys().copied();
        for id in all
            .filter(|id| !self.has(*id, "CONNECTION_ADMIN"))
            .collect::<Vec<_>>()
        {
            self.kill_session(id);
        }
    }

    /// Ends a session's statement.
    pub(super) fn finish(&mut self, id: SessionId, reply: Reply) {
        let now_ms = self.now_ms;
        match self.sessions.get_mut(&id) {
            Some(session) if session.is_abandoned || session.is_killed => self.end_session(id),
            Some(session) => {
                (session.work, session.reply, session.since_ms) = (None, Some(reply), now_ms)
            }
            None => {}
        }
    }

    pub(super) fn expire_sessions(&mut self) {
        let is_idle = |one: &Session| one.work.is_none() && one.dump.is_none();
        let all = self.sessions.iter();
        let expired =
            all.filter(|(_, one)| is_idle(one) && one.since_ms + one.idle_ms_max <= self.now_ms);
        for id in expired.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.end_session(id);
        }
    }

    fn end_session(&mut self, id: SessionId) {
        let was_dump = self
            .sessions
            .remove(&id)
            .is_some_and(|one| one.dump.is_some());
        self.user_locks.retain(|_, holder| *holder != id);
        if was_dump && !self.would_wait() {
            self.is_semi_sync_active = false;
        }
    }
}
