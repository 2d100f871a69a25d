//! Tests the delivery of XA transactions at their commit.

use super::*;

fn prepared(id: &str, rows: Vec<Event>, is_one_phase: bool) -> Vec<Event> {
    let end = vec![(kind::XA_PREPARE, vec![u8::from(is_one_phase); 13])];
    [
        query(&format!("XA START {id}")),
        rows,
        query(&format!("XA END {id}")),
        end,
    ]
    .concat()
}

fn at_commit() -> StreamOptions {
    StreamOptions {
        xa_at_commit: true,
        ..tables("d.t")
    }
}

#[test]
fn only_committed_rows_arrive_wherever_the_consumer_resumes() {
    for (len, is_compressed) in [(1, false), (1, true), (50_000, false), (50_000, true)] {
        let xa = |id, row, is_one_phase| {
            let rows = [
                insert("t", [row], &vec![b'x'; len]),
                insert("other", [0], b""),
            ]
            .concat();
            let events = prepared(id, rows, is_one_phase);
            if is_compressed {
                compressed(&events)
            } else {
                events
            }
        };
        let store = Store::new(&[
            xa("a", 1, false),
            xa("b", 2, false),
            query("XA ROLLBACK a"),
            xa("a", 3, false),
            committed(&[insert("t", [4], b"")]),
            query("XA COMMIT a"),
            xa("c", 5, true),
            query("XA COMMIT b"),
            xa("a", 6, false),
        ]);
        let expected = ["5 4 true", "6 3 true", "7 5 true", "8 2 true"];
        for after in 0..=8_usize {
            let lines = summary(
                &store.lines(after as u64, at_commit()),
                &["/scn", "/after/id", "/last", "/xa"],
            );
            assert_eq!(
                lines,
                expected[after.saturating_sub(4)..],
                "{len} {is_compressed} {after}"
            );
        }
    }
}

#[test]
fn distant_prepare_is_found_unless_it_was_purged() {
    let others = (0..3_000).map(|id| prepared(&format!("b{id}"), Vec::new(), false));
    let first = prepared("a", insert("t", [1], b""), false);
    let last = [query("XA COMMIT a"), committed(&[insert("t", [2], b"")])];
    let mut store = Store::new(
        &[first]
            .into_iter()
            .chain(others)
            .chain(last)
            .collect::<Vec<_>>(),
    );
    for after in [0, 3_001] {
        assert_eq!(
            summary(&store.lines(after, at_commit()), &["/after/id"]),
            ["1", "2"]
        );
    }
    store.first = Scn(2);
    let error = store.read(3_001, at_commit()).expect_err("purged");
    assert!(
        error.scn == 3_002 && error.text.contains("oldest stored binlog"),
        "{error}"
    );
    let lines = store.lines(
        3_001,
        StreamOptions {
            tolerant: true,
            ..at_commit()
        },
    );
    assert_eq!(
        summary(&lines, &["/op", "/last"]),
        ["unreadable true", "insert true"]
    );
}
