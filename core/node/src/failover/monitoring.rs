//! Reports on the candidates and on past operations. No decision of the reconciler depends on this.

use kingbus_api::alert::Kind;
use kingbus_api::failover_stats::FailoverStats;
use kingbus_failover::{LagMonitor, Summarizer, Summary};
use serde::Serialize;

use super::{Failover, view};
use crate::ingest::Ingest;
use crate::io::{Effect, Event};
use crate::state::{Effects, NodeState};

#[derive(Debug, Default, Serialize)]
pub(super) struct Monitoring {
    pub(super) lag: LagMonitor,
    summarizer: Summarizer,
}

impl Failover {
    pub(crate) fn sample_lag(&mut self, node: &NodeState, ingest: &Ingest) {
        let view = view(node, ingest);
        self.monitoring.lag.sample(&self.reconciler, &view);
    }

    pub(crate) fn lag_alerts(
        &self,
        node: &NodeState,
        ingest: &Ingest,
    ) -> Vec<(Kind, String, String)> {
        let view = view(node, ingest);
        self.monitoring.lag.alerts(&self.reconciler, &view)
    }

    pub(crate) fn stats(&self, node: &NodeState, ingest: &Ingest) -> FailoverStats {
        let view = view(node, ingest);
        FailoverStats {
            candidates: self.monitoring.lag.status(&self.reconciler, &view),
            ..self.monitoring.summarizer.stats()
        }
    }

    /// Emits the summary of an operation that has just ended.
    pub(super) fn summarize(&mut self, node: &NodeState, ingest: &Ingest, out: &mut Effects) {
        let intents = &node.applied.catalog.failover_state.intents;
        let summarizer = &mut self.monitoring.summarizer;
        if intents.operation.is_none() && intents.promotion.is_none() && summarizer.is_idle() {
            return;
        }
        let summary =
            summarizer.observe(&self.reconciler, &view(node, ingest), self.term.is_some());
        if let Some(Summary { is_warning, text }) = summary {
            out.push_back(Effect::Event(Event::FailoverSummary { is_warning, text }));
        }
    }
}
