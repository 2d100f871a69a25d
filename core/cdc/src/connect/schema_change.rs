//! Provides the schemas of Debezium's schema change records, and its description of a table.

use kingbus_api::schema::{ColumnDescription, TableDescription};
use kingbus_rows::text::{close, put_string};
use kingbus_schema::{Column, ColumnDefault, Definition, escape_as_shown};
use serde_json::{Value, json};

use super::schema::{SOURCE_FIELD, STRUCT, put_fields};

const KEY_FIELD: &str = r#"{"type":"string","optional":false,"field":"databaseName"}"#;
/// The value's fields after `source`.
const VALUE_FIELDS: &str = include_str!("schema_change.json");

pub(crate) fn key(payload: &Value) -> Vec<u8> {
    with_schema("SchemaChangeKey", &[KEY_FIELD], payload)
}

pub(crate) fn value(payload: &Value) -> Vec<u8> {
    with_schema("SchemaChangeValue", &[SOURCE_FIELD, VALUE_FIELDS], payload)
}

fn with_schema(name: &str, fields: &[&str], payload: &Value) -> Vec<u8> {
    let mut out = [br#"{"schema":"#, STRUCT].concat();
    put_fields(&mut out, fields);
    close(&mut out, b']');
    out.extend_from_slice(br#","optional":false"#);
    put_string(
        &mut out,
        "name",
        &format!("io.debezium.connector.mysql.{name}"),
    );
    out.extend(format!(r#","version":1}},"payload":{payload}}}"#).bytes());
    out
}

/// Describes a table with the fields that a record without a schema has.
pub(crate) fn brief_table(description: &TableDescription) -> Value {
    let columns: Vec<_> = description
        .columns
        .iter()
        .zip(1..)
        .map(brief_column)
        .collect();
    json!({ "primaryKeyColumnNames": description.primary_key, "columns": columns })
}

/// Describes a table with all fields of the schema. `defined` finds a column, unless it is masked.
pub(crate) fn table<'a>(
    description: &TableDescription,
    definition: &Definition,
    defined: impl Fn(&str) -> Option<&'a Column>,
) -> Value {
    let mut table = brief_table(description);
    table["defaultCharsetName"] = json!(definition.charset);
    table["comment"] = Value::Null;
    for (at, column) in description.columns.iter().enumerate() {
        complete_column(&mut table["columns"][at], column, defined(&column.name));
    }
    table
}

fn brief_column((column, position): (&ColumnDescription, u32)) -> Value {
    let column_type = column.column_type.as_deref().unwrap_or_default();
    let mut parts = column_type.split(['(', ',', ')', ' ']);
    let mut name = parts.next().unwrap_or_default().to_uppercase();
    if column_type.ends_with(" unsigned") {
        name += " UNSIGNED";
    }
    let mut sizes = parts.map(|part| part.parse::<u32>().ok());
    json!({
        "name": column.name,
        "typeName": name,
        "typeExpression": name,
        "length": sizes.next(),
        "scale": sizes.next(),
        "position": position,
        "optional": column.nullable,
    })
}

fn complete_column(json: &mut Value, column: &ColumnDescription, defined: Option<&Column>) {
    let column_type = column.column_type.as_deref().unwrap_or_default();
    let name = column_type.split(['(', ' ']).next().unwrap_or_default();
    if column_type.ends_with(" zerofill") {
        json["typeName"] = format!("{} UNSIGNED ZEROFILL", name.to_uppercase()).into();
        json["typeExpression"] = json["typeName"].clone();
    }
    let charset = defined.and_then(|defined| defined.charset.as_deref());
    let default = defined.and_then(|defined| defined.default.as_deref());
    json["jdbcType"] = jdbc_type(name).into();
    json["charsetName"] = json!(charset.filter(|charset| *charset != "binary"));
    json["autoIncremented"] = defined.is_some_and(Column::is_auto_increment).into();
    json["generated"] = json["autoIncremented"].clone();
    json["defaultValueExpression"] = json!(default.map(|default| expression(default, name)));
    for field in ["nativeType", "comment", "enumValues"] {
        json[field] = Value::Null;
    }
    if let Some(Column { values, .. }) = defined.filter(|defined| !defined.values.is_empty()) {
        json["enumValues"] = values
            .iter()
            .map(|member| format!("'{}'", escape_as_shown(member)))
            .collect();
        json["length"] = json!(if name == "set" {
            2 * values.len() - 1
        } else {
            1
        });
        json["scale"] = Value::Null;
    }
}

fn expression(default: &ColumnDefault, type_name: &str) -> String {
    match default {
        ColumnDefault::Text(text) => escape_as_shown(text),
        ColumnDefault::Bytes(bytes) if type_name == "bit" => {
            let number = bytes
                .iter()
                .fold(0, |number, byte| number << 8 | u64::from(*byte));
            format!("{number:b}")
        }
        ColumnDefault::Bytes(bytes) => bytes
            .iter()
            .fold("0x".to_owned(), |text, byte| text + &format!("{byte:02X}")),
        ColumnDefault::CurrentTimestamp => "1970-01-01 00:00:00".to_owned(),
    }
}

/// Returns the constant of `java.sql.Types` that Debezium uses.
fn jdbc_type(name: &str) -> i32 {
    match name {
        "bit" => -7,
        "bigint" => -5,
        "varbinary" => -3,
        "binary" => -2,
        "char" | "enum" | "set" => 1,
        "decimal" => 3,
        "mediumint" | "int" | "year" => 4,
        "tinyint" | "smallint" => 5,
        "float" => 6,
        "double" => 8,
        "varchar" | "tinytext" | "text" | "mediumtext" | "longtext" => 12,
        "date" => 91,
        "time" => 92,
        "datetime" => 93,
        "tinyblob" | "blob" | "mediumblob" | "longblob" => 2004,
        "timestamp" => 2014,
        _ => 1111,
    }
}
