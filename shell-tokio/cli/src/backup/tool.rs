//! Runs a backup tool, and streams its output to the archive.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use kingbus_archive_storage::BackupUpload;
use kingbus_platform::config::units;
use kingbus_platform::os;
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;

use crate::terminal::progress;

/// A tool that writes nothing for this long is hung.
const STALL_TIMEOUT: Duration = Duration::from_secs(3_600);

const READ_BYTES: usize = 1 << 20;

/// Runs a tool to its end, and passes its output to `upload` and to `each`. Returns when its first byte came,
/// in Unix seconds.
pub(super) async fn stream(
    mut command: Command,
    upload: &mut BackupUpload,
    mut each: impl FnMut(&[u8]),
) -> Result<u64> {
    let name = command.get_program().to_string_lossy().into_owned();
    command.stdin(Stdio::null()).stdout(Stdio::piped());
    let mut command = tokio::process::Command::from(command);
    let mut child = command.kill_on_drop(true).spawn().context(name.clone())?;
    let mut output = child.stdout.take().expect("it is piped");
    // The default of 64 kB would stop the tool whenever a block is compressed. It is only an optimization.
    let _ = rustix::pipe::fcntl_setpipe_size(&output, READ_BYTES);
    let mut buffer = vec![0; READ_BYTES];
    let mut total = 0;
    let mut first_s = None;
    loop {
        let len = timeout(STALL_TIMEOUT, output.read(&mut buffer))
            .await
            .with_context(|| format!("{name} has written nothing for an hour"))??;
        if len == 0 {
            break;
        }
        first_s.get_or_insert_with(os::unix_time);
        each(&buffer[..len]);
        upload.take(&buffer[..len]).await?;
        total += len as u64;
        progress::update(&format!("{} backed up", units::bytes(total)));
    }
    progress::show("");
    let ended = timeout(STALL_TIMEOUT, child.wait()).await;
    let status = ended.with_context(|| format!("{name} does not exit"))??;
    ensure!(status.success(), "{name} has failed ({status}).");
    first_s.with_context(|| format!("{name} has written nothing to its standard output."))
}
