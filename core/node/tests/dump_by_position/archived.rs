//! Tests that clients get the same from archived files as from a node that still has them.

use std::sync::Arc;

use kingbus_api::search::{FoundTransaction, SearchKey};
use kingbus_archive::{
    FileScanner, Import, Inventory, Lookup, Manifest, Next, Replay, RetainedStart,
};
use kingbus_base::types::{Epoch, Index};
use kingbus_binlog::event::{HEADER_LEN, Header, MAGIC, event_len, flags, kind, make_scn_event};
use kingbus_binlog::gtid::{GtidSet, Tsid};
use kingbus_binlog::scn::Scn;
use kingbus_log::chunk::Chunk;
use proptest::prelude::*;
use proptest::sample::Index as Pick;

use super::store::{Asked, Dump, Store};
use super::{Files, Shape, at, binlog, shape, stored};

/// A store, and an archive of all its files but the last.
pub(crate) struct Both {
    pub(crate) files: Files,
    pub(crate) store: Store,
    pub(crate) manifests: Vec<Arc<Manifest>>,
    pub(crate) oldest: RetainedStart,
}

impl Both {
    pub(crate) fn of(shapes: &[Shape]) -> Both {
        let (files, store) = stored(
            &[shapes, &[Shape::Small(2), Shape::File, Shape::Small(2)]].concat(),
            0,
            false,
        );
        let (mut listed, mut purged, mut manifests) = (store.listed(), GtidSet::new(), Vec::new());
        let file = listed.pop().map(|last| last.file.name);
        for (one, archived_s) in listed.into_iter().zip((0..).step_by(100)) {
            let before = purged.clone();
            purged.union(&one.gtids);
            let (name, gtids, scn) = (one.file.name, one.gtids, Scn(purged.count()));
            manifests.push(Arc::new(Manifest {
                name,
                before: before.into(),
                gtids,
                scn,
                archived_s,
                whole: true,
                ..Manifest::default()
            }));
        }
        let oldest = RetainedStart {
            scn: Scn(purged.count() + 1),
            purged,
            file,
        };
        Both {
            files,
            store,
            manifests,
            oldest,
        }
    }

    /// Three files with the transactions 1-3, 4-6 and 7-8.
    fn small() -> Both {
        Both::of(&[Shape::Small(3), Shape::File, Shape::Small(3), Shape::File])
    }

    fn inventory(&self) -> Inventory {
        Inventory::new(self.manifests.clone())
    }

    pub(crate) fn bytes(&self, name: &str) -> Vec<u8> {
        let (_, events) = self
            .files
            .0
            .iter()
            .find(|(known, _)| known == name)
            .expect("a file");
        [&MAGIC, &events[..]].concat()
    }

    /// Dumps from the archive in blocks of this length, then from the store.
    pub(crate) fn dump(&self, asked: Asked, block: usize) -> Dump {
        let mut replay = Replay::new(asked.request(), 33_070, &self.oldest).expect("it is purged");
        let (mut out, mut dump) = (Vec::new(), Dump::default());
        let rest = loop {
            let read = match replay.choose(&self.inventory(), &self.oldest) {
                Next::Node(rest) => break Ok(rest),
                Next::Refuse(_, text) => Err(text),
                Next::Summary(_) => unreachable!("the archive is small"),
                Next::File(file) => self
                    .bytes(&file.name)
                    .chunks(block)
                    .try_for_each(|one| replay.take(one, &mut out))
                    .map_err(|error| error.to_string()),
            };
            if let Err(text) =
                read.and_then(|()| replay.end(&mut out).map_err(|error| error.to_string()))
            {
                break Err(text);
            }
        };
        dump.head(&out);
        match rest {
            Err(text) => dump.refused = Some(text),
            Ok(rest) => {
                let rest = self.store.dump(match (rest.place, rest.only) {
                    (Some(place), _) => Asked::Place(place),
                    (None, Some(only)) => Asked::Limited(rest.executed, only),
                    (None, None) => Asked::Lacking(rest.executed),
                });
                dump.events.extend(rest.events);
                dump.made.extend(rest.made);
            }
        }
        dump
    }
}

