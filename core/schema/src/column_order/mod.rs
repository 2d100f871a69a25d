//! Checks a table on the source before rules that hide data rely on its definition.
//!
//! A table map does not show that unlogged DDL has computed a column from another, or has replaced the table
//! with one that looks the same. Without names, it does not show that a column was moved either. But any DDL
//! gives the table a new ID, as does an eviction from the server's table cache. So rows with a new ID wait
//! until the source has shown what the history has. If more DDL comes first, that may no longer show their
//! order.

mod placements;
mod stream;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use kingbus_api::status::Status;

pub use self::stream::StreamOrders;
use crate::history::State;
use crate::lineage::folded;
use crate::provenance::folded_names;
use crate::wait::is_permanent;
use crate::{Definition, History, Name, Snapshot, SnapshotError, fold_case};

/// How many ranges of confirmed transactions a node remembers for a table.
const RANGES_MAX: usize = 32;

/// Whether the history's names apply to the columns of a table map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnOrder {
    Confirmed,
    /// Unlogged DDL has moved columns, perhaps before these rows were written.
    Moved,
    /// No check can confirm the order any more.
    Lost,
    Unchecked,
}

/// What a node knows of a table's rows, from those that it was asked about up to transaction `through`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrderAnswer {
    order: ColumnOrder,
    through: u64,
}

/// A stream's question about the rows of a table in one transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrderCheck {
    table: Name,
    number: u64,
    /// Whether the rows have no column names. Otherwise a table that the account cannot see passes.
    needs_order: bool,
    /// Those whose tables have to be listed, because the table has a hidden lookalike.
    databases: BTreeSet<String>,
    /// Whether earlier lists do not count.
    is_repeated: bool,
    /// Tables that it will probably ask about soon.
    others: Vec<Name>,
}

impl OrderCheck {
    pub fn new(table: &Name, number: u64, needs_order: bool, databases: BTreeSet<String>) -> Self {
        OrderCheck {
            table: table.clone(),
            number,
            needs_order,
            databases,
            is_repeated: false,
            others: Vec::new(),
        }
    }

    /// Whether to do without the source. Rows with column names do not wait for reads that it refuses.
    pub fn is_futile(&self, status: &Status) -> bool {
        let error = status
            .schema
            .as_ref()
            .and_then(|schema| schema.report.error.as_deref());
        !self.needs_order && error.is_some_and(is_permanent)
    }
}

/// What a node does next for an [`OrderCheck`].
#[derive(Debug, PartialEq, Eq)]
pub enum OrderStep {
    Answer(OrderAnswer),
    /// Read [these tables](Snapshot::of_tables) from the source, and [compare](CheckedOrders::compare) them.
    Read(BTreeSet<Name>),
    /// The leader is about to read the table.
    Wait,
}

/// What a node has checked.
#[derive(Debug, Default)]
pub struct CheckedOrders {
    /// One without a name stands for the list of its database's tables.
    tables: BTreeMap<Name, Checked>,
}

#[derive(Debug, Default)]
struct Checked {
    /// The last check began after this transaction.
    through: u64,
    /// Whether that check found no such table, or could not parse its definition.
    is_unreadable: bool,
    /// The transactions that a check has followed with no DDL in between, oldest first.
    confirmed: VecDeque<RangeInclusive<u64>>,
}

impl CheckedOrders {
    /// Takes the node's current history.
    pub fn step(&self, history: &History, check: &OrderCheck, has_source: bool) -> OrderStep {
        if history.until < check.number {
            return OrderStep::Wait;
        }
        let lists = check.databases.iter().filter(|_| has_source);
        let lists = Vec::from_iter(lists.map(|name| (name.clone(), String::new())));
        let is_unlisted = |key: &Name| check.is_repeated || self.through(key) < check.number;
        let mut wanted = match self.step_for_table(history, check, has_source) {
            OrderStep::Read(names) => names,
            _ if lists.iter().any(is_unlisted) => BTreeSet::new(),
            OrderStep::Answer(OrderAnswer { order, through }) => {
                let through = (lists.iter().map(|key| self.through(key))).fold(through, u64::min);
                return OrderStep::Answer(OrderAnswer { order, through });
            }
            OrderStep::Wait => return OrderStep::Wait,
        };
        if !lists.is_empty() {
            let others = check.others.iter();
            let others = others.map(|name| (history.key(name).0, String::new()));
            wanted.extend(others.chain(lists).filter(is_unlisted));
        }
        OrderStep::Read(wanted)
    }

