//! Tests values of every column type against what the server itself returns.

use std::collections::BTreeMap;

use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::topology::Topology;
use mysql::prelude::Queryable;
use serde_json::Value;

use super::{changes, rows};

/// Column types, each with its values as SQL.
const COLUMNS: &[(&str, &[&str])] = &[
    ("TINYINT", &["-128", "127", "0"]),
    ("TINYINT UNSIGNED", &["255", "0", "7"]),
    ("SMALLINT", &["-32768", "32767", "-1"]),
    ("MEDIUMINT", &["-8388608", "8388607", "-1"]),
    ("MEDIUMINT UNSIGNED", &["16777215", "0", "1"]),
    ("INT", &["-2147483648", "2147483647", "-1"]),
    (
        "BIGINT",
        &["-9223372036854775808", "9223372036854775807", "-1"],
    ),
    ("BIGINT UNSIGNED", &["18446744073709551615", "0", "1"]),
    (
        "DECIMAL(65,30)",
        &[
            "-12345678901234567890123456789012345.123456789012345678901234567891",
            "0",
            "0.000000000000000000000000000001",
        ],
    ),
    (
        "DECIMAL(10,2)",
        &["-0.05", "99999999.99", "1000000000 / 100"],
    ),
    ("DECIMAL(5,0)", &["-99999", "0", "12"]),
    ("DOUBLE", &["-1.5e300", "0.1", "123456789.125"]),
    ("DATE", &["'0000-00-00'", "'9999-12-31'", "'2024-02-29'"]),
    ("TIME", &["'-838:59:59'", "'838:59:59'", "'00:00:01'"]),
    (
        "TIME(2)",
        &["'-00:00:00.50'", "'-12:34:56.78'", "'12:34:56.78'"],
    ),
    (
        "TIME(6)",
        &["'-12:34:56.789012'", "'00:00:00.000001'", "'12:34:56'"],
    ),
    (
        "DATETIME",
        &[
            "'0000-00-00 00:00:00'",
            "'9999-12-31 23:59:59'",
            "'2024-02-29 12:34:56'",
        ],
    ),
    (
        "DATETIME(3)",
        &[
            "'2024-02-29 12:34:56.789'",
            "'1000-01-01 00:00:00.001'",
            "'2024-00-00 00:00:00'",
        ],
    ),
    (
        "DATETIME(6)",
        &[
            "'2024-02-29 12:34:56.789012'",
            "'2024-12-31 23:59:59.999999'",
            "'2024-02-29'",
        ],
    ),
    (
        "TIMESTAMP NULL",
        &[
            "'1970-01-01 00:00:01'",
            "'2038-01-19 03:14:07'",
            "'0000-00-00 00:00:00'",
        ],
    ),
    (
        "TIMESTAMP(6) NULL",
        &[
            "'2024-02-29 12:34:56.789012'",
            "'2001-09-09 01:46:40'",
            "NULL",
        ],
    ),
    ("YEAR", &["1901", "2155", "0"]),
    // YEAR takes up a bit in the signedness bitmap.
    ("INT", &["-1", "0", "1"]),
    ("INT UNSIGNED", &["4294967295", "0", "1"]),
    ("FLOAT", &["-1.5", "0.25", "1e10"]),
    ("CHAR(100)", &["'żółw 🐢'", "''", "'a\"b\\\\c\\n'"]),
    (
        "VARCHAR(20) CHARACTER SET latin1",
        &["'café €'", "'x'", "NULL"],
    ),
    (
        "VARCHAR(300) CHARACTER SET cp1251",
        &["'Привет'", "REPEAT('я', 300)", "''"],
    ),
    ("CHAR(5) CHARACTER SET utf16", &["'€uro'", "'a'", "''"]),
    ("VARCHAR(9) CHARACTER SET sjis", &["'日本'", "'a'", "''"]),
    (
        "TEXT CHARACTER SET gb18030",
        &["'你好'", "''", "REPEAT('x', 5000)"],
    ),
    ("LONGTEXT", &["REPEAT('long ', 14000)", "''", "NULL"]),
    (
        "ENUM('new','päid','it''s, \"sent\"')",
        &["'new'", "3", "'päid'"],
    ),
    ("SET('a','b c','d')", &["'a,d'", "''", "'a,b c,d'"]),
];

