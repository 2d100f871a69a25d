//! Caches a consumer's table maps, applies its filters, and completes the metadata from the schema
//! history.

use std::collections::BTreeMap;
use std::sync::Arc;

use kingbus_base::budget::{Reservation, Share};

use super::filter::Filter;
use super::table::{self, Column, Table};
use crate::schema::{History, Statement};

/// Maximum number of table maps cached between statements.
const TABLES_MAX: usize = 1_024;

/// Memory for cached table maps that does not count against the budget.
const CACHE_ALLOWANCE_BYTES: usize = 64 << 10;

/// A consumer applies DDL to its own copy of a history with up to this many databases and tables.
/// With more, it asks for the node's updated history instead, which all consumers share.
const OWN_HISTORY_OBJECTS_MAX: usize = 64;

/// A consumer's table metadata.
#[derive(Debug)]
pub(super) struct Tables {
    filter: Filter,
    rights: Filter,
    described: BTreeMap<u64, Described>,
    /// Estimated memory of the table maps that were added since the cache was last emptied.
    described_bytes: usize,
    memory: Reservation,
    /// DDL that the history is missing, and its transaction.
    deferred: Option<(u64, Statement<'static>)>,
    /// The transaction after which the history is replaced, if it came from the archive.
    replaced_after: Option<u64>,
    /// The transaction just read, if the history has to be replaced now.
    outdated_at: Option<u64>,
    /// Shared with other consumers until DDL changes it (copy on write).
    history: Option<Arc<History>>,
    /// The last transaction applied to the history.
    followed: u64,
    /// Whether any table has matched the filter.
    pub(super) has_matched: bool,
}

/// A raw table map and its parsed form.
#[derive(Debug)]
struct Described {
    body: Vec<u8>,
    /// None if the table is filtered out.
    table: Option<Box<Table>>,
    /// The first transaction for which the history has a different definition.
    expires: u64,
}

impl Tables {
    pub(super) fn new(
        filter: Filter,
        rights: Filter,
        history: Option<Arc<History>>,
        share: &Share,
    ) -> Tables {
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
            described_bytes: 0,
            memory: share.reservation(CACHE_ALLOWANCE_BYTES),
            deferred: None,
            replaced_after: history.as_ref().and_then(|history| history.replaced_after),
            outdated_at: None,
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

    /// Looks up a table by ID. None: no table map was seen. Some(None): it is filtered out.
    pub(super) fn get(&self, id: u64) -> Option<Option<&Table>> {
        self.described
            .get(&id)
            .map(|described| described.table.as_deref())
    }

    /// Registers a table map of transaction `number`.
    pub(super) fn describe(&mut self, body: &[u8], number: u64) -> Result<(), String> {
        let (id, database, name) = table::names(body).ok_or("malformed table map")?;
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
        let columns = described.table.iter().flat_map(|table| &table.columns);
        let column_bytes = |column: &Column| {
            let values = column.values.iter();
            let values: usize = values.map(|value| size_of::<String>() + value.len()).sum();
            size_of::<Column>() + column.name.len() + column.label.len() + values
        };
        self.described_bytes += size_of::<(Described, Table)>() + body.len();
        self.described_bytes += columns.map(column_bytes).sum::<usize>();
        self.described.insert(id, described);
        Ok(())
    }

    /// Evicts the cache if it is too large. The next statement sends its table maps again.
    pub(super) fn statement_ended(&mut self) {
        if self.described.len() > TABLES_MAX || !self.memory.resize_optional(self.described_bytes) {
            self.clear_cache();
        }
    }

    fn clear_cache(&mut self) {
        self.described.clear();
        self.described_bytes = 0;
        self.memory.shrink_to(0);
    }

    /// Records that transaction `number` has been read.
    pub(super) fn transaction_ended(&mut self, number: u64) {
        self.followed = self.followed.max(number);
        if self
            .replaced_after
            .take_if(|last| *last <= number)
            .is_some()
        {
            self.outdated_at = Some(number);
        }
    }

    /// Records that the stream skipped ahead to after transaction `number`, so DDL may have been
    /// missed.
    pub(super) fn skipped_to(&mut self, number: u64, keeps_past: bool) {
        let first = self.followed + 1;
        self.change(number, |history| match keeps_past {
            true => history.forget_all(first),
            false => *history = history.emptied(),
        });
        self.transaction_ended(number);
    }

    /// Applies DDL to the history, and keeps the earlier definitions.
    pub(super) fn record(&mut self, number: u64, statement: &Statement<'_>) {
        self.change(number, |history| history.follow(number, statement));
    }

    /// Takes note of DDL that a consumer has read. [`resolve`](Self::resolve) must be called before
    /// the next event if the DDL [is deferred](Self::has_deferred).
    pub(super) fn define(&mut self, number: u64, statement: &Statement<'_>) {
        let Some(history) = self.history.as_ref().filter(|_| number > self.followed) else {
            return;
        };
        match history.objects() > OWN_HISTORY_OBJECTS_MAX {
            true => self.deferred = Some((number, statement.to_static())),
            false => self.apply(number, statement),
        }
    }

    pub(super) fn has_deferred(&self) -> bool {
        self.deferred.is_some() || self.outdated_at.is_some()
    }

    /// Adopts the node's history if it covers everything read so far. Otherwise any deferred DDL is
    /// applied to a private copy.
    pub(super) fn resolve(&mut self, shared: Option<Arc<History>>) {
        let deferred = self.deferred.take();
        let ddl_at = deferred.as_ref().map(|(number, _)| *number);
        let Some(number) = self.outdated_at.take().max(ddl_at) else {
            return;
        };
        match (shared.filter(|shared| shared.until >= number), deferred) {
            (Some(shared), _) => {
                (self.followed, self.replaced_after) = (shared.until, shared.replaced_after);
                self.history = Some(shared);
                self.clear_cache();
            }
            (None, Some((number, statement))) => self.apply(number, &statement),
            (None, None) => {}
        }
    }

    fn apply(&mut self, number: u64, statement: &Statement<'_>) {
        if let Some(history) = self.history.as_mut().map(Arc::make_mut) {
            history.follow(number, statement);
            history.forget_before(number);
            self.clear_cache();
        }
    }

    fn change(&mut self, number: u64, change: impl FnOnce(&mut History)) {
        if let Some(history) = self.history.as_mut().filter(|_| number > self.followed) {
            change(Arc::make_mut(history));
            self.clear_cache();
        }
    }

    /// Returns the updated history.
    pub(super) fn into_history(self) -> Option<History> {
        let mut history = Arc::unwrap_or_clone(self.history?);
        history.until = self.followed;
        Some(history)
    }
}
