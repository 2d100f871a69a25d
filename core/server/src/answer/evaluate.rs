//! Evaluates the expressions of a SELECT and derives their column types as MySQL does.

use kingbus_api::input::position::parse_gtids;
use kingbus_api::status::Status;
use kingbus_base::types::Coordinate;
use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use sha2::{Digest, Sha256};

use super::columns::{Shape, text, text_or_null};
use super::{SessionState, StatementContext};
use crate::command::STATEMENT_BYTES_MAX;
use crate::node_request::{NodeReply, NodeRequest};
use crate::result::{ResultSet, SqlError, column_flag};
use crate::session::IDLE_SECONDS_MAX;
use crate::sql::{Expression, Function, Item};
use crate::variables::{Kind, Origin, Value, Variable};

/// Longest text of a system variable.
const VARIABLE_CHARACTERS: u32 = 21_845;

/// Longest row of a SELECT. A short statement can name a long GTID set hundreds of times.
const ROW_BYTES_MAX: usize = 16 << 20;

/// Whether evaluating the expression requires the node's status.
pub(super) fn needs_status(expression: &Expression) -> bool {
    match expression {
        Expression::System(name) => Variable::named(name).is_some_and(|v| {
            matches!(
                v.origin,
                Origin::Executed | Origin::Purged | Origin::Position | Origin::State
            )
        }),
        Expression::Function(_, arguments) => arguments.iter().any(needs_status),
        Expression::Integer(_)
        | Expression::Decimal(_)
        | Expression::Text(_)
        | Expression::Null
        | Expression::Parameter(_)
        | Expression::User(_) => false,
    }
}

/// WAIT_FOR_EXECUTED_GTID_SET times out after this many seconds, even where MySQL would keep
/// waiting.
const WAIT_SECONDS_MAX: f64 = IDLE_SECONDS_MAX as f64;

/// Formats a GTID set as MySQL does, one line per UUID.
pub(super) fn lines(set: &GtidSet) -> String {
    set.to_string().replace(',', ",\n")
}

impl StatementContext<'_> {
    /// Returns the node's status, if it was requested.
    pub(super) fn status(&self) -> Option<&Status> {
        match self.told {
            Some(NodeReply::Status(status) | NodeReply::GtidsAt(status, _)) => Some(status),
            Some(_) | None => None,
        }
    }
}

impl SessionState {
    pub(super) fn select(
        &self,
        items: &[Item],
        known: StatementContext<'_>,
    ) -> Result<ResultSet, SqlError> {
        let mut columns = Vec::new();
        let (mut row, mut bytes) = (Vec::new(), 0);
        for Item { name, value } in items {
            let (value, shape) = self.evaluate(value, known)?;
            columns.push(self.column(name.clone(), shape));
            let value = value.text();
            bytes += value.as_ref().map_or(0, String::len);
            if bytes > ROW_BYTES_MAX {
                let mib = ROW_BYTES_MAX >> 20;
                let text = format!("The result is larger than {mib} MiB. Select fewer values.");
                return Err(SqlError::new(1301, "HY000", text));
            }
            row.push(value);
        }
        Ok(ResultSet {
            columns,
            rows: vec![row],
            no_index: false,
        })
    }

    /// Returns the request for the first function in the select list that waits, if any.
    pub(super) fn waits(
        &self,
        items: &[Item],
        known: StatementContext<'_>,
    ) -> Result<Option<NodeRequest>, SqlError> {
        let call = items.iter().find_map(|item| match &item.value {
            Expression::Function(
                function @ (Function::WaitForGtids | Function::WaitForPosition),
                arguments,
            ) => Some((*function, arguments)),
            _ => None,
        });
        let Some((function, arguments)) = call else {
            return Ok(None);
        };
        let Some(gtids) = self.gtids(&arguments[0], known)? else {
            return Ok(None);
        };
        let is_position = function == Function::WaitForPosition;
        if is_position && (self.flavor() == Flavor::MySql || gtids.flavor() == Some(Flavor::MySql))
        {
            let text = "MASTER_GTID_WAIT needs a MariaDB source and a position such as 0-1-100";
            return Err(SqlError::new(1941, "HY000", text));
        }
        let seconds = match arguments.get(1) {
            Some(seconds) => self.evaluate(seconds, known)?.0.text(),
            None => None,
        };
        let seconds = seconds.and_then(|text| text.parse::<f64>().ok());
        // In MySQL, 0 means no timeout, like an omitted argument.
        let seconds = seconds.filter(|seconds| *seconds > 0.0 || is_position && *seconds == 0.0);
        let ms = seconds.unwrap_or(WAIT_SECONDS_MAX).min(WAIT_SECONDS_MAX) * 1000.0;
        let request = if is_position {
            NodeRequest::WaitForPosition
        } else {
            NodeRequest::Wait
        };
        Ok(Some(request(gtids, ms as u64)))
    }

