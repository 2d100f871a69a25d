//! Runs a sink that reads from a replica, compares its copy with the source, and has it repaired.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use kingbus_api::sink_tables::TableSet;
use kingbus_harness::check::wait_same_executed;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::replica_set::{Layout, ReplicaSet};
use kingbus_harness::{cdc, wait};
use mysql::prelude::Queryable;

use super::super::consumer::{items, text};
use super::super::source::{Class, Name, Row, Table, Tables, quote_table, read_tables};
use super::super::workload::Workload;
use super::cases::Cases;
use super::destination::Destination;
use super::writes::{FULL_IMAGES, log_settings};
use crate::sinks::words;
use crate::snapshot::fail_over;

/// The names of the selected databases start with these.
const PREFIXES: [&str; 4] = ["control", "inside", "one", "two"];
/// It gets only ordinary writes.
const CONTROL: &str = "control.t";
/// Writes during a repair can make a table stale again, so there are only this many passes of them.
const REPAIR_WRITES: usize = 3;
const REPAIR_WRITES_PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct Trial {
    set: ReplicaSet,
    destination: Arc<Mutex<Destination>>,
    cases: Cases,
    repairs_automatically: bool,
    is_throttled: bool,
    /// The source's selected tables, as last read.
    tables: Tables,
    /// Those with rows that have just had random DDL.
    altered: Vec<Name>,
    /// How many of those needed no repair.
    live_altered: usize,
    /// The rounds that would count them, but whose statements leave no table live.
    blind_rounds: usize,
    /// How many random statements have changed no row of a live table, and how many of those made it stale.
    harmless: usize,
    needless: usize,
    wrong: BTreeSet<Name>,
}

/// The tables and groups that are not live, each with its reason, or an empty one if it is being read.
type Excused = BTreeMap<String, String>;

impl Trial {
    pub(crate) fn start(version: Version) -> Trial {
        let layout = Layout {
            versions: Versions::all(version),
            semi_sync: false,
            ..Layout::PAIR
        };
        let set = ReplicaSet::start("differential-copy", layout);
        let source = &set.servers[0];
        cdc::create_accounts(source);
        // Parallel workers fail at a reused XID, and in 5.7 at foreign keys between databases.
        set.servers[1].run_translated(&[
            "STOP REPLICA",
            "SET GLOBAL replica_parallel_workers = 1",
            "START REPLICA",
        ]);
        if version.is_mariadb() {
            source.run(&["GRANT SLAVE MONITOR ON *.* TO reader"]);
        }
        source.run(&[
            "CREATE DATABASE control",
            "CREATE TABLE control.t (id INT KEY, v TEXT)",
            // The server does not use this index as the key.
            "CREATE TABLE control.prefixed (a VARCHAR(9) NOT NULL, v INT, UNIQUE (a(3)))",
            "INSERT INTO control.prefixed VALUES ('first', 1), ('second', 2)",
            "INSERT INTO control.t VALUES (11, 'a'), (12, 'b'), (13, NULL)",
        ]);
        wait_same_executed(source, &set.servers[1]);
        cdc::set_query_server(
            set.follower(),
            &["--host", "127.0.0.1", "--port", &set.port(1).to_string()],
        );
        for prefix in &PREFIXES[1..] {
            // Each pattern must match a table.
            source.run(&[
                &format!("CREATE DATABASE {prefix}"),
                &format!("CREATE TABLE {prefix}.t (id INT KEY)"),
            ]);
        }
        set.cluster.wait_executed(&source.executed());
        let (address, destination) = Destination::listen();
        let trial = Trial {
            set,
            destination,
            cases: Cases::default(),
            repairs_automatically: false,
            is_throttled: false,
            tables: Tables::new(),
            altered: Vec::new(),
            live_altered: 0,
            blind_rounds: 0,
            harmless: 0,
            needless: 0,
            wrong: BTreeSet::new(),
        };
        trial.command(&format!(
            "sinks add s --url http://{address}/ --tables {}*.* --snapshot --markers \
             --resnapshot-interval 1s",
            PREFIXES.join("*.*,")
        ));
        trial
    }

