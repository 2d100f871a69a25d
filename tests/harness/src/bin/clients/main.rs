//! Runs real clients against a source and against a node that replicates from it, and documents
//! which ones work. Started by `ci/clients`.

#![allow(clippy::print_stdout, reason = "it tells how far it is")]

mod cdc_tools;
mod mysql_tools;
mod older_mysql;
mod page;
mod readers;
mod replicas;

use std::fs;
use std::panic::{self, AssertUnwindSafe};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::side_by_side::SideBySide;

/// The source's initial data: columns of many types, three binlog files, and marker rows at which
/// readers stop.
const BEFORE: &[&str] = &[
    "SET NAMES utf8mb4 COLLATE utf8mb4_general_ci",
    "CREATE DATABASE shop",
    "CREATE TABLE shop.kinds (id INT PRIMARY KEY, price DECIMAL(10, 2), at DATETIME(3), \
     size ENUM('s', 'm'), code VARBINARY(20), name TEXT, flags BIT(3), since YEAR, total BIGINT UNSIGNED)",
    "CREATE TABLE shop.orders (id INT PRIMARY KEY, name VARCHAR(50), \
     at TIMESTAMP(6) DEFAULT CURRENT_TIMESTAMP(6))",
    "CREATE TABLE shop.stops (id INT)",
    "INSERT INTO shop.kinds VALUES (1, 1.50, '2020-02-29 01:02:03.456', 'm', 'a code', 'Käse', b'101', 2020, \
     18446744073709551615), (2, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL)",
    "INSERT INTO shop.orders (id, name) VALUES (1, 'one'), (2, 'two')",
    "FLUSH BINARY LOGS",
    "UPDATE shop.orders SET name = 'changed' WHERE id = 1",
    "INSERT INTO shop.stops VALUES (1)",
    "INSERT INTO shop.orders (id, name) VALUES (3, 'three')",
    "FLUSH BINARY LOGS",
    "DELETE FROM shop.orders WHERE id = 2",
    "INSERT INTO shop.stops VALUES (2)",
];

/// Flags that let older replicas recognize the collations, readers know the column names, and
/// Debezium read the tables.
const FLAGS: &[&str] = &[
    "--character-set-server=utf8mb4",
    "--collation-server=utf8mb4_general_ci",
    "--binlog-row-metadata=FULL",
];

/// Maximum length of a failure message. Some contain a client's entire output.
const FAILURE_CHARS_MAX: usize = 1000;

#[derive(Parser)]
struct Arguments {
    /// Fails if the page is out of date, instead of rewriting it
    #[arg(long)]
    check: bool,
    /// Path of the compatibility page
    #[arg(long)]
    page: PathBuf,
    /// Directory with the readers' sources and lock files
    #[arg(long)]
    sources: PathBuf,
    /// Directory with their Python packages
    #[arg(long)]
    packages: PathBuf,
    /// The reader in Rust
    #[arg(long)]
    mysql_async: PathBuf,
    /// Directory that ci/servers installs into
    #[arg(long)]
    servers: PathBuf,
    /// Tries only clients with this in their name or version, and writes nothing
    only: Option<String>,
}

/// One row of the compatibility table.
struct Client {
    name: &'static str,
    version: String,
    settings: &'static str,
    /// Features that kingbus can never support for this client.
    never: &'static str,
    checks: Vec<Check>,
}

/// A feature that a client should support.
struct Check {
    name: String,
    /// Panics if the check fails.
    run: Box<dyn Fn(&SideBySide)>,
}

impl Check {
    fn new(name: &str, run: impl Fn(&SideBySide) + 'static) -> Check {
        Check {
            name: name.to_owned(),
            run: Box::new(run),
        }
    }

    /// Runs the check and returns the failure message, if any.
    fn failure(&self, both: &SideBySide) -> Option<String> {
        let panic = panic::catch_unwind(AssertUnwindSafe(|| (self.run)(both))).err()?;
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or(panic.downcast_ref::<&str>().copied());
        let text = text.unwrap_or("a panic without a text");
        Some(text.chars().take(FAILURE_CHARS_MAX).collect())
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let only = arguments.only.as_deref().unwrap_or_default();
    let cdc_tables = cdc_tools::tables(only);
    kingbus_harness::wait::TIMEOUT_S.store(300, std::sync::atomic::Ordering::Relaxed);
    // Failed checks are reported together with the results.
    panic::set_hook(Box::new(|_| ()));
    let mut clients = replicas::clients(&arguments);
    clients.extend(mysql_tools::clients(Version::V9_7));
    // The rows of one MySQL version need none of the readers' packages.
    if only.parse::<Version>().is_err() {
        clients.extend(readers::clients(&arguments));
    }
    let mut groups = vec![(Version::V9_7, clients)];
    groups.extend(older_mysql::VERSIONS.map(|version| (version, older_mysql::clients(version))));
    let mut results = Vec::new();
    for (source, mut clients) in groups {
        clients.retain(|client| client.name.contains(only) || client.version == only);
        if !clients.is_empty() {
            results.extend(rows(source, &clients));
        }
    }

    if arguments.only.is_some() {
        print!("{}{cdc_tables}", page::table(results));
        return ExitCode::SUCCESS;
    }
    let page = page::write(results, &cdc_tables);
    if !arguments.check {
        fs::write(&arguments.page, page).expect("the page is written");
    } else if fs::read_to_string(&arguments.page).unwrap_or_default() != page {
        println!("{} should be:\n{page}", arguments.page.display());
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Runs the clients against a source of this version and a node, and returns their table rows.
fn rows(source: Version, clients: &[Client]) -> Vec<page::Row> {
    let is_known = |flag: &&str| source > Version::V5_7 || !flag.contains("row-metadata");
    let flags: Vec<&str> = FLAGS.iter().copied().filter(is_known).collect();
    let both = SideBySide::start("clients", Versions::all(source), &flags, BEFORE);
    both.source.run(&[
        "SET SESSION sql_log_bin = 0",
        "GRANT SELECT, RELOAD, SHOW DATABASES, LOCK TABLES ON *.* TO repl@'%'",
    ]);
    let row = |client: &Client| {
        let mut works = Vec::new();
        for check in &client.checks {
            let failure = check.failure(&both);
            works.push(failure.is_none());
            let result = failure.map_or("works".to_owned(), |text| format!("FAILS: {text}"));
            println!(
                "{} {}: {}: {result}",
                client.name, client.version, check.name
            );
        }
        page::row(client, &works)
    };
    clients.iter().map(row).collect()
}
