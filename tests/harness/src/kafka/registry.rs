//! Runs the schema registries of `tests/clients/registry/`.

use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

use super::run;
use super::server::{create_certificate, jvm};
use crate::process::Process;
use crate::scratch::Scratch;
use crate::tools::require;
use crate::{http, ports, tree, wait};

const APICURIO_API: &str = "/apis/ccompat/v6";

/// Needs TLS and a password, and refuses new schemas on request.
#[derive(Debug)]
pub struct FakeRegistry {
    _process: Process,
    port: u16,
    directory: PathBuf,
}

impl FakeRegistry {
    pub fn start(scratch: &Scratch) -> FakeRegistry {
        let directory = scratch.directory("registry");
        create_certificate(&directory);
        fs::write(directory.join("password"), "registry-secret").expect("written");
        let port = ports::free();
        let mut command = python("fake.py");
        command.arg(port.to_string()).arg(&directory);
        FakeRegistry {
            _process: serve(command, port, &directory),
            port,
            directory,
        }
    }

    /// Returns the options of `kingbus sinks add`.
    pub fn options(&self) -> String {
        let directory = self.directory.display();
        format!(
            "--format avro --schema-registry https://127.0.0.1:{}/api/ --registry-ca {directory}/ca.pem \
             --registry-user avro --registry-password-file {directory}/password",
            self.port
        )
    }

    pub fn refuse(&self, status: u16) {
        fs::write(self.directory.join("refusal"), status.to_string()).expect("written");
    }

    pub fn accept(&self) {
        fs::remove_file(self.directory.join("refusal")).expect("it was refusing");
    }

    /// Returns the schema of a message in Confluent's wire format.
    pub fn schema_of(&self, message: &[u8]) -> String {
        assert_eq!(message[0], 0, "the magic byte");
        let id = u32::from_be_bytes(message[1..5].try_into().expect("four bytes"));
        fs::read_to_string(self.directory.join(format!("{id}.avsc"))).expect("a known ID")
    }

    /// Returns the subject of each registration so far.
    pub fn subjects(&self) -> Vec<String> {
        let lines = fs::read_to_string(self.directory.join("subjects")).expect("a registration");
        lines.lines().map(str::to_owned).collect()
    }
}

/// Apicurio Registry, with in-memory storage.
#[derive(Debug)]
pub struct Apicurio {
    _process: Process,
    port: u16,
}

impl Apicurio {
    pub fn start(scratch: &Scratch) -> Apicurio {
        let jar = require("registry").join("registry/target/registry-1-runner.jar");
        let directory = scratch.directory("apicurio");
        let port = ports::free();
        let mut command = jvm(&directory);
        command.arg(format!("-Dquarkus.http.port={port}"));
        command
            .args(["-Dquarkus.http.host=127.0.0.1", "-jar"])
            .arg(jar);
        Apicurio {
            _process: serve(command, port, &directory),
            port,
        }
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}{APICURIO_API}", self.port)
    }

    pub fn set_compatibility(&self, subject: &str, level: &str) {
        let path = format!("{APICURIO_API}/config/{subject}");
        let body = json!({ "compatibility": level }).to_string();
        let response = http::request(self.port, "PUT", &path, &body).expect("a response");
        assert_eq!(response.code, 200, "{}", response.body);
    }

    pub fn latest_schema(&self, subject: &str) -> String {
        let path = format!("{APICURIO_API}/subjects/{subject}/versions/latest");
        let response = http::request(self.port, "GET", &path, "").expect("a response");
        response.json()["schema"]
            .as_str()
            .expect("a schema")
            .to_owned()
    }

    /// Asserts that Confluent's deserializer reads the messages in a file, which `compare.py` describes.
    pub fn compare(&self, file: &Path) {
        run(python("compare.py")
            .env("PYTHONPATH", require("registry").join("avro"))
            .arg(self.url())
            .arg(file));
    }
}

fn python(program: &str) -> Command {
    let mut command = Command::new("python3");
    command.arg(tree::root().join("tests/clients/registry").join(program));
    command
}

fn serve(command: Command, port: u16, directory: &Path) -> Process {
    let mut process = Process::start("schema registry", command, &directory.join("registry.log"));
    wait::until("the schema registry listens", || {
        assert_eq!(process.ended(), None, "the schema registry has exited");
        TcpStream::connect(("127.0.0.1", port)).ok()
    });
    process
}
