//! Runs the manual's procedures under semi-sync load, with a candidate and an archive, and checks after
//! each that everything else works as before.

use std::fs;
use std::time::Duration;

use kingbus_tests::check::wait_same_executed;
use kingbus_tests::kingbus::Node;
use kingbus_tests::load::{self, Load};
use kingbus_tests::mysqld::{REPL, Server};
use kingbus_tests::replica_set::{Layout, ReplicaSet, TIMEOUT, kill_dump_threads};
use kingbus_tests::wait;
use serde_json::Value;

/// Three nodes that verify the source's certificate, a candidate that replicates from them, and writers.
struct Production {
    set: ReplicaSet,
    load: Load,
    archive: String,
    settings: Value,
}

impl Production {
    fn start(name: &str) -> Production {
        let mut set = ReplicaSet::start(
            name,
            Layout {
                nodes: 3,
                ..Layout::PAIR
            },
        );
        let archive = set.scratch.directory("archive").display().to_string();
        let ca = set.servers[0].directory().join("data/ca.pem");
        set.source(&[
            "set",
            "--ssl-ca",
            ca.to_str().expect("UTF-8"),
            "--compression-algorithms",
            "zlib",
        ]);
        for node in &mut set.cluster.nodes {
            node.archive(&format!("url = \"{archive}\"\n"));
        }
        load::prepare(&set.servers[0]);
        let load = Load::start(&set.servers[0], 1, 2, Duration::from_millis(50));
        let settings = settings(&set);
        assert_eq!(settings["ssl_mode"], "verify_ca");
        let mut production = Production {
            set,
            load,
            archive,
            settings,
        };
        production.restart_each(str::to_owned);
        production
    }

    fn source(&self) -> &Server {
        &self.set.servers[0]
    }

    fn run(&self, line: &str, password: Option<&str>) {
        let leader = &self.set.cluster.nodes[self.set.cluster.leader()];
        let (text, succeeded) = leader.command(&line.split(' ').collect::<Vec<_>>(), password);
        assert!(succeeded, "kingbus {line}: {text}");
    }

    fn restart_each(&mut self, edit: impl Fn(&str) -> String) {
        for at in 0..3 {
            let node = &mut self.set.cluster.nodes[at];
            node.stop();
            edit_config(node, &edit);
            node.start();
            self.set.cluster.wait_serving();
        }
    }

    /// Checks ingest, the replica, failover readiness, the TLS settings and the archive.
    fn check(&self, procedure: &str) {
        // A new connection has to log in and verify the certificate again.
        kill_dump_threads(&mut self.source().connect());
        let (committed, file) = (self.load.committed(), self.source().newest_binlog());
        let until = |what: &str, holds: &dyn Fn() -> bool| {
            wait::until(&format!("{what} after: {procedure}"), TIMEOUT, || {
                holds().then_some(())
            });
        };
        until("commits", &|| self.load.committed() > committed + 2);
        self.source().run(&["FLUSH BINARY LOGS"]);
        let caught_up = format!(
            "SELECT WAIT_FOR_EXECUTED_GTID_SET('{}', 60)",
            self.source().executed()
        );
        assert_eq!(
            self.set.servers[1].row(&caught_up),
            Some(0),
            "replica after: {procedure}"
        );
        let leader = || &self.set.cluster.nodes[self.set.cluster.leader()];
        until("semi-sync", &|| {
            leader().text("/source/commits").as_deref() == Some("quorum")
        });
        // The dry run logs in to the candidate again.
        until("failover readiness", &|| {
            leader().command(&["source", "switch", "--dry-run"], None).1
        });
        until("the archive", &|| {
            leader()
                .command(&["archive", "list", "--url", &self.archive], None)
                .0
                .contains(&file)
        });
        assert_eq!(
            settings(&self.set),
            self.settings,
            "settings after: {procedure}"
        );
    }

    fn finish(self) {
        let Production { set, load, .. } = self;
        let rows = load.stop();
        wait_same_executed(&set.servers[0], &set.servers[1], TIMEOUT);
        assert_eq!(load::rows(&set.servers[1]), rows);
    }
}

fn settings(set: &ReplicaSet) -> Value {
    let leader = &set.cluster.nodes[set.cluster.leader()];
    let response = kingbus_tests::http::request(leader.admin(), "GET", "/v1/source/settings", "");
    serde_json::from_str(&response.expect("it answers").body).expect("JSON")
}

fn edit_config(node: &Node, edit: impl Fn(&str) -> String) {
    let config = fs::read_to_string(node.config()).expect("it was written");
    fs::write(node.config(), edit(&config)).expect("it can be written");
}

