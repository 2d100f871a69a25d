//! Records the source's scheduled events, and enables them on its successor.

use kingbus_log::state::safeguards::SafeguardChange;
use kingbus_mysql::Action;

use super::Planner;
use crate::events::is_recorded;
use crate::view::Stream;

/// Each event needs a commit, and a visit has a time limit.
const EVENTS_PER_VISIT: usize = 100;

impl Planner<'_> {
    /// It must precede the start of a switchover, whose request has caused the latest observation.
    pub(super) fn record_events(&mut self) {
        let topology = self.topology();
        let Some((seen, events)) = topology.source_with_events() else {
            return;
        };
        let record = is_recorded(events).then(|| topology.events_record(seen, events));
        if record != self.view.safeguards().source_events
            && self.view.applied.stores_promotion_facts()
        {
            self.propose_safeguard(SafeguardChange::SourceEvents(record));
        }
    }

    /// A statement that the server has rejected is left to the operator.
    pub(super) fn enable_events(&mut self) {
        let due = self
            .topology()
            .events_to_enable()
            .into_iter()
            .take(EVENTS_PER_VISIT);
        let actions = Vec::from_iter(due.cloned().map(Action::EnableEvent));
        if actions.is_empty() || self.view.stream == Stream::Down {
            return;
        }
        let source = self.source();
        let is_rejected = (self.watch(&source))
            .is_some_and(|watch| watch.rejected.is_some() && watch.has_tried(&actions));
        if !is_rejected && let Some(seen) = self.settle(&source) {
            self.change(&source, &seen, actions);
        }
    }
}
