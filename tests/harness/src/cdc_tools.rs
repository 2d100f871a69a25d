//! Runs canal, Maxwell, Flink CDC and go-mysql on the database `shop`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use serde_json::Value;

use crate::kingbus::Node;
use crate::mysqld::{Server, Version};
use crate::process::Process;
use crate::scratch::Scratch;
use crate::tools::require;
use crate::{binaries, cdc, wait};

/// Above the server IDs of the servers, which are their ports.
static NEXT_SERVER_ID: AtomicU32 = AtomicU32::new(100_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    Canal,
    Maxwell,
    Flink,
    GoMysql,
}

/// Where a tool starts unless it has a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// With a snapshot for Flink CDC and go-mysql, and at the current position for the others.
    Default,
    /// Without that snapshot.
    Latest,
    /// After these GTIDs. Maxwell takes the server's current ones instead.
    Gtid(String),
    /// At a Unix time in milliseconds.
    Time(u128),
}

impl Tool {
    pub const ALL: [Tool; 4] = [Tool::Canal, Tool::Maxwell, Tool::Flink, Tool::GoMysql];

    pub fn name(self) -> &'static str {
        match self {
            Tool::Canal => "canal",
            Tool::Maxwell => "Maxwell",
            Tool::Flink => "Flink CDC",
            Tool::GoMysql => "go-mysql",
        }
    }

    /// Returns the version of the first package that its installer names.
    pub fn version(self) -> String {
        let installed = fs::read_to_string(self.home().join("installed")).expect("it is installed");
        let package = installed.split_whitespace().next().expect("a package");
        let (_, version) = package.rsplit_once(':').expect("a version");
        version.trim_start_matches('v').to_owned()
    }

    fn home(self) -> PathBuf {
        let name = match self {
            Tool::Canal => "canal",
            Tool::Maxwell => "maxwell",
            Tool::Flink => "flink",
            Tool::GoMysql => "go-mysql",
        };
        require(name).join(name)
    }

    /// Returns what it logs once it has chosen its position in the binlog.
    fn streaming_message(self) -> &'static str {
        match self {
            Tool::Canal => "find start position successfully",
            Tool::Maxwell => "Binlog connected",
            Tool::Flink => "Connected to MySQL binlog",
            Tool::GoMysql => "start sync binlog at",
        }
    }
}

/// One instance of a tool. Its checkpoint and its output survive a restart.
#[derive(Debug)]
pub struct Job {
    pub tool: Tool,
    pub start: Start,
    /// The server or node that it reads.
    pub port: u16,
    /// The server with Maxwell's own database.
    pub store_port: u16,
    /// More options for Maxwell.
    pub options: &'static [&'static str],
    version: Version,
    server_id: u32,
    directory: PathBuf,
    process: Option<Process>,
}

impl Job {
    /// Prepares a job that reads `source`.
    pub fn new(scratch: &Scratch, tool: Tool, start: Start, source: &Server) -> Job {
        let server_id = NEXT_SERVER_ID.fetch_add(1, Ordering::Relaxed);
        Job {
            tool,
            start,
            port: source.port(),
            store_port: source.port(),
            options: &[],
            version: source.version(),
            server_id,
            directory: scratch.directory(&format!("{tool:?}-{server_id}")),
            process: None,
        }
    }

    /// Starts its process with an empty log.
    pub fn spawn(&mut self) {
        fs::write(self.log(), "").expect("an empty log");
        self.process = Some(Process::start(
            self.tool.name(),
            self.command(),
            &self.log(),
        ));
    }

    pub fn kill(&mut self) {
        self.process = None;
    }

    pub fn is_running(&mut self) -> bool {
        self.process
            .as_mut()
            .is_some_and(|process| process.ended().is_none())
    }

    pub fn is_streaming(&self) -> bool {
        self.count_in_log(self.tool.streaming_message()) > 0
    }

    pub fn wait_streaming(&mut self) {
        wait::until("the tool reads the binlog", || {
            assert!(self.is_running(), "{} has exited", self.tool.name());
            self.is_streaming().then_some(())
        });
    }

    pub fn log(&self) -> PathBuf {
        self.directory.join("log")
    }

    pub fn count_in_log(&self, text: &str) -> usize {
        let log = fs::read(self.log()).unwrap_or_default();
        String::from_utf8_lossy(&log).matches(text).count()
    }

    /// Returns the JSON lines that it has written.
    pub fn output(&self) -> String {
        fs::read_to_string(self.directory.join("rows")).unwrap_or_default()
    }

