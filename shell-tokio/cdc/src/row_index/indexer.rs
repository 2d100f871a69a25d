//! Builds the row index from the binlog, on a thread of its own.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kingbus_api::dump::ReaderKind;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::search::SearchKey;
use kingbus_base::backoff::Backoff;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::StreamOptions;
use kingbus_node::io::Event;
use kingbus_platform::os;
use kingbus_platform::tasks::catch_panic;
use kingbus_undo::scan::index::{Batch, FORMAT};
use kingbus_undo::scan::{LineBuffer, Scan};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::failure::Failure;
use super::store::Store;
use super::{Coverage, RowIndex, State};
use crate::changes::{Reader, Streams};

/// Entries become visible this soon, or at this number. A lookup scans the binlog after them.
const WRITE_INTERVAL: Duration = Duration::from_millis(500);
const WRITE_ENTRIES: usize = 1 << 19;

const FLUSH_INTERVAL: Duration = Duration::from_secs(10);

const RETRY_PAUSE: Duration = Duration::from_secs(1);
const REOPEN_BACKOFF: Backoff = Backoff::new(1_000, 300_000);

struct Indexer {
    index: RowIndex,
    streams: Streams,
    directory: PathBuf,
    tables: String,
}

/// Keeps the index in step with the configured tables.
pub async fn run(index: RowIndex, streams: Streams, data: PathBuf) {
    let changed = streams
        .node
        .events
        .subscribe(|event| matches!(event, Event::CdcChanged));
    let configured = async || {
        streams
            .node
            .applied_catalog()
            .await
            .map(|catalog| catalog.cdc.indexed_tables)
    };
    let tasks = &streams.node.tasks;
    let directory = data.join("row-index");
    loop {
        let Ok(tables) = configured().await else {
            sleep(RETRY_PAUSE).await;
            continue;
        };
        let (running, stopped) = oneshot::channel::<()>();
        let thread = tables.clone().map(|tables| {
            // At its low priority, it must not hold a turn that consumers wait for.
            let streams = Streams {
                turns: Arc::new(Semaphore::new(1)),
                ..streams.clone()
            };
            let indexer = Indexer {
                index: index.clone(),
                streams,
                directory: directory.clone(),
                tables,
            };
            os::spawn("row index", tasks.track(indexer.run(stopped)))
        });
        while !configured().await.is_ok_and(|now| now != tables) {
            changed.wait().await;
        }
        drop(running);
        if let Some(thread) = thread {
            thread.ended().await;
        }
        let directory = directory.clone();
        os::blocking(|| std::fs::remove_dir_all(directory)).await;
    }
}

impl Drop for Indexer {
    /// Closes the store.
    fn drop(&mut self) {
        self.index.0.send_replace(State::default());
    }
}

impl Indexer {
    async fn run(self, stopped: oneshot::Receiver<()>) {
        os::set_background_priority();
        tokio::select! {
            _ = stopped => {}
            () = self.retry() => {}
        }
    }

