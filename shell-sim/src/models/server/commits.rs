//! Models everything that waits: writes, commits, semi-sync, and the metadata locks between them.
//!
//! `SET read_only` needs the global read lock. It waits for running writes and for commits, and new
//! writes queue behind it. A transaction that is idle does not hold it up, and fails at its commit.

use kingbus_binlog::gtid::{Gtid, Tsid};
use kingbus_mysql::Lock;
use kingbus_source::Reply;

use super::mariadb::FLUSH_ENGINE_LOGS;
use super::variables::{ENABLED, TIMEOUT, WAIT_COUNT, WAIT_NO_REPLICA, WAIT_POINT};
use super::{ANONYMOUS, Entry, Server, SessionId, error, value};
use crate::models::source::mariadb::last_in;

/// What a statement is doing or waiting for.
#[derive(Clone, Debug)]
pub(super) enum Work {
    /// A write of this duration waits for its metadata lock.
    Queued {
        duration_ms: u64,
    },
    Writing {
        until_ms: u64,
    },
    /// A commit waits for its metadata lock, or for the binlog.
    Flushing {
        holds_lock: bool,
    },
    Committing(Commit),
    ReadOnly {
        name: &'static str,
        persists: bool,
    },
    /// A rotation holds the binlog's lock while it waits for prepared transactions.
    Rotating,
    /// `SHOW BINARY LOG STATUS` waits for that lock.
    ReadingBinlogStatus,
    /// `STOP REPLICA` waits for the applier's commit.
    Stopping {
        channel: String,
        receiver: bool,
    },
    Electing,
    /// `FLUSH TABLES WITH READ LOCK` waits for the running writes.
    Locking,
    /// `XA ROLLBACK` waits for the lock that a commit needs.
    RollingBack,
}

/// A transaction that is in the binlog, and may have to wait for an acknowledgement.
#[derive(Clone, Copy, Debug)]
pub(super) struct Commit {
    gtid: Gtid,
    /// The number of binlog entries up to and including it.
    end: usize,
    /// When it stops waiting. A later change of the timeout does not affect it.
    deadline_ms: u64,
}

impl Work {
    pub(super) fn survives_kill(&self) -> bool {
        matches!(
            self,
            Work::Committing(_) | Work::Rotating | Work::Stopping { .. }
        )
    }

    pub(super) fn is_writing_binlog(&self) -> bool {
        matches!(self, Work::Flushing { holds_lock: true })
    }

    fn blocks_read_only(&self) -> bool {
        matches!(
            self,
            Work::Writing { .. } | Work::Flushing { holds_lock: true } | Work::Committing(_)
        )
    }
}

impl Server {
    /// Starts an `INSERT` that runs for `duration_ms`, and returns its reply unless it has to wait.
    /// Outside a transaction it also commits.
    pub fn write(&mut self, id: SessionId, duration_ms: u64) -> Option<Reply> {
        let work = match self.check_writable(id).and_then(|()| self.require_table()) {
            Ok(()) => Work::Queued { duration_ms },
            Err(reply) => return Some(reply),
        };
        self.begin_work(id, "INSERT INTO d.t VALUES (NULL)", work)
    }

    /// Handles a dump's acknowledgement of the first `entries` entries of the binlog.
    pub fn acknowledge(&mut self, dump: SessionId, entries: usize) {
        if self
            .sessions
            .get(&dump)
            .is_some_and(|one| matches!(one.dump, Some((_, true))))
        {
            self.acknowledged = self.acknowledged.max(entries);
            let is_current = self.binlog[self.acknowledged..]
                .iter()
                .all(|one| *one == Entry::Rotation);
            self.is_semi_sync_active |= is_current && self.is_on(ENABLED);
            self.settle();
        }
    }

    /// Commits a transaction without waiting for anything, as a group's applier does.
    pub fn apply(&mut self, gtid: Gtid) {
        if !self.logged.contains(&gtid) {
            self.log(gtid);
            self.executed.add(gtid);
            if gtid.tsid.uuid.server() != self.uuid() {
                self.replicated.add(gtid);
            }
        }
    }

