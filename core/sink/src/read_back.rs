//! Tracks the one [comparison](crate::comparison) that a sink has at a time.
//!
//! The snapshot pauses while the topic is loaded or swept, but changes are still delivered. The load starts
//! between two batches, and all later ones are filtered. The comparison thus sees every record, either in the
//! topic or on its way there.

use std::sync::Arc;

use kingbus_api::sink_tables::TableSet;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::ColumnRules;
use kingbus_schema::Name;

use crate::comparison::{HiddenColumns, Request};
use crate::queue::Queue;
use crate::worker::Output;

#[derive(Debug, Default)]
pub(crate) struct ReadBack {
    comparison: Option<(Request, Stage)>,
    /// As of the latest milestone.
    rules: ColumnRules,
    /// The next call waits until this many records are done. A change from before the read must not pass the
    /// filter, because its row may be gone. A sweep needs the table's rows, and the earlier deletes.
    calls_after: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    LoadDue,
    Loading,
    Filtering,
    SweepDue,
    Sweeping,
}

impl ReadBack {
    pub(crate) fn start(&mut self, request: Request) {
        assert!(!self.holds_snapshot());
        self.comparison = Some((request, Stage::LoadDue));
    }

    pub(crate) fn set_column_rules(&mut self, rules: ColumnRules) {
        self.rules = rules;
    }

    /// Ends the comparison, and returns its table.
    pub(crate) fn stop(&mut self) -> Option<Arc<Name>> {
        self.comparison.take().map(|(request, _)| request.table)
    }

    pub(crate) fn table(&self) -> Option<&Arc<Name>> {
        self.comparison.as_ref().map(|(request, _)| &request.table)
    }

    pub(crate) fn holds_snapshot(&self) -> bool {
        self.stage().is_some_and(|stage| stage != Stage::Filtering)
    }

    /// Whether batches pass through the comparison.
    pub(crate) fn filters(&self) -> bool {
        self.stage().is_some_and(|stage| stage != Stage::LoadDue)
    }

    pub(crate) fn is_sweeping(&self) -> bool {
        matches!(self.stage(), Some(Stage::SweepDue | Stage::Sweeping))
    }

    /// Returns the call that is due. No batch may be in flight.
    pub(crate) fn call(&mut self, scn: Scn, queue: &Queue) -> Option<Output> {
        let (request, stage) = self.comparison.as_mut()?;
        let (next, output) = match stage {
            _ if queue.records_done() < self.calls_after => return None,
            Stage::LoadDue => (Stage::Loading, Output::LoadTopic(request.clone())),
            Stage::SweepDue => (
                Stage::Sweeping,
                Output::Sweep(scn, HiddenColumns::of(&self.rules, &request.table)),
            ),
            Stage::Loading | Stage::Filtering | Stage::Sweeping => return None,
        };
        *stage = next;
        Some(output)
    }

    pub(crate) fn loaded(&mut self) {
        self.advance(Stage::Loading, Stage::Filtering);
    }

    /// Returns false unless these tables are the one that is compared.
    pub(crate) fn start_sweep(&mut self, tables: &TableSet) -> bool {
        let is_compared = self
            .table()
            .is_some_and(|own| matches!(tables, TableSet::Table(name) if **own == *name));
        if is_compared {
            self.advance(Stage::Filtering, Stage::SweepDue);
        }
        is_compared
    }

    /// Makes the next load or sweep wait for all that is in the queue.
    pub(crate) fn await_records(&mut self, queue: &Queue) {
        self.calls_after = queue.records_pushed();
    }

    pub(crate) fn continue_sweep(&mut self) {
        self.advance(Stage::Sweeping, Stage::SweepDue);
    }

    fn stage(&self) -> Option<Stage> {
        self.comparison.as_ref().map(|(_, stage)| *stage)
    }

    fn advance(&mut self, from: Stage, to: Stage) {
        let (_, stage) = self.comparison.as_mut().expect("there is a comparison");
        assert_eq!(std::mem::replace(stage, to), from);
    }
}