pub(crate) fn gtids(first: u64, last: u64) -> GtidSet {
    let mut set = GtidSet::new();
    set.add_range(Tsid::untagged(binlog::UUID), first, last);
    set
}

/// Returns the events without file headers and ROTATEs, some of which a node skips.
fn transactions(mut events: &[u8]) -> Vec<&[u8]> {
    let all = std::iter::from_fn(|| {
        events.split_off(..Header::parse(events).map(|_| event_len(events))?)
    });
    all.filter(|event| {
        !matches!(
            event[4],
            kind::FORMAT_DESCRIPTION | kind::PREVIOUS_GTIDS | kind::ROTATE
        )
    })
    .collect()
}

pub(crate) fn block() -> impl Strategy<Value = usize> {
    prop_oneof![7usize..40, 1_000usize..2_000_000]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    #[test]
    fn dump_by_position_is_that_of_a_node(
        shapes in prop::collection::vec(shape(), 0..5),
        picks in prop::collection::vec((any::<(Pick, Pick)>(), 0u64..3, block()), 6),
    ) {
        let both = Both::of(&shapes);
        for ((file, event), beside, block) in picks {
            let file = file.index(both.manifests.len());
            let position = event.get(&both.files.boundaries(file)) + beside / 2;
            let asked = at(&both.manifests[file].name, position);
            let (ours, theirs) = (both.dump(asked.clone(), block), both.store.dump(asked.clone()));
            prop_assert_eq!(ours.refused, theirs.refused);
            prop_assert!(ours.events == theirs.events, "{:?}", asked);
            // At the very end of a file, a node starts with the next one.
            let is_end = both.files.boundaries(file).last() == Some(&position);
            prop_assert!(is_end || ours.made == theirs.made, "{:?}", asked);
        }
    }

    #[test]
    fn dump_by_gtids_and_search_are_those_of_a_node(
        shapes in prop::collection::vec(shape(), 0..5),
        ranges in prop::collection::vec((any::<Pick>(), 0u64..500), 0..4),
        lacks in any::<Pick>(),
        block in block(),
    ) {
        let both = Both::of(&shapes);
        let count = both.oldest.purged.count();
        let number = |pick: Pick| 1 + pick.index(count as usize) as u64;
        let mut has = GtidSet::new();
        for (last, len) in ranges {
            has.union(&gtids(number(last).saturating_sub(len).max(1), number(last)));
        }
        let asked = Asked::Lacking(has.minus(&gtids(number(lacks), number(lacks))));
        let (ours, theirs) = (both.dump(asked.clone(), block), both.store.dump(asked));
        prop_assert!(transactions(&ours.events) == transactions(&theirs.events));

        let theirs = both.store.find(SearchKey::Scn(Scn(number(lacks))), 5).expect("it is there");
        for search_key in [SearchKey::Scn(theirs.scn), SearchKey::Gtid(theirs.gtid)] {
            let file = both.inventory().locate(search_key, &both.oldest).expect("archived").0.clone();
            let (bytes, mut lookup) = (both.bytes(&file.name), Lookup::new(search_key, file));
            let ours = bytes.chunks(block).find_map(|one| lookup.take(one).expect("a file"));
            prop_assert_eq!(ours, Some(FoundTransaction { entry: Index(0), ..theirs.clone() }));
        }
    }

    #[test]
    fn limited_dump_has_nothing_after_its_limit(
        shapes in prop::collection::vec(shape(), 0..5),
        last in any::<Pick>(),
        block in block(),
    ) {
        let both = Both::of(&shapes);
        let all = both.oldest.purged.count() + 2;
        let last = 1 + last.index(all as usize) as u64;
        let expected = both.store.dump(Asked::Lacking(gtids(1, all).minus(&gtids(1, last))));
        let asked = Asked::Limited(GtidSet::new(), gtids(1, last));
        for dump in [both.store.dump(asked.clone()), both.dump(asked, block)] {
            prop_assert!(transactions(&dump.events) == transactions(&expected.events));
        }
    }

    #[test]
    fn import_stores_every_byte(shapes in prop::collection::vec(shape(), 0..5), block in block()) {
        let (both, mut stored) = (Both::of(&shapes), Vec::new());
        let mut import = Import::new(Epoch(1), GtidSet::new(), None);
        for (name, _) in &both.files.0 {
            import.begin(name, false).expect("a name");
            for bytes in both.bytes(name).chunks(block) {
                import.take(bytes).expect("a file");
                while let Some((seq, body)) = import.poll() {
                    let chunk = Chunk::parse(&body).expect("a chunk");
                    stored.extend_from_slice(&body[chunk.events_from as usize..chunk.events_to as usize]);
                    import.committed(seq);
                }
            }
            import.end(false).expect("it is whole");
        }
        prop_assert!(stored == both.files.from(0, 4));
    }
}

