//! Tests that waiting commits cannot keep kingbus out of a real source, and follows the advice for
//! when they can. The account has only the privileges of the quick start.

use std::thread::{self, JoinHandle};

use kingbus_harness::kingbus::{Cluster, SERVER_UUID};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{REPL, SEMI_SYNC, Server, Version};
use kingbus_harness::replica_set::{APP, Clients, alerts_in, connect_as_app};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{check, ports, wait};
use mysql::Conn;
use mysql::prelude::Queryable;

/// MySQL 5.7 releases its locks before it waits.
const MYSQL: Versions = Versions::all(Version::V8_4).source_min(Version::V8_0);
const MARIADB: Versions = Versions::all(Version::Maria11_8);

const INSERT: &str = "INSERT INTO shop.writes (client, attempt) VALUES (0, 0)";
const GRANT: &str = "GRANT SELECT ON other.* TO app";
const FEW_CONNECTIONS: &str = "--max-connections=25";

#[test]
fn new_leader_gets_past_waiting_statements_and_a_full_mysql_source() {
    let mut stage = Stage::start(MYSQL, 3, &[FEW_CONNECTIONS]);
    stage.during_election(Stage::fill);
    stage.during_election(|stage| vec![stage.start_waiting(GRANT)]);
    stage.during_election(|stage| {
        let statements = [
            INSERT,
            "FLUSH BINARY LOGS",
            "SET GLOBAL max_binlog_size = 104857600",
        ];
        statements
            .map(|statement| stage.start_waiting(statement))
            .into()
    });
    stage.cluster.wait_executed(&stage.source.executed());
}

#[test]
fn slow_named_stream_has_spares_and_checks_its_servers() {
    let scratch = Scratch::new("stream-lockout");
    let cluster = Cluster::start(&scratch, 3);
    let source = MYSQL.start_source(&scratch, &[SEMI_SYNC, FEW_CONNECTIONS]);
    let other = MYSQL.start_candidate(&scratch, "other", &[]);
    Clients::prepare(&source);
    Clients::prepare(&other);
    source.semi_sync_on();
    let configure = |command: &str, server: &Server| {
        let line = format!("{command} 127.0.0.1:{}", server.port());
        cluster.nodes[0].command(&line.split(' ').collect::<Vec<_>>(), Some(REPL))
    };
    wait::until("the stream exists", || {
        configure(&format!("streams add shard --user {REPL} --host"), &source)
            .1
            .then_some(())
    });
    source.run(&[INSERT]);
    let (output, succeeded) = configure("candidates add --stream shard", &other);
    assert!(
        !succeeded && output.contains("another replica set"),
        "{output}"
    );

    let mut stage = Stage {
        stream: "shard",
        cluster,
        source,
        scratch,
    };
    stage.during_election(Stage::fill);
    stage.during_election(|stage| vec![stage.start_waiting(GRANT)]);
}

#[test]
fn new_leader_ends_only_its_predecessors_dump_on_a_full_mariadb_source() {
    full_mariadb_source(MARIADB);
}

#[test]
fn slow_the_same_holds_for_mariadb_10() {
    full_mariadb_source(Versions::all(Version::Maria10_11));
}

fn full_mariadb_source(versions: Versions) {
    let mut stage = Stage::start(versions, 3, &[FEW_CONNECTIONS]);
    let replica = versions.start_replica(&stage.scratch, "replica", &[]);
    check::follow(&replica, &[stage.source.port()]);
    replica.run(&[
        "STOP SLAVE",
        "SET GLOBAL slave_net_timeout = 600",
        "START SLAVE",
    ]);
    // With this much binlog, the dump starts from the GTID index and skips the file's header.
    let large = "INSERT INTO shop.stock SELECT seq, 0, REPEAT('x', 100) FROM shop.seq_1_to_3000";
    stage.source.run(&[large, INSERT, INSERT]);
    check::wait_same_executed(&stage.source, &replica);
    let replica_dump = format!(
        "SELECT MAX(id) FROM information_schema.processlist WHERE command = 'Binlog Dump' \
         AND id <> IS_USED_LOCK('kingbus:{SERVER_UUID}:dump')"
    );
    let find_dump = |source: &Server| {
        wait::until("both dumps run", || {
            source.row::<Option<u64>>(&replica_dump)?
        })
    };
    let before = find_dump(&stage.source);
    stage.during_election(Stage::fill);
    assert_eq!(find_dump(&stage.source), before);
    stage.cluster.wait_executed(&stage.source.executed());
}

