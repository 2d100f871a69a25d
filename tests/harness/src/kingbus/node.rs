//! Runs one kingbus node, and sends it requests and commands.

use std::fmt::Write as _;
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use kingbus_api::refusal::ErrorCode;
use kingbus_base::version::Version;
use rustix::process::Signal;
use serde_json::Value;

use super::{SECRET, SERVER_UUID};
use crate::http::{self, Response};
use crate::mysqld::REPL;
use crate::process::Process;
use crate::{binaries, ports, report, s3, wait};

/// The error codes with which a node asks its client to try again.
const TRY_AGAIN: [ErrorCode; 6] = [
    ErrorCode::NoLeader,
    ErrorCode::NotLeader,
    ErrorCode::InProgress,
    ErrorCode::NotCaughtUp,
    ErrorCode::TooManyRequests,
    ErrorCode::Unavailable,
];

/// Released binaries reject this key.
const NO_TOKEN: &str = "require_token = false\n";

/// One node, with its directory, its ports, and its process while it is running.
#[derive(Debug)]
pub struct Node {
    /// Node ID, starting at 1.
    pub id: usize,
    directory: PathBuf,
    replicas: u16,
    admin: u16,
    process: Option<Process>,
    /// The binary that it runs.
    pub program: PathBuf,
    /// The admin token that requests and commands send.
    pub token: Option<String>,
    /// A wrapper command for the binary, for example to limit its disk space; see [`Node::wrap`].
    wrap: Vec<String>,
    /// The file in which its inputs are recorded.
    record: Option<PathBuf>,
}

impl Node {
    /// Writes the configuration of a node. `addresses` has the peer port of each member.
    pub(super) fn prepare(directory: &Path, id: usize, addresses: &[u16]) -> Node {
        let replicas = ports::free();
        let admin = ports::free();
        let mut text = format!(
            "data = \"{}/data\"\n\
         [replicas]\nlisten = \"127.0.0.1:{replicas}\"\nuser = \"{REPL}\"\npassword = \"{REPL}\"\n\
         [admin]\n{NO_TOKEN}listen = \"127.0.0.1:{admin}\"\n\
         [identity]\nserver_id = 33070\n\
         server_uuid = \"{SERVER_UUID}\"\n",
            directory.display(),
        );
        if addresses.len() > 1 {
            text.push_str(&format!(
                "[cluster]\nid = {id}\nsecret = \"{SECRET}\"\nnodes = [\n"
            ));
            for (at, port) in addresses.iter().enumerate() {
                writeln!(
                    text,
                    "  {{ id = {}, address = \"127.0.0.1:{port}\" }},",
                    at + 1
                )
                .expect("a string takes all");
            }
            text.push_str("]\n");
        }
        fs::write(directory.join("kingbus.toml"), text).expect("a configuration file");
        Node {
            id,
            directory: directory.to_owned(),
            replicas,
            admin,
            process: None,
            program: binaries::kingbus(),
            token: None,
            wrap: Vec::new(),
            record: None,
        }
    }

    /// Starts its process; see [`Node::wait_ready`].
    pub fn start(&mut self) {
        assert!(self.process.is_none(), "node {} is running", self.id);
        self.adapt_config();
        let mut command = match self.wrap.split_first() {
            None => Command::new(&self.program),
            Some((first, rest)) => {
                let mut command = Command::new(first);
                command.args(rest).arg(&self.program);
                command
            }
        };
        command
            .arg("serve")
            .arg("--config")
            .arg(self.directory.join("kingbus.toml"));
        if let Some(file) = &self.record {
            command.arg("--record").arg(file);
        }
        command.env_remove("KINGBUS_ADMIN");
        let name = format!("node {}", self.id);
        self.process = Some(Process::start(&name, command, &self.log_file()));
    }

    fn is_older_release(&self) -> bool {
        let mut probe = Command::new(&self.program);
        probe.args(["source", "accept-ca", "--help"]);
        self.program != binaries::kingbus() && !probe.output().expect("it runs").status.success()
    }

    /// Leaves only the keys that its binary knows.
    fn adapt_config(&self) {
        let Ok(text) = fs::read_to_string(self.config()) else {
            return;
        };
        let disabled = format!("# {NO_TOKEN}");
        let mut adapted = text.replace(&disabled, NO_TOKEN);
        if self.is_older_release() {
            adapted = adapted.replace(NO_TOKEN, &disabled);
        }
        if adapted != text {
            fs::write(self.config(), adapted).expect("it can be written");
        }
    }

