//! Tracks and reports the known corrupt ranges of a node's log.

use std::collections::BTreeMap;

use kingbus_api::status::DamageStatus;
use kingbus_base::types::{Index, Span, Tick};
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::Flaw;
use serde::Serialize;

/// Maximum number of tracked corrupt ranges, each up to about 1 MiB. The scrub finds any others
/// again later.
pub(crate) const FLAWS_MAX: usize = 1_024;

/// After this many consecutive attempts in which every member and the archive reported having no
/// copy, readers are told that the data is lost.
const DENIALS_MAX: u32 = 4;

/// A corrupt range and the state of its repair.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Known {
    pub(super) flaw: Flaw,
    pub(super) tries: u32,
    pub(super) denials: u32,
    /// Time of the next repair attempt.
    pub(super) due: Tick,
}

impl From<Flaw> for Known {
    fn from(flaw: Flaw) -> Known {
        Known {
            flaw,
            tries: 0,
            denials: 0,
            due: Tick(0),
        }
    }
}

impl Known {
    fn is_lost(&self) -> bool {
        self.denials >= DENIALS_MAX && self.flaw.bodies.is_some()
    }

    pub(super) fn status(&self) -> DamageStatus {
        let flaw = &self.flaw;
        DamageStatus {
            segment: flaw.place.0.0,
            offset: flaw.place.1,
            what: flaw.what.clone(),
            first: flaw.first.0,
            last: flaw.last.0,
            gtids: flaw.gtids.clone(),
            lost: self.is_lost(),
        }
    }
}

/// All known corrupt ranges.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Flaws {
    /// Keyed by first entry. The ranges do not overlap.
    known: BTreeMap<Index, Known>,
    /// Number of repairs since startup.
    pub(crate) repaired: u64,
    /// The most recently repaired range.
    pub(crate) last_repaired: Option<DamageStatus>,
}

impl Flaws {
    pub(crate) fn count(&self) -> usize {
        self.known.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Known> {
        self.known.values()
    }

    /// Whether the range includes an entry not yet known to be corrupt, and there is space to track
    /// it.
    pub(super) fn is_news(&self, flaw: &Flaw) -> bool {
        let known = self.known.range(..=flaw.last).map(|(_, known)| &known.flaw);
        let next = known.fold(flaw.first, |next, known| match known.first <= next {
            true => next.max(known.last.next()),
            false => next,
        });
        next <= flaw.last && self.count() < FLAWS_MAX
    }

    /// Adds a range, replacing whatever was known about its entries.
    pub(super) fn add(&mut self, known: Known) {
        self.remove(known.flaw.first, known.flaw.last);
        self.insert(known);
    }

    fn insert(&mut self, known: Known) {
        if self.count() < FLAWS_MAX {
            self.known.insert(known.flaw.first, known);
        }
    }

    /// Removes these entries. The remainder of a partly removed range has outdated details, so it
    /// is checked again.
    pub(super) fn remove(&mut self, first: Index, last: Index) {
        let touched = self
            .known
            .extract_if(..=last, |_, known| known.flaw.last >= first);
        for flaw in touched.map(|(_, known)| known.flaw).collect::<Vec<_>>() {
            if flaw.first < first {
                self.insert(
                    Flaw {
                        last: Index(first.0 - 1),
                        ..flaw.clone()
                    }
                    .into(),
                );
            }
            if last < flaw.last {
                self.insert(
                    Flaw {
                        first: last.next(),
                        ..flaw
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

    pub(super) fn over(&self, span: Span) -> Option<&Known> {
        self.iter().find(|known| known.flaw.covers(span))
    }

    /// Returns the error for a reader that needs this body, if no copy of it is left.
    pub(crate) fn refusal(&self, span: Span) -> Option<String> {
        let lost = self.over(span).filter(|known| known.is_lost())?;
        let mut gtids = GtidSet::new();
        let behind = self
            .known
            .range(lost.flaw.first..)
            .filter(|(_, known)| known.is_lost());
        behind.for_each(|(_, known)| gtids.union(&known.flaw.gtids));
        let missing = match gtids.is_empty() {
            true => "The head or the end of a binlog file is missing".to_owned(),
            false => format!("The missing transactions are '{gtids}'"),
        };
        Some(format!(
            "The binlog is damaged, and no copy is left: see `kingbus status`. {missing}"
        ))
    }

    /// Returns the ranges for the status, merging adjacent ones.
    pub(crate) fn status(&self) -> Vec<DamageStatus> {
        let mut all: Vec<DamageStatus> = self.iter().map(Known::status).collect();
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

    fn flaw(first: Index, last: Index) -> Flaw {
        let (place, what, reaches, bodies, gtids) = Default::default();
        Flaw {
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
            let (mut flaws, mut entries) = (Flaws::default(), BTreeSet::new());
            for (first, more, kind) in steps {
                let (flaw, range) = (flaw(Index(first), Index(first + more)), first..=first + more);
                prop_assert_eq!(flaws.is_news(&flaw), !entries.is_superset(&range.clone().collect()));
                if kind == 0 {
                    flaws.remove(flaw.first, flaw.last);
                    entries.retain(|entry| !range.contains(entry));
                } else {
                    flaws.add(flaw.into());
                    entries.extend(range);
                }
                let said = flaws.status();
                prop_assert!(said.iter().flat_map(|one| one.first..=one.last).eq(entries.clone()));
                prop_assert!(said.is_sorted_by(|one, next| one.last + 1 < next.first));
            }
        }
    }
}
