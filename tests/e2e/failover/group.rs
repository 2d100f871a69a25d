//! Tests a replication group of three members as the source.

use kingbus_harness::check::wait_same_executed;
use kingbus_harness::group::{self, join};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{REPL, Version};
use kingbus_harness::replica_set::{Clients, ReplicaSet};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;

use super::{assert_contains, general_log, wait_writer, write};

const VERSIONS: Versions = Versions::all(Version::V8_4).source_min(Version::V8_0);

#[test]
fn slow_group_is_followed_and_never_reconfigured() {
    let mut set = start_group();
    set.set_source(1);
    set.wait_source(1);

    // A secondary is the source, and there are no candidates.
    set.servers[1].run(&["STOP GROUP_REPLICATION"]);
    set.wait_alert("source-left-group", group::NAME);
    join(&set.servers[1]);
    set.wait_cleared(&["source-left-group"]);

    set.set_source(0);
    set.wait_source(0);
    set.add_candidate(1);
    set.add_candidate(2);
    let grant = format!("GRANT GROUP_REPLICATION_ADMIN ON *.* TO '{REPL}'@'%'");
    assert_contains(&set.fails(&["switchover", &set.address(1)]), &[&grant]);
    // These would let kingbus damage a member.
    let admin = "RELOAD, REPLICATION_SLAVE_ADMIN, SYSTEM_VARIABLES_ADMIN, CONNECTION_ADMIN";
    set.servers[0].run(&[&grant, &format!("GRANT {admin} ON *.* TO '{REPL}'@'%'")]);
    set.succeeds(&[
        "failover",
        "enable",
        "--after",
        "1s",
        "--promote",
        "--attach-old-source",
    ]);
    set.wait_ready(1);
    set.succeeds(&["switchover", &set.address(1)]);
    assert_follows(&set, 1);
    assert_contains(
        &general_log(&set.servers[1]),
        &["group_replication_set_as_primary"],
    );

    // Somebody else changes the primary.
    let elect = format!(
        "SELECT group_replication_set_as_primary('{}')",
        set.servers[2].uuid()
    );
    set.servers[2].run(&[&elect]);
    assert_follows(&set, 2);

    // The primary leaves the group.
    set.servers[2].run(&["STOP GROUP_REPLICATION"]);
    let elected = wait_elected(&set);
    assert_follows(&set, elected);
    assert_contains(
        &set.fails(&["switchover", &set.address(2), "--force"]),
        &["not an online member"],
    );
    join(&set.servers[2]);

    // The primary crashes.
    set.servers[elected].kill();
    assert_follows(&set, wait_elected(&set));

    for server in &set.servers {
        let log = general_log(server);
        assert_contains(&log, &["group_replication_get_write_concurrency"]);
        for statement in [
            "RESET REPLICA",
            "STOP REPLICA",
            "read_only = O",
            "SET PERSIST",
            "SOURCE_HOST",
        ] {
            assert!(
                !log.contains(statement),
                "port {} got {statement}",
                server.port()
            );
        }
    }
}

fn start_group() -> ReplicaSet {
    let scratch = Scratch::new("group");
    let servers = group::start(|name, flags| {
        let log = scratch.directory(name).join("general.log");
        let log = format!("--general-log-file={}", log.display());
        let flags = [flags, &["--general-log=ON", &log]].concat();
        VERSIONS.start_candidate(&scratch, name, &flags)
    });
    Clients::prepare(&servers[0]);
    for member in &servers[1..] {
        wait_same_executed(&servers[0], member);
    }
    ReplicaSet {
        cluster: Cluster::start(&scratch, 1),
        servers,
        proxies: Vec::new(),
        scratch,
    }
}

fn wait_elected(set: &ReplicaSet) -> usize {
    wait::until("the group elects a primary", || set.writable().pop())
}

fn assert_follows(set: &ReplicaSet, primary: usize) {
    set.wait_source(primary);
    wait_writer(set, Some(primary));
    assert_eq!(set.writable(), [primary]);
    write(&set.servers[primary]);
    let stored = |status: &serde_json::Value| status["executed"] == set.servers[primary].executed();
    set.wait_status("the write is stored", |status| stored(status).then_some(()));
}
