//! Retries I/O that fails because the process or machine is out of file descriptors or memory. Such
//! errors say nothing about the disk.

use std::io;
use std::time::Duration;

use tracing::warn;

/// Delay between retries. As with a full disk, they continue for as long as the shortage lasts.
const PAUSE: Duration = Duration::from_millis(200);

/// Runs `work`, retrying while resources are exhausted. To the node this looks like a slow disk.
pub(super) fn retry_on_emfile<T>(mut work: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut is_told = false;
    loop {
        match work() {
            Err(error)
                if matches!(
                    error.raw_os_error(),
                    Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM)
                ) =>
            {
                if !std::mem::replace(&mut is_told, true) {
                    warn!("disk access is suspended until this error clears: {error}");
                }
                std::thread::sleep(PAUSE);
            }
            done => return done,
        }
    }
}
