//! Provides a source with a binlog backlog, which is generated once and cached.

use std::fs::{self, File};
use std::thread;

use mysql::prelude::Queryable;

use crate::mysqld::{self, Server};
use crate::scratch::cache;

/// Approximate binlog size of a one-row transaction of [`Size::Small`].
const SMALL_BYTES: u64 = 500;
/// Size of the column data in a transaction of [`Size::Large`].
const LARGE_BYTES: u64 = 1_000_000;
/// Server flags that keep the cache from growing beyond the backlog, and allow many readers. With
/// 256 lagging readers, MySQL can exhaust the kernel's TCP memory, and some readers then receive
/// nothing for longer than its default write timeout of one minute.
const FLAGS: &[&str] = &[
    "--innodb-redo-log-capacity=32M",
    "--max-connections=400",
    "--net-write-timeout=600",
];
/// Number of connections that fill a backlog.
const WRITERS: u64 = 2;

/// The size of a backlog's transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// One row, about 500 bytes of binlog.
    Small,
    /// One row of 1 MB.
    Large,
}

impl Size {
    /// Returns the display name.
    pub fn name(self) -> &'static str {
        match self {
            Size::Small => "small",
            Size::Large => "large",
        }
    }
}

/// A running source with a backlog. No other process uses its directory in the meantime.
#[derive(Debug)]
pub struct Backlog {
    /// The server, which must not be written to.
    pub source: Server,
    _lock: Option<File>,
}

impl Backlog {
    /// Returns the number of transactions.
    pub fn transactions(&self) -> u64 {
        let executed = self.source.executed();
        let last = executed
            .rsplit(['-', ':'])
            .next()
            .and_then(|number| number.parse().ok());
        last.unwrap_or_else(|| panic!("one interval expected: {executed}"))
    }

    /// Returns the size of this many transactions, slightly underestimated because each start of
    /// the source adds bytes that belong to no transaction.
    pub fn bytes_of(&self, transactions: u64) -> u64 {
        self.source.binlog_bytes() * transactions / (self.transactions() + 1)
    }
}

/// Starts a source with about `bytes` of binlog, generating it if it is not cached.
pub fn source(size: Size, bytes: u64) -> Backlog {
    let name = format!(
        "{}-{}-{}mib",
        mysqld::exact_version(mysqld::Version::DEFAULT),
        size.name(),
        bytes >> 20
    );
    let directory = cache().join("backlogs").join(name);
    fs::create_dir_all(&directory)
        .unwrap_or_else(|e| panic!("cannot make {}: {e}", directory.display()));
    let lock = File::create(directory.join("lock")).expect("a lock file in the cache");
    lock.lock().expect("the lock of the backlog");
    let done = directory.join("done");
    if !done.exists() {
        let mut source = Server::start_in(&directory, "backlog", FLAGS);
        fill(&source, size, bytes);
        source.stop();
        fs::write(&done, "").expect("a mark in the cache");
    }
    Backlog {
        source: Server::start_on(&directory, "backlog", FLAGS),
        _lock: Some(lock),
    }
}

/// Like [`source`], with this server and without the cache.
pub fn on(source: Server, size: Size, bytes: u64) -> Backlog {
    fill(&source, size, bytes);
    Backlog {
        source,
        _lock: None,
    }
}

fn fill(source: &Server, size: Size, bytes: u64) {
    let (pad, each) = match size {
        Size::Small => ("REPEAT('r', 208)", SMALL_BYTES),
        Size::Large => ("REPEAT(SHA2(n, 256), 15625)", LARGE_BYTES),
    };
    source.run(&[
        "CREATE DATABASE backlog",
        "CREATE TABLE backlog.b (writer INT, n INT, v LONGBLOB, PRIMARY KEY (writer, n))",
        &format!(
            "CREATE PROCEDURE backlog.fill(w INT, count INT) BEGIN DECLARE n INT DEFAULT 0; \
             WHILE n < count DO INSERT INTO backlog.b VALUES (w, n, {pad}); SET n = n + 1; \
             END WHILE; END"
        ),
    ]);
    let count = bytes / each / WRITERS;
    thread::scope(|scope| {
        for writer in 0..WRITERS {
            let call = format!("CALL backlog.fill({writer}, {count})");
            scope.spawn(move || {
                source
                    .connect()
                    .query_drop(call)
                    .expect("rows of the backlog")
            });
        }
    });
    source.run(&["TRUNCATE TABLE backlog.b"]);
}
