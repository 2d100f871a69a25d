//! Tests what a new sink does without an operator: it repairs, verifies, and tells its consumers.

use std::collections::BTreeMap;

use kingbus_harness::alerts;
use kingbus_harness::cdc::Stage;
use kingbus_harness::kafka::{Broker, unique};
use kingbus_harness::mysqld::Version;
use kingbus_harness::wait;
use serde_json::{Value, json};

use super::{run, shop, wait_delivered, wait_state};

fn add_sink(stage: &Stage, options: &str) -> String {
    let (sink, brokers) = (unique("unattended"), Broker::shared().address());
    let common = "--tables d.* --snapshot --create-topics --partitions 1 --resnapshot-interval 1s";
    run(
        stage,
        &format!("sinks add {sink} --kafka {brokers} {common} {options}"),
    );
    wait_delivered(stage.node(), &sink);
    sink
}

fn wait_rows(sink: &str, count: usize) {
    wait::until(&format!("the copy has {count} orders"), || {
        let records = Broker::shared().records(&format!("{sink}.d.orders"));
        let mut last = BTreeMap::new();
        for record in &records {
            last.insert(record["key"].to_string(), &record["value"]["after"]);
        }
        (last.values().filter(|row| !row.is_null()).count() == count).then_some(())
    });
}

fn statuses(sink: &str) -> Vec<Value> {
    let records = Broker::shared().records(&format!("{sink}-kingbus-status"));
    Vec::from_iter(records.iter().map(|record| record["value"].clone()))
}

fn is_raised(stage: &Stage) -> bool {
    run(stage, "status --json").contains("sink-stale")
}

#[test]
fn new_sink_repairs_what_it_can_and_raises_an_alert_for_the_rest() {
    let stage = shop("unattended", Version::V8_4);
    stage.run(&[
        "CREATE TABLE d.log (line TEXT)",
        "INSERT INTO d.log VALUES ('a')",
    ]);
    let sink = add_sink(&stage, "--status-records --delivery exactly-once");
    for (table, policy) in [("orders", "compact"), ("log", "delete")] {
        let topic = Broker::shared().describe_topic(&format!("{sink}.d.{table}"));
        assert_eq!(topic.expect("it exists").configs["cleanup.policy"], policy);
    }

    stage.run(&["DELETE FROM d.users WHERE id = 0"]);
    wait_rows(&sink, 20);
    let states = wait::until("the consumer is told that the table is live again", || {
        let states = statuses(&sink);
        let stale = states
            .iter()
            .position(|state| state["stale"] != json!([]))?;
        let is_live = |state: &Value| state["stale"] == json!([]);
        states
            .last()
            .is_some_and(is_live)
            .then(|| states[stale]["stale"].clone())
    });
    assert_eq!(states[0]["table"], "orders");
    assert_eq!(states[0]["reasons"], json!(["cascade"]));

    stage.run(&[
        "ALTER TABLE d.orders DROP PRIMARY KEY",
        "INSERT INTO d.orders VALUES (31, 1, 'new')",
        "ALTER TABLE d.orders ADD PRIMARY KEY (state, id)",
    ]);
    wait_state(&stage, &sink, "stale");
    wait_state(&stage, &sink, "live");
    wait_rows(&sink, 21);
    run(&stage, &format!("sinks verify {sink} --tables d.orders"));
    assert!(!run(&stage, "events").contains("sink-stale"));

    // Another read would duplicate the rows of a table without a key.
    stage.run(&["ALTER TABLE d.log ADD n INT DEFAULT 1"]);
    wait::until("an operator is needed", || is_raised(&stage).then_some(()));
    assert_eq!(Broker::shared().records(&format!("{sink}.d.log")).len(), 1);

    stage.run(&["INSERT INTO d.log SELECT * FROM d.log", "DROP TABLE d.log"]);
    wait::until("the dropped table is repaired", || {
        (!run(&stage, &format!("sinks show {sink}")).contains("d.log")).then_some(())
    });
    let records = Broker::shared().records(&format!("{sink}.d.log"));
    let deletes = Vec::from_iter(records.iter().filter(|one| one["value"]["op"] == "d"));
    assert!(
        deletes.len() == 2 && deletes[0]["id"] != deletes[1]["id"],
        "{records:?}"
    );
}

#[test]
fn scheduled_verification_finds_a_write_that_bypassed_the_binlog() {
    let stage = shop("unattended-verify", Version::V8_0);
    let sink = add_sink(&stage, "--verify-interval 2s --verify-rate 1000");
    let count = |result: &str| {
        let name =
            format!(r#"kingbus_sink_verifications_total{{sink="{sink}",result="{result}"}} "#);
        let metrics = alerts::metrics(stage.node());
        let line = metrics.lines().find_map(|line| line.strip_prefix(&name));
        line.expect("a metric").parse::<u64>().expect("a count")
    };
    wait::until("both tables are verified", || {
        (count("equal") >= 2).then_some(())
    });
    assert_eq!(count("different"), 0);
    stage
        .source
        .run(&["SET sql_log_bin = 0", "DELETE FROM d.orders WHERE id <= 3"]);
    wait_rows(&sink, 27);
    wait::until("the difference is counted", || {
        (count("different") > 0).then_some(())
    });

    wait_state(&stage, &sink, "live");
    let (node, alert) = (stage.node(), "cannot verify a table: d.");
    stage.run(&["REVOKE SELECT ON *.* FROM reader"]);
    node.wait_output(&["status"], alert);
    stage.run(&["GRANT SELECT ON *.* TO reader"]);
    node.wait_output_without(&["status"], &sink, alert);
}

#[test]
fn slow_heartbeat_and_lag_show_a_paused_source() {
    let stage = shop("unattended-heartbeat", Version::V8_0);
    let sink = add_sink(&stage, "--heartbeat 1s");
    let times = || {
        let statuses = statuses(&sink);
        let times = statuses
            .iter()
            .filter_map(|status| status["current_as_of"].as_str());
        // The time is recomputed for each record, so its fraction varies.
        Vec::from_iter(times.map(|time| time[..19].to_owned()))
    };
    let now: String = stage
        .source
        .row("SELECT DATE_FORMAT(UTC_TIMESTAMP(), '%Y-%m-%dT%T')")
        .expect("a time");
    wait::until("a quiet source's copy stays current", || {
        (*times().last()? > now).then_some(())
    });

    run(&stage, "source pause");
    let later = "SELECT DATE_FORMAT(UTC_TIMESTAMP() + INTERVAL 1 SECOND, '%Y-%m-%dT%T')";
    let paused: String = stage.source.row(later).expect("a time");
    wait::until("the lag grows", || {
        let lag_ms = stage.node().status()?["sinks"][0]["report"]["lag_ms"].as_u64()?;
        (lag_ms > 10_000).then_some(())
    });
    assert!(times().iter().all(|time| *time <= paused));
}
