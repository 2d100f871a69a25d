//! Tracks the one [comparison](crate::comparison) that a sink has at a time.
//!
//! The topic is loaded and swept only while the queue is empty and the stream waits. The comparison thus
//! sees every record, either in the topic or on its way there.

use std::sync::Arc;

use kingbus_api::sink_tables::TableSet;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::ColumnRules;
use kingbus_schema::Name;

use crate::comparison::Request;
use crate::worker::Output;

#[derive(Debug, Default)]
pub(crate) struct ReadBack {
    comparison: Option<(Request, Stage)>,
    /// As of the latest milestone.
    rules: ColumnRules,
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
        assert!(!self.holds_stream());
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

    pub(crate) fn holds_stream(&self) -> bool {
        self.stage().is_some_and(|stage| stage != Stage::Filtering)
    }

    /// Whether batches pass through the comparison.
    pub(crate) fn is_loaded(&self) -> bool {
        matches!(self.stage(), Some(Stage::Filtering | Stage::SweepDue))
    }

    pub(crate) fn is_calling(&self) -> bool {
        matches!(self.stage(), Some(Stage::Loading | Stage::Sweeping))
    }

    /// Returns the call that is due. The queue must be empty.
    pub(crate) fn call(&mut self, scn: Scn) -> Option<Output> {
        let (request, stage) = self.comparison.as_mut()?;
        let (next, output) = match stage {
            Stage::LoadDue => (Stage::Loading, Output::LoadTopic(request.clone())),
            Stage::SweepDue => (
                Stage::Sweeping,
                Output::Sweep(scn, self.rules.of(&request.table)),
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
