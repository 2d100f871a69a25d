//! Describes a table on the query server, and builds the statements that read it in key order.
//!
//! Only the server compares keys for order, because only it knows their collations.

use std::fmt::Write as _;

use kingbus_base::checksum::crc32c;
use kingbus_rows::image::Cell;
use kingbus_rows::key::{Part, RowKey};
use kingbus_rows::sql;
use kingbus_rows::table_map::consistency::geometry_type;
use kingbus_rows::table_map::{Column, Kind, MetadataLevel, Table};
use kingbus_rows::value::decimal::Shape;
use kingbus_rows::value::selected;
use kingbus_schema::charset::Charset;
use kingbus_schema::{Encoding, Name, string_literals};

use super::{Rows, Target};
use crate::snapshot::error::ReadError;

/// The selected columns of a table.
#[derive(Debug)]
pub struct Layout {
    pub(super) table: Table,
    pub(super) key_order: u32,
    pub(super) rows_estimated: u64,
    /// The number of all columns, including excluded ones.
    width: usize,
    key: Vec<KeyPart>,
    /// The statement up to and including the conditions of the job's range.
    select: String,
}

#[derive(Debug)]
struct KeyPart {
    /// Its index among all columns.
    ordinal: usize,
    name: String,
    is_descending: bool,
    /// The column as the binlog stores it.
    stored: Column,
}

impl Layout {
    /// Returns the statements whose results [`parse`](Self::parse) takes. The first one fails if the table
    /// is gone, or if the account cannot see all columns.
    pub fn statements(name: &Name) -> [String; 4] {
        let (table, [database, own]) = (
            sql::table(name),
            [&name.0, &name.1].map(|part| sql::text(part)),
        );
        let of_table = format!("WHERE TABLE_SCHEMA = {database} AND TABLE_NAME = {own}");
        [
            format!("SELECT 1 FROM (SELECT * FROM {table}) AS t WHERE FALSE"),
            format!(
                "SELECT COLUMN_NAME, DATA_TYPE, COLUMN_TYPE, CHARACTER_SET_NAME, COLLATION_NAME FROM \
                 information_schema.COLUMNS {of_table} ORDER BY ORDINAL_POSITION"
            ),
            format!("SHOW INDEX FROM {table}"),
            format!("SELECT TABLE_ROWS, TABLE_TYPE FROM information_schema.TABLES {of_table}"),
        ]
    }

    /// Fails with the reason why the table cannot be read.
    pub fn parse(
        name: &Name,
        target: &Target,
        [_, described, indexes, estimate]: &[Rows; 4],
    ) -> Result<Layout, ReadError> {
        let shown = format!("{}.{}", name.0, name.1);
        let estimate = estimate.concat();
        if estimate.iter().any(|value| value == "SYSTEM VERSIONED") {
            return Err(ReadError::Versioned { table: shown });
        }
        let all: Option<Vec<Column>> = described.iter().map(|row| column(row)).collect();
        let all = all.ok_or_else(|| ReadError::UnsupportedType {
            table: shown.clone(),
        })?;
        let (index, key) = first_index(indexes, &all).ok_or_else(|| ReadError::NoKey {
            table: shown.clone(),
        })?;
        let kept: Vec<usize> = (0..all.len())
            .filter(|at| target.scope.wants_column(name, &all[*at].name))
            .collect();
        let in_kept: Option<_> = key
            .iter()
            .map(|part| kept.binary_search(&part.ordinal).ok())
            .collect();
        let as_selected = |at: &usize| Column {
            is_textual: selected::is_textual(all[*at].kind),
            ..all[*at].clone()
        };
        let table = Table {
            database: name.0.clone(),
            name: name.1.clone(),
            columns: kept.iter().map(as_selected).collect(),
            key: in_kept.ok_or_else(|| ReadError::KeyExcluded {
                table: shown.clone(),
            })?,
            known: MetadataLevel::Names,
            flavor: Default::default(),
        };
        let list: Vec<_> = table
            .columns
            .iter()
            .map(|one| selected::expression(one, &sql::identifier(&one.name)))
            .collect();
        let mut select = format!(
            "SELECT {} FROM {} FORCE INDEX ({}) WHERE TRUE",
            list.join(", "),
            sql::table(name),
            sql::identifier(index)
        );
        for (bound, operator) in [(&target.from, '>'), (&target.to, '<')] {
            if let Some(bound) = bound {
                select += &format!(" AND ({})", range(&table, bound, operator)?);
            }
        }
        let order = key.iter().map(|part| {
            format!(
                "{} {}",
                described[part.ordinal].join(" "),
                part.is_descending
            )
        });
        Ok(Layout {
            key_order: crc32c(order.collect::<String>().as_bytes()),
            rows_estimated: estimate
                .first()
                .and_then(|rows| rows.parse().ok())
                .unwrap_or(0),
            width: all.len(),
            table,
            key,
            select,
        })
    }

