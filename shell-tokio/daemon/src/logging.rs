//! Writes the server log to standard error, as text or JSON.
//!
//! A dedicated thread does the writing, so logging never blocks on a full pipe or a slow terminal.
//! Lines that do not fit in its queue are dropped and counted. A line that keeps repeating is
//! summarized once a minute with a count.

use std::backtrace::Backtrace;
use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::ThreadId;
use std::time::{Duration, Instant};

use kingbus_base::text::printable;
use kingbus_platform::config::Log;
use kingbus_platform::metrics::counters::PANICS;
use kingbus_platform::os::timestamp;
use tracing::{Level, error};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer, Registry, reload};

/// Capacity of the line queue.
const LINES_MAX: usize = 8_192;

/// Number of recent lines tracked for repeat detection.
const KNOWN_MAX: usize = 64;

/// The same line is written at most this many times per interval. Further repeats are only counted.
const WRITTEN_MAX: u64 = 5;
const AGAIN_AFTER: Duration = Duration::from_secs(60);

/// How long an exiting process waits for queued lines to be written.
const FLUSH_MAX: Duration = Duration::from_millis(500);

/// Overrides the configured log level.
const VARIABLE: &str = "KINGBUS_LOG";

static LOST: AtomicU64 = AtomicU64::new(0);
static LINES: OnceLock<SyncSender<Job>> = OnceLock::new();
static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

enum Job {
    /// A line without its timestamp, and the timestamp.
    Line(String, String),
    /// Replies once all earlier lines are written.
    Flush(SyncSender<()>),
}

/// Starts the server log.
pub fn start(log: &Log) {
    let (to, jobs) = sync_channel(LINES_MAX);
    if LINES.set(to).is_err() {
        return;
    }
    let json = log.json;
    let writes = move || write(&jobs, io::stderr(), json, AGAIN_AFTER);
    let thread = std::thread::Builder::new().name("log".to_owned());
    let writer = thread.spawn(writes).expect("a process may have a thread");
    let (filter, handle) = reload::Layer::new(filter(log));
    let _ = FILTER.set(handle);
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(Lines)
        .with_target(false)
        .with_ansi(false)
        .without_time()
        // A node may outlive its terminal, and internal errors would be written there too.
        .log_internal_errors(false);
    let lines = match json {
        true => lines.json().flatten_event(true).boxed(),
        false => lines.boxed(),
    };
    // Fails only if a subscriber is already installed, which happens in tests.
    let _ = tracing_subscriber::registry()
        .with(filter)
        .with(lines)
        .try_init();
    log_panics(writer.thread().id());
}

/// Counts panics, and sends them to the server log with a backtrace and the span of the task.
fn log_panics(writer: ThreadId) {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICS.fetch_add(1, Ordering::Relaxed);
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("unnamed");
        if thread.id() == writer || !tracing::enabled!(Level::ERROR) {
            return default_hook(panic);
        }
        error!("thread '{name}' {panic}\n{}", Backtrace::force_capture());
        // The process may be about to exit.
        flush();
    }));
}

/// Changes the log level.
pub fn choose(log: &Log) {
    if let Some(handle) = FILTER.get() {
        // Fails only if the subscriber is gone.
        let _ = handle.reload(filter(log));
    }
}

fn filter(log: &Log) -> EnvFilter {
    let said = EnvFilter::try_from_env(VARIABLE);
    said.unwrap_or_else(|_| EnvFilter::new(&log.level))
}

/// Waits briefly for the queued lines to be written.
pub fn flush() {
    let (done, written) = sync_channel(1);
    if let Some(lines) = LINES.get()
        && lines.try_send(Job::Flush(done)).is_ok()
    {
        let _ = written.recv_timeout(FLUSH_MAX);
    }
}

/// A writer that queues each write as one line.
#[derive(Clone, Copy, Debug)]
struct Lines;

impl MakeWriter<'_> for Lines {
    type Writer = Lines;

    fn make_writer(&self) -> Lines {
        Lines
    }
}