    /// `Rpl_semi_sync_source_status`.
    pub fn is_semi_sync_active(&self) -> bool {
        self.is_semi_sync_active
    }

    /// Whether a statement is waiting to make the server read-only, so that new writes queue.
    pub fn is_becoming_read_only(&self) -> bool {
        self.works()
            .any(|work| matches!(work, Work::ReadOnly { .. }))
    }

    /// Whether a write or a commit is in progress.
    pub fn is_writing(&self) -> bool {
        // An empty transaction takes no metadata lock.
        let mut clients = self
            .sessions
            .values()
            .filter(|one| one.gtid_next.is_none() && one.statement != FLUSH_ENGINE_LOGS);
        clients.any(|one| one.work.as_ref().is_some_and(Work::blocks_read_only))
            || self.channels.iter().any(|one| one.commit.is_some())
    }

    /// Returns when a session's open transaction first wrote. With `AFTER_COMMIT`, a transaction that waits
    /// for its acknowledgement has already ended in InnoDB.
    pub(super) fn uncommitted_since(&self, session: &super::Session) -> Option<u64> {
        let is_committed = session.xa.is_none()
            && matches!(session.work, Some(Work::Committing(commit)) if self.executed.contains(&commit.gtid));
        session.wrote_ms.filter(|_| !is_committed)
    }

    /// Whether new writes have to wait for the global read lock.
    pub(super) fn blocks_writes(&self) -> bool {
        self.is_locked(Lock::Commits)
            || self
                .works()
                .any(|work| matches!(work, Work::ReadOnly { .. } | Work::Locking))
    }

    pub(super) fn semi_sync_clients(&self) -> usize {
        self.sessions
            .values()
            .filter(|one| matches!(one.dump, Some((_, true))))
            .count()
    }

    /// Whether the settings and the connected replicas let semi-sync be active.
    pub(super) fn would_wait(&self) -> bool {
        self.is_on(ENABLED) && (self.is_on(WAIT_NO_REPLICA) || self.semi_sync_clients() > 0)
    }

    /// Returns the number of commits that wait for an acknowledgement.
    pub fn waiting_commits(&self) -> usize {
        let clients = self
            .works()
            .filter(|work| matches!(work, Work::Committing(_)));
        clients.count()
            + self
                .channels
                .iter()
                .filter(|one| one.commit.is_some())
                .count()
    }

    /// Whether a client of this account is still connected to a commit that waits for semi-sync.
    pub fn awaits_commit(&self, user: &str) -> bool {
        self.sessions.iter().any(|(id, session)| {
            matches!(session.work, Some(Work::Committing(_)))
                && session.user == user
                && self.is_connected(*id)
        })
    }

    pub(super) fn is_rotating(&self) -> bool {
        self.works().any(|work| matches!(work, Work::Rotating))
    }

    /// Whether a rotation, or a commit that waits for disk space, holds the binlog's lock.
    fn is_binlog_locked(&self) -> bool {
        self.is_commit_queued()
            || self.is_rotating()
            || self.is_disk_full && self.works().any(Work::is_writing_binlog)
    }

    /// Whether a commit of MariaDB holds the binlog's lock until the previous one is acknowledged.
    pub(super) fn is_commit_queued(&self) -> bool {
        self.is_mariadb() && self.waiting_commits() > 1 && self.variable(WAIT_POINT) == "AFTER_SYNC"
    }

    /// Executes `KILL QUERY` for a commit that waits for semi-sync. MariaDB then reports success.
    pub fn cancel_commit(&mut self, id: SessionId) {
        let work = self
            .sessions
            .get(&id)
            .and_then(|session| session.work.as_ref());
        if let Some(&Work::Committing(commit)) = work
            && self.is_interruptible(commit)
        {
            self.executed.add(commit.gtid);
            let session = self.session(id);
            session.committed = Some(commit.gtid);
            session.wrote_ms = None;
            self.finish(id, Reply::Done);
            self.settle();
        }
    }

