//! Compares random partial JSON updates with the documents that the server ends up with.

use std::env;

use mysql::prelude::Queryable;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};

use super::{FULL, Pipeline, SINCE_8_0};

const KEYS: &[&str] = &[
    "a",
    "bb",
    "last",
    "é",
    "$_",
    "",
    "1",
    "*",
    "a.b[0]",
    "a b",
    "\"",
    "\\",
    "\\u0041",
    "\0\u{1f}\u{7f}",
    "\n\r\t\u{8}\u{c}/",
    "🐢",
    "e\u{301}\u{200d}",
];

const INDEXES: &[&str] = &[
    "0",
    "1",
    " 2 ",
    "4294967295",
    "last",
    "last-0",
    "last-1",
    "last - 2",
    "last-4294967295",
];

const VALUES: &[&str] = &[
    "7",
    "NULL",
    "'x'",
    "REPEAT('y', 40)",
    "1.50",
    "2e0",
    "JSON_ARRAY()",
    "JSON_ARRAY(1, 2)",
    "JSON_OBJECT('a', 1)",
    "DATE'2024-02-29'",
];

/// `JSON_UPDATES` sets the number of updates.
#[test]
fn partial_updates_with_any_path_give_the_servers_document() {
    let pipeline = Pipeline::start(
        "json",
        SINCE_8_0,
        &[FULL, "--binlog-row-value-options=PARTIAL_JSON"],
    );
    let updates = env::var("JSON_UPDATES").map_or(400, |count| count.parse().expect("a number"));
    let (mut sql, rng) = (
        pipeline.source.connect(),
        &mut StdRng::seed_from_u64(updates),
    );
    sql.query_drop(
        "CREATE TABLE d.t (id INT PRIMARY KEY, doc JSON, is_updated BOOL); \
         SET sql_mode = NO_BACKSLASH_ESCAPES; BEGIN",
    )
    .expect("a table");
    let mut calls = Vec::new();
    for id in 0..updates {
        let document = document(rng, 3);
        // The server logs a partial update only if it is shorter than the document.
        let padded = json!({ "d": document, "padding": "p".repeat(400) });
        let mut call = "doc".to_owned();
        for _ in 0..rng.random_range(1..5) {
            let (path, value) = (path(rng, &document), pick(rng, VALUES));
            call = match pick(rng, &["SET", "SET", "REPLACE", "REMOVE"]) {
                "REMOVE" => format!("JSON_REMOVE({call}, '$.d{path}')"),
                function => format!("JSON_{function}({call}, '$.d{path}', {value})"),
            };
        }
        for statement in [
            format!("INSERT INTO d.t VALUES ({id}, '{padded}', NULL)"),
            format!("UPDATE d.t SET doc = {call}, is_updated = TRUE WHERE id = {id}"),
        ] {
            sql.query_drop(&statement).expect(&statement);
        }
        calls.push(format!("{call} on {document}"));
    }
    let selected: Vec<String> = sql
        .query("SELECT doc FROM d.t ORDER BY id")
        .expect("documents");
    sql.query_drop("COMMIT").expect("a commit");

    // In this format a document is a string, so the order of its keys is compared too.
    let rows = pipeline.rows("format=debezium");
    let mut streamed = rows.iter().skip(1).step_by(2);
    for (selected, call) in selected.iter().zip(calls) {
        let row = streamed.next().expect(&call);
        assert_eq!(
            row["after"]["doc"],
            selected.replace(", ", ",").replace(": ", ":"),
            "{call}: {row}"
        );
    }
}

fn pick(rng: &mut StdRng, among: &[&'static str]) -> &'static str {
    among.choose(rng).expect("not empty")
}

fn document(rng: &mut StdRng, depth: u32) -> Value {
    let members = 0..rng.random_range(0..5);
    match rng.random_range(0..5) {
        0 | 1 if depth > 0 => members.map(|_| document(rng, depth - 1)).collect(),
        2 | 3 if depth > 0 => members
            .map(|_| (pick(rng, KEYS), document(rng, depth - 1)))
            .collect(),
        _ => rng.random_range(0..99_999).to_string().into(),
    }
}

/// Returns legs that usually exist in the document.
fn path(rng: &mut StdRng, document: &Value) -> String {
    let (leg, next) = match (rng.random_range(0..8), document) {
        (0, _) => (format!(".{}", json!(pick(rng, KEYS))), &Value::Null),
        (1, _) | (2 | 3, Value::Array(_)) => (format!("[{}]", pick(rng, INDEXES)), document),
        (kind, Value::Array(elements)) if !elements.is_empty() => {
            let at = rng.random_range(0..elements.len());
            match kind % 2 {
                0 => (format!("[{at}]"), &elements[at]),
                _ => (format!("[last-{}]", elements.len() - 1 - at), &elements[at]),
            }
        }
        (_, Value::Object(members)) if !members.is_empty() => {
            let at = rng.random_range(0..members.len());
            let (key, member) = members.iter().nth(at).expect("in range");
            (format!(".{}", json!(key)), member)
        }
        _ => return String::new(),
    };
    match rng.random_ratio(2, 3) {
        true => leg + &path(rng, next),
        false => leg,
    }
}
