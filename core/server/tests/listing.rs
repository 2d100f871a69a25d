//! Tests SHOW BINLOG EVENTS against a real server's output for the same files (see
//! `corpus/README.md`).

use std::path::Path;

use kingbus_archive::TextSearch;
use kingbus_binlog::event::listing::{FIRST_BYTES, INFO_BYTES_MAX, Listing, ListingRow};
use kingbus_binlog::event::{Header, kind, make_rotate};
use kingbus_server::{EventRow, EventRows, Events};
use proptest::prelude::*;

fn read(file: &str) -> Vec<u8> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../corpus")
        .join(file);
    std::fs::read(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

/// The rows of a file as `mysql --batch` prints them.
fn listed(file: &str) -> Vec<String> {
    let bytes = read(file);
    let mut listing = Listing::default();
    let mut rows = Vec::new();
    let mut position = 4;
    while let Some(head) = Header::parse(&bytes[position..]) {
        let end = position + head.len as usize;
        let event = &bytes[position..end];
        rows.push(row(position, end, listing.describe(event)));
        rows.extend(listing.inside(event).map(|inside| row(end, end, inside)));
        position = end;
    }
    rows
}

fn row(position: usize, end: usize, listed: ListingRow) -> String {
    let ListingRow {
        kind,
        server_id,
        info,
    } = listed;
    let mut escaped = info.replace('\\', "\\\\");
    for (character, name) in [('\n', "\\n"), ('\t', "\\t"), ('\0', "\\0")] {
        escaped = escaped.replace(character, name);
    }
    format!("{position}\t{kind}\t{server_id}\t{end}\t{escaped}")
}

#[test]
fn a_real_server_lists_the_same() {
    let expected = read("show-binlog-events.tsv");
    let expected = String::from_utf8_lossy(&expected);
    let rows = expected.lines().skip(1);
    let rows: Vec<_> = rows.filter_map(|line| line.split_once('\t')).collect();
    let files = rows.chunk_by(|(one, _), (other, _)| one == other);
    let mut compared = 0;
    for rows in files {
        let file = rows[0].0;
        let found = listed(file);
        for (found, (_, expected)) in found.iter().zip(rows) {
            assert_eq!(found, expected, "{file}");
        }
        assert_eq!(found.len(), rows.len(), "{file}");
        compared += 1;
    }
    assert_eq!(compared, 33);
}

#[test]
fn a_dump_is_listed_as_its_file_is_and_within_its_limit() {
    let file = "mysql-9.7/transaction-payload.binlog";
    let (all, named) = (listed(file), make_rotate(1, "binlog.000001", 4, true));
    let dump = [&named, &read(file)[4..]].concat().repeat(2);
    for (offset, rows) in [
        (0, None),
        (0, Some(0)),
        (3, Some(1)),
        (9, Some(20)),
        (9_999, None),
    ] {
        let mut made = EventRows::new(Events {
            file: None,
            from: None,
            offset,
            rows,
        });
        assert!(made.take(&dump[..named.len() + 30]) && !made.take(&dump[named.len() + 30..]));
        let made = made.rows().expect("few").into_iter().map(
            |EventRow {
                 position,
                 end,
                 kind,
                 server_id,
                 info,
                 ..
             }| {
                row(
                    position as usize,
                    end as usize,
                    ListingRow {
                        kind,
                        server_id,
                        info,
                    },
                )
            },
        );
        let due = all
            .iter()
            .skip(offset as usize)
            .take(rows.unwrap_or(u64::MAX) as usize);
        assert!(made.eq(due.cloned()), "{offset}, {rows:?}");
    }
}

#[test]
fn a_search_finds_the_statements_that_are_listed() {
    for file in [
        "mysql-5.6/ddl.binlog",
        "mysql-9.7/ddl.binlog",
        "mysql-9.7/no-checksum.binlog",
    ] {
        let mut found = Vec::new();
        TextSearch::new("create  `TABLE`")
            .take(&read(file), |one| found.push(one))
            .expect("a file");
        assert_eq!(
            found.len(),
            listed(file)
                .iter()
                .filter(|row| row.contains("CREATE TABLE"))
                .count()
        );
        let last = found.last().expect("there is one");
        assert_eq!(
            last.previous.map(|gtid| gtid.gno + 1),
            Some(last.transaction.gtid.gno)
        );
    }
}

fn event(kind: u8, body: &[u8]) -> Vec<u8> {
    let head = Header {
        kind,
        len: (19 + body.len() + 4) as u32,
        ..Header::default()
    };
    [&head.encode(), body, &[0; 4]].concat()
}

#[test]
fn a_long_text_is_cut_between_characters_and_needs_only_the_first_bytes() {
    let statement = "ä".repeat(FIRST_BYTES);
    let body = [&[0], statement.as_bytes()].concat();
    let event = event(kind::ROWS_QUERY, &body);
    let whole = Listing::default().describe(&event);
    assert!((INFO_BYTES_MAX - 1..=INFO_BYTES_MAX).contains(&whole.info.len()));
    assert!(whole.info.starts_with("# ä") && whole.info.ends_with('ä'));
    assert_eq!(Listing::default().describe(&event[..FIRST_BYTES]), whole);
}

#[test]
fn a_long_set_is_read_as_far_as_it_is_shown() {
    let mut body = 1u64.to_le_bytes().to_vec();
    body.extend([7; 16]);
    body.extend(u64::MAX.to_le_bytes());
    for first in (1..200_000u64).step_by(2) {
        body.extend(first.to_le_bytes());
        body.extend((first + 1).to_le_bytes());
    }
    let event = event(kind::PREVIOUS_GTIDS, &body);
    let whole = Listing::default().describe(&event);
    assert_eq!(whole.info.len(), INFO_BYTES_MAX);
    assert_eq!(Listing::default().describe(&event[..FIRST_BYTES]), whole);
}

#[test]
fn events_of_a_cut_transaction_are_listed_as_far_as_they_reach() {
    let bytes = read("mysql-9.7/transaction-payload.binlog");
    let payload = &bytes[1539..1841];
    let all: Vec<_> = Listing::default().inside(payload).collect();
    assert_eq!(all.len(), 12);
    for len in 0..payload.len() {
        let some: Vec<_> = Listing::default().inside(&payload[..len]).collect();
        assert!(all.starts_with(&some));
    }
}

proptest! {
    #[test]
    fn any_bytes_are_described(kind: u8, server_id: u32, flags: u16, len: Option<u32>, body: Vec<u8>) {
        let mut bytes = event(kind, &body);
        let head = Header::parse(&bytes).unwrap();
        let len = len.unwrap_or(head.len).max(19);
        bytes[..19].copy_from_slice(&Header { server_id, flags, len, ..head }.encode());
        let mut listing = Listing::default();
        prop_assert!(listing.describe(&bytes).info.len() <= INFO_BYTES_MAX);
        prop_assert!(listing.inside(&bytes).count() <= bytes.len());
        listing.describe(&body);
    }

    #[test]
    fn real_events_with_other_bytes_in_them_are_described(
        file in prop::sample::select(vec![
            "hand-made/every-kind.binlog",
            "mysql-9.7/transaction-payload.binlog",
            "mysql-9.7/tagged-gtids.binlog",
        ]),
        changes in prop::collection::vec((19usize..400, any::<u8>()), 1..4),
    ) {
        let bytes = read(file);
        let mut rest = &bytes[4..];
        while let Some(head) = Header::parse(rest) {
            let (event, behind) = rest.split_at(head.len as usize);
            let mut event = event.to_vec();
            for (place, byte) in &changes {
                let place = 19 + place % (event.len() - 19).max(1);
                if let Some(at) = event.get_mut(place) {
                    *at = *byte;
                }
            }
            let mut listing = Listing::default();
            prop_assert!(listing.describe(&event).info.len() <= INFO_BYTES_MAX);
            prop_assert!(listing.inside(&event).take(1000).all(|row| row.info.len() <= INFO_BYTES_MAX));
            rest = behind;
        }
    }
}