    /// Continues on new servers, with the results so far.
    pub(crate) fn restart(self, version: Version) -> Trial {
        drop(self.set);
        Trial {
            live_altered: self.live_altered,
            blind_rounds: self.blind_rounds,
            harmless: self.harmless,
            needless: self.needless,
            wrong: self.wrong,
            ..Trial::start(version)
        }
    }

    pub(crate) fn source(&self) -> &Server {
        self.set
            .servers
            .iter()
            .find(|server| server.is_running())
            .expect("a source")
    }

    pub(crate) fn set_automatic_repair(&mut self, is_on: bool) {
        self.repairs_automatically = is_on;
        let policy = if is_on { "resnapshot" } else { "alert" };
        self.command(&format!("sinks set s --on-stale {policy}"));
    }

    /// Promotes the query server. The snapshot lasts into the next round.
    pub(crate) fn fail_over_during_snapshot(&mut self) {
        self.command("sinks set s --snapshot-rate 5");
        self.command("sinks reset s --snapshot");
        fail_over(&mut self.set);
        self.is_throttled = true;
    }

    /// Returns false if DDL has left a table that the source cannot open.
    pub(crate) fn play_round(&mut self, workload: &mut Workload) -> bool {
        if !self.change_random_tables(workload) {
            return false;
        }
        let source = &self.set.servers[self.set.source_index()];
        let is_blind = self.cases.play_round(source, &mut workload.generator);
        if std::mem::take(&mut self.is_throttled) {
            self.command("sinks set s --snapshot-rate 1000000");
        }
        let excused = self.compare(workload);
        if !self.repairs_automatically {
            // On a slow machine, the first snapshot is still running.
            let mut stale = excused.clone();
            stale.retain(|_, reason| !reason.is_empty());
            self.blind_rounds += usize::from(is_blind && stale.contains_key("*.*"));
            self.live_altered += self
                .altered
                .iter()
                .filter(|name| !covers(&stale, name))
                .count();
        }
        self.request_repair(&excused);
        for _ in 0..REPAIR_WRITES {
            thread::sleep(REPAIR_WRITES_PAUSE);
            for (name, table) in &self.tables {
                // The actions of the cases rely on their rows.
                if name.0 == "control" || workload.owns(name) {
                    workload.write(name, table, FULL_IMAGES.to_owned());
                }
            }
        }
        self.catch_up();
        self.wait_repaired();
        assert_eq!(self.compare(workload), Excused::new());
        true
    }

    /// Returns false if DDL has left a table that the source cannot open.
    pub(crate) fn change_random_tables(&mut self, workload: &mut Workload) -> bool {
        let earlier = self.tables.clone();
        self.altered = workload.alter_each(&self.tables);
        if !self.read_tables(workload) {
            return false;
        }
        self.altered.retain(|name| {
            self.tables
                .get(name)
                .is_some_and(|table| !table.rows.is_empty())
        });
        if !self.repairs_automatically {
            self.count_needless_marks(&earlier);
        }
        for (name, table) in &self.tables {
            if !can_be_copied(table, self.source().version()) {
                assert!(workload.run_dml(format!("DROP TABLE {}", quote_table(name))));
            } else if name.0 == "control" || workload.owns(name) && table.rows.is_empty() {
                workload.write(name, table, FULL_IMAGES.to_owned());
            } else if workload.owns(name) {
                let settings = log_settings(&mut workload.generator, self.source().version());
                workload.write(name, table, settings);
            }
        }
        true
    }

