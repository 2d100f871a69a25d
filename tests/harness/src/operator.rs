//! Runs the commands that log in to MySQL servers, as an operator on a node's host does.

use std::env;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::kingbus::Node;
use crate::mysqld::{Server, Version};
use crate::scratch::Scratch;
use crate::{binaries, wait};

/// A shell with the client tools of one version on its `PATH`.
#[derive(Debug)]
pub struct Operator {
    directory: PathBuf,
    version: Version,
    variables: Vec<(String, String)>,
}

/// How a command has ended.
#[derive(Debug)]
pub struct Outcome {
    pub code: Option<i32>,
    pub output: String,
    pub errors: String,
}

impl Operator {
    pub fn new(scratch: &Scratch, version: Version) -> Operator {
        Operator {
            directory: scratch.directory("operator"),
            version,
            variables: Vec::new(),
        }
    }

    /// Returns one on the host of this node.
    pub fn of(scratch: &Scratch, node: &Node, version: Version) -> Operator {
        let mut operator = Operator::new(scratch, version);
        operator.export("KINGBUS_CONFIG", &node.config().to_string_lossy());
        operator
    }

    pub fn export(&mut self, name: &str, value: &str) {
        self.variables.push((name.to_owned(), value.to_owned()));
    }

    /// Returns its current directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Puts a script first on the `PATH` that runs a client tool, with this shell text after its arguments.
    pub fn wrap_tool(&self, name: &str, rest: &str) {
        self.write_wrapper(name, "", rest);
    }

    /// The same with text before the tool.
    pub fn wrap_tool_input(&self, name: &str, start: &str) {
        self.write_wrapper(name, start, "");
    }

    fn write_wrapper(&self, name: &str, start: &str, rest: &str) {
        let tool = binaries::mysql_tool_of(self.version, "mysqldump").with_file_name(name);
        let script = self.directory.join(name);
        let text = format!("#!/bin/sh\n{start} '{}' \"$@\" {rest}\n", tool.display());
        fs::write(&script, text).expect("it is writable");
        fs::set_permissions(script, Permissions::from_mode(0o755)).expect("it exists");
    }

    /// Returns `kingbus` with the words of this line. Single quotes enclose one word.
    pub fn command(&self, line: &str) -> Command {
        let tools = binaries::mysql_tool_of(self.version, "mysqldump").with_file_name("");
        let path = env::var_os("PATH").unwrap_or_default();
        let path = env::join_paths(
            [self.directory.clone(), tools]
                .into_iter()
                .chain(env::split_paths(&path)),
        );
        let mut command = Command::new(binaries::kingbus());
        command
            .args(words(line))
            .current_dir(&self.directory)
            .stdin(std::process::Stdio::null())
            .env_remove("KINGBUS_ADMIN")
            .env("KINGBUS_MYSQL_PASSWORD", "")
            .env("PATH", path.expect("a path"))
            .envs(self.variables.iter().cloned());
        command
    }

    pub fn run(&self, line: &str) -> Outcome {
        self.run_while(line, || {})
    }

    /// Restarts the server if it shuts down meanwhile, as systemd does after a clone.
    pub fn run_supervising(&self, line: &str, server: &mut Server) -> Outcome {
        self.run_while(line, || server.resume_if_ended())
    }

    /// Calls `meanwhile` until the command has ended. It is killed at the timeout of a wait.
    pub fn run_while(&self, line: &str, mut meanwhile: impl FnMut()) -> Outcome {
        let files = ["output", "errors"].map(|name| self.directory.join(name));
        let [output, errors] = files
            .each_ref()
            .map(|file| File::create(file).expect("a file"));
        let mut command = self.command(line);
        command.stdout(output).stderr(errors);
        let mut child = command.spawn().expect("kingbus starts");
        let ended = wait::poll(|| {
            meanwhile();
            child.try_wait().expect("it is a child")
        });
        if ended.is_none() {
            child.kill().expect("it is running");
            child.wait().expect("it has been killed");
        }
        let [output, errors] = files.map(|file| fs::read_to_string(file).expect("its output"));
        let Some(status) = ended else {
            wait::timed_out(&format!("`kingbus {line}` ends:\n{output}{errors}"));
        };
        Outcome {
            code: status.code(),
            output,
            errors,
        }
    }
}

fn words(line: &str) -> Vec<&str> {
    let mut words = Vec::new();
    for (at, part) in line.split('\'').enumerate() {
        if at % 2 == 0 {
            words.extend(part.split_whitespace());
        } else {
            words.push(part);
        }
    }
    words
}

impl Outcome {
    /// Checks the exit code and a part of either output.
    #[track_caller]
    pub fn expect(self, code: i32, part: &str) -> Outcome {
        let Outcome { output, errors, .. } = &self;
        if self.code != Some(code) || !(output.contains(part) || errors.contains(part)) {
            crate::report::command_failed(&format!(
                "expected {code} and `{part}`, but got {:?}:\n{output}{errors}",
                self.code
            ));
        }
        self
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.output).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}