    /// Like [`step`](Self::step), after the read that it asked for. Returns `None` instead of waiting.
    pub fn conclude(
        &self,
        history: &History,
        check: &OrderCheck,
        snapshot: &Snapshot,
    ) -> Result<Option<OrderAnswer>, SnapshotError> {
        let check = OrderCheck {
            is_repeated: false,
            ..check.clone()
        };
        match self.step(history, &check, true) {
            OrderStep::Answer(answer) => Ok(Some(answer)),
            OrderStep::Wait => Ok(None),
            OrderStep::Read(_) if check.needs_order => {
                let (database, table) = &check.table;
                let remedy = snapshot.access.missing_grant();
                Err(SnapshotError::Unavailable(format!(
                    "cannot confirm the order of the columns of {database}.{table}{}",
                    remedy.map_or_else(String::new, |grant| format!(". On the source: {grant}"))
                )))
            }
            // DDL has overtaken the read.
            OrderStep::Read(names)
                if names
                    .iter()
                    .all(|name| snapshot.access.sees_all_of(&name.0)) =>
            {
                Ok(None)
            }
            OrderStep::Read(_) => Ok(Some(OrderAnswer {
                order: ColumnOrder::Lost,
                through: history.until,
            })),
        }
    }

    fn step_for_table(&self, history: &History, check: &OrderCheck, has_source: bool) -> OrderStep {
        let number = check.number;
        let answer = |order, through| OrderStep::Answer(OrderAnswer { order, through });
        let own = self.tables.get(&history.key(&check.table));
        let mut confirmed = own.into_iter().flat_map(|own| &own.confirmed);
        let next_confirmed = confirmed.find(|range| *range.end() >= number);
        if let Some(range) = next_confirmed.filter(|range| range.contains(&number))
            && history.renames.last_move(&check.table) <= number
        {
            return answer(ColumnOrder::Confirmed, *range.end());
        }

        let keys = history.later_keys(&check.table, number);
        let mut through = next_confirmed.map_or(history.until, |range| range.start() - 1);
        let moves = keys.iter().map(|key| history.renames.last_move(key));
        let (moved, placed) = (moves.max().unwrap_or(0), history.last_placement(&keys));
        let mut order = ColumnOrder::Confirmed;
        if moved > number {
            (order, through) = (ColumnOrder::Moved, moved - 1);
        } else if placed > number {
            (order, through) = (ColumnOrder::Lost, through.min(placed - 1));
        } else if !has_source {
            order = ColumnOrder::Lost;
        }
        if !has_source || check.needs_order && order != ColumnOrder::Confirmed {
            return answer(order, through);
        }

        // A check from before a rename was that of another table.
        let changes = keys.iter().map(|key| history.changed_at(key));
        let needed = changes.filter(|_| keys.len() > 1).fold(number, u64::max);
        let is_known = |key: &Name| history.now(key).known().is_some();
        let is_unchecked = |key: &Name| is_known(key) && self.through(key) < needed;
        if keys.iter().any(is_unchecked) {
            let wanted = keys.iter().chain(&check.others);
            return OrderStep::Read(wanted.filter(|key| is_unchecked(key)).cloned().collect());
        }
        let mut is_shown = keys.iter().any(is_known);
        for key in &keys {
            if let Some(checked) = self.tables.get(key).filter(|_| is_known(key)) {
                through = through.min(checked.through);
                is_shown &= !checked.is_unreadable;
            } else if history.awaits(key, u64::MAX) {
                return OrderStep::Wait;
            } else {
                is_shown &= !history.is_listed_unknown(key);
            }
        }
        if order == ColumnOrder::Confirmed && !is_shown {
            order = ColumnOrder::Lost;
        }
        answer(order, through)
    }

