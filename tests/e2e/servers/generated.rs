//! Compares generated tables with planted differences, while they are written to.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{env, thread};

use kingbus_harness::check::{checksums, wait_same_executed};
use kingbus_harness::mysqld::{Server, Version};
use mysql::prelude::Queryable;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde_json::Value;

use super::{address, pair, tamper};

/// A column type, and a value that differs between neighboring numbers `#`.
type Type = (&'static str, &'static str);

const VALUES: [Type; 24] = [
    ("TINYINT", "# % 200 - 100"),
    ("INT UNSIGNED ZEROFILL", "4294967295 - #"),
    ("BIGINT", "-9223372036854775807 + #"),
    ("DECIMAL(30, 10)", "# / 7"),
    ("FLOAT", "1 + # / 4e6"),
    ("DOUBLE", "1e100 + # * 1e86"),
    ("BIT(13)", "# % 8000"),
    ("YEAR", "1901 + # % 200"),
    ("DATE", "DATE '2020-01-01' + INTERVAL # DAY"),
    ("TIME(3)", "SEC_TO_TIME(-# / 8)"),
    (
        "DATETIME(6)",
        "TIMESTAMP '2020-01-01 00:00:00' + INTERVAL # MICROSECOND",
    ),
    ("TIMESTAMP(2) NULL", "FROM_UNIXTIME(1600000000 + # / 100)"),
    ("CHAR(8) CHARSET latin1", "ELT(1 + # % 3, 'é', 'É', 'e')"),
    (
        "VARCHAR(9) CHARSET utf8mb4",
        "ELT(1 + # % 3, '', ' ', NULL)",
    ),
    ("TEXT CHARSET utf16", "CONCAT('ß\"\\\\', #)"),
    ("BINARY(6)", "UNHEX(HEX(#))"),
    ("VARBINARY(9)", "REPEAT(0x00, # % 3)"),
    ("BLOB", "REPEAT(UNHEX(SHA2(#, 256)), 9)"),
    ("ENUM('a', 'b', '1')", "1 + # % 3"),
    ("SET('x', 'y', 'z')", "# % 8"),
    (
        "JSON",
        "JSON_OBJECT('n', #, 'list', JSON_ARRAY(1e0, 'é', NULL))",
    ),
    ("JSON", "ELT(1 + # % 2, 'null', NULL)"),
    ("POINT", "POINT(#, 0.1)"),
    ("INT", "NULLIF(# % 2, 1)"),
];

/// A key column with a unique value for each number, and the rest of the table's keys.
const KEYS: [(Type, &str); 13] = [
    (("INT", "#"), ", PRIMARY KEY (k)"),
    (
        ("BIGINT UNSIGNED", "18446744073709551615 - #"),
        ", PRIMARY KEY (k DESC)",
    ),
    (
        (
            "VARCHAR(20) CHARSET utf8mb4",
            "CONCAT(ELT(1 + # % 4, 'é', 'E', '''', '\\\\'), #)",
        ),
        ", PRIMARY KEY (k)",
    ),
    (
        (
            "CHAR(12) CHARSET latin1",
            "CONCAT(ELT(1 + # % 2, 'ä', 'Z'), #)",
        ),
        ", UNIQUE (k)",
    ),
    (
        ("BINARY(16)", "UNHEX(LEFT(SHA2(#, 256), 20))"),
        ", PRIMARY KEY (k)",
    ),
    (("ENUM('z', 'a')", "1 + # % 2"), ", PRIMARY KEY (k, n)"),
    (("SET('z', 'a')", "# % 4"), ", PRIMARY KEY (k, n)"),
    (
        (
            "DATETIME(3)",
            "TIMESTAMP '2020-01-01 00:00:00' + INTERVAL # DIV 9 SECOND",
        ),
        ", PRIMARY KEY (k, n)",
    ),
    (("DECIMAL(9, 3)", "# / 8 - 9"), ", PRIMARY KEY (k)"),
    (("FLOAT", "# / 10"), ", PRIMARY KEY (k)"),
    (
        ("TEXT", "CONCAT(#, REPEAT('x', 40))"),
        ", PRIMARY KEY (k(20))",
    ),
    (("INT", "#"), ""),
    (("VARCHAR(9)", "#"), ""),
];

