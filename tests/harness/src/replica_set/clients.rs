//! Simulates applications that keep writing through errors, and records every acknowledged commit.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use mysql::prelude::Queryable;
use mysql::{Conn, OptsBuilder};

use super::history::{Commit, History};
use crate::mysqld::Server;
use crate::{report, wait};

/// The applications' account. It has no password, and no privileges outside `shop`.
pub const APP: &str = "app";

/// Longer than any fault, so that a client is still there if its commit is acknowledged late.
const READ_TIMEOUT: Duration = Duration::from_secs(120);

/// After this time, a request of [`Clients::arrive`] closes its connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

const MIGRATION_PAUSE: Duration = Duration::from_millis(200);

const RECONNECT_PAUSE: Duration = Duration::from_millis(10);

/// `ER_OPTION_PREVENTS_STATEMENT`, which a read-only server returns.
const READ_ONLY: u16 = 1290;

/// Rows of `shop.stock` that each client uses. Clients share none, so they never deadlock.
const STOCK_ROWS: u64 = 1_000;

/// What each transaction does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// It inserts one row into `shop.writes`.
    Inserts,
    /// It also updates, deletes and inserts like sysbench's `oltp_write_only`.
    Oltp,
}

/// Running clients. They stop when this is dropped.
#[derive(Debug)]
pub struct Clients {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Debug)]
struct Shared {
    workload: Workload,
    pause: Duration,
    history: Mutex<History>,
    is_suspended: AtomicBool,
    end: AtomicBool,
}

impl Clients {
    /// Creates the account and the schema.
    pub fn prepare(source: &Server) {
        source.run(&[
            "CREATE DATABASE shop",
            "CREATE TABLE shop.writes (id BIGINT UNSIGNED AUTO_INCREMENT PRIMARY KEY, \
             client INT UNSIGNED NOT NULL, attempt BIGINT UNSIGNED NOT NULL)",
            "CREATE TABLE shop.stock (id INT PRIMARY KEY, k INT NOT NULL, c CHAR(120) NOT NULL, KEY (k))",
            &format!("CREATE USER '{APP}'@'%'"),
            &format!("GRANT ALL ON shop.* TO '{APP}'@'%'"),
        ]);
    }

    /// Starts one client for each port, with a pause between two transactions.
    pub fn start(ports: &[u16], workload: Workload, pause: Duration) -> Clients {
        let shared = Arc::new(Shared {
            workload,
            pause,
            history: Mutex::default(),
            is_suspended: AtomicBool::new(false),
            end: AtomicBool::new(false),
        });
        let spawn = |(client, &port)| {
            let shared = Arc::clone(&shared);
            thread::spawn(move || run(client, port, &shared))
        };
        let threads = ports.iter().enumerate().map(spawn).collect();
        Clients { shared, threads }
    }

    /// Starts a request with its own connection at each interval, however many are still waiting. One more
    /// client sends DDL and `GRANT`, for which [`APP`] needs the grant option.
    pub fn arrive(port: u16, interval: Duration) -> Clients {
        let mut clients = Clients::start(&[], Workload::Inserts, interval);
        for client in [send_requests, migrate] {
            let shared = Arc::clone(&clients.shared);
            clients
                .threads
                .push(thread::spawn(move || client(port, &shared)));
        }
        clients
    }

    /// Lets no new requests [`arrive`](Self::arrive) while `work` runs.
    pub fn suspend<T>(&self, work: impl FnOnce() -> T) -> T {
        self.shared.is_suspended.store(true, Ordering::SeqCst);
        let result = work();
        self.shared.is_suspended.store(false, Ordering::SeqCst);
        result
    }

    /// Returns the commits so far. The clients stall while it is held.
    pub fn history(&self) -> MutexGuard<'_, History> {
        self.shared.history.lock().expect("no client has panicked")
    }

    /// Returns the number of acknowledged commits.
    pub fn commits(&self) -> usize {
        self.history().commits.len()
    }

    /// Waits until this server has acknowledged `count` more commits.
    pub fn wait_commits(&self, server: &Server, count: usize) {
        let first = self.commits();
        wait::until(
            &format!("port {} acknowledges commits", server.port()),
            || {
                let history = self.history();
                let there = history.commits[first..]
                    .iter()
                    .filter(|one| one.server == server.port());
                (there.count() >= count).then_some(())
            },
        );
    }

    /// Waits until every client has committed again, and returns the longest time that any of them
    /// went without a commit since `since`.
    pub fn longest_stall(&self, since: Instant) -> Duration {
        let now = Instant::now();
        let stall_of = |client| {
            wait::until("every client commits again", || {
                self.history().longest_gap(client, since, now)
            })
        };
        (0..self.threads.len())
            .map(stall_of)
            .max()
            .unwrap_or_default()
    }

    /// Stops the clients, and returns their commits.
    pub fn stop(mut self) -> History {
        self.shared.end.store(true, Ordering::SeqCst);
        wait::until("the clients stop", || {
            self.threads
                .iter()
                .all(JoinHandle::is_finished)
                .then_some(())
        });
        for thread in self.threads.drain(..) {
            thread.join().expect("no client has panicked");
        }
        std::mem::take(&mut self.history())
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.shared.end.store(true, Ordering::SeqCst);
        // A timeout must not hide a second writer.
        if thread::panicking()
            && let Ok(history) = self.shared.history.lock()
            && let Some(conflict) = history.conflict()
        {
            report::failure(&format!("two servers acknowledged commits: {conflict:?}"));
        }
    }
}

