//! Models a source's user-level locks and the sessions that hold them, by executing the lease's own SQL.

use std::collections::BTreeMap;

use kingbus_source::Reply;

/// MySQL's default `wait_timeout`.
const IDLE_US_MAX: u64 = 28_800_000_000;

/// The longest name of a lock.
const NAME_CHARS_MAX: usize = 64;

/// The sessions and locks of one server, since it last started.
#[derive(Debug, Default)]
pub struct Locks {
    sessions: BTreeMap<u64, Session>,
    holders: BTreeMap<String, u64>,
}

#[derive(Debug)]
struct Session {
    active_us: u64,
    idle_us_max: u64,
}

/// The state of a statement.
#[derive(Debug, PartialEq, Eq)]
pub enum Execution {
    Replied(Reply),
    /// It waits for a lock.
    Waiting,
    /// The server has closed the session.
    Closed,
}

impl Locks {
    /// Opens a session. `id` must be new.
    pub fn open(&mut self, id: u64, now_us: u64) {
        let session = Session {
            active_us: now_us,
            idle_us_max: IDLE_US_MAX,
        };
        self.sessions.insert(id, session);
    }

    /// Closes a session and releases its locks.
    pub fn close(&mut self, id: u64) {
        self.sessions.remove(&id);
        self.holders.retain(|_, holder| *holder != id);
    }

    /// Whether the session holds the lease, which is the lock without a suffix.
    pub fn has_lease(&self, id: u64) -> bool {
        let mut held = self.holders.iter();
        held.any(|(name, holder)| *holder == id && name.matches(':').count() == 1)
    }

    /// Whether no session holds the lease, other than one that has timed out.
    pub fn is_lease_free(&self, now_us: u64) -> bool {
        self.sessions.iter().all(|(id, session)| {
            !self.has_lease(*id) || now_us - session.active_us > session.idle_us_max
        })
    }

    /// Continues a statement that arrived at `since_us`. Panics if it is not one of the lease's.
    pub fn execute(&mut self, id: u64, sql: &str, since_us: u64, now_us: u64) -> Execution {
        self.sessions
            .retain(|_, session| now_us - session.active_us <= session.idle_us_max);
        self.holders
            .retain(|_, holder| self.sessions.contains_key(holder));
        let Some(session) = self.sessions.get_mut(&id) else {
            return Execution::Closed;
        };
        session.active_us = now_us;
        if let Some(seconds) = sql.strip_prefix("SET SESSION wait_timeout = ") {
            session.idle_us_max = micros(seconds);
            return Execution::Replied(Reply::Done);
        }
        let mut row = Vec::new();
        let mut rest = sql.strip_prefix("SELECT ").expect("a known statement");
        while let Some((before, after)) = rest.split_once("IS_USED_LOCK('") {
            let name;
            (name, rest) = after.split_once("')").expect("a quoted name");
            assert!(name.len() <= NAME_CHARS_MAX, "{name} is too long");
            let holder = self.holders.get(name).copied();
            if !before.ends_with("IF(") {
                row.push(holder.map(|id| id.to_string()).unwrap_or_default());
                continue;
            }
            let get = rest.strip_prefix(&format!(" = CONNECTION_ID(), 1, GET_LOCK('{name}', "));
            let wait = get.and_then(|get| get.split_once("))"));
            let wait_s;
            (wait_s, rest) = wait.expect("a lock is taken only if it is not held yet");
            let is_taken = holder.is_some_and(|holder| holder != id);
            if is_taken && now_us < since_us + micros(wait_s) {
                return Execution::Waiting;
            }
            self.holders.entry(name.to_owned()).or_insert(id);
            row.push(u8::from(!is_taken).to_string());
        }
        Execution::Replied(Reply::Rows {
            columns: vec![String::new(); row.len()],
            rows: vec![row],
        })
    }
}

fn micros(seconds: &str) -> u64 {
    seconds.parse::<u64>().expect("a number of seconds") * 1_000_000
}
