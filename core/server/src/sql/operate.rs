//! Parses administrative statements: PURGE, KILL and replication control.

use super::Parser;
use super::statement::{Expression, Operation};
use super::token::Kind;

impl Parser<'_> {
    /// Parses an administrative statement, in current or legacy syntax.
    pub(super) fn operation(&mut self) -> Option<Operation> {
        if self.word("purge") {
            let _ = self.word("binary") || self.word("master");
            if !self.word("logs") {
                return None;
            }
            return if self.word("to") {
                self.text().map(Operation::PurgeTo)
            } else if self.word("before") {
                self.expression().map(Operation::PurgeBefore)
            } else {
                None
            };
        }
        if self.word("kill") {
            let query_only = !self.word("connection") && self.word("query");
            let id = match self.word("connection_id") {
                true => (self.symbol('(') && self.symbol(')')).then_some(None)?,
                false => Some(self.number()?.try_into().ok()?),
            };
            return Some(Operation::Kill { id, query_only });
        }
        let starts = self.word("start");
        if starts || self.word("stop") {
            if !self.replica() && !self.all_replicas() {
                return None;
            }
            // There is only one connection to the source, so both threads start and stop together.
            while self.word("io_thread") || self.word("sql_thread") || self.symbol(',') {}
            self.channel()?;
            return Some(Operation::Follow(starts));
        }
        if self.word("reset") {
            let forgets = self.replica() && self.word("all");
            self.channel()?;
            return forgets.then_some(Operation::Forget);
        }
        if self.word("change") {
            let is_change = self.words(&["replication", "source"]) || self.word("master");
            self.connection_name();
            return if is_change && self.word("to") {
                self.change()
            } else {
                None
            };
        }
        None
    }

    fn replica(&mut self) -> bool {
        let is_next = self.word("replica") || self.word("slave");
        self.connection_name();
        is_next
    }

    pub(super) fn all_replicas(&mut self) -> bool {
        self.words(&["all", "replicas"]) || self.words(&["all", "slaves"])
    }

    /// Skips MariaDB's form of a channel.
    pub(super) fn connection_name(&mut self) {
        self.at += usize::from(matches!(self.peek(), Some(Kind::Text(_))));
    }

    /// Skips FOR CHANNEL. The name is ignored, because there is only one channel.
    fn channel(&mut self) -> Option<()> {
        if self.words(&["for", "channel"]) {
            self.name()?;
        }
        Some(())
    }

    /// Parses the options after CHANGE REPLICATION SOURCE TO.
    fn change(&mut self) -> Option<Operation> {
        let mut options = Vec::new();
        loop {
            let Kind::Word(name) = self.next()? else {
                return None;
            };
            self.assign()?;
            let value = match self.peek()? {
                Kind::Word(word) if !word.eq_ignore_ascii_case("null") => {
                    self.at += 1;
                    Expression::Text(word.clone())
                }
                _ => self.expression()?,
            };
            let name = name.to_ascii_uppercase();
            let name = match name.strip_prefix("MASTER_") {
                Some(rest) => format!("SOURCE_{rest}"),
                None => name,
            };
            options.push((name, value));
            if !self.symbol(',') {
                self.channel()?;
                return Some(Operation::Change(options));
            }
        }
    }
}
