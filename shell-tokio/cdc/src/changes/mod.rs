//! Starts change streams, for HTTP consumers, sinks and scans.

mod outlet;
mod snapshot_reader;
mod snapshots;
mod stream;

use std::sync::Arc;

use bytes::Bytes;
use kingbus_api::dump::{DumpRequest, OnAbandoned, ReaderKind};
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::schema::NameOrigin;
use kingbus_api::search::SearchKey;
use kingbus_api::stream_position::{Job, StreamPosition};
use kingbus_base::budget::Budget;
use kingbus_base::types::Index;
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::snapshot::{self, Target};
use kingbus_cdc::{Changes, StreamOptions, resume};
use kingbus_log::state::cdc::Checkpoint;
use kingbus_mysql_port::local_dump::LocalDumps;
use kingbus_platform::os;
use kingbus_platform::secret::Keys;
use kingbus_store::node::handle::{NODE_UNRESPONSIVE, NodeHandle};
use kingbus_undo::scan::LineBuffer;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;

pub(crate) use self::outlet::EventStream;
use self::outlet::{CONTROLS_MAX, Control, Outlet};
use self::snapshot_reader::SnapshotReader;
use self::snapshots::Snapshots;
use self::stream::Stream;
use crate::schema::subscriber::SchemaSubscriber;
use crate::schema::tracker::SchemaTracker;

/// Maximum number of line buffers in flight to one reader.
const BUFFERS_MAX: usize = 2;

/// A stream's lines, split anywhere. `None` marks a complete stream: if the channel closes without it,
/// the stream has failed, panicked or been cancelled. Dropping it ends the stream.
pub type Output = mpsc::Receiver<Option<Bytes>>;

/// What the streams of a running node share.
#[derive(Clone)]
pub struct Streams {
    pub node: Arc<NodeHandle>,
    pub dumps: LocalDumps,
    pub tracker: Arc<SchemaTracker>,
    pub keys: Keys,
    pub budget: Budget,
    pub turns: Arc<Semaphore>,
}

/// The client of a stream.
#[derive(Default)]
pub struct Reader {
    /// Its name in the status.
    pub client: String,
    /// The consumer whose snapshot requests the stream executes.
    pub consumer: Option<String>,
    /// Whether it stops at the end of the binlog.
    pub ends: bool,
    pub kind: ReaderKind,
    /// Disconnects it, if it stalls while others need its memory.
    pub disconnect: Option<Box<dyn Fn() + Send + Sync>>,
}

impl Streams {
    /// Starts a stream after these transactions.
    pub async fn open(
        &self,
        reader: Reader,
        executed: GtidSet,
        options: StreamOptions,
    ) -> Result<Output, Refusal> {
        let (to, output) = mpsc::channel(BUFFERS_MAX);
        self.start(reader, executed, options, Outlet::Lines(to), None)
            .await?;
        Ok(output)
    }

    /// Starts a sink's stream after these transactions.
    pub(crate) async fn open_events(
        &self,
        reader: Reader,
        executed: GtidSet,
        options: StreamOptions,
    ) -> Result<EventStream, Refusal> {
        let (to, events) = mpsc::channel(1);
        let (controls, received) = mpsc::channel(CONTROLS_MAX);
        self.start(
            reader,
            executed,
            options,
            Outlet::Events(to),
            Some(received),
        )
        .await?;
        Ok(EventStream { events, controls })
    }

    async fn start(
        &self,
        reader: Reader,
        executed: GtidSet,
        mut options: StreamOptions,
        to: Outlet,
        controls: Option<mpsc::Receiver<Control>>,
    ) -> Result<(), Refusal> {
        let node = &self.node;
        options.source = self
            .tracker
            .source_traits(node)
            .await
            .map_err(Refusal::unavailable)?;
        options.checks_column_order = true;
        let schema =
            SchemaSubscriber::new(self.tracker.clone(), node.clone(), options.scan.is_some());
        let history = self
            .tracker
            .for_consumer(node, |file| !executed.contains_set(&file.gtids));
        options.history = history.await.map_err(Refusal::unavailable)?;
        // The history of an earlier position does not have the later tables and columns.
        if options.hides_data()
            && let Some(current) = self
                .tracker
                .current(node)
                .await
                .map_err(Refusal::unavailable)?
        {
            options.check_spelling(&current)?;
            options.renames = current.renames().clone();
        }
        if let Some(snapshot) = &mut options.snapshot {
            snapshot.executed.clone_from(&executed);
        }
        let status = node.current_status().await?;
        options.abandoned = status.abandoned().gtids;
        let share = options.share.clone();
        let mut snapshots = Snapshots::new(self, &options, reader.consumer.clone());
        let mut changes = Changes::new(options);
        snapshots
            .load_requests(&mut changes)
            .await?
            .iter()
            .for_each(|patterns| changes.widen(patterns));
        let request = DumpRequest {
            reader: reader.kind,
            on_abandoned: OnAbandoned::Decode(status.abandonments.len()),
            ..resume::request(&reader.client, executed, reader.ends)
        };
        let dump = self
            .dumps
            .begin_for(request, share.clone())
            .ok_or_else(|| Refusal::unavailable(NODE_UNRESPONSIVE))?;
        let stream = Stream {
            streams: self.clone(),
            reader,
            changes,
            snapshots,
            share,
            to,
            controls,
            schema,
            out: Vec::new(),
            flushed: Instant::now(),
            yielded: Instant::now(),
        };
        node.tasks.spawn(stream.run(dump));
        Ok(())
    }

