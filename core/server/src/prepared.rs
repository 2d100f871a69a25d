//! Implements prepared statements: stores the text, and parses it and binds its parameters on each
//! execution.

use std::collections::BTreeMap;

use kingbus_base::reader::Reader;

use super::result::SqlError;
use super::sql::{self, Assignment, Expression, Statement};

/// Limits per connection: the number of statements and their total length.
const PREPARED_MAX: usize = 256;
const PREPARED_BYTES_MAX: usize = 1 << 20;

/// Maximum number of query attributes besides the parameters. The `mysql` client allows 32.
const ATTRIBUTES_MAX: usize = 64;

/// The client sends the parameter count (`PARAMETER_COUNT_AVAILABLE`).
const HAS_COUNT: u8 = 0x08;

/// The prepared statements of a connection.
#[derive(Debug, Default)]
pub(super) struct Prepared {
    last: u32,
    all: BTreeMap<u32, Entry>,
}

#[derive(Debug)]
struct Entry {
    sql: String,
    parameters: usize,
    /// Types of the parameters, as they were bound last.
    types: Vec<u8>,
}

/// A value in the binary protocol.
enum Kind {
    Null,
    /// An integer of this many bytes.
    Number(usize),
    Text,
}

impl Prepared {
    /// Creates a set whose IDs differ from those of the query server, which counts from 1.
    pub(super) fn beside_upstream() -> Prepared {
        Prepared {
            last: 1 << 30,
            ..Prepared::default()
        }
    }

    /// Stores a statement and returns its ID and parameter count.
    pub(super) fn add(&mut self, sql: &str) -> Result<(u32, usize), SqlError> {
        sql::parse(sql)?;
        if self.all.len() == PREPARED_MAX || self.bytes() + sql.len() > PREPARED_BYTES_MAX {
            let text = format!(
                "Can't create more than max_prepared_stmt_count statements (current value: {PREPARED_MAX})"
            );
            return Err(SqlError::new(1461, "42000", text));
        }
        self.last = self.last.wrapping_add(1);
        let parameters = sql::parameters(sql);
        self.all.insert(
            self.last,
            Entry {
                sql: sql.to_owned(),
                parameters,
                types: Vec::new(),
            },
        );
        Ok((self.last, parameters))
    }

    /// Returns the total length of the statements.
    pub(super) fn bytes(&self) -> usize {
        self.all.values().map(|entry| entry.sql.len()).sum()
    }

    pub(super) fn remove(&mut self, number: u32) {
        self.all.remove(&number);
    }

    pub(super) fn clear(&mut self) {
        self.all.clear();
    }

    /// Returns the statement of a COM_STMT_EXECUTE with its parameters bound. `body` follows the
    /// command byte.
    pub(super) fn execute(&mut self, body: &[u8], attributes: bool) -> Result<Statement, SqlError> {
        let malformed = || SqlError::new(1835, "HY000", "Malformed communication packet.");
        let mut reader = Reader::new(body);
        let number = reader.u32().ok_or_else(malformed)?;
        let Some(entry) = self.all.get_mut(&number) else {
            let text = format!(
                "Unknown prepared statement handler ({number}) given to mysqld_stmt_execute"
            );
            return Err(SqlError::new(1243, "HY000", text));
        };
        let values = entry
            .values(&mut reader, attributes)
            .ok_or_else(malformed)?;
        let mut statement = sql::parse(&entry.sql)?;
        bind(&mut statement, &values);
        Ok(statement)
    }
}

impl Entry {
    /// Reads the parameters. With `attributes`, there may be more, which have names.
    fn values(&mut self, reader: &mut Reader<'_>, attributes: bool) -> Option<Vec<Expression>> {
        let flags = reader.u8()?;
        let _iterations = reader.u32()?;
        let count = match attributes && flags & HAS_COUNT != 0 {
            true => usize::try_from(reader.lenenc()?).ok()?,
            false => self.parameters,
        };
        if count == 0 {
            return (self.parameters == 0).then(Vec::new);
        }
        if count > self.parameters + ATTRIBUTES_MAX {
            return None;
        }
        let nulls = reader.bytes(count.div_ceil(8))?;
        if reader.u8()? == 1 {
            self.types.clear();
            for _ in 0..count {
                self.types.push(reader.u8()?);
                let _sign = reader.u8()?;
                if attributes {
                    reader.lenenc_bytes()?;
                }
            }
        }
        if self.types.len() != count || count < self.parameters {
            return None;
        }
        let mut values = Vec::new();
        for (n, of) in self.types.iter().enumerate() {
            let is_null = nulls[n / 8] & (1 << (n % 8)) != 0;
            values.push(match is_null {
                true => Expression::Null,
                false => value(reader, *of)?,
            });
        }
        Some(values)
    }
}

fn value(reader: &mut Reader<'_>, of: u8) -> Option<Expression> {
    let kind = match of {
        6 => Kind::Null,
        1 => Kind::Number(1),
        2 | 13 => Kind::Number(2),
        3 | 9 => Kind::Number(4),
        8 => Kind::Number(8),
        // No supported statement takes floats or temporal values.
        4 | 5 | 7 | 10..=12 => return None,
        _ => Kind::Text,
    };
    Some(match kind {
        Kind::Null => Expression::Null,
        Kind::Number(len) => {
            let bytes = reader.bytes(len)?;
            let fill = if bytes[len - 1] & 0x80 == 0 { 0 } else { 0xff };
            let mut wide = [fill; 8];
            wide[..len].copy_from_slice(bytes);
            Expression::Integer(i128::from(i64::from_le_bytes(wide)))
        }
        Kind::Text => {
            Expression::Text(String::from_utf8_lossy(reader.lenenc_bytes()?).into_owned())
        }
    })
}

/// Substitutes values for the parameters.
fn bind(statement: &mut Statement, values: &[Expression]) {
    match statement {
        Statement::Select(items) => items
            .iter_mut()
            .for_each(|item| bind_in(&mut item.value, values)),
        Statement::Set(assignments) => {
            for assignment in assignments {
                if let Assignment::User(_, value) | Assignment::System(_, Some(value)) = assignment
                {
                    bind_in(value, values);
                }
            }
        }
        Statement::Show(_)
        | Statement::Use(_)
        | Statement::Transaction(_)
        | Statement::Operate(_)
        | Statement::Account(..) => {}
    }
}

fn bind_in(expression: &mut Expression, values: &[Expression]) {
    match expression {
        Expression::Parameter(n) => {
            *expression = values.get(*n).cloned().unwrap_or(Expression::Null);
        }
        Expression::Function(_, arguments) => {
            arguments.iter_mut().for_each(|one| bind_in(one, values));
        }
        Expression::Integer(_)
        | Expression::Decimal(_)
        | Expression::Text(_)
        | Expression::Null
        | Expression::User(_)
        | Expression::System(_) => {}
    }
}
