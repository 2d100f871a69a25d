//! Writes a sink's keys and values, and records the event of each.

use bytes::Bytes;
use kingbus_api::sink_tables::TableSet;
use kingbus_binlog::scn::Scn;
use kingbus_rows::error::RowError;
use kingbus_rows::image::Cell;
use kingbus_rows::row::{Row, ValueEncoding};
use kingbus_rows::table_map::MetadataLevel;
use serde_json::json;

use super::recorder::Recorder;
use super::{Closing, Lines, Notice, Op};
use crate::column_values;
use crate::event::{Change, ChangeKind, Defect, Event};
use crate::snapshot::Milestone;
use crate::table_cache::SelectedTable;

impl Lines {
    /// Records the current position, unless it is inside a transaction or chunk.
    pub(crate) fn record_boundary(&mut self, milestones: Vec<Milestone>) {
        let Some(recorder) = &mut self.recorder else {
            return;
        };
        if self.is_reading || self.after_line.is_some() {
            assert!(milestones.is_empty(), "a milestone needs a position");
            return;
        }
        recorder.boundary(Scn(self.transaction.scn), milestones);
    }

    pub(super) fn record_row(
        &mut self,
        out: &mut Vec<u8>,
        row: &Row<'_>,
        op: &str,
        selected: &SelectedTable,
        masked_defect: Option<Defect>,
    ) -> Result<(), Box<RowError>> {
        if !self.columns.is_empty() {
            return self.record_columns(out, row);
        }
        let table = row.table;
        let schema = &selected.shape.schema;
        let start = self.open(out, if self.is_avro { &[] } else { schema });
        let mut headers = Vec::new();
        let mut written = if self.is_avro {
            self.closing = Closing::Datum;
            let fields = selected
                .shape
                .fields
                .as_ref()
                .expect("Avro has Debezium's schemas");
            let written = row.put_compatible(out, op, fields, ValueEncoding::Avro, &mut headers)?;
            self.put_avro_origin(out, table, op);
            written
        } else if let Some(fields) = &selected.shape.fields {
            let written = row.put_compatible(out, op, fields, ValueEncoding::Json, &mut headers)?;
            self.put_origin(out, row, op);
            written
        } else if self.is_debezium_record {
            row.put_envelope(out, op, |out| self.put_origin(out, row, op))?
        } else {
            self.put_head(out, (&table.database, Some(&table.name)));
            row.put_record(out, op)?
        };
        selected.shape.qualify(&mut written.key);
        let kind = match op {
            _ if self.is_reading => ChangeKind::Read,
            "d" | "delete" => ChangeKind::Delete,
            "u" | "update" if table.key.is_empty() || row.changes_key() => ChangeKind::Delete,
            _ => ChangeKind::Upsert,
        };
        let defect = if table.known < MetadataLevel::History {
            Some(Defect::UnknownNames)
        } else if written.has_ambiguous_key {
            Some(Defect::AmbiguousKey)
        } else if written.has_raw_value {
            Some(Defect::RawValue)
        } else if selected.lacks_defaults && !table.key.is_empty() {
            Some(Defect::UnknownDefaults)
        } else {
            masked_defect.or(is_partial(row).then_some(Defect::PartialImage))
        };
        let change = self.change(kind, &table.database, &table.name, written.key.into());
        let avro_schema = self.is_avro.then(|| schema.clone());
        self.recorder().open(
            Event::Change(Change {
                defect,
                avro_schema,
                headers,
                rules_fingerprint: selected.rules_fingerprint,
                ..change
            }),
            start,
        );
        Ok(())
    }

    fn record_columns(&mut self, out: &mut Vec<u8>, row: &Row<'_>) -> Result<(), Box<RowError>> {
        let table = row.table;
        let start = self.open(out, &[]);
        self.closing = Closing::Datum;
        let is_insert = row.before.is_empty() && !self.is_reading;
        let mut change = self.change(
            ChangeKind::Delete,
            &table.database,
            &table.name,
            Bytes::new(),
        );
        if is_insert {
            column_values::put(out, row, &self.columns)?;
            change.kind = ChangeKind::Upsert;
            change.defect = (table.known < MetadataLevel::History).then_some(Defect::UnknownNames);
        }
        self.recorder().open(Event::Change(change), start);
        Ok(())
    }

    pub(super) fn record_notice(&mut self, out: &mut Vec<u8>, notice: &Notice<'_>) {
        let Notice {
            database, table, ..
        } = *notice;
        let start = self.open(out, &[]);
        let event = if let Op::Incident | Op::Unreadable = notice.op {
            Event::Lost {
                scn: Scn(self.transaction.scn),
                tables: table.map_or(TableSet::All, |table| {
                    TableSet::Table((database.to_owned(), table.to_owned()))
                }),
                text: notice.text.unwrap_or_default().to_owned(),
                is_read: self.is_reading,
            }
        } else {
            let key = if self.is_debezium_record {
                self.put_schema_change(out, notice)
            } else {
                self.put_notice(out, notice);
                json!({ "database": database }).to_string().into_bytes()
            };
            Event::Change(self.change(
                ChangeKind::Notice,
                database,
                table.unwrap_or_default(),
                key.into(),
            ))
        };
        self.recorder().open(event, start);
    }

    fn change(&mut self, kind: ChangeKind, database: &str, table: &str, key: Bytes) -> Change {
        Change {
            kind,
            table: self.recorder().name(database, table),
            scn: Scn(self.transaction.scn),
            line: self.count,
            defect: None,
            key,
            value: Bytes::new(),
            avro_schema: None,
            headers: Vec::new(),
            rules_fingerprint: None,
        }
    }

    fn recorder(&mut self) -> &mut Recorder {
        self.recorder.as_mut().expect("the stream is a sink's")
    }
}

/// Whether the images do not say which row has changed, or what it is now.
fn is_partial(row: &Row<'_>) -> bool {
    let lacks_before = |at: usize| row.before.get(at) == Some(&Cell::Absent);
    let is_incomplete = |(at, cell): (usize, &Cell<'_>)| match cell {
        Cell::Absent => true,
        Cell::Patched(_) => row
            .before
            .get(at)
            .is_none_or(|document| document.value().is_none()),
        Cell::Null | Cell::Value(_) => false,
    };
    let lacks_identity = match &row.table.key[..] {
        [] => row.before.contains(&Cell::Absent),
        key => key.iter().copied().any(lacks_before),
    };
    lacks_identity || row.after.iter().enumerate().any(is_incomplete)
}
