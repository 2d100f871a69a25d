//! Records what a donor sends for a clone, and streams it to the archive.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use kingbus_archive_storage::BackupUpload;
use kingbus_clone::{COM_CLONE, EXIT_COMMAND, Recorder, Step, is_complete};
use kingbus_platform::config::units;
use kingbus_sql_client::{Reply, SqlClient};
use tokio::time::timeout;

use crate::terminal::progress;

/// A donor that sends nothing for this long is hung.
const STALL_TIMEOUT: Duration = Duration::from_secs(3_600);

/// With room for this much, a block of a file arrives in few reads.
const INPUT_BYTES: usize = 4 << 20;

/// Takes two sessions that have run [`Recorder::SESSION`].
pub(super) async fn record(
    [main, second]: [&mut SqlClient; 2],
    upload: &mut BackupUpload,
) -> Result<()> {
    for session in [&mut *main, &mut *second] {
        if let Reply::Error { code, message } = session.command(&[COM_CLONE]).await? {
            bail!("The server refuses a clone with error {code}: {message}");
        }
    }
    main.send(&Recorder::start()).await?;
    main.input.reserve(INPUT_BYTES);
    let (mut recorder, mut total) = (Recorder::default(), 0);
    loop {
        let (len, step) = recorder.take(&main.input)?;
        if len > 0 {
            upload.take(&main.input.split_to(len)).await?;
            total += len as u64;
            progress::update(&format!("{} backed up", units::bytes(total)));
        }
        match step {
            Step::Receive => receive(main).await?,
            Step::Send(payload) => main.send(&payload).await?,
            Step::Acknowledge(payload) => call(second, &payload).await?,
            Step::Done => break,
        }
    }
    progress::show("");
    call(second, &EXIT_COMMAND).await?;
    call(main, &EXIT_COMMAND).await
}

async fn call(session: &mut SqlClient, payload: &[u8]) -> Result<()> {
    session.send(payload).await?;
    while !is_complete(&session.input)? {
        receive(session).await?;
    }
    session.input.clear();
    Ok(())
}

async fn receive(session: &mut SqlClient) -> Result<()> {
    let received = timeout(STALL_TIMEOUT, session.receive()).await;
    Ok(received.context("The donor has sent nothing for an hour")??)
}
