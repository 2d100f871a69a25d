//! Compares the Debezium format with the real engine's values, keys and schemas, as recorded in the
//! corpus. `ci/debezium` sets `DEBEZIUM`, which also runs the engine and Kafka Connect's converter.

use std::{env, fs};

use kingbus_harness::debezium::{Debezium, convert_with_kafka_connect};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::tree;
use serde_json::{Value, json};

use super::{Pipeline, parse};
use crate::changes::types::{FLAGS, fill};

const RECORDING: &str = "corpus/debezium.jsonl";

const QUERY: &str = "tables=types_.*&format=debezium&keys=true";

/// The top-level fields of Debezium's envelope; kingbus's own follow them.
const ENVELOPE_FIELDS: usize = 8;

const COMPARED: &[&str] = &[
    "USE types_",
    "CREATE TABLE u (id INT PRIMARY KEY, v TEXT)",
    "INSERT INTO u VALUES (1, 'a'), (2, NULL)",
    "UPDATE u SET v = 'b'",
    "UPDATE u SET id = 3 WHERE id = 1",
    "DELETE FROM u",
    "CREATE TABLE `1 ä-$` (d DATE, t TIMESTAMP(3), `a b` BINARY(2), e ENUM('x'), n DECIMAL(3,1), \
     PRIMARY KEY (n, e, `a b`, t, d))",
    "INSERT INTO `1 ä-$` VALUES (0, 0, 'a', 'x', 1), (20240229, 20240229010203.5, 'ab', 'x', -2.5)",
    "CREATE TABLE unique_key (id SMALLINT UNSIGNED NOT NULL UNIQUE, b BIT(9), f FLOAT, j JSON)",
    "INSERT INTO unique_key VALUES (65535, 257, 0.1, '{\"bb\": 1.0, \"c\": \"\\\\n\"}')",
    "CREATE TABLE no_key (b BOOLEAN, s SET('','a'), n INT DEFAULT 5, y DATE)",
    "INSERT INTO no_key VALUES (TRUE, 3, NULL, '1500-03-01')",
];

/// Rows with absent columns, inexact values and unknown names, which only Kafka Connect reads.
const ONLY_CONVERTED: &[&str] = &[
    "USE types_",
    "CREATE TABLE m (id INT PRIMARY KEY DEFAULT 1, n INT NOT NULL, j JSON, t TEXT CHARSET cp1251, \
     e ENUM(x'ff') CHARSET binary)",
    "SET binlog_row_image = MINIMAL, binlog_row_value_options = PARTIAL_JSON",
    "INSERT INTO m SET j = JSON_ARRAY(1, REPEAT('x', 99)), t = x'98', e = 1",
    "UPDATE m SET j = JSON_REMOVE(j, '$[0]')",
    "UPDATE m SET id = 2",
    "DELETE FROM m",
    "SET binlog_row_image = FULL, sql_log_bin = 0, GLOBAL binlog_row_metadata = MINIMAL",
    "CREATE TABLE unnamed LIKE t",
    "SET sql_log_bin = 1",
    "INSERT INTO unnamed SELECT * FROM t",
    "TRUNCATE m",
];

/// The known differences, as `TABLE.PATH: kingbus, Debezium`. The manual explains them.
const DIFFERENCES: &[&str] = &[
    "t.after.c7: 18446744073709551615, -1",
    r#"t.after.c32: "it's, \"sent\"", "it's\\, \"sent\"""#,
    concat!(
        r#"t.after.c42: "[\"2024-02-29\",\"12:34:56.500000\",\"2024-02-29 01:02:03.000000\","#,
        r#"1.50,\"base64:type15:/w==\"]", "#,
        r#""[\"2024-02-29\",\"12:34:56.5\",\"2024-02-29 01:02:03\",1.50,\"/w==\"]""#,
    ),
    "t.after.c21: 0, 1900",
    "1 ä-$.after.d: null, 0",
    r#"1 ä-$.after.t: null, "1970-01-01T00:00:00Z""#,
    "no_key.after.b: 1, true",
    "no_key.after.n: null, 5",
    r#"no_key.after.s: "a", ",a""#,
    r#"no_key.schema.fields[after].fields[b].type: "int16", "boolean""#,
    "no_key.schema.fields[after].fields[n].default: null, 5",
];

