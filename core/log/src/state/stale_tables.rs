//! Records which of a sink's tables are stale, and decides when a snapshot has repaired them.
//!
//! A read repairs only what became stale before it started. Marks and reads therefore get serial
//! numbers, in the order in which the destination has passed them.

use std::collections::BTreeMap;

use kingbus_api::sink_tables::{SinkTable, StaleReason, TableSet, TableState};
use kingbus_base::injected::{Bug, injected};
use kingbus_binlog::scn::Scn;
use serde::{Deserialize, Serialize};

/// Beyond this size, marks are merged into those of whole databases, and then into one.
const BYTES_MAX: usize = 8 << 10;
/// The stored size of a mark without its names.
const MARK_BYTES: usize = 32;

/// It is stored as it is, from cluster version 5 on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleTables {
    marks: BTreeMap<TableSet, Mark>,
    /// The unfinished reads. Each contains the next, so there are at most three.
    reads: BTreeMap<TableSet, Read>,
    last_serial: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// The latest reason.
    pub reason: StaleReason,
    pub scn: Scn,
    /// Whether any of the reasons so far [leaves rows](StaleReason::leaves_rows).
    leaves_rows: bool,
    pub serial: u64,
    /// Whether an operator has asked for a repair that has not started.
    pub is_repair_requested: bool,
    /// The other reasons that have not been repaired. Cluster version 6 stores them separately.
    #[serde(skip)]
    earlier: Reasons,
}

/// A set of reasons.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Reasons(u32);

/// The stored form of the earlier reasons.
pub(super) type EarlierReasons = BTreeMap<TableSet, Vec<StaleReason>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Read {
    /// The number in its start marker, if one was sent.
    pub generation: Option<u64>,
    serial: u64,
}

/// Where a read has deleted the rows that were not sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sweep {
    Nothing,
    /// Only in those tables of a group that existed when it was read.
    ReadTables,
    All,
    /// Like `ReadTables`, but without a marker that lets a consumer find the tables that are gone. From
    /// cluster version 6 on.
    ComparedTables,
}

impl StaleTables {
    pub fn marks(&self) -> impl Iterator<Item = (&TableSet, &Mark)> {
        self.marks.iter()
    }

    /// Returns the latest mark that applies to all of these tables.
    pub fn mark_of(&self, tables: &TableSet) -> Option<&Mark> {
        let covering = self.marks().filter(|(marked, _)| marked.contains(tables));
        covering
            .map(|(_, mark)| mark)
            .max_by_key(|mark| mark.serial)
    }

    /// Whether these tables are stale for a reason, and stay so after all unfinished reads.
    pub fn stays_stale(&self, tables: &TableSet, reason: StaleReason) -> bool {
        self.marks().any(|(marked, mark)| {
            marked.contains(tables)
                && mark.reasons().any(|own| own == reason)
                && self.reads.values().all(|read| read.serial < mark.serial)
        })
    }

    /// Describes these tables with the reasons of all marks that apply to them, unless they are live.
    pub fn describe(&self, tables: &TableSet) -> Option<SinkTable> {
        let mut mark = *self.mark_of(tables)?;
        for (_, other) in self.marks().filter(|(marked, _)| marked.contains(tables)) {
            mark.add_reasons(other);
        }
        Some(mark.describe(tables))
    }

    pub(super) fn earlier_reasons(&self) -> EarlierReasons {
        let marks = self
            .marks()
            .filter(|(_, mark)| mark.earlier != Reasons::default());
        marks
            .map(|(tables, mark)| (tables.clone(), mark.earlier.iter().collect()))
            .collect()
    }

    pub(super) fn set_earlier_reasons(&mut self, all: &EarlierReasons) {
        for (tables, mark) in &mut self.marks {
            mark.earlier = Reasons::of(all.get(tables).into_iter().flatten().copied());
        }
    }

    /// Whether these marks can be added without being merged.
    pub fn has_room_for(&self, added: &[TableSet]) -> bool {
        self.bytes() + bytes(added.iter()) <= BYTES_MAX
    }

    pub fn read_of(&self, tables: &TableSet) -> Option<Read> {
        self.reads.get(tables).copied()
    }

    pub(super) fn mark(&mut self, tables: TableSet, reason: StaleReason, scn: Scn) {
        let serial = self.next_serial();
        let leaves_rows = reason.leaves_rows();
        let reason = match self.marks.get(&tables) {
            // A cancelled repair must not hide why it was needed.
            Some(earlier) if reason == StaleReason::NotRead => earlier.reason,
            Some(_) | None => reason,
        };
        self.insert(
            tables,
            Mark {
                reason,
                scn,
                leaves_rows,
                serial,
                is_repair_requested: false,
                earlier: Reasons::default(),
            },
        );
        self.limit_size();
    }

