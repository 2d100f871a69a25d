//! Runs the operator's hook command and posts to the webhook.

use std::ffi::OsStr;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use kingbus_failover::{HOOK_TIMEOUT_MS, Hook};
use kingbus_platform::config::Config;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::json;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::Command;
use tokio::time::timeout;
use tracing::info;

use super::webhook;
use crate::failover::webhook::PostError;

const TIMEOUT: Duration = Duration::from_millis(HOOK_TIMEOUT_MS);

/// This much of the end of a command's error output is kept.
const STDERR_BYTES_MAX: usize = 1_024;

/// A command's error output is read for this long after it has exited. A daemon that it started may
/// keep the pipe open.
const STDERR_LINGER: Duration = Duration::from_millis(100);

/// Environment variables with these prefixes are the archive's credentials.
const ARCHIVE_PREFIXES: [&str; 3] = ["AWS_", "AZURE_", "GOOGLE_"];

/// Why a hook has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HookError {
    #[error("cannot run /bin/sh: {error}")]
    Spawn { error: io::Error },
    #[error("the command was killed after {seconds} s")]
    Timeout { seconds: u64 },
    #[error("cannot wait for the command: {error}")]
    Wait { error: io::Error },
    #[error("the command ended with {status}: {stderr}")]
    Failed { status: ExitStatus, stderr: String },
    #[error("the command ended with {status}")]
    FailedSilently { status: ExitStatus },
    #[error("the webhook at {host}: {error}")]
    Webhook { host: String, error: PostError },
}

/// Runs the command, and then the webhook. The first failure ends the run.
pub(crate) async fn run(config: &Config, hook: &Hook) -> Result<(), HookError> {
    let (event, operation, to) = (hook.event.as_str(), hook.operation, hook.to.to_string());
    let from = hook
        .from
        .as_ref()
        .map(ToString::to_string)
        .unwrap_or_default();
    if config.hooks.command.is_some() || config.hooks.url.is_some() {
        info!("failover: Running the `{event}` hook of operation {operation}");
    }
    if let Some(script) = &config.hooks.command {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", script]);
        for (name, _) in
            std::env::vars_os().filter(|(name, _)| is_secret(name, config.archive.is_some()))
        {
            command.env_remove(name);
        }
        command.envs([
            ("KINGBUS_EVENT", event),
            ("KINGBUS_STREAM", config.stream_name()),
            ("KINGBUS_FROM", &from),
            ("KINGBUS_TO", &to),
            ("KINGBUS_OPERATION", &operation.to_string()),
        ]);
        execute(command, TIMEOUT).await?;
    }
    match &config.hooks.url {
        Some(url) => {
            let body = json!({
                "event": event, "from": from, "to": to, "operation": operation,
                "stream": config.stream_name(),
            });
            webhook::post(url, &body, TIMEOUT).await
        }
        None => Ok(()),
    }
}

fn is_secret(name: &OsStr, has_archive: bool) -> bool {
    let name = name.to_string_lossy().to_ascii_uppercase();
    name.starts_with("KINGBUS_")
        || has_archive
            && ARCHIVE_PREFIXES
                .iter()
                .any(|prefix| name.starts_with(prefix))
}

/// Kills a process group when it is dropped, which also happens when the node shuts down.
struct ProcessGroup(Option<Pid>);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(leader) = self.0 {
            let _ = kill_process_group(leader, Signal::KILL);
        }
    }
}

/// Runs a command in its own process group. The command line is not quoted in errors, because it may
/// contain a secret.
async fn execute(mut command: Command, limit: Duration) -> Result<(), HookError> {
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .process_group(0);
    let mut child = command
        .spawn()
        .map_err(|error| HookError::Spawn { error })?;
    let mut group = ProcessGroup(child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)));
    let (mut stderr, mut tail) = (child.stderr.take().expect("it is piped"), Vec::new());
    let exited = timeout(limit, async {
        tokio::select! {
            status = child.wait() => status,
            () = read_tail(&mut stderr, &mut tail) => child.wait().await,
        }
    });
    let seconds = limit.as_secs();
    let status = exited.await.map_err(|_| HookError::Timeout { seconds })?;
    group.0 = None;
    let status = status.map_err(|error| HookError::Wait { error })?;
    if status.success() {
        return Ok(());
    }
    let _ = timeout(STDERR_LINGER, read_tail(&mut stderr, &mut tail)).await;
    let tail = String::from_utf8_lossy(&tail);
    Err(match tail.lines().rfind(|line| !line.trim().is_empty()) {
        Some(line) => HookError::Failed {
            status,
            stderr: line.replace(char::is_control, " "),
        },
        None => HookError::FailedSilently { status },
    })
}

async fn read_tail(pipe: &mut (impl AsyncRead + Unpin), tail: &mut Vec<u8>) {
    let mut buffer = [0; STDERR_BYTES_MAX];
    while let Ok(len @ 1..) = pipe.read(&mut buffer).await {
        tail.extend_from_slice(&buffer[..len]);
        tail.drain(..tail.len().saturating_sub(STDERR_BYTES_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn shell(script: &str, limit: Duration) -> Result<(), HookError> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", script]);
        execute(command, limit).await
    }

    #[tokio::test]
    async fn failure_has_the_exit_status_and_the_last_line_of_any_amount_of_output() {
        let failed = shell(
            "head -c 1000000 /dev/zero >&2; printf '\\nno route\\n' >&2; exit 3",
            TIMEOUT,
        )
        .await;
        assert_eq!(
            failed.unwrap_err().to_string(),
            "the command ended with exit status: 3: no route"
        );
    }

    #[tokio::test]
    async fn timeout_kills_the_children_too() {
        let directory = tempfile::tempdir().expect("a directory");
        let (gate, marker) = (
            directory.path().join("gate"),
            directory.path().join("marker"),
        );
        let (gate_path, marker_path) = (gate.display(), marker.display());
        let script = format!(
            "(for _ in $(seq 200); do [ -e {gate_path} ] && touch {marker_path}; sleep 0.05; done) & wait"
        );
        assert!(shell(&script, Duration::from_millis(300)).await.is_err());
        std::fs::write(gate, "").expect("written");
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert!(!marker.exists());
    }

    #[test]
    fn cloud_credentials_are_withheld_only_if_they_are_the_archives() {
        assert!(is_secret("KINGBUS_ADMIN_TOKEN".as_ref(), false));
        assert!(is_secret("AWS_SECRET_ACCESS_KEY".as_ref(), true));
        assert!(
            !is_secret("AWS_SECRET_ACCESS_KEY".as_ref(), false)
                && !is_secret("PATH".as_ref(), true)
        );
    }
}
