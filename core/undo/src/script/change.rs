//! Writes the values of one row change, and the conditions that compare a row with them.

use super::session::UTC;
use super::writer::{join, put, text};
use crate::line::{Class, Image, Row, Type};
use crate::plan::column::{Column, Role};
use crate::plan::removed_rows::OMITTED;
use crate::plan::table::Table;
use crate::{Operation, Plan};

/// A value in a message is cut at this length.
const LABEL_BYTES_MAX: usize = 64;
const LABEL_COLUMNS_MAX: usize = 4;

/// The longest index key, as a hexadecimal literal.
const INDEXED_BYTES_MAX: usize = 2 * 3_072 + 3;

/// The length of a column's digest.
pub(super) const DIGEST_CHARS: usize = 16;

#[derive(Debug)]
pub(crate) struct Change<'a> {
    pub(super) plan: &'a Plan,
    pub(crate) table: &'a Table,
    pub(super) row: Row<'a>,
    changed: Vec<usize>,
}

impl<'a> Change<'a> {
    /// Returns `None` unless the line is a row that will be reversed.
    pub(crate) fn parse(plan: &'a Plan, line: &'a [u8]) -> Option<Change<'a>> {
        let (table, row) = plan.row(line)?;
        let mut changed = table.writable.clone();
        changed.retain(|column| row.changes(*column));
        Some(Change {
            plan,
            table,
            row,
            changed,
        })
    }

    /// Returns the table and key, in characters that need no escapes.
    pub(crate) fn label(&self) -> String {
        let mut out = String::with_capacity(LABEL_BYTES_MAX);
        out.push_str(&self.table.label);
        for &column in self.table.identity.iter().take(LABEL_COLUMNS_MAX) {
            put!(out, " ", &self.table.columns[column].label, "=");
            self.put_shown(&mut out, column, Image::New);
        }
        out
    }

    pub(super) fn put_shown(&self, out: &mut String, column: usize, image: Image) {
        let mut literal = self.row.literal(column, image);
        if let Some(digits) = literal.strip_prefix("X'") {
            out.push_str("0x");
            literal = digits;
        }
        let shown = &literal[..literal.floor_char_boundary(LABEL_BYTES_MAX)];
        if shown.bytes().any(|byte| byte == b'\'') {
            out.extend(shown.split('\''));
        } else {
            out.push_str(shown);
        }
    }

    /// Returns the writable columns whose values differ between the images.
    pub(super) fn changed(&self) -> impl Iterator<Item = usize> {
        self.changed.iter().copied()
    }

    /// Whether a later write may have changed this column of an update, which then keeps that value.
    #[inline]
    pub(super) fn tolerates(&self, column: usize) -> bool {
        let columns = &self.table.columns;
        columns[column].may_be_newer()
            && self.row.operation == Operation::Update
            && !self.table.identity.contains(&column)
            && self
                .changed()
                .any(|other| !columns[other].is_auto_updated || columns[other].is_exempt)
    }

    /// Whether an update has changed nothing but exempt columns and automatic timestamps.
    pub(super) fn is_exempt(&self) -> bool {
        let columns = || self.changed().map(|at| &self.table.columns[at]);
        self.row.operation == Operation::Update
            && columns().all(Column::may_be_newer)
            && columns().any(|column| column.is_exempt)
    }

    /// Returns the columns of a table with a key that must still have the values that the change left.
    pub(super) fn compared(&self) -> impl Iterator<Item = usize> {
        self.changed().filter(|&at| {
            let column = &self.table.columns[at];
            let is_looked_up = self.table.identity.contains(&at) && column.class != Class::Bytes;
            let is_exempt = column.is_exempt && self.row.operation == Operation::Insert;
            !is_looked_up && !is_exempt && !self.tolerates(at)
        })
    }

    /// Appends a query for the names of these columns that no longer have the values that the change left.
    /// Its result is NULL if the row is gone.
    pub(super) fn put_newer_columns(&self, out: &mut String, columns: impl Iterator<Item = usize>) {
        out.push_str("(SELECT CONCAT_WS(', ', NULL");
        for column in columns {
            out.push_str(", IF(");
            self.put_equals(out, column, Image::New);
            put!(out, ", NULL, '", &self.table.columns[column].label, "')");
        }
        out.push(')');
        self.put_from(out, Image::New);
        out.push_str(" LIMIT 1)");
    }

    pub(super) fn name(&self, column: usize) -> &'a str {
        &self.table.columns[column].name
    }

    /// Returns the literal of a TIMESTAMP, unless it is the same in all time zones.
    pub(super) fn instant(&self, column: usize, image: Image) -> Option<&'a str> {
        let literal = self.row.literal(column, image);
        let is_instant = self.table.columns[column].value_type == Type::Timestamp
            && literal.starts_with('\'')
            && !literal.starts_with("'0000");
        is_instant.then_some(literal)
    }

    /// Appends a value to write or look up. Bytes and member numbers mean something else after an ALTER.
    pub(super) fn put_value(&self, out: &mut String, column: usize, image: Image) {
        let literal = self.row.literal(column, image);
        if self.plan.uses_local_time && self.instant(column, image).is_some() {
            return put!(out, "CONVERT_TZ(", literal, ", ", UTC, ", @@time_zone)");
        }
        if !self.table.may_have_changed {
            return put!(out, literal);
        }
        match &self.table.columns[column].value_type {
            Type::Text {
                charset: Some(charset),
            } if literal.starts_with('X') => put!(out, "_", charset, " ", literal),
            Type::Text {
                charset: Some(charset),
            } if literal.starts_with('@') => {
                put!(out, "CONVERT(", literal, " USING ", charset, ")")
            }
            Type::Enum(members) => put!(out, member(members, literal).unwrap_or(literal)),
            Type::Set(members) if literal != "NULL" => {
                put!(out, "CONCAT_WS(',', NULL");
                subset(members, literal).for_each(|member| put!(out, ", ", member));
                out.push(')');
            }
            _ => put!(out, literal),
        }
    }

    /// Appends the condition that a column has exactly this value, as a user would read it.
    pub(super) fn put_equals(&self, out: &mut String, column: usize, image: Image) {
        let Column {
            name,
            class,
            value_type,
            ..
        } = &self.table.columns[column];
        let literal = self.row.literal(column, image);
        if literal == "NULL" {
            // A VECTOR rejects `<=>`. For other types, `IS NULL` can match a zero date or the last insert ID.
            return match (value_type, class) {
                (Type::Other, Class::Bytes) => put!(out, name, " IS NULL"),
                _ => put!(out, name, " <=> NULL"),
            };
        }
        if let Some(document) = literal.strip_prefix('~') {
            return put!(out, "CAST(CAST(", name, " AS CHAR) AS JSON) <=> ", document);
        }
        if let Type::Set(members) = value_type {
            put!(
                out,
                "(BIT_COUNT(CAST(",
                name,
                " AS UNSIGNED)) <=> BIT_COUNT(",
                literal,
                ")"
            );
            subset(members, literal)
                .for_each(|member| put!(out, " AND FIND_IN_SET(", member, ", ", name, ")"));
            return out.push(')');
        }
        self.put_compared_column(out, column, image);
        out.push_str(" <=> ");
        self.put_compared_value(out, column, image);
    }

    /// Whether that condition compares the two following expressions, and the value is a plain literal.
    pub(super) fn is_compared_plainly(&self, column: usize, image: Image) -> bool {
        let literal = self.row.literal(column, image);
        !matches!(self.table.columns[column].value_type, Type::Set(_))
            && (literal.starts_with("X'")
                || literal.starts_with(|c: char| c.is_ascii_digit() || c == '-' || c == '\''))
    }

    pub(super) fn put_compared_column(&self, out: &mut String, column: usize, image: Image) {
        let Column {
            name,
            class,
            value_type,
            ..
        } = &self.table.columns[column];
        let mut put_text = |charset: &str| {
            put!(
                out,
                "CAST(CONVERT(",
                name,
                " USING ",
                charset,
                ") AS BINARY)"
            )
        };
        match (value_type, class) {
            _ if self.member(column, image).is_some() => put_text("utf8mb4"),
            (
                Type::Text {
                    charset: Some(charset),
                },
                _,
            ) => put_text(charset),
            // MySQL would round the literal to the column's precision.
            (Type::Time, _) => put!(out, "CAST(", name, " AS TIME(6))"),
            (_, Class::Bytes) => put!(out, "CAST(", name, " AS BINARY)"),
            (_, Class::Members) => put!(out, "CAST(", name, " AS UNSIGNED)"),
            (_, Class::Timestamp | Class::Other) => put!(out, name),
        }
    }

    pub(super) fn put_compared_value(&self, out: &mut String, column: usize, image: Image) {
        let Column {
            class, value_type, ..
        } = &self.table.columns[column];
        let literal = self.row.literal(column, image);
        match (value_type, class) {
            (Type::Time, _) => put!(out, "CAST(", literal, " AS TIME(6))"),
            (Type::Enum(_), _) => put!(out, self.member(column, image).unwrap_or(literal)),
            (Type::Text { charset: Some(_) }, _) | (_, Class::Bytes | Class::Members) => {
                put!(out, literal)
            }
            (_, Class::Timestamp | Class::Other) => self.put_value(out, column, image),
        }
    }

    /// Returns the literal of an ENUM's member.
    fn member(&self, column: usize, image: Image) -> Option<&'a str> {
        match &self.table.columns[column].value_type {
            Type::Enum(members) => member(members, self.row.literal(column, image)),
            _ => None,
        }
    }

    /// Appends the assignments that keep an UPDATE from setting the other automatic timestamps.
    pub(super) fn put_pinned(&self, out: &mut String) {
        for (at, column) in self.table.columns.iter().enumerate() {
            if column.is_pinned && !self.changed.contains(&at) {
                put!(out, ", ", &column.name, " = ", &column.name);
            }
        }
    }

    /// Appends ` AND` and the condition for each column.
    pub(super) fn put_and_equal(
        &self,
        out: &mut String,
        columns: impl Iterator<Item = usize>,
        image: Image,
    ) {
        for column in columns {
            out.push_str(" AND ");
            self.put_equals(out, column, image);
        }
    }

    /// Appends the condition that finds the row by one of its images.
    pub(super) fn put_identity(&self, out: &mut String, image: Image) {
        join(out, " AND ", &self.table.identity, |out, column| {
            self.put_lookup(out, *column, image)
        });
    }

    /// Appends the condition that a row equals the old image of a sample, apart from its omitted values.
    pub(super) fn put_sample(&self, out: &mut String) {
        out.push_str("TRUE");
        for &column in &self.table.identity {
            if self.row.literal(column, Image::Old) != OMITTED {
                out.push_str(" AND ");
                self.put_lookup(out, column, Image::Old);
            }
        }
    }

    /// Appends the FROM and WHERE clauses that find the row by one of its images.
    pub(super) fn put_from(&self, out: &mut String, image: Image) {
        put!(out, " FROM ", &self.table.name, " WHERE ");
        self.put_identity(out, image);
    }

    /// Appends the condition that the row with the key of an image has the old values of the changed columns.
    pub(super) fn put_is_restored(&self, out: &mut String, key: Image) {
        if !self.row.has(Image::Old) {
            out.push_str("NOT ");
        }
        out.push_str("EXISTS (SELECT 1");
        self.put_from(out, key);
        if self.row.has(Image::Old) {
            self.put_and_equal(out, self.changed(), Image::Old);
        }
        out.push(')');
    }

    /// Returns a query whose result changes when the change is reversed. In a table with a key, a later
    /// write will hardly produce either result again.
    pub(crate) fn witness(&self) -> String {
        if self.table.has_key() {
            return self.digest_query(self.changed(), Image::Old);
        }
        self.count_query(Image::Old)
    }

    /// Returns a query whose result changes with the number of rows that equal an image.
    pub(super) fn count_query(&self, image: Image) -> String {
        // The sum stands for the values that are too large to repeat.
        let mut sum = "1".to_owned();
        let mut condition = "TRUE".to_owned();
        for &column in &self.table.identity {
            if self.row.literal(column, image).len() > INDEXED_BYTES_MAX {
                put!(sum, " + IFNULL(CRC32(", self.name(column), "), 0)");
            } else {
                condition.push_str(" AND ");
                self.put_lookup(&mut condition, column, image);
            }
        }
        format!(
            "SELECT SUM({sum}) FROM {} WHERE {condition}",
            self.table.name
        )
    }

    /// Like [`put_is_restored`](Self::put_is_restored), as a query.
    pub(crate) fn is_restored_query(&self) -> String {
        format!(
            "SELECT {}",
            text(|out| self.put_is_restored(out, Image::Old))
        )
    }

    /// Returns a query for the digests of some columns, whatever the time zone is.
    pub(super) fn digest_query(
        &self,
        columns: impl Iterator<Item = usize>,
        image: Image,
    ) -> String {
        let mut sql = "SELECT CONCAT(''".to_owned();
        for column in columns {
            put!(sql, ", ", &self.digest(column));
        }
        sql.push(')');
        self.put_from(&mut sql, image);
        sql
    }

    pub(super) fn digest(&self, column: usize) -> String {
        let Column {
            name, value_type, ..
        } = &self.table.columns[column];
        let function = if *value_type == Type::Timestamp {
            "UNIX_TIMESTAMP"
        } else {
            ""
        };
        format!(
            "RPAD(IFNULL(SHA2(CAST({function}({name}) AS BINARY), 256), ''), {DIGEST_CHARS}, '-')"
        )
    }

    /// Returns the stored generated columns whose old values, and those of their inputs, are known. For one
    /// that depends on the time zone, an input that is too long to be known is assumed to be unchanged.
    pub(super) fn generated(&self) -> impl Iterator<Item = usize> {
        let generated = self.table.generated.iter().copied();
        generated.filter(|&at| {
            self.is_known(at)
                && (self.table.columns[at].uses_time_zone
                    || self.inputs(at).all(|input| self.is_known(input)))
        })
    }

    pub(super) fn is_known(&self, column: usize) -> bool {
        !self.row.values[column][0].is_empty()
    }

    pub(super) fn inputs(&self, generated: usize) -> impl Iterator<Item = usize> {
        let inputs = self.table.columns[generated].inputs.iter().copied();
        inputs.filter(|input| self.table.columns[*input].role == Role::Writable)
    }

    fn put_lookup(&self, out: &mut String, at: usize, image: Image) {
        let column = &self.table.columns[at];
        if self.table.has_key() {
            put!(out, &column.name, " = ");
            return self.put_value(out, at, image);
        }
        // The exact comparison of these types cannot use an index.
        let literal = self.row.literal(at, image);
        if column.may_be_indexed
            && matches!(
                column.value_type,
                Type::Text { .. } | Type::Enum(_) | Type::Time
            )
            && literal.len() <= INDEXED_BYTES_MAX
            && !literal.starts_with('@')
        {
            put!(out, &column.name, " <=> ");
            self.put_value(out, at, image);
            out.push_str(" AND ");
        }
        self.put_equals(out, at, image);
    }
}

fn member<'a>(members: &'a [String], number: &str) -> Option<&'a str> {
    Some(members.get(number.parse::<usize>().ok()?.checked_sub(1)?)?)
}

fn subset<'a>(members: &'a [String], bits: &str) -> impl Iterator<Item = &'a String> {
    let bits: u64 = bits.parse().unwrap_or_default();
    (0..u64::BITS)
        .zip(members)
        .filter_map(move |(bit, member)| (bits >> bit & 1 == 1).then_some(member))
}