    async fn retry(&self) {
        let mut delay_ms = 0;
        loop {
            let failure = match catch_panic("row index", self.build()).await {
                Ok(Err(failure)) => failure,
                Err(panicked) => Failure::Transient(panicked.to_string()),
            };
            let (Failure::Invalid(text)
            | Failure::Transient(text)
            | Failure::Binlog(Refusal { text, .. })) = &failure;
            self.index.0.send_replace(State {
                error: Some(text.clone()),
                ..State::default()
            });
            match failure {
                Failure::Invalid(text) => {
                    warn!("rebuilding the row index: {text}");
                    // Opening it again reports any problem.
                    let _ = std::fs::remove_dir_all(&self.directory);
                }
                Failure::Transient(text) => {
                    warn!("the row index is unavailable, so lookups scan the binlog: {text}")
                }
                Failure::Binlog(_) => {
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
            }
            delay_ms = REOPEN_BACKOFF.next_ms(delay_ms);
            sleep(Duration::from_millis(delay_ms)).await;
        }
    }

    async fn build(&self) -> Result<Infallible, Failure> {
        let node = &self.streams.node;
        let status = node.current_status().await?;
        status
            .not_serving_because
            .map_or(Ok(()), |text| Err(Refusal::unavailable(text)))?;
        let (store, first) = (
            Arc::new(Store::open(&self.directory)?),
            status.first_scn.number().max(1),
        );
        let fresh = Coverage {
            format: FORMAT,
            tables: self.tables.clone(),
            first,
            through: first - 1,
            anchor: None,
        };
        let mut coverage = store.coverage()?.unwrap_or(fresh);
        if (coverage.format, &coverage.tables) != (FORMAT, &self.tables)
            || !(first - 1..=status.scn.number()).contains(&coverage.through)
            || !self.is_anchored(&coverage).await?
        {
            return Err(Failure::Invalid(
                "it does not match the binlog or the tables".to_owned(),
            ));
        }
        let reader = Reader {
            client: "row index".to_owned(),
            kind: ReaderKind::Background,
            ..Reader::default()
        };
        let options = StreamOptions {
            filter: self.tables.parse().unwrap_or_default(),
            share: self.streams.budget.share("row index"),
            ..Scan::Index.options()
        };
        let mut output = self
            .streams
            .scan(reader, coverage.through + 1, options)
            .await?;
        self.index.0.send_replace(State {
            store: Some(store.clone()),
            coverage: coverage.clone(),
            ..State::default()
        });
        let (mut buffer, mut batch) = (LineBuffer::default(), Batch::default());
        let (mut written, mut flushed) = (Instant::now(), None);
        loop {
            if let Ok(next) = timeout(WRITE_INTERVAL, output.recv()).await {
                let bytes = next
                    .flatten()
                    .ok_or_else(|| Refusal::unavailable("its change stream has ended"))?;
                buffer.take(&bytes, &mut |line| batch.take(line))?;
            }
            if written.elapsed() < WRITE_INTERVAL && batch.entries() < WRITE_ENTRIES {
                continue;
            }
            if let Some(error) = &self.index.0.borrow().lookup_error {
                return Err(error.clone().into());
            }
            std::fs::metadata(self.directory.join("CURRENT"))?;
            self.write(&store, &mut batch, &mut coverage).await?;
            written = Instant::now();
            if flushed.is_none_or(|at| written >= at + FLUSH_INTERVAL) {
                let bytes = store.trim_and_flush(coverage.first)?;
                self.index.0.send_modify(|state| state.bytes = bytes);
                flushed = Some(written);
            }
        }
    }

    async fn write(
        &self,
        store: &Store,
        batch: &mut Batch,
        coverage: &mut Coverage,
    ) -> Result<(), Failure> {
        let node = &self.streams.node;
        coverage.first = coverage
            .first
            .max(node.current_status().await?.first_scn.number());
        batch.purged_before(coverage.first);
        if batch.entries() > 0 || batch.through > coverage.through {
            coverage.through = coverage.through.max(batch.through);
            coverage.anchor = node
                .find(SearchKey::Scn(Scn(coverage.through)))
                .await
                .ok()
                .map(|found| found.gtid.to_string());
            store.write(batch, coverage)?;
        }
        self.index
            .0
            .send_modify(|state| state.coverage.clone_from(coverage));
        Ok(())
    }

    /// Whether the binlog is still the one that was indexed. A recovery or an import can replace it.
    async fn is_anchored(&self, coverage: &Coverage) -> Result<bool, Refusal> {
        let Some(anchor) = &coverage.anchor else {
            return Ok(true);
        };
        match self
            .streams
            .node
            .find(SearchKey::Scn(Scn(coverage.through)))
            .await
        {
            Err(refusal) if refusal.code == ErrorCode::Purged => Ok(false),
            found => Ok(found?.gtid.to_string() == *anchor),
        }
    }
}
