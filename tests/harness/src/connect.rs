//! Runs Debezium's MySQL connector in a standalone Kafka Connect worker.

use std::fs;
use std::process::Command;

use serde_json::Value;

use crate::mysqld::Server;
use crate::process::Process;
use crate::scratch::Scratch;
use crate::tools::require;
use crate::{http, ports, wait};

/// A worker with one connector. Dropping it kills the worker.
#[derive(Debug)]
pub struct Connect {
    process: Process,
    port: u16,
}

impl Connect {
    /// Starts a connector with this `topic.prefix`, and waits until its task runs. The worker and the
    /// connector both get the `KEY=VALUE` properties. It resumes an earlier one with the same prefix.
    pub fn start(
        scratch: &Scratch,
        source: &Server,
        brokers: &str,
        prefix: &str,
        properties: &[&str],
    ) -> Connect {
        let jars = require("debezium").join("debezium/libs");
        let directory = scratch.path().join(format!("connect-{prefix}"));
        fs::create_dir_all(&directory).expect("the worker's directory");
        let state = directory.display();
        let port = ports::free();
        let worker = format!(
            "bootstrap.servers={brokers}
            listeners=http://127.0.0.1:{port}
            rest.advertised.host.name=127.0.0.1
            plugin.discovery=service_load
            key.converter=org.apache.kafka.connect.json.JsonConverter
            value.converter=org.apache.kafka.connect.json.JsonConverter
            offset.storage.file.filename={state}/offsets\n"
        );
        let connector = format!(
            "name=debezium
            connector.class=io.debezium.connector.mysql.MySqlConnector
            topic.prefix={prefix}
            database.hostname=127.0.0.1
            database.port={}
            database.user=root
            database.server.id=4006
            schema.history.internal=io.debezium.storage.file.history.FileSchemaHistory
            schema.history.internal.file.filename={state}/history\n",
            source.port()
        );
        let mut java = Command::new("java");
        java.args([
            "-Xmx2g",
            "-XX:-UsePerfData",
            "-Dfile.encoding=UTF-8",
            "-Duser.timezone=UTC",
        ])
        .arg(format!("-Djava.io.tmpdir={state}"))
        .arg("--class-path")
        .arg(jars.join("*"))
        .arg("org.apache.kafka.connect.cli.ConnectStandalone");
        for (name, text) in [("worker", worker), ("connector", connector)] {
            let file = directory.join(name).with_extension("properties");
            fs::write(&file, text + &properties.join("\n")).expect("the configuration");
            java.arg(file);
        }
        let process = Process::start("connect", java, &directory.join("connect.log"));
        let mut connect = Connect { process, port };
        wait::until("Debezium's task runs", || {
            assert_eq!(connect.process.ended(), None, "Kafka Connect has exited");
            (connect.status()["tasks"][0]["state"] == "RUNNING").then_some(())
        });
        connect
    }

    /// Returns the worker, for its process ID, CPU time and memory.
    pub fn process(&self) -> &Process {
        &self.process
    }

    /// Waits until the snapshot has been read, and the connector reads the binlog.
    pub fn wait_streaming(&self, source: &Server) {
        wait::until("Debezium reads the binlog", || {
            self.status();
            source.row::<u8>(
                "SELECT 1 FROM information_schema.PROCESSLIST \
                 WHERE USER = 'root' AND COMMAND LIKE 'Binlog%'",
            )
        });
    }

    /// Stops the connector, and returns its stored offset.
    pub fn stop(&self) -> Value {
        self.request("PUT", "stop");
        wait::until("Debezium has stopped", || {
            let status = self.status();
            let is_stopped =
                status["connector"]["state"] == "STOPPED" && status["tasks"][0].is_null();
            is_stopped.then_some(())
        });
        self.request("GET", "offsets")["offsets"][0]["offset"].take()
    }

    /// Returns the connector's status. Panics with the stack trace if its task has failed.
    pub fn status(&self) -> Value {
        let status = self.request("GET", "status");
        if let Some(trace) = status["tasks"][0]["trace"].as_str() {
            panic!("Debezium has failed: {trace}");
        }
        status
    }

    fn request(&self, method: &str, resource: &str) -> Value {
        http::request(
            self.port,
            method,
            &format!("/connectors/debezium/{resource}"),
            "",
        )
        .map_or(Value::Null, |response| response.json())
    }
}
