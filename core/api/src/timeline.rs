//! Keeps the cluster's timeline: a bounded history of elections, failovers, alerts and operators' actions.
//!
//! The timeline is not in the Raft log, because it matters most when there is no quorum. Each node records
//! its own events, and pulls those that it is missing from the others:
//!
//! ```text
//! node 1 ──Digest───> node 2     after each event, and periodically
//! node 1 <─Request─── node 2     if the digest shows that node 1 has more
//! node 1 ──Events───> node 2     one batch, which is followed by the next request
//! ```

use std::collections::BTreeMap;

use kingbus_base::text::printable;
use serde::{Deserialize, Serialize};

use crate::alert::Severity;
use crate::input::time;
use crate::string_enum::string_enum;

/// Events kept of each kind, so that a flapping alert does not evict the record of who did what.
pub const EVENTS_PER_KIND_MAX: usize = 1_000;

/// Events kept in all, including those of kinds from a newer version.
pub const EVENTS_MAX: usize = EVENTS_PER_KIND_MAX * (EventKind::ALL.len() + 1);

const TEXT_CHARS_MAX: usize = 600;

/// A failure that repeats within this time is recorded once, so that a retry loop evicts nothing.
const REPEAT_US: u64 = 60_000_000;

/// Maximum number of events in one message.
const BATCH_MAX: usize = 100;

string_enum! {
    /// The subject of an event.
    EventKind {
        /// Elections, and starts and shutdowns of nodes.
        Cluster = "cluster",
        /// The connection to the source.
        Source = "source",
        /// The steps of a failover or switchover.
        Failover = "failover",
        /// The cause, duration, choice and loss of a failover or switchover.
        Summary = "summary",
        /// Purges and repairs.
        Binlog = "binlog",
        /// An alert was raised or has cleared.
        Alert = "alert",
        /// An operator changed something, or tried to.
        Operator = "operator",
    }
}

/// An entry of the timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TimelineEvent {
    /// When it happened, in UTC, by the clock of `node`.
    pub time: String,
    /// ID of the node that recorded it.
    pub node: u64,
    /// Increases with each event of `node`. The two together identify the event.
    pub id: u64,
    /// `cluster`, `source`, `failover`, `summary`, `binlog`, `alert` or `operator`.
    pub kind: EventKind,
    /// `critical`, `warning` or `notice`.
    pub severity: Severity,
    /// What happened.
    pub text: String,
    /// Who requested it, and from where. Null for an automatic action.
    pub actor: Option<String>,
}

/// An event that has not been recorded yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewEvent {
    pub kind: EventKind,
    pub severity: Severity,
    pub text: String,
    pub actor: Option<String>,
    /// How long ago it happened, in microseconds.
    pub age_us: u64,
}

impl NewEvent {
    /// Describes an automatic action that the cluster has just taken.
    pub fn new(kind: EventKind, severity: Severity, text: impl Into<String>) -> NewEvent {
        NewEvent {
            kind,
            severity,
            text: text.into(),
            actor: None,
            age_us: 0,
        }
    }
}

/// For each node, the ID up to which its events have been seen.
pub type Watermarks = BTreeMap<u64, u64>;

/// A message between the timelines of two nodes. It may be lost, repeated or reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimelineMessage {
    /// What the sender has.
    Digest(Watermarks),
    /// Asks for the events after these.
    Request(Watermarks),
    /// The events that directly follow those of a request.
    Events(Vec<TimelineEvent>),
}

/// One node's copy of the timeline.
#[derive(Debug, Default)]
pub struct Timeline {
    /// The newest events of each kind, in the order of [`TimelineEvent::order`].
    by_kind: BTreeMap<&'static str, Vec<TimelineEvent>>,
    /// Includes evicted events, so that they are not requested again.
    seen: Watermarks,
}

impl TimelineEvent {
    fn order(&self) -> (&str, u64, u64) {
        (&self.time, self.node, self.id)
    }
}

impl Timeline {
    /// Records an event of this node at `now_us`, in Unix microseconds. Returns `None` for a repeated
    /// failure.
    pub fn record(&mut self, node: u64, now_us: u64, new: NewEvent) -> Option<TimelineEvent> {
        // Following the clock, IDs do not repeat even if a crash loses the latest events.
        let last = self.seen.get(&node).copied().unwrap_or(0);
        let event = TimelineEvent {
            time: time::format(now_us.saturating_sub(new.age_us)),
            node,
            id: now_us.max(last.saturating_add(1)),
            kind: new.kind,
            severity: new.severity,
            text: one_line(&new.text),
            actor: new.actor.as_deref().map(one_line),
        };
        let of_kind = self.by_kind.get(event.kind.as_str());
        let latest = of_kind.and_then(|events| events.last());
        let is_repeated = latest.is_some_and(|latest| {
            (latest.node, &latest.text, &latest.actor) == (node, &event.text, &event.actor)
                && event.id - latest.id < REPEAT_US
        });
        if is_repeated && event.severity != Severity::Notice {
            return None;
        }
        self.insert(event.clone());
        Some(event)
    }

    /// Adds an event that was recorded earlier or elsewhere, unless it is already there.
    pub fn insert(&mut self, event: TimelineEvent) {
        let seen = self.seen.entry(event.node).or_default();
        *seen = event.id.max(*seen);
        let events = self.by_kind.entry(event.kind.as_str()).or_default();
        if let Err(at) = events.binary_search_by(|other| other.order().cmp(&event.order())) {
            events.insert(at, event);
        }
        if events.len() > EVENTS_PER_KIND_MAX {
            events.remove(0);
        }
    }