    /// Adds a `[cluster]` section that lists only this node to its configuration.
    pub(super) fn add_cluster_section(&self, secret: &str, address: &str, more: &str) {
        let id = self.id;
        let config = fs::read_to_string(self.config()).expect("it was written");
        let cluster = format!(
            "[cluster]\nid = {id}\nsecret = \"{secret}\"\n{more}\n\
             nodes = [{{ id = {id}, address = \"{address}\" }}]\n"
        );
        fs::write(self.config(), config + &cluster).expect("a configuration file");
    }

    /// Prepends these lines to its configuration.
    pub fn configure(&self, lines: &str) {
        let config = fs::read_to_string(self.config()).expect("it was written");
        fs::write(self.config(), format!("{lines}\n{config}")).expect("it can be written");
    }

    /// Sets a wrapper command for kingbus. The wrapper must `exec` its trailing arguments.
    pub fn wrap(&mut self, program: &[&str]) {
        self.wrap = program.iter().map(|&word| word.to_owned()).collect();
    }

    /// Replaces its `[archive]` section with these lines, and supplies the credentials of [`s3`].
    pub fn archive(&mut self, section: &str) {
        let text = fs::read_to_string(self.config()).expect("it was written");
        let before = text.split("[archive]\n").next().unwrap_or_default();
        let head = if section.is_empty() {
            ""
        } else {
            "[archive]\n"
        };
        let is_plain_bucket = section.contains("endpoint") && !section.contains("key_file");
        let waiver = if is_plain_bucket {
            "encrypt = false\n"
        } else {
            ""
        };
        fs::write(self.config(), format!("{before}{head}{waiver}{section}"))
            .expect("it can be written");
        let variables = s3::CREDENTIALS.map(|(name, value)| format!("{name}={value}"));
        self.wrap(&[&["env"][..], &variables.each_ref().map(String::as_str)].concat());
    }

    /// Records its inputs from the next start on, and returns the file.
    pub fn record(&mut self) -> PathBuf {
        let file = self.directory.join("recording");
        self.record = Some(file.clone());
        file
    }

