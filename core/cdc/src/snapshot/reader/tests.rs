//! Tests a reader's pace, retries and checks against scripted answers.

use std::sync::Arc;

use kingbus_api::stream_position::Job;
use kingbus_base::budget::Share;
use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_fixtures::binlog::UUID;

use super::*;
use crate::StreamOptions;
use crate::snapshot::{Chunk, Select, Target};

fn gtids(count: u64) -> GtidSet {
    format!("{UUID}:1-{count}").parse().expect("a set")
}

fn request(read: Read) -> Request {
    let target = Target::of(&Job::default(), &StreamOptions::default()).expect("valid");
    Request {
        reader: 0,
        floor: gtids(100),
        target: Arc::new(target),
        read,
        pause_ms: 0,
        is_urgent: false,
    }
}

fn select(has_key: bool) -> Request {
    request(Read::Select(Select {
        table: Default::default(),
        columns: Vec::new(),
        has_key,
        after: Vec::new(),
        until: None,
        limit: 1,
        is_scan: !has_key,
        sql: String::new(),
    }))
}

fn chunk(row: &[u8]) -> Answer {
    let mut chunk = Chunk::new(1, 0, &Share::default());
    chunk.push(row);
    Answer::Chunk(chunk)
}

fn value(text: &str) -> Answer {
    Answer::Rows {
        columns: Vec::new(),
        rows: vec![vec![text.to_owned()]],
    }
}

fn error(code: u16) -> Answer {
    Answer::Error {
        code,
        message: String::new(),
    }
}

/// Returns the outcome and its time. A healthy server answers the calls that the script does not.
fn run(
    reader: &mut Reader,
    request: Request,
    mut script: impl FnMut(&Call, u64) -> Option<Answer>,
) -> (Result<Reply, Refusal>, u64) {
    let mut now_ms = 0;
    let mut step = reader.start(request, now_ms);
    loop {
        let call = match step {
            Step::Call(call) => call,
            Step::Done(outcome) => return (outcome, now_ms),
        };
        let answer = script(&call, now_ms).unwrap_or_else(|| match call {
            Call::Wait { until_ms } => {
                now_ms = until_ms;
                Answer::Done
            }
            Call::Report(_) | Call::Disconnect => Answer::Done,
            Call::Settings => Answer::Settings {
                is_connected: true,
                row_image: None,
            },
            Call::Connect => Answer::Connected(Server::default()),
            Call::Executed(_) => Answer::Gtids(gtids(100)),
            Call::Locate(gtids) => Answer::Scn(Scn(gtids.count())),
            Call::Query(_) => value(""),
            Call::Select(_) | Call::Fetch { .. } => chunk(b"\0"),
        });
        step = reader.answer(Ok(answer), now_ms);
    }
}

#[test]
fn lagging_server_is_awaited_while_it_advances_unless_changes_wait() {
    for (applied_per_s, is_urgent, succeeds) in
        [(1, false, true), (0, false, false), (1, true, false)]
    {
        let request = Request {
            is_urgent,
            ..select(true)
        };
        let (outcome, ms) = run(&mut Reader::default(), request, |call, ms| {
            matches!(call, Call::Executed(_))
                .then(|| Answer::Gtids(gtids(1 + applied_per_s * ms / 1_000)))
        });
        assert_eq!(outcome.is_ok(), succeeds);
        assert!(ms >= STALL_MS_MAX);
    }
}

#[test]
fn denied_column_is_reported_with_its_table_and_the_remedy() {
    let read = request(Read::Layout(("d".to_owned(), "t".to_owned())));
    let (outcome, _) = run(&mut Reader::default(), read, |call, _| {
        matches!(call, Call::Query(Query::Open(_))).then(|| error(1142))
    });
    let text = outcome.expect_err("it is denied").text;
    assert!(
        text.contains("all columns of d.t") && text.contains("grant it"),
        "{text}"
    );
}

#[test]
fn only_transient_errors_are_retried() {
    for (code, expected) in [
        (1317, (Some(ErrorCode::Unavailable), STALL_MS_MAX)),
        (1142, (Some(ErrorCode::Rejected), 0)),
        (1412, (None, 0)),
    ] {
        let (outcome, ms) = run(&mut Reader::default(), select(true), |call, _| {
            matches!(call, Call::Select(_)).then(|| error(code))
        });
        assert_eq!((outcome.err().map(|refusal| refusal.code), ms), expected);
    }
}

#[test]
fn rows_are_paced() {
    let mut reader = Reader::new(Some(4));
    let times = [(); 3].map(|()| run(&mut reader, select(true), |_, _| None).1);
    assert_eq!(times, [0, 250, 500]);
}

#[test]
fn high_watermark_is_never_from_another_server() {
    let mut identities = ["old", "new", "new", "new"].into_iter();
    let (outcome, ms) = run(&mut Reader::default(), select(true), |call, _| match call {
        Call::Connect => Some(Answer::Connected(Server {
            identity: identities.next()?.to_owned(),
            ..Server::default()
        })),
        Call::Select(_) => Some(chunk(&vec![0; 8 << 20])),
        _ => None,
    });
    assert!(outcome.is_ok() && ms == RETRY_PAUSE_MS);
}

#[test]
fn scan_counts_committing_transactions_and_is_not_retried() {
    let mut reader = Reader::default();
    let (outcome, _) = run(&mut reader, select(false), |call, _| {
        matches!(call, Call::Query(Query::Owned)).then(|| value(&format!("{UUID}:102#7:101#35")))
    });
    assert_eq!(outcome.expect("a reply").watermarks.high, gtids(102));
    let (outcome, _) = run(&mut reader, request(Read::Fetch { limit: 1 }), |call, _| {
        matches!(call, Call::Fetch { .. }).then(|| error(1317))
    });
    assert!(matches!(
        outcome.expect("a reply").found,
        Found::Interrupted(_)
    ));
}

#[test]
fn mariadb_replica_must_log_its_updates_for_a_table_without_a_key() {
    for has_key in [true, false] {
        let (outcome, _) = run(
            &mut Reader::default(),
            select(has_key),
            |call, _| match call {
                Call::Connect => Some(Answer::Connected(Server {
                    flavor: Flavor::MariaDb,
                    ..Server::default()
                })),
                Call::Query(Query::UnloggedUpdates) => Some(value("1")),
                _ => None,
            },
        );
        assert_eq!(outcome.is_ok(), has_key);
    }
}

#[test]
fn check_refuses_hidden_tables_and_filters() {
    for (hides_tables, remedy) in [(true, "SELECT privilege"), (false, "REPLICATION CLIENT")] {
        let (outcome, _) = run(
            &mut Reader::default(),
            request(Read::Check),
            |call, _| match call {
                Call::Query(Query::Probe(_)) if hides_tables => Some(error(1142)),
                Call::Query(Query::Replication(_) | Query::Filters) if !hides_tables => {
                    Some(error(1227))
                }
                _ => None,
            },
        );
        assert!(outcome.expect_err("refused").text.contains(remedy));
    }
}
