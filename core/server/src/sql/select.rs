//! Parses SELECT statements and expressions.

use kingbus_api::input::zone::Interval;

use super::statement::{Expression, Function, Item, Show, ShowKind, Statement};
use super::token::Kind;
use super::{Parser, scope_and_name};

impl Parser<'_> {
    /// Parses the rest of a SELECT without a table. LIMIT is accepted and ignored, since there is
    /// one row.
    pub(super) fn select(&mut self) -> Option<Statement> {
        let start = self.at;
        if let Some(columns) = self.innodb_statistics() {
            let what = ShowKind::NoStatistics(columns);
            return Some(Statement::Show(Show { what, filter: None }));
        }
        self.at = start;
        let mut items = Vec::new();
        loop {
            let start = self.token()?.start;
            let value = self.expression()?;
            let end = self.tokens[self.at - 1].end;
            let alias = if self.word("as") || self.peek().is_some_and(is_alias) {
                Some(self.name()?.to_owned())
            } else {
                None
            };
            items.push(Item {
                name: alias.unwrap_or(self.sql[start..end].to_owned()),
                value,
            });
            if !self.symbol(',') {
                break;
            }
        }
        let _ = self.words(&["from", "dual"]);
        if self.word("limit") {
            self.number().filter(|rows| *rows > 0)?;
        }
        Some(Statement::Select(items))
    }

    /// Parses the queries of mysqld_exporter's default collectors, which would otherwise report a
    /// scrape error. Returns their columns.
    fn innodb_statistics(&mut self) -> Option<Vec<String>> {
        let mut columns = vec![self.name()?.to_owned()];
        while self.symbol(',') {
            columns.push(self.name()?.to_owned());
        }
        let is_schema = self.words(&["from", "information_schema"]) && self.symbol('.');
        (is_schema && (self.word("innodb_cmp") || self.word("innodb_cmpmem"))).then_some(columns)
    }

    pub(super) fn expression(&mut self) -> Option<Expression> {
        let mut expression = self.operand()?;
        loop {
            let sign = match self.peek() {
                Some(Kind::Symbol('+')) => 1,
                Some(Kind::Symbol('-')) => -1,
                Some(_) | None => return Some(expression),
            };
            self.at += 1;
            expression = self.interval(expression, sign)?;
        }
    }

    /// Parses `INTERVAL count unit`, and adds it to `time` with this sign.
    fn interval(&mut self, time: Expression, sign: i64) -> Option<Expression> {
        let count = self.word("interval").then(|| self.operand())??;
        let unit = match self.name()?.to_ascii_lowercase().as_str() {
            "second" => Interval::Seconds(sign),
            "minute" => Interval::Seconds(sign * 60),
            "hour" => Interval::Seconds(sign * 3_600),
            "day" => Interval::Days(sign),
            "week" => Interval::Days(sign * 7),
            "month" => Interval::Months(sign),
            "quarter" => Interval::Months(sign * 3),
            "year" => Interval::Months(sign * 12),
            _ => return None,
        };
        Some(Expression::Function(
            Function::AddInterval(unit),
            vec![time, count],
        ))
    }

    /// Parses the arguments of `DATE_ADD` or `DATE_SUB`.
    fn date_add(&mut self, sign: i64) -> Option<Expression> {
        let time = self.symbol('(').then(|| self.expression())??;
        let sum = self.symbol(',').then(|| self.interval(time, sign))??;
        self.symbol(')').then_some(sum)
    }

    fn operand(&mut self) -> Option<Expression> {
        let negative = self.symbol('-');
        if self.is_compound_literal() {
            return None;
        }
        let expression = match self.next()? {
            Kind::Number(digits) if digits.contains('.') => {
                digits.parse::<f64>().ok()?;
                let sign = if negative { "-" } else { "" };
                return Some(Expression::Decimal(format!("{sign}{digits}")));
            }
            Kind::Number(digits) => {
                let number = i128::from(digits.parse::<u64>().ok()?);
                return Some(Expression::Integer(if negative { -number } else { number }));
            }
            Kind::Text(text) => Expression::Text(text.clone()),
            Kind::Symbol('?') => {
                self.parameters += 1;
                Expression::Parameter(self.parameters - 1)
            }
            Kind::UserVariable(name) => Expression::User(name.to_lowercase()),
            Kind::SystemVariable(name) => Expression::System(scope_and_name(name).1.to_owned()),
            Kind::Word(word) if word.eq_ignore_ascii_case("null") => Expression::Null,
            Kind::Word(word) => self.function(word)?,
            Kind::Quoted(_) | Kind::Symbol(_) => return None,
        };
        (!negative).then_some(expression)
    }

    /// Whether a literal such as `1e3`, `0x41` or `'a' 'b'` is next. Its second token is not an alias.
    fn is_compound_literal(&self) -> bool {
        let Some([first, second, ..]) = self.tokens.get(self.at..) else {
            return false;
        };
        match (&first.kind, &second.kind) {
            (Kind::Number(_), Kind::Word(_)) => first.end == second.start,
            (Kind::Text(_), Kind::Text(_)) => true,
            _ => false,
        }
    }

    fn function(&mut self, name: &str) -> Option<Expression> {
        match name.to_ascii_lowercase().as_str() {
            "date_add" | "adddate" => return self.date_add(1),
            "date_sub" | "subdate" => return self.date_add(-1),
            "uuid" => {
                let call = Expression::Function(Function::Uuid(self.at), Vec::new());
                return (self.symbol('(') && self.symbol(')')).then_some(call);
            }
            "curdate" | "current_date" => {
                let now = self.function("now")?;
                return Some(Expression::Function(Function::Date, vec![now]));
            }
            _ => {}
        }
        let (function, arguments) = function(name)?;
        let mut given = Vec::new();
        if self.symbol('(') {
            while !self.symbol(')') {
                if !given.is_empty() && !self.symbol(',') {
                    return None;
                }
                given.push(self.expression()?);
            }
        } else if !matches!(function, Function::Now | Function::UtcNow | Function::User) {
            // Only the current time and user come without parentheses.
            return None;
        }
        arguments
            .contains(&given.len())
            .then_some(Expression::Function(function, given))
    }
}

