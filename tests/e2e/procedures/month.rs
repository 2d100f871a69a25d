//! Lives through a month of operations, from adopting kingbus to leaving it, on servers with a private CA, a
//! password policy, partial revokes, roles and events. Applications write through HAProxy and keep a ledger.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use kingbus_harness::check::{assert_same_data, wait_same_executed};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::{REPL, SEMI_SYNC, Server, Version};
use kingbus_harness::operator::Operator;
use kingbus_harness::replica_set::{
    Clients, HaProxy, ReplicaSet, Workload, alerts_in, connect_as_app, persist,
};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;
use mysql::prelude::Queryable;

const PAUSE: Duration = Duration::from_millis(50);

const PASSWORDS: [&str; 2] = ["First-password-1", "Second-password-2"];

const FLAGS: [&str; 7] = [
    "--gtid-mode=OFF",
    "--enforce-gtid-consistency=OFF",
    "--performance-schema=ON",
    "--partial-revokes=ON",
    "--report-host=127.0.0.1",
    SEMI_SYNC,
    "--plugin-load-add=semisync_replica.so",
];

const SCHEMA: [&str; 11] = [
    "CREATE TABLE shop.requests (id BIGINT AUTO_INCREMENT PRIMARY KEY)",
    "CREATE TABLE shop.heartbeat (id INT PRIMARY KEY, beats BIGINT)",
    "INSERT INTO shop.heartbeat VALUES (1, 0)",
    "CREATE EVENT shop.beat ON SCHEDULE EVERY 1 SECOND DO UPDATE shop.heartbeat SET beats = beats + 1",
    "CREATE TABLE shop.films (id INT PRIMARY KEY, plot TEXT, FULLTEXT (plot))",
    "INSERT INTO shop.films VALUES (1, 'a replica falls behind'), (2, 'the source returns')",
    "CREATE TABLE shop.payments (id INT PRIMARY KEY, amount DECIMAL(6,2)) \
     PARTITION BY HASH (id) PARTITIONS 4",
    "INSERT INTO shop.payments VALUES (1, 1.50), (2, 2.50), (3, 3.50)",
    "CREATE ROLE analyst",
    "GRANT SELECT ON *.* TO analyst",
    "REVOKE SELECT ON mysql.* FROM analyst",
];

struct Site {
    set: ReplicaSet,
    operator: Operator,
    flags: Vec<String>,
}

#[test]
fn slow_month_loses_no_write_and_ends_without_kingbus() {
    let mut site = Site::start();
    without_a_failed_write(site.set.servers[0].port(), || site.adopt());
    let haproxy = HaProxy::start(&site.set);
    let clients = Clients::start(&[haproxy.port(); 2], Workload::Oltp, PAUSE);
    let settings = site.run("settings export");
    fs::write(site.operator.directory().join("settings.toml"), settings).expect("written");
    for job in [
        Site::back_up_and_drill,
        Site::add_a_replica,
        Site::upgrade_mysql,
        Site::check_settings,
        Site::rotate_credentials,
        Site::lose_the_source,
        Site::replace_a_node,
        Site::get_a_table_back,
        Site::undo_a_job,
    ] {
        job(&mut site);
        clients.wait_commits(site.source(), 10);
        site.wait_for_the_event();
    }
    let history = clients.stop();
    let source = site.set.source_index();
    without_a_failed_write(haproxy.port(), || site.leave(&haproxy, source));

    let servers = &site.set.servers;
    history.assert_stored(&servers[source]);
    history.assert_one_writer();
    servers[source].run(&["SET GLOBAL event_scheduler = OFF"]);
    for replica in servers {
        wait_same_executed(&servers[source], replica);
        assert_same_data(&servers[source], replica);
    }
}

/// Writes on a new connection again and again, until a little after the work is done.
fn without_a_failed_write(port: u16, work: impl FnOnce()) {
    struct End<'a>(&'a AtomicBool);
    impl Drop for End<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::SeqCst);
        }
    }
    let write = || {
        let mut conn = connect_as_app(port).expect("a connection");
        conn.query_drop("INSERT INTO shop.requests VALUES ()")
            .expect("a commit");
        thread::sleep(PAUSE);
    };
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::SeqCst) {
                write();
            }
        });
        let _end = End(&is_over);
        work();
        (0..40).for_each(|_| write());
    });
}

