//! Runs a real MySQL server as a source or a replica.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use mysql::prelude::{FromRow, Queryable};
use mysql::{Conn, OptsBuilder, Row};

use crate::process::{Process, tail};
use crate::scratch::{Scratch, cache, copy_directory};
use crate::wait::seconds;
use crate::{binaries, ports, wait};

/// The account that kingbus and replicas use, and its password.
pub const REPL: &str = "repl";

/// The flag that loads the plugin for [`Server::semi_sync_on`].
pub const SEMI_SYNC: &str = "--plugin-load-add=semisync_source.so";

/// Flags used on every start. Tests stop servers with signals and never simulate a power failure,
/// so the servers' own sync settings do not matter.
const FLAGS: &[&str] = &[
    "--innodb-use-native-aio=0",
    "--innodb-buffer-pool-size=64M",
    "--innodb-redo-log-capacity=512M",
    "--innodb-doublewrite=OFF",
    "--innodb-flush-log-at-trx-commit=2",
    "--sync-binlog=0",
    "--performance-schema=OFF",
    "--skip-name-resolve",
    "--secure-file-priv=",
    "--loose-mysqlx=OFF",
    "--bind-address=127.0.0.1",
    "--gtid-mode=ON",
    "--enforce-gtid-consistency=ON",
];

/// A running or stopped server with its data directory.
///
/// Its accounts are `root`, without a password over both the socket and TCP, and [`REPL`].
#[derive(Debug)]
pub struct Server {
    name: String,
    directory: PathBuf,
    port: u16,
    flags: Vec<String>,
    process: Option<Process>,
}

impl Server {
    /// Starts a new, empty server in the directory `name`. `flags` override the defaults.
    pub fn start(scratch: &Scratch, name: &str, flags: &[&str]) -> Server {
        Server::start_in(&scratch.directory(name), name, flags)
    }

    /// Starts a new, empty server in this directory.
    pub fn start_in(directory: &Path, name: &str, flags: &[&str]) -> Server {
        let data = directory.join("data");
        let _ = fs::remove_dir_all(&data);
        copy_directory(&template(), &data).expect("a copy of the prepared data");
        Server::start_on(directory, name, flags)
    }

    /// Starts a server on the existing data in `directory/data`.
    pub fn start_on(directory: &Path, name: &str, flags: &[&str]) -> Server {
        let flags = flags.iter().map(|&flag| flag.to_owned()).collect();
        let directory = directory.to_owned();
        let mut server = Server {
            name: name.to_owned(),
            directory,
            port: ports::free(),
            flags,
            process: None,
        };
        server.resume();
        server
    }

    /// Restarts the server on the same port after [`stop`](Self::stop) or [`kill`](Self::kill).
    pub fn resume(&mut self) {
        assert!(self.process.is_none(), "{} is running", self.name);
        let mut command = Command::new(binaries::mysqld());
        let directory = self.directory.display();
        command.arg("--no-defaults").args(FLAGS).args([
            format!("--datadir={directory}/data"),
            format!("--socket={}", self.socket().display()),
            format!("--pid-file={directory}/pid"),
            format!("--log-error={directory}/error.log"),
            format!("--log-bin={directory}/data/binlog"),
            format!("--relay-log={directory}/data/relay"),
            format!("--port={}", self.port),
            format!("--server-id={}", self.port),
        ]);
        as_root(&mut command);
        command.args(&self.flags);
        let process = Process::start(&self.name, command, &self.directory.join("error.log"));
        self.process = Some(process);
        self.wait_ready();
    }

    fn wait_ready(&mut self) {
        let log = self.directory.join("error.log");
        let opts = self.options();
        let process = self.process.as_mut().expect("just started");
        wait::until(&format!("{} answers", self.name), seconds(120), || {
            let ended = process.ended();
            assert!(ended.is_none(), "{} ended: {}", self.name, tail(&log, 10));
            Conn::new(opts.clone()).ok()
        });
    }

    /// Shuts the server down gracefully.
    pub fn stop(&mut self) {
        self.process.take().expect("running").terminate(seconds(60));
    }

    /// Kills the server, as in a crash.
    pub fn kill(&mut self) {
        self.process.take().expect("running").kill();
    }

    /// Returns its process.
    pub fn process(&self) -> &Process {
        self.process.as_ref().expect("running")
    }

