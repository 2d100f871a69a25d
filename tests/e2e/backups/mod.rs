//! Tests base backups in the archive, and the restores and drills that start from them.

mod awkward;
mod clone;
mod create;
mod drill;
mod exactness;
mod export;
mod large_archive;
mod outage;
mod physical;
mod restore;

use std::fs;
use std::path::PathBuf;

use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::operator::Operator;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;
use serde_json::Value;

const CLONE_FLAGS: [&str; 2] = [
    "--performance-schema=ON",
    "--plugin-load-add=mysql_clone.so",
];

/// A node with an encrypted archive, whose source has the table `shop.orders`.
struct Stage {
    cluster: Cluster,
    source: Server,
    operator: Operator,
    archive: PathBuf,
    scratch: Scratch,
}

impl Stage {
    /// `settings` are added to the archive's section.
    fn start(name: &str, version: Version, settings: &str) -> Stage {
        Stage::with_flags(name, version, settings, &[])
    }

    fn with_flags(name: &str, version: Version, settings: &str, flags: &[&str]) -> Stage {
        let scratch = Scratch::new(name);
        let section = archive_section(&scratch) + settings;
        Stage::with_archive(scratch, version, &section, flags)
    }

    fn with_archive(scratch: Scratch, version: Version, section: &str, flags: &[&str]) -> Stage {
        let archive = scratch.directory("archive");
        fs::write(scratch.path().join("key"), "ab".repeat(32)).expect("written");
        let mut cluster = Cluster::prepare(&scratch, 1, false);
        cluster.nodes[0].archive(section);
        cluster.bootstrap();
        let source = Server::start_version(&scratch, "source", version, flags);
        source.run(&["GRANT REFERENCES ON *.* TO repl"]);
        cluster.follow(source.port(), "earliest");
        source.run(&[
            "CREATE DATABASE shop",
            "CREATE TABLE shop.orders (id INT PRIMARY KEY AUTO_INCREMENT, item VARCHAR(20))",
            "INSERT INTO shop.orders (item) VALUES ('tea'), ('milk')",
        ]);
        let operator = Operator::of(&scratch, &cluster.nodes[0], version);
        let stage = Stage {
            cluster,
            source,
            operator,
            archive,
            scratch,
        };
        stage.wait_archived();
        wait::until("the schema is tracked", || {
            stage
                .operator
                .run("schema")
                .output
                .contains("shop.orders")
                .then_some(())
        });
        stage
    }

    fn node(&self) -> &Node {
        &self.cluster.nodes[0]
    }

    fn status(&self) -> Value {
        serde_json::from_str(&self.node().call("GET", "/v1/archive", "").body).unwrap_or_default()
    }

    fn wait_archived(&self) {
        self.cluster.wait_executed(&self.source.executed());
        wait::until("everything is archived", || {
            let status = self.status();
            (status["lag_transactions"] == 0 && status["recoverable"].is_object()).then_some(())
        });
    }

    /// Runs statements on the source, and waits until the node has them.
    fn write(&self, statements: &[&str]) {
        self.source.run(statements);
        self.cluster.wait_executed(&self.source.executed());
    }

    /// Backs up the source, and returns the backup's name.
    fn back_up(&self, options: &str) -> String {
        self.back_up_expecting(0, options)
    }

    fn back_up_expecting(&self, code: i32, options: &str) -> String {
        let line = format!("backups create --json {} {options}", host(&self.source));
        let result = self.operator.run(&line).expect(code, "Created").json();
        result["name"].as_str().expect("a name").to_owned()
    }

    fn empty_server(&self, name: &str) -> Server {
        Server::start_version(&self.scratch, name, self.source.version(), &[])
    }

    /// Lists the archive's objects that belong to backups.
    fn backup_objects(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.archive).expect("an archive").flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        names.filter(|name| name.starts_with("backup-")).collect()
    }

    fn wait_alerts(&self, raised: &[&str]) {
        wait::until(&format!("the alerts about backups are {raised:?}"), || {
            let mut names = Vec::from_iter(self.node().alerts()?.into_iter().map(|(name, _)| name));
            names.retain(|name| {
                ["backup", "drill", "recovery"]
                    .iter()
                    .any(|word| name.starts_with(word))
            });
            names.sort();
            (names == raised).then_some(())
        });
    }
}

fn archive_section(scratch: &Scratch) -> String {
    let path = scratch.path().display();
    format!("url = \"{path}/archive\"\nkey_file = \"{path}/key\"\nupload_interval = \"1s\"\n")
}

fn host(server: &Server) -> String {
    format!("--host 127.0.0.1:{}", server.port())
}

fn orders(server: &Server) -> Vec<(u32, String)> {
    server.rows("SELECT * FROM shop.orders ORDER BY id")
}
