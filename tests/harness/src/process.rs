//! Manages a child process and its log file.

use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::wait;

/// A child process whose output goes to a log file. It is killed when this is dropped.
#[derive(Debug)]
pub struct Process {
    child: Child,
    name: String,
    log: PathBuf,
    is_frozen: AtomicBool,
}

impl Process {
    /// Starts the process, appending its output to `log`.
    pub fn start(name: &str, command: Command, log: &Path) -> Process {
        let file = OpenOptions::new()
            .create(true)
            .append(true)
            .open(log)
            .unwrap_or_else(|e| panic!("cannot write {}: {e}", log.display()));
        let mut command = with_parent_death_signal(&command);
        let child = command
            .stdin(Stdio::null())
            .stdout(file.try_clone().expect("a second handle of the log"))
            .stderr(file)
            .spawn()
            .unwrap_or_else(|e| panic!("cannot start {name} as {command:?}: {e}"));
        Process {
            child,
            name: name.to_owned(),
            log: log.to_owned(),
            is_frozen: AtomicBool::new(false),
        }
    }

    /// Returns the process ID.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the exit status if the process has exited.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a child can be asked for")
    }

    /// Sends SIGKILL and waits until the process is gone.
    pub fn kill(&mut self) {
        // An error means that it has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        let name = self.name.clone();
        wait::until(&format!("{name} ends after SIGTERM"), || self.ended())
    }

    /// Suspends the process (SIGSTOP). Its connections stay open.
    pub fn freeze(&self) {
        self.is_frozen.store(true, Ordering::SeqCst);
        self.signal(Signal::STOP);
    }

    /// Resumes the process (SIGCONT).
    pub fn thaw(&self) {
        self.signal(Signal::CONT);
        self.is_frozen.store(false, Ordering::SeqCst);
    }

    /// Whether the process is suspended.
    pub fn is_frozen(&self) -> bool {
        self.is_frozen.load(Ordering::SeqCst)
    }

    /// Makes the process reload its configuration (SIGHUP).
    pub fn hang_up(&self) {
        self.signal(Signal::HUP);
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let id = i32::try_from(self.child.id()).expect("a process number");
        let pid = Pid::from_raw(id).expect("a process number");
        let name = &self.name;
        kill_process(pid, signal).unwrap_or_else(|e| panic!("{name}: cannot send {signal:?}: {e}"));
    }

    /// Returns the peak resident set size in bytes.
    pub fn resident_bytes_peak(&self) -> u64 {
        self.proc_value("status", "VmHWM:") * 1024
    }

    /// Returns the bytes that the process has written to disk.
    pub fn written_bytes(&self) -> u64 {
        self.proc_value("io", "write_bytes:")
    }

    /// Returns the current resident set size in bytes.
    pub fn resident_bytes(&self) -> u64 {
        self.proc_value("status", "VmRSS:") * 1024
    }

    /// Returns the CPU time used so far by all threads.
    pub fn cpu(&self) -> Duration {
        let path = format!("/proc/{}/stat", self.child.id());
        let text = fs::read_to_string(&path).unwrap_or_else(|e| panic!("cannot read {path}: {e}"));
        cpu_in_stat(&text)
    }

    /// Returns the name and the CPU time of each thread.
    pub fn thread_cpu(&self) -> Vec<(String, Duration)> {
        let threads = fs::read_dir(format!("/proc/{}/task", self.id())).expect("it is running");
        let read = |thread: fs::DirEntry| {
            let stat = fs::read_to_string(thread.path().join("stat")).ok()?;
            Some((
                stat.split(['(', ')']).nth(1)?.to_owned(),
                cpu_in_stat(&stat),
            ))
        };
        threads.flatten().filter_map(read).collect()
    }

    /// Waits until it ends. Also returns its peak resident set size in bytes, as last seen.
    pub fn finish(&mut self) -> (ExitStatus, u64) {
        self.finish_while(|| {})
    }

    /// Like [`finish`](Self::finish), and calls `meanwhile` as it waits.
    pub fn finish_while(&mut self, mut meanwhile: impl FnMut()) -> (ExitStatus, u64) {
        let mut peak_kib = 0;
        loop {
            meanwhile();
            peak_kib = self.try_proc_value("status", "VmHWM:").unwrap_or(peak_kib);
            if let Some(status) = self.ended() {
                return (status, peak_kib * 1024);
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    fn proc_value(&self, file: &str, key: &str) -> u64 {
        let value = self.try_proc_value(file, key);
        value.unwrap_or_else(|| panic!("{}: no {key} in /proc/{}/{file}", self.name, self.id()))
    }

    fn try_proc_value(&self, file: &str, key: &str) -> Option<u64> {
        let text = fs::read_to_string(format!("/proc/{}/{file}", self.id())).ok()?;
        let rest = text.lines().find_map(|line| line.strip_prefix(key))?;
        rest.split_whitespace().next()?.parse().ok()
    }
}

fn cpu_in_stat(stat: &str) -> Duration {
    // Fields 14 and 15, in hundredths of a second. Count from the end of the parenthesized name.
    let rest = stat.rsplit(')').next().unwrap_or_default();
    let fields = rest.split_whitespace().skip(11).take(2);
    let ticks: u64 = fields.filter_map(|field| field.parse::<u64>().ok()).sum();
    Duration::from_millis(ticks * 10)
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("--- {}: last lines of {}", self.name, self.log.display());
            eprintln!("{}", tail(&self.log, 25));
        }
    }
}

/// Wraps a command so that the kernel kills it if this process exits without dropping it.
fn with_parent_death_signal(command: &Command) -> Command {
    let setpriv = Path::new("/usr/bin/setpriv");
    let mut wrapped = if setpriv.exists() {
        let mut wrapped = Command::new(setpriv);
        wrapped.arg("--pdeathsig=KILL").arg(command.get_program());
        wrapped
    } else {
        Command::new(command.get_program())
    };
    wrapped.args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => wrapped.env(name, value),
            None => wrapped.env_remove(name),
        };
    }
    wrapped
}

/// Returns the last lines of a text file, or an empty string if it cannot be read.
pub fn tail(file: &Path, lines: usize) -> String {
    let bytes = fs::read(file).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let all: Vec<&str> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}
