//! Serves a dump from the archive until it reaches the binlog that the nodes still have.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use kingbus_api::dump::DumpRequest;
use kingbus_api::dump_errors::DumpError;
use kingbus_api::gtid_position;
use kingbus_archive::{Inventory, Manifest, Next, Replay, RetainedStart};
use kingbus_archive_storage::{Archive, ArchiveError, Bucket, Download};
use kingbus_base::budget::Reservation;
use kingbus_store::node::handle::{NODE_UNRESPONSIVE, NodeHandle};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::info;

use crate::feed::ArchiveSink;

/// Memory of a dump from the archive: the client's credit, and a block in each stage before that.
const DUMP_BYTES: usize = 7 << 20;

/// While commits are delayed, a dump rests this many times as long as each block took, up to the limit.
const REST_MULTIPLE: u32 = 3;
const REST_MAX: Duration = Duration::from_secs(4);

/// Sends a client the requested transactions that only the archive has. Returns the request for the
/// remainder, or `None` if the archive is not involved.
pub(crate) async fn serve_archived(
    archive: &Archive,
    requests: &NodeHandle,
    (mut request, server_id): (DumpRequest, u32),
    to: &ArchiveSink,
) -> Result<Option<DumpRequest>, (DumpError, String)> {
    let unavailable = |text| (DumpError::ArchiveUnavailable, text);
    let ask = || async {
        requests
            .status()
            .await
            .ok_or_else(|| unavailable(NODE_UNRESPONSIVE.to_owned()))
    };
    let (client, heartbeat) = (
        request.client.clone(),
        Duration::from_millis(request.heartbeat_ms),
    );
    let mut status = ask().await?;
    if request.is_by_gtid_position() {
        match gtid_position::resolve(&request.executed, &status.executed) {
            Ok(executed) => request.executed = executed,
            Err(_) => return Ok(None),
        }
    }
    let barred = status.abandoned().barring(&request);
    let Some(mut replay) = Replay::new(request, server_id, &RetainedStart::from(&*status)) else {
        return Ok(None);
    };
    // A rejection stops a replica permanently, so it must be based on a fresh listing.
    let mut doubts = false;
    let mut reserved = None;
    // The number of a listing, and its inventory with the files of the summaries that were needed.
    let mut expanded: Option<(u64, Arc<Inventory>)> = None;
    loop {
        let seen = match doubts {
            true => archive.list(&status).await,
            false => archive.current(&status).await,
        };
        let Some(seen) = seen.map_err(|error| unavailable(error.to_string()))? else {
            return Ok(None);
        };
        expanded.take_if(|(number, _)| *number != seen.number);
        let (_, inventory) = expanded.get_or_insert_with(|| (seen.number, seen.inventory.clone()));
        match replay.choose(inventory, &RetainedStart::from(&*status)) {
            Next::Summary(summary) => {
                let files = seen.bucket.files_of(&summary).await;
                let files = files.map_err(|error| unavailable(error.to_string()))?;
                *inventory = Arc::new(inventory.expanded(&summary, files));
            }
            Next::Node(rest) => return Ok(Some(rest)),
            Next::Refuse(reason, text) if doubts => {
                // The missing file may only be temporarily inaccessible.
                let denied = seen.contents.inaccessible();
                return Err(denied.map_or((reason, text), |text| unavailable(text.clone())));
            }
            Next::Refuse(..) => doubts = true,
            Next::File(file) => {
                let refusal = barred
                    .as_ref()
                    .and_then(|barred| barred.refusal_in(&file.name, &file.gtids));
                if let Some(text) = refusal {
                    return Err((DumpError::Abandoned, text));
                }
                let memory = match reserved.take() {
                    Some(memory) => memory,
                    None => match to.share.reserve(DUMP_BYTES) {
                        Ok(memory) => Arc::new(memory),
                        Err(denied) => return Err(unavailable(denied.to_string())),
                    },
                };
                let to = (to, &*reserved.insert(memory));
                info!("{client} is reading {} from the archive", file.name);
                let sent = send(&mut replay, (&seen.bucket, &file), heartbeat, to, requests).await;
                sent.map_err(|error| match error {
                    _ if !error.is_lost() => unavailable(error.to_string()),
                    ArchiveError::Content(error) => (DumpError::DataLost, error.to_string()),
                    _ => (
                        DumpError::DataLost,
                        format!("{error}. Its transactions are '{}'", file.gtids),
                    ),
                })?;
                (status, doubts) = (ask().await?, false);
            }
        }
    }
}

async fn send(
    replay: &mut Replay,
    (bucket, file): (&Bucket, &Arc<Manifest>),
    heartbeat: Duration,
    (to, memory): (&ArchiveSink, &Arc<Reservation>),
    node: &NodeHandle,
) -> Result<(), ArchiveError> {
    let mut download = Download::new(bucket, file)?;
    let mut due = Instant::now() + heartbeat;
    let mut rested = Instant::now();
    loop {
        let mut coming = pin!(async {
            if node.events.are_readers_paced() {
                sleep(REST_MAX.min(rested.elapsed() * REST_MULTIPLE)).await;
            }
            rested = Instant::now();
            download.next().await
        });
        let block = loop {
            if heartbeat.is_zero() {
                break coming.await;
            }
            if let Ok(block) = timeout_at(due, &mut coming).await {
                break block;
            }
            let mut beat = Vec::new();
            replay.heartbeat(&mut beat);
            to.send(beat, memory).await;
            due = Instant::now() + heartbeat;
        };
        let block = block?;
        let mut out = Vec::with_capacity(block.as_ref().map_or(0, Vec::len));
        let taken = match &block {
            Some(block) => replay.take(block, &mut out),
            None => replay.end(&mut out),
        };
        if !out.is_empty() {
            to.send(out, memory).await;
            due = Instant::now() + heartbeat;
        }
        if taken.is_err() || block.is_none() {
            return taken.map_err(ArchiveError::Content);
        }
    }
}
