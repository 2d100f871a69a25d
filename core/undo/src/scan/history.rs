//! Finds the changes of one key.
//!
//! A line is `H[ordinal, had_key, has_key, change, empties_table]`, `K"text"` if the key does not fit the
//! table, or `S[scn, is_tool]` for a statement-format write to another database or to a tool's table.

use kingbus_cdc::line::{Op, Transaction};
use kingbus_cdc::scanner::Scanner;
use kingbus_cdc::table_cache::SelectedTable;
use kingbus_rows::Format;
use kingbus_rows::image::Cell;
use kingbus_rows::key::RowKey;
use kingbus_rows::row::Row;
use kingbus_rows::text::{close, put_number, put_string, put_text};
use kingbus_schema::Name;

use super::ddl::drops_all_rows;
use super::{drops_database, put_tagged, shortened};

#[derive(Debug)]
pub(super) struct Finder {
    name: Name,
    key: RowKey,
    /// The key as it applies to the table with this serial.
    ordered: (u64, Option<RowKey>),
    /// The number of events in the transaction so far.
    ordinal: u64,
    /// Only a transaction's first event without a row image is reported.
    has_gap: bool,
}

impl Finder {
    pub(super) fn new(name: Name, key: RowKey) -> Finder {
        Finder {
            name,
            key,
            ordered: (0, None),
            ordinal: 0,
            has_gap: false,
        }
    }

    fn open(&self, out: &mut Vec<u8>, of: &Transaction, had_key: bool, has_key: bool) {
        out.extend(
            format!(
                "H[{},{had_key},{has_key},{{\"scn\":{}",
                self.ordinal, of.scn
            )
            .bytes(),
        );
        put_string(out, "gtid", &of.gtid_text());
        put_string(out, "at", &of.time_text());
        if let Some(id) = of.connection {
            put_number(out, "connection", id.into());
        }
    }

    fn gap(&mut self, out: &mut Vec<u8>, of: &Transaction, op: Op, text: Option<&str>) {
        if !std::mem::replace(&mut self.has_gap, true) {
            self.open(out, of, false, false);
            put_string(out, "op", op.name());
            text.inspect(|text| put_string(out, "text", &shortened(text)));
            let empties_table =
                op == Op::Truncate || op == Op::Ddl && text.is_some_and(drops_all_rows);
            out.extend(format!("}},{empties_table}]\n").bytes());
        }
    }
}

impl Scanner for Finder {
    fn begin(&mut self, _: &Transaction) {
        (self.ordinal, self.has_gap) = (0, false);
    }

    fn row(
        &mut self,
        out: &mut Vec<u8>,
        of: &Transaction,
        selected: &SelectedTable,
        before: &[Cell<'_>],
        after: &[Cell<'_>],
    ) {
        self.ordinal += 1;
        let table = selected.visible();
        if self.ordered.0 != selected.serial {
            let ordered = self
                .key
                .ordered_for(table)
                .inspect_err(|error| put_tagged(out, b'K', &error.to_string()));
            self.ordered = (selected.serial, ordered.ok());
        }
        if selected.logged.key.is_empty() {
            return self.gap(
                out,
                of,
                Op::Unreadable,
                Some("rows changed while the primary key was unknown"),
            );
        }
        let Some(key) = &self.ordered.1 else { return };
        let (had_key, has_key) = (
            key.matches(table, before, &[]),
            key.matches(table, after, before),
        );
        if !had_key && !has_key {
            return;
        }
        let (start, row) = (
            out.len(),
            Row {
                format: Format::Kingbus,
                with_keys: true,
                key_schema: &[],
                table,
                before,
                after,
            },
        );
        self.open(out, of, had_key, has_key);
        if let Err(text) = row.put(out, row.operations()[0]) {
            out.truncate(start);
            return self.gap(out, of, Op::Unreadable, Some(&text.to_string()));
        }
        if before.contains(&Cell::Absent) || after.contains(&Cell::Absent) {
            put_string(out, "text", "the row image lacks some columns");
        }
        out.extend_from_slice(b",\"columns\":[");
        for at in (0..table.columns.len())
            .filter(|at| before.is_empty() || after.is_empty() || row.has_changed(*at))
        {
            put_text(out, &table.columns[at].name);
            out.push(b',');
        }
        close(out, b']');
        out.extend_from_slice(b"},false]\n");
    }

    fn unrelated_statement(
        &mut self,
        out: &mut Vec<u8>,
        of: &Transaction,
        _: &Name,
        is_tool: bool,
    ) {
        put_tagged(out, b'S', &(of.scn, is_tool));
    }

    fn other(
        &mut self,
        out: &mut Vec<u8>,
        of: &Transaction,
        op: Op,
        (database, table): (&str, Option<&str>),
        text: Option<&str>,
    ) {
        self.ordinal += 1;
        // DDL whose targets are unknown may come without a database.
        let may_apply = database.is_empty() || database == self.name.0;
        if op != Op::Ddl || table.is_some() || may_apply && drops_database(text) {
            self.gap(out, of, op, text);
        }
    }
}