    /// On MariaDB, `KILL` ends the wait for an acknowledgement, but not the wait for an earlier commit.
    fn is_interruptible(&self, commit: Commit) -> bool {
        let is_earlier =
            |work: &Work| matches!(work, Work::Committing(other) if other.end < commit.end);
        let is_queued = self.is_commit_queued() && self.works().any(is_earlier);
        self.is_mariadb() && !is_queued
    }

    pub(super) fn begin_work(
        &mut self,
        id: SessionId,
        statement: &str,
        work: Work,
    ) -> Option<Reply> {
        let session = self
            .sessions
            .get_mut(&id)
            .expect("the session is connected");
        (session.work, session.since_ms) = (Some(work), self.now_ms);
        statement.clone_into(&mut session.statement);
        self.settle();
        self.reply(id)
    }

    /// Continues every statement and applier until none can proceed.
    pub(super) fn settle(&mut self) {
        let mut has_moved = true;
        while has_moved {
            has_moved = self.run_appliers();
            if self.works().next().is_none() {
                continue;
            }
            let waiting = self
                .sessions
                .iter()
                .filter_map(|(id, one)| Some((*id, one.work.clone()?)));
            for (id, work) in waiting.collect::<Vec<_>>() {
                has_moved |= self.sessions.contains_key(&id) && self.proceed(id, work);
            }
        }
    }

    /// Takes the next step of a statement, and returns whether there was one.
    fn proceed(&mut self, id: SessionId, work: Work) -> bool {
        let (session, now_ms) = (&self.sessions[&id], self.now_ms);
        let is_late = session.since_ms + session.lock_wait_ms <= now_ms;
        let is_locked_out = match work {
            Work::Queued { .. } | Work::Flushing { holds_lock: false } => self.blocks_writes(),
            Work::ReadOnly { .. } | Work::Locking => self.is_writing(),
            Work::RollingBack => self.is_locked(Lock::Commits),
            _ => false,
        };
        let next = match work {
            _ if is_locked_out && is_late => Err(error(
                1205,
                "Lock wait timeout exceeded; try restarting transaction",
            )),
            _ if is_locked_out => return false,
            Work::Queued { duration_ms } => self.check_writable(id).map(|()| {
                self.session(id).wrote_ms.get_or_insert(now_ms);
                Work::Writing {
                    until_ms: now_ms + duration_ms,
                }
            }),
            Work::Writing { until_ms } if until_ms > now_ms => return false,
            Work::Writing { .. } if session.is_in_transaction => Err(Reply::Done),
            Work::Flushing { holds_lock: true } if self.is_binlog_locked() => return false,
            Work::Writing { .. } | Work::Flushing { holds_lock: false } => {
                Ok(Work::Flushing { holds_lock: true })
            }
            Work::Flushing { holds_lock: true } => self.flush(id),
            Work::Committing(commit) if session.is_killed && self.is_interruptible(commit) => {
                self.executed.add(commit.gtid);
                Err(Reply::Done)
            }
            Work::Committing(commit) if !self.skips_semi_sync(id) && !self.complete(commit) => {
                return false;
            }
            Work::Committing(commit) => {
                let session = self.session(id);
                session.committed = Some(commit.gtid);
                let wrote_ms = session.wrote_ms.take();
                self.end_xa_phase(id, wrote_ms);
                Err(Reply::Done)
            }
            Work::Locking => {
                self.session(id).lock = Some(Lock::Commits);
                Err(Reply::Done)
            }
            Work::RollingBack => Err(Reply::Done),
            Work::ReadOnly { name, persists } => {
                self.store(id, name, "ON", persists);
                Err(Reply::Done)
            }
            Work::Rotating if !self.executed.contains_set(&self.logged) => return false,
            Work::Rotating => {
                self.binlog.push(Entry::Rotation);
                Err(Reply::Done)
            }
            Work::ReadingBinlogStatus if self.is_binlog_locked() => return false,
            Work::ReadingBinlogStatus => Err(self.binlog_status()),
            Work::Stopping { channel, receiver } if !self.stop_applier(&channel, receiver) => {
                return false;
            }
            Work::Stopping { .. } => Err(Reply::Done),
            Work::Electing
                if self
                    .group
                    .as_ref()
                    .is_some_and(|one| one.election.is_some()) =>
            {
                return false;
            }
            Work::Electing => Err(value("Primary server switched")),
        };
        match next {
            Ok(work) => self.session(id).work = Some(work),
            Err(reply) => self.finish(id, reply),
        }
        true
    }