#[test]
fn slow_advice_lets_a_restarted_node_into_a_full_source() {
    for versions in [MYSQL, MARIADB] {
        let mut stage = Stage::start(versions, 1, &[FEW_CONNECTIONS]);
        let grant = stage.advice().expect("a warning");

        let waiting = stage.during_restart(Stage::fill);
        let alert = stage.wait_alert("max_connections");
        stage.source.run(&[quoted(&alert)]);
        wait_committed(waiting);

        stage
            .source
            .run(&[&grant, "SET GLOBAL max_connections = 25"]);
        assert_eq!(stage.advice(), None);
        wait_committed(stage.during_restart(Stage::fill));
    }
}

#[test]
fn slow_full_source_is_not_left_for_a_replica_of_kingbus() {
    let mut stage = Stage::start(MYSQL, 1, &[FEW_CONNECTIONS]);
    let replica = MYSQL.start_candidate(&stage.scratch, "replica", &[]);
    check::follow(&replica, &stage.cluster.ports());
    check::wait_same_executed(&stage.source, &replica);

    let waiting = stage.during_restart(Stage::fill);
    let alert = stage.wait_alert("max_connections");
    let port = replica.port().to_string();
    let (output, succeeded) =
        stage.cluster.nodes[0].command(&["source", "set", "--port", &port], Some(REPL));
    assert!(
        !succeeded && output.contains("is a replica of kingbus"),
        "{output}"
    );
    stage.source.run(&[quoted(&alert)]);
    wait_committed(waiting);
}

#[test]
fn slow_source_is_not_left_for_a_replica_while_the_first_login_hangs() {
    let mut stage = Stage::start(MYSQL, 1, &[]);
    let replica = MYSQL.start_candidate(&stage.scratch, "replica", &[]);
    check::follow(&replica, &stage.cluster.ports());
    check::wait_same_executed(&stage.source, &replica);

    let _waiting = stage.during_restart(|stage| vec![stage.start_waiting(GRANT)]);
    let port = replica.port().to_string();
    let (output, succeeded) =
        stage.cluster.nodes[0].command(&["source", "set", "--port", &port], Some(REPL));
    assert!(
        !succeeded && output.contains("is a replica of kingbus"),
        "{output}"
    );
}

#[test]
fn slow_advice_lets_a_restarted_node_past_a_waiting_grant() {
    let mut stage = Stage::start(MYSQL, 1, &[]);
    let mut waiting = stage.during_restart(|stage| vec![stage.start_waiting(GRANT)]);
    stage.wait_alert("SIGKILL");
    stage.source.kill();
    assert!(waiting.remove(0).join().expect("no panic").is_err());
    stage.source.resume();
    stage.source.semi_sync_on();
    wait_committed(vec![send(stage.source.connect(), INSERT)]);
    stage.cluster.wait_executed(&stage.source.executed());
}

