//! Serves the archive endpoints and binlog file downloads.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query};
use axum::http::{StatusCode, header};
use axum::response::Response;
use axum::{Extension, Json};
use kingbus_admin_api::binlog::{ArchiveStatus, ArchivedFile, RecoverableRange, WantedFiles};
use kingbus_api::dump_errors::DumpError;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_archive::{LogState, Recoverable, RetainedStart, SharedGtids};
use kingbus_archive_storage::Download;
use kingbus_mysql_port::local_dump::{Ended, LocalFile};
use kingbus_platform::metrics::gauge::CountGuard;
use kingbus_platform::os::timestamp;
use kingbus_platform::tasks::Tasks;
use tokio::sync::mpsc;
use tracing::warn;

use crate::server::connections::ConnectionSlot;
use crate::server::errors::Failure;
use crate::server::signature::FileContent;
use crate::server::streaming::{JsonArray, streaming_body};
use crate::{Port, error, refused};

/// Maximum number of concurrent downloads.
const SENT_MAX: usize = 16;

static SENT: AtomicUsize = AtomicUsize::new(0);

/// Maximum number of buffers in flight to one client.
const BUFFERS_MAX: usize = 2;

fn recoverable_range(range: Recoverable) -> RecoverableRange {
    RecoverableRange {
        first_file: range.first_file,
        last_file: range.last_file,
        first_commit: range.commits_us.map(|(first, _)| timestamp::text(first)),
        last_commit: range.commits_us.map(|(_, last)| timestamp::text(last)),
        before: range.before,
        gtids: range.gtids,
    }
}

fn unavailable(text: impl Display) -> Response {
    error(StatusCode::SERVICE_UNAVAILABLE, &text.to_string())
}

pub(crate) async fn archive(port: Port) -> Result<Json<ArchiveStatus>, Response> {
    let archive = port.dumps.archive();
    let Some(settings) = archive.settings() else {
        return Ok(Json(ArchiveStatus::default()));
    };
    let (status, requests) = (
        port.status().await?,
        port.node().await.map_err(unavailable)?,
    );
    let log = LogState::from(&*status);
    let waiting = archive.backlog(&requests.files().await.map_err(unavailable)?, &log);
    let mut answer = ArchiveStatus {
        has_endpoint: settings.endpoint.is_some(),
        url: Some(settings.url),
        waiting: waiting.files,
        first_waiting: waiting.first,
        waiting_since: waiting.since_us.map(timestamp::text),
        ..ArchiveStatus::default()
    };
    if let Some(seen) = archive.seen() {
        let files = seen.inventory.files();
        // Binlog purged since the listing may also have been archived since then.
        let oldest = Some(&log.start).filter(|_| seen.is_current(&status));
        answer.files = Some(seen.inventory.file_count());
        answer.full_listing_age_seconds = Some(seen.full_at.elapsed().as_secs());
        answer.bytes = seen.inventory.bytes();
        answer.first_file = files.first().map(|file| file.first_name().to_owned());
        answer.last_file = files.last().map(|file| file.name.clone());
        answer.flaws = seen.contents.problems(oldest);
        answer.recoverable = seen.contents.recoverable().cloned().map(recoverable_range);
        answer.lag_transactions = Some(log.unarchived(&seen.contents).count());
        answer.lag_seconds = port.dumps.archive().gauges().lag_s;
        answer.add_backups(&seen.contents, Some(&log));
    }
    Ok(Json(answer))
}

pub(crate) async fn archived(
    port: Port,
    Extension(stay): Extension<ConnectionSlot>,
    query: Result<Query<WantedFiles>, QueryRejection>,
) -> Result<JsonArray<ArchivedFile>, Response> {
    stay.remove_deadline();
    let Query(WantedFiles { newest, relative }) = query.map_err(Failure::from)?;
    let status = port.status().await?;
    let seen = match newest {
        None | Some(0) => port.dumps.archive().list(&status).await,
        Some(_) => port.dumps.archive().current(&status).await,
    };
    let seen = seen.map_err(unavailable)?;
    let (array, mut writer) = JsonArray::new();
    port.tasks.spawn(async move {
        let Some(seen) = seen else {
            return writer.finish().await;
        };
        let inventory = &seen.inventory;
        let gaps = inventory.gaps(Some(&RetainedStart::from(&*status)));
        let mut gaps = BTreeMap::from_iter(gaps.into_iter().map(|gap| (gap.after, gap.missing)));
        let older = newest.map_or(0, |newest| inventory.file_count().saturating_sub(newest));
        let mut previous = SharedGtids::default();
        for (entry, skipped) in inventory.after_files(older) {
            let files = match seen.bucket.files_of(entry).await {
                Ok(files) => files,
                Err(error) => {
                    warn!("the list of archived files was interrupted: {error}");
                    return Ok(());
                }
            };
            for file in &files[skipped..] {
                let added = file.before.added_since(&previous).filter(|_| relative);
                previous = file.before.clone();
                let listed = ArchivedFile {
                    name: file.name.clone(),
                    bytes: file.bytes,
                    sha256: file.sha256.clone(),
                    last_commit: file.last_commit.clone(),
                    relative: added.is_some(),
                    before: added.unwrap_or_else(|| file.before.to_set()),
                    gtids: file.gtids.clone(),
                    gap: gaps.remove(&file.name).unwrap_or_default(),
                    corrupt: seen.contents.is_corrupt(&file.name),
                };
                writer.push(listed).await?;
            }
        }
        writer.finish().await
    });
    Ok(array)
}

