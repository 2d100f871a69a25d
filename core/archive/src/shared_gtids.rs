//! Keeps the GTID sets of consecutive files in little memory. After years of failovers such a set has
//! hundreds of server UUIDs, and differs from the next in one interval.

use std::fmt;
use std::sync::Arc;

use kingbus_binlog::gtid::GtidSet;
use serde::{Deserialize, Serialize};

/// With more intervals of its own, a set starts a new common part.
const OWN_INTERVALS_MAX: usize = 2;

/// A GTID set in two disjoint parts. It is serialized as one.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(from = "GtidSet", into = "GtidSet")]
pub struct SharedGtids {
    common: Arc<GtidSet>,
    own: GtidSet,
}

impl SharedGtids {
    pub fn to_set(&self) -> GtidSet {
        let mut all = GtidSet::clone(&self.common);
        all.union(&self.own);
        all
    }

    pub fn count(&self) -> u64 {
        self.common.count().saturating_add(self.own.count())
    }

    pub fn contains_set(&self, other: &GtidSet) -> bool {
        self.common.contains_set(&other.minus(&self.own))
    }

    pub fn is_empty(&self) -> bool {
        self.common.is_empty() && self.own.is_empty()
    }

    /// Returns what it has in addition to an earlier set, if that is a part of it and cheap to tell.
    pub fn added_since(&self, earlier: &SharedGtids) -> Option<GtidSet> {
        (Arc::ptr_eq(&self.common, &earlier.common) && self.own.contains_set(&earlier.own))
            .then(|| self.own.minus(&earlier.own))
    }

    /// Returns the union with a few more GTIDs, which shares most of its memory with this set.
    pub fn with(&self, added: &GtidSet) -> SharedGtids {
        let mut new = self.clone();
        new.own.union(&added.minus(&self.common));
        if new.own.intervals() > OWN_INTERVALS_MAX {
            new.common = Arc::new(new.to_set());
            new.own = GtidSet::new();
        }
        new
    }

    /// Uses `common` if it has most of this set, and otherwise replaces it for the next one.
    pub fn share(&mut self, common: &mut Arc<GtidSet>) {
        let all = self.to_set();
        let own = all.minus(common);
        if all.contains_set(common) && own.intervals() <= OWN_INTERVALS_MAX {
            // A clone has no spare capacity.
            self.own = own.clone();
        } else {
            self.own = GtidSet::new();
            *common = Arc::new(all);
        }
        self.common = common.clone();
    }
}

impl From<GtidSet> for SharedGtids {
    fn from(own: GtidSet) -> SharedGtids {
        SharedGtids {
            common: Arc::default(),
            own,
        }
    }
}

impl From<SharedGtids> for GtidSet {
    fn from(shared: SharedGtids) -> GtidSet {
        shared.to_set()
    }
}

impl PartialEq for SharedGtids {
    fn eq(&self, other: &SharedGtids) -> bool {
        self.to_set() == other.to_set()
    }
}

impl Eq for SharedGtids {}

impl fmt::Debug for SharedGtids {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.to_set(), f)
    }
}

#[cfg(test)]
fn set(sources: u32, last: u32) -> GtidSet {
    let former = (0..sources).map(|n| format!("{n:08x}-1111-1111-1111-111111111111:1-9,"));
    let text =
        String::from_iter(former) + &format!("ffffffff-1111-1111-1111-111111111111:1-{last}");
    text.parse().expect("a set")
}

#[test]
fn sets_are_rebuilt_from_what_each_adds() {
    let mut common = Arc::default();
    let mut sent = SharedGtids::default();
    let mut received = SharedGtids::default();
    for (sources, last, intervals) in [
        (100, 5, 101),
        (100, 7, 1),
        (101, 7, 1),
        (101, 7, 0),
        (50, 9, 51),
    ] {
        let mut next = SharedGtids::from(set(sources, last));
        next.share(&mut common);
        let added = next.added_since(&sent);
        if added.is_none() {
            received = SharedGtids::default();
        }
        let message = added.unwrap_or_else(|| next.to_set());
        received = received.with(&message);
        assert_eq!(
            (message.intervals(), received.to_set()),
            (intervals, set(sources, last))
        );
        assert!(received.own.intervals() <= OWN_INTERVALS_MAX);
        sent = next;
    }
}

#[test]
fn sets_keep_their_value_and_share_the_former_sources() {
    let mut common = Arc::default();
    for (sources, last, sharers) in [(100, 5, 2), (100, 7, 3), (101, 7, 4), (50, 7, 2)] {
        let mut shared = SharedGtids::from(set(sources, last));
        shared.share(&mut common);
        assert_eq!(shared.to_set(), set(sources, last));
        assert_eq!(shared.count(), set(sources, last).count());
        assert!(shared.contains_set(&set(sources, last)) && !shared.contains_set(&set(1, 8)));
        assert_eq!(Arc::strong_count(&common), sharers);
        std::mem::forget(shared);
    }
}
