//! Promise 11: checks that an exactly-once sink commits each change once and in order, and that it splits a
//! transaction of the source only for `--batch-size` or a rejected record.
//!
//! A reset starts over. New tables or columns may repeat a transaction that was split.

use std::collections::BTreeSet;

use kingbus_base::types::Index;
use kingbus_cdc::event::{ChangeKind, Defect, Event};
use kingbus_schema::Selection;
use kingbus_sink::worker::Assignment;
use kingbus_sink::{Config, Record, RecordKind};

use crate::oracles::{Verdict, Violation};

/// The transaction's number, the line, and whether it is a tombstone.
type Id = (u64, u64, bool);

#[derive(Default)]
pub struct OnceCheck {
    selection: Selection,
    /// The entries that have changed it, and those that have reset the sink.
    reselections: BTreeSet<Index>,
    resets: BTreeSet<Index>,
    may_split: bool,
    /// The last committed change, with its epoch.
    last: Option<(Id, Index)>,
    /// The changes that any node has decoded since the last of those entries, with their epochs.
    decoded: BTreeSet<(Id, Index)>,
    rejected: BTreeSet<Id>,
    has_lost_tail: bool,
}

impl OnceCheck {
    pub fn applied(&mut self, stored: &Assignment, config: &Config, index: Index) {
        let selection = stored.selection(config);
        if selection != self.selection {
            self.selection = selection;
            self.reselections.insert(index);
            self.decoded.clear();
        }
        if self.resets.insert(stored.sink.reset) {
            self.decoded.clear();
        }
        self.may_split |= config.settings.batch_size > Some(0);
    }

    pub fn decoded(&mut self, epoch: Index, events: &[Event]) {
        for event in events {
            if let Event::Change(change) = event
                && change.kind != ChangeKind::Read
                && change.defect != Some(Defect::UnknownNames)
                && self.is_current(epoch)
            {
                self.decoded
                    .insert(((change.scn.number(), change.line, false), epoch));
            }
        }
    }

    pub fn rejected(&mut self, record: &Record) {
        self.rejected.extend(id_of(record));
        self.may_split = true;
    }

    /// What Kafka has lost may commit again.
    pub fn lost_tail(&mut self) {
        self.last = None;
        self.has_lost_tail = true;
    }

    pub fn has_lost_tail(&self) -> bool {
        self.has_lost_tail
    }

    pub fn committed(&mut self, epoch: Index, records: &[Record]) -> Verdict {
        let wrong = |text| Err(Violation::new("each_change_commits_once", text));
        for (index, id) in records.iter().filter_map(id_of).enumerate() {
            let Some((mut last, last_epoch)) = self.last.replace((id, epoch)) else {
                continue;
            };
            if self.resets.range(last_epoch..epoch).next().is_some() {
                continue;
            }
            if index == 0 && id.0 == last.0 && !self.may_split {
                return wrong(format!("transaction {} is in two Kafka transactions", id.0));
            }
            if let Some(lost) = self.lost_between((last, last_epoch), (id, epoch)) {
                return wrong(format!("{lost:?} is missing between {last:?} and {id:?}"));
            }
            if self.reselections.range(last_epoch..epoch).next().is_some() {
                last.1 = 0;
            }
            if id <= last {
                return wrong(format!("{id:?} commits after {last:?}"));
            }
        }
        Ok(())
    }

    /// After a change of tables, an epoch can decode new tables' rows of transactions that Kafka turns out to
    /// have. Then only the committing epoch says what is due.
    fn lost_between(&self, last: (Id, Index), next: (Id, Index)) -> Option<Id> {
        let between = self
            .decoded
            .range(last..)
            .take_while(|(id, _)| *id < next.0);
        let mut due = between
            .filter(|(_, epoch)| *epoch == next.1 || self.is_current(last.1))
            .map(|(id, _)| *id);
        due.find(|id| *id != last.0 && !self.rejected.contains(id))
    }

    fn is_current(&self, epoch: Index) -> bool {
        self.resets.last().max(self.reselections.last()) < Some(&epoch)
    }
}

fn id_of(record: &Record) -> Option<Id> {
    if let RecordKind::Read | RecordKind::Leftover | RecordKind::Marker | RecordKind::Status =
        record.kind
    {
        return None;
    }
    let line = record.id.split('/').nth(1)?.parse().ok()?;
    Some((record.scn.number(), line, record.value.is_empty()))
}