    /// Kills it, as in a crash.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill();
            self.check_exit(process.ended());
        }
    }

    /// Shuts it down gracefully.
    pub fn stop(&mut self) {
        let status = self.process.take().expect("running").terminate();
        self.check_exit(Some(status));
    }

    fn check_exit(&self, status: Option<ExitStatus>) {
        let signals = [Signal::SEGV, Signal::ABORT, Signal::BUS, Signal::ILL].map(Signal::as_raw);
        if let Some(status) = status
            && status
                .signal()
                .is_some_and(|signal| signals.contains(&signal))
        {
            self.crashed(&status.to_string());
        }
    }

    /// Fails the test without a retry, even if the cluster has recovered.
    fn crashed(&self, cause: &str) {
        let reason = format!("node {} crashed: {cause}", self.id);
        assert!(std::thread::panicking(), "{reason}");
        report::failure(&reason);
    }

    /// Makes it reload its configuration, and waits until it has.
    pub fn reload(&mut self) {
        let reloads = |node: &Node| node.log().matches("reloaded the configuration").count();
        let before = reloads(self);
        self.process().hang_up();
        wait::until("the node reloads its configuration", || {
            (reloads(self) > before).then_some(())
        });
    }

    /// Returns its process.
    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("running")
    }

    /// Whether it has been started, and not stopped or killed since.
    pub(super) fn is_started(&self) -> bool {
        self.process.is_some()
    }

    /// Whether its process is running.
    pub fn is_running(&mut self) -> bool {
        self.process
            .as_mut()
            .is_some_and(|process| process.ended().is_none())
    }

    /// Returns the MySQL port.
    pub fn port(&self) -> u16 {
        self.replicas
    }

    /// Returns the admin port.
    pub fn admin(&self) -> u16 {
        self.admin
    }

    /// Returns its data directory.
    pub fn data(&self) -> PathBuf {
        self.directory.join("data")
    }

    /// Returns the path of its configuration file.
    pub fn config(&self) -> PathBuf {
        self.directory.join("kingbus.toml")
    }

    /// Returns its server log.
    pub fn log(&self) -> String {
        let bytes = fs::read(self.log_file()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    fn log_file(&self) -> PathBuf {
        self.directory.join("log")
    }

    pub fn request(&self, method: &str, path: &str, body: &str) -> Option<Response> {
        if self.process.as_ref().is_some_and(Process::is_frozen) {
            return None;
        }
        let header = self
            .token
            .as_ref()
            .map(|token| format!("Authorization: Bearer {token}"));
        let request = format!("{method} {path}");
        http::request_with(self.admin, &request, header.as_deref().as_slice(), body).ok()
    }

    /// Sends a request, and repeats it while the node is unreachable or asks to try again.
    pub fn call(&self, method: &str, path: &str, body: &str) -> Response {
        wait::until(&format!("node {} accepts {method} {path}", self.id), || {
            self.request(method, path, body)
                .filter(|response| !is_try_again(&response.json()))
        })
    }

    /// Returns the result of `GET /status`, or `None` if the node does not respond.
    pub fn status(&self) -> Option<Value> {
        let response = self.request("GET", "/status", "")?;
        let answers = response.code == 200;
        answers.then(|| serde_json::from_str(&response.body).ok())?
    }

    /// Returns a string from the status by JSON pointer, such as `/source/error`, if there is one.
    pub fn text(&self, pointer: &str) -> Option<String> {
        self.status()?.pointer(pointer)?.as_str().map(str::to_owned)
    }

    /// Returns the cluster version that it reports.
    pub fn cluster_version(&self) -> Option<u64> {
        self.status()?["speaks"].as_u64()
    }

    /// Waits until it has a leader and a cluster version at which it takes commands.
    pub fn wait_ready(&self) {
        let what = format!("node {} has a leader and a cluster version", self.id);
        wait::until(&what, || {
            let status = self.status()?;
            let is_current = status["speaks"].as_u64()? >= Version::MINIMUM.0.into();
            (status["leader"].is_u64() && is_current).then_some(())
        });
    }

    /// Whether it reports that it is serving replicas.
    pub fn serves(&self) -> bool {
        self.status()
            .is_some_and(|status| status["serving"] == true)
    }

    /// Returns its alerts, each as a name and the affected node.
    pub fn alerts(&self) -> Option<Vec<(String, Option<u64>)>> {
        let status = self.status()?;
        let all = status["findings"].as_array()?.iter();
        let all = all.map(|one| {
            let name = one["name"].as_str().unwrap_or("?").to_owned();
            (name, one["node"].as_u64())
        });
        Some(all.collect())
    }

    /// Starts a CLI command against this node's admin port, with the output in a file.
    pub fn spawn(&self, arguments: &[&str], output: &Path) -> Process {
        let mut command = Command::new(&self.program);
        command
            .args(arguments)
            .env("KINGBUS_ADMIN", format!("127.0.0.1:{}", self.admin));
        Process::start("kingbus", command, output)
    }

    /// Runs a CLI command against this node's admin port. Returns the output and whether it
    /// succeeded.
    pub fn command(&self, arguments: &[&str], password: Option<&str>) -> (String, bool) {
        let mut command = Command::new(&self.program);
        command
            .args(arguments)
            .env("KINGBUS_ADMIN", format!("127.0.0.1:{}", self.admin));
        command.envs(s3::CREDENTIALS);
        command.envs(
            self.token
                .iter()
                .map(|token| ("KINGBUS_ADMIN_TOKEN", token)),
        );
        if let Some(password) = password {
            command.env("KINGBUS_SOURCE_PASSWORD", password);
        }
        let output = command
            .output()
            .unwrap_or_else(|e| panic!("cannot run kingbus: {e}"));
        let mut text = String::from_utf8_lossy(&output.stdout).into_owned();
        text.push_str(&String::from_utf8_lossy(&output.stderr));
        (text, output.status.success())
    }

    /// Repeats a CLI command until it succeeds, and returns its output.
    pub fn eventually(&self, arguments: &[&str]) -> String {
        let mut error = String::new();
        let output = wait::poll(|| match self.command(arguments, None) {
            (text, true) => Some(text),
            (text, false) => {
                error = text;
                None
            }
        });
        output.unwrap_or_else(|| wait::timed_out(&format!("{arguments:?} succeeds: {error}")))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        if let Some(line) = self.log().lines().find(|line| line.contains("panicked at")) {
            self.crashed(line);
        }
    }
}

/// Whether the body of a response, or a finished operation, has an error code that means "try again".
pub fn is_try_again(body: &Value) -> bool {
    TRY_AGAIN.iter().any(|code| body["code"] == code.as_str())
}