#[test]
fn every_flipped_bit_after_the_first_event_is_detected_without_panic() {
    let both = Both::small();
    let (file, second) = (&both.manifests[1], both.files.boundaries(1)[1] as usize);
    let sound = both.bytes(&file.name);
    for bit in 0..sound.len() * 8 {
        let (mut bytes, mut survey) = (sound.clone(), FileScanner::verifying());
        bytes[bit / 8] ^= 1 << (bit % 8);
        let mut import = Import::new(Epoch(1), file.before.to_set(), None);
        let imported = import
            .begin(&file.name, false)
            .and(import.take(&bytes))
            .and(import.end(false));
        let surveyed = survey.take(&bytes).and(survey.finish(&file.gtids));
        assert!(
            bit / 8 < second || imported.is_err() && surveyed.is_err(),
            "bit {bit}"
        );
    }
}

#[test]
fn client_is_served_up_to_a_gap_and_the_gap_is_reported() {
    for (lost, missing, first) in [
        (1, gtids(4, 6), "binlog.000003"),
        (2, gtids(7, 8), "binlog.000004"),
    ] {
        let mut both = Both::small();
        both.manifests.remove(lost);
        for asked in [Asked::Lacking(GtidSet::new()), at("binlog.000001", 4)] {
            let dump = both.dump(asked, 100);
            assert!(
                dump.refused
                    .expect("a gap")
                    .trim_end_matches('\'')
                    .ends_with(&missing.to_string())
            );
            assert_eq!(
                [dump.events, both.files.from(lost, 4)].concat(),
                both.files.from(0, 4)
            );
        }
        assert_eq!(
            both.dump(Asked::Lacking(missing.clone()), 100).refused,
            None
        );
        assert_eq!(
            both.inventory().gaps(Some(&both.oldest))[0].missing,
            missing
        );
        assert_eq!(
            both.inventory().extend_start(&both.oldest).file.as_deref(),
            Some(first)
        );
    }
}

#[test]
fn reader_gets_scns_where_it_skips_and_no_file_that_it_has() {
    let both = Both::small();
    let mut request = Asked::Lacking(gtids(1, 7).minus(&gtids(2, 2))).request();
    request.clock = true;
    let mut replay = Replay::new(request, 33_070, &both.oldest).expect("it is purged");
    let (mut out, mut files) = (Vec::new(), Vec::new());
    while let Next::File(file) = replay.choose(&both.inventory(), &both.oldest) {
        assert_eq!(
            replay
                .take(&both.bytes(&file.name), &mut out)
                .and(replay.end(&mut out)),
            Ok(())
        );
        files.push(file.name.clone());
    }
    assert_eq!(files, ["binlog.000001", "binlog.000003"]);
    let events = transactions(&out);
    let before: Vec<_> = events
        .windows(2)
        .filter(|pair| pair[1][4] == kind::GTID)
        .map(|pair| pair[0])
        .collect();
    assert_eq!(before, [make_scn_event(1), make_scn_event(7)]);
}

#[test]
fn file_under_another_name_is_not_served() {
    let mut both = Both::small();
    both.files.0[0].1 = both.files.0[1].1.clone();
    let dump = both.dump(Asked::Lacking(GtidSet::new()), 100);
    assert!(dump.events.is_empty() && dump.refused.expect("it is wrong").contains("manifest"));
}

