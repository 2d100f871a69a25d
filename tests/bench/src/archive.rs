//! Benchmarks the archive: upload and download throughput, the impact on commits, and the speed of
//! point-in-time recovery.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use kingbus_harness::backlog::{self, Backlog, Size};
use kingbus_harness::check::{follow, replica_status};
use kingbus_harness::dump::Dump;
use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::mysqld::{REPL, Server};
use kingbus_harness::s3::S3;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{binaries, disk, wait};
use rustix::fs::{Advice, fadvise};

use super::results::{Results, rate};
use super::{Arguments, latency};

/// Number of transactions between the backup and the recovery target.
const RESTORED: u64 = 25_000;

/// Measures uploading small transactions to a bucket and reading them back, compared with a plain
/// client and with a local disk.
pub(crate) fn transfer(arguments: &Arguments, figures: &mut Results) {
    println!("into a bucket, and out of it");
    let backlog = backlog::source(Size::Small, arguments.backlog_bytes());
    let (source, bytes) = (&backlog.source, backlog.source.binlog_bytes());
    let last = closed_file(source, backlog.transactions());
    for _ in 0..arguments.runs() {
        let scratch = Scratch::new("bucket");
        let (s3, mut cluster) = (
            S3::start(&scratch, "binlog"),
            Cluster::prepare(&scratch, 1, false),
        );
        figures.add(
            "archive_plain_client_mbs",
            "MB/s",
            put(&s3, &source.directory().join("data/binlog.000001")),
        );
        cluster.nodes[0].archive("");
        cluster.start_all();
        cluster.follow_without_tls(source.port(), "earliest");
        cluster.wait_executed(&source.executed());
        let replica = Server::start(&scratch, "replica", &[]);
        read(&backlog, &cluster.nodes[0], &replica, "cold_disk", figures);

        let node = &mut cluster.nodes[0];
        node.archive(&format!(
            "url = \"s3://binlog/shop\"\nendpoint = \"{}\"\n",
            s3.endpoint()
        ));
        node.process().hang_up();
        wait::until("it begins", || node.text("/consumers/0/name"));
        let began = Instant::now();
        wait::until("all is archived", || {
            node.log().find(&format!("Archived {last} "))
        });
        figures.add("archive_upload_mbs", "MB/s", rate(bytes, began.elapsed()));
        cluster.purge(&kingbus_source::raised(&last, 1));
        read(&backlog, &cluster.nodes[0], &replica, "bucket", figures);
    }
}

/// Returns the last file that has transactions. Each start of the source adds an empty file.
fn closed_file(source: &Server, transactions: u64) -> String {
    let files = source
        .rows::<(String, u64, String)>("SHOW BINARY LOGS")
        .into_iter();
    files
        .rev()
        .find(|(_, bytes, _)| *bytes > transactions)
        .expect("one has the backlog")
        .0
}

/// Uploads a whole file in one unsigned request, and returns the rate in MB/s.
fn put(s3: &S3, file: &Path) -> f64 {
    let (bytes, mut answer) = (fs::read(file).expect("a file"), String::new());
    let began = Instant::now();
    let mut server = TcpStream::connect(("127.0.0.1", s3.port())).expect("a connection");
    let head = format!(
        "PUT /binlog/plain HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {}\r\n\r\n",
        bytes.len()
    );
    let sent = server
        .write_all(head.as_bytes())
        .and_then(|()| server.write_all(&bytes));
    sent.and_then(|()| server.read_to_string(&mut answer))
        .expect("an answer");
    assert!(answer.contains(" 200 "), "{answer}");
    rate(bytes.len() as u64, began.elapsed())
}

/// Measures reading the whole backlog, by a reader that discards it and into a replica's relay log.
fn read(backlog: &Backlog, node: &Node, replica: &Server, from: &str, figures: &mut Results) {
    let (count, executed) = (backlog.transactions(), backlog.source.executed());
    let mut measure = |who: &str, work: &dyn Fn()| {
        for segment in disk::segments(&node.data()).iter().flat_map(File::open) {
            fadvise(&segment, 0, None, Advice::DontNeed).expect("the page cache forgets it");
        }
        let began = Instant::now();
        work();
        figures.add(
            &format!("archive_{who}_{from}_mbs"),
            "MB/s",
            rate(backlog.bytes_of(count), began.elapsed()),
        );
    };
    measure("reader", &|| {
        Dump::start(node.port(), 1, "").take(count, backlog.bytes_of(count));
    });
    // The delay keeps the replica from applying anything.
    replica.run(&["CHANGE REPLICATION SOURCE TO SOURCE_DELAY = 2000000000"]);
    measure("replica", &|| {
        follow(replica, &[node.port()]);
        wait::until("it has all", || {
            (replica_status(replica, "Retrieved_Gtid_Set") == executed).then_some(())
        });
    });
    replica.run(&["STOP REPLICA", "RESET REPLICA ALL"]);
}

