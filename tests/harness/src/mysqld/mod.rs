//! Runs a real MySQL server as a source or a replica.

mod template;
mod version;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use mysql::prelude::{FromRow, Queryable};
use mysql::{Conn, Error, OptsBuilder, Row};

pub use self::version::Version;
use crate::matrix::Versions;
use crate::process::{Process, tail};
use crate::scratch::{Scratch, copy_directory};
use crate::{binaries, disk, ports, report, wait};

/// The account that kingbus and replicas use, and its password.
pub const REPL: &str = "repl";

/// The flag that loads the plugin for [`Server::semi_sync_on`], on any version.
pub const SEMI_SYNC: &str = "--plugin-load-add=semisync_source.so";

/// Flags used on every start. Tests stop servers with signals and never simulate a power failure,
/// so the servers' own sync settings do not matter.
const FLAGS: &[&str] = &[
    "--innodb-use-native-aio=0",
    "--innodb-buffer-pool-size=64M",
    "--innodb-doublewrite=OFF",
    "--innodb-flush-log-at-trx-commit=2",
    "--sync-binlog=0",
    "--performance-schema=OFF",
    "--skip-name-resolve",
    "--secure-file-priv=",
    "--bind-address=127.0.0.1",
];

const FLAGS_MYSQL: &[&str] = &["--gtid-mode=ON", "--enforce-gtid-consistency=ON"];
const FLAGS_MARIADB: &[&str] = &["--gtid-strict-mode=ON", "--binlog-format=ROW"];

/// Additional flags for 8.0 and later.
const FLAGS_8_0: &[&str] = &["--loose-mysqlx=OFF"];

/// The redo log capacity of the servers started from now on, in MiB. A server writes all of it when it
/// starts, so only benchmarks raise it.
pub static REDO_LOG_MIB: AtomicU32 = AtomicU32::new(16);

/// Additional flags for 5.7 and MariaDB. The last two are the defaults of later versions.
const FLAGS_5_7: &[&str] = &[
    template::REDO_LOG_5_7,
    "--log-slave-updates",
    "--max-allowed-packet=64M",
];

/// `ER_SERVER_SHUTDOWN`, `ER_QUERY_INTERRUPTED` and `ER_SESSION_WAS_KILLED`, which a killed session gets.
const SESSION_KILLED: [u16; 3] = [1053, 1317, 3169];

/// A running or stopped server with its data directory.
///
/// Its accounts are `root`, without a password over both the socket and TCP, and [`REPL`].
#[derive(Debug)]
pub struct Server {
    name: String,
    version: Version,
    directory: PathBuf,
    port: u16,
    flags: Vec<String>,
    /// A command that must `exec` its trailing arguments.
    wrapper: Vec<String>,
    process: Option<Process>,
}

impl Server {
    /// Starts a new, empty server of the default version in the directory `name`. `flags` override
    /// the defaults.
    pub fn start(scratch: &Scratch, name: &str, flags: &[&str]) -> Server {
        Server::start_version(scratch, name, Versions::DEFAULT.source(), flags)
    }

    /// Like [`start`](Self::start), with this version. `flags` are
    /// [translated](Version::translate_flag) for it. Tests get their versions from
    /// [`Versions`].
    pub fn start_version(
        scratch: &Scratch,
        name: &str,
        version: Version,
        flags: &[&str],
    ) -> Server {
        Server::create(&scratch.directory(name), name, version, flags)
    }

    /// Starts a new, empty server of the default version in this directory.
    pub fn start_in(directory: &Path, name: &str, flags: &[&str]) -> Server {
        Server::create(directory, name, Versions::DEFAULT.source(), flags)
    }

    /// Starts a server of the default version on the existing data in `directory/data`.
    pub fn start_on(directory: &Path, name: &str, flags: &[&str]) -> Server {
        Server::launch(directory, name, Versions::DEFAULT.source(), flags)
    }

    /// The same for any version.
    pub fn start_version_on(directory: &Path, name: &str, version: Version) -> Server {
        Server::launch(directory, name, version, &[])
    }

