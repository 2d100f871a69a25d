//! Tests what `replicas compare` reports, and what the cluster does with that.

use std::time::{Duration, Instant};

use kingbus_harness::check::wait_same_executed;
use kingbus_harness::mysqld::{REPL, Version};
use kingbus_harness::wait;
use mysql::prelude::Queryable;
use serde_json::json;

use super::accept_loss::wait_archived;
use super::{pair, tamper};

const TRIGGER: &str =
    "CREATE TRIGGER shop.counted BEFORE INSERT ON shop.codes FOR EACH ROW SET NEW.code = 1";

#[test]
fn difference_is_named_and_raises_an_alert_until_it_is_gone() {
    let (set, operator) = pair("compare", Version::V8_4);
    let (source, replica) = (&set.servers[0], &set.servers[1]);
    let compare = |more: &str| {
        operator.run(&format!(
            "replicas compare localhost:{} {more}",
            replica.port()
        ))
    };
    source.run(&[
        "CREATE TABLE shop.gone (id INT)",
        "CREATE TABLE shop.wider (a CHAR(3))",
        "CREATE TABLE shop.codes (id INT PRIMARY KEY, code INT UNIQUE)",
        TRIGGER,
        "CREATE PROCEDURE shop.close(IN day DATE) SELECT 1",
        "CREATE VIEW shop.named AS SELECT name FROM shop.items",
        "CREATE EVENT shop.nightly ON SCHEDULE EVERY 1 DAY DO DO 1",
    ]);
    compare("").expect(0, "matches the source");

    let changes = [
        [
            "UPDATE shop.items SET name = 'Tea' WHERE id = 1",
            "UPDATE shop.items SET name = 'tea' WHERE id = 1",
        ],
        [
            "UPDATE shop.items SET id = 4 WHERE id = 2",
            "UPDATE shop.items SET id = 2 WHERE id = 4",
        ],
        [
            "RENAME TABLE shop.gone TO shop.extra",
            "RENAME TABLE shop.extra TO shop.gone",
        ],
        [
            "ALTER TABLE shop.wider MODIFY a CHAR(4)",
            "ALTER TABLE shop.wider MODIFY a CHAR(3)",
        ],
        [
            "ALTER TABLE shop.codes DROP KEY code",
            "ALTER TABLE shop.codes ADD UNIQUE other (code)",
        ],
        ["DROP TRIGGER shop.counted", TRIGGER],
        [
            "DROP PROCEDURE shop.close",
            "CREATE PROCEDURE shop.close(IN day DATE) SELECT /* again */ 1",
        ],
        [
            "ALTER VIEW shop.named AS SELECT id FROM shop.items",
            "ALTER VIEW shop.named AS SELECT name FROM shop.items",
        ],
        [
            "ALTER EVENT shop.nightly ON SCHEDULE EVERY 2 DAY",
            "ALTER EVENT shop.nightly ON SCHEDULE EVERY 1 DAY",
        ],
    ];
    tamper(replica, &changes.map(|[change, _]| change));
    let expected = "shop.extra: the source has no such table\n\
        shop.gone: the table is missing\n\
        shop.items: 3 rows differ\n  id=1: different name\n  id=2: missing\n  id=4: not on the source\n\
        shop.wider: the source has `a` char(3)";
    let outcome = compare("");
    for text in [
        expected,
        "shop.codes: the source has the unique key (code)",
        "shop: the event `nightly` differs, the procedure `close` is missing, the trigger `counted` is \
         missing, the view `named` differs",
    ] {
        assert!(outcome.output.contains(text), "{}", outcome.output);
    }
    outcome.expect(1, expected);
    set.wait_alert("candidate-differs", "shop.items");
    set.wait_check(1, "blockers", "rows_differ");

    tamper(replica, &changes.map(|[_, repair]| repair));
    compare("--tables shop.items").expect(0, "1 table(s), 3 row(s)");
    set.wait_status("the other tables still count", |status| {
        let text = status["findings"].to_string();
        (text.contains("shop.gone") && !text.contains("shop.items")).then_some(())
    });
    compare("").expect(0, "");
    set.wait_cleared(&["candidate-differs"]);

    compare("--tables shop.itmes").expect(3, "matches no table");
    operator
        .run(&format!("replicas compare {}", set.address(0)))
        .expect(3, "is the source");
    source.run(&["CREATE USER clerk", "GRANT SELECT ON shop.items TO clerk"]);
    wait_same_executed(source, replica);
    compare("--user clerk").expect(3, "may not read");
    compare("--user clerk --tables shop.items").expect(3, "needs TRIGGER");
    source.run(&["GRANT TRIGGER ON shop.items TO clerk"]);
    wait_same_executed(source, replica);
    compare("--user clerk --tables shop.items").expect(0, "");

    let started = Instant::now();
    compare("--tables shop.items --rate 2").expect(0, "3 row(s)");
    assert!(started.elapsed() > Duration::from_secs(1));

    source.run(&["CREATE TABLE shop.locking (a INT) ENGINE = MyISAM"]);
    compare("").expect(3, "shop.locking: not checked");
    replica.run_translated(&["STOP REPLICA SQL_THREAD"]);
    source.run(&["DROP TABLE shop.locking"]);
    compare("--timeout 1s").expect(3, "has applied nothing");
}

