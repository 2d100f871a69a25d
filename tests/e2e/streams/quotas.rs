//! Tests what operators see while a stream approaches and reaches its quota.

use kingbus_api::states::{Commits, SourceState};
use kingbus_api::streams::FailoverReadiness;
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{browser, wait};
use mysql::Row;
use mysql::prelude::Queryable;
use serde_json::json;

use super::operations::wait_text;
use super::{log_in, run};

#[test]
fn quota_warns_first_and_then_shows_the_stall_on_every_node() {
    let scratch = Scratch::new("streams-quota");
    let cluster = Cluster::start(&scratch, 3);
    let first = &cluster.nodes[0];
    let source = first.add_scripted("a", json!({ "quota_bytes": 1_000_000 }));
    source.write(205);
    for node in &cluster.nodes {
        node.wait_overview("the warning is raised", |all| {
            all.alerts
                .iter()
                .any(|merged| merged.alert.name == "quota-nearly-full")
                && all.stream("a").is_some_and(|stream| {
                    stream.source_state == Some(SourceState::Streaming)
                        && stream.commits == Some(Commits::Quorum)
                        && stream.failover == Some(FailoverReadiness::Unconfigured)
                        && stream.free_bytes.is_some()
                })
        });
    }
    let metrics = first.call("GET", "/metrics", "").body;
    assert!(
        metrics.contains("kingbus_quota_used_ratio{stream=\"a\"} 0.8"),
        "{metrics}"
    );
    assert!(
        run(first, "retention set --stream a --size 1GB --dry-run")
            .contains("too large for the quota")
    );

    let set_quota = "streams set a --quota 1MB";
    assert!(!run(first, set_quota).contains("pauses ingest"));
    source.write(100);
    wait_text(first, set_quota, "pauses ingest");
    for node in &cluster.nodes {
        node.wait_output(&["streams", "list"], "stalled");
        node.wait_output(&["status", "--stream", "a"], "has reached its quota");
        wait::until("SQL shows the stall", || {
            let row: Row = log_in(node.port(), "repl@a")
                .ok()?
                .query_first("SHOW REPLICA STATUS")
                .ok()??;
            (row.get::<String, _>("Replica_IO_Running")? == "No").then_some(())
        });
    }
    browser::play("stalledStream", first.admin(), &json!({}));
    assert!(run(first, "streams set a --quota 1GB").contains("No retention size"));
    source.commit();
    first.wait_output(&["streams", "list"], "streaming");
    run(first, "failover enable --after 1h --stream a");
    first.wait_overview("the missing candidate is shown", |all| {
        all.streams[0].failover == Some(FailoverReadiness::Blocked)
    });
}