/// Creates the CA `NAME.pem`, and gives the servers a certificate from it.
fn issue_certificate(directory: &Path, name: &str) {
    let request = "req -x509 -nodes -newkey rsa:2048 -days 900";
    for arguments in [
        format!("{request} -subj /CN={name} -keyout {name}.key -out {name}.pem"),
        format!(
            "{request} -subj /CN=db -CA {name}.pem -CAkey {name}.key -keyout db.key -out db.pem \
             -addext basicConstraints=CA:FALSE"
        ),
    ] {
        let mut command = Command::new("openssl");
        let ended = command
            .args(arguments.split(' '))
            .current_dir(directory)
            .output();
        assert!(ended.expect("openssl runs").status.success(), "{arguments}");
    }
    let read = |name| fs::read_to_string(directory.join(name)).unwrap_or_default();
    let all = read("trusted.pem".to_owned()) + &read(format!("{name}.pem"));
    fs::write(directory.join("trusted.pem"), all).expect("written");
}

fn address(server: &Server) -> String {
    format!("127.0.0.1:{}", server.port())
}

fn archive_section(scratch: &Scratch) -> String {
    let archive = scratch.path().join("archive");
    format!(
        "url = \"{}\"\nupload_interval = \"5s\"\n",
        archive.display()
    )
}

impl Site {
    /// Starts a source with two semi-sync replicas by position, and three nodes without a source.
    fn start() -> Site {
        let scratch = Scratch::new("month");
        scratch.directory("archive");
        let mut cluster = Cluster::prepare(&scratch, 3, false);
        for node in &mut cluster.nodes {
            node.archive(&archive_section(&scratch));
        }
        cluster.bootstrap();
        let mut operator = Operator::of(&scratch, &cluster.nodes[0], Version::V8_0);
        operator.export("KINGBUS_SOURCE_PASSWORD", PASSWORDS[0]);
        issue_certificate(operator.directory(), "first-ca");
        let files = [("ca", "trusted.pem"), ("cert", "db.pem"), ("key", "db.key")];
        let tls = files.map(|(option, file)| {
            format!("--ssl-{option}={}/{file}", operator.directory().display())
        });
        let mut site = Site {
            flags: FLAGS.map(str::to_owned).into_iter().chain(tls).collect(),
            set: ReplicaSet {
                cluster,
                servers: Vec::new(),
                proxies: Vec::new(),
                scratch,
            },
            operator,
        };
        site.set.servers =
            Vec::from(["db1", "db2", "db3"].map(|name| site.new_server(name, Version::V8_0)));
        let source = &site.set.servers[0];
        let (file, position) = source.binlog_end();
        let change = format!(
            "CHANGE REPLICATION SOURCE TO SOURCE_HOST='127.0.0.1', SOURCE_PORT={}, SOURCE_USER='{REPL}', \
             SOURCE_PASSWORD='{REPL}', SOURCE_SSL=1, SOURCE_LOG_FILE='{file}', SOURCE_LOG_POS={position}",
            source.port()
        );
        for replica in &site.set.servers[1..] {
            persist(replica, "rpl_semi_sync_replica_enabled = ON");
            replica.run(&[&change, "START REPLICA"]);
        }
        persist(source, "rpl_semi_sync_source_enabled = ON");
        Clients::prepare(source);
        source.run(&SCHEMA);
        for server in &site.set.servers {
            wait::until("it has the schema", || {
                server.row::<u32>("SELECT 1 FROM mysql.user WHERE User = 'analyst'")
            });
            server.run(&["INSTALL COMPONENT 'file://component_validate_password'"]);
        }
        site
    }

    fn new_server(&self, name: &str, version: Version) -> Server {
        let flags = Vec::from_iter(self.flags.iter().map(String::as_str));
        Server::start_version(&self.set.scratch, name, version, &flags)
    }