#[test]
fn slow_server_that_differs_is_not_used_under_any_address_although_it_is_no_candidate() {
    let (set, mut operator) = pair("compare-other", Version::V8_4);
    let (replica, address) = (&set.servers[1], set.address(1));
    let alias = format!("localhost:{}", replica.port());
    set.succeeds(&["candidates", "remove", &address]);
    operator.export("KINGBUS_SOURCE_PASSWORD", REPL);
    let query_server =
        json!({ "host": "localhost", "port": replica.port(), "user": "root", "password": "" });
    let node = &set.cluster.nodes[0];
    let response = node.call("PUT", "/v1/query-server", &query_server.to_string());
    assert_eq!(response.code, 200, "{}", response.body);
    let snapshot = || operator.run("changes --tables shop.items --snapshot --until latest");
    snapshot().expect(0, "milk");

    tamper(
        replica,
        &["UPDATE shop.items SET name = 'sour' WHERE id = 2"],
    );
    operator
        .run(&format!("replicas compare {address}"))
        .expect(1, "id=2");
    snapshot().expect(1, "differs from the source in shop.items");
    wait::until("the query server is unhealthy", || {
        operator
            .run("query-server show")
            .output
            .contains("differs")
            .then_some(())
    });
    operator
        .run(&format!("replicas attach {alias} --candidate"))
        .expect(3, "cannot be promoted");
    set.wait_alert("candidate-differs", "shop.items");
    set.succeeds(&["candidates", "remove", &alias]);

    tamper(
        replica,
        &["UPDATE shop.items SET name = 'milk' WHERE id = 2"],
    );
    operator
        .run(&format!("replicas compare {address}"))
        .expect(0, "matches");
    snapshot().expect(0, "milk");
}

#[test]
fn difference_of_a_promoted_candidate_stays_visible_until_it_is_repaired() {
    let (mut set, operator) = pair("compare-promoted", Version::V8_4);
    let [old, new] = [0, 1].map(|at| set.address(at));
    tamper(&set.servers[1], &["DELETE FROM shop.items WHERE id = 2"]);
    operator
        .run(&format!("replicas compare {new}"))
        .expect(1, "id=2: missing");

    operator
        .run(&format!("replicas attach {new}"))
        .expect(3, "cannot be promoted");
    operator
        .run(&format!("switchover {new}"))
        .expect(1, "Differs from the source");
    operator
        .run(&format!("switchover {new} --force"))
        .expect(0, "Differs from the source");
    set.wait_alert("source-differs", "shop.items");
    let archive = set.scratch.directory("archive");
    let section = format!(
        "url = \"{}\"\nupload_interval = \"1s\"\n",
        archive.display()
    );
    set.cluster.nodes[0].archive(&section);
    set.cluster.nodes[0].reload();
    wait_archived(&set);
    operator
        .run(&format!("backups create --host {new}"))
        .expect(1, "promoted although its rows were known to differ");
    wait::until("the summary names the table", || {
        let events = operator.run("events").output;
        let loss = format!("{new} also differed in shop.items");
        events.contains(&loss).then_some(())
    });
    operator
        .run(&format!("replicas attach {old}"))
        .expect(0, "");
    operator
        .run(&format!("replicas rebuild {old} --dry-run"))
        .expect(1, "the only correct copy");
    operator
        .run(&format!(
            "replicas rebuild {old} --dry-run --erase-database shop"
        ))
        .expect(0, "the only correct rows");

    let compare = format!("replicas compare {old}");
    operator
        .run(&compare)
        .expect(1, "id=2: not on the source")
        .expect(1, "before you rebuild either");
    set.servers[1].run(&[
        "SET sql_log_bin = 0",
        "INSERT INTO shop.items VALUES (2, 'milk', 7)",
    ]);
    operator.run(&compare).expect(0, "");
    set.wait_cleared(&["source-differs", "candidate-differs"]);
}

#[test]
fn slow_drift_under_statement_format_writes_is_not_taken_for_equal() {
    for version in [Version::V8_4, Version::Maria11_8] {
        let (set, operator) = pair("compare-drift", version);
        let drift = "UPDATE shop.items SET stock = stock - 1 WHERE id = 1";
        tamper(&set.servers[1], &[drift]);
        let mut application = set.servers[0].connect();
        let mut write = || {
            let count = "UPDATE shop.items SET stock = stock + 1 WHERE id = 1";
            let statements = format!("SET binlog_format = STATEMENT; {count}");
            application.query_drop(statements).expect("no write fails");
        };
        let compare = format!("replicas compare {} --timeout 1s", set.address(1));
        for _ in 0..10 {
            let outcome = operator.run_while(&compare, &mut write);
            assert_ne!(outcome.code, Some(0), "{outcome:?}");
        }
        operator.run(&compare).expect(1, "id=1: different stock");
    }
}
