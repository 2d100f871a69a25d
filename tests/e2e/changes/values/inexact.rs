//! Tests values that cannot be converted, and a schema history that no longer matches the source.

use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use serde_json::{Value, json};

use super::{FULL, Pipeline, SINCE_8_0};

fn fields<const N: usize>(row: &Value, names: [&str; N]) -> Value {
    names.iter().map(|name| row[name].clone()).collect()
}

#[test]
fn unusual_values_are_exact_or_marked() {
    let pipeline = Pipeline::start("unusual", SINCE_8_0, &[FULL]);
    let nested = format!(
        "{}POINT(1 2){}",
        "GEOMETRYCOLLECTION(".repeat(70),
        ")".repeat(70)
    );
    pipeline.source.run(&[
        "CREATE TABLE d.texts (t VARCHAR(9) CHARSET cp1251 PRIMARY KEY)",
        "INSERT INTO d.texts VALUES ('Anna')",
        "UPDATE d.texts SET t = x'98'",
        "UPDATE d.texts SET t = 'Anna'",
        "CREATE TABLE d.members (s SET('','a'), t SET('a','','b'), e ENUM(x'ff','a') CHARSET binary)",
        "INSERT INTO d.members VALUES (3, 7, 2), (1, 3, 1)",
        "CREATE TABLE d.documents (j JSON)",
        "INSERT INTO d.documents VALUES (JSON_ARRAY(REPEAT(x'ff', 114)))",
        "CREATE TABLE d.shapes (g GEOMETRY)",
        &format!("INSERT INTO d.shapes VALUES (ST_GeomFromText('{nested}'))"),
    ]);

    let rows = pipeline.rows("tables=d.texts");
    let [valid, invalid, mark] = ["QW5uYQ==", "mA==", "cp1251"].map(|t| json!({ "t": t }));
    let names = ["key", "before", "after", "base64"];
    assert_eq!(
        fields(&rows[1], names),
        json!([valid, valid, invalid, mark])
    );
    assert_eq!(
        fields(&rows[2], names),
        json!([invalid, invalid, valid, mark])
    );
    let rows = pipeline.rows("tables=d.texts&format=maxwell&keys=true");
    assert_eq!(
        fields(
            &rows[2],
            [
                "primary_key",
                "primary_key_columns",
                "data",
                "old",
                "base64"
            ]
        ),
        json!([[valid["t"]], ["t"], valid, invalid, mark])
    );

    let rows = pipeline.rows("tables=d.members");
    let names = ["after", "unknown"];
    assert_eq!(
        fields(&rows[0], names),
        json!([{ "s": "a", "t": "a,,b", "e": "a" }, null])
    );
    assert_eq!(
        fields(&rows[1], names),
        json!([{ "s": "", "t": "a,", "e": 1 }, "members"])
    );
    let rows = pipeline.rows("tables=d.members&format=maxwell&keys=true");
    assert_eq!(
        json!([rows[0]["data"]["s"], rows[0]["primary_key"]]),
        json!([["", "a"], []])
    );

    let rows = pipeline.rows("tables=d.documents");
    let selected: Option<String> = pipeline.source.row("SELECT j FROM d.documents");
    let selected = selected.expect("a row");
    assert_eq!(rows[0]["after"]["j"].to_string(), selected);

    let row = &pipeline.rows("tables=d.shapes&format=maxwell")[0];
    let native = &pipeline.rows("tables=d.shapes")[0];
    assert_eq!(
        fields(row, ["data", "base64"]),
        fields(native, ["after", "base64"])
    );
}

