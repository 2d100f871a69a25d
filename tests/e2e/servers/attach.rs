//! Tests `replicas attach` and `detach`, and `init --join`.

use std::time::Duration;
use std::{fs, thread};

use kingbus_harness::check::{connected_port, replica_status, wait_same_executed};
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::operator::Operator;
use kingbus_harness::process::Process;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{ports, wait};

use super::{address, force, pair};

#[test]
fn replica_moves_only_if_that_gives_it_the_sources_data() {
    let (set, mut operator) = pair("attach", Version::V8_4);
    let (source, replica, node) = (&set.servers[0], &set.servers[1], &set.cluster.nodes[0]);
    let [attach, detach] =
        ["attach", "detach"].map(|verb| format!("replicas {verb} {}", address(replica)));

    operator.run(&detach).expect(1, "KINGBUS_SOURCE_PASSWORD");
    operator.export("KINGBUS_SOURCE_PASSWORD", "outdated");
    operator.run(&detach).expect(1, "nothing was changed");
    assert_eq!(connected_port(replica), Some(node.port()));
    operator.export("KINGBUS_SOURCE_PASSWORD", REPL);
    operator
        .run(&detach)
        .expect(0, "replicates from the source");
    assert_eq!(connected_port(replica), Some(source.port()));

    let other_ca = source.directory().join("data/ca.pem");
    let refused = operator.run(&format!("{attach} --replication-ca {}", other_ca.display()));
    let unverified = format!("{attach} --replication-ca none");
    if replica.version() == Version::V5_7 {
        refused.expect(1, "has no TLS 1.2");
        assert_eq!(connected_port(replica), Some(source.port()));
        operator.run(&unverified).expect(0, "will not be encrypted");
        return;
    }
    refused.expect(1, "Give --replication-ca");
    operator.run(&unverified).expect(0, "not verify");
    let stored = replica.rows::<String>("SELECT User_password FROM mysql.slave_master_info");
    assert_ne!(stored[0], REPL, "that password is valid in all streams");
    let verified = format!(
        "{attach} --replication-ca {}",
        node.data().join("ca.pem").display()
    );
    operator
        .run(&format!("{verified} --node localhost:{}", node.port()))
        .expect(0, "replicates from kingbus");
    assert_eq!(connected_port(replica), Some(node.port()));
    assert_eq!(
        replica_status(replica, "Source_SSL_Verify_Server_Cert"),
        "Yes"
    );
    operator
        .run(&detach)
        .expect(1, "would not verify the new one");
    set.wait_ready(1);
    operator
        .run(&format!("replicas rebuild {} --yes", address(replica)))
        .expect(1, "removes that setting");

    operator
        .run(&format!("replicas attach localhost:{}", source.port()))
        .expect(1, "is the source");
    let as_node = format!("replicas attach 127.0.0.1:{} --user {REPL}", node.port());
    let mut with_password = Operator::of(&set.scratch, node, Version::V8_4);
    with_password.export("KINGBUS_MYSQL_PASSWORD", REPL);
    with_password.run(&as_node).expect(1, "is a kingbus node");

    force(replica, &["INSERT INTO shop.items VALUES (9, 'errant', 0)"]);
    operator.run(&attach).expect(1, "has errant GTIDs");
}

#[test]
fn slow_detached_replica_is_forgotten_without_a_warning() {
    let (set, mut operator) = pair("detach", Version::V8_4);
    operator.export("KINGBUS_SOURCE_PASSWORD", REPL);
    let detach = format!("replicas detach {}", address(&set.servers[1]));
    // A client counts as a replica after 10 s. The second time, it is not known at all.
    thread::sleep(Duration::from_secs(12));
    for _ in 0..2 {
        operator
            .run(&detach)
            .expect(0, "replicates from the source");
    }
    let replicas = operator.run("replicas").expect(0, "").output;
    assert!(!replicas.contains("disconnected"), "{replicas}");
    let events = operator.run("events").expect(0, "").output;
    assert!(!events.contains("Failed to forget"), "{events}");
}