    pub(super) fn start_read(&mut self, tables: TableSet, generation: Option<u64>) {
        let serial = self.next_serial();
        self.set_repair_requested(&tables, false);
        self.reads.retain(|outer, _| outer.contains(&tables));
        self.reads.insert(tables, Read { generation, serial });
    }

    pub(super) fn end_read(&mut self, tables: &TableSet, sweep: Sweep) {
        let Some(read) = self.read_of(tables) else {
            return;
        };
        self.reads.retain(|inner, _| !tables.contains(inner));
        self.marks.retain(|marked, mark| {
            let is_later = mark.serial > read.serial && !injected(Bug::LateMarkRepaired);
            let is_out_of_reach = matches!(sweep, Sweep::ReadTables | Sweep::ComparedTables)
                && marked.table().is_some();
            if is_later || is_out_of_reach || !tables.contains(marked) {
                return true;
            }
            let is_unswept =
                sweep == Sweep::Nothing || sweep == Sweep::ComparedTables && mark.may_hide_drop();
            mark.reason = StaleReason::LeftoverRows;
            mark.earlier = Reasons::default();
            mark.leaves_rows && is_unswept && !injected(Bug::LeftoverRowsRepaired)
        });
    }

    pub(super) fn abandon_reads(&mut self) {
        self.reads.clear();
        self.set_repair_requested(&TableSet::All, false);
    }

    pub(super) fn set_repair_requested(&mut self, tables: &TableSet, is_requested: bool) {
        for (_, mark) in self
            .marks
            .iter_mut()
            .filter(|(marked, _)| tables.contains(marked))
        {
            mark.is_repair_requested = is_requested;
        }
    }

    /// Moves a mark to these sets, unless it has been renewed since it had this serial number.
    pub(super) fn reduce(&mut self, tables: &TableSet, serial: u64, to: Vec<TableSet>) {
        let Some(&mark) = self.marks.get(tables).filter(|mark| mark.serial <= serial) else {
            return;
        };
        self.marks.remove(tables);
        to.into_iter().for_each(|part| self.insert(part, mark));
        self.limit_size();
    }

    fn limit_size(&mut self) {
        while self.marks.len() > 1 && self.bytes() > BYTES_MAX {
            self.merge(self.largest_group());
        }
    }

    fn insert(&mut self, tables: TableSet, new: Mark) {
        let mark = self.marks.entry(tables).or_insert(new);
        let leaves_rows = mark.leaves_rows || new.leaves_rows;
        let is_repair_requested = mark.is_repair_requested || new.is_repair_requested;
        let other = if new.serial > mark.serial {
            std::mem::replace(mark, new)
        } else {
            new
        };
        mark.add_reasons(&other);
        mark.leaves_rows = leaves_rows;
        mark.is_repair_requested = is_repair_requested;
    }

    /// Returns the database with the most marks, unless each has only one.
    fn largest_group(&self) -> TableSet {
        let mut counts = BTreeMap::new();
        for database in self.marks.keys().filter_map(TableSet::database) {
            *counts.entry(database).or_insert(0) += 1;
        }
        match counts.into_iter().max_by_key(|(_, count)| *count) {
            Some((database, 2..)) => TableSet::Database(database.to_owned()),
            Some(_) | None => TableSet::All,
        }
    }

    fn merge(&mut self, group: TableSet) {
        let members: Vec<_> = self
            .marks
            .extract_if(.., |tables, _| group.contains(tables))
            .collect();
        for (_, mark) in members {
            self.insert(group.clone(), mark);
        }
    }

    fn bytes(&self) -> usize {
        bytes(self.marks.keys())
    }

    fn next_serial(&mut self) -> u64 {
        self.last_serial += 1;
        self.last_serial
    }
}

fn bytes<'a>(marked: impl Iterator<Item = &'a TableSet>) -> usize {
    let len = |name: Option<&str>| name.map_or(0, str::len);
    (marked.map(|tables| MARK_BYTES + len(tables.database()) + len(tables.table()))).sum()
}

impl Reasons {
    fn of(reasons: impl Iterator<Item = StaleReason>) -> Reasons {
        let known = reasons.filter(|reason| *reason != StaleReason::Unknown);
        Reasons(known.fold(0, |bits, reason| bits | 1 << reason as u32))
    }

    fn iter(self) -> impl Iterator<Item = StaleReason> {
        let all = StaleReason::ALL.iter().copied();
        all.filter(move |reason| self.0 & 1 << *reason as u32 != 0)
    }
}

impl Mark {
    /// Returns all reasons that have not been repaired, the latest first.
    pub fn reasons(&self) -> impl Iterator<Item = StaleReason> + use<> {
        [self.reason].into_iter().chain(self.earlier.iter())
    }

    /// Whether a group with this mark may have had tables that no read finds.
    pub fn may_hide_drop(&self) -> bool {
        use StaleReason::{Dropped, LeftoverRows, Renamed, Skipped, UnknownDdl};
        self.reasons().any(|reason| {
            matches!(
                reason,
                Dropped | Renamed | UnknownDdl | Skipped | LeftoverRows
            )
        })
    }

