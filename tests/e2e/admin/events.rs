//! Tests the timeline of events on a cluster without a source.

use kingbus_harness::kingbus::{Cluster, Node, is_try_again};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{http, wait};
use serde_json::Value;

/// Waits until `kingbus events` lists an event that contains `part`, and returns it.
fn wait_event(node: &Node, part: &str) -> Value {
    wait::until(&format!("node {} lists: {part}", node.id), || {
        let (text, _) = node.command(&["events", "--json", "--since", "1 hour ago"], None);
        let all: Vec<Value> = serde_json::from_str(&text).ok()?;
        all.into_iter().find(|event| {
            event["text"]
                .as_str()
                .is_some_and(|text| text.contains(part))
        })
    })
}

#[test]
fn every_node_keeps_who_did_what_across_restarts() {
    let scratch = Scratch::new("events");
    let mut cluster = Cluster::start(&scratch, 3);
    let leader = cluster.leader();
    let (asked, absent) = ((leader + 1) % 3, (leader + 2) % 3);

    let output = scratch.path().join("followed");
    let _following = cluster.nodes[leader].spawn(&["events", "--follow"], &output);
    cluster.nodes[absent].stop();
    let send = |request, body| {
        let port = cluster.nodes[asked].admin();
        wait::until(request, || {
            let response = http::request_with(port, request, &["Kingbus-User: ann"], body).ok()?;
            (!is_try_again(&response.json())).then_some(response)
        })
    };
    let user = r#"{"name": "cdc", "password": "top-secret"}"#;
    assert_eq!(send("POST /v1/users", user).code, 200);
    // This runs in the background, and fails.
    assert_eq!(
        send("POST /v1/purge", r#"{"to": "binlog.000009"}"#).code,
        202
    );
    let failed = wait_event(&cluster.nodes[leader], "Failed to purge");
    assert_eq!(failed["actor"], "ann (no token, localhost)");
    wait::until("--follow prints it once", || {
        let text = std::fs::read_to_string(&output).ok()?;
        assert!(!text.contains("-secret"), "{text}");
        let once = |part| text.matches(part).count() == 1;
        (once("CREATE USER for 'cdc'. [ann") && once("Failed to purge")).then_some(())
    });

    // A node that was down gets the event from a node that did not record it.
    cluster.nodes[asked].kill();
    cluster.nodes[absent].start();
    assert_eq!(
        wait_event(&cluster.nodes[absent], "Failed to purge"),
        failed
    );
    cluster.nodes[leader].kill();
    cluster.nodes[absent].stop();
    cluster.nodes[absent].start();
    let node = &cluster.nodes[absent];
    assert_eq!(wait_event(node, "Failed to purge"), failed);
    for part in ["was elected leader", "is shutting down", "started kingbus"] {
        assert_eq!(wait_event(node, part)["actor"], Value::Null);
    }

    let (text, _) = node.command(&["events", "--kind", "operator", "--limit", "1"], None);
    assert!(
        text.lines().count() == 2 && text.contains("Failed to purge"),
        "{text}"
    );
    let (text, succeeded) = node.command(&["events", "--kind", "elections"], None);
    assert!(!succeeded && text.contains("cluster, source"), "{text}");
}
