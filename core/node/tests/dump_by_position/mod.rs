//! Tests dumps that start at a file and position: the client gets the binlog from there onward.

mod archived;
mod by_time;
mod cut;
mod found;
mod gaps;
mod store;

use kingbus_base::types::Coordinate;
use kingbus_binlog::event::{Header, event_len, flags, kind, without_created};
use kingbus_binlog::gtid::{GtidSet, Tsid};
use kingbus_fixtures::binlog;
use kingbus_fixtures::binlog::Binlog;
use kingbus_node::config::FILES_READ_MAX;
use proptest::prelude::*;

use self::store::{Asked, Store};

/// The files of a source: the name of each, and its bytes from position 4 on.
struct Files(Vec<(String, Vec<u8>)>);

impl Files {
    /// Returns the bytes expected by a client that starts at this position.
    fn from(&self, file: usize, position: u64) -> Vec<u8> {
        let first = &self.0[file].1[position as usize - 4..];
        let later = self.0[file + 1..].iter().map(|(_, bytes)| &bytes[..]);
        std::iter::once(first)
            .chain(later)
            .collect::<Vec<_>>()
            .concat()
    }

    /// Returns the start positions of a file's events, and its end.
    fn boundaries(&self, file: usize) -> Vec<u64> {
        let bytes = &self.0[file].1;
        let mut at = vec![0];
        while *at.last().expect("one") < bytes.len() {
            let begins = *at.last().expect("one");
            at.push(begins + event_len(&bytes[begins..]));
        }
        at.iter().map(|at| *at as u64 + 4).collect()
    }
}

/// Builds a source's files and a store that has them. Each multi-part transaction is preceded by
/// `given_up` parts of an aborted attempt.
fn stored(shapes: &[Shape], given_up: usize, busy: bool) -> (Files, Store) {
    let mut binlog = Binlog::new(true);
    let mut files = Vec::new();
    for shape in shapes {
        match shape {
            Shape::Small(count) => (0..*count).for_each(|n| {
                binlog.transaction(&[60 + n % 90]);
            }),
            Shape::Large(rows) => {
                binlog.transaction(rows);
            }
            Shape::File => {
                // The file ends with its ROTATE; the next file starts in the same vector.
                let name = binlog.file.clone();
                let header = binlog.bytes.len();
                binlog.rotate();
                let rotate = event_len(&binlog.bytes[header..]);
                let next = binlog.bytes.split_off(header + rotate);
                files.push((name, std::mem::replace(&mut binlog.bytes, next)));
            }
        }
    }
    files.push((binlog.file.clone(), binlog.bytes.clone()));
    (Files(files), Store::of(&binlog, given_up, busy))
}

#[derive(Clone, Debug)]
enum Shape {
    /// This many short transactions.
    Small(usize),
    /// One transaction with row events of these lengths.
    Large(Vec<usize>),
    /// A rotation to a new file.
    File,
}

fn shape() -> impl Strategy<Value = Shape> {
    prop_oneof![
        4 => (1usize..700).prop_map(Shape::Small),
        2 => prop::collection::vec(prop_oneof![100usize..3_000, 800_000usize..2_500_000], 1..4)
            .prop_map(Shape::Large),
        2 => Just(Shape::File),
    ]
}

