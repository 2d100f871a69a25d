//! Keeps a stream's view of the schema history in step with the binlog that it reads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kingbus_binlog::scn::Scn;

use super::{Definition, History, Name, Statement, StreamOrders};

/// A consumer applies DDL to its own copy of a history with up to this many databases and tables.
/// With more, it asks for the node's updated history instead, which all consumers share.
const OWN_HISTORY_OBJECTS_MAX: usize = 64;

/// How many tables a consumer asks for between two changes of the schema.
const ASKED_MAX: usize = 256;

/// Limit on the table maps that a scan remembers as checked.
const CHECKED_BYTES_MAX: usize = 1 << 20;

/// The body of a TABLE_MAP event, and the fields that identify its table.
pub struct TableMap<'a> {
    pub id: u64,
    pub database: &'a [u8],
    pub table: &'a [u8],
    pub body: &'a [u8],
}

/// The schema at a stream's position.
#[derive(Debug)]
pub struct SchemaFollower {
    /// DDL that the history is missing, and its transaction.
    deferred: Option<(u64, Statement<'static>)>,
    /// The transaction after which the history is replaced, if it came from the archive.
    replaced_after: Option<u64>,
    /// Whether the history has to be replaced now.
    is_outdated: bool,
    /// A table without column names that the stream has stopped at, and its transaction.
    missing: Option<(u64, Name)>,
    /// Whether it is only needed to avoid stale marks.
    is_request_optional: bool,
    /// The tables that have been missing since the schema last changed.
    asked: BTreeSet<Name>,
    /// The table maps that a scan has checked since then, by table ID, and their size.
    checked: BTreeMap<u64, Vec<u8>>,
    checked_bytes: usize,
    /// The last transaction read.
    position: u64,
    /// Shared with other consumers until DDL changes it (copy on write).
    history: Option<Arc<History>>,
    /// The last transaction applied to the history.
    followed: u64,
    revision: u64,
    pub orders: StreamOrders,
}

impl SchemaFollower {
    pub fn new(history: Option<Arc<History>>) -> SchemaFollower {
        SchemaFollower {
            followed: history.as_ref().map_or(0, |history| history.until),
            deferred: None,
            replaced_after: history.as_ref().and_then(|history| history.replaced_after),
            is_outdated: false,
            missing: None,
            is_request_optional: false,
            asked: BTreeSet::new(),
            checked: BTreeMap::new(),
            checked_bytes: 0,
            position: 0,
            history,
            revision: 0,
            orders: StreamOrders::default(),
        }
    }

    pub fn history(&self) -> Option<&History> {
        self.history.as_deref()
    }

    pub fn shared_history(&self) -> Option<Arc<History>> {
        self.history.clone()
    }

    /// Returns a number that changes whenever earlier results of [`at`](Self::at) may be outdated.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns a table's definition at a transaction, and the first transaction at which it changes.
    pub fn at(&self, name: &Name, number: u64) -> (Option<&Definition>, u64) {
        self.history()
            .map_or((None, u64::MAX), |history| history.at(name, number))
    }

    /// Records that transaction `number` has been read.
    pub fn transaction_ended(&mut self, number: u64) {
        self.followed = self.followed.max(number);
        self.position = number;
        self.is_outdated |= self
            .replaced_after
            .take_if(|last| *last <= number)
            .is_some();
    }

    /// Records that the stream continues after `scn`. If it has missed transactions or the source has
    /// changed, a scan (`keeps_past`) makes all tables unknown, and a consumer asks for the node's
    /// history.
    pub fn skipped_to(&mut self, scn: Scn, keeps_past: bool) {
        self.ask_again();
        let (followed, number) = (self.followed, scn.number());
        if let Some(history) = self.history.as_mut().filter(|_| number >= followed) {
            let is_void = number > followed || history.predates(scn);
            if is_void && !keeps_past {
                (*history, self.is_outdated) = (Arc::new(history.emptied()), true);
            }
            Arc::make_mut(history).continue_after(followed, scn);
            if is_void {
                self.schema_changed();
            }
        }
        self.transaction_ended(number);
    }

    pub fn file_started(&mut self) {
        self.revision += u64::from(self.orders.forget_ids());
    }

