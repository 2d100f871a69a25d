//! Errors that say nothing about the disk: the process or the machine is short of files or memory.

use std::io;
use std::time::Duration;

use tracing::warn;

/// Between two tries. As with a full disk, they go on for as long as the shortage does.
const PAUSE: Duration = Duration::from_millis(200);

/// Opens or reads something, and waits out a shortage. To the node, the disk is slow meanwhile.
pub(super) fn patiently<T>(mut work: impl FnMut() -> io::Result<T>) -> io::Result<T> {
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
                    warn!("the disk cannot be used until this is over: {error}");
                }
                std::thread::sleep(PAUSE);
            }
            done => return done,
        }
    }
}
