//! Tests that a node without a quorum shows nothing as running or healthy.

use std::collections::VecDeque;
use std::thread;

use kingbus_harness::cdc;
use kingbus_harness::replica_set::{Layout, ReplicaSet};
use serde_json::{Value, json};

use crate::sinks::webhook::listen;
use crate::sinks::words;

/// What a listing says only on current evidence.
const CLAIMS: [&str; 8] = [
    "running",
    "live",
    "healthy",
    "streaming",
    "protected",
    "ready",
    "records/s",
    "apply",
];

#[test]
fn slow_no_listing_repeats_an_outdated_report() {
    let layout = Layout {
        nodes: 3,
        ..Layout::PAIR
    };
    let mut set = ReplicaSet::start("no-quorum", layout);
    let archive = set.scratch.directory("archive").display().to_string();
    set.reconfigure(
        "",
        &format!("[archive]\nurl = '{archive}'\nupload_interval = '5s'"),
    );
    cdc::create_accounts(&set.servers[0]);
    set.servers[0].run(&["FLUSH BINARY LOGS"]);
    let leader = set.cluster.leader();
    let (shown, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let node = &set.cluster.nodes[shown];
    cdc::set_query_server(node, &["--source"]);
    let (webhook, _) = listen(VecDeque::new());
    node.succeeds(&words(&format!("sinks add s --url http://{webhook}/")));
    let position = json!({ "scn": node.status().expect("a status")["scn"] });
    assert_eq!(
        node.call("PUT", "/v1/consumers/c", &position.to_string())
            .code,
        200
    );
    node.succeeds(&words("failover enable --after 30s --promote"));
    set.wait_ready(1);
    node.wait_output(&["sinks"], "running");
    node.wait_output(&["query-server"], "healthy");
    node.wait_output(&["status"], "recoverable from");

    set.cluster.nodes[leader].kill();
    set.cluster.nodes[other].kill();
    let node = &set.cluster.nodes[shown];
    node.wait_output(&["status"], "quorum is lost");
    let listings = [
        ("status", "stopped (no quorum)"),
        ("health", "not serving"),
        ("source", "stopped (no quorum)"),
        ("sinks", "unknown"),
        ("sinks show s", "shop.stock: unknown"),
        ("consumers", " ago"),
        ("replicas", "CLIENT"),
        ("candidates", "no leader"),
        ("failover", "no leader"),
        ("members", "unreachable"),
        ("leader", "no leader"),
        ("streams", "no leader"),
        ("query-server", "unknown"),
        ("doctor", "no-leader"),
        (&format!("archive --url {archive}"), "binlog.000001"),
        (&format!("backups --url {archive}"), ""),
    ];
    // Some wait for a leader before they fail.
    thread::scope(|scope| {
        for (command, expected) in listings {
            scope.spawn(move || {
                let (text, _) = node.command(&words(command), None);
                assert!(text.contains(expected), "{command}: {text}");
                assert_eq!(claim_in_text(&text), None, "{command}: {text}");
                assert!(!text.contains("no schema history"), "{command}: {text}");
            });
            scope.spawn(move || {
                let (text, _) = node.command(&words(&format!("{command} --json")), None);
                let mut values = serde_json::Deserializer::from_str(&text).into_iter();
                let value = values.next().and_then(Result::ok).expect(&text);
                assert_eq!(claim_in_json(&value), None, "{command}: {text}");
            });
        }
    });
    assert_eq!(node.succeeds(&["replicas", "--json"]).trim(), "[]");
    assert_eq!(
        node.status().expect("a status")["query_server"]["health"],
        Value::Null
    );
}

fn claim_in_text(text: &str) -> Option<&str> {
    // The advice of an alert is indented.
    let lines = text.lines().filter(|line| !line.starts_with("          "));
    let mut words = lines.flat_map(|line| line.split([' ', ',', ':', ';', '.']));
    words.find(|word| CLAIMS.contains(word))
}

fn claim_in_json(value: &Value) -> Option<String> {
    match value {
        // A stream's state says only that its copies are placed, which is in the log.
        Value::String(text) if text == "ready" => None,
        Value::String(text) => CLAIMS.contains(&&**text).then(|| text.clone()),
        Value::Array(items) => items.iter().find_map(claim_in_json),
        Value::Object(fields) => fields.iter().find_map(|(name, value)| {
            let is_claim = ["serving", "ready", "tracks_tables"].contains(&&**name)
                && *value == true
                || name == "level" && *value == "ok";
            is_claim
                .then(|| name.clone())
                .or_else(|| claim_in_json(value))
        }),
        Value::Null | Value::Bool(_) | Value::Number(_) => None,
    }
}