/// Connects to a port of 127.0.0.1 as [`APP`].
///
/// # Errors
/// If the connection or the login fails.
pub fn connect_as_app(port: u16) -> mysql::Result<Conn> {
    connect(port, READ_TIMEOUT)
}

fn connect(port: u16, timeout: Duration) -> mysql::Result<Conn> {
    let options = OptsBuilder::new()
        .ip_or_hostname(Some("127.0.0.1"))
        .tcp_port(port);
    let options = options.user(Some(APP)).prefer_socket(false);
    Conn::new(options.read_timeout(Some(timeout)))
}

fn send_requests(port: u16, shared: &Shared) {
    thread::scope(|scope| {
        for attempt in (1..).take_while(|_| !shared.end.load(Ordering::SeqCst)) {
            thread::sleep(shared.pause);
            if shared.is_suspended.load(Ordering::SeqCst) {
                continue;
            }
            scope.spawn(move || {
                let mut conn = connect(port, REQUEST_TIMEOUT)?;
                let server = conn.query_first("SELECT @@GLOBAL.port")?.expect("a port");
                commit(&mut conn, server, 0, attempt, shared)
            });
        }
    });
}

fn migrate(port: u16, shared: &Shared) {
    let grant = format!("GRANT SELECT ON shop.* TO {APP}");
    let statements = [
        "CREATE TABLE IF NOT EXISTS shop.staging (id INT PRIMARY KEY)",
        &grant,
        "DROP TABLE IF EXISTS shop.staging",
        &grant,
    ];
    let mut completed = 0;
    while !shared.end.load(Ordering::SeqCst) {
        thread::sleep(MIGRATION_PAUSE);
        let statement = statements[completed % statements.len()];
        if connect(port, REQUEST_TIMEOUT).is_ok_and(|mut conn| conn.query_drop(statement).is_ok()) {
            completed += 1;
        }
    }
    assert!(completed >= statements.len(), "the migration never ran");
}

fn run(client: usize, port: u16, shared: &Shared) {
    let mut attempt = 0;
    while !shared.end.load(Ordering::SeqCst) {
        if let Ok(conn) = connect_as_app(port) {
            // Any error is answered with a new connection.
            let _ = write(conn, client, &mut attempt, shared);
        }
        thread::sleep(RECONNECT_PAUSE);
    }
}

fn write(mut conn: Conn, client: usize, attempt: &mut u64, shared: &Shared) -> mysql::Result<()> {
    let server = conn.query_first("SELECT @@GLOBAL.port")?.expect("a port");
    while !shared.end.load(Ordering::SeqCst) {
        *attempt += 1;
        match commit(&mut conn, server, client, *attempt, shared) {
            Ok(()) => {}
            // Like many connection pools, the client stays with a server that has become read-only.
            Err(mysql::Error::MySqlError(error)) if error.code == READ_ONLY => {
                conn.query_drop("ROLLBACK")?
            }
            Err(error) => return Err(error),
        }
        thread::sleep(shared.pause);
    }
    Ok(())
}

/// Runs one transaction, and records it if it is acknowledged.
fn commit(
    conn: &mut Conn,
    server: u16,
    client: usize,
    attempt: u64,
    shared: &Shared,
) -> mysql::Result<()> {
    let started = Instant::now();
    let id = transact(conn, shared.workload, client, attempt)?;
    let ended = Instant::now();
    let mut history = shared.history.lock().expect("no client has panicked");
    history.commits.push(Commit {
        id,
        client,
        attempt,
        server,
        started,
        ended,
    });
    Ok(())
}

/// Commits one transaction, and returns the ID of its row in `shop.writes`.
fn transact(
    conn: &mut Conn,
    workload: Workload,
    client: usize,
    attempt: u64,
) -> mysql::Result<u64> {
    if workload == Workload::Oltp {
        let row = |back| client as u64 * STOCK_ROWS + attempt.saturating_sub(back) % STOCK_ROWS;
        let text = "REPEAT(HEX(RANDOM_BYTES(20)), 3)";
        for statement in [
            "BEGIN".to_owned(),
            format!("UPDATE shop.stock SET k = k + 1 WHERE id = {}", row(1)),
            format!("UPDATE shop.stock SET c = {text} WHERE id = {}", row(2)),
            format!("DELETE FROM shop.stock WHERE id = {}", row(0)),
            format!(
                "INSERT INTO shop.stock VALUES ({}, {attempt}, {text})",
                row(0)
            ),
        ] {
            conn.query_drop(statement)?;
        }
    }
    conn.query_drop(format!(
        "INSERT INTO shop.writes (client, attempt) VALUES ({client}, {attempt})"
    ))?;
    let id = conn.last_insert_id();
    if workload == Workload::Oltp {
        conn.query_drop("COMMIT")?;
    }
    Ok(id)
}
