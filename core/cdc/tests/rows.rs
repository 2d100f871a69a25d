//! Tests decoding row changes from real binlog files.

use std::collections::BTreeMap;
use std::path::Path;

use kingbus_api::refusal::Refusal;
use kingbus_binlog::event::{HEADER_LEN, Header, flags, kind, make_scn_event};
use kingbus_binlog::scn::Scn;
use kingbus_cdc::{Changes, StreamOptions, Unreadable};
use kingbus_rows::Format;
use kingbus_schema::{History, Statement};
use proptest::prelude::*;
use serde_json::{Value, json};

const MAGIC_LEN: usize = 4;

/// Complete files from both MySQL versions.
const FILES: [&str; 20] = [
    "mysql-5.6/ddl.binlog",
    "mysql-5.6/no-checksum.binlog",
    "mysql-5.6/row-minimal-image-with-rows-query.binlog",
    "mysql-5.6/row-types.binlog",
    "mysql-5.6/statement.binlog",
    "mysql-5.6/xa.binlog",
    "mysql-9.7/anonymous.binlog",
    "mysql-9.7/atomic-ddl-ctas.binlog",
    "mysql-9.7/ddl.binlog",
    "mysql-9.7/json-partial.binlog",
    "mysql-9.7/no-checksum.binlog",
    "mysql-9.7/previous-gtids-with-tags.binlog",
    "mysql-9.7/rotation/binlog.000001",
    "mysql-9.7/row-full-metadata.binlog",
    "mysql-9.7/row-minimal-image-with-rows-query.binlog",
    "mysql-9.7/row-types.binlog",
    "mysql-9.7/statement.binlog",
    "mysql-9.7/tagged-gtids.binlog",
    "mysql-9.7/transaction-payload.binlog",
    "mysql-9.7/xa.binlog",
];

fn events(file: &str) -> Vec<u8> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../corpus")
        .join(file);
    std::fs::read(path)
        .expect("a file of the corpus")
        .split_off(MAGIC_LEN)
}

/// Returns all output lines for a stream that arrives in these pieces.
fn lines_of<'a>(
    pieces: impl IntoIterator<Item = &'a [u8]>,
    tables: &str,
) -> Result<Vec<Value>, Unreadable> {
    let filter = tables.parse().expect("tables");
    let (mut changes, mut out) = (
        Changes::new(StreamOptions {
            filter,
            ..StreamOptions::default()
        }),
        Vec::new(),
    );
    let mut all = Vec::new();
    for piece in pieces {
        let mut at = 0;
        while at < piece.len() || changes.has_more() {
            at += changes.take(&piece[at..], &mut out)?;
            all.append(&mut out);
        }
    }
    let text = String::from_utf8(all).expect("text");
    assert!(
        text.is_empty() || text.ends_with('\n'),
        "every line is ended"
    );
    let lines = text
        .lines()
        .map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}")));
    Ok(lines.collect())
}

fn lines(file: &str) -> Vec<Value> {
    lines_of([&*events(file)], "").unwrap_or_else(|error| panic!("{file}: {error}"))
}

/// Returns the lines with this `op`.
fn of<'a>(lines: &'a [Value], op: &str) -> Vec<&'a Value> {
    lines.iter().filter(|line| line["op"] == op).collect()
}

#[test]
fn every_file_is_read_and_every_transaction_ends() {
    for file in FILES {
        let lines = lines(file);
        let mut ends: BTreeMap<u64, usize> = BTreeMap::new();
        for line in &lines {
            *ends
                .entry(line["scn"].as_u64().expect("a number"))
                .or_default() += usize::from(line["last"] == true);
        }
        assert!(ends.values().all(|ends| *ends == 1), "{file}: {ends:?}");
    }
}

#[test]
fn history_tells_what_full_metadata_does() {
    let images = |lines: &[Value]| -> Vec<Value> {
        lines
            .iter()
            .map(|line| json!([line["before"], line["after"]]))
            .collect()
    };
    let (full, unnamed) = (
        lines("mysql-9.7/row-full-metadata.binlog"),
        "mysql-9.7/row-types.binlog",
    );
    let named = told(
        &events(unnamed),
        StreamOptions {
            history: Some(Default::default()),
            ..StreamOptions::default()
        },
    );
    assert_eq!(images(&named[..full.len()]), images(&full));
    assert_eq!(of(&lines(unnamed), "insert")[0]["unknown"], "names");
}

