//! Describes a table on the query server, and builds the statements that read it in key order.
//!
//! Only the server compares keys for order, because only it knows their collations.

use kingbus_base::checksum::crc32c;
use kingbus_base::reader::Reader;
use kingbus_rows::image::Cell;
use kingbus_rows::key::{Part, RowKey};
use kingbus_rows::sql;
use kingbus_rows::table_map::{Column, Kind, MetadataLevel, Table};
use kingbus_rows::value::selected;
use kingbus_schema::Name;
use kingbus_schema::charset::Charset;

use super::chunk::read_row;
use super::{Chunk, Rows, Select, Target};
use crate::described_column::described_column;
use crate::snapshot::error::{KEY_BYTES_MAX, ReadError};

/// The place of `COLUMN_KEY` in the description of a column.
const COLUMN_KEY_AT: usize = 5;

/// The selected columns of a table.
#[derive(Debug)]
pub struct Layout {
    pub(super) table: Table,
    /// Whether a long statement sees one state of the table, and blocks no writes.
    pub(super) can_scan: bool,
    /// Whether no index serves ranges of the key in order, so that each chunk would cost a full scan.
    pub(super) needs_scan: bool,
    pub(super) key_order: u32,
    pub(super) rows_estimated: u64,
    /// Includes the excluded ones.
    pub(crate) all_columns: Vec<Column>,
    /// The result of `SHOW CREATE TABLE`. It is empty unless there are column rules.
    pub(crate) ddl: String,
    /// Empty if there is none, or if a column of it is excluded.
    key: Vec<KeyPart>,
    /// The statement up to and including the conditions of the job's range.
    select: String,
}

#[derive(Debug)]
struct KeyPart {
    /// Its index among all columns.
    ordinal: usize,
    /// The expression by which it is compared.
    name: String,
    is_descending: bool,
    is_ordered: bool,
    /// The column as the binlog stores it.
    stored: Column,
}

impl Layout {
    /// Takes the results of the queries `Columns`, `Indexes` and `Status`. Fails with the reason why the
    /// table cannot be read.
    pub fn parse(
        name: &Name,
        target: &Target,
        described: &Rows,
        indexes: &Rows,
        status: &[String],
    ) -> Result<Layout, ReadError> {
        let shown = format!("{}.{}", name.0, name.1);
        if status.iter().any(|value| value == "SYSTEM VERSIONED") {
            return Err(ReadError::Versioned { table: shown });
        }
        let all: Option<Vec<Column>> = described.iter().map(|row| described_column(row)).collect();
        let all = all.ok_or_else(|| ReadError::UnsupportedType {
            table: shown.clone(),
        })?;
        let mut candidates = indexes
            .chunk_by(|one, other| one.get(2) == other.get(2))
            .map(|rows| unique_index(rows, &all));
        // A sink's consumer finds a row by its key, so a read must have the same key as a change.
        let chosen = if target.scope.is_sink {
            candidates
                .flatten()
                .find(|(index, key)| *index == "PRIMARY" || is_promoted(key, described))
        } else {
            candidates.next().flatten()
        };
        let (index, mut key) = chosen.unwrap_or_default();
        target.scope.check_columns(name, &all)?;
        let kept: Vec<usize> = (0..all.len())
            .filter(|at| target.scope.wants_column(name, &all[*at].name))
            .collect();
        let in_kept: Option<Vec<_>> = key
            .iter()
            .map(|part| kept.binary_search(&part.ordinal).ok())
            .collect();
        let can_scan = status.iter().any(|value| value == "InnoDB");
        // Without a key, only a consistent view can be related to the changes.
        let needs_key = target.needs_keys
            || target.from.is_some()
            || target.to.is_some()
            || kept.is_empty()
            || !can_scan;
        if needs_key && key.is_empty() {
            return Err(ReadError::NoKey { table: shown });
        }
        if needs_key && in_kept.is_none() {
            return Err(ReadError::KeyExcluded { table: shown });
        }
        if in_kept.is_none() {
            key.clear();
        }
        let as_selected = |at: &usize| Column {
            is_textual: selected::is_textual(all[*at].kind),
            ..all[*at].clone()
        };
        let table = Table {
            database: name.0.clone(),
            name: name.1.clone(),
            columns: kept.iter().map(as_selected).collect(),
            key: in_kept.unwrap_or_default(),
            known: MetadataLevel::Names,
            flavor: Default::default(),
        };
        if !target.scope.may_read_by_key(&table) {
            return Err(ReadError::KeyHidden { table: shown });
        }
        let list: Vec<_> = table
            .columns
            .iter()
            .enumerate()
            .map(|(at, column)| {
                selected::expression(
                    column,
                    &sql::identifier(&column.name),
                    table.key.contains(&at),
                )
            })
            .collect();
        let mut select = format!("SELECT {} FROM {}", list.join(", "), sql::table(name));
        let is_ordered = !key.is_empty() && key.iter().all(|part| part.is_ordered);
        if is_ordered {
            select += &format!(" FORCE INDEX ({})", sql::identifier(index));
        }
        select += " WHERE TRUE";
        for (bound, operator) in [(&target.from, '>'), (&target.to, '<')] {
            if let Some(bound) = bound {
                select += &format!(" AND ({})", range(&table, bound, operator)?);
            }
        }
        let order = key.iter().map(|part| {
            format!(
                "{} {}",
                described[part.ordinal][..COLUMN_KEY_AT].join(" "),
                part.is_descending
            )
        });
        Ok(Layout {
            ddl: String::new(),
            key_order: crc32c(order.collect::<String>().as_bytes()),
            rows_estimated: status
                .first()
                .and_then(|rows| rows.parse().ok())
                .unwrap_or(0),
            can_scan,
            needs_scan: can_scan && !is_ordered,
            all_columns: all,
            table,
            key,
            select,
        })
    }

