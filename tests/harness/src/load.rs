//! Generates write load on a source and records which rows were committed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use mysql::Conn;
use mysql::prelude::Queryable;

use crate::mysqld::Server;
use crate::wait;

/// Identifies a row by worker and number.
pub type Id = (u64, u64);

/// Threads that insert one row per transaction into `load_.rows_`.
#[derive(Debug)]
pub struct Load {
    end: Arc<AtomicBool>,
    committed: Arc<AtomicU64>,
    longest_us: Arc<AtomicU64>,
    workers: Vec<JoinHandle<Vec<Id>>>,
}

/// Creates the table. Call it once per source.
pub fn prepare(source: &Server) {
    source.run(&[
        "CREATE DATABASE load_",
        "CREATE TABLE load_.rows_ (worker BIGINT UNSIGNED, number BIGINT UNSIGNED, pad VARBINARY(400), \
         PRIMARY KEY (worker, number))",
    ]);
}

impl Load {
    /// Starts `workers` threads, numbered from `first`, with a pause between two rows.
    pub fn start(source: &Server, first: u64, workers: u64, pause: Duration) -> Load {
        let end = Arc::new(AtomicBool::new(false));
        let committed = Arc::new(AtomicU64::new(0));
        let longest_us = Arc::new(AtomicU64::new(0));
        let workers = (first..first + workers)
            .map(|worker| {
                let conn = source.connect();
                let (end, committed) = (Arc::clone(&end), Arc::clone(&committed));
                let longest_us = Arc::clone(&longest_us);
                thread::spawn(move || insert(conn, worker, pause, &end, (&committed, &longest_us)))
            })
            .collect();
        Load {
            end,
            committed,
            longest_us,
            workers,
        }
    }

    /// Returns the longest commit latency since the last call, including commits that are still in
    /// progress.
    pub fn longest(&self) -> Duration {
        // By then, each worker has started a new commit.
        let enough = self.committed() + 2 * self.workers.len() as u64;
        wait::until("commits continue", || {
            (self.committed() >= enough).then_some(())
        });
        Duration::from_micros(self.longest_us.swap(0, Ordering::SeqCst))
    }

    /// Returns the number of rows whose commit has been confirmed so far.
    pub fn committed(&self) -> u64 {
        self.committed.load(Ordering::SeqCst)
    }

    /// Waits until some more commits have been confirmed.
    pub fn wait_progress(&self) {
        let before = self.committed();
        wait::until("commits continue", || {
            (self.committed() > before + 10).then_some(())
        });
    }

    /// Stops the load, and returns every row whose commit was confirmed.
    pub fn stop(self) -> BTreeSet<Id> {
        self.end.store(true, Ordering::SeqCst);
        let ended = self.workers.into_iter();
        ended
            .flat_map(|worker| worker.join().expect("a worker that did not fail"))
            .collect()
    }
}

fn insert(
    mut conn: Conn,
    worker: u64,
    pause: Duration,
    end: &AtomicBool,
    (committed, longest_us): (&AtomicU64, &AtomicU64),
) -> Vec<Id> {
    let mut rows = Vec::new();
    let mut number = 0;
    while !end.load(Ordering::SeqCst) {
        number += 1;
        let insert =
            format!("INSERT INTO load_.rows_ VALUES ({worker}, {number}, REPEAT('x', 300))");
        // The connection may be killed by a test that restarts the source.
        let began = Instant::now();
        if conn.query_drop(insert).is_err() {
            break;
        }
        longest_us.fetch_max(began.elapsed().as_micros() as u64, Ordering::SeqCst);
        rows.push((worker, number));
        committed.fetch_add(1, Ordering::SeqCst);
        thread::sleep(pause);
    }
    rows
}

/// Returns the rows that a server has.
pub fn rows(server: &Server) -> BTreeSet<Id> {
    server
        .rows("SELECT worker, number FROM load_.rows_")
        .into_iter()
        .collect()
}