/// Columns whose values are compared through an SQL expression: type, expression and values.
const OTHERS: &[(&str, &str, &[&str])] = &[
    (
        "VECTOR(2)",
        "VECTOR_TO_STRING({})",
        &["STRING_TO_VECTOR('[1.5, -2.25]')", "NULL", "NULL"],
    ),
    (
        "POINT",
        "TO_BASE64({})",
        &["POINT(1.5, 2.5)", "ST_SRID(POINT(3.5, 4.5), 4326)", "NULL"],
    ),
    ("BIT(1)", "{}+0", &["b'1'", "b'0'", "NULL"]),
    ("BIT(64)", "{}+0", &["18446744073709551615", "1", "256"]),
    (
        "BINARY(4)",
        "TO_BASE64({})",
        &["x'00ff10'", "'abcd'", "x'00000000'"],
    ),
    (
        "VARBINARY(300)",
        "TO_BASE64({})",
        &["x'00ff10'", "''", "x'fe'"],
    ),
    (
        "BLOB",
        "REPLACE(TO_BASE64({}), '\\n', '')",
        &["x'00ff10'", "REPEAT('b', 3000)", "NULL"],
    ),
    (
        "GEOMETRY",
        "REPLACE(TO_BASE64({}), '\\n', '')",
        &[
            "ST_GeomFromText('POINT(1 2)')",
            "ST_GeomFromText('LINESTRING(0 0, 1 1)')",
            "NULL",
        ],
    ),
    (
        "JSON",
        "{}",
        &[
            "'{\"a\": [1, -2.5, true, null, \"x\"], \"längér\": {\"b\": 18446744073709551615}}'",
            "JSON_ARRAY(CAST('2024-02-29' AS DATE), CAST('12:34:56.5' AS TIME(1)), \
             CAST('2024-02-29 01:02:03' AS DATETIME), 1.50, _binary x'ff')",
            "CAST(REPEAT('9', 3) AS JSON)",
        ],
    ),
];

/// Values that are easily lost on their way through SQL text.
const FRAGILE: &[(&str, &[&str])] = &[
    ("FLOAT", &["1.2345678", "3.402823466e38", "-1.4e-45"]),
    (
        "DOUBLE",
        &[
            "0.1e0 + 0.2e0",
            "-2.2250738585072014e-308",
            "1.7976931348623157e308",
        ],
    ),
    ("FLOAT(7,2)", &["1.1", "-99999.99", "0"]),
    ("DECIMAL(6,2) ZEROFILL", &["0.5", "0", "1234"]),
    ("INT ZEROFILL", &["0", "7", "100"]),
    ("ENUM('2','1','a\\\\b')", &["1", "2", "'invalid'"]),
    (
        "VARCHAR(40)",
        &["'a'", "'A '", "'\\'; DROP TABLE t; -- \\0\\t\\r\\n\\\\'"],
    ),
    (
        "JSON",
        &[
            "'[0.30000000000000004, 1.5e300, 1.5e-7]'",
            "JSON_QUOTE('\\'\\n\\\\ \\Z, \"')",
            "'null'",
        ],
    ),
];

