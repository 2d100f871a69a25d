//! Parses SHOW statements.

use super::Parser;
use super::statement::{Condition, Events, Show, ShowKind, Statement};
use super::token::Kind;

impl Parser<'_> {
    /// Parses the rest of a SHOW.
    pub(super) fn show(&mut self) -> Option<Statement> {
        let what = self.shown()?;
        let filter = if self.word("like") {
            Some(Condition::Like(None, self.text()?))
        } else if self.word("where") {
            Some(self.any()?)
        } else {
            None
        };
        Some(Statement::Show(Show { what, filter }))
    }

    fn shown(&mut self) -> Option<ShowKind> {
        let global = self.word("global");
        let scoped = global || self.word("session") || self.word("local");
        if self.word("variables") {
            return Some(ShowKind::Variables { global });
        }
        if self.word("status") {
            return Some(ShowKind::Status { global });
        }
        if scoped {
            return None;
        }
        if self.words(&["binary", "logs"]) || self.words(&["master", "logs"]) {
            return Some(ShowKind::Files);
        }
        if self.words(&["binary", "log", "status"])
            || self.words(&["master", "status"])
            || self.words(&["binlog", "status"])
        {
            return Some(ShowKind::End);
        }
        if self.word("replicas") {
            return Some(ShowKind::Replicas { old: false });
        }
        if self.words(&["slave", "hosts"]) || self.words(&["replica", "hosts"]) {
            return Some(ShowKind::Replicas { old: true });
        }
        if self.all_replicas() {
            return self.word("status").then_some(ShowKind::Source {
                old: true,
                all: true,
            });
        }
        if self.word("replica") {
            return self.source(false);
        }
        if self.word("slave") {
            return self.source(true);
        }
        if self.words(&["binlog", "transaction"]) {
            return self.constant().map(ShowKind::Transaction);
        }
        if self.words(&["binlog", "events"]) {
            return self.events().map(ShowKind::Events);
        }
        let errors_only = self.word("errors");
        if errors_only || self.word("warnings") {
            self.limit()?;
            return Some(ShowKind::Warnings { errors_only });
        }
        if self.word("databases") || self.word("schemas") {
            return Some(ShowKind::Databases);
        }
        if self.words(&["character", "set"]) || self.word("charset") {
            return Some(ShowKind::Charsets);
        }
        if self.word("engines") || self.words(&["storage", "engines"]) {
            return Some(ShowKind::Engines);
        }
        if self.word("collation") {
            return Some(ShowKind::Collations);
        }
        if self.word("grants") {
            return match self.word("for") {
                true => self.user().map(ShowKind::Grants),
                false => Some(ShowKind::Grants(None)),
            };
        }
        if self.words(&["create", "user"]) {
            return match self.at_end() {
                true => Some(ShowKind::Account(None)),
                false => self.user().map(ShowKind::Account),
            };
        }
        let _ = self.word("full");
        self.word("processlist").then_some(ShowKind::Processes)
    }

    /// Parses the rest of SHOW REPLICA or SHOW SLAVE. There is only one channel.
    fn source(&mut self, old: bool) -> Option<ShowKind> {
        self.connection_name();
        if !self.word("status") {
            return None;
        }
        if self.words(&["for", "channel"]) {
            self.name()?;
        }
        Some(ShowKind::Source { old, all: false })
    }

    /// Parses the rest of SHOW BINLOG EVENTS.
    fn events(&mut self) -> Option<Events> {
        let mut events = Events::default();
        if self.word("in") {
            events.file = Some(self.text()?);
        }
        if self.word("from") {
            events.from = Some(self.number()?);
        }
        if let Some((offset, rows)) = self.limit()? {
            events.offset = offset;
            events.rows = Some(rows);
        }
        Some(events)
    }

    /// Parses an optional LIMIT clause into offset and row count.
    fn limit(&mut self) -> Option<Option<(u64, u64)>> {
        if !self.word("limit") {
            return Some(None);
        }
        let first = self.number()?;
        Some(Some(if self.symbol(',') {
            (first, self.number()?)
        } else if self.word("offset") {
            (self.number()?, first)
        } else {
            (0, first)
        }))
    }

    /// Parses conditions joined by OR.
    fn any(&mut self) -> Option<Condition> {
        let mut any = vec![self.all()?];
        while self.word("or") || self.symbols("||") {
            any.push(self.all()?);
        }
        Some(match any.len() {
            1 => any.remove(0),
            _ => Condition::Any(any),
        })
    }

    /// Parses conditions joined by AND.
    fn all(&mut self) -> Option<Condition> {
        let mut all = vec![self.condition()?];
        while self.word("and") || self.symbols("&&") {
            all.push(self.condition()?);
        }
        Some(match all.len() {
            1 => all.remove(0),
            _ => Condition::All(all),
        })
    }

    fn condition(&mut self) -> Option<Condition> {
        if self.word("not") || self.symbol('!') {
            return Some(Condition::Not(Box::new(self.condition()?)));
        }
        if self.symbol('(') {
            let inner = self.any()?;
            return self.symbol(')').then_some(inner);
        }
        let column = match self.next()? {
            Kind::Word(column) | Kind::Quoted(column) => Some(column.clone()),
            _ => return None,
        };
        let negated = self.word("not");
        let (condition, negated) = if self.symbol('=') {
            (Condition::Is(column, vec![self.constant()?]), negated)
        } else if self.symbols("<>") || self.symbols("!=") {
            (Condition::Is(column, vec![self.constant()?]), true)
        } else if self.word("like") {
            (Condition::Like(column, self.text()?), negated)
        } else if self.word("in") && self.symbol('(') {
            let mut values = vec![self.constant()?];
            while self.symbol(',') {
                values.push(self.constant()?);
            }
            if !self.symbol(')') {
                return None;
            }
            (Condition::Is(column, values), negated)
        } else {
            return None;
        };
        Some(match negated {
            true => Condition::Not(Box::new(condition)),
            false => condition,
        })
    }

    fn constant(&mut self) -> Option<String> {
        match self.next()? {
            Kind::Text(text) | Kind::Number(text) => Some(text.clone()),
            _ => None,
        }
    }

    /// Consumes these characters if they are next.
    fn symbols(&mut self, symbols: &str) -> bool {
        let at = self.at;
        let are = symbols.chars().all(|symbol| self.symbol(symbol));
        if !are {
            self.at = at;
        }
        are
    }
}
