//! Defines the changes of a transaction that are not rows, and writes their fields.

use kingbus_api::schema::TableDescription;
use kingbus_rows::Format;
use kingbus_rows::text::{put_name, put_number, put_string, put_text};
use kingbus_schema::{DdlKind, Name};

/// Longest text of a statement in a line.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// The operation of a line that belongs to a transaction, but is not a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    Ddl,
    Truncate,
    Statement,
    XaCommit,
    XaRollback,
    Rollback,
    Incident,
    Unreadable,
}

impl Op {
    pub fn name(self) -> &'static str {
        match self {
            Op::Ddl => "ddl",
            Op::Truncate => "truncate",
            Op::Statement => "statement",
            Op::XaCommit => "xa commit",
            Op::XaRollback => "xa rollback",
            Op::Rollback => "rollback",
            Op::Incident => "incident",
            Op::Unreadable => "unreadable",
        }
    }

    /// Whether it says that rows are void or lost, which even a consumer of only rows must learn.
    pub(super) fn is_essential(self) -> bool {
        !matches!(self, Op::Ddl | Op::Truncate | Op::Statement)
    }
}

pub(crate) struct Notice<'a> {
    pub(crate) op: Op,
    /// Empty if it concerns none, or the consumer may not know it.
    pub(crate) database: &'a str,
    pub(crate) table: Option<&'a str>,
    pub(crate) text: Option<&'a str>,
    pub(crate) detail: Detail<'a>,
}

pub(crate) enum Detail<'a> {
    None,
    /// Only this many lines of the transaction remain valid.
    Rollback {
        kept: u64,
    },
    /// DDL that names no table.
    Ddl {
        kind: &'static str,
    },
    TableDdl(TableDdl<'a>),
}

pub(crate) struct TableDdl<'a> {
    pub(crate) kind: DdlKind,
    pub(crate) from: Option<OtherName<'a>>,
    pub(crate) to: Option<OtherName<'a>>,
    /// Whether it ends an online schema change.
    pub(crate) is_cutover: bool,
    pub(crate) columns: Columns,
}

/// The old or new name of a renamed table, if the consumer may read that table.
pub(crate) type OtherName<'a> = Option<&'a Name>;

/// A table's definition after DDL.
pub(crate) enum Columns {
    /// The table is gone, or only its rows are.
    Omitted,
    Unknown,
    Known(TableDescription),
    /// With all fields of Debezium's schema.
    Connect(serde_json::Value),
}

impl<'a> Notice<'a> {
    pub(crate) fn new(op: Op, database: &'a str, text: Option<&'a str>) -> Notice<'a> {
        Notice {
            op,
            database,
            table: None,
            text,
            detail: Detail::None,
        }
    }

    pub(super) fn shown_text(&self) -> Option<&'a str> {
        self.text
            .map(|text| &text[..text.floor_char_boundary(TEXT_BYTES_MAX)])
    }

    /// Appends the fields after the operation.
    pub(super) fn put(&self, out: &mut Vec<u8>, format: Format) {
        if let Some(text) = self.shown_text() {
            let field = match (format, self.op) {
                (Format::Debezium, Op::Ddl | Op::Truncate) => "ddl",
                (Format::Maxwell, Op::Ddl | Op::Truncate | Op::Statement) => "sql",
                _ => "text",
            };
            put_string(out, field, text);
        }
        if self.text.is_some_and(|text| text.len() > TEXT_BYTES_MAX) {
            out.extend_from_slice(b",\"cut\":true");
        }
        if (format, self.op) == (Format::Debezium, Op::Truncate) {
            out.extend_from_slice(br#","op":"t","before":null,"after":null"#);
        }
        match &self.detail {
            Detail::None => {}
            Detail::Rollback { kept } => put_number(out, "keep", *kept),
            Detail::Ddl { kind } => put_string(out, "kind", kind),
            Detail::TableDdl(ddl) => ddl.put(out),
        }
    }
}

impl TableDdl<'_> {
    fn put(&self, out: &mut Vec<u8>) {
        put_string(out, "kind", self.kind.as_str());
        for (field, name) in [("from", self.from), ("to", self.to)] {
            let Some(name) = name else { continue };
            put_name(out, field);
            out.push(b'{');
            if let Some((database, table)) = name {
                out.extend_from_slice(b"\"database\":");
                put_text(out, database);
                put_string(out, "table", table);
            }
            out.push(b'}');
        }
        if self.is_cutover {
            out.extend_from_slice(b",\"cutover\":true");
        }
        match &self.columns {
            Columns::Omitted => {}
            Columns::Connect(_) => unreachable!("it is only for Kafka records"),
            Columns::Unknown => put_string(out, "unknown", "columns"),
            Columns::Known(description) => {
                let object =
                    serde_json::to_vec(description).expect("it has only strings and lists");
                out.push(b',');
                out.extend_from_slice(&object[1..object.len() - 1]);
            }
        }
    }
}
