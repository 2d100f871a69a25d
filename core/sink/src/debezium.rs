//! Writes Kafka values as Debezium does.

use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::records::Line;

/// Returns a row's envelope. Strict parsers fail at unknown fields, so kingbus's own appear only if they say
/// that a value is missing or inexact.
pub(crate) fn row(line: &Line<'_>, capacity: usize) -> String {
    let mut out = String::with_capacity(capacity);
    if let Some(schema) = line.schema {
        out.extend([r#"{"schema":"#, schema.get(), r#","payload":"#]);
    }
    let [before, after, source] =
        [line.before, line.after, line.source].map(|one| one.map_or("null", RawValue::get));
    out.extend([
        r#"{"before":"#,
        before,
        r#","after":"#,
        after,
        r#","source":"#,
        source,
    ]);
    out.extend([
        r#","transaction":null,"op":""#,
        line.op.unwrap_or_default(),
        "\"",
    ]);
    let optional = [
        ("ts_ms", line.ts_ms),
        ("ts_us", line.ts_us),
        ("ts_ns", line.ts_ns),
        ("unknown", line.unknown),
        ("absent", line.absent),
        ("base64", line.base64),
        ("changed", line.changed),
    ];
    for (name, value) in optional {
        if let Some(value) = value {
            out.extend([",\"", name, "\":", value.get()]);
        }
    }
    out + if line.schema.is_some() { "}}" } else { "}" }
}

/// Returns the key and value of a record in the schema change topic.
pub(crate) fn schema_change(line: &str, with_schema: bool) -> [String; 2] {
    let line: Value = serde_json::from_str(line).expect("it has been parsed before");
    let source = &line["source"];
    let database = source["db"].as_str().unwrap_or_default();
    let kind = match line["kind"].as_str() {
        Some("create") => Some("CREATE"),
        Some("drop") => Some("DROP"),
        _ => line.get("columns").map(|_| "ALTER"),
    };
    let table = line["columns"].as_array().map(|all| {
        let columns: Vec<Value> = all
            .iter()
            .zip(1..)
            .map(|(one, position)| column(one, position))
            .collect();
        json!({ "primaryKeyColumnNames": line["primary_key"], "columns": columns })
    });
    let id = format!("{}.{}", source["db"], source["table"]);
    let change = kind.map(|kind| json!({ "type": kind, "id": id, "table": table }));
    let rollback = line.get("keep").map(|keep| {
        json!(format!(
            "-- Rolled back: the records after {}/{keep}",
            line["scn"]
        ))
    });
    let value = json!({
        "source": source,
        "ts_ms": line["ts_ms"],
        "databaseName": database,
        "schemaName": null,
        "ddl": line.get("ddl").or(line.get("text")).or(rollback.as_ref()),
        "tableChanges": Vec::from_iter(change),
    });
    [json!({ "databaseName": database }), value].map(|payload| match with_schema {
        true => json!({ "schema": null, "payload": payload }).to_string(),
        false => payload.to_string(),
    })
}

fn column(described: &Value, position: u32) -> Value {
    let column_type = described["type"].as_str().unwrap_or_default();
    let mut parts = column_type.split(['(', ',', ')', ' ']);
    let name = parts.next().unwrap_or_default().to_uppercase()
        + if column_type.ends_with(" unsigned") {
            " UNSIGNED"
        } else {
            ""
        };
    let [length, scale] = [(); 2].map(|()| parts.next()?.parse::<u32>().ok());
    json!({
        "name": described["name"],
        "typeName": name,
        "typeExpression": name,
        "length": length,
        "scale": scale,
        "position": position,
        "optional": described["nullable"],
    })
}
