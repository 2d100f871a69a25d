//! Tests the processing of plain files without a node: surveys, excerpts and rebuilt chunks.

use kingbus_archive::{Bound, ChunkRebuilder, Excerpt, FileScanner};
use kingbus_base::types::Coordinate;
use proptest::prelude::*;
use proptest::sample::Index as Pick;

use super::archived::{Both, block, gtids};
use super::found::{COMMITTED_US, transactions};
use super::{Shape, shape};

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn excerpt_has_the_transactions_between_its_bounds(
        (after, until) in (0u64..5, 5u64..8),
        by_places in any::<[bool; 2]>(),
        block in block(),
    ) {
        let both = Both::of(&[Shape::Small(7)]);
        let (file, places) = (&both.manifests[0], transactions(&both.files));
        let bound = |count: u64, by_place: bool| match places[count as usize].clone() {
            (file, position, _) if by_place || count == 0 => Bound::Place(Coordinate { file, position }),
            _ => Bound::Gtids(gtids(1, count)),
        };
        let (from, to) = (bound(after, by_places[0]), bound(until, by_places[1]));
        prop_assert_eq!(to.divides(&file.name, &file.gtids), (true, true));
        prop_assert_eq!(to.divides("binlog.000002", &gtids(10, 11)), (false, true));
        let (mut excerpt, mut out) = (Excerpt::new(&file.name, &file.gtids, Some(from), Some(to)), vec![]);
        for bytes in both.bytes(&file.name).chunks(block) {
            excerpt.take(bytes, &mut out).expect("a file");
        }
        let mut survey = FileScanner::verifying();
        prop_assert_eq!(survey.take(&out).and(survey.finish(&gtids(after + 1, until))), Ok(()));
        prop_assert_eq!(survey.commits_us, Some((COMMITTED_US + after + 1, COMMITTED_US + until)));
        prop_assert_eq!(survey.is_whole(), after == 0);
        prop_assert!(survey.follows(&file.before.to_set()).is_ok() && survey.follows(&file.gtids).is_err());
    }

    #[test]
    fn chunks_are_cut_as_the_log_has_them(shapes in prop::collection::vec(shape(), 0..4), pick: Pick) {
        let both = Both::of(&shapes);
        let file = pick.get(&both.store.listed()).file.clone();
        let (bytes, mut recut) = (both.bytes(&file.name), ChunkRebuilder::default());
        let mut blocks = bytes.chunks(5_000);
        for (row, body) in both.store.entries().step_by(1 + pick.index(2)) {
            let Some(chunk) = row.chunk().filter(|chunk| chunk.file_ordinal == file.ordinal) else {
                continue;
            };
            prop_assert!(recut.seek(chunk));
            while !recut.has(chunk) {
                recut.take(blocks.next().expect("the file has it")).expect("a file");
            }
            prop_assert!(recut.repair_copy(&file, row).is_some_and(|copy| copy.body == body), "{:?}", row);
        }
    }
}