    pub fn table(&self) -> &Table {
        &self.table
    }

    pub fn has_key(&self) -> bool {
        !self.key.is_empty()
    }

    /// Whether it must be read with [`scan`](Self::scan) instead of [`chunk`](Self::chunk).
    pub fn needs_scan(&self) -> bool {
        self.needs_scan
    }

    pub fn rows_estimated(&self) -> u64 {
        self.rows_estimated
    }

    /// Returns the condition for the row with this key.
    pub fn key_condition(&self, key: &[Vec<u8>]) -> Result<String, ReadError> {
        let parts = self.key.iter().zip(&self.table.key).zip(key);
        let equalities = parts.map(|((part, at), value)| {
            let value = literal(&self.table.columns[*at], value).ok_or(ReadError::MalformedKey)?;
            Ok(format!("{} = {value}", part.name))
        });
        Ok(equalities
            .collect::<Result<Vec<_>, ReadError>>()?
            .join(" AND "))
    }

    /// Returns the statement for the rows that meet any of these conditions.
    pub fn lookup(&self, conditions: &[&str]) -> String {
        format!(
            "{} AND ({}) LIMIT {}",
            self.select,
            conditions.join(" OR "),
            u64::MAX
        )
    }

    /// Returns the statement for all rows, whose first chunk has at most `limit`.
    pub fn scan(&self, limit: u64) -> Select {
        let Table {
            database,
            name,
            columns,
            ..
        } = &self.table;
        Select {
            table: (database.clone(), name.clone()),
            columns: columns.iter().map(|column| column.name.clone()).collect(),
            has_key: self.has_key(),
            after: Vec::new(),
            until: None,
            limit,
            is_scan: true,
            // This overrides `sql_select_limit`.
            sql: format!("{} LIMIT {}", self.select, u64::MAX),
        }
    }