/// Column types before and after an unlogged ALTER TABLE that any table map reveals.
const ALTERATIONS: &[(&str, &str)] = &[
    ("INT", "INT NOT NULL"),
    ("INT", "BIGINT"),
    ("FLOAT", "DOUBLE"),
    ("DECIMAL(9,2)", "DECIMAL(9,3)"),
    ("BIT(3)", "BIT(4)"),
    ("DATE", "DATETIME"),
    ("DATETIME(3)", "DATETIME(4)"),
    ("TIME", "YEAR"),
    ("CHAR(9)", "VARCHAR(9)"),
    ("CHAR(99)", "CHAR(100)"),
    ("VARCHAR(9)", "VARCHAR(10)"),
    ("VARCHAR(9) CHARSET latin1", "VARCHAR(9)"),
    ("TINYTEXT", "VARCHAR(9)"),
    ("TEXT", "LONGTEXT"),
    ("SET('a')", "SET('1','2','3','4','5','6','7','8','a')"),
];

const ALTERATIONS_SINCE_8_0: &[(&str, &str)] = &[
    ("INT", "INT UNSIGNED"),
    ("DECIMAL(9,2)", "DECIMAL(9,2) UNSIGNED"),
    ("TEXT CHARSET latin1", "TEXT CHARSET latin2"),
    ("POINT", "POLYGON"),
];

#[test]
fn outdated_history_is_marked_and_the_stream_continues() {
    let versions = Versions::all(Version::V8_4);
    let pipeline = Pipeline::start("outdated", versions, &[]);
    // Otherwise the leader would read the altered tables again, at an unpredictable point.
    pipeline.source.run(&["REVOKE REFERENCES ON *.* FROM repl"]);
    let mut alterations = ALTERATIONS.to_vec();
    if versions.source() > Version::V5_7 {
        alterations.extend(ALTERATIONS_SINCE_8_0);
    }
    let alter = |table: &str, (old, new), [before, after]: [&str; 2]| {
        pipeline.source.run(&[
            &format!("CREATE TABLE d.{table} (id INT, c {old})"),
            &format!("INSERT INTO d.{table} SET {before}"),
            "SET sql_log_bin = 0",
            &format!("DROP TABLE d.{table}"),
            &format!("CREATE TABLE d.{table} (renamed INT, c {new})"),
            "SET sql_log_bin = 1",
            &format!("INSERT INTO d.{table} SET {after}"),
        ]);
    };
    for (number, types) in alterations.iter().enumerate() {
        alter(&format!("t{number}"), *types, ["id = 1", "renamed = 1"]);
    }
    alter(
        "grown_enum",
        ("ENUM('a')", "ENUM('a','b')"),
        ["c = 'a'", "c = 'b'"],
    );
    alter(
        "grown_set",
        ("SET('a')", "SET('a','b')"),
        ["c = 'a'", "c = 'a,b'"],
    );

    let rows = pipeline.rows("tables=d.*");
    assert_eq!(rows.len(), 2 * (alterations.len() + 2), "{rows:?}");
    let (altered, grown) = rows.split_at(2 * alterations.len());
    for (pair, types) in altered.chunks(2).zip(alterations) {
        assert_eq!(
            fields(&pair[0], ["names", "unknown"]),
            json!(["history", null]),
            "{types:?}"
        );

        assert_eq!(pair[1]["after"]["@1"], 1, "{types:?}: {}", pair[1]);
    }
    let grown: Value = grown
        .iter()
        .map(|row| json!([row["after"]["c"], row["unknown"]]))
        .collect();
    assert_eq!(
        grown,
        json!([["a", null], [2, "members"], ["a", null], [3, "members"]])
    );

    // SHOW CREATE TABLE prints both of the last members as `?`.
    pipeline.source.run(&[
        "SET sql_log_bin = 0",
        "GRANT REFERENCES ON *.* TO repl",
        "CREATE TABLE d.answers (e ENUM('no','?','🐢') COLLATE utf8mb4_bin)",
    ]);
    pipeline.snapshot();
    pipeline
        .source
        .run(&["INSERT INTO d.answers VALUES (1), (3)"]);
    let rows = pipeline.rows("tables=d.answers");
    assert_eq!(
        fields(&rows[0], ["after", "unknown"]),
        json!([{ "e": "no" }, null])
    );
    assert_eq!(
        fields(&rows[1], ["after", "unknown"]),
        json!([{ "e": 3 }, "members"])
    );
}
