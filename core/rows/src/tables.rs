//! The tables of one reader: which it wants, what the binlog says of them, and what the history adds.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::filter::Filter;
use super::table::{self, Table};
use crate::schema::{History, Statement};

/// Descriptions that are remembered from one statement to the next.
const TABLES_MAX: usize = 1_024;

/// What a reader knows of tables.
#[derive(Debug)]
pub(super) struct Tables {
    filter: Filter,
    rights: Filter,
    described: BTreeMap<u64, Described>,
    /// Shared with other readers, until a statement changes it.
    history: Option<Arc<History>>,
    /// The last transaction that the history has followed.
    followed: u64,
    /// Whether any table was wanted.
    pub(super) has_matched: bool,
}

/// A table map as it came, and what was made of it.
#[derive(Debug)]
struct Described {
    body: Vec<u8>,
    /// None: nobody wants the table.
    table: Option<Box<Table>>,
    /// The first transaction for which the history says something else.
    expires: u64,
}

impl Tables {
    pub(super) fn new(filter: Filter, rights: Filter, history: Option<Arc<History>>) -> Tables {
        let mut known = history.iter().flat_map(|history| history.tables());
        let is_wanted = |(database, table): &(String, String)| {
            filter.wants(database, table) && rights.wants(database, table)
        };
        let has_matched = filter.is_all() || known.any(|(name, _)| is_wanted(name));
        drop(known);
        Tables {
            has_matched,
            followed: history.as_ref().map_or(0, |history| history.until),
            filter,
            rights,
            described: BTreeMap::new(),
            history,
        }
    }

    pub(super) fn wants(&self, database: &str, table: &str) -> bool {
        self.filter.wants(database, table) && self.rights.wants(database, table)
    }

    pub(super) fn wants_some_of(&self, database: &str) -> bool {
        self.filter.wants_some_of(database) && self.rights.wants_some_of(database)
    }

    pub(super) fn rights(&self) -> &Filter {
        &self.rights
    }

    /// The table with this number. None: it was not described. Some(None): it is not wanted.
    pub(super) fn get(&self, id: u64) -> Option<Option<&Table>> {
        self.described
            .get(&id)
            .map(|described| described.table.as_deref())
    }

    /// A table map of the transaction with this number.
    pub(super) fn describe(&mut self, body: &[u8], number: u64) -> Result<(), String> {
        let (id, database, name) = table::names(body).ok_or("a malformed table map")?;
        if self
            .described
            .get(&id)
            .is_some_and(|known| known.body == body && number < known.expires)
        {
            return Ok(());
        }
        self.described.remove(&id);
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let name = (text(database), text(name));
        let mut described = Described {
            body: body.to_vec(),
            table: None,
            expires: u64::MAX,
        };
        if self.wants(&name.0, &name.1) {
            self.has_matched = true;
            let table = described.table.insert(Box::new(Table::parse(body)?));
            if let Some(history) = &self.history {
                let definition;
                (definition, described.expires) = history.at(&name, number);
                definition.inspect(|definition| table.complete(definition));
            }
        }
        self.described.insert(id, described);
        Ok(())
    }

    /// The next statement describes its tables again.
    pub(super) fn statement_ended(&mut self) {
        if self.described.len() > TABLES_MAX {
            self.described.clear();
        }
    }

    /// The transaction with this number was read.
    pub(super) fn transaction_ended(&mut self, number: u64) {
        self.followed = self.followed.max(number);
    }

    /// The reader goes on behind this transaction, without all that was in it and before it.
    pub(super) fn passed_over(&mut self, number: u64) {
        let first = self.followed + 1;
        self.change(number, |history| history.forget_all(first));
        self.transaction_ended(number);
    }

    /// A statement that defines something. Only a reader that `keeps_past` needs what tables were before.
    pub(super) fn define(&mut self, number: u64, statement: &Statement<'_>, keeps_past: bool) {
        self.change(number, |history| {
            history.follow(number, statement);
            if !keeps_past {
                history.forget_before(number);
            }
        });
    }

    fn change(&mut self, number: u64, change: impl FnOnce(&mut History)) {
        if let Some(history) = self.history.as_mut().filter(|_| number > self.followed) {
            change(Arc::make_mut(history));
            self.described.clear();
        }
    }

    /// The history, with all that was followed.
    pub(super) fn into_history(self) -> Option<History> {
        let mut history = Arc::unwrap_or_clone(self.history?);
        history.until = self.followed;
        Some(history)
    }
}
