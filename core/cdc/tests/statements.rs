//! Tests how statements appear in the change stream, how they update the schema history, and how
//! they are searched.

use kingbus_api::refusal::Refusal;
use kingbus_archive::TextSearch;
use kingbus_binlog::event::{MAGIC, kind};
use kingbus_cdc::{Changes, StreamOptions};
use kingbus_fixtures::binlog::Binlog;
use kingbus_schema::History;
use serde_json::Value;

/// Builds one transaction per list of statements, without adding BEGIN or COMMIT.
fn events(transactions: &[&[&str]]) -> Vec<u8> {
    let mut binlog = Binlog::new(true);
    for texts in transactions {
        binlog.gtid();
        for text in *texts {
            match *text {
                "INCIDENT" => binlog.event(kind::INCIDENT, &[1, 0, 0]),
                "UNKNOWN" => binlog.event(172, &[]),
                text => binlog.query(text),
            }
        }
    }
    binlog.event(kind::STOP, &[]);
    binlog.bytes
}

/// Returns the output lines for a reader of these tables, ending with a heartbeat.
fn told(transactions: &[&[&str]], tables: &str) -> Vec<Value> {
    let filter = tables.parse().expect("tables");
    let (mut changes, mut out) = (
        Changes::new(StreamOptions {
            filter,
            ..StreamOptions::default()
        }),
        Vec::new(),
    );
    let events = events(transactions);
    let mut rest = &events[..];
    while !rest.is_empty() {
        let mut more = Vec::new();
        rest = &rest[changes.take(rest, &mut more).expect("it can be read")..];
        out.append(&mut more);
    }
    changes.put_heartbeat(&mut out);
    let lines = str::from_utf8(&out).expect("text").lines();
    lines
        .map(|line| serde_json::from_str(line).expect(line))
        .collect()
}

#[test]
fn each_way_to_end_a_transaction_ends_it() {
    let change = "DELETE FROM d.t";
    let cases: [(&[&str], &[&str]); 6] = [
        (&["DROP TABLE d.t"], &["ddl"]),
        (&[change], &["statement"]),
        (&["INCIDENT"], &["incident"]),
        (
            &["BEGIN", change, change, "COMMIT"],
            &["statement", "statement"],
        ),
        (&["BEGIN", change, "ROLLBACK"], &["statement", "rollback"]),
        (&["XA COMMIT X'01',X'',1"], &["xa commit"]),
    ];
    for (texts, ops) in cases {
        let lines = told(&[texts], "");
        let (heartbeat, lines) = lines.split_last().expect("lines");
        assert!(
            heartbeat["op"] == "heartbeat" && heartbeat["scn"] == 1,
            "{texts:?}"
        );
        assert!(lines.iter().map(|line| &line["op"]).eq(ops), "{lines:?}");
        assert_eq!(
            lines.iter().position(|line| line["last"] == true),
            Some(ops.len() - 1)
        );
    }
}

#[test]
fn event_of_an_unknown_type_is_not_skipped() {
    let events = events(&[&["BEGIN", "UNKNOWN", "COMMIT"]]);
    let mut changes = Changes::new(StreamOptions::default());
    let error = changes
        .take(&events, &mut Vec::new())
        .expect_err("it may have rows");
    assert!(error.text.contains("unknown event type 172"), "{error:?}");
}

#[test]
fn heartbeats_warn_until_a_table_has_matched() {
    for (tables, warns) in [("d.t", false), ("d.T", true), ("", false)] {
        let lines = told(&[&["CREATE TABLE d.t (a INT)"]], tables);
        assert_eq!(
            lines.last().expect("a heartbeat")["text"].is_string(),
            warns,
            "{tables}"
        );
    }
}

#[test]
fn a_long_statement_is_cut_and_says_so() {
    let long = format!("INSERT INTO d.t VALUES ('{}')", "é".repeat(1 << 20));
    let lines = told(&[&["DELETE FROM d.t"], &[&long]], "");
    let text = lines[1]["text"].as_str().expect("text");
    assert!(long.starts_with(text) && text.len() < long.len());
    assert!(lines[0]["cut"].is_null() && lines[1]["cut"] == true);
}

#[test]
fn a_history_that_is_brought_up_to_date_keeps_the_past() {
    let texts = ["CREATE TABLE d.t (a INT)", "ALTER TABLE d.t ADD b INT"];
    let after = || {
        let mut changes = Changes::for_history(History::default().into());
        let events = events(&[&texts[..1], &texts[1..]]);
        changes
            .take(&events, &mut Vec::new())
            .expect("it is tolerant");
        changes.into_history().expect("it had one")
    };
    let columns = |history: &History| {
        history
            .tables()
            .map(|(_, all)| all.map(|all| all.join(" ")))
            .collect::<Vec<_>>()
    };
    let (history, mut present) = (after(), after());
    assert_eq!(
        (history.until, columns(&history)),
        (2, vec![Some("a b".to_owned())])
    );
    present.forget_before(2);
    assert_ne!(history, present);
}

/// Otherwise a browser would resume after transaction 0.
#[test]
fn an_error_before_the_first_transaction_has_no_resume_id() {
    let (is_event_stream, mut out) = (true, Vec::new());
    Changes::new(StreamOptions {
        is_event_stream,
        ..StreamOptions::default()
    })
    .put_error(&mut out, &Refusal::rejected("why"));
    let text = String::from_utf8(out).expect("text");
    assert!(
        text.starts_with("data: ") && !text.contains("id:"),
        "{text}"
    );
}

#[test]
fn a_history_takes_no_statement_twice() {
    let swap = "RENAME TABLE d.a TO d.x, d.b TO d.a, d.x TO d.b";
    let events = events(&[
        &["CREATE TABLE d.a (a INT)"],
        &["CREATE TABLE d.b (b INT)"],
        &[swap],
    ]);
    let follow = |history: History| {
        let mut changes = Changes::for_history(history.into());
        changes
            .take(&events, &mut Vec::new())
            .expect("it is tolerant");
        changes.into_history().expect("it had one")
    };
    let once = follow(History::default());
    assert_eq!(follow(once.clone()), once);
}

#[test]
fn a_text_finds_each_transaction_once() {
    let change = "DELETE FROM d.t";
    let events = events(&[
        &["BEGIN", change, change, "COMMIT"],
        &["DROP TABLE d.u"],
        &[change],
    ]);
    let mut found = Vec::new();
    let file = [&MAGIC, &events[..]].concat();
    let searched =
        TextSearch::new("delete from").take(&file, |one| found.push(one.transaction.gtid.gno));
    assert_eq!((searched, found), (Ok(()), vec![1, 3]));
}