/// Returns each type that a version has, with three values.
pub(crate) fn all_types(version: Version) -> Vec<(&'static str, &'static [&'static str])> {
    let others = OTHERS.iter().map(|(kind, _, values)| (*kind, *values));
    let exists = |(kind, _): &(&str, _)| match *kind {
        "VECTOR(2)" => version >= Version::V9_6,
        // Its values need ST_SRID with two arguments.
        "POINT" => version != Version::V5_7,
        _ => true,
    };
    COLUMNS
        .iter()
        .copied()
        .chain(others)
        .chain(FRAGILE.iter().copied())
        .filter(exists)
        .collect()
}

fn column(number: usize) -> String {
    format!("c{number}")
}

/// Returns the values that the server reports, by row ID and column.
fn said(server: &Server) -> BTreeMap<(u64, String), Option<String>> {
    let mut all = BTreeMap::new();
    let forms = COLUMNS
        .iter()
        .map(|_| "CAST({} AS CHAR CHARACTER SET utf8mb4)");
    let forms = forms.chain(OTHERS.iter().map(|(_, form, _)| *form));
    for (number, form) in forms.enumerate() {
        let name = column(number);
        let value = form.replace("{}", &name);
        for id in 0..3 {
            let query = format!("SELECT CAST({value} AS CHAR) FROM types_.t WHERE id = {id}");
            all.insert(
                (id, name.clone()),
                server.row::<Option<String>>(&query).expect("a row"),
            );
        }
    }
    all
}

fn assert_same_value(name: &str, line: &Value, server: Option<&str>) {
    let same = match (line, server) {
        (Value::Null, None) => true,
        (Value::String(text), Some(said)) => text == said,
        (Value::Number(number), Some(said)) => {
            number.to_string() == said || number.as_f64() == said.parse().ok()
        }
        (json, Some(said)) => serde_json::from_str::<Value>(said).is_ok_and(|said| said == *json),
        _ => false,
    };
    assert!(same, "{name}: {line}, and the server says {server:?}");
}

/// Source flags that [`fill`] requires.
pub(crate) const FLAGS: &[&str] = &[
    "--binlog-row-metadata=FULL",
    "--sql-mode=",
    "--default-time-zone=+00:00",
];

/// Creates `types_.t` with three rows.
pub(crate) fn fill(source: &Server) {
    let types = COLUMNS.iter().map(|(kind, _)| *kind);
    let types = types.chain(OTHERS.iter().map(|(kind, ..)| *kind));
    let columns = types
        .enumerate()
        .map(|(number, kind)| format!("{} {kind}", column(number)));
    let columns: Vec<String> = columns.collect();
    let values = |row: usize| {
        let first = COLUMNS.iter().map(|(_, values)| values[row]);
        let all: Vec<&str> = first
            .chain(OTHERS.iter().map(|(.., values)| values[row]))
            .collect();
        format!("INSERT INTO types_.t VALUES ({row}, {})", all.join(", "))
    };
    source.run(&[
        "CREATE DATABASE types_",
        &format!(
            "CREATE TABLE types_.t (id INT PRIMARY KEY, {})",
            columns.join(", ")
        ),
        &values(0),
        &values(1),
        &values(2),
    ]);
}

#[test]
fn every_type_matches_the_server_and_any_node_can_resume() {
    let with_vectors = Versions::all(Version::V9_6).source_min(Version::V9_6);
    let stage = Topology::start("changes", 3, with_vectors, FLAGS);
    fill(&stage.source);
    stage.source.run(&[
        "CREATE TABLE types_.other (a INT, b VARCHAR(9), PRIMARY KEY (b, a))",
        "BEGIN; INSERT INTO types_.other VALUES (1, 'x'), (2, 'y'); \
         UPDATE types_.other SET a = 9 WHERE a = 2; DELETE FROM types_.other WHERE a = 1; COMMIT",
    ]);
    stage.cluster.wait_executed(&stage.source.executed());

    let all = changes(&stage, 0, &["--after", "earliest"]);
    let said = said(&stage.source);
    let inserted: Vec<&Value> = rows(&all)
        .into_iter()
        .filter(|line| line["table"] == "t")
        .collect();
    assert_eq!(inserted.len(), 3, "{inserted:?}");
    for line in &inserted {
        let id = line["after"]["id"].as_u64().expect("a number");
        assert_eq!(line["key"]["id"].as_u64(), Some(id));
        assert!(line["last"] == true && line["unknown"].is_null(), "{line}");
        for ((_, name), said) in said.iter().filter(|((of, _), _)| *of == id) {
            assert_same_value(name, &line["after"][name], said.as_deref());
        }
    }

    // All lines of a transaction share one SCN, and the last is marked.
    let other: Vec<&Value> = rows(&all)
        .into_iter()
        .filter(|line| line["table"] == "other")
        .collect();
    let ops: Vec<&str> = other
        .iter()
        .filter_map(|line| line["op"].as_str())
        .collect();
    assert_eq!(ops, ["insert", "insert", "update", "delete"]);
    assert!(
        other
            .iter()
            .all(|line| line["scn"] == other[0]["scn"] && line["gtid"] == other[0]["gtid"])
    );
    let ends: Vec<bool> = other.iter().map(|line| line["last"] == true).collect();
    assert_eq!(ends, [false, false, false, true]);
    assert_eq!(other[2]["key"], serde_json::json!({ "b": "y", "a": 2 }));
    assert_eq!(other[2]["after"], serde_json::json!({ "a": 9, "b": "y" }));

    // The binlog has only a partial JSON update, but the stream returns the whole document.
    stage.source.run(&[
        "CREATE TABLE types_.documents (id INT PRIMARY KEY, d JSON)",
        "INSERT INTO types_.documents VALUES (1, JSON_OBJECT('a', REPEAT('x', 500), 'b', \
         JSON_ARRAY(1, 2, 3)))",
        "SET binlog_row_value_options = 'PARTIAL_JSON'; \
         UPDATE types_.documents SET d = JSON_REMOVE(JSON_SET(d, \
         '$.b[1]', JSON_OBJECT('c', NULL)), '$.b[0]')",
    ]);
    stage.cluster.wait_executed(&stage.source.executed());
    let all = changes(&stage, 0, &["--after", "earliest"]);
    let updated = all
        .iter()
        .rfind(|line| line["table"] == "documents")
        .expect("an update");
    let document = stage
        .source
        .row::<String>("SELECT d FROM types_.documents")
        .expect("a row");
    assert_same_value("d", &updated["after"]["d"], Some(&document));

    // Any node can resume after any transaction, given its SCN, GTIDs or time.
    let transactions: BTreeMap<u64, &Value> = all
        .iter()
        .map(|line| (line["scn"].as_u64().expect("a number"), line))
        .collect();
    for (node, (scn, line)) in transactions.iter().enumerate() {
        let node = node % 3;
        let news = |line: &&Value| line["op"] != "heartbeat";
        let is_later = |line: &&Value| line["scn"].as_u64() > Some(*scn);
        let expected: Vec<&Value> = all.iter().filter(news).filter(is_later).collect();
        let rest = changes(&stage, node, &["--after", &scn.to_string()]);
        let rest: Vec<&Value> = rest.iter().filter(news).collect();
        assert_eq!(rest, expected, "behind {scn}");
        if let Some(gtid) = line["gtid"].as_str() {
            let (text, done) = stage.cluster.nodes[node].command(&["find", gtid], None);
            assert!(
                done && text.contains(&format!("scn       {scn}\n")),
                "{text}"
            );
            let (found, done) =
                stage.cluster.nodes[node].command(&["find", &format!("scn:{scn}")], None);
            assert!(done && found == text, "{found}");
            let mut sql = connect(stage.cluster.nodes[node].port());
            for which in [scn.to_string(), format!("'{gtid}'")] {
                let row = sql.query_first(format!("SHOW BINLOG TRANSACTION {which}"));
                let row: mysql::Row = row.expect("an answer").expect("a row");
                assert_eq!(
                    (row.get("Scn"), row.get("Gtid")),
                    (Some(*scn), Some(gtid.to_owned()))
                );
            }
        }
    }

    // Unknown positions and invalid arguments are rejected with a reason.
    for (arguments, part) in [
        (["--after", "99999999"], "the newest is"),
        (["--after", "yesterday"], "GTID set"),
        (["--tables", "shop"], "DATABASE.TABLE"),
        (["--until", "soon"], "latest"),
        (["--format", "avro"], "maxwell"),
    ] {
        let (text, done) =
            stage.cluster.nodes[0].command(&[&["changes"], &arguments[..]].concat(), None);
        assert!(!done && text.contains(part), "{arguments:?}: {text}");
    }
    let filtered = changes(
        &stage,
        1,
        &["--after", "earliest", "--tables", "types_.*,!types_.t"],
    );
    assert!(rows(&filtered).iter().all(|line| line["table"] != "t"));
    assert_eq!(rows(&filtered).len(), 4 + 2);
}

fn connect(port: u16) -> mysql::Conn {
    let url = format!("mysql://{REPL}:{REPL}@127.0.0.1:{port}/?prefer_socket=false");
    mysql::Conn::new(&*url).expect("a connection")
}
