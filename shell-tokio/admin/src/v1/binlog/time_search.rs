//! Locates a position for a request, and reads the files that a search by time asks for.

use std::sync::Arc;
use std::time::Duration;

use kingbus_api::completeness::Completeness;
use kingbus_api::input::position::Position;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::search::{FoundTransaction, SearchKey};
use kingbus_api::status::Status;
use kingbus_archive::{Manifest, RetainedStart, TimeSearch, Transaction};
use kingbus_archive_storage::{Download, Listing};
use kingbus_binlog::scn::Scn;
use kingbus_log::state::commit_times::CommitTimes;
use kingbus_mysql_port::local_dump::{LocalDumps, LocalFile};
use kingbus_platform::os::timestamp;
use kingbus_store::node::handle::{NODE_UNRESPONSIVE, NodeHandle};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

/// Limits the number of searches that read files at once.
static SCANS: Semaphore = Semaphore::const_new(2);

/// How long to wait for the source to confirm that it has nothing more, and how often to look.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(12);
const CONFIRM_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The transaction at a position.
pub(crate) struct Located {
    pub(crate) found: FoundTransaction,
    /// For a time: the last earlier transaction, if it comes after `found`.
    pub(crate) last_earlier: Option<Transaction>,
}

/// Returns the transaction that a position names. For a time, that is the first one in binlog order
/// whose commit time is not earlier.
pub(crate) async fn locate(
    dumps: &LocalDumps,
    node: &NodeHandle,
    position: &Position,
) -> Result<Located, Refusal> {
    let archive = dumps.archive();
    let indexed = archive.locate(node, position).await;
    let is_final = indexed
        .as_ref()
        .is_err_and(|error| error.code != ErrorCode::NotReceived);
    let scanned = match position {
        Position::Time(us) if !is_final => scan(dumps, node, *us, indexed.as_ref().ok()).await?,
        _ => None,
    };
    let last_earlier = scanned.as_ref().and_then(TimeSearch::last_earlier);
    let found = match scanned.and_then(|search| search.first_later()) {
        Some(first) if !indexed.as_ref().is_ok_and(|found| found.gtid == first.gtid) => {
            let found = archive.find(node, SearchKey::Gtid(first.gtid)).await?;
            let previous = SearchKey::Scn(Scn(found.scn.number().saturating_sub(1)));
            let previous = archive.find(node, previous).await;
            let is_first = previous.is_err_and(|error| error.code == ErrorCode::Purged);
            FoundTransaction { is_first, ..found }
        }
        Some(_) | None => indexed?,
    };
    Ok(Located {
        found,
        last_earlier,
    })
}

/// What follows a position.
pub(crate) enum Boundary {
    Before(Box<Located>),
    /// Nothing, and the binlog in this status is complete up to the position.
    End(Box<Status>),
}

/// Like [`locate`], but a position after the last transaction is accepted if no transaction before it
/// can be missing. For a recent time this waits until the source has confirmed that.
pub(crate) async fn boundary(
    dumps: &LocalDumps,
    node: &NodeHandle,
    position: &Position,
) -> Result<Boundary, Refusal> {
    let deadline = Instant::now() + CONFIRM_TIMEOUT;
    loop {
        let ago_ms = match position {
            Position::Time(us) => timestamp::ms_since(*us),
            _ => None,
        };
        // The status comes first, so that it has nothing that the search did not see.
        let status = status(node).await?;
        let past_the_end = match locate(dumps, node, position).await {
            Ok(next) => return Ok(Boundary::Before(Box::new(next))),
            Err(refusal) if refusal.code == ErrorCode::NotReceived => refusal,
            Err(refusal) => return Err(refusal),
        };
        let us = match position {
            Position::Time(us) => *us,
            Position::File { name, offset }
                if *name != status.binlog.file || *offset <= Some(status.binlog.position) =>
            {
                return Ok(Boundary::End(status));
            }
            Position::Earliest => return Ok(Boundary::End(status)),
            _ => return Err(past_the_end),
        };
        match Completeness::of(&status, ago_ms) {
            Completeness::Complete => return Ok(Boundary::End(status)),
            Completeness::Pending if Instant::now() < deadline => {
                sleep(CONFIRM_POLL_INTERVAL).await
            }
            Completeness::Pending => {
                return Err(incomplete(us, "the source is not responding to queries"));
            }
            Completeness::Unknown(reason) => return Err(incomplete(us, &reason)),
        }
    }
}