const TABLES: usize = 4;
const ROWS: u32 = 700;

/// The load writes only to rows below this number, and most differences are planted above it.
const COLD: u32 = 40;

/// The row that the load updates most, and never deletes.
const HOT: u32 = 1;

struct Table {
    name: String,
    key: Type,
    keys: &'static str,
    columns: Vec<Type>,
}

/// For each table that differs, the kind of each row's difference, in order.
type Differences = BTreeMap<String, Vec<String>>;

#[derive(Debug, Default)]
struct Score {
    tables: usize,
    unchecked: usize,
    planted: usize,
    /// The runs in which a naive comparison saw a difference before any was planted.
    naive_failures: u64,
}

#[test]
fn mysql() {
    run(Version::V8_4, 0, 2);
}

#[test]
fn slow_mysql() {
    run(Version::V8_4, 1_000, runs());
}

#[test]
fn slow_mariadb() {
    run(Version::Maria11_8, 2_000, runs());
}

fn runs() -> u64 {
    env::var("KINGBUS_COMPARE_RUNS").map_or(10, |runs| runs.parse().expect("a number"))
}

fn run(version: Version, first_seed: u64, runs: u64) {
    let (set, operator) = pair("generated", version);
    let (source, replica) = (&set.servers[0], &set.servers[1]);
    let mut score = Score::default();
    for seed in first_seed..first_seed + runs {
        let mut random = StdRng::seed_from_u64(seed);
        let tables = create(source, &mut random);
        wait_same_executed(source, replica);
        let is_minimal = random.random_bool(0.5);
        let is_done = AtomicBool::new(false);
        let (planted, outcome) = thread::scope(|scope| {
            let _stop = StopOnDrop(&is_done);
            scope.spawn(|| write(source, &tables, is_minimal, seed, &is_done));
            thread::sleep(Duration::from_millis(100));
            score.naive_failures += u64::from(naive_comparison_fails(source, replica));
            let planted = plant(replica, &tables, is_minimal, &mut random);
            (
                planted,
                operator.run(&format!(
                    "replicas compare {} --tables g.* --json --timeout 20s",
                    address(replica)
                )),
            )
        });
        let result = outcome.json();
        assert!(result["error"].is_null(), "seed {seed}: {result:#}");
        for table in result["tables"].as_array().expect("tables") {
            let expected = planted.get(table["table"].as_str().expect("a name"));
            score.tables += 1;
            score.planted += expected.map_or(0, Vec::len);
            if table["result"] == "not_checked" && expected.is_none() {
                eprintln!("seed {seed}: {table}");
                score.unchecked += 1;
                continue;
            }
            let found = (table["result"] != "equal").then(|| kinds(table));
            assert_eq!(found.as_ref(), expected, "seed {seed}: {table:#}");
        }
        assert_eq!(outcome.code, Some(1), "seed {seed}");
        source.run(&["DROP DATABASE g"]);
    }
    eprintln!("{runs} runs: {score:?}");
    assert!(
        score.tables == (TABLES + 3) * runs as usize && score.unchecked * 100 < score.tables,
        "{score:?}"
    );
    assert!(score.naive_failures >= runs / 3, "{score:?}");
}

struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

fn value((_, expression): Type, number: impl ToString) -> String {
    expression.replace('#', &format!("({})", number.to_string()))
}

impl Table {
    fn row(&self, number: &str) -> String {
        let values: Vec<String> = self
            .columns
            .iter()
            .map(|column| value(*column, number))
            .collect();
        format!(
            "{number}, {}, 0, {}",
            value(self.key, number),
            values.join(", ")
        )
    }