    fn spare(&self, name: &str) -> Server {
        let version = self.source().version();
        let flags = ["--partial-revokes=ON", "--performance-schema=ON"];
        Server::start_version(&self.set.scratch, name, version, &flags)
    }

    fn run(&self, line: &str) -> String {
        eprintln!("$ kingbus {line}");
        self.operator.run(line).expect(0, "").output
    }

    fn source(&self) -> &Server {
        &self.set.servers[self.set.source_index()]
    }

    fn wait_for_the_event(&self) {
        let beats = || self.source().row::<u64>("SELECT beats FROM shop.heartbeat");
        let before = beats();
        wait::until("the event runs", || {
            // Its definer is root, which kingbus's account may not act for.
            let status = self.set.status()?;
            let alert = alerts_in(&status).find(|(name, _)| *name == "events-disabled");
            if let Some((_, sql)) = alert.and_then(|(_, text)| text.split_once("run: ")) {
                self.source().run(&[sql]);
            }
            (beats() > before).then_some(())
        });
    }

    fn adopt(&self) {
        let [db1, db2, db3] = [0, 1, 2].map(|at| self.set.address(at));
        self.run(&format!(
            "source prepare --host {db1} --replica {db2} --replica {db3} --watch 1s"
        ));
        self.run(&format!(
            "source set --host {db1} --user kingbus --ssl-ca trusted.pem --semi-sync"
        ));
        self.set.cluster.wait_serving();
        for replica in [db2, db3] {
            self.run(&format!("replicas attach {replica} --candidate"));
        }
        self.run("source enable-semi-sync");
        self.run("failover enable --after 5s --promote");
    }

    fn back_up(&self) {
        let replica = (self.set.source_index() + 1) % 3;
        self.run(&format!(
            "backups create --host {}",
            self.set.address(replica)
        ));
    }

    fn back_up_and_drill(&mut self) {
        wait::until("the archive has binlog", || {
            let body = self.set.cluster.nodes[0]
                .call("GET", "/v1/archive", "")
                .body;
            body.contains("\"recoverable\":{").then_some(())
        });
        self.back_up();
        let spare = self.spare("drill");
        self.run(&format!("backups drill --host {}", address(&spare)));
    }

    fn add_a_replica(&mut self) {
        let server = self.new_server("db4", Version::V8_0);
        self.set.servers.push(server);
        self.rebuild(3, "");
    }

    fn rebuild(&mut self, at: usize, options: &str) {
        let line = format!("replicas rebuild {} --yes {options}", self.set.address(at));
        let rebuilt = self
            .operator
            .run_supervising(&line, &mut self.set.servers[at]);
        rebuilt.expect(0, "matches the source");
    }

    fn upgrade_mysql(&mut self) {
        self.operator = Operator::of(&self.set.scratch, &self.set.cluster.nodes[0], Version::V8_4);
        self.operator
            .export("KINGBUS_SOURCE_PASSWORD", PASSWORDS[0]);
        for at in [3, 2, 1, 0] {
            let address = self.set.address(at);
            if at == 0 {
                self.run(&format!(
                    "switchover {} --attach-old-source=false",
                    self.set.address(1)
                ));
            }
            if at < 3 {
                self.run(&format!("candidates maintenance {address}"));
            }
            self.set.servers[at].upgrade(Version::V8_4);
            self.run(&format!("replicas attach {address}"));
        }
        self.set.wait_alert("recovery-gap", "8.4");
        self.back_up();
        self.set.wait_cleared(&["recovery-gap"]);
    }

    fn check_settings(&mut self) {
        let plan = self.run("settings apply settings.toml --dry-run");
        assert!(plan.contains("Nothing to change"), "{plan}");
    }

