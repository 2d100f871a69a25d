//! Plays what people do to their servers while a round's faults strike.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle, sleep};
use std::time::Duration;

use kingbus_harness::mysqld::Server;
use kingbus_harness::replica_set::{ReplicaSet, connect_as_app};
use mysql::prelude::Queryable;
use mysql::{Conn, Row};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

const SETTINGS: [(&str, &str); 5] = [
    ("sql_mode", "'ANSI,NO_BACKSLASH_ESCAPES'"),
    ("sql_select_limit", "1"),
    ("max_execution_time", "300"),
    ("time_zone", "'+09:00'"),
    ("wait_timeout", "3"),
];
const LOCKS: [&str; 2] = ["FLUSH TABLES WITH READ LOCK", "LOCK INSTANCE FOR BACKUP"];
const ACKNOWLEDGEMENTS: &str = "rpl_semi_sync_source_wait_for_replica_count";

/// The value of `client` in the rows of the XA client.
const XA_CLIENT: u32 = 1002;

#[derive(Debug)]
pub(crate) struct Habits {
    /// A global variable on every server.
    setting: Option<(&'static str, &'static str)>,
    /// Whether the candidates would wait for two semi-sync replicas.
    needs_two_replicas: bool,
    has_idle_root: bool,
    /// The pause between the phases of an XA client on the source.
    xa_pause: Option<Duration>,
    /// A lock on one candidate, and how long it is held.
    backup: Option<(&'static str, Duration)>,
}

/// The sessions of a round's habits.
pub(crate) struct Sessions {
    _roots: Vec<Conn>,
    is_over: Arc<AtomicBool>,
    backup: Option<JoinHandle<()>>,
    /// Returns the attempts whose `XA COMMIT` succeeded.
    xa_client: Option<JoinHandle<Vec<u64>>>,
}

impl Habits {
    pub(crate) fn choose(random: &mut StdRng) -> Habits {
        let duration = Duration::from_millis(random.random_range(500..8_000));
        Habits {
            setting: SETTINGS
                .choose(random)
                .copied()
                .filter(|_| random.random_bool(0.6)),
            needs_two_replicas: random.random_bool(0.3),
            has_idle_root: random.random_bool(0.5),
            xa_pause: random.random_bool(0.4).then_some(duration / 16),
            backup: LOCKS
                .choose(random)
                .map(|lock| (*lock, duration))
                .filter(|_| random.random_bool(0.3)),
        }
    }

    pub(crate) fn begin(&self, set: &ReplicaSet, source: usize, round: u64) -> Sessions {
        let roots = set
            .servers
            .iter()
            .filter(|_| self.has_idle_root)
            .map(Server::connect)
            .collect();
        let is_over = Arc::new(AtomicBool::new(false));
        let xa_client = self.xa_pause.map(|pause| {
            let (conn, is_over) = (connect_as_app(set.servers[source].port()), is_over.clone());
            thread::spawn(move || {
                write_with_xa(conn.expect("a connection"), round << 20, pause, &is_over)
            })
        });
        let backup = self.backup.map(|(lock, duration)| {
            let mut conn = set.servers[(source + 1) % set.servers.len()].connect();
            conn.query_drop(lock).expect("a lock");
            thread::spawn(move || {
                sleep(duration);
                drop(conn);
            })
        });
        for (at, server) in set.servers.iter().enumerate() {
            let count =
                (self.needs_two_replicas && at != source).then_some((ACKNOWLEDGEMENTS, "2"));
            for (name, value) in self.setting.into_iter().chain(count) {
                server.run(&[&format!("SET GLOBAL {name} = {value}")]);
            }
        }
        Sessions {
            _roots: roots,
            is_over,
            backup,
            xa_client,
        }
    }

    /// Ends everything but the idle sessions. The semi-sync replica count is left to kingbus.
    pub(crate) fn end(&self, set: &ReplicaSet, sessions: &mut Sessions) {
        sessions.is_over.store(true, Ordering::Relaxed);
        for (server, (name, _)) in set
            .servers
            .iter()
            .flat_map(|server| Some(server).zip(self.setting))
        {
            // An eviction can kill this session.
            kingbus_harness::wait::until("the setting is reset", || {
                server
                    .connect()
                    .query_drop(format!("SET GLOBAL {name} = DEFAULT"))
                    .ok()
            });
        }
        if let Some(backup) = sessions.backup.take() {
            backup.join().expect("the backup ends");
        }
    }
}

impl Sessions {
    /// Whether the XA client has stopped, so that a prepared transaction is no longer its own to finish.
    pub(crate) fn is_xa_over(&self) -> bool {
        self.xa_client.as_ref().is_none_or(JoinHandle::is_finished)
    }

    pub(crate) fn assert_stored(self, source: &Server) {
        let committed = self
            .xa_client
            .map(|client| client.join().expect("the XA client ends"));
        let stored: Vec<u64> = source.rows(&format!(
            "SELECT attempt FROM shop.writes WHERE client = {XA_CLIENT}"
        ));
        for attempt in committed.into_iter().flatten() {
            assert!(
                stored.contains(&attempt),
                "XA transaction {attempt} is lost"
            );
        }
    }
}

fn write_with_xa(mut conn: Conn, first: u64, pause: Duration, is_over: &AtomicBool) -> Vec<u64> {
    let mut commit = |attempt: u64| -> mysql::Result<()> {
        conn.query_drop(format!("XA START '{attempt}'"))?;
        conn.query_drop(format!(
            "INSERT INTO shop.writes (client, attempt) VALUES ({XA_CLIENT}, {attempt})"
        ))?;
        conn.query_drop(format!("XA END '{attempt}'"))?;
        for phase in ["PREPARE", "COMMIT"] {
            sleep(pause);
            conn.query_drop(format!("XA {phase} '{attempt}'"))?;
        }
        Ok(())
    };
    (first..)
        .take_while(|attempt| !is_over.load(Ordering::Relaxed) && commit(*attempt).is_ok())
        .collect()
}

/// Rolls back the prepared transactions, as a transaction manager does after a lost connection.
pub(crate) fn recover_xa(server: &Server, is_logged: bool) {
    let mut conn = server.connect();
    let prepared: Vec<Row> = conn.query("XA RECOVER").unwrap_or_default();
    for xid in prepared
        .iter()
        .filter_map(|row| row.get::<String, _>("data"))
    {
        let statements = [
            format!("SET sql_log_bin = {is_logged}"),
            format!("XA ROLLBACK '{xid}'"),
        ];
        // The caller tries again.
        let _ = statements
            .iter()
            .try_for_each(|statement| conn.query_drop(statement));
    }
}