fn at(file: &str, position: u64) -> Asked {
    Asked::Place(Coordinate {
        file: file.to_owned(),
        position,
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn client_gets_the_binlog_from_the_requested_position(
        shapes in prop::collection::vec(shape(), 1..8),
        given_up in 0usize..3,
        busy in any::<bool>(),
        picks in prop::collection::vec((0.0..1.0, 0.0..1.0, any::<bool>()), 12),
    ) {
        let (files, store) = stored(&shapes, given_up, busy);
        for (file, place, exact) in picks {
            let file = (files.0.len() as f64 * file) as usize;
            let boundaries = files.boundaries(file);
            let (name, size) = (&files.0[file].0, *boundaries.last().expect("its end"));
            let position = match exact {
                true => boundaries[(boundaries.len() as f64 * place) as usize],
                false => 4 + ((size + 50) as f64 * place) as u64,
            };
            let dump = store.dump(at(name, position));
            if boundaries.contains(&position) {
                prop_assert_eq!(dump.refused, None);
                prop_assert!(dump.events == files.from(file, position), "{}:{}", name, position);
            } else {
                let text = dump.refused.expect("no event begins there");
                let expected = match position > size {
                    true => "position > file size",
                    false => "log event entry exceeded max_allowed_packet",
                };
                prop_assert!(text.contains(expected), "{}:{}: {}", name, position, text);
                prop_assert_eq!(dump.events, b"");
            }
        }
    }
}

#[test]
fn search_reads_few_rows_of_a_long_file() {
    let (files, store) = stored(&[Shape::Small(30_000)], 0, false);
    let boundaries = files.boundaries(0);
    let position = boundaries[boundaries.len() - 3];
    let dump = store.dump(at("binlog.000001", position));
    assert_eq!(dump.events, files.from(0, position));
    assert!(dump.rows < 4_000, "{} of {}", dump.rows, store.len());
}

#[test]
fn empty_file_name_means_the_first_file_and_an_unknown_one_is_an_error() {
    let (files, store) = stored(&[Shape::Small(3), Shape::File, Shape::Small(3)], 0, false);
    assert_eq!(store.dump(at("", 4)).events, files.from(0, 4));
    let dump = store.dump(at("binlog.000007", 4));
    let text = "Could not find first log file name in binary log index file";
    assert_eq!(dump.refused.as_deref(), Some(text));
}

#[test]
fn file_is_found_among_more_than_one_read_gives() {
    let (files, store) = stored(&vec![Shape::File; 2 * FILES_READ_MAX + 2], 0, false);
    for (file, (name, _)) in files.0.iter().enumerate() {
        assert!(
            store.dump(at(name, 4)).events == files.from(file, 4),
            "{name}"
        );
    }
}

/// A source omits transactions that are already stored from another source.
#[test]
fn client_by_position_is_never_taken_over_a_hole() {
    let mut binlog = Binlog::new(true);
    let mut marks = Vec::new();
    for _ in 0..3 {
        marks.push((binlog.position, binlog.stream.len()));
        binlog.transaction(&[60]);
    }
    binlog.stream.drain(marks[1].1..marks[2].1);
    let (store, [first, hole, last]) =
        (Store::of(&binlog, 0, false), [0, 1, 2].map(|n| marks[n].0));
    let bytes = |from: u64, to: u64| &binlog.bytes[from as usize - 4..to as usize - 4];
    for from in [4, first, hole] {
        let dump = store.dump(at(&binlog.file, from));
        assert!(
            dump.refused
                .is_some_and(|text| text.contains(&last.to_string()))
        );
        assert_eq!(dump.events, bytes(from, hole));
    }
    let dump = store.dump(at(&binlog.file, last));
    assert_eq!(
        (dump.refused, &*dump.events),
        (None, bytes(last, binlog.position))
    );
}

#[test]
fn earlier_file_is_refused_without_a_wait() {
    let (_, store) = stored(&vec![Shape::File; 3], 0, false);
    assert!(store.dump_for(at("other.000002", 4), 100).refused.is_some());
}

#[test]
fn unknown_position_is_reported_after_the_node_had_time_to_catch_up() {
    let (files, store) = stored(&[Shape::Small(3)], 0, false);
    let (name, bytes) = &files.0[0];
    for place in [at(name, bytes.len() as u64 + 500), at("binlog.000002", 4)] {
        let dump = store.dump_for(place.clone(), 4_900);
        assert_eq!((dump.refused, dump.events.len()), (None, 0));
        assert!(store.dump_for(place, 5_300).refused.is_some());
    }
}

/// The source will reuse the GTID for another transaction, which the replica would miss.
#[test]
fn replica_with_more_of_the_source_than_the_store_waits() {
    let (files, store) = stored(&[Shape::Small(3)], 0, false);
    for (last, waits) in [(2, false), (3, false), (4, true)] {
        let mut executed = GtidSet::new();
        executed.add_range(Tsid::untagged(binlog::UUID), 1, last);
        let dump = store.dump_for(Asked::Lacking(executed), 1_000);
        assert_eq!(dump.made.is_empty(), waits, "has {last}");
        assert_eq!(dump.refused, None);
    }
    assert_eq!(files.0.len(), 1);
}

#[test]
fn client_may_have_the_transactions_at_its_position() {
    let (files, store) = stored(&[Shape::Small(40)], 0, false);
    let mut executed = GtidSet::new();
    executed.add_range(Tsid::untagged(binlog::UUID), 1, 30);
    // The header has two events, and each transaction four.
    let after = |transactions: usize| files.boundaries(0)[2 + 4 * transactions];
    let place = Coordinate {
        file: "binlog.000001".to_owned(),
        position: after(1),
    };
    let dump = store.dump(Asked::LackingFrom(executed, place));
    let format = &files.from(0, 4)[..files.boundaries(0)[1] as usize - 4];
    assert!(dump.events == [format, &files.from(0, after(30))].concat());
}

/// mysqlbinlog prints a file's header even if it excludes all of its transactions.
#[test]
fn head_of_a_named_file_comes_whatever_the_client_has() {
    for (busy, count) in [(false, 1), (true, 1), (true, 40), (true, 50)] {
        let shapes = [
            Shape::Small(30),
            Shape::File,
            Shape::Small(count),
            Shape::File,
        ];
        let (files, store) = stored(&shapes, 0, busy);
        let mut executed = GtidSet::new();
        executed.add_range(Tsid::untagged(binlog::UUID), 31, 30 + count as u64);
        let place = Coordinate {
            file: "binlog.000002".to_owned(),
            position: 4,
        };
        let dump = store.dump(Asked::LackingFrom(executed, place));
        let boundaries = files.boundaries(1);
        let (head, rest) = (boundaries[2], boundaries[boundaries.len() - 2]);
        let head = &files.from(1, 4)[..head as usize - 4];
        let expected = [head, &files.from(1, rest)].concat();
        assert!(dump.events == expected, "busy: {busy}");
    }
}

/// A nonzero `created` makes replicas drop their temporary tables, so it is cleared for a replica
/// that already has part of the file.
#[test]
fn replica_sees_a_restart_unless_it_has_a_later_transaction() {
    let mut binlog = Binlog::new(true);
    binlog.transaction(&[60]);
    binlog.event(kind::STOP, &[]);
    binlog.started = 1_795_200_000;
    binlog.next_file();
    let format = binlog.stream[binlog.stream.len() - 2].clone();
    for _ in 0..3 {
        binlog.transaction(&[60]);
    }
    let store = Store::of(&binlog, 0, false);
    for (last, told) in [(1, true), (2, false), (4, false)] {
        let mut executed = GtidSet::new();
        executed.add_range(Tsid::untagged(binlog::UUID), 1, last);
        let dump = store.dump(Asked::Lacking(executed));
        assert_eq!(dump.events.starts_with(&format), told, "has {last}");
        assert!(
            dump.events.starts_with(&format) || dump.events.starts_with(&without_created(&format))
        );
    }
}

/// For a client that starts after a file's header, MySQL clears both `created` and the next
/// position.
#[test]
fn format_description_before_the_middle_of_a_file_moves_the_client_nowhere() {
    let (files, store) = stored(&[Shape::Small(3)], 0, false);
    let position = files.boundaries(0)[4];
    let dump = store.dump(at("binlog.000001", position));
    let made: Vec<Header> = dump.made.iter().filter_map(|e| Header::parse(e)).collect();
    let kinds: Vec<u8> = made.iter().map(|head| head.kind).collect();
    assert_eq!(kinds, [kind::ROTATE, kind::FORMAT_DESCRIPTION]);
    assert_eq!(made[0].flags, flags::ARTIFICIAL);
    assert_eq!(dump.made[0][19..27], position.to_le_bytes());
    assert_eq!(made[1].next_position, 0);
}

#[test]
fn files_are_listed_with_their_lengths_and_last_commits() {
    let (files, store) = stored(&[Shape::Small(40), Shape::File, Shape::Small(2)], 0, false);
    let listed = store.listed();
    assert_eq!(listed.len(), 2);
    for (listed, ((name, bytes), count)) in listed.iter().zip(files.0.iter().zip([40, 2])) {
        assert_eq!(listed.file.name, *name);
        assert_eq!(listed.bytes, 4 + bytes.len() as u64);
        assert_eq!(listed.gtids.count(), count);
        assert!(listed.last_commit_us > Some(0));
    }
}

#[test]
fn list_of_files_ends_where_the_index_is_ahead() {
    let (_, mut store) = stored(&[Shape::Small(40), Shape::File, Shape::Small(2)], 0, false);
    store.forget_commits();
    assert_eq!(store.listed().len(), 1);
}
