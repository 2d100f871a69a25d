//! Benchmarks backups to MinIO and restores from there, against `mysqldump`, `myloader` and MySQL's `CLONE`.

use std::fs;
use std::process::Command;
use std::time::Instant;

use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::operator::Operator;
use kingbus_harness::process::{Process, tail};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{binaries, ports, tools, wait};
use mysql::prelude::Queryable as _;

use super::Arguments;
use super::results::Results;

const KEY: &str = "benchmark";

/// One for each thread of `myloader`.
const TABLES: u64 = 4;

const FLAGS: [&str; 3] = [
    "--innodb-buffer-pool-size=2G",
    "--performance-schema=ON",
    "--plugin-load-add=mysql_clone.so",
];

const PIPELINE: &str = r#"set -o pipefail; "$0" --no-defaults --host=127.0.0.1 --port="$1" --user=root \
    --all-databases --single-transaction --routines --events --hex-blob --source-data=2 | zstd -qf -o "$2""#;

const MIB: f64 = (1 << 20) as f64;

/// A source and a node whose archive is encrypted.
struct Stage<'a> {
    size: &'static str,
    rows: u64,
    figures: &'a mut Results,
    operator: Operator,
    cluster: Cluster,
    source: Server,
    _minio: Process,
    scratch: Scratch,
}

/// Only the smaller size is repeated, because a round of the larger one takes half an hour.
pub(crate) fn run(arguments: &Arguments, size: &'static str, figures: &mut Results) {
    let (rows, runs) = match size {
        "few" => (2_000_000, arguments.runs()),
        _ => (20_000_000, 1),
    };
    let rows = if arguments.quick { rows / 100 } else { rows };
    let mut stage = Stage::start(size, rows, figures);
    let node_bytes = stage.cluster.nodes[0].process().resident_bytes();
    stage.back_up("mydumper", stage.mydumper("mydumper", &stage.source));
    for _ in 0..runs {
        stage.back_up("piped", stage.pipeline());
        stage.back_up("dump", stage.create("dump"));
        stage.restore("dump", "restore --from-backup --through latest --host");
        stage.back_up("clone", stage.create("clone"));
        stage.restore("clone", "restore --from-backup --through latest --host");
        stage.restore("replica", "replicas rebuild --from-backup");
        stage.time_copy("native", Stage::clone_directly);
        stage.time_copy("myloader", |stage, server| {
            let command = stage.mydumper("myloader", server);
            stage.finish(command, || {});
        });
    }
    let grown = stage.cluster.nodes[0].process().resident_bytes_peak() - node_bytes;
    stage.add("backup_node", "growth_mib", "MiB", grown as f64 / MIB);
}

impl<'a> Stage<'a> {
    fn start(size: &'static str, rows: u64, figures: &'a mut Results) -> Stage<'a> {
        let scratch = Scratch::new("backup");
        let (minio, section) = start_minio(&scratch);
        let key = scratch.path().join("key");
        fs::write(&key, "ab".repeat(32)).expect("it is writable");
        let source = Server::start_version(&scratch, "source", Version::V8_4, &FLAGS);
        let mut cluster = Cluster::prepare(&scratch, 1, false);
        cluster.nodes[0].archive(&format!("{section}key_file = {key:?}\n"));
        cluster.bootstrap();
        source.run(&["GRANT REFERENCES ON *.* TO repl"]);
        cluster.follow(source.port(), "earliest");
        fill(&source, rows);
        source.run(&["FLUSH BINARY LOGS"]);
        wait::until("the archive has binlog", || {
            cluster.nodes[0].log().find("Archived binlog")
        });
        Stage {
            size,
            rows,
            figures,
            operator: Operator::of(&scratch, &cluster.nodes[0], Version::V8_4),
            cluster,
            source,
            _minio: minio,
            scratch,
        }
    }

    fn create(&self, method: &str) -> Command {
        let port = self.source.port();
        let line = format!("backups create --method {method} --host 127.0.0.1:{port}");
        self.operator.command(&line)
    }

    fn pipeline(&self) -> Command {
        let mut piped = Command::new("bash");
        piped
            .args(["-c", PIPELINE])
            .arg(binaries::mysql_tool_of(Version::V8_4, "mysqldump"))
            .arg(self.source.port().to_string())
            .arg(self.scratch.path().join("dump.zst"));
        piped
    }

    /// Returns `mydumper` or `myloader`, which use local, uncompressed files.
    fn mydumper(&self, tool: &str, server: &Server) -> Command {
        let mut command = Command::new(tool);
        command.args(["--user=root", "--threads=4", "--socket"]);
        command.arg(server.socket());
        match tool {
            "mydumper" => command.args(["--database=shop", "--outputdir"]),
            _ => command.arg("--directory"),
        };
        command.arg(self.scratch.path().join("mydumper"));
        command
    }

    fn back_up(&mut self, way: &str, command: Command) {
        let name = format!("backup_{way}");
        let (started, cpu) = (Instant::now(), self.source.process().cpu());
        let peak_mib = self.finish(command, || {});
        self.add(&name, "s", "s", started.elapsed().as_secs_f64());
        let cpu = self.source.process().cpu() - cpu;
        self.add(&name, "source_cpu_s", "s", cpu.as_secs_f64());
        if matches!(way, "dump" | "clone") {
            self.add(&name, "peak_mib", "MiB", peak_mib);
        }
    }

    /// Runs a command that ends with a server's address.
    fn restore(&mut self, way: &str, line: &str) {
        let peak_mib = self.time_copy(way, |stage, server| {
            let line = format!("{line} 127.0.0.1:{} --yes", server.port());
            stage.finish(stage.operator.command(&line), || server.resume_if_ended())
        });
        self.add(&format!("copy_{way}"), "peak_mib", "MiB", peak_mib);
    }

    fn clone_directly(&self, server: &mut Server) {
        let port = self.source.port();
        self.source
            .run(&["SET sql_log_bin = 0", "GRANT BACKUP_ADMIN ON *.* TO repl"]);
        server.run(&[&format!(
            "SET GLOBAL clone_valid_donor_list = '127.0.0.1:{port}'"
        )]);
        let clone = format!(
            "CLONE INSTANCE FROM {REPL}@'127.0.0.1':{port} IDENTIFIED BY '{REPL}' REQUIRE SSL"
        );
        let error = server
            .connect()
            .query_drop(clone)
            .expect_err("it has no supervisor");
        assert!(error.to_string().contains("3707"), "{error}");
        server.stop();
        server.resume();
    }

    /// Times what fills an empty server, and then counts its rows.
    fn time_copy<T>(&mut self, way: &str, copy: impl FnOnce(&Self, &mut Server) -> T) -> T {
        let mut server = Server::start_version(&self.scratch, "copy", Version::V8_4, &FLAGS);
        let started = Instant::now();
        let result = copy(self, &mut server);
        self.add(
            &format!("copy_{way}"),
            "s",
            "s",
            started.elapsed().as_secs_f64(),
        );
        let count = |table| server.row::<u64>(&format!("SELECT COUNT(*) FROM shop.t{table}"));
        assert_eq!((0..TABLES).filter_map(count).sum::<u64>(), self.rows);
        result
    }

    /// Returns the command's peak memory in MiB.
    fn finish(&self, command: Command, meanwhile: impl FnMut()) -> f64 {
        let log = self.scratch.path().join("output");
        let (status, peak_bytes) = Process::start("command", command, &log).finish_while(meanwhile);
        assert!(status.success(), "{status}: {}", tail(&log, 20));
        peak_bytes as f64 / MIB
    }

    fn add(&mut self, name: &str, suffix: &str, unit: &'static str, value: f64) {
        let name = format!("{name}_{}_{suffix}", self.size);
        self.figures.add(&name, unit, value);
    }
}