    /// Applies DDL to the history, and keeps the earlier definitions.
    pub fn record(&mut self, number: u64, statement: &Statement<'_>) {
        if let Some(history) = self.history.as_mut().filter(|_| number > self.followed) {
            Arc::make_mut(history).track(number, statement);
            self.schema_changed();
        }
    }

    /// Makes a table unknown if its table map `contradicts` the definition in the history.
    pub fn check_table_map(
        &mut self,
        number: u64,
        map: TableMap<'_>,
        contradicts: impl FnOnce(&Definition) -> bool,
    ) {
        let Some(history) = self.history.as_mut().filter(|_| number > self.followed) else {
            return;
        };
        let TableMap {
            id,
            database,
            table,
            body,
        } = map;
        if self.checked.get(&id).is_some_and(|checked| checked == body) {
            return;
        }
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let name = (text(database), text(table));
        let is_news = match history.at(&name, number).0 {
            Some(definition) => contradicts(definition),
            None => !history.is_listed_unknown(&name),
        };
        if is_news {
            Arc::make_mut(history).reject(number, &name);
        }
        Arc::make_mut(history).coverage.note_write(number, name);
        if self.checked_bytes > CHECKED_BYTES_MAX {
            (self.checked, self.checked_bytes) = Default::default();
        }
        self.checked_bytes += body.len();
        self.checked.insert(id, body.to_vec());
    }

    /// Takes note that a consumer has no column names for a table in transaction `number`. That is
    /// [deferred](Self::has_deferred) if the node may have them by now, or soon.
    pub fn request(&mut self, number: u64, name: &Name) {
        let may_help = match self.history() {
            Some(history) => {
                history.awaits(name, number)
                    || number > history.until && !history.is_listed_unknown(name)
            }
            None => self.asked.is_empty(),
        };
        if may_help && self.asked.len() < ASKED_MAX && self.asked.insert(name.clone()) {
            self.missing = Some((number, name.clone()));
            self.is_request_optional = false;
        }
    }

    /// Like [`request`](Self::request), for the definitions that the cascades from a table depend on.
    pub fn request_cascades(&mut self, number: u64, parent: &Name) {
        let awaited = match self.history() {
            Some(history) => history.awaited_for_cascades(parent, number),
            None => Some(parent),
        };
        if let Some(name) = awaited.cloned() {
            self.request_optional(number, &name);
        }
    }

    /// Like [`request`](Self::request), for the definition that DDL in transaction `number` alters.
    pub fn request_altered(&mut self, number: u64, name: &Name) {
        let before = number.saturating_sub(1);
        if self.history.is_some() && self.at(name, before).0.is_none() {
            self.request_optional(before, name);
        }
    }

    fn request_optional(&mut self, number: u64, name: &Name) {
        if self.missing.is_none() {
            self.request(number, name);
            self.is_request_optional = true;
        }
    }

    /// Whether the stream can continue without the requested table, at the cost of stale marks.
    pub fn is_request_optional(&self) -> bool {
        self.is_request_optional
    }

    /// Whether the requested table still has to be read from the source, given the node's history.
    pub fn awaits_definition(&self, shared: Option<&History>) -> bool {
        self.missing.as_ref().is_some_and(|(number, name)| {
            shared.is_none_or(|shared| {
                shared.replaced_after.is_none() && shared.awaits(name, *number)
            })
        })
    }

    /// Takes note of DDL that a consumer has read. [`resolve`](Self::resolve) must be called before
    /// the next event if the DDL [is deferred](Self::has_deferred).
    pub fn define(&mut self, number: u64, statement: &Statement<'_>) {
        self.ask_again();
        let Some(history) = self.history.as_ref().filter(|_| number > self.followed) else {
            return;
        };
        match history.objects() > OWN_HISTORY_OBJECTS_MAX {
            true => self.deferred = Some((number, statement.to_static())),
            false => self.apply(number, statement),
        }
    }

    pub fn has_deferred(&self) -> bool {
        self.deferred.is_some()
            || self.is_outdated
            || self.missing.is_some()
            || self.orders.is_waiting()
    }

