//! Decides when a stream needs a check, and remembers its answers.

use std::collections::{BTreeMap, BTreeSet};

use super::{ColumnOrder, OrderAnswer, OrderCheck};
use crate::{History, Name};

/// A stream that has asked for more tables than this forgets the answers. The node still has them.
const ANSWERS_MAX: usize = 4_096;

/// How many other tables a check includes, and how many names it examines to find them.
const OTHERS_MAX: usize = 255;
const NEIGHBORS_MAX: usize = 4_096;

/// One stream's answers, each with the last table ID that it has judged.
#[derive(Debug, Default)]
pub struct StreamOrders {
    answers: BTreeMap<Name, (OrderAnswer, Option<u64>)>,
    wanted: Option<OrderCheck>,
    /// The last question that got no answer, which is not asked again.
    unanswered: Option<OrderCheck>,
    /// The databases whose tables were listed for the current snapshot.
    relisted: BTreeSet<String>,
}

impl StreamOrders {
    /// Judges a table map with this ID. If that needs the check, the stream stops for it.
    pub fn judge(&mut self, check: OrderCheck, id: u64) -> ColumnOrder {
        match self.answers.get_mut(&check.table) {
            Some((answer, judged))
                if check.number <= answer.through
                    || *judged == Some(id)
                        && (answer.order == ColumnOrder::Confirmed || !check.needs_order) =>
            {
                *judged = Some(id);
                answer.order
            }
            Some(_) | None => {
                if self.unanswered.as_ref() != Some(&check) {
                    self.wanted = Some(check);
                }
                ColumnOrder::Unchecked
            }
        }
    }

    /// Stops the stream before a snapshot reads a table, unless the check's databases were listed for this
    /// snapshot. An earlier list proves nothing, because DDL may have followed it without any transaction.
    pub fn relist(&mut self, mut check: OrderCheck) {
        if !check.databases.is_subset(&self.relisted) {
            self.relisted.extend(check.databases.iter().cloned());
            check.is_repeated = true;
            self.wanted = Some(check);
        }
    }

    pub fn snapshot_started(&mut self) {
        self.relisted.clear();
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.wanted.is_some()
    }

    /// Returns the check that the stream waits for. It includes other tables that the stream `wants`, if
    /// they have rules or are likely to have lookalikes too.
    pub fn check(
        &self,
        history: &History,
        wants: impl Fn(&Name) -> bool,
        has_rules: impl Fn(&Name) -> bool,
    ) -> Option<OrderCheck> {
        let mut check = self.wanted.clone()?;
        let others = history.likely_written(&check.table, check.number);
        let lists = !check.databases.is_empty();
        let others = others.filter(|name| wants(name) && (lists || has_rules(name)));
        check.others = others.take(OTHERS_MAX).cloned().collect();
        Some(check)
    }

    /// Ends the wait, with or without an answer.
    pub fn resolve(&mut self, answer: Option<OrderAnswer>) {
        match (self.wanted.take(), answer) {
            (Some(check), Some(answer)) => {
                if self.answers.len() >= ANSWERS_MAX {
                    self.answers.clear();
                }
                self.answers.insert(check.table, (answer, None));
            }
            (Some(question), None) => self.unanswered = Some(question),
            (None, _) => {}
        }
    }

    /// Call it for each binlog file, because a server reuses table IDs after a restart. Returns whether
    /// table maps have to be judged again.
    pub(crate) fn forget_ids(&mut self) -> bool {
        self.answers.values_mut().for_each(|(_, id)| *id = None);
        !self.answers.is_empty()
    }
}

impl History {
    /// Returns tables that probably have a new ID after transaction `number`. If the history has forgotten
    /// the writes of that time, they are those that follow `name`.
    fn likely_written(&self, name: &Name, number: u64) -> impl Iterator<Item = &Name> {
        let written = &self.coverage.written;
        let is_forgotten = written.values().all(|at| *at > number);
        let neighbors = self.tables.range(self.key(name)..).map(|(key, _)| key);
        let recent = written.iter().filter(move |(_, at)| **at >= number);
        let neighbors = neighbors.take(if is_forgotten { NEIGHBORS_MAX } else { 0 });
        neighbors.chain(recent.map(|(name, _)| name))
    }
}