/// Returns the error for a time after the last transaction, when more may have been committed.
pub(crate) fn incomplete(us: u64, reason: &str) -> Refusal {
    let text = format!(
        "The binlog ends before {} and may be incomplete: {reason}. Give an earlier position, or end at \
         `latest` (in a restore, with --through).",
        timestamp::text(us)
    );
    Refusal::new(ErrorCode::NotReceived, text)
}

async fn status(node: &NodeHandle) -> Result<Box<Status>, Refusal> {
    let status = node.status().await;
    status.ok_or_else(|| Refusal::unavailable(NODE_UNRESPONSIVE))
}

/// Runs a [`TimeSearch`], unless the result of the binary search, `indexed`, is certain.
async fn scan(
    dumps: &LocalDumps,
    node: &NodeHandle,
    us: u64,
    indexed: Option<&FoundTransaction>,
) -> Result<Option<TimeSearch>, Refusal> {
    let (oldest, own) = (
        RetainedStart::from(&*status(node).await?),
        node.files().await?,
    );
    let listing = dumps.archive().seen();
    let archived = match &listing {
        Some(seen) => archived_around(seen, us, &oldest).await?,
        None => Vec::new(),
    };
    // Files from before cluster version 3 have no summary. Only the likely one is read.
    let last = own.iter().rfind(|listed| !listed.gtids.is_empty());
    let likely = indexed
        .map(|found| &found.file)
        .or(last.map(|last| &last.file.name));
    let own_times = own.iter().map(|listed| match listed.commit_times {
        Some(times) => times,
        None if Some(&listed.file.name) == likely => CommitTimes::ANY,
        None => CommitTimes::EMPTY,
    });
    let times: Vec<_> = archived
        .iter()
        .map(|file| times_of(file))
        .chain(own_times)
        .collect();
    let Some(mut search) = TimeSearch::new(us, &times) else {
        return Ok(None);
    };
    let _turn = SCANS.acquire().await.expect("it is never closed");
    while let Some(at) = search.next_file() {
        let read = async {
            if let Some((seen, file)) = listing.as_ref().zip(archived.get(at)) {
                let mut download = Download::new(&seen.bucket, file)?;
                while let Some(block) = download.next().await? {
                    search.take(&block)?;
                }
            } else {
                let name = &own[at - archived.len()].file.name;
                let mut file = LocalFile::open(dumps, "search by time", name)?;
                while let Some(block) = file.next().await? {
                    search.take(&block)?;
                }
            }
            Ok::<(), Box<dyn std::error::Error + Send + Sync>>(())
        };
        read.await.map_err(Refusal::unavailable)?;
    }
    Ok(Some(search))
}

/// Returns the purged files, without the summaries that have neither the first later transaction nor the last
/// earlier one.
async fn archived_around(
    listing: &Listing,
    us: u64,
    oldest: &RetainedStart,
) -> Result<Vec<Arc<Manifest>>, Refusal> {
    let expanded = listing.expanded(|inventory| {
        let mut files = inventory.before(oldest).iter();
        let later = files.clone().find(|file| times_of(file).latest_us >= us);
        let earlier = files.rfind(|file| times_of(file).earliest_us < us);
        later
            .into_iter()
            .chain(earlier)
            .find(|file| file.is_summary())
    });
    let inventory = expanded.await.map_err(Refusal::unavailable)?;
    let files = inventory
        .before(oldest)
        .iter()
        .filter(|file| !file.is_summary());
    Ok(files.cloned().collect())
}

fn times_of(file: &Manifest) -> CommitTimes {
    match file.first_commit_us.zip(file.last_commit_us) {
        Some((earliest_us, latest_us)) => CommitTimes {
            earliest_us,
            latest_us,
            is_ordered: false,
        },
        None => CommitTimes::EMPTY,
    }
}
