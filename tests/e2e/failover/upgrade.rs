//! Follows the guide to upgrading MySQL while clients write, and the advice about kingbus's account.

use std::time::Duration;

use kingbus_harness::check::{assert_same_data, wait_same_executed};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{REPL, Version};
use kingbus_harness::operator::Operator;
use kingbus_harness::replica_set::{Clients, HaProxy, Layout, ReplicaSet, Workload};

#[test]
fn slow_mysql_is_upgraded_by_a_switchover() {
    upgrade(Version::V8_0, Version::V8_4);
}

#[test]
fn slow_mariadb_is_upgraded_by_a_switchover() {
    upgrade(Version::Maria10_11, Version::Maria11_8);
}

#[test]
fn slow_password_is_reported_before_it_expires() {
    let set = ReplicaSet::start("password-expiry", Layout::PAIR);
    let source = &set.servers[0];
    source.run(&[&format!(
        "ALTER USER {REPL} PASSWORD EXPIRE INTERVAL 40 DAY"
    )]);
    set.succeeds(&["source", "set", "--compression-algorithms", "zstd"]);
    let text = set.wait_alert("password-expiring", "cannot read that date");
    source.run(&[text.split('`').nth(1).expect("a statement")]);
    set.wait_cleared(&["password-expiring"]);

    source.run(&[&format!(
        "ALTER USER {REPL} PASSWORD EXPIRE INTERVAL 30 DAY"
    )]);
    set.succeeds(&["source", "set", "--compression-algorithms", "zlib"]);
    set.wait_alert("password-expiring", "within 30 day(s)");
    set.wait_ready(1);
}

fn upgrade(from: Version, to: Version) {
    let layout = Layout {
        versions: Versions::all(from),
        ..Layout::PAIR
    };
    let mut set = ReplicaSet::start("mysql-upgrade", layout);
    let operator = Operator::of(&set.scratch, &set.cluster.nodes[0], to);
    if !from.is_mariadb() {
        follow_advice_on_the_account(&set, &operator);
    }
    let haproxy = HaProxy::start(&set);
    let pause = Duration::from_millis(20);
    let clients = Clients::start(&[haproxy.port(); 2], Workload::Oltp, pause);
    for (old, new) in [(0, 1), (1, 0)] {
        let address = set.address(new);
        clients.wait_commits(&set.servers[old], 10);
        set.succeeds(&["candidates", "maintenance", &address]);
        set.servers[new].upgrade(to);
        operator
            .run(&format!("replicas attach {address}"))
            .expect(0, "replicates from kingbus");
        set.wait_ready(new);
        set.succeeds(&["switchover", &address, "--attach-old-source=false"]);
        clients.wait_commits(&set.servers[new], 10);
    }
    let history = clients.stop();
    history.assert_stored(&set.servers[0]);
    history.assert_one_writer();
    operator
        .run(&format!("replicas attach {}", set.address(1)))
        .expect(0, "replicates from kingbus");
    wait_same_executed(&set.servers[0], &set.servers[1]);
    assert_same_data(&set.servers[0], &set.servers[1]);
}

fn follow_advice_on_the_account(set: &ReplicaSet, operator: &Operator) {
    set.servers[0].run(&[&format!(
        "ALTER USER {REPL} IDENTIFIED WITH mysql_native_password BY '{REPL}' PASSWORD EXPIRE INTERVAL 90 DAY"
    )]);
    let report = operator.run("doctor").output;
    let report = Vec::from_iter(report.split_whitespace()).join(" ");
    assert!(report.contains("expires 90 days"), "{report}");
    let advice = report
        .split('`')
        .filter(|part| part.starts_with("ALTER USER"));
    let advice = Vec::from_iter(advice.map(|sql| sql.replace("its password", REPL)));
    assert_eq!(advice.len(), 2, "{report}");
    advice.iter().for_each(|sql| set.servers[0].run(&[sql]));
    let report = operator.run("doctor").output;
    assert!(!report.contains("ALTER USER"), "{report}");
}