#[test]
fn slow_advice_gets_kingbus_past_mariadbs_thread_pool() {
    let extra_port = format!("--extra-port={}", ports::free());
    let flags = [
        "--thread-handling=pool-of-threads",
        "--thread-pool-size=1",
        "--thread-pool-max-threads=4",
        &extra_port,
    ];
    let mut stage = Stage::start(MARIADB, 1, &flags);
    let raise_limit = stage
        .advice()
        .expect("a warning about extra_max_connections");
    stage.source.run(&[&raise_limit]);
    let command = stage.advice().expect("a warning about the port");
    let arguments: Vec<&str> = command.split(' ').skip(1).collect();

    let clients = [(); 20].map(|()| stage.source.connect());
    let waiting = stage.during_restart(|_| clients.map(|conn| send(conn, INSERT)).into());
    stage.wait_alert("extra_port");
    let (output, succeeded) = stage.cluster.nodes[0].command(&arguments, Some(REPL));
    assert!(succeeded, "{output}");
    wait_committed(waiting);
    assert_eq!(stage.advice(), None);

    let clients = [(); 20].map(|()| stage.source.connect());
    wait_committed(stage.during_restart(|_| clients.map(|conn| send(conn, INSERT)).into()));
}

#[test]
fn slow_advice_moves_a_candidate_to_its_extra_port() {
    let stage = Stage::start(MARIADB, 1, &[]);
    stage.source.run(&[&stage.advice().expect("a GRANT")]);
    let extra_port = ports::free();
    let flags = [
        "--thread-handling=pool-of-threads",
        "--extra-max-connections=50",
        &format!("--extra-port={extra_port}"),
        "--read-only",
    ];
    let candidate = MARIADB.start_candidate(&stage.scratch, "candidate", &flags);
    check::follow(&candidate, &[stage.source.port()]);
    check::wait_same_executed(&stage.source, &candidate);
    let run = |line: &str| {
        let line = line.replace("USER", REPL);
        let arguments: Vec<&str> = line.split(' ').skip(1).collect();
        let (output, succeeded) = stage.cluster.nodes[0].command(&arguments, Some(REPL));
        assert!(succeeded, "{line}: {output}");
        output
    };
    run(&format!(
        "kingbus candidates add 127.0.0.1:{} --user USER",
        candidate.port()
    ));

    for line in stage
        .advice()
        .expect("a warning about the port")
        .split("; ")
    {
        run(line);
    }
    assert_eq!(stage.advice(), None);
    let listed = run("kingbus candidates");
    assert!(listed.contains(&format!(":{extra_port}")), "{listed}");
}

#[test]
fn slow_mistyped_port_that_blocks_commits_is_an_error() {
    let stage = Stage::start(MYSQL, 1, &[]);
    let node = &stage.cluster.nodes[0];
    node.wait_output(&["source", "pause", "--dry-run"], "blocks them");
    let set_port =
        |port: u16| node.command(&["source", "set", "--port", &port.to_string()], Some(REPL));
    let (output, succeeded) = set_port(ports::free());
    assert!(
        !succeeded && output.contains("replication has not started"),
        "{output}"
    );
    let waiting = stage.start_waiting(INSERT);
    assert!(set_port(stage.source.port()).1);
    wait_committed(vec![waiting]);
}

/// A running statement. Its connection stays open until it is joined.
type Statement = JoinHandle<mysql::Result<Conn>>;

struct Stage {
    stream: &'static str,
    cluster: Cluster,
    source: Server,
    scratch: Scratch,
}

impl Stage {
    fn start(versions: Versions, nodes: usize, flags: &[&str]) -> Stage {
        let scratch = Scratch::new("lockout");
        let cluster = Cluster::start(&scratch, nodes);
        let source = versions.start_source(&scratch, &[&[SEMI_SYNC], flags].concat());
        source.run(&[
            "SET sql_log_bin = 0",
            &format!("REVOKE REPLICATION CLIENT ON *.* FROM {REPL}"),
        ]);
        Clients::prepare(&source);
        source.semi_sync_on();
        cluster.follow(source.port(), "earliest");
        cluster.wait_executed(&source.executed());
        Stage {
            stream: "default",
            cluster,
            source,
            scratch,
        }
    }

