//! Paces the commands that wait for the cluster.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use kingbus_api::refusal::ErrorCode;

use super::ClientError;

/// Enough for the node to restart.
const OUTAGE_MAX: Duration = Duration::from_secs(30);

/// The pause doubles from the first to the longest, so that a quick result is seen quickly.
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(400);

/// The pauses between the reads of one wait.
pub(crate) struct Poll {
    began: Instant,
    pause: Duration,
}

impl Poll {
    pub(crate) fn start() -> Poll {
        Poll {
            began: Instant::now(),
            pause: PAUSE_FIRST,
        }
    }

    pub(crate) fn is_over(&self, timeout: Duration) -> bool {
        self.began.elapsed() >= timeout
    }

    pub(crate) fn pause(&mut self) {
        sleep(self.pause);
        self.pause = (self.pause * 2).min(PAUSE_MAX);
    }
}

/// Repeats a read until the node responds. `check` tells the user where to look if it does not.
pub(crate) fn poll_after_change<T>(
    check: &str,
    mut read: impl FnMut() -> Result<T, ClientError>,
) -> Result<T> {
    let mut poll = Poll::start();
    loop {
        match read() {
            Ok(value) => return Ok(value),
            Err(error) if error.code() == ErrorCode::Unavailable && !poll.is_over(OUTAGE_MAX) => {
                poll.pause()
            }
            Err(error) => bail!(
                "The change has started, but its progress is unknown: {error}\nCheck {check}."
            ),
        }
    }
}

#[test]
fn one_failed_read_does_not_fail_the_command() {
    let down = ClientError::Unreachable {
        address: String::new(),
        reason: String::new(),
    };
    let mut results = [Err(down), Ok(7)].into_iter();
    let result = poll_after_change("", || results.next().expect("two reads are enough"));
    assert_eq!(result.ok(), Some(7));
}