    fn create(directory: &Path, name: &str, version: Version, flags: &[&str]) -> Server {
        let data = directory.join("data");
        let _ = fs::remove_dir_all(&data);
        copy_directory(&template::directory(version, flags), &data)
            .expect("a copy of the template");
        Server::launch(directory, name, version, flags)
    }

    fn launch(directory: &Path, name: &str, version: Version, flags: &[&str]) -> Server {
        let flags = flags.iter().map(|&flag| flag.to_owned()).collect();
        let directory = directory.to_owned();
        let mut server = Server {
            name: name.to_owned(),
            version,
            directory,
            port: ports::free(),
            flags,
            wrapper: vec!["env".to_owned(), "TZ=UTC".to_owned()],
            process: None,
        };
        server.resume();
        server
    }

    /// Restarts the server with a later version on the same data.
    pub fn upgrade(&mut self, version: Version) {
        self.stop();
        self.version = version;
        self.resume();
    }

    /// Restarts the server on the same port after [`stop`](Self::stop) or [`kill`](Self::kill).
    /// Variables set with `SET PERSIST` take precedence over its flags.
    pub fn resume(&mut self) {
        assert!(self.process.is_none(), "{} is running", self.name);
        let mut command = Command::new(&self.wrapper[0]);
        command
            .args(&self.wrapper[1..])
            .arg(binaries::mysqld(self.version));
        let directory = self.directory.display();
        // With `--no-defaults`, the server would also ignore its persisted variables.
        command.arg("--defaults-file=/dev/null").args(FLAGS);
        command.args(
            match self.version {
                Version::Maria10_11 | Version::Maria11_8 => [FLAGS_MARIADB, FLAGS_5_7],
                Version::V5_7 => [FLAGS_MYSQL, FLAGS_5_7],
                Version::V8_0 | Version::V8_4 | Version::V9_6 | Version::V9_7 => {
                    [FLAGS_MYSQL, FLAGS_8_0]
                }
            }
            .concat(),
        );
        if self.version > Version::V5_7 {
            let mib = REDO_LOG_MIB.load(Ordering::Relaxed);
            command.arg(format!("--innodb-redo-log-capacity={mib}M"));
        }
        // A server that had this port before may have been killed, and its process ID may still be in use.
        self.remove_socket();
        command.args([
            format!("--datadir={directory}/data"),
            format!("--socket={}", self.socket().display()),
            format!("--pid-file={directory}/pid"),
            // A starting server deletes the temporary tables that it finds.
            format!("--tmpdir={directory}"),
            format!("--log-error={directory}/error.log"),
            format!("--log-bin={directory}/data/binlog"),
            format!("--relay-log={directory}/data/relay"),
            format!("--port={}", self.port),
            format!("--server-id={}", self.port),
        ]);
        as_root(&mut command);
        command.args(
            self.flags
                .iter()
                .map(|flag| self.version.translate_flag(flag)),
        );
        let name = format!("{} ({})", self.name, self.version.package());
        let process = Process::start(&name, command, &self.directory.join("error.log"));
        self.process = Some(process);
        self.wait_ready();
    }

    /// Restarts the server with this system time zone.
    pub fn restart_in_zone(&mut self, zone: &str) {
        self.stop();
        self.wrapper = vec!["env".to_owned(), format!("TZ={zone}")];
        self.resume();
    }

    /// Starts the server again if it has exited.
    pub fn resume_if_ended(&mut self) {
        if self
            .process
            .take_if(|process| process.ended().is_some())
            .is_some()
        {
            self.resume();
        }
    }

    /// Replaces the data of a stopped server with that of a new one, as the loss of its volume does.
    pub fn wipe(&self) {
        let data = self.directory.join("data");
        fs::remove_dir_all(&data).expect("it has data");
        copy_directory(&template::directory(self.version, &[]), &data)
            .expect("a copy of the template");
    }