    /// Returns its TCP port on 127.0.0.1, which is also its server ID.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns its directory, which contains `data` and `error.log`.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Sets the flags for the next start.
    pub fn set_flags(&mut self, flags: &[&str]) {
        self.flags = flags.iter().map(|&flag| flag.to_owned()).collect();
    }

    /// Returns its socket path. It is outside the server's directory, because socket paths must be
    /// short.
    pub fn socket(&self) -> PathBuf {
        std::env::temp_dir().join(format!("kingbus-{}.sock", self.port))
    }

    fn options(&self) -> OptsBuilder {
        let socket = self.socket().display().to_string();
        OptsBuilder::new()
            .user(Some("root"))
            .socket(Some(socket))
            .prefer_socket(false)
    }

    /// Logs in once as [`REPL`] so that the server caches the password. Unencrypted clients can
    /// then use fast authentication.
    pub fn cache_password(&self) {
        let account = self.options().user(Some(REPL)).pass(Some(REPL));
        Conn::new(account).unwrap_or_else(|e| panic!("{}: cannot connect: {e}", self.name));
    }

    /// Opens a new connection as root.
    pub fn connect(&self) -> Conn {
        Conn::new(self.options()).unwrap_or_else(|e| panic!("{}: cannot connect: {e}", self.name))
    }

    /// Executes statements in order on one new connection.
    ///
    /// # Panics
    /// At the first statement that fails.
    pub fn run(&self, statements: &[&str]) {
        let mut conn = self.connect();
        for statement in statements {
            conn.query_drop(statement)
                .unwrap_or_else(|e| panic!("{}: `{statement}` failed: {e}", self.name));
        }
    }

    /// Returns the first row of a query.
    pub fn row<T: FromRow>(&self, query: &str) -> Option<T> {
        let answer = self.connect().query_first(query);
        answer.unwrap_or_else(|e| panic!("{}: `{query}` failed: {e}", self.name))
    }

    /// Returns all rows of a query.
    pub fn rows<T: FromRow>(&self, query: &str) -> Vec<T> {
        let answer = self.connect().query(query);
        answer.unwrap_or_else(|e| panic!("{}: `{query}` failed: {e}", self.name))
    }

    /// Feeds a file of statements to the `mysql` client, ignoring statements that fail.
    pub fn run_file(&self, file: &Path) {
        let input = File::open(file).unwrap_or_else(|e| panic!("{}: {e}", file.display()));
        let output = Command::new(binaries::mysql_tool("mysql"))
            .args([
                "--no-defaults",
                "--user=root",
                "--force",
                "--default-character-set=utf8mb4",
            ])
            .arg(format!("--socket={}", self.socket().display()))
            .stdin(input)
            .output()
            .unwrap_or_else(|e| panic!("cannot run mysql: {e}"));
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(!errors.contains("Can't connect"), "{}: {errors}", self.name);
    }

    /// Dumps the database `shop` together with the executed GTID set.
    pub fn back_up(&self, file: &Path) {
        let output = File::create(file).unwrap_or_else(|e| panic!("{}: {e}", file.display()));
        let ended = Command::new(binaries::mysql_tool("mysqldump"))
            .args(["--no-defaults", "--user=root", "--single-transaction"])
            .args(["--set-gtid-purged=ON", "--databases", "shop"])
            .arg(format!("--socket={}", self.socket().display()))
            .stdout(output)
            .status();
        let ended = ended.unwrap_or_else(|e| panic!("cannot run mysqldump: {e}"));
        assert!(ended.success(), "{}: mysqldump failed", self.name);
    }

    /// Returns `@@gtid_executed` on one line.
    pub fn executed(&self) -> String {
        let set: Option<String> = self.row("SELECT REPLACE(@@GLOBAL.gtid_executed, '\\n', '')");
        set.unwrap_or_default()
    }

    /// Returns `@@server_uuid`.
    pub fn uuid(&self) -> String {
        self.row("SELECT @@GLOBAL.server_uuid")
            .expect("a server has a UUID")
    }

    /// Makes every commit wait up to an hour for one acknowledgement. Requires the flag
    /// [`SEMI_SYNC`], because replicas that connected before the plugin was loaded do not
    /// acknowledge.
    pub fn semi_sync_on(&self) {
        self.run(&[
            "SET GLOBAL rpl_semi_sync_source_wait_for_replica_count = 1",
            "SET GLOBAL rpl_semi_sync_source_timeout = 3600000",
            "SET GLOBAL rpl_semi_sync_source_enabled = ON",
        ]);
    }

