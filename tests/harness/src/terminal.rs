//! Runs a command on a pseudo-terminal and answers its prompts.

use std::io::{Read, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use crate::wait;

/// A command running on its own pseudo-terminal.
#[derive(Debug)]
pub struct Terminal {
    child: Child,
    keys: ChildStdin,
    reader: JoinHandle<()>,
    seen: Arc<Mutex<Vec<u8>>>,
    /// Length of the output at the time of the last answer.
    before: usize,
}

impl Terminal {
    /// Runs a shell command.
    pub fn start(command: &str) -> Terminal {
        let mut child = Command::new("script")
            .args(["--quiet", "--return", "--command", command, "/dev/null"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("script of util-linux runs");
        let seen = Arc::<Mutex<Vec<u8>>>::default();
        let (mut out, to) = (child.stdout.take().expect("piped"), seen.clone());
        let reader = thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(len @ 1..) = out.read(&mut bytes) {
                to.lock()
                    .expect("no panic")
                    .extend_from_slice(&bytes[..len]);
            }
        });
        Terminal {
            keys: child.stdin.take().expect("piped"),
            child,
            reader,
            seen,
            before: 0,
        }
    }

    fn seen(&self) -> String {
        String::from_utf8_lossy(&self.seen.lock().expect("no panic")).into_owned()
    }

    /// Waits for a prompt and types the answer.
    pub fn answer(&mut self, question: &str, answer: &str) {
        let is_asked = || {
            let seen = self.seen();
            let new = seen.get(self.before..)?;
            (new.contains(question) && new.ends_with(": ")).then_some(seen.len())
        };
        self.before = wait::until(question, is_asked);
        self.keys.write_all(answer.as_bytes()).expect("typed");
    }

    /// Waits for the command to exit, and returns its exit code and all terminal output.
    pub fn end(mut self) -> (Option<i32>, String) {
        let code = self.child.wait().expect("it ends").code();
        self.reader.join().expect("no panic");
        let seen = self.seen.lock().expect("no panic");
        (code, String::from_utf8_lossy(&seen).into_owned())
    }
}