    /// Returns the newest `limit` events that `is_wanted` accepts, oldest first.
    pub fn newest(
        &self,
        limit: usize,
        is_wanted: impl Fn(&TimelineEvent) -> bool,
    ) -> Vec<TimelineEvent> {
        let mut events: Vec<_> = self.events().filter(|event| is_wanted(event)).collect();
        events.sort_by_key(|event| event.order());
        let older = events.len().saturating_sub(limit);
        events.into_iter().skip(older).cloned().collect()
    }

    /// Returns the message that tells other nodes what this one has.
    pub fn digest(&self) -> TimelineMessage {
        TimelineMessage::Digest(self.seen.clone())
    }

    /// Handles another node's message. Returns the events that were new, and the reply.
    pub fn receive(
        &mut self,
        message: &TimelineMessage,
    ) -> (Vec<TimelineEvent>, Option<TimelineMessage>) {
        let request = |seen: &Watermarks| TimelineMessage::Request(seen.clone());
        match message {
            TimelineMessage::Digest(theirs) => {
                let mut theirs = theirs.iter();
                let has_more = theirs.any(|(node, id)| self.seen.get(node) < Some(id));
                (Vec::new(), has_more.then(|| request(&self.seen)))
            }
            TimelineMessage::Request(theirs) => {
                let mut missing: Vec<_> = self.events().filter(|one| is_new(one, theirs)).collect();
                missing.sort_by_key(|event| event.id);
                let batch: Vec<_> = missing.into_iter().take(BATCH_MAX).cloned().collect();
                let reply = (!batch.is_empty()).then_some(TimelineMessage::Events(batch));
                (Vec::new(), reply)
            }
            TimelineMessage::Events(events) => {
                let new = events.iter().filter(|event| is_new(event, &self.seen));
                let new: Vec<_> = new.cloned().collect();
                new.iter().for_each(|event| self.insert(event.clone()));
                let reply = (!new.is_empty()).then(|| request(&self.seen));
                (new, reply)
            }
        }
    }

    fn events(&self) -> impl Iterator<Item = &TimelineEvent> {
        self.by_kind.values().flatten()
    }
}

fn is_new(event: &TimelineEvent, seen: &Watermarks) -> bool {
    seen.get(&event.node) < Some(&event.id)
}

fn one_line(text: &str) -> String {
    let text = printable(text.trim_end());
    match text.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => format!("{} ...", &text[..end]),
        None => text.into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(kind: EventKind, text: impl ToString) -> NewEvent {
        NewEvent::new(kind, Severity::Notice, text.to_string())
    }

    fn all(timeline: &Timeline) -> Vec<TimelineEvent> {
        timeline.newest(usize::MAX, |_| true)
    }

    /// Runs the exchange that a digest of `from` starts. Every message arrives twice.
    fn pull(from: &mut Timeline, to: &mut Timeline) {
        let mut message = Some(from.digest());
        let mut sides = [to, from];
        while let Some(sent) = message {
            message = sides[0].receive(&sent).1;
            assert_eq!(sides[0].receive(&sent).0, []);
            sides.swap(0, 1);
        }
    }

    #[test]
    fn events_reach_a_node_that_never_meets_their_origin() {
        let [mut first, mut second, mut third] = <[Timeline; 3]>::default();
        for n in 0..3 * BATCH_MAX as u64 {
            first.record(1, 2 * n, event(EventKind::Cluster, n));
            second.record(2, 2 * n + 1, event(EventKind::Alert, n));
        }
        pull(&mut first, &mut second);
        pull(&mut second, &mut third);
        pull(&mut third, &mut first);
        assert_eq!(all(&third).len(), 6 * BATCH_MAX);
        assert!(all(&first) == all(&third) && all(&second) == all(&third));
        assert!(all(&third).is_sorted_by_key(|event| &event.time));
    }

    #[test]
    fn event_after_the_clock_went_back_is_shared() {
        let [mut first, mut second] = <[Timeline; 2]>::default();
        for now_us in [9_000_000, 1_000_000] {
            first.record(1, now_us, event(EventKind::Cluster, now_us));
            pull(&mut first, &mut second);
        }
        assert_eq!(all(&second).len(), 2);
    }

    #[test]
    fn flood_of_one_kind_evicts_only_that_kind() {
        let mut timeline = Timeline::default();
        timeline.record(1, 0, event(EventKind::Operator, "purged"));
        for n in 1..=2 * EVENTS_PER_KIND_MAX as u64 {
            timeline.record(1, n, event(EventKind::Alert, n));
        }
        let kept = all(&timeline);
        assert_eq!(kept.len(), 1 + EVENTS_PER_KIND_MAX);
        assert_eq!([&*kept[0].text, &*kept[1].text], ["purged", "1001"]);
        assert_eq!(timeline.newest(1, |_| true)[0].text, "2000");
    }

    #[test]
    fn repeated_failure_is_recorded_once_a_minute() {
        let mut timeline = Timeline::default();
        for second in 1..=100 {
            let failure = NewEvent::new(EventKind::Operator, Severity::Warning, "failed");
            timeline.record(1, second * 1_000_000, failure);
        }
        assert_eq!(all(&timeline).len(), 2);
    }

    #[test]
    fn text_is_one_bounded_line() {
        let text = format!("a\nb{}", "é".repeat(5_000));
        let recorded = Timeline::default().record(1, 0, event(EventKind::Source, text));
        let recorded = recorded.expect("the first of its kind");
        assert!(recorded.text.starts_with(r"a\nb") && recorded.text.ends_with(" ..."));
        assert_eq!(recorded.text.chars().count(), TEXT_CHARS_MAX + 4);
    }
}
