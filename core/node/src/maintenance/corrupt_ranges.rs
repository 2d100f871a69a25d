//! Tracks and reports the known corrupt ranges of a node's log.

use std::collections::BTreeMap;

use kingbus_api::status::CorruptionStatus;
use kingbus_base::types::{Index, Span, Tick};
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::CorruptRange;
use serde::Serialize;

/// Maximum number of tracked corrupt ranges, each up to about 1 MiB. The scrub finds any others
/// again later.
pub(crate) const CORRUPT_RANGES_MAX: usize = 1_024;

/// After this many consecutive attempts in which every member and the archive reported having no
/// copy, readers are told that the data is lost.
const DENIALS_MAX: u32 = 4;

/// A corrupt range and the state of its repair.
#[derive(Clone, Debug, Serialize)]
pub(super) struct TrackedRange {
    pub(super) corrupt_range: CorruptRange,
    pub(super) tries: u32,
    pub(super) denials: u32,
    /// Time of the next repair attempt.
    pub(super) due: Tick,
}

impl From<CorruptRange> for TrackedRange {
    fn from(corrupt_range: CorruptRange) -> TrackedRange {
        TrackedRange {
            corrupt_range,
            tries: 0,
            denials: 0,
            due: Tick(0),
        }
    }
}

impl TrackedRange {
    fn is_lost(&self) -> bool {
        self.denials >= DENIALS_MAX && self.corrupt_range.bodies.is_some()
    }

    pub(super) fn status(&self) -> CorruptionStatus {
        let corrupt_range = &self.corrupt_range;
        CorruptionStatus {
            segment: corrupt_range.place.0.0,
            offset: corrupt_range.place.1,
            what: corrupt_range.what.clone(),
            first: corrupt_range.first.0,
            last: corrupt_range.last.0,
            gtids: corrupt_range.gtids.clone(),
            lost: self.is_lost(),
        }
    }
}

/// All known corrupt ranges.
#[derive(Debug, Default, Serialize)]
pub(crate) struct CorruptRanges {
    /// Keyed by first entry. The ranges do not overlap.
    known: BTreeMap<Index, TrackedRange>,
    /// Number of repairs since startup.
    pub(crate) repaired: u64,
    /// The most recently repaired range.
    pub(crate) last_repaired: Option<CorruptionStatus>,
}

impl CorruptRanges {
    pub(crate) fn count(&self) -> usize {
        self.known.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &TrackedRange> {
        self.known.values()
    }

    /// Whether the range includes an entry not yet known to be corrupt, and there is space to track
    /// it.
    pub(super) fn is_new(&self, corrupt_range: &CorruptRange) -> bool {
        let known = self
            .known
            .range(..=corrupt_range.last)
            .map(|(_, known)| &known.corrupt_range);
        let next = known.fold(corrupt_range.first, |next, known| {
            match known.first <= next {
                true => next.max(known.last.next()),
                false => next,
            }
        });
        next <= corrupt_range.last && self.count() < CORRUPT_RANGES_MAX
    }

    /// Adds a range, replacing whatever was known about its entries.
    pub(super) fn add(&mut self, known: TrackedRange) {
        self.remove(known.corrupt_range.first, known.corrupt_range.last);
        self.insert(known);
    }

    fn insert(&mut self, known: TrackedRange) {
        if self.count() < CORRUPT_RANGES_MAX {
            self.known.insert(known.corrupt_range.first, known);
        }
    }

    /// Removes these entries. The remainder of a partly removed range has outdated details, so it
    /// is checked again.
    pub(super) fn remove(&mut self, first: Index, last: Index) {
        let touched = self
            .known
            .extract_if(..=last, |_, known| known.corrupt_range.last >= first);
        for corrupt_range in touched
            .map(|(_, known)| known.corrupt_range)
            .collect::<Vec<_>>()
        {
            if corrupt_range.first < first {
                self.insert(
                    CorruptRange {
                        last: Index(first.0 - 1),
                        ..corrupt_range.clone()
                    }
                    .into(),
                );
            }
            if last < corrupt_range.last {
                self.insert(
                    CorruptRange {
                        first: last.next(),
                        ..corrupt_range
                    }
                    .into(),
                );
            }
        }
    }

    /// Removes everything before `first`, the new start of the log.
    pub(super) fn purge(&mut self, first: Index) {
        if !self.known.is_empty() {
            self.remove(Index(0), Index(first.0 - 1));
        }
    }

    pub(super) fn over(&self, span: Span) -> Option<&TrackedRange> {
        self.iter().find(|known| known.corrupt_range.covers(span))
    }

    /// Returns the error for a reader that needs this body, if no copy of it is left.
    pub(crate) fn refusal(&self, span: Span) -> Option<String> {
        let lost = self.over(span).filter(|known| known.is_lost())?;
        let mut gtids = GtidSet::new();
        let after = self
            .known
            .range(lost.corrupt_range.first..)
            .filter(|(_, known)| known.is_lost());
        after.for_each(|(_, known)| gtids.union(&known.corrupt_range.gtids));
        let missing = match gtids.is_empty() {
            true => "The header or the end of a binlog file is missing".to_owned(),
            false => format!("The missing transactions are '{gtids}'"),
        };
        Some(format!(
            "The binlog is corrupt and no intact copy exists; see `kingbus status`. {missing}"
        ))
    }

    /// Returns the ranges for the status, merging adjacent ones.
    pub(crate) fn status(&self) -> Vec<CorruptionStatus> {
        let mut all: Vec<CorruptionStatus> = self.iter().map(TrackedRange::status).collect();
        all.dedup_by(|next, before| {
            let follows = before.last + 1 == next.first && before.lost == next.lost;
            if follows {
                before.last = next.last;
                before.gtids.union(&next.gtids);
            }
            follows
        });
        all
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn corrupt_range(first: Index, last: Index) -> CorruptRange {
        let (place, what, reaches, bodies, gtids) = Default::default();
        CorruptRange {
            first,
            last,
            place,
            what,
            reaches,
            bodies,
            gtids,
        }
    }

    proptest! {
        #[test]
        fn they_are_a_set_of_entries(steps in prop::collection::vec((1..30u64, 0..9u64, 0..3), 0..12)) {
            let (mut ranges, mut entries) = (CorruptRanges::default(), BTreeSet::new());
            for (first, more, kind) in steps {
                let range = first..=first + more;
                let corrupt_range = corrupt_range(Index(first), Index(first + more));
                let is_new = !entries.is_superset(&range.clone().collect());
                prop_assert_eq!(ranges.is_new(&corrupt_range), is_new);
                if kind == 0 {
                    ranges.remove(corrupt_range.first, corrupt_range.last);
                    entries.retain(|entry| !range.contains(entry));
                } else {
                    ranges.add(corrupt_range.into());
                    entries.extend(range);
                }
                let said = ranges.status();
                prop_assert!(said.iter().flat_map(|one| one.first..=one.last).eq(entries.clone()));
                prop_assert!(said.is_sorted_by(|one, next| one.last + 1 < next.first));
            }
        }
    }
}
