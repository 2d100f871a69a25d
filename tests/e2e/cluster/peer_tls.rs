//! Tests that traffic between nodes is encrypted, and that its secret and certificates can be rotated.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use kingbus_harness::check::{assert_same_data, follow, wait_same_executed};
use kingbus_harness::eavesdrop::{contains_text, record_traffic};
use kingbus_harness::kingbus::{Cluster, Node, SECRET};
use kingbus_harness::load::{self, Load};
use kingbus_harness::mysqld::Server;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;

fn change_config(node: &Node, change: impl Fn(String) -> String) {
    let config = fs::read_to_string(node.config()).expect("a configuration");
    fs::write(node.config(), change(config)).expect("written");
}

/// Returns the nodes' peer ports, ordered by node ID.
fn addresses(node: &Node) -> Vec<u16> {
    let config = fs::read_to_string(node.config()).expect("a configuration");
    let lines = config.lines().filter(|line| line.contains("{ id = "));
    let ports = lines.map(|line| {
        let port = line.rsplit_once(':').expect("an address").1;
        port.trim_end_matches("\" },").parse().expect("a port")
    });
    ports.collect()
}

#[test]
fn nobody_between_two_nodes_can_read_the_binlog() {
    const MARKER: &str = "nobody else is to read this";
    let scratch = Scratch::new("between");
    let mut cluster = Cluster::prepare(&scratch, 3, false);
    let ports = addresses(&cluster.nodes[0]);
    let heard: Vec<_> = ports.iter().map(|port| record_traffic(*port)).collect();
    for (own, node) in cluster.nodes.iter().enumerate() {
        change_config(node, |config| {
            let others = ports.iter().zip(&heard).enumerate();
            let others = others.filter(|(at, _)| *at != own);
            others.fold(config, |config, (_, (port, (between, _)))| {
                config.replace(&format!(":{port}\""), &format!(":{between}\""))
            })
        });
    }
    cluster.bootstrap();
    let source = Server::start(&scratch, "source", &[]);
    cluster.follow(source.port(), "earliest");
    source.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.t (v TEXT)",
        &format!("INSERT INTO d.t VALUES ('{MARKER}')"),
    ]);
    cluster.wait_executed(&source.executed());
    let bytes = heard
        .iter()
        .map(|(_, seen)| seen.lock().expect("no panic").len());
    assert!(bytes.sum::<usize>() > 10_000, "they talk this way");
    assert!(heard.iter().all(|(_, seen)| !contains_text(seen, MARKER)));
}

#[test]
fn slow_rolling_secret_rotation_under_load() {
    const NEW: &str = "another secret, for the next years";
    let scratch = Scratch::new("secret");
    let source = Server::start(&scratch, "source", &[]);
    let replica = Server::start(&scratch, "replica", &[]);
    let mut cluster = Cluster::start(&scratch, 3);
    cluster.follow(source.port(), "earliest");
    cluster.wait_serving();
    follow(&replica, &cluster.ports());
    load::prepare(&source);
    let load = Load::start(&source, 1, 2, std::time::Duration::from_millis(2));

    let both = format!("secret = \"{NEW}\"\nsecret_before = \"{SECRET}\"");
    let steps = [
        (format!("secret = \"{SECRET}\""), both.clone()),
        (both, format!("secret = \"{NEW}\"")),
    ];
    for (old, new) in &steps {
        for at in 0..3 {
            let node = &mut cluster.nodes[at];
            node.stop();
            change_config(node, |config| config.replace(old, new));
            node.start();
            cluster.wait_serving();
            cluster.wait_source("streaming");
            let committed = load.committed();
            wait::until("commits continue", || {
                (load.committed() > committed).then_some(())
            });
        }
    }
    let rows = load.stop();
    wait_same_executed(&source, &replica);
    assert_eq!(load::rows(&replica), rows);
    assert_same_data(&source, &replica);
}

/// Writes a self-signed `cert` and its `key`.
fn issue(directory: &Path) {
    let arguments = "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -days 90 -subj /CN=node \
        -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE -keyout key -out cert";
    let made = Command::new("openssl")
        .args(arguments.split(' '))
        .current_dir(directory)
        .output()
        .expect("openssl runs");
    assert!(made.status.success(), "{made:?}");
}

#[test]
fn renewed_certificates_are_loaded_without_a_signal() {
    let scratch = Scratch::new("renewal");
    let [old, new] = ["old", "new"].map(|name| scratch.directory(name));
    issue(&old);
    issue(&new);
    let [mount, next] = ["mount", "next"].map(|name| scratch.path().join(name));
    symlink(&old, &mount).expect("linked");
    let [cert, key] = ["cert", "key"].map(|name| mount.join(name).display().to_string());
    let mut cluster = Cluster::prepare(&scratch, 2, false);
    for node in &cluster.nodes {
        let pair = format!("ssl_cert = '{cert}'\nssl_key = '{key}'");
        change_config(node, |config| {
            config
                .replace("[admin]", &format!("[admin]\n{pair}"))
                .replace(
                    "[cluster]",
                    &format!("[cluster]\n{pair}\nssl_ca = '{cert}'"),
                )
        });
    }
    cluster.bootstrap();
    let [running, restarted] = &mut cluster.nodes[..] else {
        unreachable!()
    };
    let wait_for_log = |text| wait::until(text, || running.log().contains(text).then_some(()));

    fs::copy(new.join("cert"), old.join("cert")).expect("copied");
    wait_for_log("does not match the certificate");
    // This is how Kubernetes replaces a mounted secret.
    symlink(&new, &next).expect("linked");
    fs::rename(&next, &mount).expect("renamed");
    wait_for_log("reloaded admin.ssl_cert");

    // The restarted node trusts only the new certificate, and a transfer needs both nodes.
    restarted.stop();
    restarted.start();
    let url = format!("https://127.0.0.1:{}", running.admin());
    wait::until("leadership is transferred", || {
        let output = Command::new(&running.program)
            .args(["leader", "transfer", "--admin", &url, "--ca", &cert])
            .output();
        output.expect("it runs").status.success().then_some(())
    });
}
