//! Performs the steps of a failover or switchover that is in progress, or aborts it.

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{TICK_MS, Tick};
use kingbus_log::state::catalog::{Command, SourceDefinition};
use kingbus_log::state::failover_state::Switch;

use super::candidates::Readiness;
use super::{FailoverHandler, PROBE_INTERVAL_FAST_MS, SWITCH_MS_MAX, SourceProblem};
use crate::io::Action;

impl FailoverHandler<'_> {
    /// Performs the next step of a switch.
    pub(super) fn advance_switch(&mut self, switch: &Switch) {
        let since = *self.failover.since.get_or_insert(self.node.now);
        if switch.stays {
            return self.unfence_source(since);
        }
        let catalog = &self.node.applied.catalog;
        let Some(next) = catalog.failover_state.candidate(&switch.to) else {
            return self.abort_switch(&format!("{} is no candidate any more", switch.to));
        };
        let next = next.definition.clone();
        if since.after_ms(SWITCH_MS_MAX) < self.node.now {
            let text = format!(
                "{} was not ready in time: {}",
                switch.to,
                self.failover.readiness_text(self.node, &switch.to)
            );
            return self.abort_switch(&text);
        }
        // The last proposal has not been applied yet.
        if !self.consensus.is_all_applied(self.node) {
            return;
        }
        if !self.failover.begun {
            let from = catalog.source.as_ref().map(SourceDefinition::server);
            return self.execute(next, Action::BeforeSwitch { from });
        }
        if !switch.left {
            if self.is_source_drained(switch) {
                let left = true;
                self.propose_switch(Some(Switch {
                    left,
                    ..switch.clone()
                }));
            }
            return;
        }
        let settled = *self.failover.settled.get_or_insert(self.node.now);
        match self.failover.readiness(self.node, &switch.to, settled) {
            Readiness::Writable => self.set_new_source(next),
            Readiness::ReadOnly if switch.promotes => self.promote(next),
            Readiness::Missing(_) if injected(Bug::PromotedBehind) => self.promote(next),
            Readiness::Missing(_) if switch.promotes && !self.failover.catches_up => {
                self.execute(next, Action::CatchUp)
            }
            Readiness::Diverged(set) => {
                let text = format!("{} has transactions that the store lacks: {set}", switch.to);
                self.abort_switch(&text);
            }
            Readiness::Lost(set) => self.abort_switch(&format!(
                "{} has lost transactions of its own: {set}",
                switch.to
            )),
            Readiness::ReadOnly | Readiness::Missing(_) | Readiness::Unknown(_) => {}
        }
    }

    /// Whether the old source has delivered everything it ever will. A reachable source is made
    /// read-only to ensure this.
    fn is_source_drained(&mut self, switch: &Switch) -> bool {
        let Some(source) = self.node.applied.catalog.source.clone() else {
            return true;
        };
        let is_there = self.ingest.is_dumping();
        match self.failover.problem {
            Some((SourceProblem::Unreachable | SourceProblem::Refused, _)) if !is_there => {
                return true;
            }
            _ => {}
        }
        let server = source.server();
        let Some(seen) = self.failover.probes.get(&server) else {
            return false;
        };
        match &seen.facts {
            Some(facts) if facts.read_only => {
                let mut has = facts.executed.clone();
                has.union(&facts.owned);
                self.node.applied.executed.contains_set(&has)
            }
            Some(_) => {
                if switch.fences {
                    self.execute(source, Action::Fence);
                } else {
                    // Record this first: the next leader must know to make the source writable
                    // again if the switch fails.
                    self.propose_switch(Some(Switch {
                        fences: true,
                        ..switch.clone()
                    }));
                }
                false
            }
            None => false,
        }
    }

    fn promote(&mut self, server: SourceDefinition) {
        let semi_sync = server.semi_sync && self.ingest.had_semi_sync_source(self.health);
        self.execute(server, Action::Promote { semi_sync });
    }

    fn set_new_source(&mut self, next: SourceDefinition) {
        let from = self.node.applied.catalog.source.as_ref();
        let from = from.map(SourceDefinition::server);
        let command = Command::SetSource {
            by: 0,
            number: 0,
            definition: Some(next.clone()),
        };
        if self.consensus.propose_command(self.node, &command) {
            self.execute(next, Action::AfterSwitch { from });
        }
    }

    /// Aborts the switch. Replication from the old source resumes, and it is made writable again if
    /// it was fenced.
    pub(super) fn abort_switch(&mut self, why: &str) {
        let failover_state = &self.node.applied.catalog.failover_state;
        let Some(switch) = failover_state.switch.clone() else {
            return;
        };
        self.failover.failed = Some((why.to_owned(), self.node.now));
        self.failover.since = None;
        let stays = switch.fences && !switch.stays;
        self.propose_switch(stays.then_some(Switch {
            left: false,
            stays,
            ..switch
        }));
    }

    /// Makes the fenced source writable again.
    fn unfence_source(&mut self, since: Tick) {
        match self.node.applied.catalog.source.clone() {
            Some(source) if since.after_ms(SWITCH_MS_MAX) > self.node.now => {
                if self
                    .node
                    .now
                    .0
                    .is_multiple_of(PROBE_INTERVAL_FAST_MS / TICK_MS)
                {
                    self.execute(source, Action::Unfence);
                }
            }
            Some(_) | None => self.propose_switch(None),
        }
    }
}
