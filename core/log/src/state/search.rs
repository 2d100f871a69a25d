//! Finds the last checkpoint up to which a replica has everything. The search runs on the disk's
//! side in one request, since a request per step would cost a round trip between threads each time.

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::Index;
use kingbus_binlog::gtid::GtidSet;

use super::index::Checkpoint;

/// Returns the last checkpoint in `from..to` whose executed set is a subset of `has`. Executed sets
/// only grow along the log, so all earlier checkpoints are subsets too, and a binary search takes a
/// logarithmic number of steps.
///
/// `at_or_before` returns the last checkpoint at or before an entry, whether or not it matches.
pub fn last_within<E>(
    has: &GtidSet,
    from: Index,
    to: Index,
    mut at_or_before: impl FnMut(Index) -> Result<Option<Box<Checkpoint>>, E>,
) -> Result<Option<Box<Checkpoint>>, E> {
    let (mut low, mut high) = (from.0, to.0);
    let mut best = None;
    while low < high {
        let middle = low.midpoint(high);
        let found = at_or_before(Index(middle))?;
        match found.filter(|found| found.applied.index.0 >= low) {
            None => low = middle + 1,
            Some(found) if has.contains_set(&found.applied.executed) => {
                low = middle + 1;
                best = Some(found);
            }
            Some(found) => {
                high = found.applied.index.0;
                if injected(Bug::SearchOneCheckpointTooFar) {
                    best = Some(found);
                }
            }
        }
    }
    Ok(best)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::convert::Infallible;

    use proptest::prelude::*;

    use super::*;
    use crate::state::applied::Applied;
    use kingbus_base::types::SegmentId;
    use kingbus_binlog::gtid::{Gtid, Tsid, Uuid};

    type Checkpoints = BTreeMap<Index, Box<Checkpoint>>;

    fn gtid((source, gno): (u8, u64)) -> Gtid {
        let tsid = Tsid::untagged(Uuid([source; 16]));
        Gtid { tsid, gno }
    }

    fn set(gtids: &[(u8, u64)]) -> GtidSet {
        let mut set = GtidSet::new();
        gtids.iter().for_each(|named| {
            set.add(gtid(*named));
        });
        set
    }

    /// Builds the checkpoints of a log, given each entry's GTIDs and whether a checkpoint follows
    /// it.
    fn checkpoints(log: &[(Vec<(u8, u64)>, bool)]) -> Checkpoints {
        let mut executed = GtidSet::new();
        let mut checkpoints = Checkpoints::new();
        for (index, (gtids, checkpoint)) in (1..).map(Index).zip(log) {
            executed.union(&set(gtids));
            if *checkpoint {
                let applied = Applied {
                    index,
                    executed: executed.clone(),
                    ..Applied::default()
                };
                let checkpoint = Checkpoint {
                    applied,
                    segment: SegmentId(1),
                    offset: 0,
                    terms: Vec::new(),
                };
                checkpoints.insert(index, Box::new(checkpoint));
            }
        }
        checkpoints
    }

    /// Returns the result of the search and the number of steps it took.
    fn searched(
        checkpoints: &Checkpoints,
        has: &GtidSet,
        from: Index,
        to: Index,
    ) -> (Option<Index>, u32) {
        let mut steps = 0;
        let found = last_within(has, from, to, |at| {
            steps += 1;
            let found = checkpoints.range(..=at).next_back();
            Ok::<_, Infallible>(found.map(|(_, found)| found.clone()))
        });
        let Ok(found) = found;
        (found.map(|found| found.applied.index), steps)
    }

    fn walked(checkpoints: &Checkpoints, has: &GtidSet, from: Index, to: Index) -> Option<Index> {
        let inside = checkpoints.range(from..to.max(from));
        let has = inside.filter(|(_, found)| has.contains_set(&found.applied.executed));
        has.map(|(index, _)| *index).next_back()
    }

    /// Generates a log in which each entry has some transactions from three sources, in any order,
    /// and may have a checkpoint.
    fn log() -> impl Strategy<Value = Vec<(Vec<(u8, u64)>, bool)>> {
        let gtids = prop::collection::vec((1u8..4, 1u64..60), 0..4);
        prop::collection::vec((gtids, any::<bool>()), 0..80)
    }

    proptest! {
        #[test]
        fn search_ends_where_a_walk_over_all_checkpoints_does(
            log in log(),
            upto in 0usize..90,
            holes in prop::collection::vec((1u8..4, 1u64..60), 0..3),
            foreign in prop::collection::vec((7u8..9, 1u64..9), 0..3),
            (from, to) in (0u64..90, 0u64..90),
        ) {
            let checkpoints = checkpoints(&log);
            // The replica has a prefix of the log with a few gaps, plus transactions of its own.
            let brought = log.iter().take(upto).flat_map(|(gtids, _)| gtids.clone());
            let kept: Vec<(u8, u64)> = brought.filter(|gtid| !holes.contains(gtid)).collect();
            let mut has = set(&kept);
            has.union(&set(&foreign));
            let (from, to) = (Index(from), Index(to));
            let (found, steps) = searched(&checkpoints, &has, from, to);
            prop_assert_eq!(found, walked(&checkpoints, &has, from, to));
            prop_assert!(steps <= u64::BITS - to.0.saturating_sub(from.0).leading_zeros());
        }

        #[test]
        fn what_was_sent_counts_like_what_the_replica_has(
            log in log(),
            holes in prop::collection::vec((1u8..4, 1u64..60), 0..6),
            place in 0usize..80,
        ) {
            let checkpoints = checkpoints(&log);
            let all = |entries: &[(Vec<(u8, u64)>, bool)]| -> GtidSet {
                let gtids: Vec<_> = entries.iter().flat_map(|(gtids, _)| gtids.clone()).collect();
                set(&gtids)
            };
            let place = place.min(log.len());
            let replica = all(&log).minus(&set(&holes));
            let before = all(&log[..place]);
            let mut has = replica.clone();
            has.union(&before);
            let (from, to) = (Index(place as u64 + 1), Index(log.len() as u64 + 1));
            let (found, _) = searched(&checkpoints, &has, from, to);
            // The result is the last checkpoint after the position that adds only GTIDs that the
            // replica already had.
            let ahead = checkpoints.range(from..to);
            let mut only_had = ahead.filter(|(_, checkpoint)| {
                let comes = checkpoint.applied.executed.minus(&before);
                replica.contains_set(&comes)
            });
            prop_assert_eq!(found, only_had.next_back().map(|(index, _)| *index));
        }
    }
}