    pub(crate) fn finish(self, live_altered_min: usize) {
        eprintln!("{} tables were live after random DDL", self.live_altered);
        eprintln!(
            "{} of {} harmless statements made a table stale",
            self.needless, self.harmless
        );
        assert!(self.wrong.is_empty(), "wrong copies: {:?}", self.wrong);
        assert!(
            self.needless * 10 < self.harmless.max(20),
            "too many needless marks"
        );
        assert!(
            self.live_altered + self.blind_rounds >= live_altered_min,
            "too many tables were stale"
        );
    }

    fn count_needless_marks(&mut self, earlier: &Tables) {
        self.catch_up();
        let excused = wait::until("the sink has stored its position", || self.excused());
        for name in &self.altered {
            let (old, new) = (&earlier[name], &self.tables[name]);
            if old.key == new.key
                && values(old) == values(new)
                && !has_lost_column(old, new)
                && !is_lossy_conversion(old, new, self.source().version())
            {
                let reason = excused.get(&TableSet::Table(name.clone()).to_string());
                self.harmless += 1;
                if let Some(reason @ ("altered" | "key-changed" | "unknown-ddl")) =
                    reason.map(String::as_str)
                {
                    eprintln!(
                        "needless mark, {reason}: {:?}\n{:?}",
                        old.definition, new.definition
                    );
                    self.needless += 1;
                }
            }
        }
    }

    /// Compares all tables that the sink does not excuse, including those that the source has dropped.
    fn compare(&mut self, workload: &mut Workload) -> Excused {
        assert!(self.read_tables(workload));
        self.catch_up();
        let (excused, mut copies) = wait::until("the sink has stored its position", || {
            let excused = self.excused()?;
            let copies = self.destination.lock().expect("no panic").tables.clone();
            (self.excused()? == excused).then_some((excused, copies))
        });
        eprintln!("not live: {excused:?}");
        if let Some(reason) = excused.get(CONTROL).filter(|reason| !reason.is_empty()) {
            assert_eq!(Some(reason), excused.get("*.*"), "{CONTROL} is stale");
        }
        for name in self.tables.keys() {
            copies.entry(name.clone()).or_default();
        }
        for (name, copy) in copies.iter().filter(|(name, _)| !covers(&excused, name)) {
            let table = self.tables.get(name).cloned().unwrap_or_default();
            let Some(difference) = copy.difference(&table) else {
                continue;
            };
            if self.wrong.insert(name.clone()) {
                eprintln!(
                    "wrong copy of {name:?}: {difference}\n{:?}",
                    table.definition
                );
            }
        }
        excused
    }

    fn wait_repaired(&self) {
        let repaired = wait::poll(|| {
            let status = self.set.status()?;
            if status["consumers"][0]["snapshot"] != "complete" {
                return None;
            }
            let excused = self.excused()?;
            self.drop_irreparable_tables(&excused);
            self.request_repair(&excused);
            excused.is_empty().then_some(())
        });
        assert!(
            repaired.is_some(),
            "not repaired: {}",
            self.command("sinks show s")
        );
    }

    /// A table with corrupt members, or with equal ones in its key, rightly stays stale.
    fn drop_irreparable_tables(&self, excused: &Excused) {
        let copies = self.destination.lock().expect("no panic").tables.clone();
        let is_irreparable = |name: &&Name| {
            let reason = excused.get(&TableSet::Table(Name::clone(name)).to_string());
            reason.is_some_and(|reason| reason == "inexact-value")
                && (copies[*name].has_invalid_member()
                    || self.tables.get(*name).is_some_and(Table::has_ambiguous_key))
        };
        for name in copies.keys().filter(is_irreparable) {
            let table = quote_table(name);
            if self
                .source()
                .connect()
                .query_drop(format!("DROP TABLE {table}"))
                .is_ok()
            {
                eprintln!("dropped {table}, which cannot be repaired");
                self.catch_up();
            }
        }
    }

    fn request_repair(&self, excused: &Excused) {
        if !self.repairs_automatically && !excused.is_empty() {
            self.command("sinks repair s");
        }
    }