    /// Starts statements while no node runs, and checks that they commit while the leader stays frozen.
    fn during_election(&mut self, start: impl FnOnce(&Stage) -> Vec<Statement>) {
        // The lease is renewed every second.
        let spares = format!("user = '{REPL}' AND command = 'Sleep' AND time >= 2");
        wait::until("every node has two spares", || {
            (self.sessions(&spares) >= 6).then_some(())
        });
        let leader = self.leader();
        for node in &mut self.cluster.nodes {
            node.process().freeze();
        }
        let waiting = start(self);
        for follower in (0..3).filter(|at| *at != leader) {
            self.cluster.nodes[follower].process().thaw();
        }
        wait_committed(waiting);
        self.cluster.nodes[leader].process().thaw();
        self.source.run(&["SET GLOBAL max_connections = 25"]);
    }

    fn leader(&self) -> usize {
        let nodes = &self.cluster.nodes;
        let output = nodes[0].eventually(&["leader", "--json", "--stream", self.stream]);
        let shown: serde_json::Value = serde_json::from_str(&output).expect("JSON");
        nodes
            .iter()
            .position(|node| shown["leader"] == node.id)
            .expect("a member")
    }

    fn during_restart(&mut self, start: impl FnOnce(&Stage) -> Vec<Statement>) -> Vec<Statement> {
        self.cluster.nodes[0].kill();
        let own = format!("user IN ('{REPL}', '{APP}')");
        wait::until("the sessions end", || {
            (self.sessions(&own) == 0).then_some(())
        });
        let waiting = start(self);
        self.cluster.nodes[0].start();
        wait::until("the node answers", || self.cluster.nodes[0].status());
        waiting
    }

    /// Starts a commit on every free connection.
    fn fill(&self) -> Vec<Statement> {
        let mut root = self.source.connect();
        let clients: Vec<Conn> =
            std::iter::from_fn(|| connect_as_app(self.source.port()).ok()).collect();
        assert!(clients.len() > 1);
        // The source stays full when this session and those of a frozen node end.
        let limit = format!("SET GLOBAL max_connections = {}", clients.len());
        root.query_drop(limit).expect("a lower limit");
        clients.into_iter().map(|conn| send(conn, INSERT)).collect()
    }

    /// Starts a statement as root, and checks that it waits.
    fn start_waiting(&self, sql: &'static str) -> Statement {
        let statement = send(self.source.connect(), sql);
        wait::throughout(sql, wait::seconds(1) / 2, || !statement.is_finished());
        statement
    }

    fn sessions(&self, condition: &str) -> u64 {
        let query =
            format!("SELECT COUNT(*) FROM information_schema.processlist WHERE {condition}");
        self.source.row(&query).expect("a count")
    }

    fn wait_alert(&self, part: &str) -> String {
        wait::until("commits-blocked names the cause", || {
            let status = self.cluster.nodes[0].status()?;
            let (_, text) = alerts_in(&status).find(|(name, _)| *name == "commits-blocked")?;
            text.contains(part).then(|| text.to_owned())
        })
    }

    /// Returns the first command that `kingbus doctor` advises against a lockout.
    fn advice(&self) -> Option<String> {
        let report = self.cluster.nodes[0].call("GET", "/v1/doctor", "").json();
        let checks = report.as_array().expect("a list").iter();
        let mut checks = checks
            .filter(|check| check["check"] == "lockout")
            .peekable();
        assert!(checks.peek().is_some(), "the check runs");
        let fix = checks.find_map(|check| check["fix"].as_str())?;
        Some(quoted(fix).to_owned())
    }
}

fn send(mut conn: Conn, sql: &'static str) -> Statement {
    thread::spawn(move || conn.query_drop(sql).map(|()| conn))
}

fn wait_committed(statements: Vec<Statement>) {
    wait::until("the waiting statements return", || {
        statements.iter().all(JoinHandle::is_finished).then_some(())
    });
    for statement in statements {
        statement.join().expect("no panic").expect("a commit");
    }
}

fn quoted(advice: &str) -> &str {
    advice.split('`').nth(1).expect("a command")
}