/// The values come from `row-full-metadata.sql`, except for one timestamp that is zeroed.
#[test]
fn update_of_all_types_in_each_format() {
    let mut events = events("mysql-9.7/row-full-metadata.binlog");
    while let Some(at) = events
        .windows(4)
        .position(|bytes| bytes == 1_000_000_000u32.to_be_bytes())
    {
        events[at..at + 4].fill(0);
    }
    let all = [Format::Kingbus, Format::Debezium, Format::Maxwell].map(|format| {
        let lines = told(
            &events,
            StreamOptions {
                format,
                ..StreamOptions::default()
            },
        );
        let line = lines
            .iter()
            .map(Value::to_string)
            .find(|line| line.contains("updated"));
        line.expect("an update")
            .replace("vvvv", "")
            .replace("TExM", "")
    });
    insta::assert_snapshot!(all.join("\n\n"));
}

#[test]
fn server_sent_events_are_the_lines_with_an_id_after_each_transaction() {
    let (file, mut out) = ("mysql-9.7/xa.binlog", Vec::new());
    let mut changes = Changes::new(StreamOptions {
        is_event_stream: true,
        ..StreamOptions::default()
    });
    let (events, mut at) = (events(file), 0);
    while at < events.len() {
        at += changes.take(&events[at..], &mut out).expect("lines");
    }
    let mut sent = str::from_utf8(&out).expect("text").split("\n\n");
    for line in lines(file) {
        let id = if line["last"] == true {
            format!("\nid: {}", line["scn"])
        } else {
            String::new()
        };
        let data = sent
            .next()
            .and_then(|event| event.strip_prefix("data: ")?.strip_suffix(&id));
        assert_eq!(
            serde_json::from_str(data.expect("an event")).ok(),
            Some(line)
        );
    }
}

#[test]
fn names_change_with_the_transaction_that_the_history_says() {
    let file = "mysql-9.7/json-partial.binlog";
    let renamed = of(&lines(file), "update")[1]["scn"]
        .as_u64()
        .expect("a number");
    let mut history = History::default();
    for (number, text) in [
        (0, "CREATE TABLE c.j (a INT KEY, b JSON, c JSON)"),
        (renamed, "ALTER TABLE c.j CHANGE a z INT"),
    ] {
        history.follow(
            number,
            &Statement {
                text: text.into(),
                ..Statement::default()
            },
        );
    }
    history.until = 1_000;
    let told = told(
        &events(file),
        StreamOptions {
            history: Some(history.into()),
            ..StreamOptions::default()
        },
    );
    let keys: Vec<_> = of(&told, "update")
        .iter()
        .map(|line| line["before"].clone())
        .collect();
    assert_eq!(
        keys,
        [json!({ "a": 1 }), json!({ "z": 1 }), json!({ "z": 1 })]
    );
}

#[test]
fn a_reader_does_not_remember_every_table() {
    let mut events = events("mysql-9.7/json-partial.binlog");
    let (bounds, mut changes) = (bounds(&events), Changes::new(StreamOptions::default()));
    let gtids = bounds
        .iter()
        .rev()
        .skip(1)
        .find(|at| events[*at + 4] == kind::GTID);
    let last = *gtids.expect("a transaction");
    changes
        .take(&events[..last], &mut Vec::new())
        .expect("lines");
    for id in 0..3_000u16 {
        for pair in bounds.windows(2) {
            if matches!(
                events[pair[0] + 4],
                kind::TABLE_MAP | kind::PARTIAL_UPDATE_ROWS
            ) {
                events[pair[0] + HEADER_LEN..][..2].copy_from_slice(&id.to_le_bytes());
            }
        }
        changes
            .take(&events[last..], &mut Vec::new())
            .expect("lines");
    }
    assert!((1..2_000).contains(&format!("{changes:?}").matches("Described").count()));
}

#[test]
fn partial_json_updates_are_reported_as_diffs() {
    let lines = lines("mysql-9.7/json-partial.binlog");
    let changed: Vec<&Value> = of(&lines, "update")
        .iter()
        .map(|line| &line["changed"]["@2"])
        .collect();
    let expected = [
        json!([{ "op": "replace", "path": "$.b[0]", "value": 99 }]),
        json!([{ "op": "remove", "path": "$.c" }]),
        json!([{ "op": "replace", "path": "$.a", "value": "short" }]),
    ];
    assert_eq!(changed, expected.iter().collect::<Vec<_>>());
}

