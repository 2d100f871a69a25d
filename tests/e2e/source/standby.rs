//! Tests that kingbus acknowledges beside a semi-sync standby only if it is told to.

use std::fs;

use kingbus_harness::cdc::login;
use kingbus_harness::check::{follow, wait_same_executed};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::operator::Operator;
use kingbus_harness::scratch::Scratch;
use mysql::Conn;
use mysql::prelude::Queryable;

const VERSION: Version = Version::Maria11_8;
const REFUSAL: &str = "--semi-sync=false";

fn source_and_standby(scratch: &Scratch) -> (Server, Server) {
    let start = |name, flag| Server::start_version(scratch, name, VERSION, &[flag]);
    let source = start("source", "--rpl-semi-sync-master-enabled");
    let standby = start("standby", "--rpl-semi-sync-slave-enabled");
    follow(&standby, &[source.port()]);
    source.run(&["CREATE DATABASE shop"]);
    wait_same_executed(&source, &standby);
    (source, standby)
}

fn assert_defers(cluster: &Cluster) {
    cluster.wait_source("streaming");
    let node = &cluster.nodes[0];
    assert!(
        node.succeeds(&["source", "show"])
            .contains("semi_sync: false")
    );
}

#[test]
fn source_with_a_standby_is_refused_unless_semi_sync_is_given() {
    let scratch = Scratch::new("standby-refused");
    let (source, _standby) = source_and_standby(&scratch);
    let cluster = Cluster::start(&scratch, 1);
    let node = &cluster.nodes[0];
    let mut operator = Operator::of(&scratch, node, VERSION);
    operator.export("KINGBUS_SOURCE_PASSWORD", REPL);
    let address = format!("127.0.0.1:{}", source.port());
    let server = format!("--host {address} --user {REPL}");
    operator
        .run(&format!("source set {server}"))
        .expect(1, REFUSAL);
    operator
        .run(&format!("streams add other {server}"))
        .expect(1, REFUSAL);

    let file = scratch.path().join("settings.toml");
    let table = format!("[streams.default.servers.'{address}']\nuser = '{REPL}'\n");
    fs::write(&file, table + "password_env = 'KINGBUS_SOURCE_PASSWORD'\n").expect("written");
    let apply = format!("settings apply {} --source {address}", file.display());
    operator.run(&apply).expect(1, REFUSAL);

    operator
        .run(&format!("source set {server} --semi-sync"))
        .expect(0, "");
    node.wait_output(&["status"], "not guaranteed");
    node.succeeds(&["source", "set", "--semi-sync=false"]);
    node.wait_output_without(
        &["doctor"],
        "kingbus does not acknowledge",
        "--semi-sync=false`",
    );

    node.succeeds(&["source", "unset"]);
    operator.export("KINGBUS_USER_PASSWORD", "dba");
    operator
        .run("users add dba --privileges admin")
        .expect(0, "");
    let change = format!(
        "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {}, SOURCE_USER = '{REPL}', \
         SOURCE_PASSWORD = '{REPL}'",
        source.port()
    );
    let mut sql = Conn::new(login(node.port(), "dba")).expect("a session");
    let error = sql.query_drop(change).expect_err("refused");
    assert!(error.to_string().contains(REFUSAL), "{error}");
}

#[test]
fn unchecked_source_is_left_to_its_standby_at_the_first_connection() {
    let scratch = Scratch::new("standby-unchecked");
    let (source, _standby) = source_and_standby(&scratch);
    let address = format!("127.0.0.1:{}", source.port());
    let mut cluster = Cluster::prepare(&scratch, 1, false);
    let file = cluster.nodes[0].config();
    let text = fs::read_to_string(&file).expect("a configuration");
    let section =
        format!("[source]\nhost = \"{address}\"\nuser = \"{REPL}\"\npassword = \"{REPL}\"\n");
    fs::write(&file, text + &section).expect("written");
    cluster.bootstrap();
    assert_defers(&cluster);

    let node = &cluster.nodes[0];
    node.succeeds(&["source", "unset"]);
    let set = [
        "source", "set", "--host", &address, "--user", REPL, "--force",
    ];
    let (output, is_done) = node.command(&set, Some(REPL));
    assert!(is_done, "{output}");
    assert_defers(&cluster);
}
