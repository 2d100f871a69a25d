//! Checks replicas: current MySQL, older MySQL and MariaDB.

use std::path::Path;
use std::process::Command;

use kingbus_harness::check::{assert_same_data, replica_status, wait_same_executed};
use kingbus_harness::mysqld::{Server, Version, as_root};
use kingbus_harness::process::Process;
use kingbus_harness::scratch::copy_directory;
use kingbus_harness::side_by_side::SideBySide;
use kingbus_harness::{ports, wait};
use mysql::prelude::Queryable;
use mysql::{Conn, OptsBuilder, Row, Value};

use crate::{Arguments, Check, Client};

/// Inserts a row while a replica is stopped.
const LATER: &str =
    "INSERT INTO shop.orders (id, name) SELECT MAX(id) + 1, 'later' FROM shop.orders";

pub(crate) fn clients(arguments: &Arguments) -> Vec<Client> {
    let (old, maria) = (arguments.servers.clone(), arguments.servers.clone());
    vec![
        mysql(Version::V9_7),
        Client {
            name: "MySQL 5.6 replica",
            version: "5.6.24".to_owned(),
            settings: "`MASTER_AUTO_POSITION=1`; the source and its clients must use collations that \
                       5.6 supports, such as `utf8mb4_general_ci`",
            never: "",
            checks: vec![Check::new("by GTID", move |both| {
                let replica = ThirdPartyReplica::mysql_5_6(both, &old);
                replica.follow(both, "MASTER_AUTO_POSITION=1");
            })],
        },
        Client {
            name: "MariaDB replica",
            version: "11.8".to_owned(),
            settings: "`MASTER_LOG_FILE`, `MASTER_LOG_POS`, `MASTER_SSL=0`",
            never: "GTIDs (MariaDB's are incompatible); compressed transactions",
            checks: vec![Check::new("by file and position", move |both| {
                let replica = ThirdPartyReplica::mariadb(both, &maria);
                replica.follow(
                    both,
                    "MASTER_LOG_FILE='binlog.000001', MASTER_LOG_POS=4, MASTER_SSL=0",
                );
            })],
        },
    ]
}

/// Returns the row of a MySQL replica.
pub(crate) fn mysql(version: Version) -> Client {
    let mut checks = vec![
        follows("by GTID", "SOURCE_AUTO_POSITION=1"),
        follows(
            "by file and position",
            "SOURCE_LOG_FILE='binlog.000001', SOURCE_LOG_POS=4",
        ),
    ];
    let (settings, never) = if version == Version::V5_7 {
        (
            "`MASTER_AUTO_POSITION=1`, or `MASTER_LOG_FILE` and `MASTER_LOG_POS`; `MASTER_SSL=0`; \
             for semi-sync, `semisync_slave.so` and `rpl_semi_sync_slave_enabled=1`",
            "TLS in builds with yaSSL; failover between nodes, which \
             [needs a proxy](sources.md#mysql-57-replicas)",
        )
    } else {
        checks.extend([
            follows(
                "zlib compression",
                "SOURCE_AUTO_POSITION=1, SOURCE_COMPRESSION_ALGORITHMS='zlib'",
            ),
            follows(
                "zstd compression",
                "SOURCE_AUTO_POSITION=1, SOURCE_COMPRESSION_ALGORITHMS='zstd'",
            ),
            follows("TLS", "SOURCE_AUTO_POSITION=1, SOURCE_SSL=1"),
        ]);
        (
            "`SOURCE_AUTO_POSITION=1`, or `SOURCE_LOG_FILE` and `SOURCE_LOG_POS`; for semi-sync, \
             `semisync_replica.so` and `rpl_semi_sync_replica_enabled=1`",
            "",
        )
    };
    checks.push(Check::new("semi-synchronous", semi_synchronous));
    Client {
        name: "MySQL replica",
        version: version.to_string(),
        settings,
        never,
        checks,
    }
}

/// Checks that a new replica with these options receives everything, including what was written
/// while it was stopped.
fn follows(name: &'static str, options: &'static str) -> Check {
    Check::new(name, move |both| {
        follow(both, options, &[]);
    })
}

fn follow(both: &SideBySide, options: &str, flags: &[&str]) -> Server {
    let replica = Server::start_version(&both.scratch, "replica", both.client, flags);
    let ssl = if options.contains("SOURCE_SSL") {
        ""
    } else {
        ", SOURCE_SSL=0"
    };
    let change = format!(
        "CHANGE REPLICATION SOURCE TO SOURCE_HOST='127.0.0.1', SOURCE_PORT={}, SOURCE_USER='repl', \
         SOURCE_PASSWORD='repl', SOURCE_CONNECT_RETRY=1, SOURCE_RETRY_COUNT=2, {options}{ssl}",
        both.node(),
    );
    replica.run_translated(&[&change, "START REPLICA"]);
    wait_same_executed(&both.source, &replica);
    replica.run_translated(&["STOP REPLICA"]);
    both.run(&[LATER]);
    replica.run_translated(&["START REPLICA"]);
    wait_same_executed(&both.source, &replica);
    assert_same_data(&both.source, &replica);
    assert_eq!(replica_status(&replica, "Replica_IO_Running"), "Yes");
    replica
}

