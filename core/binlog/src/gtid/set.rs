//! Implements GTID sets and their set operations.

use std::collections::BTreeMap;

use super::intervals::{Interval, Intervals};
use super::{GNO_MAX, Gtid, Tsid, Uuid};

/// A set of GTIDs: for each UUID and tag, intervals of numbers.
#[derive(Clone, Default, PartialEq, Eq)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(inline, with = "String", extend("format" = "gtid-set")))]
pub struct GtidSet {
    /// Sorted by TSID, and no value is empty. Nodes keep a set for each binlog file, and a tree of one entry
    /// would take ten times the memory.
    axes: Vec<(Tsid, Intervals)>,
}

impl GtidSet {
    /// The empty set.
    #[inline]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a set with one GTID.
    pub fn of(gtid: Gtid) -> Self {
        let mut set = Self::new();
        set.add(gtid);
        set
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.axes.is_empty()
    }

    /// Returns the number of GTIDs, saturating at `u64::MAX`.
    pub fn count(&self) -> u64 {
        let counts = self.axes.iter().map(|(_, i)| i.count());
        counts.fold(0, u64::saturating_add)
    }

    /// Returns the number of GTIDs that are not in `subset`. Unlike a difference of two
    /// [`count`](Self::count)s, it is exact even if both of those saturate.
    pub fn count_without(&self, subset: &GtidSet) -> u128 {
        let count = |set: &GtidSet| -> u128 {
            let counts = set.axes.iter().map(|(_, i)| u128::from(i.count()));
            counts.sum()
        };
        count(self) - count(subset)
    }

    /// Estimates the memory that the set takes.
    pub fn memory_bytes(&self) -> usize {
        // A vector may be half empty, and a list has space for at least four intervals.
        const TSID_BYTES: usize = 2 * size_of::<(Tsid, Intervals)>() + 4 * size_of::<Interval>();
        self.axes.len() * TSID_BYTES + self.intervals() * size_of::<Interval>()
    }

    /// Returns the number of intervals, which determines the size in memory and on the wire.
    pub fn intervals(&self) -> usize {
        self.axes.iter().map(|(_, i)| i.as_slice().len()).sum()
    }