    fn insert(&self, select: &str) -> String {
        let names: Vec<String> = (0..self.columns.len()).map(|at| format!("c{at}")).collect();
        format!(
            "INSERT INTO g.{} (n, k, hits, {}) SELECT {select}",
            self.name,
            names.join(", ")
        )
    }

    /// Sets a column to the value for another number.
    fn update(&self, number: u32, column: usize, other: u32) -> String {
        format!(
            "UPDATE g.{} SET c{column} = {} WHERE n = {number}",
            self.name,
            value(self.columns[column], other)
        )
    }
}

fn create(source: &Server, random: &mut StdRng) -> Vec<Table> {
    let numbers: Vec<String> = (1..=ROWS).map(|number| format!("({number})")).collect();
    let mut statements = vec![
        "CREATE DATABASE g".to_owned(),
        "CREATE TABLE g.parent (id INT PRIMARY KEY)".to_owned(),
        "CREATE TABLE g.child (id INT PRIMARY KEY, parent INT, note INT, FOREIGN KEY (parent) REFERENCES \
         g.parent (id) ON DELETE CASCADE ON UPDATE CASCADE)"
            .to_owned(),
        "CREATE TABLE g.grandchild (id INT PRIMARY KEY, child INT, FOREIGN KEY (child) REFERENCES \
         g.child (id) ON DELETE SET NULL)"
            .to_owned(),
        format!("INSERT INTO g.parent VALUES {}", numbers.join(", ")),
        "INSERT INTO g.child SELECT id, id, 0 FROM g.parent".to_owned(),
        "INSERT INTO g.grandchild SELECT id, id FROM g.parent".to_owned(),
    ];
    let mut tables = Vec::new();
    for number in 0..TABLES {
        let (key, keys) = *KEYS.choose(random).expect("a key");
        let table = Table {
            name: format!("t{number}"),
            key,
            keys,
            columns: VALUES.choose_multiple(random, 6).copied().collect(),
        };
        let columns = table
            .columns
            .iter()
            .enumerate()
            .map(|(at, (kind, _))| format!(", c{at} {kind}"));
        statements.push(format!(
            "CREATE TABLE g.{} (n INT NOT NULL, k {} NOT NULL, hits INT, \
             twice INT AS (hits * 2) VIRTUAL{}{keys})",
            table.name,
            key.0,
            columns.collect::<String>()
        ));
        statements.push(table.insert(&format!("{} FROM g.parent", table.row("id"))));
        tables.push(table);
    }
    source.run(&statements.iter().map(String::as_str).collect::<Vec<_>>());
    tables
}

fn write(source: &Server, tables: &[Table], is_minimal: bool, seed: u64, is_done: &AtomicBool) {
    let mut random = StdRng::seed_from_u64(!seed);
    let mut conn = source.connect();
    let image = if is_minimal { "MINIMAL" } else { "FULL" };
    conn.query_drop(format!("SET binlog_row_image = {image}"))
        .expect("a setting");
    while !is_done.load(Ordering::SeqCst) {
        let table = tables.choose(&mut random).expect("a table");
        let name = &table.name;
        let number = random.random_range(HOT + 1..COLD);
        let statement = match random.random_range(0..200) {
            0 => format!("ALTER TABLE g.{name} ADD extra INT; ALTER TABLE g.{name} DROP extra"),
            1 => format!(
                "SET binlog_format = STATEMENT; UPDATE g.{name} SET hits = hits + 1 WHERE n = {number}; \
                 SET binlog_format = ROW"
            ),
            2..20 => format!(
                "DELETE FROM g.parent WHERE id = {number}; INSERT INTO g.parent VALUES ({number}); \
                 INSERT INTO g.child VALUES ({number}, {number}, 0); \
                 UPDATE g.grandchild SET child = id WHERE id = {number}"
            ),
            20..35 => format!(
                "UPDATE g.parent SET id = -id WHERE id = {number}; UPDATE g.parent SET id = -id WHERE id < 0"
            ),
            35..50 => format!(
                "DELETE FROM g.{name} WHERE n = {number}; {}",
                table.insert(&table.row(&number.to_string()))
            ),
            50..65 => format!(
                "UPDATE g.{name} SET k = {}, n = {} WHERE n = {number}; \
                 UPDATE g.{name} SET k = {}, n = {number} WHERE n > {}",
                value(table.key, number + 2 * ROWS),
                number + 2 * ROWS,
                value(table.key, number),
                2 * ROWS
            ),
            65..110 => table.update(
                number,
                random.random_range(0..6),
                random.random_range(0..5_000),
            ),
            _ => format!("UPDATE g.{name} SET hits = hits + 1 WHERE n = {HOT}"),
        };
        for part in statement.split("; ") {
            conn.query_drop(part)
                .unwrap_or_else(|error| panic!("{part}: {error}"));
        }
    }
}

