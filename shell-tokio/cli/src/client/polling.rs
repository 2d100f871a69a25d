//! Follows the progress of a change that the cluster has accepted, even if the node is briefly unavailable.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use kingbus_api::refusal::ErrorCode;

use super::ClientError;

/// Enough for the node to restart.
const OUTAGE_MAX: Duration = Duration::from_secs(30);

const PAUSE: Duration = Duration::from_millis(200);

/// Repeats a read until the node responds. `check` tells the user where to look if it does not.
pub(crate) fn poll_after_change<T>(
    check: &str,
    mut read: impl FnMut() -> Result<T, ClientError>,
) -> Result<T> {
    let deadline = Instant::now() + OUTAGE_MAX;
    loop {
        match read() {
            Ok(value) => return Ok(value),
            Err(error) if error.code() == ErrorCode::Unavailable && Instant::now() < deadline => {
                sleep(PAUSE)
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
