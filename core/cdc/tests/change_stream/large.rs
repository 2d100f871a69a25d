//! Tests that no transaction is too large to stream or to resume.

use kingbus_base::budget::Budget;
use kingbus_cdc::resume::LinePosition;
use kingbus_rows::Format;

use super::*;

#[test]
fn consumer_resumes_after_any_line() {
    let statements = [
        insert("t", 0..3, b"a"),
        query("SAVEPOINT s"),
        insert("t", [3], b"b"),
        query("ROLLBACK TO s"),
        insert("t", [4], b"c"),
    ];
    let store = Store::new(&[committed(&statements), compressed(&committed(&statements))]);
    for (format, with_schema) in [
        (Format::Kingbus, false),
        (Format::Maxwell, false),
        (Format::Debezium, true),
    ] {
        let options = StreamOptions {
            format,
            with_schema,
            ..tables("")
        };
        let all = store.lines(0, options.clone());
        assert_eq!(all.len(), 12);
        for (at, line) in all.iter().enumerate() {
            let line = line.get("payload").unwrap_or(line);
            let after_line = serde_json::from_value::<LinePosition>(line.clone()).ok();
            let after = after_line.map_or(line["scn"].as_u64().expect("an SCN"), |inside| {
                inside.scn.0 - 1
            });
            assert_eq!(
                store.lines(
                    after,
                    StreamOptions {
                        after_line,
                        ..options.clone()
                    }
                ),
                all[at + 1..]
            );
        }
    }
}

#[test]
fn compressed_transaction_larger_than_the_budget_is_streamed() {
    let noise = |row: u32| -> Vec<u8> {
        let random = std::iter::successors(Some(u64::from(row)), |n| {
            Some(n.wrapping_mul(6_364_136_223_846_793_005) + 1)
        });
        random.take(8_000).map(|n| b'0' + (n >> 58) as u8).collect()
    };
    let statements: Vec<_> = (0..500)
        .map(|row| insert("t", [row], &noise(row)))
        .collect();
    let store = Store::new(&[compressed(&committed(&statements))]);
    assert!(store.transactions[0].len() > 2 << 20);
    let share = Budget::new(1 << 20).share("token a");
    let lines = store.lines(
        0,
        StreamOptions {
            share,
            ..tables("")
        },
    );
    assert!(
        lines
            .iter()
            .map(|line| line["after"]["v"].as_str().expect("text").as_bytes())
            .eq((0..500).map(noise))
    );
}

#[test]
fn truncated_compressed_transaction_is_an_error() {
    let store = Store::new(&[compressed(&committed(&[insert("t", [1], b"")])[..3])]);
    assert!(
        store
            .read(0, tables(""))
            .expect_err("no commit")
            .text
            .contains("truncated")
    );
}

#[test]
fn problem_in_one_table_does_not_end_the_streams_of_others() {
    let huge = insert("bad", [1], &vec![0; 4 << 20]);
    let mut malformed = insert("bad", [1], b"value");
    malformed[1].1.pop();
    for bad in [huge, malformed] {
        let events = committed(&[bad, insert("t", [2], b"")]);
        let store = Store::new(&[compressed(&events), events]);
        let options = |patterns, tolerant| StreamOptions {
            tolerant,
            share: Budget::new(2 << 20).share("token a"),
            ..tables(patterns)
        };
        let read = |options| summary(&store.lines(0, options), &["/op", "/table"]);
        assert_eq!(read(options("d.t", false)), ["insert t"; 2]);
        assert_eq!(
            read(options("", true)),
            ["unreadable bad", "insert t"].repeat(2)
        );
        assert!(
            store
                .read(0, options("", false))
                .expect_err("strict")
                .text
                .contains("d.bad")
        );
    }
}