    fn remove_socket(&self) {
        let socket = self.socket();
        let _ = fs::remove_file(socket.with_extension("sock.lock"));
        let _ = fs::remove_file(socket);
    }

    fn wait_ready(&mut self) {
        let log = self.directory.join("error.log");
        let opts = self.options();
        let process = self.process.as_mut().expect("just started");
        wait::until(&format!("{} answers", self.name), || {
            if process.ended().is_some() {
                let reason = tail(&log, 10);
                if reason.contains("Address already in use") {
                    report::transient(&format!(
                        "{} lost the race for port {}",
                        self.name, self.port
                    ));
                }
                panic!("{} ended: {reason}", self.name);
            }
            Conn::new(opts.clone()).ok()
        });
    }

    /// Shuts the server down gracefully.
    pub fn stop(&mut self) {
        self.process.take().expect("running").terminate();
    }

    /// Kills the server, as in a crash.
    pub fn kill(&mut self) {
        self.process.take().expect("running").kill();
    }

    /// Whether it has been started, and not stopped or killed since.
    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Returns the version that it actually runs.
    pub fn version(&self) -> Version {
        self.version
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

    /// Restarts the server with its binlog on a small file system of its own. Returns the path of that for
    /// other processes, or `None` if this machine does not allow the mount.
    pub fn restart_on_small_disk(&mut self) -> Option<PathBuf> {
        let unshare = disk::private_mounts()?;
        let directory = self.directory.display();
        let small = format!("{directory}/small");
        let script = format!(
            "mkdir {small} && mount -t tmpfs -o size=4m tmpfs {small} && \
             cp {directory}/data/binlog.0* {small} && ls {small}/binlog.0* >{small}/binlog.index && \
             exec \"$@\" --user=root --log-bin={small}/binlog"
        );
        self.stop();
        let words = unshare.into_iter().chain(["sh", "-c", &script, "sh"]);
        self.wrapper = words.map(str::to_owned).collect();
        self.resume();
        Some(format!("/proc/{}/root{small}", self.process().id()).into())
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
        self.reconnecting("login", Ok)
    }

    /// Calls `call` with a new connection, and again if that is lost, because fencing kills sessions.
    fn reconnecting<T>(&self, what: &str, call: impl Fn(Conn) -> mysql::Result<T>) -> T {
        assert!(self.is_running(), "{} is not running", self.name);
        wait::until(
            &format!("{}: `{what}` succeeds", self.name),
            || match Conn::new(self.options()).and_then(&call) {
                // On a full server, any other login occupies the administrator's connection for a moment.
                Err(Error::MySqlError(error)) if error.code == 1040 => None,
                Ok(result) => Some(result),
                Err(Error::MySqlError(error)) if !SESSION_KILLED.contains(&error.code) => {
                    panic!("{}: `{what}` failed: {error}", self.name)
                }
                Err(_) => None,
            },
        )
    }

    /// Returns `read_only`.
    pub fn is_read_only(&self) -> bool {
        self.row("SELECT @@GLOBAL.read_only") == Some(true)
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

    /// Like [`run`](Self::run), but first [translates](Version::translate) the statements for the
    /// server's version. Statements that kingbus prints must be run as they are.
    pub fn run_translated(&self, statements: &[&str]) {
        let translate = |statement: &&str| self.version.translate(statement);
        let statements: Vec<String> = statements.iter().map(translate).collect();
        self.run(&statements.iter().map(String::as_str).collect::<Vec<_>>());
    }

    /// Returns the first row of a query.
    pub fn row<T: FromRow>(&self, query: &str) -> Option<T> {
        self.reconnecting(query, |mut root| root.query_first(query))
    }

    /// Returns all rows of a query.
    pub fn rows<T: FromRow>(&self, query: &str) -> Vec<T> {
        self.reconnecting(query, |mut root| root.query(query))
    }

    /// Feeds a file of statements to the `mysql` client, ignoring statements that fail.
    pub fn run_file(&self, file: &Path) {
        let input = File::open(file).unwrap_or_else(|e| panic!("{}: {e}", file.display()));
        let output = Command::new(binaries::mysql_tool_of(self.version, "mysql"))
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
        let ended = Command::new(binaries::mysql_tool_of(self.version, "mysqldump"))
            .args(["--no-defaults", "--user=root", "--single-transaction"])
            .args(match self.version.is_mariadb() {
                true => &["--gtid", "--master-data"][..],
                false => &["--set-gtid-purged=ON"],
            })
            .args(["--databases", "shop"])
            .arg(format!("--socket={}", self.socket().display()))
            .stdout(output)
            .status();
        let ended = ended.unwrap_or_else(|e| panic!("cannot run mysqldump: {e}"));
        assert!(ended.success(), "{}: mysqldump failed", self.name);
    }

    /// Returns `@@gtid_executed` on one line, or MariaDB's `@@gtid_binlog_pos`.
    pub fn executed(&self) -> String {
        let set: Option<String> = self.row(
            &self
                .version
                .translate("SELECT REPLACE(@@GLOBAL.gtid_executed, '\\n', '')"),
        );
        set.unwrap_or_default()
    }

    /// Returns `@@server_uuid`.
    pub fn uuid(&self) -> String {
        self.row("SELECT @@GLOBAL.server_uuid")
            .expect("a server has a UUID")
    }

    /// Makes every commit wait up to an hour for one acknowledgement, until the next restart.
    /// Requires the flag [`SEMI_SYNC`], because replicas that connected before the plugin was
    /// loaded do not acknowledge.
    pub fn semi_sync_on(&self) {
        self.run_translated(&[
            "SET GLOBAL rpl_semi_sync_source_timeout = 3600000",
            "SET GLOBAL rpl_semi_sync_source_enabled = ON",
        ]);
    }

    /// Returns the name of the current binlog file.
    pub fn newest_binlog(&self) -> String {
        self.binlog_end().0
    }

    /// Returns the file and position of the end of the binlog.
    pub fn binlog_end(&self) -> (String, u64) {
        let row: Option<Row> = self.row(&self.version.translate("SHOW BINARY LOG STATUS"));
        let row = row.expect("a server has a binlog");
        let end = row.get(0).zip(row.get(1));
        end.expect("a file and a position")
    }

    /// Returns the name and size of each binlog file, oldest first.
    pub fn binlog_files(&self) -> Vec<(String, u64)> {
        let files: Vec<Row> = self.rows("SHOW BINARY LOGS");
        let name_and_size = |file: &Row| file.get(0).zip(file.get(1)).expect("a name and a size");
        files.iter().map(name_and_size).collect()
    }

    /// Purges the binlog before this file. The server keeps a file while a dump thread has it open.
    pub fn purge(&self, to: &str) {
        wait::until("the old files are purged", || {
            self.run(&[&format!("PURGE BINARY LOGS TO '{to}'")]);
            (self.binlog_files()[0].0 == to).then_some(())
        });
    }

    /// Returns the total size of its binlog files.
    pub fn binlog_bytes(&self) -> u64 {
        self.binlog_files().iter().map(|file| file.1).sum()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.process = None;
        self.remove_socket();
    }
}

/// Adds `--user=root` if necessary, since mysqld otherwise refuses to run as root.
pub fn as_root(command: &mut Command) {
    if rustix::process::getuid().is_root() {
        command.arg("--user=root");
    }
}

/// Returns the full version number that a server reports, such as `8.4.2`.
pub fn exact_version(version: Version) -> String {
    let output = Command::new(binaries::mysqld(version))
        .args(["--no-defaults", "--version"])
        .output();
    let output = output.unwrap_or_else(|e| panic!("cannot run mysqld: {e}"));
    let text = String::from_utf8_lossy(&output.stdout);
    let number = text
        .split("Ver ")
        .nth(1)
        .and_then(|rest| rest.split_whitespace().next());
    number
        .unwrap_or_else(|| panic!("mysqld --version answered: {text}"))
        .to_owned()
}
