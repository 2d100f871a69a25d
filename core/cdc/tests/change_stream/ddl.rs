//! Tests what a consumer learns about DDL.

use kingbus_rows::Format;
use kingbus_schema::SourceTraits;
use serde_json::json;

use super::*;

fn with_history(options: StreamOptions) -> StreamOptions {
    StreamOptions {
        history: Some(Default::default()),
        ..options
    }
}

#[test]
fn ddl_has_its_kind_names_and_resulting_columns() {
    let store = Store::new(
        &[
            "CREATE TABLE t (id INT KEY)",
            "ALTER TABLE t ADD n DEC(5, 2) FIRST",
            "TRUNCATE t",
            "RENAME TABLE t TO u",
            "DROP TABLE u",
            "DROP DATABASE d",
        ]
        .map(query),
    );
    let lines = store.lines(0, with_history(tables("")));
    let fields = [
        "/op",
        "/kind",
        "/from/table",
        "/table",
        "/to/table",
        "/columns/0/name",
        "/unknown",
    ];
    assert_eq!(
        summary(&lines, &fields),
        [
            "ddl create t id",
            "ddl alter t n",
            "truncate truncate t",
            "ddl rename t u",
            "ddl rename t u n",
            "ddl drop u",
            "ddl drop database"
        ]
    );
    let columns = json!([
        { "name": "n", "type": "decimal(5,2)", "nullable": true },
        { "name": "id", "type": "int", "nullable": false },
    ]);
    assert_eq!(
        (&lines[1]["columns"], &lines[1]["primary_key"]),
        (&columns, &json!(["id"]))
    );
    assert_eq!(
        summary(&store.lines(0, tables(""))[..2], &fields),
        ["ddl create t id", "ddl alter t columns"]
    );
}

#[test]
fn token_for_one_table_recognizes_a_cutover_and_learns_no_other_name() {
    let store = Store::new(&[
        query("CREATE TABLE _t_gho (id INT KEY, v LONGTEXT)"),
        committed(&[insert("_t_gho", [1], b"")]),
        query("rename /* gh-ost */ table t to _t_del, _t_gho to t"),
        query("RENAME TABLE t TO secret"),
    ]);
    let privileges = tables("d.t").filter;
    let lines = store.lines(
        0,
        with_history(StreamOptions {
            privileges,
            ..tables("")
        }),
    );
    assert_eq!(
        summary(
            &lines,
            &["/table", "/from/table", "/cutover", "/columns/1/name"]
        ),
        ["t _t_gho true v", "t"]
    );
    assert!(
        lines[0]["text"].is_string()
            && lines[1]["to"] == json!({})
            && !lines[1].to_string().contains("secret")
    );
}

#[test]
fn names_are_folded_as_the_source_folds_them() {
    let source = SourceTraits {
        folds_case: Some(true),
        ..SourceTraits::default()
    };
    let store = Store::new(&[
        query("TRUNCATE D.Orders"),
        committed(&[insert("orders", [1], b"")]),
    ]);
    let lines = store.lines(
        0,
        StreamOptions {
            source,
            ..tables("d.ORDERS")
        },
    );
    assert_eq!(summary(&lines, &["/database", "/table"]), ["d orders"; 2]);
}

#[test]
fn unlogged_cascade_is_reported_once_to_those_who_follow_its_table() {
    let create = query(
        "CREATE TABLE t (id INT KEY, v LONGTEXT, FOREIGN KEY (id) REFERENCES p (id) ON DELETE CASCADE)",
    );
    let store = Store::new(&[
        create,
        committed(&[insert("t", [1], b"")]),
        committed(&[insert("p", [1], b"")]),
        query("DROP TABLE t"),
    ]);
    let history = store.history();
    let source = SourceTraits {
        logs_cascades: true,
        ..SourceTraits::default()
    };
    for (after, options, count) in [
        (0, tables("d.t"), 1),
        (0, with_history(tables("d.t")), 1),
        (
            2,
            StreamOptions {
                history,
                ..tables("d.t")
            },
            1,
        ),
        (0, tables("d.p"), 0),
        (
            0,
            StreamOptions {
                source,
                ..tables("d.t")
            },
            0,
        ),
    ] {
        assert_eq!(
            store
                .read(after, options)
                .expect("readable")
                .matches("unlogged_cascade")
                .count(),
            count
        );
    }
}

#[test]
fn stream_of_only_rows_mentions_a_truncate_in_a_comment() {
    let store = Store::new(&[
        query("CREATE TABLE t (a INT)"),
        committed(&[insert("t", [1], b"")]),
        query("TRUNCATE t"),
    ]);
    let all = StreamOptions {
        format: Format::Debezium,
        ..tables("")
    };
    assert_eq!(
        summary(&store.lines(0, all.clone()), &["/op"]),
        ["", "c", "t"]
    );
    let rows = StreamOptions {
        rows_only: true,
        ..all
    };
    assert_eq!(summary(&store.lines(0, rows.clone()), &["/op"]), ["c"]);
    let events = store
        .read(
            2,
            StreamOptions {
                is_event_stream: true,
                ..rows
            },
        )
        .expect("readable");
    assert!(
        events.starts_with(": incomplete: the truncate of d.t in transaction 3"),
        "{events}"
    );
}

#[test]
fn stream_of_only_rows_stops_at_a_statement_format_write() {
    let store = Store::new(&["CREATE TABLE t (n INT)", "UPDATE t SET n = 2"].map(query));
    let rows = StreamOptions {
        rows_only: true,
        ..tables("d.t")
    };
    let error = store.read(0, rows.clone()).expect_err("it has no rows");
    assert!(
        format!("{error:?}").contains("statement-format write"),
        "{error:?}"
    );
    let tolerant = StreamOptions {
        tolerant: true,
        ..rows
    };
    assert_eq!(summary(&store.lines(0, tolerant), &["/op"]), ["unreadable"]);
}

#[test]
fn wait_for_a_definition_is_reported_unless_a_line_is_open() {
    let named = insert("t", [1], b"");
    for (before, expected) in [
        (Vec::new(), &["1 warning schema_waiting", "2 insert"][..]),
        (named, &["2 insert", "2 insert"]),
    ] {
        let store = Store::new(&[
            query("FLUSH TABLES"),
            committed(&[before, insert_without_names("u", b"")]),
        ]);
        let dump = [make_scn_event(1), store.transactions[1].clone()].concat();
        let mut changes = Changes::new(tables(""));
        let mut out = Vec::new();
        let taken = changes.take(&dump, &mut out).expect("readable");
        assert!(changes.awaits_definition(None));
        changes.put_schema_warning(&mut out);
        changes.take(&dump[taken..], &mut out).expect("readable");
        let lines = serde_json::Deserializer::from_slice(&out).into_iter();
        let lines: Vec<Value> = lines.map(|line| line.expect("JSON")).collect();
        assert_eq!(summary(&lines, &["/scn", "/op", "/code"]), expected);
    }
}
