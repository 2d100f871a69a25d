//! Writes Kafka values as Debezium does. A value lacks its last brace, like any open line.

use kingbus_api::schema::ColumnDescription;
use kingbus_rows::error::RowError;
use kingbus_rows::row::{Row, WrittenRecord};
use kingbus_rows::text::put_string;
use kingbus_schema::DdlKind;
use serde_json::{Value, json};

use super::{Columns, Detail, Lines, Notice, TableDdl, put_times};

impl Lines {
    pub(super) fn put_debezium_row(
        &self,
        out: &mut Vec<u8>,
        row: &Row<'_>,
        op: &str,
    ) -> Result<WrittenRecord, Box<RowError>> {
        row.put_envelope(out, op, |out| {
            out.extend_from_slice(&self.head[self.source_offset..]);
            self.put_table(out, (&row.table.database, Some(&row.table.name)));
            out.extend_from_slice(br#","transaction":null"#);
            put_string(out, "op", op);
            put_times(out, self.transaction.committed_us);
        })
    }

    /// Writes a value of the schema change topic, and returns its key.
    pub(super) fn put_schema_change(&self, out: &mut Vec<u8>, notice: &Notice<'_>) -> String {
        let mut text = notice.shown_text().map(str::to_owned);
        let mut changes = Vec::new();
        match &notice.detail {
            Detail::None | Detail::Ddl { .. } => {}
            Detail::Rollback { kept } => {
                let scn = self.transaction.scn;
                text = Some(format!("-- Rolled back: the records after {scn}/{kept}"));
            }
            Detail::TableDdl(ddl) => changes.extend(table_change(notice, ddl)),
        }
        let value = json!({
            "source": self.source(notice),
            "ts_ms": self.transaction.committed_us / 1_000,
            "databaseName": notice.database,
            "schemaName": null,
            "ddl": text,
            "tableChanges": changes,
        });
        let [key, value] = [json!({ "databaseName": notice.database }), value].map(|payload| {
            if self.with_schema {
                json!({ "schema": null, "payload": payload }).to_string()
            } else {
                payload.to_string()
            }
        });
        out.extend_from_slice(&value.as_bytes()[..value.len() - 1]);
        key
    }

    /// Returns the same fields as a row's `source`. In this topic, they are sorted.
    fn source(&self, notice: &Notice<'_>) -> Value {
        let us = self.transaction.committed_us;
        let mut source = json!({
            "connector": "mysql",
            "name": self.server_name,
            "gtid": self.transaction.gtid.map(|gtid| gtid.to_string()),
            "ts_ms": us / 1_000,
            "ts_us": us,
            "ts_ns": us.saturating_mul(1_000),
            "snapshot": "false",
            "server_id": self.transaction.server_id,
            "file": self.file,
            "db": Some(notice.database).filter(|database| !database.is_empty()),
            "table": notice.table,
            "pos": self.place.0,
            "row": self.place.1,
        });
        let fields = source.as_object_mut().expect("it is an object");
        fields.retain(|_, value| !value.is_null());
        source
    }
}

fn table_change(notice: &Notice<'_>, ddl: &TableDdl<'_>) -> Option<Value> {
    let table = match &ddl.columns {
        Columns::Omitted | Columns::Unknown => None,
        Columns::Known(description) => {
            let columns: Vec<_> = description.columns.iter().zip(1..).map(column).collect();
            Some(json!({ "primaryKeyColumnNames": description.primary_key, "columns": columns }))
        }
    };
    let kind = match ddl.kind {
        DdlKind::Create => "CREATE",
        DdlKind::Drop => "DROP",
        _ if table.is_some() => "ALTER",
        _ => return None,
    };
    let id = format!("{}.{}", json!(notice.database), json!(notice.table));
    Some(json!({ "type": kind, "id": id, "table": table }))
}

fn column((column, position): (&ColumnDescription, u32)) -> Value {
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