    /// Returns the statement for the rows after a key, or `None` if that key is malformed.
    pub(super) fn statement(&self, after: &[Vec<u8>], limit: u64) -> Option<String> {
        let mut statement = self.select.clone();
        if !after.is_empty() {
            (after.len() == self.key.len()).then_some(())?;
            // The optimizer makes no range out of `(a, b) > (1, 2)`.
            let (mut equal, mut alternatives) = (String::new(), Vec::new());
            for ((part, at), value) in self.key.iter().zip(&self.table.key).zip(after) {
                let value = literal(&self.table.columns[*at], value)?;
                alternatives.push(format!("{equal}{}", part.after(&value)));
                write!(equal, "{} = {value} AND ", part.name).ok()?;
            }
            write!(statement, " AND ({})", alternatives.join(" OR ")).ok()?;
        }
        let order: Vec<_> = self
            .key
            .iter()
            .map(|part| part.name.clone() + if part.is_descending { " DESC" } else { "" })
            .collect();
        Some(format!(
            "{statement} ORDER BY {} LIMIT {limit}",
            order.join(", ")
        ))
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
        (logged.width() == self.width && self.key.iter().all(is_same)).then_some(())?;
        identity(
            self.key
                .iter()
                .map(|part| (&part.stored, cells[part.ordinal])),
        )
    }
}

impl KeyPart {
    /// Returns the condition for the values that come after this one in the index.
    fn after(&self, literal: &str) -> String {
        let name = &self.name;
        match (
            self.stored.kind,
            literal.parse::<usize>(),
            self.is_descending,
        ) {
            // The index of an ENUM serves only equality.
            (Kind::Enum(_), Ok(number), false) => {
                let later = (number..self.stored.values.len())
                    .map(|before| format!(" OR {name} = {}", before + 1));
                format!("(FALSE{})", later.collect::<String>())
            }
            (Kind::Set(_), _, false) => format!("CAST({name} AS UNSIGNED) > {literal}"),
            (.., false) => format!("{name} > {literal}"),
            (.., true) => format!("{name} < {literal}"),
        }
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

/// Returns the name and the parts of the primary key, or of the unique key that stands in for it. The server
/// lists that first.
fn first_index<'a>(indexes: &'a Rows, columns: &[Column]) -> Option<(&'a str, Vec<KeyPart>)> {
    let index = indexes.first()?.get(2)?;
    let parts = indexes
        .iter()
        .take_while(|row| row.get(2) == Some(index))
        .map(|row| {
            let [_, non_unique, _, _, name, order, _, _, _, nullable, ..] = &row[..] else {
                return None;
            };
            let ordinal = columns.iter().position(|column| column.name == *name)?;
            (non_unique == "0" && nullable != "YES").then(|| KeyPart {
                ordinal,
                name: sql::identifier(name),
                is_descending: order == "D",
                stored: columns[ordinal].clone(),
            })
        });
    Some((index, parts.collect::<Option<_>>()?))
}

fn column(row: &[String]) -> Option<Column> {
    let [name, data_type, column_type, charset, _collation] = row else {
        return None;
    };
    let mut sizes = column_type
        .split(['(', ',', ')'])
        .skip(1)
        .map(|size| size.parse().unwrap_or(0));
    let (size, scale) = (sizes.next().unwrap_or(0), sizes.next().unwrap_or(0));
    let geometry_type = geometry_type(&data_type.replace("geometrycollection", "geomcollection"));
    let (encoding, len) = Encoding::of_type(data_type).unwrap_or((Encoding::Plain, 0));
    let kind = match data_type.as_str() {
        _ if encoding.is_shown_as_text() => Kind::Char(len),
        "tinyint" => Kind::Int(1),
        "smallint" => Kind::Int(2),
        "mediumint" => Kind::Int(3),
        "int" => Kind::Int(4),
        "bigint" => Kind::Int(8),
        "float" => Kind::Float,
        "double" => Kind::Double,
        "decimal" => Kind::Decimal(Shape {
            precision: size,
            scale,
        }),
        "year" => Kind::Year,
        "date" => Kind::Date,
        "time" => Kind::Time(size),
        "datetime" => Kind::DateTime(size),
        "timestamp" => Kind::Timestamp(size),
        "bit" => Kind::Bit(size),
        "enum" => Kind::Enum(2),
        "set" => Kind::Set(8),
        "json" => Kind::Json(4),
        "vector" => Kind::Vector(4),
        "binary" => Kind::Char(size.into()),
        other
            if ["char", "binary", "text", "blob"]
                .iter()
                .any(|end| other.ends_with(end)) =>
        {
            Kind::Text(4)
        }
        _ => geometry_type.map(|_| Kind::Geometry(4))?,
    };
    Some(Column {
        unsigned: column_type.contains(" unsigned"),
        encoding,
        geometry_type,
        charset: Charset::named(if charset.is_empty() {
            "binary"
        } else {
            charset
        }),
        values: string_literals(column_type).map(Some).collect(),
        ..Column::new(kind, name.clone())
    })
}