    /// Starts a scan at the transaction with this number.
    pub async fn scan(
        &self,
        reader: Reader,
        first: u64,
        options: StreamOptions,
    ) -> Result<Output, Refusal> {
        let status = self.node.current_status().await?;
        let before = Scn::new(status.scn.generation(), first.saturating_sub(1));
        self.open(reader, self.executed_past_gaps(before).await?, options)
            .await
    }

    /// Like [`executed_through`](Self::executed_through), with the GTIDs that the store has skipped since.
    pub(crate) async fn executed_past_gaps(&self, scn: Scn) -> Result<GtidSet, Refusal> {
        let mut executed = self.executed_through(scn).await?;
        let status = self.node.current_status().await?;
        if scn.number() + 1 >= status.first_scn.number() {
            executed.union(&status.purged);
        }
        Ok(executed)
    }

    /// Returns the GTIDs up to a transaction, if the node or the archive has all later ones.
    pub async fn executed_through(&self, scn: Scn) -> Result<GtidSet, Refusal> {
        let (archive, mut status) = (self.dumps.archive(), self.node.current_status().await?);
        if scn.number() + 1 < status.first_scn.number() {
            archive
                .current(&status)
                .await
                .map_err(Refusal::unavailable)?;
            archive.extend_start(&mut status);
        }
        Ok(archive.executed_through(&self.node, &status, scn).await??)
    }

    /// Fails with the reason if a stream with these options cannot execute the job.
    pub async fn check_snapshot(
        &self,
        job: &Job,
        mut options: StreamOptions,
    ) -> Result<(), Refusal> {
        options.source = self
            .tracker
            .source_traits(&self.node)
            .await
            .map_err(Refusal::unavailable)?;
        options.filter.widen(job.tables.parse().unwrap_or_default());
        let target = Target::of(job, &options).map_err(|text| snapshot::failure(&text))?;
        SnapshotReader::new(self, &options)
            .check(&Arc::new(target))
            .await?;
        match self.node.current_status().await?.schema {
            Some(schema) if schema.names == NameOrigin::None => Err(snapshot::failure(
                "the changes after it would have no column names. Grant REFERENCES ON *.* to the \
                 replication account, and run `kingbus schema snapshot`",
            )),
            _ => Ok(()),
        }
    }

    /// Prepares a position to be stored.
    pub async fn checkpoint(&self, position: StreamPosition) -> Result<Checkpoint, Refusal> {
        let status = self.node.current_status().await?;
        let (scn, first, last) = (position.scn, status.first_scn, status.scn);
        let entry = match scn.number() {
            number if number > last.number() || scn.generation() > last.generation() => {
                let text = format!("SCN {scn} has not been received yet; the newest is {last}");
                return Err(Refusal::new(ErrorCode::NotReceived, text));
            }
            number if number == last.number() => Index(status.applied),
            number if number < first.number() => Index(status.first),
            _ => self.node.find(SearchKey::Scn(scn)).await?.entry,
        };
        Ok(Checkpoint {
            position,
            entry,
            unix_s: os::unix_time(),
        })
    }
}

/// Passes on each line of a stream until it ends. Fails if the stream is incomplete.
pub async fn read_lines(
    mut output: Output,
    mut line: impl FnMut(&[u8]) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    let mut buffer = LineBuffer::default();
    loop {
        match output.recv().await {
            Some(Some(bytes)) => buffer.take(&bytes, &mut line)?,
            Some(None) => return Ok(()),
            None => return Err(Refusal::unavailable("the change stream ended prematurely")),
        }
    }
}

#[cfg(test)]
#[tokio::test]
async fn stream_without_an_end_marker_is_an_error() {
    for is_complete in [true, false] {
        let (sender, output) = mpsc::channel(1);
        if is_complete {
            sender.send(None).await.expect("it is open");
        }
        drop(sender);
        assert_eq!(read_lines(output, |_| Ok(())).await.is_ok(), is_complete);
    }
}