#[test]
fn slow_server_without_the_data_that_predates_the_binlog_is_refused() {
    let (mut set, operator) = pair("attach-empty", Version::V8_4);
    let node = &mut set.cluster.nodes[0];
    let config = fs::read_to_string(node.config()).expect("it exists");
    let config = config.replace(
        "[replicas]\n",
        "[replicas]\ncompression_algorithms = 'zstd'\n",
    );
    fs::write(node.config(), config).expect("it is writable");
    node.stop();
    node.start();
    set.cluster.wait_serving();
    set.servers[0].run(&[
        "SET sql_log_bin = 0",
        "CREATE TABLE shop.older (id INT PRIMARY KEY)",
    ]);
    let empty = Server::start(&set.scratch, "empty", &[]);
    operator
        .run(&format!("replicas attach {}", address(&empty)))
        .expect(1, "needs a copy");
    assert!(empty.row::<mysql::Row>("SHOW REPLICA STATUS").is_none());

    let incomplete = format!("replicas attach {}", address(&set.servers[1]));
    operator.run(&incomplete).expect(1, "shop.older");
    wait_same_executed(&set.servers[0], &set.servers[1]);
}

#[test]
fn slow_missing_table_is_found_among_more_than_a_node_compares() {
    let (set, operator) = pair("attach-many", Version::Maria11_8);
    for (server, last) in set.servers.iter().zip([20_001, 20_000]) {
        let views = format!(
            "FOR n IN 1..{last} DO EXECUTE IMMEDIATE CONCAT('CREATE VIEW shop.v', n, ' AS SELECT 1'); END FOR"
        );
        server.run(&["SET sql_log_bin = 0, GLOBAL sync_frm = OFF", &views]);
    }
    operator
        .run(&format!("replicas attach {}", address(&set.servers[1])))
        .expect(1, "shop.v20001");
}

#[test]
fn standalone_node_grows_into_a_cluster_without_an_editor() {
    let scratch = Scratch::new("join");
    let operator = Operator::new(&scratch, Version::V8_4);
    let [listen, admin, first, second] = [(); 4].map(|()| format!("127.0.0.1:{}", ports::free()));
    let init =
        format!("init --config kingbus.toml --no-source --listen {listen} --admin-listen {admin}");
    operator.run(&init).expect(0, "");
    let serve = |name: &str| {
        let command = operator.command(&format!(
            "serve --config {}",
            operator.directory().join(name).display()
        ));
        let node = Process::start(name, command, &scratch.path().join(format!("{name}.log")));
        wait::until("it answers", || {
            operator
                .run(&format!("members --config {name}"))
                .code
                .filter(|code| *code == 0)
        });
        node
    };
    let mut node = serve("kingbus.toml");
    let uuid = |name: &str| {
        operator
            .run(&format!("status --json --config {name}"))
            .json()["cluster_uuid"]
            .clone()
    };
    let standalone = uuid("kingbus.toml");

    let join = format!("init --config kingbus.toml --join {second}");
    operator.run(&join).expect(1, "Add --nodes");
    let advice = operator
        .run(&format!("{join} --nodes {first}"))
        .expect(0, "mv ")
        .output;
    let file = |name: &str| operator.directory().join(name);
    fs::rename(file("kingbus-1.toml"), file("kingbus.toml")).expect("it was written");
    node.terminate();
    let _first = serve("kingbus.toml");

    // The ports after those of the first node may be taken.
    let mut text = fs::read_to_string(file("kingbus-2.toml")).expect("it was written");
    for address in [listen, admin] {
        let port: u16 = address["127.0.0.1:".len()..].parse().expect("a port");
        let next = format!("listen = \"127.0.0.1:{}\"", port + 1);
        assert!(text.contains(&next), "{text}");
        text = text.replace(&next, &format!("listen = '127.0.0.1:{}'", ports::free()));
    }
    fs::write(file("kingbus-2.toml"), text).expect("it is writable");
    let _second = serve("kingbus-2.toml");
    let add = advice
        .lines()
        .find_map(|line| line.trim().strip_prefix("kingbus members add"));
    operator
        .run(&format!("members add {}", add.expect("the command")))
        .expect(0, "voter");
    operator
        .run("init --config kingbus.toml --join 127.0.0.1")
        .expect(0, "members add 3 127.0.0.1:7307");
    assert!(standalone.is_string());
    assert_eq!(uuid("kingbus-2.toml"), standalone);
}
