//! Tests the manual's scrape job and the shipped alert rules with a real Prometheus.

use std::fs;
use std::process::Command;

use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::Server;
use kingbus_harness::process::Process;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::tools::require;
use kingbus_harness::topology::Topology;
use kingbus_harness::tree::root;
use kingbus_harness::wait::{self, seconds};
use kingbus_harness::{check, http, ports};
use serde_json::Value;

const MONITOR_TOKEN: &str = "read-only";

/// A running Prometheus.
struct Prometheus {
    port: u16,
    _process: Process,
}

impl Prometheus {
    /// Starts it with the configuration in the manual. Only paths, addresses and intervals differ.
    fn start(scratch: &Scratch, cluster: &Cluster) -> Prometheus {
        let binary = require("prometheus").join("prometheus/usr/bin/prometheus");
        let directory = scratch.directory("prometheus");
        let manual =
            fs::read_to_string(root().join("docs/operations/monitoring.md")).expect("the manual");
        let (_, block) = manual.split_once("```yaml\n").expect("a configuration");
        let (block, _) = block.split_once("```").expect("its end");
        let mut config = block.replace("/etc/prometheus", &directory.display().to_string());
        for node in &cluster.nodes {
            let target = format!("10.0.0.{}:9306", node.id);
            assert!(config.contains(&target), "{config}");
            config = config.replace(&target, &format!("127.0.0.1:{}", node.admin()));
        }
        config += "global: {scrape_interval: 1s, evaluation_interval: 1s}\n";
        fs::write(directory.join("prometheus.yml"), config).expect("written");
        fs::write(directory.join("kingbus.token"), MONITOR_TOKEN).expect("written");
        let rules = root().join("deploy/prometheus/alerts.yml");
        fs::copy(rules, directory.join("alerts.yml")).expect("copied");
        let ca = cluster.nodes[0].data().join("ca.pem");
        fs::copy(ca, directory.join("kingbus-ca.pem")).expect("copied");

        let port = ports::free();
        let mut command = Command::new(binary);
        command
            .arg(format!(
                "--config.file={}/prometheus.yml",
                directory.display()
            ))
            .arg(format!("--storage.tsdb.path={}/data", directory.display()))
            .arg(format!("--web.listen-address=127.0.0.1:{port}"));
        Prometheus {
            port,
            _process: Process::start("Prometheus", command, &directory.join("log")),
        }
    }

    fn get(&self, path: &str) -> Option<Value> {
        let response = http::request(self.port, "GET", path, "").ok()?;
        serde_json::from_str(&response.body).ok()
    }

    /// Evaluates an expression with one result.
    fn value(&self, expression: &str) -> Option<f64> {
        let response = self.get(&format!("/api/v1/query?query={expression}"))?;
        response["data"]["result"][0]["value"][1]
            .as_str()?
            .parse()
            .ok()
    }

    /// Returns the pending or firing alert for the kingbus alert with this name.
    fn alert(&self, name: &str) -> Option<Value> {
        let response = self.get("/api/v1/alerts").expect("Prometheus responds");
        let mut all = response["data"]["alerts"].as_array()?.iter();
        all.find(|alert| alert["labels"]["name"] == name).cloned()
    }
}

/// Makes the running nodes require tokens.
fn require_tokens(cluster: &mut Cluster) {
    for node in &mut cluster.nodes {
        let text = fs::read_to_string(node.config()).expect("a configuration");
        let tokens = format!("[admin]\ntoken = \"admin\"\nmonitor_token = \"{MONITOR_TOKEN}\"\n");
        fs::write(node.config(), text.replace("[admin]\n", &tokens)).expect("written");
        node.process().hang_up();
    }
}

/// Writes more binlog than the retention limit that the test sets.
fn fill(source: &Server) {
    source.run(&["CREATE DATABASE d", "CREATE TABLE d.t (b LONGBLOB)"]);
    for _ in 0..8 {
        let insert = "INSERT INTO d.t VALUES (REPEAT('x', 3000000))";
        source.run(&[insert, "FLUSH BINARY LOGS"]);
    }
}

#[test]
fn slow_warnings_fire_while_their_text_changes_and_resolve() {
    let scratch = Scratch::new("prometheus");
    let mut cluster = Cluster::prepare(&scratch, 3, false);
    // A size limit takes effect only once it would free a segment.
    for node in &cluster.nodes {
        node.configure("segment_mib = 8");
    }
    cluster.bootstrap();
    let source = Server::start(&scratch, "source", &[]);
    let port = source.port();
    let mut stage = Topology::with(scratch, cluster, source, port);
    fill(&stage.source);
    check::wait_same_executed(&stage.source, &stage.replica);
    require_tokens(&mut stage.cluster);
    let token_file = stage.scratch.path().join("admin.token");
    fs::write(&token_file, "admin").expect("written");
    let token_file = ["--token-file", token_file.to_str().expect("UTF-8")];
    let run = |arguments: &[&str]| {
        let (text, is_ok) =
            stage.cluster.nodes[0].command(&[arguments, &token_file].concat(), None);
        assert!(is_ok, "{arguments:?}: {text}");
        text
    };
    let prometheus = Prometheus::start(&stage.scratch, &stage.cluster);
    wait::until("all nodes are scraped", || {
        (prometheus.value("sum(up)")? == 3.0).then_some(())
    });

    // Two consumers take turns at being the slowest, so the words of the text keep changing.
    let mut turn = 0;
    let mut take_turns = || {
        let [slow, fast] = [["one", "other"], ["other", "one"]][turn / 5 % 2];
        run(&["consumers", "set", slow, "2"]);
        run(&["consumers", "set", fast, "4"]);
        turn += 1;
        std::thread::sleep(seconds(1));
    };
    take_turns();
    run(&["retention", "set", "--size", "1MB"]);
    let alert = wait::until("the warning fires", || {
        take_turns();
        let alert = prometheus.alert("purge-hindered");
        alert.filter(|alert| alert["state"] == "firing")
    });
    let summary = alert["annotations"]["summary"].as_str().expect("a summary");
    assert!(summary.contains("consumer"), "{summary}");
    let texts = "count(count%20by(text)(last_over_time(kingbus_finding[1m])))";
    assert!(prometheus.value(texts) >= Some(2.0));
    for consumer in ["one", "other"] {
        run(&["consumers", "remove", consumer]);
    }

    stage.replica.run(&["STOP REPLICA"]);
    wait::until("the replica is reported as disconnected", || {
        prometheus.alert("replica-disconnected")
    });
    assert_eq!(
        prometheus.value("min(kingbus_replicas_disconnected)"),
        Some(1.0)
    );
    assert!(run(&["replicas"]).contains("disconnected for"));
    assert!(run(&["status"]).contains("disconnected for"));
    run(&["replicas", "forget", &stage.replica.port().to_string()]);
    wait::until("both alerts resolve", || {
        let mut names = ["purge-hindered", "replica-disconnected"].into_iter();
        names
            .all(|name| prometheus.alert(name).is_none())
            .then_some(())
    });
}
