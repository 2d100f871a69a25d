//! Tests that what a request or a token excludes appears nowhere in the stream.

use kingbus_rows::Format;
use kingbus_schema::Selection;

use super::*;

fn without(columns: &str) -> Selection {
    Selection::default()
        .without_columns(columns)
        .expect("patterns")
}

#[test]
fn excluded_column_is_in_no_row_schema_or_statement() {
    let store = Store::new(&[
        query("CREATE TABLE t (id INT KEY, v LONGTEXT COMMENT 'secret')"),
        committed(&[
            insert("t", [1], b"secret"),
            insert("_t_gho", [1], b"secret"),
            query("UPDATE t SET v = 'secret'"),
        ]),
    ]);
    for format in [Format::Kingbus, Format::Debezium, Format::Maxwell] {
        for (filter, privileges) in [("d.t.V", ""), ("", "*.*.v")] {
            let (filter, privileges, with_schema) = (
                without(filter),
                without(privileges),
                format == Format::Debezium,
            );
            let text = store
                .read(
                    0,
                    StreamOptions {
                        filter,
                        privileges,
                        format,
                        with_schema,
                        ..tables("")
                    },
                )
                .expect("readable");
            assert!(
                text.lines().count() == 4 && text.contains(r#"{"id":1}"#),
                "{text}"
            );
            assert!(
                !text.contains("secret") && !text.contains(r#""v""#),
                "{text}"
            );
        }
    }
    let lines = store.lines(
        1,
        StreamOptions {
            filter: without("d.t.id"),
            ..tables("")
        },
    );
    assert_eq!(summary(&lines[..1], &["/key", "/after"]), ["{v:secret}"]);
}

#[test]
fn rows_without_column_names_are_withheld_if_a_column_is_excluded() {
    let unnamed = insert_without_names("t", b"secret");
    let options = StreamOptions {
        privileges: without("d.t.v"),
        tolerant: true,
        ..tables("")
    };
    let lines = Store::new(&[committed(&[unnamed])]).lines(0, options);
    assert_eq!(
        summary(&lines, &["/op", "/table", "/after"]),
        ["unreadable t"]
    );
}

#[test]
fn filtered_stream_has_no_account_statements() {
    let store = Store::new(
        &[
            "CREATE USER u IDENTIFIED WITH 'p' AS 'hash'",
            "GRANT ALL ON d.* TO u",
            "DROP PROCEDURE p",
        ]
        .map(query),
    );
    assert_eq!(
        summary(&store.lines(0, tables("")), &["/text"]),
        [
            "CREATE USER u IDENTIFIED ...",
            "GRANT ALL ON d.* TO u",
            "DROP PROCEDURE p"
        ]
    );
    assert_eq!(
        summary(&store.lines(0, tables("d.*")), &["/text"]),
        ["DROP PROCEDURE p"]
    );
}

#[test]
fn exclusion_that_names_nothing_is_reported_within_the_privileges() {
    let store = Store::new(
        &[
            "CREATE DATABASE d",
            "CREATE TABLE t (email TEXT)",
            "DROP TABLE gone",
        ]
        .map(query),
    );
    let filter = tables("!d.t,!d.gone,!d.never,!d.hidden,!d.tmp*")
        .filter
        .without_columns("d.t.Email,d.t.emial")
        .expect("patterns");
    let options = StreamOptions {
        filter,
        privileges: tables("!d.hidden").filter,
        history: store.history(),
        ..tables("")
    };
    let warnings = summary(&store.lines(3, options), &["/text"]);
    assert!(
        warnings
            .iter()
            .filter_map(|text| text.split(' ').next())
            .eq(["d.t.emial", "d.never"]),
        "{warnings:?}"
    );
}

#[test]
fn statement_text_is_omitted_if_it_could_have_rows_of_an_excluded_table() {
    let store = Store::new(&[committed(&[query("INSERT INTO cards VALUES ('secret')")])]);
    assert_eq!(
        summary(&store.lines(0, tables("!d.cards")), &["/op", "/text"]),
        ["statement"]
    );
}

#[test]
fn hash_is_the_same_in_all_formats_and_serves_as_the_key() {
    // Test case 2 of RFC 4231.
    let hash = "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843";
    let store = Store::new(&[committed(&[insert(
        "t",
        [1],
        b"what do ya want for nothing?",
    )])]);
    let line = |masks, format| {
        let filter = Selection::default()
            .with_masks(masks, "Jefe")
            .expect("patterns");
        store
            .lines(
                0,
                StreamOptions {
                    filter,
                    format,
                    with_schema: format == Format::Debezium,
                    ..tables("")
                },
            )
            .remove(0)
    };
    let native = line("d.t.*", Format::Kingbus);
    assert!(native["after"]["v"] == hash && native["key"]["id"].is_string());
    assert_eq!(line("d.t.*", Format::Maxwell)["data"], native["after"]);
    let debezium = line("d.t.*", Format::Debezium);
    assert_eq!(debezium["payload"]["after"], native["after"]);
    assert_eq!(
        debezium["schema"]["fields"][1]["fields"][0]["type"],
        "string"
    );
    let constant = line("d.t.id=x", Format::Kingbus);
    assert!(constant["after"]["id"] == "x" && constant["key"].is_null());
}

#[test]
fn renamed_column_is_hidden_or_its_rows_are_withheld() {
    for rename in [
        "ALTER TABLE t CHANGE old v LONGTEXT",
        "FLUSH TABLES /* the rename is not logged */",
    ] {
        let store = Store::new(&[
            query("CREATE TABLE t (id INT KEY, old LONGTEXT)"),
            query(rename),
            committed(&[insert("t", [1], b"secret")]),
        ]);
        let last = |after, history| {
            let options = StreamOptions {
                privileges: without("d.t.old"),
                tolerant: true,
                history,
                ..tables("")
            };
            summary(&store.lines(after, options), &["/op", "/after"])
                .pop()
                .expect("a line")
        };
        let is_logged = rename.starts_with("ALTER");
        let mut history = store.history().expect("a history");
        if !is_logged {
            assert_eq!(last(2, Some(history.clone())), "unreadable");
            let confirmed = std::sync::Arc::make_mut(&mut history).confirm_vanished("d.t.old");
            confirmed.expect("it has existed");
        }
        assert_eq!(last(2, Some(history)), "insert {id:1}");
        assert_eq!(last(2, None), "unreadable");
        assert_eq!(
            last(0, None),
            if is_logged {
                "insert {id:1}"
            } else {
                "unreadable"
            }
        );
    }
}

#[test]
fn typo_in_a_token_ends_a_stream_that_has_started_without_a_history() {
    let store = Store::new(&[
        query("CREATE DATABASE d"),
        query("CREATE TABLE cards (id INT, v BLOB)"),
        committed(&[insert("cards", [1], b"secret")]),
    ]);
    let mut changes = Changes::new(StreamOptions {
        privileges: tables("d.*,!d.crads").filter,
        ..tables("")
    });
    changes.share_history(store.history());
    let mut all = Vec::new();
    let error = store
        .dump(Scn(2), &mut changes, &mut all)
        .expect_err("it is misspelled");
    assert!(
        error.text.contains("d.crads does not exist") && all.is_empty(),
        "{error:?}"
    );
}

#[test]
fn cached_table_map_gets_the_rules_of_a_table_that_is_swapped_in() {
    let store = Store::new(&[
        committed(&[insert("t", [1], b"open")]),
        query("RENAME TABLE t TO spare, u TO t"),
        committed(&[insert("t", [2], b"secret")]),
    ]);
    let options = StreamOptions {
        filter: without("d.u.v"),
        ..tables("")
    };
    let text = store.read(0, options).expect("readable");
    assert!(
        text.contains("open") && text.contains(r#"{"id":2}"#) && !text.contains("secret"),
        "{text}"
    );
}
