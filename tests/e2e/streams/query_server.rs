//! Tests the query server of a named stream.

use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;
use mysql::prelude::Queryable;

use super::{log_in, run};

#[test]
fn configuring_it_again_ends_the_pause_of_passthrough_logins() {
    let scratch = Scratch::new("stream-query-server");
    let mut cluster = Cluster::prepare(&scratch, 1, false);
    cluster.bootstrap();
    let node = &cluster.nodes[0];
    let source = Server::start_version(&scratch, "source", Version::V8_4, &[]);
    source.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.t (id INT PRIMARY KEY)",
        &format!("CREATE USER reader IDENTIFIED BY '{REPL}'"),
        "GRANT SELECT ON d.* TO reader",
    ]);
    let file = scratch.path().join("password");
    std::fs::write(&file, REPL).expect("written");
    let password = format!("--password-file {}", file.display());
    let server = format!("--host 127.0.0.1 --port {}", source.port());
    let configure = format!("query-server set {server} --user reader {password} --stream shop");
    run(node, &format!("streams add shop {server} --user repl"));
    run(
        node,
        &format!("users add own {password} --privileges query --stream shop"),
    );
    run(node, &configure);
    let select = || log_in(node.port(), "own@shop")?.query_drop("SELECT * FROM d.t");
    wait::until("the query passes through", || select().ok());

    source.run(&["ALTER USER reader IDENTIFIED BY 'other'"]);
    select().expect_err("the login is refused");
    source.run(&[&format!("ALTER USER reader IDENTIFIED BY '{REPL}'")]);
    run(node, &configure);
    select().expect("the pause has ended");
}