    /// Returns `None` unless the stored position has caught up.
    fn excused(&self) -> Option<Excused> {
        if self.set.status()?["sinks"][0]["lag_transactions"] != 0 {
            return None;
        }
        let sink = self.set.follower().call("GET", "/v1/sinks/s", "").json();
        let tables = items(&sink["tables"]);
        assert!(sink["tables"].is_array(), "{sink}");
        let excused = tables.iter().filter(|row| row["state"] != "live");
        Some(
            excused
                .map(|row| {
                    (
                        text(&row["table"]).to_owned(),
                        text(&row["reason"]).to_owned(),
                    )
                })
                .collect(),
        )
    }

    fn catch_up(&self) {
        self.set.cluster.wait_executed(&self.source().executed());
        if self.set.servers[0].is_running() {
            wait_same_executed(self.source(), &self.set.servers[1]);
        }
    }

    fn read_tables(&mut self, workload: &mut Workload) -> bool {
        let mut databases: Vec<String> = self.source().rows("SHOW DATABASES");
        databases.retain(|name| PREFIXES.iter().any(|prefix| name.starts_with(prefix)));
        let Some(tables) = read_tables(&mut workload.dml, &databases, &self.tables) else {
            return false;
        };
        self.tables = tables;
        true
    }

    fn command(&self, line: &str) -> String {
        self.set.follower().succeeds(&words(line))
    }
}

/// Without a key, a snapshot needs InnoDB, and a MariaDB replica stops at a table with a spatial index.
/// That replica also crashes at a key of no bytes.
fn can_be_copied(table: &Table, version: Version) -> bool {
    let has = |part| table.definition.iter().any(|text| text.contains(part));
    if table.key.is_empty() {
        return has("ENGINE=InnoDB") && !(version.is_mariadb() && has("SPATIAL KEY"));
    }
    let mut key = table
        .columns
        .iter()
        .filter(|column| table.key.contains(&column.name));
    !version.is_mariadb()
        || key.any(|column| !["char(0)", "binary(0)"].contains(&&*column.column_type))
}

/// Returns a table's rows as a copy has them, in which a missing column is null.
fn values(table: &Table) -> Vec<String> {
    let text = |row: &Row| {
        let cells = row.iter().filter(|(_, cell)| {
            cell.plain.as_ref().is_some_and(|value| !value.is_null())
                || cell.base64.as_ref().is_some_and(|value| !value.is_null())
        });
        format!("{:?}", Vec::from_iter(cells))
    };
    let mut rows = Vec::from_iter(table.rows.iter().map(text));
    rows.sort();
    rows
}

/// The binlog does not tell whether a column that is dropped or renamed had only nulls.
fn has_lost_column(old: &Table, new: &Table) -> bool {
    let mut rows = old.rows.iter().zip(&new.rows);
    rows.any(|(old, new)| old.keys().any(|column| !new.contains_key(column)))
}

/// Whether other rows could have changed, which the binlog does not tell. The server replaces the
/// characters that a character set does not have, and reformats JSON. MariaDB evaluates a generated
/// column in its table's character set.
fn is_lossy_conversion(old: &Table, new: &Table, version: Version) -> bool {
    let is_reevaluated = version.is_mariadb() && old.default_charset() != new.default_charset();
    old.columns.iter().any(|old| {
        let mut same = new.columns.iter().filter(|new| new.name == old.name);
        same.any(|new| {
            new.charset != old.charset && new.charset != "utf8mb4"
                || new.class == Class::Json && old.class != Class::Json
                || new.is_generated && is_reevaluated
        })
    })
}

fn covers(excused: &Excused, name: &Name) -> bool {
    [
        TableSet::All,
        TableSet::Database(name.0.clone()),
        TableSet::Table(name.clone()),
    ]
    .iter()
    .any(|tables| excused.contains_key(&tables.to_string()))
}