    /// Returns the name of the current binlog file.
    pub fn newest_binlog(&self) -> String {
        let row: Option<Row> = self.row("SHOW BINARY LOG STATUS");
        row.and_then(|row| row.get(0))
            .expect("a server has a binlog")
    }

    /// Returns the file and position of the end of the binlog.
    pub fn binlog_end(&self) -> (String, u64) {
        let row: Option<Row> = self.row("SHOW BINARY LOG STATUS");
        let row = row.expect("a server has a binlog");
        let end = row.get(0).zip(row.get(1));
        end.expect("a file and a position")
    }

    /// Returns the total size of its binlog files.
    pub fn binlog_bytes(&self) -> u64 {
        let files: Vec<(String, u64, String)> = self.rows("SHOW BINARY LOGS");
        files.iter().map(|file| file.1).sum()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.process = None;
        let socket = self.socket();
        let _ = fs::remove_file(socket.with_extension("sock.lock"));
        let _ = fs::remove_file(socket);
    }
}

/// Adds `--user=root` if necessary, since mysqld otherwise refuses to run as root.
pub fn as_root(command: &mut Command) {
    if rustix::process::getuid().is_root() {
        command.arg("--user=root");
    }
}

/// Returns a data directory with the test accounts, which is built once per server version and
/// copied for each new server.
fn template() -> PathBuf {
    let directory = cache().join("templates");
    fs::create_dir_all(&directory)
        .unwrap_or_else(|e| panic!("cannot make {}: {e}", directory.display()));
    let lock = File::create(directory.join("lock")).expect("a lock file in the cache");
    lock.lock().expect("the lock of the prepared data");
    let name = version().replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "-");
    let ready = directory.join(name);
    if !ready.is_dir() {
        let fresh = Scratch::new("template");
        make_template(&fresh);
        let part = directory.join("part");
        let _ = fs::remove_dir_all(&part);
        copy_directory(&fresh.path().join("template/data"), &part).expect("a copy into the cache");
        fs::rename(&part, &ready).expect("a name for the prepared data");
    }
    ready
}

/// Returns the version of the server in use.
pub fn version() -> String {
    let output = Command::new(binaries::mysqld())
        .args(["--no-defaults", "--version"])
        .output();
    let output = output.unwrap_or_else(|e| panic!("cannot run mysqld: {e}"));
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text
        .split("Ver ")
        .nth(1)
        .and_then(|rest| rest.split_whitespace().next());
    version
        .unwrap_or_else(|| panic!("mysqld --version answered: {text}"))
        .to_owned()
}

fn make_template(scratch: &Scratch) {
    let directory = scratch.directory("template");
    let log = directory.join("error.log");
    let mut command = Command::new(binaries::mysqld());
    command
        .arg("--no-defaults")
        .args(["--initialize-insecure", "--skip-log-bin"])
        .args([
            "--innodb-use-native-aio=0",
            "--innodb-redo-log-capacity=8M",
            &format!("--datadir={}/data", directory.display()),
        ]);
    as_root(&mut command);
    let mut process = Process::start("mysqld --initialize", command, &log);
    let ended = wait::until("mysqld --initialize ends", seconds(300), || process.ended());
    assert!(
        ended.success(),
        "mysqld --initialize failed: {}",
        tail(&log, 20)
    );

    let mut server = Server::start_on(&directory, "template", &["--innodb-redo-log-capacity=8M"]);
    server.run(&[
        "SET SESSION sql_log_bin = 0",
        "CREATE USER 'root'@'%'",
        "GRANT ALL ON *.* TO 'root'@'%' WITH GRANT OPTION",
        "CREATE USER 'repl'@'%' IDENTIFIED BY 'repl'",
        "GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO 'repl'@'%'",
        "RESET BINARY LOGS AND GTIDS",
    ]);
    server.stop();
    for entry in fs::read_dir(directory.join("data"))
        .expect("the data folder")
        .flatten()
    {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        // Each server generates its own UUID and binlog.
        if name == "auto.cnf" || name.starts_with("binlog.") || name.starts_with("relay") {
            fs::remove_file(entry.path()).expect("a file of the prepared data");
        }
    }
}