    /// Returns the request for a BINLOG_GTID_POS in the select list.
    pub(super) fn locates(
        &self,
        items: &[Item],
        known: StatementContext<'_>,
    ) -> Result<Option<NodeRequest>, SqlError> {
        let mut calls = items.iter().filter_map(|item| match &item.value {
            Expression::Function(Function::BinlogGtidPos, arguments) => Some(arguments),
            _ => None,
        });
        let (Some(arguments), None, true) =
            (calls.next(), calls.next(), self.flavor().is_mariadb())
        else {
            return Ok(None);
        };
        let text = |at: usize| {
            self.evaluate(&arguments[at], known)
                .map(|(value, _)| value.text().unwrap_or_default())
        };
        Ok(Some(NodeRequest::GtidsAt(Coordinate {
            file: text(0)?,
            position: text(1)?.parse().unwrap_or(0),
        })))
    }

    /// Returns the value of an expression and the column type that MySQL gives it.
    pub(super) fn evaluate(
        &self,
        expression: &Expression,
        known: StatementContext<'_>,
    ) -> Result<(Value, Shape), SqlError> {
        Ok(match expression {
            Expression::Integer(number) => {
                let length = number.unsigned_abs().to_string().len() as u32 + 1;
                let flags = column_flag::NOT_NULL;
                (Value::Integer(*number), Shape::Number { length, flags })
            }
            Expression::Decimal(number) => {
                let (_, behind) = number.split_once('.').unwrap_or_default();
                let shape = Shape::Decimal {
                    length: number.trim_start_matches('-').len() as u32 + 1,
                    decimals: behind.len() as u8,
                };
                (Value::Text(number.clone()), shape)
            }
            Expression::Text(value) => of_text(value.clone()),
            Expression::Null => (Value::Null, text_or_null(0)),
            Expression::Parameter(_) => {
                let text = "Parameters are allowed only in a prepared statement";
                return Err(SqlError::new(1210, "HY000", text));
            }
            Expression::User(name) => {
                let value = self.user_variables.get(name).clone();
                let shape = match value {
                    Value::Integer(_) => Shape::Number {
                        length: 21,
                        flags: 0,
                    },
                    Value::Text(_) | Value::Null => Shape::LongText,
                };
                (value, shape)
            }
            Expression::System(name) => self.system_variable(name, known)?,
            Expression::Function(function, arguments) => {
                self.function(expression, *function, arguments, known)?
            }
        })
    }

    fn system_variable(
        &self,
        name: &str,
        known: StatementContext<'_>,
    ) -> Result<(Value, Shape), SqlError> {
        let Some(variable) = Variable::named(name).filter(|v| self.has(v)) else {
            let text = format!("Unknown system variable '{name}'");
            return Err(SqlError::new(1193, "HY000", text));
        };
        let value = self.value_of(variable, known);
        Ok(match variable.kind {
            Kind::Number => {
                let shape = Shape::Number {
                    length: 21,
                    flags: column_flag::UNSIGNED,
                };
                // A future source version may report a non-numeric value.
                (Value::Integer(value.parse().unwrap_or(0)), shape)
            }
            Kind::Text => (Value::Text(value), text_or_null(VARIABLE_CHARACTERS)),
            Kind::Switch => {
                let is_on = ["ON", "1"].contains(&value.as_str());
                let shape = Shape::Number {
                    length: 1,
                    flags: 0,
                };
                (Value::Integer(i128::from(is_on)), shape)
            }
        })
    }

    /// Whether a server of the source's version has this variable.
    pub(super) fn has(&self, variable: &Variable) -> bool {
        if variable.is_only_in_mariadb() {
            return self.flavor().is_mariadb();
        }
        let is_own = matches!(variable.origin, Origin::Source(_));
        if self.is_before_8_0() && variable.name == "default_collation_for_utf8mb4" {
            return false;
        }
        !is_own || self.source.is_empty() || self.source.contains_key(variable.name)
    }

    /// Returns the value of a system variable as SHOW prints it.
    pub(super) fn value_of(&self, variable: &Variable, known: StatementContext<'_>) -> String {
        if let Some(value) = self.session.get(variable) {
            return value.to_owned();
        }
        match variable.origin {
            Origin::Is(value) => value.to_owned(),
            Origin::Source(otherwise) => {
                let value = self.source.get(variable.name).map(String::as_str);
                // A store that was imported from files knows only the source's version.
                value.map_or_else(|| self.charset_name(otherwise), str::to_owned)
            }
            Origin::ServerId => self.identity.server_id.to_string(),
            Origin::ServerUuid => self.identity.server_uuid.to_string(),
            Origin::Version => self.version.clone(),
            Origin::Checksum => self.binlog_checksum.clone(),
            Origin::Executed => known
                .status()
                .map_or_else(String::new, |s| lines(&s.executed)),
            Origin::Purged => known
                .status()
                .map_or_else(String::new, |s| lines(&s.purged)),
            Origin::Position => known
                .status()
                .map_or_else(String::new, |s| s.executed.position().to_string()),
            Origin::State => {
                let state = known.status().into_iter().flat_map(|s| s.executed.state());
                state
                    .map(|gtid| gtid.to_string())
                    .collect::<Vec<_>>()
                    .join(",")
            }
            Origin::Hostname => self.hostname.clone(),
            Origin::Port => self.port.to_string(),
            Origin::ConnectionId => self.connection_id.to_string(),
            Origin::Now => known.unix_time.to_string(),
            Origin::PacketBytesMax => STATEMENT_BYTES_MAX.to_string(),
            Origin::IdleSeconds => IDLE_SECONDS_MAX.to_string(),
            Origin::Charset => self.charset_name(self.charset.name),
            Origin::Collation => self.charset_name(self.charset.collation_name),
        }
    }

