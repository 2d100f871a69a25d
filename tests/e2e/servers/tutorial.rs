//! Runs the commands of "Add kingbus to an existing MySQL" under write load.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use kingbus_harness::check::{assert_same_data, connected_port, wait_same_executed};
use kingbus_harness::load::{self, Id, Load};
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::operator::Operator;
use kingbus_harness::process::Process;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{ports, wait};
use serde_json::Value;

use super::{STOCK, address, follow_by_position};

const TUTORIAL: &str = include_str!("../../../docs/getting-started/existing-mysql.md");
const MARIADB_GUIDE: &str = include_str!("../../../docs/guides/mariadb.md");

const PAUSE: Duration = Duration::from_millis(10);

struct Site {
    nodes: Vec<Process>,
    servers: [Server; 2],
    operator: Operator,
    scratch: Scratch,
}

#[test]
fn on_stock_mysql() {
    follow(Version::V8_4, &STOCK);
}

#[test]
fn slow_on_mariadb() {
    let (_, rest) = MARIADB_GUIDE
        .split_once("[mariadb]\n")
        .expect("an option file");
    let lines = rest.lines().take_while(|line| *line != "```");
    // The harness chooses these two.
    let options = lines.filter(|line| !line.starts_with("server_id") && *line != "log_bin");
    let flags: Vec<String> = options
        .map(|line| format!("--{}", line.replace(' ', "")))
        .collect();
    follow(
        Version::Maria11_8,
        &flags.iter().map(String::as_str).collect::<Vec<_>>(),
    );
}

fn follow(version: Version, flags: &[&str]) {
    let scratch = Scratch::new("tutorial");
    let mut site = Site {
        nodes: Vec::new(),
        servers: ["db1", "db2"].map(|name| Server::start_version(&scratch, name, version, flags)),
        operator: Operator::new(&scratch, version),
        scratch,
    };
    follow_by_position(&site.servers[1], &site.servers[0]);
    load::prepare(&site.servers[0]);
    let load = Load::start(&site.servers[0], 1, 1, PAUSE);
    load.wait_progress();

    let setup = commands("## 1.", "## 5.");
    assert!(setup.len() <= 13, "{setup:?}");
    setup.iter().for_each(|line| site.execute(line));
    if !version.is_mariadb() {
        let listed = site.servers[1]
            .row("SELECT COUNT(*) FROM mysql.replication_asynchronous_connection_failover");
        assert_eq!(listed, Some(3));
    }
    for name in ["kingbus.toml", "kingbus-2.toml", "kingbus-3.toml"] {
        let status = || site.operator.run(&format!("status --config {name}")).output;
        wait::until("each node shows the lag", || {
            status().contains("apply lag").then_some(())
        });
    }
    // A client of the load stops at its first error.
    load.wait_progress();

    commands("## 5.", "## 6.")
        .iter()
        .for_each(|line| site.execute(line));
    let mut committed: BTreeSet<Id> = load.stop();
    wait::until("db2 is promoted", || {
        let status = site.operator.run("status --json").json();
        (status["writer"] == address(&site.servers[1])).then_some(())
    });
    let load = Load::start(&site.servers[1], 2, 1, PAUSE);
    commands("## 6.", "## Go back")
        .iter()
        .for_each(|line| site.execute(line));
    site.operator
        .run("switchover --dry-run")
        .expect(0, &address(&site.servers[0]));

    commands("## Go back", "## If")
        .iter()
        .for_each(|line| site.execute(line));
    site.nodes.clear();
    load.wait_progress();
    committed.extend(load.stop());
    let [old, new] = &site.servers;
    wait_same_executed(new, old);
    assert_same_data(new, old);
    assert!(load::rows(old).is_superset(&committed));
    assert_eq!(connected_port(old), Some(new.port()));
}

/// Returns the commands between two headings.
fn commands(from: &str, to: &str) -> Vec<&'static str> {
    let lines = TUTORIAL.lines().skip_while(|line| !line.starts_with(from));
    let lines = lines.take_while(|line| !line.starts_with(to));
    lines.filter_map(|line| line.strip_prefix("$ ")).collect()
}