    fn through(&self, key: &Name) -> u64 {
        self.tables.get(key).map_or(0, |checked| checked.through)
    }

    /// Returns the tables that were written since their last check. Later DDL could hide a move in them, so
    /// the leader does not wait for a stream to ask.
    pub fn unchecked_writes(&self, history: &History) -> BTreeSet<Name> {
        let written = history.coverage.written.iter();
        let keys = written.map(|(name, number)| (history.key(name), number));
        let unchecked = keys.filter(|(key, number)| {
            self.through(key) < **number && history.now(key).known().is_some()
        });
        unchecked.map(|(key, _)| key).collect()
    }

    /// Compares a read of the tables `names`, which began after transaction `began`, with the current
    /// history, which must have all DDL up to the end of that read. Returns those that differ, which the
    /// history has to read again.
    pub fn compare(
        &mut self,
        history: &History,
        snapshot: &Snapshot,
        names: &BTreeSet<Name>,
        began: u64,
    ) -> BTreeSet<Name> {
        let (access, mut shown) = (&snapshot.access, history.sibling());
        shown.read(access.flavor(), access.folds_case, &[], &snapshot.tables);
        let mut differing = BTreeSet::new();
        let changed = history.databases_with_other_tables(snapshot, began);
        for name in names {
            if name.1.is_empty() {
                if changed.contains(&name.0) {
                    differing.insert(name.clone());
                } else {
                    self.tables.entry(name.clone()).or_default().through = began;
                }
                continue;
            }
            let is_visible = access.sees_all_of(&name.0);
            let (tracked, present) = (history.now(name), shown.now(name));
            match tracked.known().zip(present.known()) {
                Some((tracked, present))
                    if column_names(tracked) != column_names(present)
                        || history.misses_inputs(&shown, name, present) =>
                {
                    differing.insert(name.clone());
                }
                both if is_visible || shown.tables.contains_key(name) => {
                    let from = history.in_order_from(name);
                    let checked = self.tables.entry(name.clone()).or_default();
                    checked.record(from..=began, both.is_some());
                }
                _ => {}
            }
        }
        if self.tables.len() > history.tables.size() + history.databases.len() {
            self.tables
                .retain(|key, _| history.tables.contains_key(key) || names.contains(key));
        }
        differing
    }
}

impl Checked {
    fn record(&mut self, numbers: RangeInclusive<u64>, is_confirmed: bool) {
        self.through = *numbers.end();
        self.is_unreadable = !is_confirmed;
        if !is_confirmed || numbers.is_empty() {
            return;
        }
        self.confirmed
            .retain(|earlier| earlier.start() < numbers.start());
        if self.confirmed.len() == RANGES_MAX {
            self.confirmed.pop_front();
        }
        self.confirmed.push_back(numbers);
    }
}

impl History {
    /// Returns the key of a table, and those that it may have been renamed to after transaction `number`.
    fn later_keys(&self, name: &Name, number: u64) -> Vec<Name> {
        let key = self.key(name);
        let mut states = self.tables.get(&key).into_iter().flatten();
        let left = states.find(|(from, state)| *from > number && *state == State::Absent);
        let left_at = left.map(|(from, _)| *from);
        if left_at.is_none() && !self.renames.affect(name) {
            return vec![key];
        }
        let later = self.renames.later_names(name, u64::MAX);
        let listed = later.iter().filter(|name| self.tables.contains_key(name));
        let mut keys = BTreeSet::from_iter(listed.cloned().chain([key]));
        if !self.folds_case {
            let has_capitals = |text: &str| text.chars().any(char::is_uppercase);
            let cased =
                (self.tables.keys()).filter(|key| has_capitals(&key.0) || has_capitals(&key.1));
            keys.extend(cased.filter(|key| later.contains(&folded(key))).cloned());
        }
        // A shadow table that has just replaced its original is not the one that is then dropped.
        let is_successor = |other: &&Name| {
            (self.renames.renamed_from(other)).any(|(old, _)| folded(old) == folded(name))
        };
        let successors = Vec::from_iter(keys.iter().filter(is_successor).cloned());
        let is_cutover = left_at == Some(self.changed_at(name))
            && self.renames.renamed_from(name).next().is_none()
            && (successors.iter()).all(|other| Some(self.changed_at(other)) == left_at);
        if is_cutover {
            return [successors, vec![self.key(name)]].concat();
        }
        Vec::from_iter(keys)
    }

