//! Writes Kafka values as Debezium does. A value lacks its last brace, like any open line.

use kingbus_base::sql::identifier;
use kingbus_rows::row::Row;
use kingbus_rows::text::{put_name, put_number, put_string};
use kingbus_schema::DdlKind;
use serde_json::{Value, json};

use super::{Columns, Detail, Lines, Notice, TableDdl};
use crate::connect::schema_change;

/// Debezium's schemas require `source.version`.
pub(super) const VERSION: &str = "kingbus";

impl Lines {
    /// Whether schema change records have all fields of Debezium's schema.
    pub(crate) fn has_connect_records(&self) -> bool {
        self.is_debezium_compatible || self.is_debezium_record && self.with_schema
    }

    /// Appends the envelope's fields after the images.
    pub(super) fn put_origin(&self, out: &mut Vec<u8>, row: &Row<'_>, op: &str) {
        out.extend_from_slice(&self.head[self.source_offset..]);
        if self.is_debezium_compatible {
            put_string(out, "version", VERSION);
            out.extend_from_slice(br#","sequence":null,"thread":null,"query":null"#);
            if self.transaction.gtid.is_none() {
                out.extend_from_slice(br#","gtid":null"#);
            }
        }
        self.put_table(out, (&row.table.database, Some(&row.table.name)));
        out.extend_from_slice(br#","transaction":null"#);
        put_string(out, "op", op);
        put_times(out, self.transaction.committed_us);
    }

    /// Writes a value of the schema change topic, and returns its key.
    pub(super) fn put_schema_change(&self, out: &mut Vec<u8>, notice: &Notice<'_>) -> Vec<u8> {
        let mut text = notice.shown_text().map(str::to_owned);
        let mut changes = Vec::new();
        match &notice.detail {
            Detail::None | Detail::Ddl { .. } => {}
            Detail::Rollback { kept } => {
                let scn = self.transaction.scn;
                text = Some(format!("-- Rolled back: the records after {scn}/{kept}"));
            }
            Detail::TableDdl(ddl) => {
                changes.extend(table_change(notice, ddl));
                if self.is_debezium_compatible && ddl.kind == DdlKind::Drop {
                    let name = [notice.database, notice.table.unwrap_or_default()].map(identifier);
                    text = Some(format!("DROP TABLE {}", name.join(".")));
                }
            }
        }
        let value = json!({
            "source": self.source(notice),
            "ts_ms": self.transaction.committed_us / 1_000,
            "databaseName": notice.database,
            "schemaName": null,
            "ddl": text,
            "tableChanges": changes,
        });
        let key = json!({ "databaseName": notice.database });
        let [key, value] = if self.with_schema {
            [schema_change::key(&key), schema_change::value(&value)]
        } else {
            [key, value].map(|payload| payload.to_string().into_bytes())
        };
        out.extend_from_slice(&value[..value.len() - 1]);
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
        if self.has_connect_records() {
            source["version"] = VERSION.into();
            source["db"] = notice.database.into();
            for field in ["sequence", "thread", "query"] {
                source[field] = Value::Null;
            }
            return source;
        }
        let fields = source.as_object_mut().expect("it is an object");
        fields.retain(|_, value| !value.is_null());
        source
    }
}

/// Returns `source.snapshot`.
pub(super) fn snapshot_state(is_reading: bool) -> &'static str {
    if is_reading { "incremental" } else { "false" }
}

fn table_change(notice: &Notice<'_>, ddl: &TableDdl<'_>) -> Option<Value> {
    let table = match &ddl.columns {
        Columns::Omitted | Columns::Unknown => None,
        Columns::Known(description) => Some(schema_change::brief_table(description)),
        Columns::Connect(table) => Some(table.clone()),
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

pub(super) fn put_times(out: &mut Vec<u8>, us: u64) {
    if !(1_000..=u64::MAX / 1_000).contains(&us) {
        put_number(out, "ts_ms", us / 1_000);
        put_number(out, "ts_us", us);
        return put_number(out, "ts_ns", us.saturating_mul(1_000));
    }
    let mut buffer = itoa::Buffer::new();
    let digits = buffer.format(us).as_bytes();
    put_name(out, "ts_ms");
    out.extend_from_slice(&digits[..digits.len() - 3]);
    put_name(out, "ts_us");
    out.extend_from_slice(digits);
    put_name(out, "ts_ns");
    out.extend_from_slice(digits);
    out.extend_from_slice(b"000");
}
