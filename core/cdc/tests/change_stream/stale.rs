//! Tests that a sink's stream reports the rows that change without row events.

use kingbus_binlog::event::{kind, make_scn_event};
use kingbus_cdc::event::{self, Encoding};
use kingbus_cdc::{Changes, StreamOptions};

use super::{Event, Store, committed, query, tables};

/// Returns what a transaction makes stale in the database `other`, which has a child of `d.p`.
fn stale(transaction: Vec<Event>, source_logs_cascades: bool) -> String {
    let store = Store::new(&[
        query(
            "CREATE TABLE other.c (id INT, FOREIGN KEY (id) REFERENCES d.p (id) ON DELETE CASCADE)",
        ),
        transaction,
    ]);
    let mut options = sink_options(&store);
    options.source.logs_cascades = source_logs_cascades;
    marks(&store, 0, options)
}

fn sink_options(store: &Store) -> StreamOptions {
    StreamOptions {
        history: store.history(),
        snapshot: Some(Default::default()),
        events: Some(Encoding::Line),
        ..tables("other.*")
    }
}

fn marks(store: &Store, after: usize, options: StreamOptions) -> String {
    let mut changes = Changes::new(options);
    let dump = [
        make_scn_event(after as u64),
        store.transactions[after..].concat(),
    ]
    .concat();
    let mut rest = &dump[..];
    let mut marks = Vec::new();
    while !rest.is_empty() || changes.has_more() {
        if changes.wants_history() {
            changes.share_history(store.history());
        }
        let mut out = Vec::new();
        rest = &rest[changes.take(rest, &mut out).expect("readable")..];
        for event in changes.events(out) {
            if let event::Event::Stale { tables, reason, .. } = event {
                marks.push(format!("{tables} {}", reason.as_str()));
            }
        }
    }
    marks.join(", ")
}

/// Changes `d.p`, whose only column is a `TIMESTAMP(6)`. `images` starts with the bitmaps of columns.
fn change_parent(event_kind: u8, flags: u8, images: &[u8]) -> Vec<Event> {
    let map = b"\x07\0\0\0\0\0\0\0\x01d\0\x01p\0\x01\x11\x01\x06\0".to_vec();
    let rows = [&[7, 0, 0, 0, 0, 0, flags, 0, 1], images].concat();
    committed(&[vec![(kind::TABLE_MAP, map), (event_kind, rows)]])
}

#[test]
fn statement_cascades_into_a_database_that_it_does_not_list() {
    let body = b"\0\0\0\0\0\0\0\0\x01\0\0\x04\0\x0c\x01d\0d\0DELETE FROM p".to_vec();
    assert_eq!(stale(vec![(kind::QUERY, body)], true), "other.c cascade");
}

#[test]
fn alter_waits_for_a_definition_that_the_stream_does_not_have() {
    let unread = Store::new(&[query("FLUSH TABLES")]);
    for (first, expected) in [
        ("CREATE TABLE other.t (id INT KEY, v INT)", ""),
        ("FLUSH TABLES", "other.t key-changed"),
    ] {
        let store = Store::new(&[query(first), query("ALTER TABLE other.t MODIFY v BIGINT")]);
        assert_eq!(marks(&store, 1, sink_options(&unread)), expected);
    }
}

#[test]
fn analyzed_statement_is_a_write() {
    assert_eq!(
        stale(query("ANALYZE FORMAT=JSON DELETE FROM p"), false),
        "other.* statement"
    );
    assert_eq!(stale(query("ANALYZE TABLE p"), false), "");
}

#[test]
fn cascade_from_before_the_source_logged_them_is_reported() {
    for (flags, expected) in [(0x01, "other.c cascade"), (0x11, "")] {
        let delete = change_parent(kind::DELETE_ROWS_V1, flags, b"\x01\0time\0\0\0");
        assert_eq!(stale(delete, true), expected);
    }
}

#[test]
fn end_of_a_row_version_cascades_as_a_delete() {
    for (old_end, expected) in [
        (b"\x7f\xff\xff\xff\x0f\x42\x3f", "other.c cascade"),
        (b"past\0\0\0", ""),
    ] {
        let images = [&b"\x01\x01\0"[..], old_end, b"\0time\0\0\0"].concat();
        let mut update = change_parent(kind::UPDATE_ROWS_V1, 1, &images);
        update[0] = (kind::MARIADB_GTID, [&[1][..], &[0; 18]].concat());
        assert_eq!(stale(update, false), expected);
    }
}
