//! Tests MySQL streams behind a shared port that announces MariaDB.

use kingbus_harness::check::{assert_same_data, wait_same_executed};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::load;
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::scratch::Scratch;

use super::{run, seen_by};

#[test]
fn slow_mysql_replica_ignores_a_mariadb_greeting_and_a_connector_is_refused() {
    let scratch = Scratch::new("streams-flavors");
    let cluster = Cluster::start(&scratch, 1);
    let node = &cluster.nodes[0];
    let mariadb = Server::start_version(&scratch, "mariadb", Version::Maria10_11, &[]);
    let [source, replica] = ["source", "replica"].map(|name| Server::start(&scratch, name, &[]));
    for (name, server) in [("older", &mariadb), ("newer", &source)] {
        load::prepare(server);
        run(
            node,
            &format!(
                "streams add {name} --host 127.0.0.1:{} --user {REPL}",
                server.port()
            ),
        );
    }
    let change = format!(
        "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {}, SOURCE_SSL = 1, \
         SOURCE_USER = 'repl@newer', SOURCE_PASSWORD = '{REPL}', SOURCE_AUTO_POSITION = 1",
        node.port()
    );
    replica.run(&[&change, "START REPLICA"]);
    wait_same_executed(&source, &replica);
    assert_same_data(&source, &replica);
    assert!(seen_by(node.port(), "repl@newer").contains("--listen-port"));
}
