//! Collects a worker's outputs, counts and errors, which outlive its epochs.

use std::collections::VecDeque;

use kingbus_api::cdc::SinkReport;

use super::Output;

/// Keeps the reports of all sinks within one control message.
const TEXT_CHARS_MAX: usize = 700;

#[derive(Debug, Default)]
pub(super) struct Activity {
    pub(super) name: String,
    pub(super) outputs: VecDeque<Output>,
    pub(super) report: SinkReport,
    /// Epochs that were interrupted since the sink last made progress.
    pub(super) interruptions: u32,
}

impl Activity {
    pub(super) fn warn(&mut self, predicate: &str) {
        self.outputs
            .push_back(Output::Warning(format!("sink '{}' {predicate}", self.name)));
    }

    /// Reports an error that is retried. Only the first of a series is logged.
    pub(super) fn fail(&mut self, text: &str) {
        if self.report.error.is_none() {
            self.warn(&format!("is retrying: {text}"));
        }
        self.report.error = Some(shortened(text));
        self.report.errors += 1;
    }

    pub(super) fn recover(&mut self) {
        self.report.error = None;
        self.interruptions = 0;
    }
}

pub(crate) fn shortened(text: &str) -> String {
    format!("{text:.TEXT_CHARS_MAX$}")
}
