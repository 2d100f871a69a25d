//! Keeps the one line on which a command shows its progress, and limits the rate of commands that read a
//! lot of data.

use std::io::{IsTerminal, Write, stderr};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;

use super::output::detail;

/// Minimum interval between progress updates.
const PAUSE: Duration = Duration::from_millis(250);

/// The same for lines that go to a file.
const LOG_PAUSE: Duration = Duration::from_secs(10);

pub(crate) struct Progress {
    total: u64,
    done: u64,
    bytes_s_max: Option<u64>,
    began: Instant,
    /// When the bytes read so far are within the rate limit.
    due: Instant,
}

impl Progress {
    /// Creates an indicator for about `total` bytes.
    pub(crate) fn new(total: u64, bytes_s_max: Option<u64>) -> Progress {
        let now = Instant::now();
        Progress {
            total,
            done: 0,
            bytes_s_max,
            began: now,
            due: now,
        }
    }

    /// Records bytes read from file `name`, sleeping if the rate limit is exceeded.
    pub(crate) fn add(&mut self, name: &str, bytes: usize) {
        self.done += bytes as u64;
        if let Some(rate) = self.bytes_s_max {
            // Idle time does not earn a burst.
            let now = Instant::now();
            self.due += now.saturating_duration_since(self.due + PAUSE);
            self.due += Duration::from_secs_f64(bytes as f64 / rate as f64);
            std::thread::sleep(self.due.saturating_duration_since(now));
        }
        if is_due(PAUSE) {
            let percent = (self.done * 100 / self.total.max(1)).min(100);
            let rate = self.done as f64 / 1e6 / self.began.elapsed().as_secs_f64();
            show(&format!(
                "{name}  {percent}% of {} MB  {rate:.0} MB/s",
                self.total / 1_000_000
            ));
        }
    }

    /// Excludes `bytes` from the total.
    pub(crate) fn skip(&mut self, bytes: u64) {
        self.total = self.total.saturating_sub(bytes);
    }

    /// Prints a permanent line.
    pub(crate) fn say(&self, line: &str) -> Result<()> {
        show("");
        detail(&format!("{line}\n"))
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        show("");
    }
}

/// Like [`show`], for a line that changes often. Most calls do nothing.
pub(crate) fn update(line: &str) {
    if is_due(PAUSE) {
        show(line);
    }
}

/// Like [`update`], but without a terminal it prints an ordinary line now and then.
pub(crate) fn update_or_log(line: &str) {
    if is_due(if stderr().is_terminal() {
        PAUSE
    } else {
        LOG_PAUSE
    }) {
        report(line);
    }
}

/// Whether the latest update is this old. If so, the caller makes the next one.
fn is_due(pause: Duration) -> bool {
    static UPDATED: Mutex<Option<Instant>> = Mutex::new(None);
    let mut updated = UPDATED.lock().unwrap_or_else(PoisonError::into_inner);
    let is_due = updated.get_or_insert_with(Instant::now).elapsed() >= pause;
    if is_due {
        *updated = Some(Instant::now());
    }
    is_due
}

/// Replaces the progress line on the terminal.
pub(crate) fn show(line: &str) {
    if stderr().is_terminal() {
        // Ignore a closed terminal.
        let _ = write!(stderr(), "\r\x1b[K{line}");
    }
}

/// Like [`show`], but without a terminal it prints an ordinary line.
pub(crate) fn report(line: &str) {
    if stderr().is_terminal() {
        show(line)
    } else {
        super::output::note(line)
    }
}