    /// Whether a read has `shown` that a column is computed from one that is not among its known inputs.
    fn misses_inputs(&self, shown: &History, name: &Name, definition: &Definition) -> bool {
        if self.lacks_lineage || shown.renames.lineage.of(name, u64::MAX).next().is_none() {
            return false;
        }
        let [known, seen] = [self, shown].map(|one| one.renames.former_names(name, u64::MAX));
        let columns = folded_names(definition.columns.iter().map(|column| &*column.name));
        columns.iter().any(|column| {
            let (known, seen) = (known.inputs_of(column), seen.inputs_of(column));
            seen.difference(&known).any(|input| columns.contains(input))
        })
    }

    /// Records the tables in which a read that began after transaction `began` shows columns at other
    /// positions, or no longer shows one, unless DDL that was not understood explains that.
    pub(crate) fn infer_moves(&mut self, shown: &History, began: u64) {
        for (name, present) in shown.definitions() {
            let Some(((_, earlier), present)) = self.last_definition(name, u64::MAX).zip(present)
            else {
                continue;
            };
            if earlier == present || self.changed_at(name) > began {
                continue;
            }
            let order = order_after(earlier, present);
            let known_from = match (self.tracked(name), self.change(name)) {
                (State::Known(_), _) => began + 1,
                (State::Unknown, Some(change)) if !change.is_mismatch => continue,
                _ => self.unchanged_from(name),
            };
            match order {
                ColumnOrder::Moved => self.renames.note_move(known_from, name),
                ColumnOrder::Lost => self.renames.note_placement(known_from, name),
                ColumnOrder::Confirmed | ColumnOrder::Unchecked => {}
            }
        }
    }
}

fn column_names(definition: &Definition) -> Vec<String> {
    let columns = definition.columns.iter();
    columns.map(|column| fold_case(&column.name)).collect()
}

/// Returns the columns that still exist, but whose position another one has taken. That is also the result of
/// `RENAME COLUMN ssn TO old, ADD ssn`, and of an exchange of names.
pub(crate) fn displaced_columns(earlier: &Definition, present: &[&str]) -> Vec<String> {
    let old = column_names(earlier);
    let new = Vec::from_iter(present.iter().map(|name| fold_case(name)));
    let [old_names, new_names] = [&old, &new].map(BTreeSet::from_iter);
    let kept = old
        .iter()
        .enumerate()
        .filter(|(_, name)| new_names.contains(name));
    let reordered = new.iter().filter(|name| old_names.contains(name));
    let mut displaced = Vec::new();
    for (rank, ((at, name), successor)) in kept.zip(reordered).enumerate() {
        // The missing columns before it were either renamed or dropped.
        let holders = [at, rank].map(|at| new.get(at));
        let has_new_holder = holders.iter().flatten().any(|one| !old_names.contains(one));
        if successor != name || has_new_holder && !holders.contains(&Some(name)) {
            displaced.push(name.clone());
        }
    }
    displaced
}

/// Judges the rows from before unlogged DDL. A column that is gone may have been moved first.
fn order_after(earlier: &Definition, present: &Definition) -> ColumnOrder {
    let positions = BTreeMap::from_iter(column_names(present).into_iter().zip(0_usize..));
    let mut order = ColumnOrder::Confirmed;
    for (was, name) in column_names(earlier).iter().enumerate() {
        match positions.get(name) {
            Some(is) if *is != was => return ColumnOrder::Moved,
            Some(_) => {}
            None => order = ColumnOrder::Lost,
        }
    }
    order
}