    fn add_reasons(&mut self, other: &Mark) {
        let all = self.earlier.iter().chain(other.reasons());
        self.earlier = Reasons::of(all.filter(|reason| *reason != self.reason));
    }

    pub fn describe(&self, tables: &TableSet) -> SinkTable {
        SinkTable {
            table: tables.to_string(),
            state: TableState::Stale,
            reason: Some(self.reason),
            reasons: self.reasons().collect(),
            text: Some(
                Vec::from_iter(self.reasons().map(StaleReason::text)).join(", and earlier "),
            ),
            scn: Some(self.scn.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(database: &str, name: &str) -> TableSet {
        TableSet::Table((database.to_owned(), name.to_owned()))
    }

    fn reason(stale: &StaleTables, tables: &TableSet) -> Option<StaleReason> {
        stale.mark_of(tables).map(|mark| mark.reason)
    }

    #[test]
    fn read_repairs_only_earlier_marks_of_its_tables() {
        let all = [table("a", "early"), table("a", "late"), table("b", "other")];
        let database = TableSet::Database("a".to_owned());
        let mut stale = StaleTables::default();
        for tables in &all {
            stale.mark(tables.clone(), StaleReason::Cascade, Scn(1));
        }
        stale.start_read(database.clone(), Some(1));
        stale.mark(all[1].clone(), StaleReason::Cascade, Scn(1));
        stale.end_read(&database, Sweep::All);
        assert_eq!(
            all.map(|tables| reason(&stale, &tables).is_some()),
            [false, true, true]
        );
    }

    #[test]
    fn read_without_markers_does_not_repair_deleted_rows() {
        let all = [table("a", "truncated"), table("a", "altered")];
        let mut stale = StaleTables::default();
        stale.mark(all[0].clone(), StaleReason::Truncated, Scn(1));
        for tables in &all {
            stale.mark(tables.clone(), StaleReason::Altered, Scn(2));
        }
        stale.start_read(TableSet::All, None);
        stale.end_read(&TableSet::All, Sweep::Nothing);
        assert_eq!(
            all.map(|tables| reason(&stale, &tables)),
            [Some(StaleReason::LeftoverRows), None]
        );
    }

    #[test]
    fn comparison_does_not_repair_a_group_that_may_have_lost_tables() {
        for (cause, is_left) in [
            (StaleReason::Statement, false),
            (StaleReason::Skipped, true),
        ] {
            let mut stale = StaleTables::default();
            stale.mark(TableSet::All, cause, Scn(1));
            stale.start_read(TableSet::All, None);
            stale.end_read(&TableSet::All, Sweep::ComparedTables);
            assert_eq!(
                reason(&stale, &TableSet::All),
                is_left.then_some(StaleReason::LeftoverRows)
            );
        }
    }

    #[test]
    fn later_reason_does_not_hide_an_earlier_one() {
        let mut stale = StaleTables::default();
        stale.mark(TableSet::All, StaleReason::Statement, Scn(1));
        for reason in [
            StaleReason::Cascade,
            StaleReason::Truncated,
            StaleReason::Cascade,
        ] {
            stale.mark(table("a", "t"), reason, Scn(2));
        }
        let reasons = stale
            .describe(&table("a", "t"))
            .expect("it is stale")
            .reasons;
        assert_eq!(
            reasons,
            [
                StaleReason::Cascade,
                StaleReason::Truncated,
                StaleReason::Statement
            ]
        );

        let bytes = postcard::to_stdvec(&stale).expect("encoded");
        let mut stored: StaleTables = postcard::from_bytes(&bytes).expect("decoded");
        stored.set_earlier_reasons(&stale.earlier_reasons());
        assert_eq!(stored, stale);
    }

    #[test]
    fn cancelled_repair_keeps_the_reason() {
        let mut stale = StaleTables::default();
        stale.mark(TableSet::All, StaleReason::Truncated, Scn(1));
        stale.mark(TableSet::All, StaleReason::NotRead, Scn(2));
        assert_eq!(reason(&stale, &TableSet::All), Some(StaleReason::Truncated));
    }

    #[test]
    fn too_many_marks_are_merged_and_none_is_lost() {
        for (databases, spares_others) in [(2, true), (1_000, false)] {
            let all = (0..1_000).map(|n| table(&(n % databases).to_string(), &n.to_string()));
            let mut stale = StaleTables::default();
            for tables in all.clone() {
                stale.mark(tables, StaleReason::Dropped, Scn(1));
                assert!(stale.bytes() <= BYTES_MAX);
            }
            assert!(
                all.into_iter()
                    .all(|tables| stale.mark_of(&tables).is_some())
            );
            assert_eq!(stale.mark_of(&table("other", "t")).is_none(), spares_others);
        }
    }
}
