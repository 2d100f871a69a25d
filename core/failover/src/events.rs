//! Decides which scheduled events a new source has to run.

use std::collections::BTreeSet;

use kingbus_api::failover::{Check, CheckCode};
use kingbus_log::state::source_events::{Inheritance, SourceEvents};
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
        let names =
            |status| BTreeSet::from_iter(events.with_status(status).map(|one| one.name.clone()));
        let operation = self.view.intents.last_id;
        let mut inherited = names(EventStatus::Replicated);
        let inheritance = match &self.view.safeguards().source_events {
            None => Inheritance::Unknown,
            Some(known) if known.source == seen.uuid => {
                inherited.retain(|name| known.inherited.contains(name));
                known.inheritance
            }
            Some(known) => {
                inherited
                    .retain(|name| known.inherited.contains(name) || known.enabled.contains(name));
                if known.is_scheduler_on && operation > known.operation {
                    known.inheritance
                } else {
                    known.inheritance.max(Inheritance::Report)
                }
            }
        };
        SourceEvents {
            source: seen.uuid,
            operation,
            is_scheduler_on: events.is_scheduler_on,
            enabled: names(EventStatus::Enabled),
            inheritance: if inherited.is_empty() {
                Inheritance::Enable
            } else {
                inheritance
            },
            inherited,
        }
    }

    /// Returns the events that kingbus enables itself. A server that still replicates may get their changes
    /// from elsewhere.
    pub(crate) fn events_to_enable(&self) -> Vec<&'a Event> {
        let Some((seen, events)) = self.source_with_events() else {
            return Vec::new();
        };
        let record = self.events_record(seen, events);
        let may_enable = record.inheritance == Inheritance::Enable
            && events.is_scheduler_on
            && !seen.channels.iter().flatten().any(|one| {
                one.is_running() && self.view.applied.executed.intersects(&one.retrieved)
            });
        let is_due = |event: &&Event| {
            record.inherited.contains(&event.name)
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
        let record = self.events_record(seen, events);
        let is_rejected = self.source_watch()?.rejected.is_some();
        let automatic = if is_rejected {
            0
        } else {
            self.events_to_enable().len()
        };
        if record.inherited.len() == automatic {
            return None;
        }
        let due = events
            .all
            .iter()
            .filter(|one| record.inherited.contains(&one.name));
        let mut statements = Vec::from_iter(
            due.take(SHOWN_MAX)
                .map(|one| printable(&one.alter("ENABLE"))),
        );
        if !events.is_scheduler_on {
            statements.push("SET GLOBAL event_scheduler = ON".to_owned());
        }
        let count = record.inherited.len();
        let text = match record.inheritance {
            Inheritance::Enable | Inheritance::Report => {
                format!(
                    "{count} event(s) that were enabled on the former source are disabled. To enable them"
                )
            }
            Inheritance::Unknown => format!(
                "{count} replicated event(s) are disabled, and kingbus does not know which were enabled on \
                 the former source. For those that should run"
            ),
        };
        Some(Check {
            code: CheckCode::Events,
            text: format!("{text}, run: {};", statements.join("; ")),
            forceable: true,
        })
    }

    /// Returns a warning if an operator would have to enable events after this candidate's promotion.
    pub(crate) fn events_left_to_operator(&self, seen: &Observation) -> Option<Check> {
        let is_needed = match &self.view.safeguards().source_events {
            Some(known) => !known.enabled.is_empty() && !seen.can_set_definer(),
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