pub(crate) async fn archived_bytes(
    port: Port,
    Extension(stay): Extension<ConnectionSlot>,
    Path(name): Path<String>,
) -> Result<FileContent, Response> {
    stay.remove_deadline();
    let (archive, status) = (port.dumps.archive(), port.status().await?);
    let seen = match archive
        .seen()
        .filter(|seen| seen.inventory.find(&name).is_some())
    {
        None => archive.list(&status).await.map_err(unavailable)?,
        known => known,
    };
    let missing = || error(StatusCode::NOT_FOUND, &format!("{name} is not archived"));
    let seen = seen.ok_or_else(missing)?;
    let file = seen.file(&name).await.map_err(unavailable)?;
    let file = file.ok_or_else(missing)?;
    File::Archived(Download::with_digest(&seen.bucket, &file).map_err(unavailable)?)
        .answer(&port.tasks, name)
        .await
}

pub(crate) async fn bytes(
    port: Port,
    Extension(stay): Extension<ConnectionSlot>,
    Path(name): Path<String>,
) -> Result<FileContent, Response> {
    if RetainedStart::from(&*port.status().await?).starts_after(&name)
        && port.dumps.archive().settings().is_some()
    {
        return archived_bytes(port, Extension(stay), Path(name)).await;
    }
    stay.remove_deadline();
    File::Own(LocalFile::open(&port.dumps, "GET /v1/binlogs", &name).map_err(unavailable)?)
        .answer(&port.tasks, name)
        .await
}

#[allow(clippy::large_enum_variant, reason = "there are few")]
enum File {
    Own(LocalFile),
    Archived(Download),
}

impl File {
    async fn next(&mut self) -> Result<Option<Vec<u8>>, Refusal> {
        match self {
            File::Own(file) => file.next().await.map_err(|ended| match ended {
                Ended::Refused(DumpError::NoSuchFile, text) => {
                    Refusal::new(ErrorCode::NotFound, text)
                }
                Ended::Refused(..) | Ended::Closed | Ended::Unreadable => {
                    Refusal::unavailable(ended)
                }
            }),
            File::Archived(file) => file.next().await.map_err(Refusal::unavailable),
        }
    }

    /// Streams the file. An error after the first block aborts the response.
    async fn answer(mut self, tasks: &Tasks, name: String) -> Result<FileContent, Response> {
        let counted = CountGuard::new(&SENT);
        if SENT.load(Ordering::Relaxed) > SENT_MAX {
            let text = format!(
                "this node is already sending {SENT_MAX} files. Try again later, or use \
                                another node"
            );
            let refusal = Refusal::new(ErrorCode::TooManyRequests, text);
            return Err(refused(StatusCode::SERVICE_UNAVAILABLE, refusal));
        }
        let mut next = self.next().await.map_err(|refusal| match refusal.code {
            ErrorCode::NotFound => error(
                StatusCode::NOT_FOUND,
                &format!("binlog file {name} does not exist; see `kingbus binlogs`"),
            ),
            _ => unavailable(refusal),
        })?;
        let (to, buffers) = mpsc::channel(BUFFERS_MAX);
        tasks.spawn(async move {
            let _counted = counted;
            while let Some(bytes) = next {
                to.send(Some(bytes.into())).await?;
                next = match self.next().await {
                    Ok(next) => next,
                    Err(text) => {
                        warn!("the download of {name} was interrupted: {text}");
                        return Ok(());
                    }
                };
            }
            to.send(None).await
        });
        Ok(FileContent::new((
            [(header::CONTENT_TYPE, "application/octet-stream")],
            streaming_body(buffers),
        )))
    }
}
