//! Restarts, moves, adds, replaces and recovers nodes.

use std::fs;

use kingbus_harness::kingbus::Node;
use kingbus_harness::mysqld::REPL;
use kingbus_harness::{ports, wait};

use super::{Production, edit_config, until};

/// `rolling_upgrade.rs` does this with the released binaries.
#[test]
fn slow_rolling_upgrade_and_a_new_address_change_nothing_else() {
    let mut production = Production::start("rolling", 3);
    let leader = production.set.cluster.leader();
    for at in [1, 2, 0].map(|offset| (leader + offset) % 3) {
        let node = &production.set.cluster.nodes[at];
        let config = node.config().display().to_string();
        until("the upgrade check passes", || {
            node.command(&["upgrade", "check", &config], None).1
        });
        production.restart(at, str::to_owned);
        production.check("upgrade a node");
    }

    let old = production
        .leader()
        .text("/members/0/address")
        .expect("a member");
    let new = format!("127.0.0.1:{}\"", ports::free());
    for at in [1, 0, 2] {
        let node = &mut production.set.cluster.nodes[at];
        node.stop();
        edit_config(node, |config| config.replace(&format!("{old}\""), &new));
        node.start();
        until("it has started", || node.status().is_some());
        let committed = production.load.committed();
        until("commits continue", || {
            production.load.committed() > committed + 2
        });
    }
    production.set.cluster.wait_serving();
    // The remaining quorum includes the node that has moved.
    production.set.cluster.nodes[2].stop();
    production.check("change a node's address");
    production.finish();
}

#[test]
fn slow_growing_from_one_node_to_three_changes_nothing_else() {
    let mut production = Production::start("growth", 1);
    production.set.cluster.enable_clustering();
    production.check("add [cluster]");
    for id in [2, 3] {
        let address = production.join();
        production.run(&format!("members add {id} {address} --voter"), None);
    }
    production.candidate().run(&[
        "STOP REPLICA",
        "CHANGE REPLICATION SOURCE TO SOURCE_CONNECTION_AUTO_FAILOVER = 1, SOURCE_RETRY_COUNT = 1",
        "START REPLICA",
    ]);
    // The new nodes must be able to decrypt the passwords, and to continue the archive.
    production.set.cluster.nodes[0].stop();
    production.check("grow to three nodes");
    production.set.cluster.nodes[0].start();

    let address = production.join();
    production.run(&format!("members add 4 {address} --voter"), None);
    production.run("members demote 4", None);
    production.run("members remove 4", None);
    production.set.cluster.nodes.pop();
    production.check("add, demote and remove a node");
    production.finish();
}

#[test]
fn slow_replacing_disks_and_nodes_changes_nothing_else() {
    let mut production = Production::start("replacements", 3);
    let cluster = &mut production.set.cluster;
    let at = (cluster.leader() + 1) % 3;
    let node = &mut cluster.nodes[at];
    node.kill();
    fs::remove_dir_all(node.data()).expect("it exists");
    node.start();
    wait::until("it rejoins", || {
        node.command(&["members", "rejoin"], None).1.then_some(())
    });
    wait::until("it votes", || {
        node.text("/role").filter(|role| role == "follower")
    });
    production.check("replace a disk");

    let address = production.join();
    production.run(&format!("members replace {} 4 {address}", 1_001 + at), None);
    production.set.cluster.nodes.remove(at);
    production.check("replace a node");
    production.finish();
}

#[test]
fn slow_recovery_changes_nothing_else_and_the_lost_nodes_stand_down() {
    let mut production = Production::start("recovery", 3);
    let mut lost = production.set.cluster.nodes.split_off(1);
    lost.iter_mut().for_each(Node::kill);
    let survivor = &mut production.set.cluster.nodes[0];
    wait::until("blocked commits come first", || {
        (survivor.alerts()?.first()?.0 == "commits-blocked").then_some(())
    });
    survivor.stop();
    let config = survivor.config().display().to_string();
    let (text, succeeded) = survivor.command(
        &["recover", "--config", &config, "--force-new-cluster"],
        None,
    );
    assert!(succeeded, "{text}");
    survivor.start();
    production.check("recover");

    lost.iter_mut().for_each(Node::start);
    wait::until("they stand down", || {
        lost[0]
            .alerts()?
            .into_iter()
            .find(|(name, _)| name == "stood-down")
    });
    production.check("the lost nodes return");
    production.finish();
}

#[test]
fn slow_node_without_join_stands_down_and_never_takes_the_source() {
    let mut production = Production::start("stray", 3);
    let set = &mut production.set;
    set.cluster.join(&set.scratch);
    let mut stray = set.cluster.nodes.pop().expect("just started");
    wait::until("it has started", || stray.status());
    stray.stop();
    fs::remove_dir_all(stray.data()).expect("it exists");
    let source = format!(
        "[source]\nhost = \"127.0.0.1\"\nport = {}\nuser = \"{REPL}\"\npassword = \"{REPL}\"\n",
        set.port(0)
    );
    edit_config(&stray, |config| {
        config.replace("join = true", "") + "\n" + &source
    });
    stray.start();
    wait::until("it stands down", || {
        stray
            .alerts()?
            .into_iter()
            .find(|(name, _)| name == "stood-down")
    });
    let registered: Vec<(u32, String, u16, u32, String)> =
        production.source().rows("SHOW REPLICAS");
    let ports: Vec<u16> = registered
        .into_iter()
        .map(|(_, _, port, ..)| port)
        .collect();
    assert_eq!(ports, [production.leader().port()]);
    assert_eq!(stray.text("/executed").as_deref(), Some(""));
    production.check("start a node without join");
    production.finish();
}