/// Waits until the replica has what the source had, and then compares checksums.
fn naive_comparison_fails(source: &Server, replica: &Server) -> bool {
    let expected = checksums(source);
    let function = if source.version().is_mariadb() {
        "MASTER_GTID_WAIT"
    } else {
        "WAIT_FOR_EXECUTED_GTID_SET"
    };
    replica.run(&[&format!("DO {function}('{}', 20)", source.executed())]);
    checksums(replica) != expected
}

fn plant(replica: &Server, tables: &[Table], is_minimal: bool, random: &mut StdRng) -> Differences {
    let mut planted = Differences::new();
    let mut statements = vec![format!(
        "UPDATE g.child SET parent = {COLD} WHERE id = {ROWS}"
    )];
    planted.insert("child".to_owned(), vec!["parent".to_owned()]);
    for table in tables {
        let has_key = !table.keys.is_empty();
        let name = &table.name;
        let column = random.random_range(0..6);
        // The change stream spells NULL and the document `null` alike, so they identify the same row.
        let keeps_identity = has_key || table.columns[column].1.contains("'null'");
        let changed = if keeps_identity {
            vec![format!("c{column}")]
        } else {
            vec!["extra".to_owned(), "missing".to_owned()]
        };
        let first = random.random_range(COLD..ROWS - 2);
        let mut kinds = Vec::new();
        if random.random_bool(0.4) {
            statements.push(table.update(first, column, first + 1));
            kinds.extend(changed.clone());
        }
        // A full row image would overwrite it.
        if is_minimal && has_key && random.random_bool(0.4) {
            statements.push(table.update(HOT, column, HOT + 1));
            kinds.extend(changed);
        }
        if random.random_bool(0.3) {
            statements.push(format!("DELETE FROM g.{name} WHERE n = {}", first + 1));
            kinds.push("missing".to_owned());
        }
        if random.random_bool(0.3) {
            // Without a key, this is a second copy of a row.
            let number = if has_key { ROWS + first } else { first + 2 };
            statements.push(table.insert(&table.row(&number.to_string())));
            kinds.push("extra".to_owned());
        }
        kinds.sort();
        planted.extend((!kinds.is_empty()).then(|| (name.clone(), kinds)));
    }
    tamper(
        replica,
        &statements.iter().map(String::as_str).collect::<Vec<_>>(),
    );
    planted
}

/// Returns the changed column of each row, or else how it differs.
fn kinds(table: &Value) -> Vec<String> {
    let rows = table["differences"].as_array().into_iter().flatten();
    let kind = |row: &Value| match row["columns"].as_array().map(Vec::as_slice) {
        Some([column]) => column.as_str().unwrap_or_default().to_owned(),
        _ => row["kind"].as_str().unwrap_or_default().to_owned(),
    };
    let mut kinds: Vec<String> = rows.map(kind).collect();
    kinds.sort();
    kinds
}