    /// Returns these columns of each after image that has them.
    pub fn rows<const N: usize>(&self, columns: [&str; N]) -> Vec<[String; N]> {
        let text = |value: &Value| {
            value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned)
        };
        cdc::lines(&self.output())
            .iter()
            .filter_map(|line| line.get("after").or(line.get("data")))
            .filter(|row| columns.iter().all(|column| row.get(column).is_some()))
            .map(|row| columns.map(|column| text(&row[column])))
            .collect()
    }

    /// Returns the name of Maxwell's own database.
    pub fn database(&self) -> String {
        format!("maxwell{}", self.server_id)
    }

    /// Asks Maxwell for the existing rows of `shop.items`.
    pub fn bootstrap(&self, store: &Server) {
        store.run(&[&format!(
            "INSERT INTO {}.bootstrap (database_name, table_name) VALUES ('shop', 'items')",
            self.database()
        )]);
    }

    fn command(&self) -> Command {
        let mut command = match self.tool {
            Tool::Canal => self.java("java".into(), "Canal"),
            Tool::Maxwell => return self.maxwell(),
            Tool::Flink => self.java("java".into(), "FlinkCdc"),
            Tool::GoMysql => self.go_mysql(),
        };
        command.args([self.port.to_string(), self.server_id.to_string()]);
        command.arg(&self.directory);
        match &self.start {
            Start::Default => command.args(["default", ""]),
            Start::Latest => command.args(["latest", ""]),
            Start::Gtid(gtids) => command.args(["gtid", gtids]),
            Start::Time(unix_ms) => command.args(["time", &unix_ms.to_string()]),
        };
        command
    }

    fn go_mysql(&self) -> Command {
        let flavor = if self.version.is_mariadb() {
            "mariadb"
        } else {
            "mysql"
        };
        let mut command = Command::new(self.tool.home().join("reader"));
        command.env("FLAVOR", flavor);
        command.env(
            "MYSQLDUMP",
            binaries::mysql_tool_of(self.version, "mysqldump"),
        );
        command
    }

    fn maxwell(&self) -> Command {
        let mut command = self.java(
            require("maxwell").join("java-11/bin/java"),
            "com.zendesk.maxwell.Maxwell",
        );
        let mut servers = vec![("", self.store_port)];
        if self.port != self.store_port {
            servers.push(("replication_", self.port));
        }
        for (prefix, port) in servers {
            let port = format!("port={port}");
            let options = ["host=127.0.0.1", &port, "user=reader", "password=reader"];
            command.args(options.map(|option| format!("--{prefix}{option}")));
        }
        command.arg("--filter=exclude: *.*, include: shop.*");
        command.args(self.options).arg("--producer=file").args([
            format!("--output_file={}/rows", self.directory.display()),
            format!("--schema_database={}", self.database()),
            format!("--replica_server_id={}", self.server_id),
            format!("--gtid_mode={}", matches!(self.start, Start::Gtid(_))),
        ]);
        command
    }

    fn java(&self, program: PathBuf, class: &str) -> Command {
        let mut command = Command::new(program);
        command.args([
            "-XX:TieredStopAtLevel=1",
            "-XX:+UseSerialGC",
            "-XX:-UsePerfData",
            "-XX:+UnlockDiagnosticVMOptions",
            "-XX:-BytecodeVerificationRemote",
            "-Xmx512m",
            "-Dfile.encoding=UTF-8",
            "--add-opens=java.base/java.util=ALL-UNNAMED",
            "--add-opens=java.base/java.lang=ALL-UNNAMED",
            &format!("-Djava.io.tmpdir={}", self.directory.display()),
            "--class-path",
            &format!("{0}/classes:{0}/libs/*", self.tool.home().display()),
            class,
        ]);
        command
    }
}

/// Creates the tools' account on a server. It is also the query server's account.
pub fn create_account(server: &Server) {
    // Maxwell 1.22 has no other authentication method.
    let method = if server.version().is_mariadb() {
        ""
    } else {
        "WITH mysql_native_password"
    };
    server.run(&[
        &format!("CREATE USER reader IDENTIFIED {method} BY 'reader'"),
        "GRANT REFERENCES, RELOAD, REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO reader",
        "GRANT SELECT ON shop.* TO reader",
        "GRANT ALL ON `maxwell%`.* TO reader",
        "GRANT REFERENCES ON *.* TO repl",
    ]);
}

/// Makes the source the query server, and creates the tools' account in the cluster.
pub fn enable_pass_through(node: &Node) {
    cdc::set_query_server(node, &["--source"]);
    let account = r#"{"name":"reader","password":"reader","plugin":"mysql_native_password",
        "rights":["replicate","monitor","query"]}"#;
    let response = node.call("POST", "/v1/users", account);
    assert_eq!(response.code, 200, "{}", response.body);
}
