//! How far a command is that reads much, as one line on the terminal; and a limit for its rate.

use std::io::{IsTerminal, Write, stderr};
use std::time::{Duration, Instant};

use super::say;

/// Between two lines.
const PAUSE: Duration = Duration::from_millis(250);

pub(crate) struct Progress {
    total: u64,
    done: u64,
    bytes_s_max: Option<u64>,
    began: Instant,
    shown: Instant,
    /// When the bytes so far are paid for.
    due: Instant,
}

impl Progress {
    /// Through about so many bytes.
    pub(crate) fn new(total: u64, bytes_s_max: Option<u64>) -> Progress {
        let now = Instant::now();
        Progress {
            total,
            done: 0,
            bytes_s_max,
            began: now,
            shown: now,
            due: now,
        }
    }

    /// More bytes of this file were read. Waits if that was too fast.
    pub(crate) fn add(&mut self, name: &str, bytes: usize) {
        self.done += bytes as u64;
        if let Some(rate) = self.bytes_s_max {
            // A pause gives no right to a burst.
            let now = Instant::now();
            self.due += now.saturating_duration_since(self.due + PAUSE);
            self.due += Duration::from_secs_f64(bytes as f64 / rate as f64);
            std::thread::sleep(self.due.saturating_duration_since(now));
        }
        if self.shown.elapsed() >= PAUSE {
            self.shown = Instant::now();
            let percent = (self.done * 100 / self.total.max(1)).min(100);
            let rate = self.done as f64 / 1e6 / self.began.elapsed().as_secs_f64();
            show(&format!(
                "{name}  {percent} % of {} MB  {rate:.0} MB/s",
                self.total / 1_000_000
            ));
        }
    }

    /// So many bytes need not be read.
    pub(crate) fn skip(&mut self, bytes: u64) {
        self.total = self.total.saturating_sub(bytes);
    }

    /// A line that stays.
    pub(crate) fn say(&self, line: &str) -> Result<(), String> {
        show("");
        say(&format!("{line}\n"))
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        show("");
    }
}

fn show(line: &str) {
    if stderr().is_terminal() {
        // Whoever closed the terminal does not want to know.
        let _ = write!(stderr(), "\r\x1b[K{line}");
    }
}