    fn rotate_credentials(&mut self) {
        let alter = format!(
            "ALTER USER kingbus IDENTIFIED BY '{}' RETAIN CURRENT PASSWORD",
            PASSWORDS[1]
        );
        self.source().run(&[&alter]);
        self.operator
            .export("KINGBUS_SOURCE_PASSWORD", PASSWORDS[1]);
        self.run("source set");
        self.source()
            .run(&["ALTER USER kingbus DISCARD OLD PASSWORD"]);

        issue_certificate(self.operator.directory(), "second-ca");
        self.run("source set --ssl-ca trusted.pem");
        for at in (0..3).filter(|at| *at != self.set.source_index()) {
            self.run(&format!(
                "candidates add {} --ssl-ca trusted.pem",
                self.set.address(at)
            ));
        }
        for server in &self.set.servers {
            server.run(&["ALTER INSTANCE RELOAD TLS"]);
        }
        self.run("leader transfer");
    }

    fn lose_the_source(&mut self) {
        let old = self.set.source_index();
        (0..3)
            .filter(|at| *at != old)
            .for_each(|at| self.set.wait_ready(at));
        self.set.servers[old].kill();
        self.set
            .wait_status("another server takes the writes", |status| {
                (status["writer"].is_string() && status["writer"] != self.set.address(old))
                    .then_some(())
            });
        self.set.servers[old].resume();
        self.rebuild(old, "--candidate");
    }

    fn replace_a_node(&mut self) {
        self.set.cluster.nodes[2].kill();
        let address = self.set.cluster.join(&self.set.scratch);
        self.set.cluster.nodes.remove(2);
        self.set.cluster.nodes[2].kill();
        self.set.cluster.nodes[2].archive(&archive_section(&self.set.scratch));
        self.set.cluster.nodes[2].start();
        self.set.cluster.nodes[0].eventually(&["members", "replace", "3", "4", &address]);
        self.set.cluster.wait_serving();
        for at in (0..4).filter(|at| *at != self.set.source_index()) {
            self.run(&format!("replicas attach {}", self.set.address(at)));
        }
    }

    fn get_a_table_back(&mut self) {
        let source = self.source();
        let films = || source.rows::<(u32, String)>("SELECT * FROM shop.films ORDER BY id");
        let before = films();
        source.run(&["DROP TABLE shop.films"]);
        let mut spare = self.spare("restore");
        let line = format!(
            "restore --host {} --from-backup --before-statement 'DROP TABLE films' --export-tables \
             shop.films --output films.sql",
            address(&spare)
        );
        let restored = self.operator.run_supervising(&line, &mut spare);
        restored.expect(0, "with 2 row(s)");
        source.run_file(&self.operator.directory().join("films.sql"));
        assert_eq!(films(), before);
    }

    fn undo_a_job(&mut self) {
        let source = self.source();
        source.run(&["UPDATE shop.payments SET amount = 0"]);
        let top = self
            .operator
            .run("top --json --tables shop.payments --since earliest")
            .json();
        let transactions = top["transactions"].as_array().expect("a list");
        let mistake = transactions.iter().max_by_key(|one| one["scn"].as_u64());
        let gtid = mistake
            .and_then(|one| one["gtid"].as_str())
            .expect("a GTID");
        self.run(&format!(
            "undo {gtid} --apply --yes --host {} --user root",
            address(source)
        ));
        let total: Option<String> = source.row("SELECT SUM(amount) FROM shop.payments");
        assert_eq!(total.as_deref(), Some("7.50"));
    }

    /// Follows "Go back" in the tutorial.
    fn leave(&mut self, haproxy: &HaProxy, source: usize) {
        self.run("failover disable");
        haproxy.reload(|text| {
            let (own, checks) = text.split_once("\nlisten kingbus").expect("that section");
            let (writer, readers) = own.split_once("\nfrontend reads").expect("that section");
            let is_kept = |line: &&str| {
                !line.starts_with("    server ") || line.ends_with(&self.set.address(source))
            };
            let writer = Vec::from_iter(writer.lines().filter(is_kept)).join("\n");
            let unchecked = format!("{writer}\nfrontend reads{readers}")
                .replace("default-server check ", "default-server ");
            format!("{unchecked}\nlisten kingbus{checks}")
        });
        self.run("source disable-semi-sync");
        for at in (0..4).filter(|at| *at != source) {
            self.run(&format!("replicas detach {}", self.set.address(at)));
        }
        self.set
            .cluster
            .nodes
            .iter_mut()
            .for_each(|node| node.stop());
    }
}
