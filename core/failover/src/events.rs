//! Decides which scheduled events a new source has to run.

use std::collections::BTreeMap;

use kingbus_api::failover::{Check, CheckCode};
use kingbus_base::fingerprint::Fingerprint;
use kingbus_log::state::source_events::{EventState, Inheritance, SourceEvents};
use kingbus_mysql::{EVENTS_MAX, Event, EventStatus, Events, Observation, printable};

use crate::topology::Topology;

/// An alert has the statements for this many events. The others follow once those have run.
const SHOWN_MAX: usize = 5;

impl<'a> Topology<'a> {
    /// Returns the source and its events, while it takes writes.
    pub(crate) fn source_with_events(&self) -> Option<(&'a Observation, &'a Events)> {
        let seen = self.source_watch()?.current()?;
        let is_steady = seen.is_writable() && !self.view.is_changing_source();
        Some((&**seen, seen.events.as_ref().filter(|_| is_steady)?))
    }

    /// Returns what the log should have about them.
    pub(crate) fn events_record(&self, seen: &Observation, events: &Events) -> SourceEvents {
        let operation = self.view.intents.last_id;
        let known = self.view.safeguards().source_events.as_ref();
        let all = BTreeMap::from_iter(
            (events.all.iter())
                .map(|one| (Fingerprint::of(&one.name), self.event_state(seen, one))),
        );
        let inheritance = match known {
            Some(known) if all.values().any(|state| *state == EventState::Inherited) => {
                let is_promoted = known.is_scheduler_on && operation > known.operation;
                if known.source == seen.uuid || is_promoted {
                    known.inheritance
                } else {
                    Inheritance::Report
                }
            }
            Some(_) | None => Inheritance::Enable,
        };
        SourceEvents {
            source: seen.uuid,
            operation,
            is_scheduler_on: events.is_scheduler_on,
            events: all,
            inheritance,
        }
    }

    fn event_state(&self, seen: &Observation, event: &Event) -> EventState {
        let known = match (event.status, &self.view.safeguards().source_events) {
            (EventStatus::Enabled, _) => return EventState::Enabled,
            (EventStatus::Disabled, _) => return EventState::Disabled,
            (EventStatus::Replicated, None) => return EventState::Unknown,
            (EventStatus::Replicated, Some(known)) => known,
        };
        let is_same_source = known.source == seen.uuid;
        match known.events.get(&Fingerprint::of(&event.name)) {
            // It has come from another channel of the source.
            Some(EventState::Enabled) | None if is_same_source => EventState::Disabled,
            Some(EventState::Enabled) => EventState::Inherited,
            Some(state) => *state,
            None => EventState::Unknown,
        }
    }

    /// Returns the events that kingbus enables itself. A server that still replicates may get their changes
    /// from elsewhere.
    pub(crate) fn events_to_enable(&self) -> Vec<&'a Event> {
        let Some((seen, events)) = self.source_with_events() else {
            return Vec::new();
        };
        let may_enable = self.events_record(seen, events).inheritance == Inheritance::Enable
            && events.is_scheduler_on
            && !seen.channels.iter().flatten().any(|one| {
                one.is_running() && self.view.applied.executed.intersects(&one.retrieved)
            });
        let is_due = |event: &&Event| {
            self.event_state(seen, event) == EventState::Inherited
                && (seen.can_set_definer() || event.definer == seen.account)
        };
        events
            .all
            .iter()
            .filter(|_| may_enable)
            .filter(is_due)
            .collect()
    }

    /// Returns a warning about the events that should run on the source, and do not.
    pub(crate) fn disabled_events(&self) -> Option<Check> {
        let (seen, events) = self.source_with_events()?;
        let automatic = if self.source_watch()?.rejected.is_some() {
            0
        } else {
            self.events_to_enable().len()
        };
        let [inherited, unknown] = [EventState::Inherited, EventState::Unknown].map(|state| {
            Vec::from_iter((events.all.iter()).filter(|one| self.event_state(seen, one) == state))
        });
        let (text, due) = if inherited.len() > automatic {
            let text = format!(
                "{} event(s) that were enabled on the former source are disabled. To enable them",
                inherited.len()
            );
            (text, inherited)
        } else if !unknown.is_empty() {
            let text = format!(
                "{} replicated event(s) are disabled, and kingbus does not know which were enabled on \
                 the former source. For those that should run",
                unknown.len()
            );
            (text, unknown)
        } else {
            return None;
        };
        let shown = due.iter().take(SHOWN_MAX);
        let mut statements = Vec::from_iter(
            shown
                .flat_map(|one| one.alter("ENABLE"))
                .map(|text| printable(&text)),
        );
        if !events.is_scheduler_on {
            statements.push("SET GLOBAL event_scheduler = ON".to_owned());
        }
        Some(Check {
            code: CheckCode::Events,
            text: format!("{text}, run: {};", statements.join("; ")),
            forceable: true,
        })
    }

    /// Returns a warning if the source has nearly or really too many events to record.
    pub(crate) fn many_events(&self) -> Option<Check> {
        let count = self.source_with_events()?.1.all.len();
        (count >= EVENTS_MAX / 5 * 4).then(|| Check {
            code: CheckCode::Events,
            text: format!(
                "Has at least {count} scheduled events. With more than {EVENTS_MAX}, kingbus enables none \
                 after a promotion. Drop unused ones, or enable them in an `after` hook."
            ),
            forceable: true,
        })
    }

    /// Returns a warning if an operator would have to enable events after this candidate's promotion.
    pub(crate) fn events_left_to_operator(&self, seen: &Observation) -> Option<Check> {
        let is_needed = match &self.view.safeguards().source_events {
            Some(known) => {
                !seen.can_set_definer()
                    && known.events.values().any(|one| *one == EventState::Enabled)
            }
            None => !seen.disabled_events.is_empty(),
        };
        is_needed.then(|| Check {
            code: CheckCode::Events,
            text: format!(
                "After its promotion, scheduled events stay disabled until you run the statements in the \
                 alert events-disabled. To let kingbus do that, grant its account {}.",
                seen.definer_privilege()
            ),
            forceable: true,
        })
    }
}

/// Whether a list of events needs a record, and is complete.
pub(crate) fn is_recorded(events: &Events) -> bool {
    (1..=EVENTS_MAX).contains(&events.all.len())
}