impl Write for Lines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        queue(LINES.get(), &LOST, line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn queue(lines: Option<&SyncSender<Job>>, lost: &AtomicU64, line: &[u8]) {
    let job = Job::Line(String::from_utf8_lossy(line).into_owned(), timestamp::now());
    if lines.is_none_or(|lines| lines.try_send(job).is_err()) {
        lost.fetch_add(1, Ordering::Relaxed);
    }
}

/// A recently written line.
struct RecentLine {
    line: String,
    written: Instant,
    /// Times it has been written.
    times: u64,
    /// Repeats suppressed since then.
    again: u64,
    /// When the last of them occurred.
    last_at: String,
}

fn write(jobs: &Receiver<Job>, mut out: impl Write, json: bool, again_after: Duration) {
    let mut known = VecDeque::<RecentLine>::new();
    loop {
        let job = jobs.recv_timeout(Duration::from_secs(1));
        let lost = LOST.swap(0, Ordering::Relaxed);
        if lost > 0 {
            let text = format!("dropped {lost} log lines because standard error was blocked");
            put(&mut out, json, &timestamp::now(), &said(json, &text));
        }
        let ends = matches!(job, Ok(Job::Flush(_)));
        while let Some(first) = known.front()
            && (ends || first.written.elapsed() >= again_after || known.len() > KNOWN_MAX)
        {
            let RecentLine {
                line,
                again,
                last_at,
                ..
            } = known.pop_front().expect("it is there");
            if again > 0 {
                put(
                    &mut out,
                    json,
                    &timestamp::now(),
                    &counted(json, &line, again, &last_at),
                );
            }
        }
        match job {
            Ok(Job::Line(line, at)) => match known.iter_mut().find(|known| known.line == line) {
                Some(known) if known.times < WRITTEN_MAX => {
                    known.times += 1;
                    put(&mut out, json, &at, &line);
                }
                Some(known) => {
                    known.again += 1;
                    known.last_at = at;
                }
                None => {
                    put(&mut out, json, &at, &line);
                    known.push_back(RecentLine {
                        line,
                        written: Instant::now(),
                        times: 1,
                        again: 0,
                        last_at: at,
                    });
                }
            },
            Ok(Job::Flush(done)) => {
                let _ = out.flush();
                // The requester may have timed out.
                let _ = done.try_send(());
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// Writes a line with its timestamp. A closed standard error cannot be reported anywhere.
fn put(out: &mut impl Write, json: bool, at: &str, line: &str) {
    let line = match json {
        true => format!("{{\"timestamp\":\"{at}\",{}", line.trim_start_matches('{')),
        // A name that a client has chosen must not be able to forge a line.
        false => format!("{at} {}\n", printable(line.trim_end_matches('\n'))),
    };
    let _ = out.write_all(line.as_bytes());
}

/// Formats a warning about the log itself.
fn said(json: bool, text: &str) -> String {
    match json {
        true => format!("{{\"level\":\"WARN\",\"message\":\"{text}\"}}\n"),
        false => format!(" WARN {text}\n"),
    }
}

/// Formats a line with its repeat count. What it says may no longer be true.
fn counted(json: bool, line: &str, again: u64, last_at: &str) -> String {
    let line = line.trim_end();
    match json {
        true => format!(
            "{},\"again\":{again},\"last_at\":\"{last_at}\"}}\n",
            line.trim_end_matches('}')
        ),
        false => format!("{line} (earlier message, repeated {again} times until {last_at})\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the output for these lines, with a fixed timestamp.
    fn written(lines: &[&str], json: bool) -> Vec<String> {
        let (to, jobs) = sync_channel(64);
        for line in lines {
            let job = Job::Line(format!("{line}\n"), "T".to_owned());
            to.send(job).expect("taken");
        }
        let mut out = Vec::new();
        let (done, _waits) = sync_channel(1);
        to.send(Job::Flush(done)).expect("taken");
        drop(to);
        write(&jobs, &mut out, json, Duration::ZERO);
        let text = String::from_utf8(out).expect("text");
        text.lines().map(str::to_owned).collect()
    }

    #[test]
    fn lines_have_their_time() {
        assert_eq!(
            written(&[" INFO a", " INFO b"], false),
            ["T  INFO a", "T  INFO b"]
        );
        assert_eq!(
            written(&["{\"message\":\"a\"}"], true),
            ["{\"timestamp\":\"T\",\"message\":\"a\"}"]
        );
    }

    #[test]
    fn one_event_is_one_line() {
        assert_eq!(
            written(&[" INFO a\n WARN b"], false),
            ["T  INFO a\\n WARN b"]
        );
    }

    #[test]
    fn repeated_lines_are_counted() {
        assert_eq!(
            counted(false, " INFO a\n", 3, "T"),
            " INFO a (earlier message, repeated 3 times until T)\n"
        );
        let json = counted(true, "{\"message\":\"a\"}\n", 3, "T");
        let read: serde_json::Value = serde_json::from_str(&json).expect("JSON");
        assert_eq!(
            (read["message"].as_str(), read["again"].as_u64()),
            (Some("a"), Some(3))
        );
        let (to, jobs) = sync_channel(64);
        for at in 0..8 {
            to.send(Job::Line("a\n".to_owned(), at.to_string()))
                .expect("taken");
        }
        let (done, _waits) = sync_channel(1);
        to.send(Job::Flush(done)).expect("taken");
        drop(to);
        let mut out = Vec::new();
        write(&jobs, &mut out, false, Duration::from_secs(60));
        let out = String::from_utf8(out).expect("text");
        let lines: Vec<&str> = out.lines().collect();
        assert_eq!(lines[..5], ["0 a", "1 a", "2 a", "3 a", "4 a"]);
        assert!(
            lines.len() == 6
                && lines[5].ends_with(" a (earlier message, repeated 3 times until 7)"),
            "{out}"
        );
    }

    #[test]
    fn panic_is_one_line_of_the_json_log() {
        // The log and the hook are global, so they need a process of their own.
        if std::env::var_os("PANIC_UNDER_TEST").is_some() {
            start(&Log {
                json: true,
                ..Log::default()
            });
            assert!(std::panic::catch_unwind(|| panic!("the panic under test")).is_err());
            return assert_eq!(PANICS.load(Ordering::Relaxed), 1);
        }
        let output = std::process::Command::new(std::env::current_exe().expect("a path"))
            .args(["panic_is_one_line_of_the_json_log", "--nocapture"])
            .env("PANIC_UNDER_TEST", "1")
            .env_remove(VARIABLE)
            .env_remove("RUST_BACKTRACE")
            .output()
            .expect("it runs");
        let line: serde_json::Value = serde_json::from_slice(&output.stderr).expect("JSON");
        let message = line["message"].as_str().expect("a message");
        assert_eq!(line["level"], "ERROR");
        assert!(message.contains("panicked at") && message.contains("under test"));
        let (_, frames) = message.split_once(" 0: ").expect("a backtrace");
        assert!(frames.contains("panic_is_one_line"), "{frames}");
        assert!(output.status.success());
    }

    #[test]
    fn logging_never_blocks() {
        // Nothing drains the queue, as when standard error is blocked.
        let (to, jobs) = sync_channel(2);
        let lost = AtomicU64::new(0);
        (0..5).for_each(|_| queue(Some(&to), &lost, b"a line\n"));
        assert_eq!((jobs.try_iter().count(), lost.into_inner()), (2, 3));
    }
}
