//! Benchmarks `kingbus backups create` to MinIO against `mysqldump | zstd` to a local file.

use std::fs;
use std::process::Command;
use std::time::Instant;

use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::operator::Operator;
use kingbus_harness::process::Process;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{binaries, ports, tools, wait};

use super::results::Results;
use super::{Arguments, row_comparison};

const KEY: &str = "benchmark";

const PIPELINE: &str = r#"set -o pipefail; "$0" --no-defaults --host=127.0.0.1 --port="$1" --user=root \
    --all-databases --single-transaction --routines --events --hex-blob --source-data=2 | zstd -qf -o "$2""#;

pub(crate) fn run(arguments: &Arguments, figures: &mut Results) {
    let scratch = Scratch::new("backup");
    let (_minio, section) = start_minio(&scratch);
    let flags = ["--innodb-buffer-pool-size=1G"];
    let source = Server::start_version(&scratch, "source", Version::V8_4, &flags);
    let mut cluster = Cluster::prepare(&scratch, 1, false);
    cluster.nodes[0].archive(&section);
    cluster.bootstrap();
    cluster.follow(source.port(), "earliest");
    source.run(&["CREATE DATABASE logged", "FLUSH BINARY LOGS"]);
    wait::until("the archive has binlog", || {
        cluster.nodes[0].log().find("Archived ")
    });
    let operator = Operator::of(&scratch, &cluster.nodes[0], Version::V8_4);
    let rows = if arguments.quick { 10_000 } else { 300_000 };
    for (size, rows) in [("few", rows), ("many", 9 * rows)] {
        row_comparison::fill(&source, size, rows);
        for _ in 0..arguments.runs() {
            let own = operator.command(&format!(
                "backups create --host 127.0.0.1:{}",
                source.port()
            ));
            let mut piped = Command::new("bash");
            piped
                .args(["-c", PIPELINE])
                .arg(binaries::mysql_tool_of(Version::V8_4, "mysqldump"))
                .arg(source.port().to_string())
                .arg(scratch.path().join("dump.zst"));
            for (way, command) in [("own", own), ("piped", piped)] {
                let started = Instant::now();
                let (status, peak_bytes) =
                    Process::start(way, command, &scratch.path().join("output")).finish();
                assert!(status.success(), "{way}: {status}");
                let name = format!("backup_{way}_{size}");
                figures.add(&format!("{name}_s"), "s", started.elapsed().as_secs_f64());
                if way == "own" {
                    let mib = peak_bytes as f64 / f64::from(1 << 20);
                    figures.add(&format!("{name}_peak_mib"), "MiB", mib);
                }
            }
        }
    }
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
