//! Tests that an unsafe sink is refused, and that a running one which becomes unsafe is reported.

use std::collections::VecDeque;
use std::fs;

use kingbus_harness::cdc::{self, Stage};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use serde_json::json;

use super::webhook::listen;
use super::{run, wait_delivered, words};

/// Returns the stage, and the URL of a webhook.
fn shop(name: &str) -> (Stage, String) {
    let stage = Stage::start(name, 1, Versions::all(Version::V8_4), &[]);
    stage.run(&[
        "CREATE DATABASE shop",
        "CREATE DATABASE crm",
        "CREATE TABLE shop.users (id INT PRIMARY KEY, ssn TEXT)",
        "CREATE TABLE crm.leads (id INT PRIMARY KEY)",
    ]);
    (stage, format!("http://{}/", listen(VecDeque::new()).0))
}

#[test]
fn sink_that_would_be_wrong_or_leak_is_refused_by_the_node() {
    let (mut stage, url) = shop("unsafe-sinks");
    let node = stage.node();
    let refuses = |mut settings: serde_json::Value, part: &str| {
        settings["url"] = json!(url);
        let body = json!({ "name": "s", "settings": settings });
        let response = node.call("POST", "/v1/sinks", &body.to_string());
        assert!(
            response.code == 409 && response.body.contains(part),
            "{response:?}"
        );
    };
    stage.run(&["SET GLOBAL binlog_row_image = MINIMAL"]);
    refuses(json!({}), "binlog_row_image = MINIMAL");
    run(
        &stage,
        &format!("sinks add s --url {url} --on-stale partial-image=alert"),
    );

    let hide = "sinks set s --exclude-columns shop.users.ssn";
    run(&stage, hide);
    node.wait_output(&["status"], "Sink 's': The source has binlog_row_metadata");
    stage.run(&["SET GLOBAL binlog_row_metadata = FULL"]);
    node.wait_output_without(&["status"], "serving", "cdc-unsafe");
    stage.run(&["SET GLOBAL binlog_row_metadata = MINIMAL"]);
    run(&stage, "sinks remove s --yes");
    node.wait_output_without(&["status"], "serving", "cdc-unsafe");

    let node = &mut stage.cluster.nodes[0];
    let readers = "[admin]\ntoken = 'all'\nreaders = [\
                   { name = 'r', token = 'r', tables = 'shop.*', exclude_columns = 'shop.users.ssn' }]";
    let text = fs::read_to_string(node.config()).expect("a configuration");
    fs::write(node.config(), text.replace("[admin]", readers)).expect("written");
    node.token = Some("all".to_owned());
    node.process().hang_up();
    node.wait_output(
        &["status"],
        "Reader token 'r': The source has binlog_row_metadata",
    );
}

#[test]
fn tables_stay_stale_while_the_source_does_not_log_them() {
    let (mut stage, url) = shop("unlogged-sinks");
    run(
        &stage,
        &format!("sinks add early --url {url} --tables shop.*,crm.*"),
    );
    wait_delivered(stage.node(), "early");
    stage.source.stop();
    run(
        &stage,
        &format!("sinks add blind --url {url} --tables shop.users"),
    );
    stage.source.set_flags(&["--binlog-do-db=crm"]);
    stage.source.resume();

    let node = stage.node();
    let stale = "shop.users: stale because the source has left it out";
    node.wait_output(&words("sinks show blind"), stale);
    let shown = node.wait_output(&words("sinks show early"), stale);
    assert!(shown.contains("crm.leads: live"), "{shown}");
    node.wait_output(&["status"], "The source has binlog-do-db=crm");
    run(&stage, "sinks ack early");
    node.wait_output(&words("sinks show early"), stale);
    let add = format!("sinks add late --url {url}");
    node.refuses(&words(&add), "changes of *.* are missing");

    stage.source.stop();
    stage.source.set_flags(&[]);
    stage.source.resume();
    stage
        .node()
        .wait_output_without(&["status"], "sink-stale", "cdc-unsafe");
    run(&stage, "sinks set early --markers");
    run(&stage, "sinks repair early");
    stage
        .node()
        .wait_output(&words("sinks show early"), "shop.users: live");
}

#[test]
fn query_server_is_healthy_only_if_its_account_can_read_a_table() {
    let (stage, _) = shop("query-server-grants");
    let node = stage.node();
    stage.run(&["REVOKE SELECT ON *.* FROM reader"]);
    cdc::set_query_server(node, &["--source"]);
    node.wait_output(&["query-server"], "cannot read any table");
    stage.run(&[
        "CREATE ROLE reports",
        "GRANT SELECT ON shop.* TO reports",
        "GRANT reports TO reader",
        "SET DEFAULT ROLE reports TO reader",
    ]);
    node.wait_output(&["query-server"], "healthy");
}

#[test]
fn table_that_resembles_a_system_table_is_delivered() {
    let (stage, _) = shop("system-like");
    let (address, receiver) = listen(VecDeque::new());
    run(&stage, &format!("sinks add s --url http://{address}/"));
    stage.run(&[
        "CREATE TABLE crm.names AS SELECT 'first' AS name",
        "CREATE TABLE crm.zones AS SELECT 'second' AS Name, 1 AS Time_zone_id",
    ]);
    wait_delivered(stage.node(), "s");
    let received = receiver.lock().expect("no panic").accepted.clone();
    assert!(
        received.contains("first") && received.contains("second"),
        "{received}"
    );
}