    /// Returns the statement for the rows after a key, or after the start of one.
    pub fn chunk(
        &self,
        after: &[Vec<u8>],
        until: Option<i128>,
        limit: u64,
    ) -> Result<Select, ReadError> {
        assert!(self.has_key() && after.len() <= self.key.len());
        // The optimizer makes no range out of `(a, b) > (1, 2)`.
        let mut equal = String::new();
        let mut alternatives = Vec::new();
        // It would sort to order by an ENUM that has only one value left.
        let mut constant_parts = 0;
        for ((part, at), value) in self.key.iter().zip(&self.table.key).zip(after) {
            let value = literal(&self.table.columns[*at], value).ok_or(ReadError::MalformedKey)?;
            alternatives.extend(part.after(&value).map(|later| format!("{equal}{later}")));
            constant_parts += usize::from(alternatives.is_empty());
            equal += &format!("{} = {value} AND ", part.name);
        }
        let mut sql = self.select.clone();
        if !alternatives.is_empty() {
            sql += &format!(" AND ({})", alternatives.join(" OR "));
        } else if !after.is_empty() {
            sql += " AND FALSE";
            constant_parts = 0;
        }
        if let Some(until) = until {
            sql += &format!(" AND {} <= {until}", self.key[0].name);
        }
        let order: Vec<_> = self.key[constant_parts..]
            .iter()
            .map(|part| part.name.clone() + if part.is_descending { " DESC" } else { "" })
            .collect();
        sql += &format!(" ORDER BY {} LIMIT {limit}", order.join(", "));
        Ok(Select {
            after: after.to_vec(),
            until,
            is_scan: false,
            sql,
            ..self.scan(limit)
        })
    }

    /// Returns the key of a chunk's last row, or an empty one if it has no rows.
    pub(super) fn last_key(&self, chunk: &Chunk) -> Result<Vec<Vec<u8>>, ReadError> {
        if chunk.rows() == 0 {
            return Ok(Vec::new());
        }
        let mut cells = Vec::new();
        let mut row = Reader::new(&chunk.bytes[chunk.last..]);
        read_row(&mut row, self.table.columns.len(), &mut cells).ok_or(ReadError::MalformedRow)?;
        let mut key = Vec::new();
        for at in &self.table.key {
            key.push(cells[*at].value().ok_or(ReadError::MalformedRow)?.to_vec());
        }
        if key.iter().map(Vec::len).sum::<usize>() > KEY_BYTES_MAX {
            return Err(ReadError::KeyTooLong {
                database: self.table.database.clone(),
                table: self.table.name.clone(),
            });
        }
        Ok(key)
    }

    /// Returns the first value of a key, if that column is an ascending integer.
    pub(super) fn leading_integer(&self, key: &[Vec<u8>]) -> Option<i128> {
        let part = self.key.first()?;
        if part.is_descending || !matches!(part.stored.kind, Kind::Int(_)) {
            return None;
        }
        str::from_utf8(key.first()?).ok()?.parse().ok()
    }

