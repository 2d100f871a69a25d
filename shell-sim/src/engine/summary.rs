//! Summarizes the event log: significant events get a line each, and routine ones are counted.

use std::fmt;

use crate::engine::trace::{Note, line};

/// Turns trace events into summary lines.
#[derive(Debug, Default)]
pub(crate) struct Summarizer {
    meanwhile: RoutineCounts,
}

/// A line of the summary.
#[derive(Clone, Debug)]
pub(crate) enum SummaryLine {
    /// A significant event and its time.
    Event(u64, Note),
    /// The routine activity between two significant events.
    RoutineCounts(RoutineCounts),
}

/// Counts of routine events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RoutineCounts {
    committed: u64,
    /// All before this transaction were acknowledged, if any were.
    acknowledged: Option<u64>,
    chunks: u64,
    applied: u64,
    received: u64,
    messages: u64,
    lost: u64,
    writes: u64,
}

impl Summarizer {
    /// Processes a trace event. Returns the summary lines that it produces.
    pub(crate) fn tell(
        &mut self,
        at_us: u64,
        note: &Note,
    ) -> Option<(Option<RoutineCounts>, SummaryLine)> {
        if self.meanwhile.counts(note) {
            return None;
        }
        let meanwhile = std::mem::take(&mut self.meanwhile);
        let some = (meanwhile != RoutineCounts::default()).then_some(meanwhile);
        Some((some, SummaryLine::Event(at_us, note.clone())))
    }

    /// Returns the routine activity since the last line.
    pub(crate) fn rest(&self) -> Option<RoutineCounts> {
        (self.meanwhile != RoutineCounts::default()).then(|| self.meanwhile.clone())
    }
}

impl RoutineCounts {
    /// Counts a routine event. Returns false if the event needs its own line.
    fn counts(&mut self, note: &Note) -> bool {
        match note {
            Note::Sent { lost, .. } => {
                self.messages += 1;
                self.lost += u64::from(*lost);
            }
            Note::Wrote { .. } => self.writes += 1,
            Note::Applied { void: false, .. } => self.applied += 1,
            Note::Committed { .. } => self.committed += 1,
            Note::Acknowledged { before } => self.acknowledged = Some(*before),
            Note::Chunk { .. } => self.chunks += 1,
            Note::ReplicaGot { .. } => self.received += 1,
            Note::Arrived { .. }
            | Note::Synced { .. }
            | Note::Deleted { .. }
            | Note::ReplicaSent { .. }
            | Note::Status { .. } => {}
            Note::InStream(_, note) => return self.counts(note),
            _ => return false,
        }
        true
    }
}

impl fmt::Display for SummaryLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SummaryLine::Event(at_us, note) => f.write_str(&line(*at_us, note)),
            SummaryLine::RoutineCounts(meanwhile) => write!(f, "{meanwhile}"),
        }
    }
}

impl fmt::Display for RoutineCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        let counts = [
            (self.committed, "transactions"),
            (self.chunks, "chunks"),
            (self.messages, "messages"),
            (self.lost, "lost"),
            (self.writes, "writes"),
            (self.applied, "entries applied"),
            (self.received, "transactions received by replicas"),
        ];
        for (count, what) in counts.into_iter().filter(|(count, _)| *count > 0) {
            parts.push(format!("{count} {what}"));
        }
        if let Some(before) = self.acknowledged {
            parts.push(format!("acknowledged before {before}"));
        }
        write!(f, "            ... {}", parts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routine_events_are_counted() {
        let mut summarizer = Summarizer::default();
        for transaction in 0..3 {
            let note = Note::Committed {
                transaction,
                len: 9,
            };
            assert!(summarizer.tell(5, &note).is_none());
        }
        let (meanwhile, told) = summarizer.tell(7_001, &Note::Healed).expect("a line");
        let meanwhile = meanwhile.expect("something went on").to_string();
        assert_eq!(meanwhile.trim(), "... 3 transactions");
        assert_eq!(told.to_string().trim(), "7.001 all faults are over");
        assert!(summarizer.rest().is_none());
    }
}