/// Creates tables like sysbench's, with random digits and a secondary index. Only their DDL is logged.
fn fill(server: &Server, rows: u64) {
    let digits = |groups| {
        let groups = vec!["FLOOR(1e10 + RAND() * 9e10)"; groups];
        format!("CONCAT_WS('-', {})", groups.join(", "))
    };
    let (rows, c, pad) = (rows / TABLES, digits(10), digits(5));
    server.run(&["CREATE DATABASE shop"]);
    std::thread::scope(|scope| {
        for table in 0..TABLES {
            let statements = [
                format!(
                    "CREATE TABLE shop.t{table} (id INT PRIMARY KEY, k INT NOT NULL, c CHAR(120) NOT NULL, \
                     pad CHAR(60) NOT NULL)"
                ),
                "SET sql_log_bin = 0, cte_max_recursion_depth = 100000000".to_owned(),
                format!(
                    "INSERT INTO shop.t{table} WITH RECURSIVE s (n) AS (SELECT 1 UNION ALL SELECT n + 1 \
                     FROM s WHERE n < {rows}) SELECT n, RAND() * {rows}, {c}, {pad} FROM s"
                ),
                "SET sql_log_bin = 1".to_owned(),
                format!("CREATE INDEX k ON shop.t{table} (k)"),
            ];
            let mut session = server.connect();
            scope.spawn(move || {
                for statement in statements {
                    session.query_drop(statement).expect("it is valid");
                }
            });
        }
    });
}

/// Also returns the archive's section for it.
fn start_minio(scratch: &Scratch) -> (Process, String) {
    let (data, address) = (
        scratch.directory("minio"),
        format!("127.0.0.1:{}", ports::free()),
    );
    fs::create_dir(data.join("bucket")).expect("it is writable");
    let mut minio = Command::new(tools::require("cloud-storage").join("minio/bin/minio"));
    minio
        .args(["server", "--quiet", "--address", &address])
        .arg(data)
        .envs([("MINIO_ROOT_USER", KEY), ("MINIO_ROOT_PASSWORD", KEY)])
        .envs([
            ("MINIO_UPDATE", "off"),
            ("MINIO_BROWSER", "off"),
            ("MINIO_CI_CD", "on"),
        ]);
    let credentials = scratch.path().join("credentials");
    let lines = format!("AWS_ACCESS_KEY_ID={KEY}\nAWS_SECRET_ACCESS_KEY={KEY}\n");
    fs::write(&credentials, lines).expect("it is writable");
    let section = format!(
        "url = \"s3://bucket/shop\"\nendpoint = \"http://{address}\"\ncredentials_file = {credentials:?}\n"
    );
    (
        Process::start("MinIO", minio, &scratch.path().join("minio.log")),
        section,
    )
}