    fn flush(&mut self, id: SessionId) -> Result<Work, Reply> {
        match (self.sessions[&id].gtid_next, self.sessions[&id].xa) {
            (Some(gtid), _) if self.logged.contains(&gtid) => return Err(Reply::Done),
            (Some(gtid), _) => return Ok(Work::Committing(self.log(gtid))),
            (None, Some(_)) => {}
            (None, None) if self.sessions[&id].statement == FLUSH_ENGINE_LOGS => {}
            (None, None) => self
                .check_writable(id)
                .inspect_err(|_| self.session(id).wrote_ms = None)?,
        }
        let gtid = self.next_gtid((id.0 % self.options.domains) as u32);
        Ok(Work::Committing(self.log(gtid)))
    }

    /// Returns the GTID of its next own transaction. MySQL has no domains.
    pub fn next_gtid(&self, domain: u32) -> Gtid {
        if self.is_mariadb() {
            let last = last_in(&self.logged, domain).map_or(0, |last| last.gno);
            return Gtid::mariadb(domain, self.options.id.into(), last + 1).expect("it is not 0");
        }
        let group = self.group.as_ref().filter(|group| group.is_online);
        let uuid = if self.logs_anonymously() {
            ANONYMOUS
        } else {
            group.map_or(self.uuid(), |group| group.name)
        };
        let gno = self.logged.of_uuid(uuid).count() + 1;
        Gtid {
            tsid: Tsid::untagged(uuid),
            gno,
        }
    }

    pub(super) fn log(&mut self, gtid: Gtid) -> Commit {
        self.binlog.push(Entry::Transaction(gtid));
        self.logged.add(gtid);
        if self.variable(WAIT_POINT) == "AFTER_COMMIT" {
            self.executed.add(gtid);
        }
        Commit {
            gtid,
            end: self.binlog.len(),
            deadline_ms: self
                .now_ms
                .saturating_add(self.variable(TIMEOUT).parse().unwrap_or(0)),
        }
    }

    /// Completes a commit, unless it must still wait for semi-sync. Returns whether it did.
    pub(super) fn complete(&mut self, commit: Commit) -> bool {
        let has_replicas =
            || self.semi_sync_clients().max(1) >= self.variable(WAIT_COUNT).parse().unwrap_or(1);
        if self.is_semi_sync_active && (self.acknowledged < commit.end || !has_replicas()) {
            if self.now_ms < commit.deadline_ms {
                return false;
            }
            self.is_semi_sync_active = false;
        }
        self.executed.add(commit.gtid);
        true
    }

    pub(super) fn check_writable(&self, id: SessionId) -> Result<(), Reply> {
        let option = match self.is_on("super_read_only") {
            true => "super-read-only",
            false if self.is_on("read_only") && !self.has(id, "CONNECTION_ADMIN") => "read-only",
            false => return Ok(()),
        };
        let text = format!(
            "The MySQL server is running with the --{option} option so it cannot execute this statement"
        );
        Err(error(1290, text))
    }

    fn works(&self) -> impl Iterator<Item = &Work> {
        self.sessions.values().filter_map(|one| one.work.as_ref())
    }

    pub(super) fn session(&mut self, id: SessionId) -> &mut super::Session {
        self.sessions.get_mut(&id).expect("the session exists")
    }
}
