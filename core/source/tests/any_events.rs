//! Tests that well-formed events in any order never make the assembler panic, and never yield a chunk
//! that a node cannot decode.

use kingbus_base::types::Epoch;
use kingbus_binlog::event::{kind, make_heartbeat, make_heartbeat_v2, make_rotate};
use kingbus_binlog::gtid::{Gtid, GtidSet, Tsid};
use kingbus_fixtures::binlog::{Binlog, SERVER_ID, UUID};
use kingbus_log::chunk::Chunk;
use kingbus_log::state::meta::LastTransaction;
use kingbus_source::{Assembler, History, StoredFile};
use proptest::prelude::*;
use proptest::sample::select;

#[derive(Clone, Debug)]
enum Step {
    Transaction(usize),
    Begin,
    Event(u8, usize),
    PreviousGtids,
    Rotate,
    NextFile,
    /// An artificial ROTATE to the current file, and its format description.
    Jump(u64),
    Heartbeat(u64, bool),
}

fn step() -> impl Strategy<Value = Step> {
    let position = || select(vec![0, 4, 200, 1 << 32, 1 << 62]);
    let kinds = vec![
        kind::STOP,
        kind::ROTATE,
        kind::XID,
        kind::INCIDENT,
        kind::IGNORABLE,
    ];
    prop_oneof![
        4 => prop_oneof![30 => Just(40), 1 => Just(1_100_000)].prop_map(Step::Transaction),
        1 => Just(Step::Begin),
        3 => (select(kinds), select(vec![0, 8, 20, 140_000])).prop_map(|(kind, len)| Step::Event(kind, len)),
        1 => Just(Step::PreviousGtids),
        1 => Just(Step::Rotate),
        1 => Just(Step::NextFile),
        2 => position().prop_map(Step::Jump),
        2 => (position(), any::<bool>()).prop_map(|(at, is_v2)| Step::Heartbeat(at, is_v2)),
    ]
}

fn generate(steps: &[Step]) -> Binlog {
    let mut binlog = Binlog::new(false);
    for step in steps {
        match *step {
            Step::Transaction(len) => drop(binlog.transaction(&[len])),
            Step::Begin => drop(binlog.begin()),
            Step::Event(kind, len) => binlog.event(kind, &vec![b'1'; len]),
            Step::PreviousGtids => binlog.event(kind::PREVIOUS_GTIDS, &binlog.executed.encode()),
            Step::Rotate => binlog.rotate(),
            Step::NextFile => binlog.next_file(),
            Step::Jump(position) => {
                let rotate = make_rotate(SERVER_ID, &binlog.file, position, false);
                binlog.stream.extend([rotate, binlog.stream[1].clone()]);
                binlog.position = position;
            }
            Step::Heartbeat(position, is_v2) => {
                let make = if is_v2 {
                    make_heartbeat_v2
                } else {
                    make_heartbeat
                };
                binlog
                    .stream
                    .push(make(SERVER_ID, &binlog.file, position, false));
            }
        }
    }
    binlog
}

fn stored_file() -> impl Strategy<Value = StoredFile> {
    let names = select(vec![
        "binlog.000001",
        "binlog.000002",
        "b.18446744073709551615",
        "b",
    ]);
    let numbers = (select(vec![0, 1, u64::MAX]), select(vec![4, 300, 1 << 62]));
    (names, numbers, any::<(bool, bool)>()).prop_map(
        |(name, (raise, position), (of_source, has_last))| {
            let tsid = Tsid::untagged(UUID);
            StoredFile {
                name: name.to_owned(),
                ordinal: 1,
                raise,
                of_source,
                mark: Binlog::new(false).mark(),
                position,
                last: has_last.then_some(LastTransaction {
                    gtid: Gtid { tsid, gno: 1 },
                    committed_us: 1_795_200_000_000_001,
                    tail: None,
                    is_large: false,
                }),
                has_unverified_last: false,
                newest_existing: None,
            }
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]
    #[test]
    fn events_in_any_order_are_stored_or_refused(
        steps in prop::collection::vec(step(), 0..8),
        stored in prop::option::of(stored_file()),
    ) {
        let mut assembler = Assembler::new(Epoch(1), stored, History::default());
        let mut previous = (0, 0);
        for event in generate(&steps).stream {
            if assembler.event(&event).is_err() {
                break;
            }
            while let Some((seq, body)) = assembler.poll() {
                let chunk = Chunk::parse(&body).expect("a chunk");
                // Readers bisect by start position. The end of a renamed ROTATE may overlap.
                let start = (chunk.file_ordinal, chunk.start_position);
                prop_assert!(start >= previous);
                previous = start;
                assembler.committed(seq);
            }
        }
    }
}

/// The header of a file is kept in memory, so it must not grow.
#[test]
fn second_previous_gtids_is_refused() {
    let mut binlog = Binlog::new(true);
    binlog.event(kind::PREVIOUS_GTIDS, &GtidSet::new().encode());
    let mut assembler = Assembler::new(Epoch(1), None, History::default());
    let fed = binlog
        .stream
        .iter()
        .try_for_each(|event| assembler.event(event));
    assert!(fed.is_err_and(|failure| failure.text.contains("second PREVIOUS_GTIDS")));
}