#[test]
fn files_expire_by_both_clocks_and_only_when_the_nodes_have_purged_them() {
    let mut both = Both::small();
    let expired =
        |both: &Both, now_s, keep_s| both.inventory().expired(&both.oldest, now_s, keep_s).len();
    assert_eq!(
        [(150, 150), (151, 150), (u64::MAX, 150), (u64::MAX, 0)]
            .map(|(now, keep)| expired(&both, now, keep)),
        [0, 1, 1, 2]
    );
    both.oldest.file = Some("binlog.000002".to_owned());
    assert_eq!(expired(&both, u64::MAX, 0), 1);
}

#[test]
fn archive_of_another_history_continues_nothing() {
    let mut both = Both::small();
    let empty = Manifest {
        name: "binlog.000004".to_owned(),
        before: both.oldest.purged.clone().into(),
        ..Manifest::default()
    };
    both.manifests.push(Arc::new(empty));
    both.oldest.file = Some("binlog.000005".to_owned());
    let inventory = both.inventory();
    for file in inventory.files() {
        assert_eq!(inventory.get(&file.name), Some(file));
    }
    assert_eq!(inventory.before(&both.oldest).len(), 4);
    both.oldest.purged = gtids(20, 30);
    assert_eq!(inventory.before(&both.oldest), []);
}

#[test]
fn files_before_a_fork_are_not_served() {
    let mut both = Both::small();
    assert_eq!(both.inventory().forks().count(), 0);
    // A server that was restored to the first transaction continues the archive.
    let second = Arc::new(Manifest {
        name: "binlog.000004".to_owned(),
        before: gtids(1, 1).into(),
        gtids: gtids(2, 3),
        ..Manifest::default()
    });
    both.manifests.push(second.clone());
    both.oldest.file = Some("binlog.000005".to_owned());
    let inventory = both.inventory();
    let forks: Vec<_> = inventory.forks().map(|fork| &*fork.file).collect();
    assert_eq!(forks, ["binlog.000004"]);
    assert_eq!(inventory.before(&both.oldest), [second]);
}

#[test]
fn while_a_file_is_read_heartbeats_come_between_transactions_only() {
    let both = Both::small();
    let request = Asked::Lacking(GtidSet::new()).request();
    let mut replay = Replay::new(request, 33_070, &both.oldest).expect("it is purged");
    assert!(matches!(
        replay.choose(&both.inventory(), &both.oldest),
        Next::File(_)
    ));
    let (bytes, bounds) = (both.bytes("binlog.000001"), both.files.boundaries(0));
    replay
        .take(&bytes[..bounds[2] as usize], &mut Vec::new())
        .expect("its head");
    for pair in bounds[2..bounds.len() - 1].windows(2) {
        let (event, mut out) = (&bytes[pair[0] as usize..pair[1] as usize], Vec::new());
        replay.take(event, &mut Vec::new()).expect("an event");
        replay.heartbeat(&mut out);
        let position = Header::parse(&out).map(|head| u64::from(head.next_position));
        assert_eq!(position, (event[4] == kind::XID).then_some(pair[1]));
    }
}

#[test]
fn import_takes_a_hole_only_by_a_manifest_and_an_open_end_only_of_the_last_file_in_use() {
    let both = Both::small();
    let (whole, at) = (both.bytes("binlog.000001"), both.files.boundaries(0));
    let imported = |bytes: &[u8], may_have_holes, is_last| {
        let mut import = Import::new(Epoch(1), GtidSet::new(), None);
        import.begin("binlog.000001", may_have_holes)?;
        import.take(bytes).and(import.end(is_last))
    };
    // The file header has two events, and each transaction has four.
    let with_hole = [&whole[..at[6] as usize], &whole[at[10] as usize..]].concat();
    let cut = &whole[..at[8] as usize];
    let mut in_use = cut.to_vec();
    in_use[MAGIC.len() + HEADER_LEN - 2] |= flags::IN_USE as u8;
    for is in [false, true] {
        assert_eq!(imported(&with_hole, is, false).is_ok(), is);
        assert_eq!(imported(&in_use, false, is).is_ok(), is);
        assert!(imported(cut, false, is).is_err());
    }
    let refusal = imported(&with_hole, false, true).expect_err("a hole");
    assert!(refusal.to_string().contains("archive instead"), "{refusal}");
}
