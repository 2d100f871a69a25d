//! Sends a backup to a server that runs `CLONE INSTANCE FROM` this node.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kingbus_archive::Backup;
use kingbus_archive_storage::{ArchiveError, BackupDownload, Bucket};
use kingbus_clone::{CloneError, Player, Ticket, Turn, error_packet};
use kingbus_platform::os::{self, Executor};
use kingbus_protocol::packet::Inbound;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tracing::{info, warn};

use super::super::client_writer::ClientWriter;
use super::{CloseReason, Connection};

const COMMAND_BYTES_MAX: usize = 1 << 20;

/// The connection for acknowledgements is idle while the files are copied.
const IDLE_MAX: Duration = Duration::from_secs(30 * 86_400);

/// A recipient reads nothing while it drops its own data, or syncs a large file.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Each clone takes a core for decompression, and about 16 MiB.
static CLONES: Semaphore = Semaphore::const_new(4);

const BLOCKS_AHEAD: usize = 4;

/// The blocks of a recording, and then `None`.
type Blocks = mpsc::Receiver<Result<Option<Vec<u8>>, ArchiveError>>;

/// The commands of a recipient.
struct Commands {
    input: BytesMut,
    inbound: Inbound,
    player: Player,
}

impl Connection<'_> {
    /// Takes over the connection after `COM_CLONE`, until it ends.
    pub(super) async fn serve_clone(
        &mut self,
        line: &mut ClientWriter,
        ticket: Option<Ticket>,
    ) -> CloseReason {
        let mut commands = Commands {
            input: BytesMut::new(),
            inbound: Inbound::new(COMMAND_BYTES_MAX),
            player: Player::default(),
        };
        // A recipient's other connections never get past this.
        if let Err(reason) = self.await_play(line, &mut commands).await {
            return reason;
        }
        let Err(CloseReason(text)) = self.play(line, &mut commands, ticket).await;
        // A recipient that has finished or died does not read it.
        let _ = send(line, &error_packet(&text)).await;
        CloseReason(text)
    }

    async fn play(
        &mut self,
        line: &mut ClientWriter,
        commands: &mut Commands,
        ticket: Option<Ticket>,
    ) -> Result<Infallible, CloseReason> {
        let busy = "this node is already sending four clones. Try again later, or use another node";
        let _permit = CLONES.try_acquire().map_err(|_| failed(busy))?;
        let node = self
            .port
            .requests
            .get()
            .ok_or_else(|| failed("this node is starting"))?;
        let status = node.current_status().await.map_err(failed)?;
        let is_wanted = ticket.map(|ticket| move |name: &str| ticket.is_for(name));
        let found = self.port.feeds.archive.find_clone(&status, is_wanted).await;
        let (bucket, backup) = found.map_err(failed)?;
        let mut blocks = download(bucket, backup.clone());
        let (name, address, span) = (&backup.name, self.address, self.port.span());
        span.in_scope(|| info!("{address} started a clone of {name}"));
        loop {
            if let Err(reason) = respond(line, &mut commands.player, &mut blocks).await {
                span.in_scope(|| {
                    warn!("the clone of {name} to {address} has failed: {}", reason.0)
                });
                return Err(reason);
            }
            self.await_play(line, commands).await?;
        }
    }

    /// Answers commands until one needs the recording.
    async fn await_play(
        &mut self,
        line: &mut ClientWriter,
        commands: &mut Commands,
    ) -> Result<(), CloseReason> {
        loop {
            let payload = self.next_command(commands).await?;
            match commands.player.command(&payload) {
                Turn::Play => return Ok(()),
                Turn::Reply(packets) => send(line, &packets).await?,
                Turn::Close(packets) => {
                    send(line, &packets).await?;
                    return Err(failed("the clone has ended"));
                }
            }
        }
    }

    async fn next_command(&mut self, commands: &mut Commands) -> Result<Bytes, CloseReason> {
        loop {
            if let Some(payload) = commands.inbound.feed(&mut commands.input) {
                return Ok(payload.map_err(failed)?.bytes);
            }
            let read = timeout(IDLE_MAX, self.stream.read_buf(&mut commands.input)).await;
            if read.map_err(|_| failed("idle timeout"))?? == 0 {
                return Err(failed("the client closed the connection"));
            }
        }
    }
}

/// Downloads and unpacks a backup on a thread that yields to commits, until the receiver is dropped.
fn download(bucket: Bucket, backup: Arc<Backup>) -> Blocks {
    let (sender, blocks) = mpsc::channel(BLOCKS_AHEAD);
    Executor::new("clone", os::set_background_priority).spawn(async move {
        let all = async {
            let mut download = BackupDownload::new(&bucket, &backup)?;
            loop {
                let block = download.next().await?;
                let is_end = block.is_none();
                if sender.send(Ok(block)).await.is_err() || is_end {
                    return Ok(());
                }
            }
        };
        tokio::select! {
            Err(error) = all => drop(sender.send(Err(error)).await),
            () = sender.closed() => {}
        }
    });
    blocks
}

/// Sends the recorded response to one command.
async fn respond(
    line: &mut ClientWriter,
    player: &mut Player,
    blocks: &mut Blocks,
) -> Result<(), CloseReason> {
    loop {
        let keep_alive = player.keep_alive();
        let is_copying = player.is_copying();
        let (packets, is_last) = player.packets().map_err(failed)?;
        if is_last {
            // The copy is complete for the recipient only after the checksum at the end has matched.
            if is_copying && next_block(line, keep_alive, blocks).await?.is_some() {
                return Err(failed(CloneError::Malformed));
            }
            return send(line, packets).await;
        }
        send(line, packets).await?;
        let block = next_block(line, player.keep_alive(), blocks).await?;
        player.read(&block.ok_or_else(|| failed(CloneError::Truncated))?);
    }
}

/// Keeps the recipient waiting while the storage is unavailable.
async fn next_block(
    line: &mut ClientWriter,
    keep_alive: Vec<u8>,
    blocks: &mut Blocks,
) -> Result<Option<Vec<u8>>, CloseReason> {
    loop {
        match timeout(Duration::from_millis(Player::KEEP_ALIVE_MS), blocks.recv()).await {
            Ok(Some(block)) => return block.map_err(failed),
            Ok(None) => return Err(failed(CloneError::Truncated)),
            Err(_) => send(line, &keep_alive).await?,
        }
    }
}

async fn send(line: &mut ClientWriter, packets: &[u8]) -> Result<(), CloseReason> {
    let write = async {
        line.stream.write_all(packets).await?;
        line.stream.flush().await
    };
    let written = timeout(WRITE_TIMEOUT, write).await;
    Ok(written.map_err(|_| failed("the recipient has read nothing for an hour"))??)
}

fn failed(cause: impl ToString) -> CloseReason {
    CloseReason(cause.to_string())
}