    /// Adopts the node's history if it covers everything read so far. Otherwise any deferred DDL is
    /// applied to a private copy.
    pub fn resolve(&mut self, shared: Option<Arc<History>>) {
        let deferred = self.deferred.take();
        let ddl_at = deferred.as_ref().map(|(number, _)| *number);
        let missing_at = self.missing.take().map(|(number, _)| number);
        let number = ddl_at.or(missing_at).unwrap_or(0).max(self.position);
        self.is_outdated = false;
        self.orders.resolve(None);
        match (shared.filter(|shared| shared.until >= number), deferred) {
            (Some(shared), _) => {
                (self.followed, self.replaced_after) = (shared.until, shared.replaced_after);
                // Only a table that was asked for in vain is not asked for again.
                self.asked.retain(|name| {
                    missing_at.is_some_and(|number| {
                        shared.awaits(name, number) || shared.at(name, u64::MAX).0.is_none()
                    })
                });
                self.history = Some(shared);
                self.revision += 1;
            }
            (None, Some((number, statement))) => self.apply(number, &statement),
            (None, None) => {}
        }
    }

    fn apply(&mut self, number: u64, statement: &Statement<'_>) {
        if let Some(history) = self.history.as_mut().map(Arc::make_mut) {
            history.track(number, statement);
            // The effect of the DDL on a consumer depends on the definitions before it.
            history.forget_before(number - 1);
            self.schema_changed();
        }
    }

    /// A read that cannot name a table's earlier rows may still name those after DDL or a failover.
    fn ask_again(&mut self) {
        if self.history.is_some() && !self.asked.is_empty() {
            self.schema_changed();
        }
    }

    fn schema_changed(&mut self) {
        self.revision += 1;
        (self.asked, self.checked, self.checked_bytes) = Default::default();
    }

    /// Returns the updated history.
    pub fn into_history(self) -> Option<History> {
        let mut history = Arc::unwrap_or_clone(self.history?);
        history.until = self.followed;
        Some(history)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::merge::tests::{ddl, name, read, tracked};

    #[test]
    fn consumer_drops_its_definitions_after_a_gap_or_a_new_source_and_asks_the_node() {
        for (scn, asks) in [(Scn(10), false), (Scn(11), true), (Scn::new(1, 10), true)] {
            let mut follower = SchemaFollower::new(Some(Arc::new(tracked(&[("t", "a INT")]))));
            follower.skipped_to(scn, false);
            assert_eq!(follower.has_deferred(), asks);
            follower.resolve(None);
            assert_eq!(follower.at(&name("t"), 12).0.is_none(), asks);
        }
    }

    #[test]
    fn consumer_that_asked_in_vain_asks_again_after_ddl() {
        let mut history = tracked(&[("t", "a INT")]);
        let mut follower = SchemaFollower::new(Some(Arc::new(history.clone())));
        history.reject(11, &name("t"));
        ddl(&mut history, 12, "ALTER TABLE t ADD c INT");
        follower.request(11, &name("t"));
        assert!(!follower.awaits_definition(Some(&history)));
        follower.resolve(Some(Arc::new(history.clone())));
        follower.define(12, &Statement::default());
        follower.request(13, &name("t"));
        assert!(follower.awaits_definition(Some(&history)));
    }

    #[test]
    fn consumer_does_not_ask_twice_for_a_presumed_table_that_was_replaced() {
        let mut history = tracked(&[("t", "a INT")]);
        history.continue_after(10, Scn::new(1, 10));
        ddl(&mut history, 12, "CREATE OR REPLACE TABLE t (b INT)");
        let history = Some(Arc::new(history));
        let mut follower = SchemaFollower::new(history.clone());
        for asks in [true, false] {
            follower.request(11, &name("t"));
            assert_eq!(follower.has_deferred(), asks);
            follower.resolve(history.clone());
        }
    }

    #[test]
    fn consumer_asks_once_for_a_table_and_adopts_a_later_snapshot() {
        let mut history = tracked(&[("t", "a INT")]);
        history.continue_after(10, Scn::new(1, 10));
        history.until = 11;
        let mut follower = SchemaFollower::new(Some(Arc::new(history.clone())));
        for asks in [true, false] {
            follower.request(11, &name("t"));
            assert_eq!(follower.awaits_definition(Some(&history)), asks);
            follower.resolve(Some(Arc::new(history.clone())));
        }
        read(&mut history, 12, &[("t", "b INT")]);
        follower.resolve(Some(Arc::new(history)));
        assert!(follower.at(&name("t"), 11).0.is_some());
    }
}