impl Site {
    fn execute(&mut self, line: &str) {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["export", _, password] => {
                let (name, value) = password.split_once('=').expect("an assignment");
                self.operator.export(name, value);
            }
            ["kingbus", "doctor"] => self.run_doctor(),
            ["kingbus", ..] => self.run_kingbus(line),
            ["ssh", _, "'install", ..] => {}
            [.., "enable", "--now", "kingbus"] => self.start_node(),
            ["ssh", "root@db1", "'systemctl", "kill", ..] => self.servers[0].kill(),
            ["ssh", "root@db1", "systemctl", "start", _] => self.servers[0].resume(),
            _ => panic!("unknown command: {line}"),
        }
    }

    /// Only the placement may fail, because the test's nodes share a host.
    fn run_doctor(&self) {
        // The harness has changed these from the server's defaults.
        let set_durability = |sync_binlog: u8, flush_log: u8| {
            let statement = format!(
                "SET GLOBAL sync_binlog = {sync_binlog}, GLOBAL innodb_flush_log_at_trx_commit = {flush_log}"
            );
            self.servers
                .iter()
                .for_each(|server| server.run(&[&statement]));
        };
        set_durability(1, 1);
        wait::until("doctor passes", || {
            let output = self.operator.run("doctor").output;
            (output.contains("FAIL     placement") && output.contains("Failed: 1.")).then_some(())
        });
        set_durability(0, 2);
    }

    fn run_kingbus(&mut self, printed: &str) {
        let peers = [(); 3].map(|()| format!("127.0.0.1:{}", ports::free()));
        // MariaDB has no fence without a hook.
        let promote = if self.servers[0].version().is_mariadb() {
            " --promote --allow-data-loss"
        } else {
            " --promote"
        };
        let line = printed["kingbus".len()..]
            .replace(" --promote", promote)
            .replace("db1", &address(&self.servers[0]))
            .replace("db2", &address(&self.servers[1]))
            .replace("kb1,kb2,kb3", &peers.join(","))
            .replace(" prepare", " prepare --watch 1s")
            .replace(" rebuild", " rebuild --yes")
            .replace(
                " init",
                " init --config kingbus.toml --listen 127.0.0.1:1 --admin-listen 127.0.0.1:4",
            );
        let outcome = self
            .operator
            .run_supervising(&line, &mut self.servers[0])
            .expect(0, "");
        eprintln!("$ {printed}\n{}{}", outcome.errors, outcome.output);
    }

    fn start_node(&mut self) {
        let id = self.nodes.len() + 1;
        let name = if id == 1 {
            "kingbus.toml".to_owned()
        } else {
            format!("kingbus-{id}.toml")
        };
        let file = self.operator.directory().join(&name);
        let mut text = fs::read_to_string(&file).expect("init has written it");
        for port in [id, id + 3] {
            text = text.replace(
                &format!("127.0.0.1:{port}\""),
                &format!("127.0.0.1:{}\"", ports::free()),
            );
        }
        fs::write(&file, text).expect("it is writable");
        let command = self
            .operator
            .command(&format!("serve --config {}", file.display()));
        let log = self.scratch.path().join(format!("node{id}.log"));
        self.nodes.push(Process::start(&name, command, &log));
        if id == 3 {
            // A reader takes longer than this.
            wait::until("the cluster replicates", || {
                let status = self.operator.run("status --json").output;
                let status: Value = serde_json::from_str(&status).ok()?;
                let nodes = status["nodes"].as_array()?;
                let serving = nodes
                    .iter()
                    .filter(|node| node["report"]["serving"] == true);
                (serving.count() == 3).then_some(())?;
                let plan = self.operator.run(&format!(
                    "replicas attach {} --dry-run",
                    address(&self.servers[1])
                ));
                (plan.code == Some(0) && !plan.output.contains("have reported")).then_some(())
            });
        }
    }
}