    /// Returns the TSIDs in the set, sorted.
    pub fn tsids(&self) -> impl Iterator<Item = Tsid> + '_ {
        self.axes.iter().map(|(tsid, _)| *tsid)
    }

    /// Returns the intervals, sorted, as TSID, first number and last number.
    pub fn ranges(&self) -> impl Iterator<Item = (Tsid, u64, u64)> + '_ {
        self.axes.iter().flat_map(|(tsid, intervals)| {
            let list = intervals.as_slice().iter();
            list.map(move |i| (*tsid, i.first, i.last))
        })
    }

    /// Returns the interval if the set has exactly one.
    pub fn as_range(&self) -> Option<(Tsid, u64, u64)> {
        let (tsid, intervals) = self.axes.first()?;
        match intervals.as_slice() {
            [only] if self.axes.len() == 1 => Some((*tsid, only.first, only.last)),
            _ => None,
        }
    }

    /// Returns the subset that originated on one server.
    pub fn of_uuid(&self, uuid: Uuid) -> GtidSet {
        self.filtered(|tsid| tsid.uuid.server() == uuid.server())
    }

    /// Returns the highest number of this GTID's TSID that is in the set and not after it.
    pub(super) fn last_up_to(&self, gtid: Gtid) -> Option<u64> {
        let intervals = self.axis(&gtid.tsid)?.as_slice();
        let begun = intervals.partition_point(|interval| interval.first <= gtid.gno);
        Some(intervals[..begun].last()?.last.min(gtid.gno))
    }

    pub(super) fn filtered(&self, keeps: impl Fn(&Tsid) -> bool) -> GtidSet {
        let axes = self.axes.iter().filter(|(tsid, _)| keeps(tsid));
        GtidSet {
            axes: axes.map(|(tsid, all)| (*tsid, all.clone())).collect(),
        }
    }

    pub fn contains(&self, gtid: &Gtid) -> bool {
        let intervals = self.axis(&gtid.tsid);
        intervals.is_some_and(|i| i.contains(gtid.gno))
    }

    /// Whether `other` is a subset.
    pub fn contains_set(&self, other: &GtidSet) -> bool {
        other.axes.iter().all(|(tsid, theirs)| {
            let ours = self.axis(tsid);
            ours.is_some_and(|i| i.contains_all(theirs))
        })
    }

    /// Whether any GTID is in both.
    pub fn intersects(&self, other: &GtidSet) -> bool {
        other.axes.iter().any(|(tsid, theirs)| {
            let ours = self.axis(tsid);
            ours.is_some_and(|i| i.intersects(theirs))
        })
    }

    /// Adds a GTID and returns whether it is new.
    pub fn add(&mut self, gtid: Gtid) -> bool {
        let Gtid { tsid, gno } = gtid;
        assert!(
            (1..=GNO_MAX).contains(&gno),
            "transaction number out of range"
        );
        let intervals = self.axis_mut(tsid);
        if intervals.contains(gno) {
            return false;
        }
        intervals.add(gno, gno);
        true
    }

    /// Adds `first..=last`; nothing when `last < first`.
    pub fn add_range(&mut self, tsid: Tsid, first: u64, last: u64) {
        if last < first {
            return;
        }
        assert!(
            1 <= first && last <= GNO_MAX,
            "transaction numbers out of range"
        );
        self.axis_mut(tsid).add(first, last);
    }

    /// Adds all of `other`.
    pub fn union(&mut self, other: &GtidSet) {
        let mut added = Vec::new();
        for (tsid, theirs) in &other.axes {
            match self.search(tsid) {
                Ok(at) => self.axes[at].1.union(theirs),
                Err(_) => added.push((*tsid, theirs.clone())),
            }
        }
        if !added.is_empty() {
            self.axes.append(&mut added);
            self.axes.sort_by_key(|(tsid, _)| *tsid);
        }
    }

    /// Removes all GTIDs that are in `other`.
    pub fn subtract(&mut self, other: &GtidSet) {
        let mut has_empty = false;
        for (tsid, theirs) in &other.axes {
            if let Ok(at) = self.search(tsid) {
                let ours = &mut self.axes[at].1;
                *ours = ours.minus(theirs);
                has_empty |= ours.is_empty();
            }
        }
        if has_empty {
            self.axes.retain(|(_, ours)| !ours.is_empty());
        }
    }

    /// Returns the GTIDs that are not in `other`.
    pub fn minus(&self, other: &GtidSet) -> GtidSet {
        let axes = self.axes.iter().map(|(tsid, ours)| {
            let left = match other.axis(tsid) {
                Some(theirs) => ours.minus(theirs),
                None => ours.clone(),
            };
            (*tsid, left)
        });
        GtidSet::from_non_empty(axes)
    }

    /// Returns the GTIDs that are in both sets.
    pub fn intersection(&self, other: &GtidSet) -> GtidSet {
        let both = self.axes.iter().filter_map(|(tsid, ours)| {
            let theirs = other.axis(tsid)?;
            Some((*tsid, ours.intersection(theirs)))
        });
        GtidSet::from_non_empty(both)
    }

    fn search(&self, tsid: &Tsid) -> Result<usize, usize> {
        self.axes.binary_search_by(|(own, _)| own.cmp(tsid))
    }

    fn axis(&self, tsid: &Tsid) -> Option<&Intervals> {
        Some(&self.axes[self.search(tsid).ok()?].1)
    }

    /// The caller must not leave it empty.
    fn axis_mut(&mut self, tsid: Tsid) -> &mut Intervals {
        let at = self.search(&tsid).unwrap_or_else(|at| {
            self.axes.insert(at, (tsid, Intervals::default()));
            at
        });
        &mut self.axes[at].1
    }

    /// `axes` must be sorted.
    fn from_non_empty(axes: impl Iterator<Item = (Tsid, Intervals)>) -> GtidSet {
        GtidSet {
            axes: axes.filter(|(_, i)| !i.is_empty()).collect(),
        }
    }

    /// Iterates over the TSIDs and their intervals.
    pub(super) fn axes(&self) -> impl ExactSizeIterator<Item = (&Tsid, &[Interval])> {
        self.axes.iter().map(|(tsid, i)| (tsid, i.as_slice()))
    }
}

/// Collects intervals in input order and sorts them once, so that untrusted input cannot cause
/// quadratic work by its order.
#[derive(Default)]
pub(super) struct SetBuilder {
    axes: BTreeMap<Tsid, Vec<Interval>>,
}

impl SetBuilder {
    pub(super) fn push(&mut self, tsid: Tsid, interval: Interval) {
        self.axes.entry(tsid).or_default().push(interval);
    }

    pub(super) fn finish(self) -> GtidSet {
        let axes = self.axes.into_iter();
        GtidSet::from_non_empty(axes.map(|(tsid, list)| (tsid, Intervals::from_unsorted(list))))
    }
}

impl Extend<Gtid> for GtidSet {
    fn extend<T: IntoIterator<Item = Gtid>>(&mut self, gtids: T) {
        for gtid in gtids {
            self.add(gtid);
        }
    }
}

impl FromIterator<Gtid> for GtidSet {
    fn from_iter<T: IntoIterator<Item = Gtid>>(gtids: T) -> Self {
        let mut set = GtidSet::new();
        set.extend(gtids);
        set
    }
}
