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

#[test]
fn sets_keep_their_value_and_share_the_former_sources() {
    let set = |sources: u32, last: u32| -> GtidSet {
        let former = (0..sources).map(|n| format!("{n:08x}-1111-1111-1111-111111111111:1-9,"));
        let text =
            String::from_iter(former) + &format!("ffffffff-1111-1111-1111-111111111111:1-{last}");
        text.parse().expect("a set")
    };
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