#[test]
fn values_keys_and_schemas_match_the_real_engine() {
    let pipeline = Pipeline::start(
        "debezium",
        Versions::all(Version::V9_6).source_min(Version::V9_6),
        FLAGS,
    );
    let (source, mode) = (&pipeline.source, env::var("DEBEZIUM").ok());
    let engine = mode
        .is_some()
        .then(|| Debezium::prepare(&pipeline.scratch, source));
    fill(source);
    source.run(COMPARED);
    let with_schema = format!("{QUERY}&schema=true");
    let text = pipeline.text(&with_schema);
    let ours = parse(&text);
    for (mut line, plain) in ours
        .iter()
        .map(|line| line["payload"].clone())
        .zip(pipeline.rows(QUERY))
    {
        line["key"] = line["key"]["payload"].clone();
        assert_eq!(line, plain, "a schema changes no value");
    }

    let path = tree::root().join(RECORDING);
    let mut recorded = parse(&fs::read_to_string(&path).expect(RECORDING));
    if let Some(engine) = engine {
        let theirs = engine.records(ours.len());
        for ((line, ours), theirs) in text.lines().zip(&ours).zip(&theirs) {
            let key = theirs["key"].as_str().unwrap_or("null");
            assert!(line.contains(&format!("\"key\":{key},")), "{key} in {line}");
            let sources = [ours, &theirs["value"]].map(|value| &value["payload"]["source"]);
            for (name, value) in sources[0].as_object().expect("an object") {
                assert_eq!(*value, sources[1][name], "source.{name}");
            }
        }
        let key = |record: &Value| parse(record["key"].as_str().unwrap_or("null")).remove(0);
        recorded = comparable(theirs.iter().map(|record| (key(record), &record["value"])));
        if mode.as_deref() == Some("record") {
            let lines: Vec<String> = recorded.iter().map(Value::to_string).collect();
            fs::write(path, lines.join("\n") + "\n").expect(RECORDING);
        }
        source.run(ONLY_CONVERTED);
        assert_kafka_connect_reads(&pipeline, &pipeline.text(&with_schema));
    }
    assert_eq!(ours.len(), recorded.len());
    let ours = comparable(
        ours.iter()
            .map(|line| (line["payload"]["key"].clone(), line)),
    );
    let mut differences = Vec::new();
    for (ours, theirs) in ours.iter().zip(&recorded) {
        compare(
            ours["table"].as_str().expect("a name"),
            ours,
            theirs,
            &mut differences,
        );
    }
    assert_eq!(differences, DIFFERENCES);
}

/// Checks that keys and values survive `JsonConverter`, which reads a value of the wrong type as
/// zero or null, and drops fields that the schema does not have.
fn assert_kafka_connect_reads(pipeline: &Pipeline, text: &str) {
    for field in ["absent", "changed", "base64", "unknown", "@1"] {
        assert!(
            text.contains(&format!("\"{field}\":")),
            "no line has {field}"
        );
    }
    let mut messages = parse(text);
    let keys = messages
        .iter_mut()
        .map(|line| line["payload"]["key"].take());
    let keys: Vec<Value> = keys.filter(Value::is_object).collect();
    let lines: Vec<String> = keys.iter().map(Value::to_string).collect();
    let converted =
        convert_with_kafka_connect(&pipeline.scratch, &(text.to_owned() + &lines.join("\n")));
    messages.extend(keys);
    assert_eq!(converted.len(), messages.len());
    let mut differences = Vec::new();
    for (message, converted) in messages.iter().zip(&converted) {
        compare("", message, converted, &mut differences);
    }
    differences.retain(|difference| !difference.ends_with("18446744073709551615, -1"));
    assert_eq!(differences, [""; 0]);
}

/// Keeps the parts of keys and values that do not depend on the server or the date, and each schema
/// once. Long strings are replaced by their checksums.
fn comparable<'a>(records: impl Iterator<Item = (Value, &'a Value)>) -> Vec<Value> {
    let mut last_schema = None;
    let reduce = |(key, value): (Value, &'a Value)| {
        let (line, source) = (&value["payload"], &value["payload"]["source"]);
        let mut kept =
            json!({ "op": line["op"], "table": source["table"], "row": source["row"], "key": key });
        for image in ["before", "after"] {
            kept[image] = line[image].clone();
            for (_, value) in kept[image].as_object_mut().into_iter().flatten() {
                if let Some(text) = value.as_str().filter(|text| text.len() > 200) {
                    *value = format!("crc32 {}", crc32fast::hash(text.as_bytes())).into();
                }
            }
        }
        if last_schema.replace(&value["schema"]) != Some(&value["schema"]) {
            kept["schema"] = value["schema"].clone();
            let fields = kept["schema"]["fields"].as_array_mut().expect("a struct");
            fields.truncate(ENVELOPE_FIELDS);
            assert_eq!(fields[0]["fields"].take(), fields[1]["fields"]);
            // kingbus makes every column optional, and also `source.version`.
            for column in fields[1]["fields"].as_array_mut().expect("a struct") {
                column["optional"] = true.into();
            }
            fields[2]["fields"][0]["optional"] = true.into();
        }
        kept
    };
    records.map(reduce).collect()
}

/// Lists the differences between two values. A missing field counts as null.
fn compare(path: &str, ours: &Value, theirs: &Value, differences: &mut Vec<String>) {
    match (ours, theirs) {
        (Value::Object(a), Value::Object(b)) => {
            for name in a
                .keys()
                .chain(b.keys().filter(|name| !a.contains_key(*name)))
            {
                compare(
                    &format!("{path}.{name}"),
                    &ours[name],
                    &theirs[name],
                    differences,
                );
            }
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            for (a, b) in a.iter().zip(b) {
                let name = a["field"].as_str().unwrap_or_default();
                compare(&format!("{path}[{name}]"), a, b, differences);
            }
        }
        _ if ours == theirs || theirs.is_f64() && ours.as_f64() == theirs.as_f64() => {}
        _ => differences.push(format!("{path}: {ours}, {theirs}")),
    }
}
