//! Runs real sources of three versions beside scripted ones, through node failures and a failover.

use std::fs;

use kingbus_api::streams::FailoverReadiness;
use kingbus_harness::check::{assert_same_data, follow, move_to, wait_same_executed};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait::{self, seconds};
use serde_json::json;

use super::{attempt, run};

#[test]
fn slow_three_versions_beside_a_hundred_scripted_sources() {
    let versions = [Version::V8_0, Version::V5_7, Version::V8_4];
    let scratch = Scratch::new("streams");
    let (archive, hook) = (scratch.directory("archive"), scratch.path().join("hook"));
    let mut cluster = Cluster::prepare(&scratch, 3, false);
    for node in &mut cluster.nodes {
        node.configure(&format!(
            "hooks.command = 'echo $KINGBUS_STREAM >{}'",
            hook.display()
        ));
        node.archive(&format!("url = '{}'\n", archive.display()));
    }
    cluster.bootstrap();
    let mut shards: Vec<_> = versions
        .iter()
        .enumerate()
        .map(|(n, version)| {
            let source = Server::start_version(&scratch, &format!("source{n}"), *version, &[]);
            source.run(&[
                "CREATE DATABASE d",
                &format!("CREATE TABLE d.t (id INT PRIMARY KEY, shard INT DEFAULT {n})"),
            ]);
            run(
                &cluster.nodes[0],
                &format!(
                    "streams add db{n} --host 127.0.0.1 --port {} --user repl",
                    source.port()
                ),
            );
            let replica = Server::start_version(&scratch, &format!("replica{n}"), *version, &[]);
            follow(&replica, &cluster.ports());
            replica.run_translated(&[
                "STOP REPLICA",
                &format!("CHANGE REPLICATION SOURCE TO SOURCE_USER = 'repl@db{n}'"),
                "START REPLICA",
            ]);
            (source, replica)
        })
        .collect();
    let doctor = |line| attempt(&cluster.nodes[0], line).0;
    assert!(doctor("doctor").contains("The named streams are not checked"));
    let named = doctor("doctor --stream db0");
    assert!(named.contains("--stream db0`"), "{named}");
    let others: Vec<_> = (0..100)
        .map(|n| cluster.nodes[0].add_scripted(&format!("s{n}"), json!({})))
        .collect();

    for killed in 0..2 {
        cluster.nodes[killed].wait_streams();
        cluster.nodes[killed].kill();
        others.iter().for_each(|source| source.write(3));
        for (source, replica) in &shards {
            if replica.version() == Version::V5_7 {
                move_to(replica, cluster.nodes[2].port());
            }
            source.run(&[
                &format!("INSERT INTO d.t SET id = {killed}"),
                "FLUSH BINARY LOGS",
            ]);
            wait_same_executed(source, replica);
        }
        assert!(
            others
                .iter()
                .all(|source| source.is_acknowledged(seconds(120)))
        );
        cluster.nodes[2].wait_overview("a dead node is one alert", |all| {
            matches!(&all.alerts[..], [one] if one.alert.name == "node-unreachable" && one.streams.is_empty())
        });
        cluster.nodes[killed].start();
    }

    let (node, (source, replica)) = (&cluster.nodes[2], &mut shards[0]);
    let candidate = Server::start_version(&scratch, "candidate", versions[0], &["--read-only"]);
    for server in [&*source, &candidate] {
        server.run(&["SET sql_log_bin = 0", "GRANT ALL ON *.* TO repl"]);
    }
    follow(&candidate, &cluster.ports());
    candidate.run_translated(&[
        "STOP REPLICA",
        "CHANGE REPLICATION SOURCE TO SOURCE_USER = 'repl@db0'",
        "START REPLICA",
    ]);
    wait_same_executed(replica, &candidate);
    run(
        node,
        &format!(
            "candidates add 127.0.0.1:{} --user repl --stream db0",
            candidate.port()
        ),
    );
    let wait_readiness = |readiness: FailoverReadiness| {
        node.wait_overview(readiness.as_str(), |all| {
            all.stream("db0")
                .is_some_and(|stream| stream.failover == Some(readiness))
        })
    };
    wait_readiness(FailoverReadiness::Manual);
    run(
        node,
        "failover enable --after 2s --promote --allow-data-loss --stream db0",
    );
    wait_readiness(FailoverReadiness::Ready);
    run(node, "switchover --dry-run --stream db0");
    std::mem::replace(source, candidate).kill();
    wait::until("the candidate is the writer", || {
        node.stream_status("db0")
            .filter(|status| status["writer"] == format!("127.0.0.1:{}", source.port()))
    });
    wait::until("the hook names the stream", || {
        fs::read_to_string(&hook)
            .ok()
            .filter(|name| name == "db0\n")
    });

    for (n, (source, replica)) in shards.iter().enumerate() {
        source.run(&["INSERT INTO d.t SET id = 9"]);
        wait_same_executed(source, replica);
        assert_same_data(source, replica);
        let list = format!(
            "archive list --stream db{n} --config {}",
            node.config().display()
        );
        wait::until("its files are archived", || {
            run(node, &list).contains(".000002").then_some(())
        });
    }
    assert!(archive.join("streams/db0-1").is_dir());
    for (n, source) in others.iter().enumerate() {
        cluster
            .nodes
            .iter()
            .for_each(|node| node.wait_stream_executed(&format!("s{n}"), &source.executed()));
    }
    node.wait_overview("leaders are spread", |all| {
        all.nodes
            .iter()
            .all(|node| node.leaders >= all.streams.len() as u64 / 3)
    });
}