    fn function(
        &self,
        call: &Expression,
        function: Function,
        arguments: &[Expression],
        known: StatementContext<'_>,
    ) -> Result<(Value, Shape), SqlError> {
        let number = |number: u64, flags: u16| {
            let flags = flags | column_flag::NOT_NULL;
            let shape = Shape::Number { length: 21, flags };
            (Value::Integer(i128::from(number)), shape)
        };
        Ok(match function {
            Function::Version => of_text(self.version.clone()),
            Function::UnixTimestamp => number(known.unix_time, 0),
            Function::Now | Function::UtcNow | Function::AddInterval(_) => {
                (Value::Text(self.datetime_text(call, known)?), Shape::Time)
            }
            Function::Date => of_text(self.datetime_text(call, known)?.replace(" 00:00:00", "")),
            Function::ConnectionId => number(u64::from(self.connection_id), column_flag::UNSIGNED),
            Function::Database => {
                let value = self.database.clone().map_or(Value::Null, Value::Text);
                (value, text_or_null(64))
            }
            Function::User => {
                let (user, host) = &self.user;
                (Value::Text(format!("{user}@{host}")), text(288))
            }
            Function::WaitForGtids => {
                let Some(wanted) = self.gtids(&arguments[0], known)? else {
                    return Ok((Value::Null, text_or_null(0)));
                };
                let has = known
                    .status()
                    .is_some_and(|status| status.executed.contains_set(&wanted));
                number(u64::from(!has), 0)
            }
            Function::WaitForPosition => {
                let shape = Shape::Number {
                    length: 2,
                    flags: 0,
                };
                let Some(position) = self.gtids(&arguments[0], known)? else {
                    return Ok((Value::Null, shape));
                };
                let has = known
                    .status()
                    .is_some_and(|status| status.executed.has_reached(&position));
                (Value::Integer(if has { 0 } else { -1 }), shape)
            }
            Function::Uuid(token) => of_text(self.random_uuid(token).to_string()),
            Function::BinlogGtidPos => {
                let Some(NodeReply::GtidsAt(_, gtids)) = known.told else {
                    let text = "BINLOG_GTID_POS needs a MariaDB source, \
                                and cannot be combined with another call or a wait";
                    return Err(SqlError::new(1235, "42000", text));
                };
                (
                    gtids.as_ref().map_or(Value::Null, |gtids| {
                        Value::Text(gtids.position().to_string())
                    }),
                    Shape::LongText,
                )
            }
            Function::GtidSubset | Function::GtidSubtract => {
                let first = self.gtids(&arguments[0], known)?;
                let second = self.gtids(&arguments[1], known)?;
                let (Some(first), Some(second)) = (first, second) else {
                    return Ok((Value::Null, text_or_null(0)));
                };
                match function {
                    Function::GtidSubset => number(u64::from(second.contains_set(&first)), 0),
                    _ => {
                        let left = lines(&first.minus(&second));
                        (Value::Text(left), text_or_null(VARIABLE_CHARACTERS))
                    }
                }
            }
        })
    }

    fn random_uuid(&self, token: usize) -> Uuid {
        let call = format!("UUID {} {token}", self.statements);
        let digest = Sha256::new()
            .chain_update(self.seed)
            .chain_update(call)
            .finalize();
        let mut bytes = *digest.first_chunk::<16>().expect("it has 32 bytes");
        // Version 4 of RFC 9562.
        bytes[6] = bytes[6] & 0x0f | 0x40;
        bytes[8] = bytes[8] & 0x3f | 0x80;
        Uuid(bytes)
    }

    /// Evaluates an argument as a GTID set; None for NULL.
    fn gtids(
        &self,
        argument: &Expression,
        known: StatementContext<'_>,
    ) -> Result<Option<GtidSet>, SqlError> {
        let Some(text) = self.evaluate(argument, known)?.0.text() else {
            return Ok(None);
        };
        parse_gtids(&text).map(Some).map_err(|_| {
            let shown: String = text.chars().take(200).collect();
            SqlError::new(
                1772,
                "HY000",
                format!("Malformed GTID set specification '{shown}'."),
            )
        })
    }
}

fn of_text(value: String) -> (Value, Shape) {
    let shape = text(value.chars().count() as u32);
    (Value::Text(value), shape)
}
