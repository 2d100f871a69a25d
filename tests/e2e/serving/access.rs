//! Tests access control on the MySQL port: client certificates and configuration reload.

use std::fs;
use std::path::Path;
use std::process::Command;

use kingbus_harness::check::{assert_same_data, follow, wait_same_executed};
use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::REPL;
use kingbus_harness::mysqld::Version::{V5_7, V8_0, V8_4};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::side_by_side::output;
use kingbus_harness::wait;

/// Edits the node's configuration file.
fn edit(node: &Node, from: &str, to: &str) {
    let text = fs::read_to_string(node.config()).expect("a configuration");
    assert!(text.contains(from), "{from} is not in {text}");
    fs::write(node.config(), text.replace(from, to)).expect("written");
}

/// Returns the `mysql` options for a client certificate and its key.
fn certificate_options(certificate: &Path, key: &Path) -> [String; 2] {
    [
        format!("--ssl-cert={}", certificate.display()),
        format!("--ssl-key={}", key.display()),
    ]
}

/// Runs a query through `mysql` with these options, and returns the output.
fn ask(node: &Node, options: &[String]) -> String {
    let options = options.iter().map(String::as_str);
    let asks = ["-e", "SELECT 'let in'"];
    output(
        node.port(),
        "mysql",
        &options.chain(asks).collect::<Vec<_>>(),
    )
}

#[test]
fn clients_are_known_by_their_certificates() {
    // The 5.7 build has no TLS 1.2.
    let versions = Versions::all(V8_4).source_min(V8_0);
    let scratch = Scratch::new("client-certificates");
    let source = versions.start_source(&scratch, &[]);
    let replica = versions.start_replica(&scratch, "replica", &[]);
    let mut cluster = Cluster::prepare(&scratch, 1, false);
    // MySQL generates these on its first start.
    let file = |name| source.directory().join("data").join(name);
    let [ca, certificate, key] = ["ca.pem", "client-cert.pem", "client-key.pem"].map(file);
    let with = format!(
        "[replicas]\nssl_ca = \"{}\"\nrequire_x509 = true",
        ca.display()
    );
    edit(&cluster.nodes[0], "[replicas]", &with);
    cluster.bootstrap();
    cluster.follow(source.port(), "earliest");
    cluster.wait_serving();
    let node = &cluster.nodes[0];

    let known = ask(node, &certificate_options(&certificate, &key));
    assert!(known.contains("let in"), "{known}");
    let none = ask(node, &[]);
    assert!(none.contains("1045"), "{none}");
    let [other, its_key] = ["other.pem", "other.key"].map(|name| scratch.path().join(name));
    make_certificate(&other, &its_key, "v3_req");
    let foreign = ask(node, &certificate_options(&other, &its_key));
    assert!(!foreign.contains("let in"), "{foreign}");
    wait::until("the log says why", || {
        let log = node.log();
        let told = log.contains("presented no certificate") && log.contains("not issued by a CA");
        told.then_some(())
    });

    replica.run(&[
        &format!(
            "CHANGE REPLICATION SOURCE TO SOURCE_HOST='127.0.0.1', SOURCE_PORT={}, \
             SOURCE_USER='{REPL}', SOURCE_PASSWORD='{REPL}', SOURCE_AUTO_POSITION=1, SOURCE_SSL=1, \
             SOURCE_SSL_CERT='{}', SOURCE_SSL_KEY='{}'",
            node.port(),
            certificate.display(),
            key.display()
        ),
        "START REPLICA",
    ]);
    source.run(&["CREATE DATABASE d", "CREATE TABLE d.t (id INT PRIMARY KEY)"]);
    wait_same_executed(&source, &replica);
}

/// Generates a certificate that is valid for five days, and its key. `kind` is `v3_ca` for a CA,
/// otherwise `v3_req`.
fn make_certificate(certificate: &Path, key: &Path, kind: &str) {
    let made = Command::new("openssl")
        .args([
            "req", "-x509", "-nodes", "-newkey", "rsa:2048", "-days", "5",
        ])
        .args(["-extensions", kind, "-subj", "/CN=localhost", "-keyout"])
        .arg(key)
        .arg("-out")
        .arg(certificate)
        .output()
        .expect("openssl runs");
    assert!(made.status.success(), "{made:?}");
}

#[test]
fn configuration_is_reloaded_without_a_restart() {
    let versions = Versions::all(V5_7);
    let scratch = Scratch::new("read-again");
    let source = versions.start_source(&scratch, &[]);
    let replica = versions.start_replica(&scratch, "replica", &[]);
    let mut cluster = Cluster::start(&scratch, 1);
    cluster.follow(source.port(), "earliest");
    cluster.wait_serving();
    follow(&replica, &cluster.ports());
    source.run(&["CREATE DATABASE d", "CREATE TABLE d.t (id INT PRIMARY KEY)"]);
    wait_same_executed(&source, &replica);

    let read_again = |cluster: &mut Cluster, said: &str| {
        let before = cluster.nodes[0].log().matches(said).count();
        cluster.nodes[0].process().hang_up();
        wait::until(&format!("the log says {said}"), || {
            let count = cluster.nodes[0].log().matches(said).count();
            (count > before).then_some(())
        });
    };
    let (certificate, key) = (
        scratch.path().join("node.pem"),
        scratch.path().join("node.key"),
    );
    make_certificate(&certificate, &key, "v3_ca");
    let old = format!("password = \"{REPL}\"");
    let new = format!(
        "password = \"new\"\nconnections_max = 7\nssl_cert = \"{}\"\nssl_key = \"{}\"",
        certificate.display(),
        key.display()
    );
    edit(&cluster.nodes[0], &old, &new);
    read_again(&mut cluster, "after a restart: replicas.connections_max");
    wait::until("the log warns that the certificate expires", || {
        let log = cluster.nodes[0].log();
        log.contains("days. Renew it").then_some(())
    });

    // An invalid configuration file has no effect.
    edit(
        &cluster.nodes[0],
        "password = \"new\"",
        "pasword = \"newer\"",
    );
    read_again(&mut cluster, "previous configuration stays in effect");
    let node = &cluster.nodes[0];
    let refused = ask(node, &[]);
    assert!(refused.contains("1045"), "{refused}");
    let ca = format!("--ssl-ca={}", certificate.display());
    let options = ["--password=new", "--ssl-mode=VERIFY_CA", &ca].map(str::to_owned);
    let told = ask(node, &options);
    assert!(told.contains("let in"), "{told}");

    // The replica still has the old password, but keeps its connection.
    source.run(&["INSERT INTO d.t VALUES (1)"]);
    wait_same_executed(&source, &replica);
    assert_same_data(&source, &replica);
}

#[test]
fn every_reload_is_confirmed_in_the_server_log() {
    let scratch = Scratch::new("reloads");
    let mut cluster = Cluster::start(&scratch, 1);
    // More than the server log allows for a line that repeats.
    (0..7).for_each(|_| cluster.nodes[0].reload());
    assert!(cluster.nodes[0].log().contains("(reload 7)"));
}