    /// Returns what identifies a selected row.
    pub(super) fn key_of_selected(&self, cells: &[Cell<'_>]) -> Option<Vec<u8>> {
        identity(
            self.table
                .key
                .iter()
                .map(|at| (&self.table.columns[*at], cells[*at])),
        )
    }

    /// Returns the same for a row image, or `None` if it lacks the key or has other columns.
    pub(super) fn key_of_logged(&self, logged: &Table, cells: &[Cell<'_>]) -> Option<Vec<u8>> {
        let is_same = |part: &KeyPart| match (logged.columns[part.ordinal].kind, part.stored.kind) {
            (Kind::Enum(_), Kind::Enum(_)) | (Kind::Set(_), Kind::Set(_)) => true,
            (Kind::Text(_) | Kind::Char(_), Kind::Text(_)) => true,
            (logged, described) => logged == described,
        };
        (logged.width() == self.all_columns.len() && self.key.iter().all(is_same)).then_some(())?;
        identity(
            self.key
                .iter()
                .map(|part| (&part.stored, cells[part.ordinal])),
        )
    }
}

impl KeyPart {
    /// Returns the condition for the values that come after this one in the index, if there can be any.
    fn after(&self, literal: &str) -> Option<String> {
        let name = &self.name;
        let (Kind::Enum(_), Ok(number)) = (self.stored.kind, literal.parse::<usize>()) else {
            let operator = if self.is_descending { '<' } else { '>' };
            return Some(format!("{name} {operator} {literal}"));
        };
        // The index of an ENUM serves only equality. An invalid value has the number 0.
        let is_later = |other: &usize| {
            if self.is_descending {
                *other < number
            } else {
                *other > number
            }
        };
        let later: Vec<_> = (0..=self.stored.values.len())
            .filter(is_later)
            .map(|other| format!("{name} = {other}"))
            .collect();
        (!later.is_empty()).then(|| format!("({})", later.join(" OR ")))
    }
}

fn identity<'a>(values: impl Iterator<Item = (&'a Column, Cell<'a>)>) -> Option<Vec<u8>> {
    let mut key = Vec::new();
    for (column, cell) in values {
        sql::put_literal(&mut key, column, cell.value()?)?;
        key.push(b',');
    }
    Some(key)
}

fn literal(column: &Column, value: &[u8]) -> Option<String> {
    let mut out = Vec::new();
    sql::put_literal(&mut out, column, value)?;
    String::from_utf8(out).ok()
}

/// Returns the condition for the keys from or up to a bound, which is included.
fn range(table: &Table, bound: &RowKey, operator: char) -> Result<String, ReadError> {
    bound.prefix_of(table)?.iter().rev().try_fold(
        "TRUE".to_owned(),
        |rest, (column, Part { text, bytes, .. })| {
            let value = match column.kind {
                Kind::Text(_) | Kind::Char(_)
                    if column.charset == Charset::Binary && !column.encoding.is_shown_as_text() =>
                {
                    literal(column, bytes.as_deref().unwrap_or(text.as_bytes()))
                }
                Kind::Int(_) | Kind::Decimal(_) | Kind::Float | Kind::Double => {
                    literal(column, text.as_bytes())
                }
                _ => Some(sql::text(text)),
            };
            let value = value.ok_or_else(|| ReadError::Bound {
                text: text.to_string(),
                column: column.name.to_string(),
            })?;
            let name = sql::identifier(&column.name);
            Ok(format!(
                "{name} {operator} {value} OR {name} = {value} AND ({rest})"
            ))
        },
    )
}

/// Whether the server uses this unique key as the primary key. A prefix or a hash can prevent that.
fn is_promoted(key: &[KeyPart], described: &Rows) -> bool {
    described.iter().enumerate().all(|(at, row)| {
        let is_primary = row.get(COLUMN_KEY_AT).is_some_and(|kind| kind == "PRI");
        is_primary == key.iter().any(|part| part.ordinal == at)
    })
}

/// Returns the name and the parts of an index, if it identifies every row. The server lists those first.
fn unique_index<'a>(
    rows: &'a [Vec<String>],
    columns: &[Column],
) -> Option<(&'a str, Vec<KeyPart>)> {
    let index = rows.first()?.get(2)?;
    let parts = rows.iter().map(|row| {
        let [
            _,
            non_unique,
            _,
            _,
            name,
            order,
            _,
            prefix,
            _,
            nullable,
            rest @ ..,
        ] = &row[..]
        else {
            return None;
        };
        let ordinal = columns.iter().position(|column| column.name == *name)?;
        let is_set = matches!(columns[ordinal].kind, Kind::Set(_));
        let name = sql::identifier(name);
        (non_unique == "0" && nullable != "YES").then(|| KeyPart {
            ordinal,
            // The 64th member would make it negative.
            name: if is_set {
                format!("CAST({name} AS UNSIGNED)")
            } else {
                name
            },
            is_descending: order == "D",
            is_ordered: prefix.is_empty()
                && rest.first().is_none_or(|kind| kind != "HASH")
                && !is_set,
            stored: columns[ordinal].clone(),
        })
    });
    Some((index, parts.collect::<Option<_>>()?))
}

#[test]
fn sink_reads_by_a_unique_key_only_if_its_changes_have_that_key() {
    use kingbus_api::stream_position::Job;

    use crate::StreamOptions;
    use crate::event::Encoding;

    let rows = |text: &str| vec![text.split(',').map(str::to_owned).collect()];
    let job = Job {
        tables: "d.t".to_owned(),
        ..Job::default()
    };
    for (events, column_key, has_key) in [
        (Some(Encoding::Line), "PRI", true),
        (Some(Encoding::Line), "UNI", false),
        (None, "UNI", true),
    ] {
        let options = StreamOptions {
            events,
            ..StreamOptions::default()
        };
        let layout = Layout::parse(
            &("d".to_owned(), "t".to_owned()),
            &Target::of(&job, &options).expect("valid"),
            &rows(&format!("a,int,int,,,{column_key}")),
            &rows("t,0,k,1,a,A,,,,"),
            &["InnoDB".to_owned()],
        );
        assert_eq!(layout.expect("readable").has_key(), has_key);
    }
}