/// Alternates between archiving to a directory and no archive. Measures the ingest of a backlog by
/// three nodes, and then the commit-to-reader latency at 200 commits per second during the
/// following second, while the leader archives the backlog.
pub(crate) fn cost(arguments: &Arguments, figures: &mut Results) {
    println!("with an archive and without, in turn");
    let scratch = Scratch::new("archive-cost");
    let (source, _) = latency::source(&scratch, 0);
    source.run(&["SET GLOBAL max_binlog_size = 32 << 20"]);
    for n in 0..arguments.backlog_bytes() >> 20 {
        source.run(&[&format!(
            "INSERT INTO load_.backlog VALUES ({n}, REPEAT(SHA2({n}, 256), 16384))"
        )]);
    }
    let (mut round, mut order) = (0, ["archiving: ", "alone: "]);
    for _ in 0..arguments.rounds() {
        for way in order {
            let scratch = Scratch::new("archive-turn");
            let (directory, mut cluster) = (
                scratch.directory("archive"),
                Cluster::prepare(&scratch, 3, false),
            );
            let section = if way == "alone: " {
                String::new()
            } else {
                format!("url = {directory:?}\n")
            };
            cluster
                .nodes
                .iter_mut()
                .for_each(|node| node.archive(&section));
            cluster.start_all();
            cluster.leader();
            let (began, executed) = (Instant::now(), source.executed());
            cluster.follow(source.port(), "earliest");
            cluster.wait_executed(&executed);
            figures.add_one_of_many(
                &format!("{way}drain_mbs"),
                "MB/s",
                rate(source.binlog_bytes(), began.elapsed()),
            );
            let load = latency::first_load(1, &mut round, super::fanout::PLAIN);
            let [_, ms] = latency::through_nodes(&cluster, &source, load, 0).medians();
            figures.add_one_of_many(&format!("{way}latency_200_ms"), "ms", ms);
        }
        order.reverse();
    }
    figures.print_pairs("archiving: ", "alone: ");
}

/// Measures `kingbus restore`, and `mysqlbinlog | mysql` on a server with the same settings.
pub(crate) fn restore(arguments: &Arguments, figures: &mut Results) {
    println!("point-in-time recovery");
    let backlog = backlog::source(Size::Small, arguments.backlog_bytes());
    let scratch = Scratch::new("restore");
    let (source, cluster, files) = (
        &backlog.source,
        Cluster::start(&scratch, 1),
        scratch.directory("files"),
    );
    cluster.follow_without_tls(source.port(), "earliest");
    cluster.wait_executed(&source.executed());
    let count = RESTORED.min(backlog.transactions() / 8);
    let (node, wanted) = (&cluster.nodes[0], format!("{}:1-{count}", source.uuid()));
    let (text, done) = node.command(
        &[
            "dump",
            "--until",
            &wanted,
            "--output-dir",
            &files.to_string_lossy(),
        ],
        None,
    );
    assert!(done, "{text}");
    let password = scratch.path().join("password").display().to_string();
    fs::write(&password, REPL).expect("written");
    for (syncs, flags) in [("syncing", &latency::SYNCS[..]), ("not_syncing", &[])] {
        let mut measure = |way: &str, work: &dyn Fn(&Server)| {
            let (server, began) = (Server::start(&scratch, "restored", flags), Instant::now());
            work(&server);
            wait::until("it is there", || {
                (server.executed() == wanted).then_some(())
            });
            figures.add(
                &format!("restore_{way}_{syncs}"),
                "1/s",
                count as f64 / began.elapsed().as_secs_f64(),
            );
        };
        measure("following", &|server| {
            let (host, last) = (format!("127.0.0.1:{}", server.port()), count.to_string());
            server.run(&[
                "SET sql_log_bin = 0",
                "CREATE USER dba",
                "GRANT ALL ON *.* TO dba",
            ]);
            let login = [
                "--host",
                &host,
                "--user",
                "dba",
                "--replication-password-file",
                &password,
            ];
            let (text, done) = node.command(
                &[&["restore", "--through", &last], &login[..]].concat(),
                None,
            );
            assert!(done, "{text}");
        });
        measure("piped", &|server| {
            pipe(&files.join("binlog.000001"), server)
        });
    }
}

fn pipe(file: &Path, server: &Server) {
    let tool = |name| Command::new(binaries::mysql_tool(name));
    let reader = tool("mysqlbinlog")
        .arg("--no-defaults")
        .arg(file)
        .stdout(Stdio::piped())
        .spawn();
    let mut reader = reader.expect("mysqlbinlog runs");
    let applied = tool("mysql")
        .args([
            "--no-defaults",
            "--user=root",
            &format!("--socket={}", server.socket().display()),
        ])
        .stdin(reader.stdout.take().expect("a pipe"))
        .status();
    assert!(
        [applied, reader.wait()]
            .into_iter()
            .all(|ended| ended.is_ok_and(|ended| ended.success()))
    );
}
