//! Tests that SQL pass-through never answers from a state older than the binlog.

use std::thread;
use std::time::Duration;

use kingbus_harness::cdc::{self, READER, Stage, login};
use kingbus_harness::check::{follow, wait_same_executed};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::wait;
use mysql::Conn;
use mysql::prelude::Queryable;

use super::passthrough::add_account;

const READ: &str = "SELECT n FROM d.t";
const WRITE: &str = "UPDATE d.t SET n = n + 1";
const SNAPSHOT: &str = "START TRANSACTION WITH CONSISTENT SNAPSHOT";

/// A cluster whose query server is a replica.
struct Lagging {
    replica: Server,
    stage: Stage,
}

impl Lagging {
    fn start(version: Version, nodes: usize) -> Lagging {
        let versions = Versions::all(version);
        let stage = Stage::start("freshness", nodes, versions, &[]);
        let replica = versions.start_replica(&stage.scratch, "replica", &[]);
        follow(&replica, &[stage.source.port()]);
        stage.run(&[
            "CREATE DATABASE d",
            "CREATE TABLE d.t (n INT)",
            "INSERT INTO d.t VALUES (0)",
        ]);
        wait_same_executed(&stage.source, &replica);
        let port = replica.port().to_string();
        cdc::set_query_server(stage.node(), &["--host", "127.0.0.1", "--port", &port]);
        add_account(stage.node());
        Lagging { replica, stage }
    }

    fn session(&self, statements: &[&str]) -> Conn {
        let mut sql = Conn::new(login(self.stage.node().port(), READER)).expect("a login");
        for statement in statements {
            sql.query_drop(statement).expect(statement);
        }
        sql
    }

    fn lag(&self, statement: &str) {
        self.replica.run_translated(&["STOP REPLICA SQL_THREAD"]);
        self.stage.run(&[statement]);
    }

    /// Checks that a call returns only after the replica has resumed.
    fn waits<T: Send>(&self, call: impl FnOnce() -> T + Send) -> T {
        thread::scope(|scope| {
            let call = scope.spawn(call);
            wait::throughout("it waits", Duration::from_millis(300), || {
                !call.is_finished()
            });
            self.replica.run_translated(&["START REPLICA"]);
            call.join().expect("an answer")
        })
    }

    fn current(&self) -> u64 {
        self.stage.source.row(READ).expect("a row")
    }
}

fn read(sql: &mut Conn) -> u64 {
    sql.exec_first(READ, ()).expect("an answer").expect("a row")
}

#[test]
fn statements_wait_for_a_replica_on_8_4() {
    statements_wait_for_a_replica(Version::V8_4);
}

#[test]
fn older_statements_wait_for_a_replica_on_5_7() {
    statements_wait_for_a_replica(Version::V5_7);
}

