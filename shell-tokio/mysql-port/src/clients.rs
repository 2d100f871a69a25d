//! Tracks this node's client connections, for SHOW PROCESSLIST and KILL.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kingbus_server::{Activity, Client, ClientDump, Clients as Known, Registration};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::Instant;
use tracing::info;

/// All of a node's client connections. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Clients(Arc<Mutex<All>>);

#[derive(Debug)]
struct All {
    connected: BTreeMap<u32, Entry>,
    connections: u64,
    questions: u64,
    began: Instant,
}

#[derive(Debug)]
struct Entry {
    client: Client,
    since: Instant,
    has_all: Arc<AtomicBool>,
    interrupt: Arc<Notify>,
    connection: AbortHandle,
    /// Whether it holds a lock that blocks writes on the query server.
    holds_lock: bool,
}

/// A connection's entry in the process list, removed on drop.
#[derive(Debug)]
pub(crate) struct ClientEntry {
    number: u32,
    all: Clients,
    /// Whether the client has been sent everything.
    pub(crate) has_all: Arc<AtomicBool>,
    /// Wakes a waiting statement on KILL QUERY.
    pub(crate) interrupt: Arc<Notify>,
}

impl Drop for ClientEntry {
    fn drop(&mut self) {
        self.all.lock().connected.remove(&self.number);
    }
}

impl Clients {
    pub(crate) fn new() -> Clients {
        Clients(Arc::new(Mutex::new(All {
            connected: BTreeMap::new(),
            connections: 0,
            questions: 0,
            began: Instant::now(),
        })))
    }

    /// Registers a connection served by `task`.
    pub(crate) fn connected(
        &self,
        number: u32,
        address: SocketAddr,
        task: AbortHandle,
    ) -> ClientEntry {
        let has_all = Arc::<AtomicBool>::default();
        let interrupt = Arc::<Notify>::default();
        let client = Client {
            id: number,
            address: address.to_string(),
            ..Client::default()
        };
        let entry = Entry {
            client,
            since: Instant::now(),
            has_all: has_all.clone(),
            interrupt: interrupt.clone(),
            connection: task,
            holds_lock: false,
        };
        let mut all = self.lock();
        all.connections += 1;
        all.connected.insert(number, entry);
        ClientEntry {
            number,
            all: self.clone(),
            has_all,
            interrupt,
        }
    }

    /// Returns a snapshot for SQL queries.
    pub(crate) fn known(&self) -> Known {
        let all = self.lock();
        let client = |entry: &Entry| {
            let mut client = entry.client.clone();
            client.state_s = entry.since.elapsed().as_secs();
            if let Some(dump) = &mut client.dump {
                dump.has_all = entry.has_all.load(Ordering::Relaxed);
            }
            client
        };
        Known {
            all: all.connected.values().map(client).collect(),
            connections: all.connections,
            questions: all.questions,
            uptime_s: all.began.elapsed().as_secs(),
        }
    }

    /// Kills a connection on behalf of `user`. Unless `any_user` is set, it must be that user's own.
    pub(crate) fn kill(
        &self,
        number: u32,
        user: &str,
        any_user: bool,
        query_only: bool,
    ) -> Result<(), (u16, String)> {
        let all = self.lock();
        match all.connected.get(&number) {
            None => Err((1094, format!("Unknown thread id: {number}"))),
            Some(entry) if entry.client.user != user && !any_user => {
                Err((1095, format!("You are not owner of thread {number}")))
            }
            // As in MySQL, a dump ends with its connection.
            Some(entry) if query_only && entry.client.dump.is_none() => {
                entry.interrupt.notify_waiters();
                Ok(())
            }
            Some(entry) => {
                let Client {
                    user: owner,
                    address,
                    ..
                } = &entry.client;
                info!("{user} killed connection {number} of {owner}@{address}");
                entry.connection.abort();
                Ok(())
            }
        }
    }

    /// Whether a session of this account holds a lock on the query server.
    pub(crate) fn holds_lock(&self, user: &str) -> bool {
        let holds = |entry: &Entry| entry.holds_lock && entry.client.user == user;
        self.lock().connected.values().any(holds)
    }

    pub(crate) fn kill_all(&self) {
        self.lock()
            .connected
            .values()
            .for_each(|entry| entry.connection.abort());
    }

    fn lock(&self) -> MutexGuard<'_, All> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ClientEntry {
    /// Returns the connection ID.
    pub(crate) fn number(&self) -> u32 {
        self.number
    }

    /// Moves the connection to another stream's process list.
    pub(crate) fn move_to(&mut self, other: &Clients) {
        let entry = self.all.lock().connected.remove(&self.number);
        self.all = other.clone();
        let mut all = other.lock();
        all.connections += 1;
        all.connected
            .extend(entry.map(|entry| (self.number, entry)));
    }

    /// Records a login or queries by `user`.
    pub(crate) fn heard(&self, user: &str, questions: u64) {
        let mut all = self.all.lock();
        all.questions += questions;
        if let Some(entry) = all.connected.get_mut(&self.number) {
            if entry.client.user != user {
                entry.client.user = user.to_owned();
            }
            entry.since = Instant::now();
        }
    }

    pub(crate) fn set_activity(&self, activity: Option<Activity>) {
        if let Some(entry) = self.all.lock().connected.get_mut(&self.number) {
            entry.client.activity = activity;
        }
    }

    pub(crate) fn set_holds_lock(&self, holds_lock: bool) {
        if let Some(entry) = self.all.lock().connected.get_mut(&self.number) {
            entry.holds_lock = holds_lock;
        }
    }

    /// Records the start of a dump.
    pub(crate) fn dumps(&self, dump: ClientDump, registration: Option<Registration>) {
        if let Some(entry) = self.all.lock().connected.get_mut(&self.number) {
            entry.client.dump = Some(dump);
            entry.client.registration = registration;
            entry.since = Instant::now();
        }
    }
}