#[test]
fn non_row_events_are_reported_by_kind() {
    let xa = lines("mysql-9.7/xa.binlog");
    let prepared: Vec<&Value> = xa.iter().filter(|line| !line["xa"].is_null()).collect();
    let names: Vec<&str> = prepared
        .iter()
        .filter_map(|line| line["op"].as_str())
        .collect();
    assert!(
        names.contains(&"insert") && names.contains(&"xa commit") && names.contains(&"xa rollback"),
        "{names:?}"
    );
    let statements = lines("mysql-9.7/statement.binlog");
    assert!(!of(&statements, "statement").is_empty() && of(&statements, "insert").is_empty());
    let ctas = lines("mysql-9.7/atomic-ddl-ctas.binlog");
    let made = ctas.iter().position(|line| {
        line["text"]
            .as_str()
            .is_some_and(|text| text.ends_with("START TRANSACTION"))
    });
    let made = made.expect("a table that begins with rows");
    assert_eq!(
        (&ctas[made]["last"], &ctas[made + 1]["op"]),
        (&Value::Null, &json!("insert"))
    );
    assert_eq!(ctas[made]["scn"], ctas[made + 1]["scn"]);
}

#[test]
fn compressed_transactions_say_the_same_as_others() {
    let lines = lines("mysql-9.7/transaction-payload.binlog");
    let changed = lines.iter().filter(|line| !line["table"].is_null());
    assert!(changed.count() > 10 && of(&lines, "unreadable").is_empty());
}

#[test]
fn only_selected_tables_are_reported_and_the_scn_counts_all() {
    let file = events("mysql-9.7/row-full-metadata.binlog");
    let all = lines_of([&*file], "").expect("lines");
    let table = all
        .iter()
        .find(|line| !line["after"].is_null())
        .expect("a row");
    let name = format!(
        "{}.{}",
        table["database"].as_str().expect("text"),
        table["table"].as_str().expect("text")
    );
    let wanted = lines_of([&*file], &name).expect("lines");
    let others = lines_of([&*file], &format!("!{name}")).expect("lines");
    assert!(
        !wanted.is_empty()
            && wanted
                .iter()
                .all(|line| all.iter().any(|one| one["scn"] == line["scn"]))
    );
    let is_it =
        |line: &Value| line["table"] == table["table"] && line["database"] == table["database"];
    assert!(
        wanted
            .iter()
            .all(|line| is_it(line) || line["table"].is_null())
    );
    assert!(!others.iter().any(is_it));
    // The store announces its current SCN.
    let clock = make_scn_event(1_000);
    let later = lines_of([&clock[..], &file], "").expect("lines");
    let moved = |line: &Value| line["scn"].as_u64().expect("a number") + 1_000;
    let expected: Vec<u64> = all.iter().map(moved).collect();
    let scns: Vec<u64> = later
        .iter()
        .filter_map(|line| line["scn"].as_u64())
        .collect();
    assert_eq!(scns, expected);
}

/// Returns the start offset of each event, and the end offset of the last one.
fn bounds(events: &[u8]) -> Vec<usize> {
    let mut bounds = vec![0];
    while let Some(head) = Header::parse(&events[bounds[bounds.len() - 1]..]) {
        bounds.push(bounds[bounds.len() - 1] + head.len as usize);
    }
    bounds
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn pieces_say_the_same_as_the_whole(
        file in 0..FILES.len(),
        cuts in prop::collection::vec(0.0..1.0, 0..20),
    ) {
        let events = events(FILES[file]);
        let mut cuts: Vec<usize> = cuts.iter().map(|cut| (events.len() as f64 * cut) as usize).collect();
        cuts.push(events.len());
        cuts.sort_unstable();
        let mut from = 0;
        let mut pieces = Vec::new();
        for cut in cuts {
            pieces.push(&events[from..cut]);
            from = cut;
        }
        prop_assert_eq!(lines_of(pieces, "").expect("lines"), lines(FILES[file]));
    }

    #[test]
    fn any_bytes_in_events_end_in_lines_or_an_error(
        file in 0..FILES.len(),
        flips in prop::collection::vec((0.0..1.0, any::<u8>()), 1..30),
        tolerant in any::<bool>(),
        format in prop::sample::select(&[Format::Kingbus, Format::Debezium, Format::Maxwell]),
    ) {
        let mut events = events(FILES[file]);
        let bounds = bounds(&events);
        for (place, byte) in flips {
            let at = (events.len() as f64 * place) as usize;
            let begins = bounds[bounds.partition_point(|bound| *bound <= at) - 1];
            if at - begins >= HEADER_LEN {
                events[at] = byte;
            }
        }
        let history = Some(Default::default());
        let told = told(&events, StreamOptions { format, tolerant, history, ..StreamOptions::default() });
        prop_assert!(!tolerant || told.iter().all(|line| line["text"] != "unreadable"));
    }

    #[test]
    fn any_statement_leaves_a_history_that_reads_back(
        first in prop::sample::select(&["CREATE TABLE t (", "ALTER TABLE t", "DROP", "RENAME TABLE"]),
        words in prop::collection::vec(prop::sample::select(WORDS.split(' ').collect::<Vec<_>>()), 0..12),
    ) {
        let mut history = History::default();
        let texts = ["CREATE TABLE t (a INT KEY, b TEXT)".to_owned(), format!("{first} {}", words.join(" "))];
        for (number, text) in (1..).zip(texts) {
            history.follow(number, &Statement { text: text.into(), ..Statement::default() });
        }
        let stored = history.encode(kingbus_base::version::Version::LAST).expect("short");
        prop_assert_eq!(History::decode(&stored), Some(history));
    }
}