pub(crate) fn statements_wait_for_a_replica(version: Version) {
    let test = Lagging::start(version, 3);
    let committed = "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED";
    for before in [
        &[READ, "SET sql_select_limit = 1"][..],
        &["BEGIN", "SELECT 1"],
        &[committed, "BEGIN", READ],
        &[
            &committed.replace("SESSION", ""),
            "SET autocommit = 0",
            READ,
        ],
        &[SNAPSHOT, "COMMIT"],
        &[committed, SNAPSHOT],
        &["BEGIN", "SELECT n FROM d.t WHERE 1 = 0"],
        &["LOCK TABLES d.t READ", "BEGIN"],
    ] {
        let mut sql = test.session(before);
        test.lag(WRITE);
        assert_eq!(test.waits(|| read(&mut sql)), test.current(), "{before:?}");
    }
    holders_keep_their_state(&test);

    let mut sql = test.session(&["LOCK TABLES d.t READ"]);
    assert!(sql.query_drop("LOCK TABLES d.missing READ").is_err());
    test.lag(WRITE);
    let status = test.waits(|| sql.query_first::<mysql::Row, _>("SHOW MASTER STATUS"));
    let position = status.expect("an answer").expect("a row").get(1);
    assert_eq!(position, Some(test.stage.source.binlog_end().1));

    test.lag("CREATE DATABASE later");
    let options = login(test.stage.node().port(), READER).db_name(Some("later"));
    test.waits(|| read(&mut Conn::new(options).expect("a login")));

    sql.query_drop("SELECT SQL_CALC_FOUND_ROWS n FROM d.t WHERE n < 0")
        .expect("no rows");
    assert_eq!(
        sql.query_first("SELECT FOUND_ROWS()").expect("a count"),
        Some(0)
    );

    // go-mysql reconnects after a closed connection, but exits after an error.
    let id: Option<u64> = sql
        .query_first("SELECT CONNECTION_ID() FROM d.t")
        .expect("an ID");
    test.replica.run(&[&format!("KILL {}", id.expect("a row"))]);
    assert!(
        sql.query_drop(READ)
            .is_err_and(|error| error.is_connectivity_error())
    );

    let _idle = test.session(&["FLUSH TABLES WITH READ LOCK"]);
    cdc::set_query_server(test.stage.node(), &["--source"]);
    test.stage.run(&[WRITE]);
    wait_same_executed(&test.stage.source, &test.replica);
}

fn holders_keep_their_state(test: &Lagging) {
    for before in [&[SNAPSHOT][..], &["BEGIN", READ]] {
        let mut sql = test.session(before);
        test.lag(WRITE);
        assert_eq!(read(&mut sql), test.current() - 1, "{before:?}");
        let mut later = test.waits(|| test.session(before));
        assert_eq!(read(&mut later), test.current(), "{before:?}");
    }
    let locked_at = test.stage.source.executed();
    // This is how a parallel dump starts.
    let mut first = test.session(&["FLUSH TABLES WITH READ LOCK"]);
    test.stage.run(&[WRITE]);
    let mut worker = test.session(&["USE d", SNAPSHOT]);
    assert_eq!([&mut first, &mut worker].map(read), [test.current() - 1; 2]);
    let name = if test.replica.version().is_mariadb() {
        "gtid_binlog_pos"
    } else {
        "gtid_executed"
    };
    let shown = first.query_first(format!("SHOW GLOBAL VARIABLES LIKE '{name}'"));
    assert_eq!(
        shown.expect("a variable"),
        Some((name.to_owned(), locked_at))
    );
    first.query_drop("UNLOCK TABLES").expect("unlocked");
    assert_eq!(read(&mut first), test.current());
}

#[test]
fn slow_statement_fails_if_the_replica_stays_behind() {
    let test = Lagging::start(Version::V8_0, 1);
    let mut sql = test.session(&[READ]);
    test.lag(WRITE);
    let error = sql.query_drop(READ).expect_err("stale").to_string();
    assert!(
        error.contains("1430") && error.contains(&test.stage.source.uuid()),
        "{error}"
    );

    let kill = format!("KILL QUERY {}", sql.connection_id());
    thread::scope(|scope| {
        let call = scope.spawn(|| sql.query_drop(READ).expect_err("killed").to_string());
        let mut other = test.session(&[]);
        let probe = other.query_drop("select $$").expect_err("unsupported");
        assert!(!probe.to_string().contains("1430"));
        wait::until("the wait is shown", || {
            let rows: Vec<mysql::Row> = other.query("SHOW PROCESSLIST").expect("a list");
            let mut states = rows.iter().filter_map(|row| row.get::<String, _>("State"));
            states.find(|state| state == "Waiting for the query server")
        });
        wait::until("it is interrupted", || {
            test.session(&[&kill]);
            call.is_finished().then_some(())
        });
        assert!(call.join().expect("an error").contains("1317"));
    });
    assert_eq!(test.waits(|| read(&mut sql)), test.current());
}