/// Looks up a function by name and returns it with its allowed argument counts.
fn function(name: &str) -> Option<(Function, std::ops::RangeInclusive<usize>)> {
    Some(match name.to_ascii_lowercase().as_str() {
        "version" => (Function::Version, 0..=0),
        "unix_timestamp" => (Function::UnixTimestamp, 0..=0),
        "now" | "current_timestamp" | "localtime" | "localtimestamp" | "sysdate" => {
            (Function::Now, 0..=1)
        }
        "utc_timestamp" => (Function::UtcNow, 0..=1),
        "date" => (Function::Date, 1..=1),
        "connection_id" => (Function::ConnectionId, 0..=0),
        "database" | "schema" => (Function::Database, 0..=0),
        "user" | "current_user" | "session_user" | "system_user" => (Function::User, 0..=0),
        "binlog_gtid_pos" => (Function::BinlogGtidPos, 2..=2),
        "master_gtid_wait" => (Function::WaitForPosition, 1..=2),
        "gtid_subset" => (Function::GtidSubset, 2..=2),
        "gtid_subtract" => (Function::GtidSubtract, 2..=2),
        "wait_for_executed_gtid_set" => (Function::WaitForGtids, 1..=2),
        _ => return None,
    })
}

/// Whether a token after an expression is its alias.
fn is_alias(kind: &Kind) -> bool {
    match kind {
        Kind::Word(word) => !["limit", "from"]
            .iter()
            .any(|w| word.eq_ignore_ascii_case(w)),
        Kind::Quoted(_) | Kind::Text(_) => true,
        Kind::Number(_) | Kind::UserVariable(_) | Kind::SystemVariable(_) | Kind::Symbol(_) => {
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::sql::parse;

    #[test]
    fn part_of_a_literal_is_not_an_alias() {
        for sql in [
            "SELECT 1e3",
            "SELECT -1.5e3",
            "SELECT 0x41",
            "SELECT 'a' 'b'",
        ] {
            assert!(parse(sql).is_err(), "{sql}");
        }
        for sql in ["SELECT 1 e3", "SELECT 1 'b'", "SELECT 'a' AS 'b'"] {
            assert!(parse(sql).is_ok(), "{sql}");
        }
    }
}