const WORDS: &str = "a b t é ( ) , . ' ` \\ /* */ /*! -- ADD DROP CHANGE MODIFY RENAME COLUMN TO TABLE INT \
                     ENUM 'x' FIRST AFTER PRIMARY KEY CONVERT CHARSET LIKE INDEX";

/// Returns all output lines, plus a final one that says why the stream ended.
fn told(mut events: &[u8], wanted: StreamOptions) -> Vec<Value> {
    let (mut changes, mut all, mut why) = (Changes::new(wanted), Vec::new(), "end");
    while (!events.is_empty() || changes.has_more()) && !changes.is_done() && why == "end" {
        let mut out = Vec::new();
        match changes.take(events, &mut out) {
            Ok(taken) => events = &events[taken..],
            Err(_) => why = "unreadable",
        }
        all.append(&mut out);
    }
    changes.put_error(&mut all, &Refusal::rejected(why));
    let text = String::from_utf8(all).expect("text");
    text.lines()
        .map(|line| serde_json::from_str(line).expect(line))
        .collect()
}

#[test]
fn stream_ends_after_the_requested_transaction() {
    let until = Some(Scn(3));
    let told = told(
        &events("mysql-9.7/ddl.binlog"),
        StreamOptions {
            until,
            ..StreamOptions::default()
        },
    );
    assert_eq!(
        told.iter().filter_map(|line| line["scn"].as_u64()).max(),
        Some(3)
    );
}

#[test]
fn history_names_columns_until_a_transaction_is_skipped() {
    let file = events("mysql-5.6/row-types.binlog");
    let wanted = StreamOptions {
        history: Some(Default::default()),
        ..StreamOptions::default()
    };
    let named = told(&file, wanted.clone());
    let first = of(&named, "insert")[0];
    assert!(
        first["names"] == "history" && first["after"]["id"].is_number(),
        "{first}"
    );
    let is = |at: &usize, kind| Header::parse(&file[*at..]).is_some_and(|head| head.kind == kind);
    let before = bounds(&file)
        .into_iter()
        .take_while(|at| !is(at, kind::TABLE_MAP));
    let (made, filled) = file.split_at(
        before
            .filter(|at| is(at, kind::GTID))
            .last()
            .expect("it has rows"),
    );
    let unnamed = told(&[made, &make_scn_event(1_000), filled].concat(), wanted);
    assert_eq!(
        of(&unnamed, "insert")[0]["after"]["@1"],
        first["after"]["id"]
    );
}

#[test]
fn a_clock_is_no_event_of_a_source() {
    let event = make_scn_event(7);
    let head = Header::parse(&event).expect("a header");
    assert_eq!(
        (head.kind, head.flags & flags::ARTIFICIAL),
        (kind::IGNORABLE, flags::ARTIFICIAL)
    );
    assert_eq!(event.len(), HEADER_LEN + 8);
}

#[test]
fn each_line_for_debezium_has_the_position_of_its_own_event() {
    for file in [
        "mysql-9.7/ddl.binlog",
        "mysql-9.7/transaction-payload.binlog",
    ] {
        let (events, format) = (events(file), Format::Debezium);
        let mut lines = told(
            &events,
            StreamOptions {
                format,
                ..StreamOptions::default()
            },
        );
        lines.retain(|line| line["source"].is_object());
        let position = |line: &Value| line["source"]["pos"].as_u64().expect("a position") as usize;
        assert!(lines.len() > 1);
        for pair in lines
            .windows(2)
            .filter(|pair| pair[0]["scn"] != pair[1]["scn"])
        {
            assert!(position(&pair[0]) < position(&pair[1]), "{pair:?}");
            assert!(bounds(&events).contains(&(position(&pair[1]) - MAGIC_LEN)));
        }
    }
}