fn semi_synchronous(both: &SideBySide) {
    let flags = [
        "--plugin-load-add=semisync_replica.so",
        "--rpl-semi-sync-replica-enabled=1",
    ];
    let replica = follow(both, "SOURCE_AUTO_POSITION=1", &flags);
    let status: Option<(String, String)> = replica.row(
        &both
            .client
            .translate("SHOW STATUS LIKE 'Rpl_semi_sync_replica_status'"),
    );
    assert_eq!(status.expect("a status").1, "ON");
}

/// A replica that runs an older MySQL or MariaDB.
struct ThirdPartyReplica {
    port: u16,
    _process: Process,
}

impl ThirdPartyReplica {
    fn mysql_5_6(both: &SideBySide, servers: &Path) -> ThirdPartyReplica {
        let data = both.scratch.directory("mysql-5.6").join("data");
        copy_directory(&servers.join("mysql-5.6/data"), &data).expect("the data of the package");
        // Remove the packaged server UUID, since servers that share a UUID mistake each other for
        // themselves.
        std::fs::remove_file(data.join("auto.cnf")).expect("a file of the package");
        let flags = [
            "--gtid-mode=ON",
            "--enforce-gtid-consistency",
            "--log-bin=binlog",
            "--log-slave-updates",
            "--binlog-format=ROW",
        ];
        ThirdPartyReplica::start(&servers.join("mysql-5.6/bin/mysqld"), &data, &flags)
    }

    fn mariadb(both: &SideBySide, servers: &Path) -> ThirdPartyReplica {
        let data = both.scratch.directory("mariadb").join("data");
        std::fs::create_dir_all(&data).expect("a directory");
        let home = servers.join("mariadb-11.8");
        let tables = home.join("root/usr/share/mariadb/mariadb_system_tables.sql");
        let tables = std::fs::read_to_string(tables).expect("a file of the package");
        let input = data.with_file_name("bootstrap.sql");
        std::fs::write(
            &input,
            format!("create database mysql;\nuse mysql;\n{tables}"),
        )
        .expect("written");
        let program = home.join("bin/mariadbd");
        let made = command(&program, &data)
            .arg("--bootstrap")
            .stdin(std::fs::File::open(&input).expect("just written"))
            .output()
            .expect("mariadbd runs");
        assert!(
            made.status.success(),
            "{}",
            String::from_utf8_lossy(&made.stderr)
        );
        ThirdPartyReplica::start(&program, &data, &["--skip-grant-tables"])
    }

    fn start(program: &Path, data: &Path, flags: &[&str]) -> ThirdPartyReplica {
        let port = ports::free();
        let mut command = command(program, data);
        command.args(flags).args([
            format!("--port={port}"),
            format!("--server-id={port}"),
            format!("--socket={}", data.with_file_name("socket").display()),
            format!("--pid-file={}", data.with_file_name("pid").display()),
        ]);
        command.args(["--bind-address=127.0.0.1", "--skip-name-resolve"]);
        let process = Process::start("the replica", command, &data.with_file_name("log"));
        let other = ThirdPartyReplica {
            port,
            _process: process,
        };
        wait::until("the replica answers", || other.connect());
        other
    }

    fn connect(&self) -> Option<Conn> {
        let options = OptsBuilder::new()
            .ip_or_hostname(Some("127.0.0.1"))
            .tcp_port(self.port)
            .user(Some("root"))
            .prefer_socket(false);
        Conn::new(options).ok()
    }

    /// Checks that the replica receives everything, including what was written while it was
    /// stopped.
    fn follow(&self, both: &SideBySide, options: &str) {
        let mut conn = self.connect().expect("it answered before");
        let change = format!(
            "CHANGE MASTER TO MASTER_HOST='127.0.0.1', MASTER_PORT={}, MASTER_USER='repl', \
             MASTER_PASSWORD='repl', MASTER_CONNECT_RETRY=1, {options}",
            both.node(),
        );
        conn.query_drop(change).expect("it takes the options");
        for _ in 0..2 {
            conn.query_drop("START SLAVE").expect("it starts");
            let mut of_source = both.source.connect();
            wait::until("it has the same rows", || {
                let error = error(&mut conn);
                assert!(error.is_empty(), "{error}");
                (rows(&mut conn)? == rows(&mut of_source)?).then_some(())
            });
            conn.query_drop("STOP SLAVE").expect("it stops");
            both.run(&[LATER]);
        }
    }
}

fn command(program: &Path, data: &Path) -> Command {
    let mut command = Command::new(program);
    command
        .arg("--no-defaults")
        .arg(format!("--datadir={}", data.display()))
        .args(["--innodb-use-native-aio=0", "--innodb-buffer-pool-size=32M"]);
    as_root(&mut command);
    command
}

/// Returns all rows, or `None` while the tables do not exist yet.
fn rows(conn: &mut Conn) -> Option<Vec<Vec<Value>>> {
    let mut all = Vec::new();
    for table in ["shop.kinds", "shop.orders"] {
        let rows: Vec<Row> = conn
            .query(format!("SELECT * FROM {table} ORDER BY id"))
            .ok()?;
        all.extend(rows.into_iter().map(Row::unwrap));
    }
    Some(all)
}

/// Returns the replication error, which is empty while replication is running.
fn error(conn: &mut Conn) -> String {
    let status: Option<Row> = conn.query_first("SHOW SLAVE STATUS").expect("a status");
    let status = status.expect("a replica");
    let errors = ["Last_IO_Error", "Last_SQL_Error"].map(|name| status.get::<String, _>(name));
    errors.into_iter().flatten().collect()
}