#[test]
fn rotating_the_password_and_then_the_secret_changes_nothing_else() {
    let mut production = Production::start("rotations");
    let alter = |clause: &str| format!("ALTER USER {REPL}@'%' {clause}");
    production
        .source()
        .run(&[&alter("IDENTIFIED BY 'second' RETAIN CURRENT PASSWORD")]);
    production.run("source set", Some("second"));
    production.source().run(&[&alter("DISCARD OLD PASSWORD")]);
    production.check("change the source's password");

    production.restart_each(|config| {
        config.replace(
            "\nsecret = ",
            "\nsecret = \"the secret of next year\"\nsecret_before = ",
        )
    });
    wait::until("the passwords are encrypted again", TIMEOUT, || {
        let mut nodes = production.set.cluster.nodes.iter();
        nodes
            .any(|node| node.log().contains("with the new cluster secret"))
            .then_some(())
    });
    production.restart_each(|config| {
        let kept = config
            .lines()
            .filter(|line| !line.starts_with("secret_before"));
        kept.map(|line| format!("{line}\n")).collect()
    });
    production.check("rotate the cluster secret");
    production.finish();
}

#[test]
fn routine_commands_change_nothing_else() {
    let mut production = Production::start("routine");
    production.check("rolling restart");
    let purge = format!("purge --to {}", production.source().newest_binlog());
    for lines in [
        &["hand-over"][..],
        &[
            "source set --zstd-compression-level 5",
            "source set --zstd-compression-level 3",
        ],
        &["source pause", "source resume"],
        &[
            "retention set --age 7d",
            "retention set --size 100GiB",
            "retention unset",
        ],
        &[&purge],
        &["consumers set reports latest", "consumers remove reports"],
        &[
            "source failover --after 30s --promote",
            "source failover --off",
        ],
    ] {
        lines
            .iter()
            .for_each(|line| production.run(line, Some("exported for something else")));
        production.check(lines[0]);
    }
    for node in &mut production.set.cluster.nodes {
        edit_config(node, |config| {
            config.replace(
                "[replicas]\n",
                "[replicas]\ncompression_algorithms = \"uncompressed\"\n",
            )
        });
        node.process().hang_up();
        wait::until("it reloads", TIMEOUT, || {
            node.log()
                .contains("reloaded the configuration")
                .then_some(())
        });
    }
    production.check("reload the configuration");
    let set = &mut production.set;
    let address = set.cluster.join(&set.scratch);
    production.run(&format!("members add 4 {address} --voter"), None);
    production.run("members demote 4", None);
    production.run("members remove 4", None);
    production.set.cluster.nodes.pop();
    production.check("add, demote and remove a node");
    production.finish();
}

#[test]
fn replacing_disks_and_nodes_changes_nothing_else() {
    let mut production = Production::start("replacements");
    let cluster = &mut production.set.cluster;
    let at = (cluster.leader() + 1) % 3;
    let node = &mut cluster.nodes[at];
    node.kill();
    fs::remove_dir_all(node.data()).expect("it exists");
    node.start();
    wait::until("it rejoins", TIMEOUT, || {
        node.command(&["members", "rejoin"], None).1.then_some(())
    });
    wait::until("it votes", TIMEOUT, || {
        node.text("/role").filter(|role| role == "follower")
    });
    production.check("replace a disk");

    let set = &mut production.set;
    let address = set.cluster.join(&set.scratch);
    production.run(&format!("members replace {} 4 {address}", 1_001 + at), None);
    production.set.cluster.nodes.remove(at);
    production.check("replace a node");
    production.finish();
}

#[test]
fn recovery_changes_nothing_else_and_the_lost_nodes_stand_down() {
    let mut production = Production::start("recovery");
    let mut lost = production.set.cluster.nodes.split_off(1);
    lost.iter_mut().for_each(Node::kill);
    let survivor = &mut production.set.cluster.nodes[0];
    wait::until("blocked commits come first", TIMEOUT, || {
        (survivor.alerts()?.first()?.0 == "commits-blocked").then_some(())
    });
    survivor.stop();
    let config = survivor.config().display().to_string();
    let (text, succeeded) = survivor.command(&["recover", "--config", &config, "--begin"], None);
    assert!(succeeded, "{text}");
    survivor.start();
    production.check("recover");

    lost.iter_mut().for_each(Node::start);
    wait::until("they stand down", TIMEOUT, || {
        lost[0]
            .alerts()?
            .into_iter()
            .find(|(name, _)| name == "stood-down")
    });
    production.check("the lost nodes return");
    production.finish();
}

#[test]
fn node_without_join_stands_down_and_never_takes_the_source() {
    let mut production = Production::start("stray");
    let set = &mut production.set;
    set.cluster.join(&set.scratch);
    let mut stray = set.cluster.nodes.pop().expect("just started");
    wait::until("it has started", TIMEOUT, || stray.status());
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
    wait::until("it stands down", TIMEOUT, || {
        stray
            .alerts()?
            .into_iter()
            .find(|(name, _)| name == "stood-down")
    });
    assert_eq!(stray.text("/executed").as_deref(), Some(""));
    production.check("start a node without join");
    production.finish();
}
