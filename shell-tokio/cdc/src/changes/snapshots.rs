//! Runs a stream's reads from the query server in the background, and watches its consumer's requests.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kingbus_api::refusal::Refusal;
use kingbus_cdc::resume::HEARTBEAT_MS;
use kingbus_cdc::snapshot::{Delay, READERS_MAX, Reply};
use kingbus_cdc::{Changes, StreamOptions};
use kingbus_node::io::Event;
use kingbus_platform::tasks::Panicked;
use kingbus_store::node::handle::NodeHandle;
use kingbus_store::node::subscriptions::Subscription;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Streams;
use super::snapshot_reader::SnapshotReader;

pub(super) struct Snapshots {
    node: Arc<NodeHandle>,
    consumer: Option<(String, Subscription)>,
    /// Each is `None` while it is in `reading`.
    readers: [Option<Box<SnapshotReader>>; READERS_MAX],
    reading: JoinSet<(usize, Box<SnapshotReader>, Result<Reply, Refusal>)>,
    delayed: mpsc::Sender<(usize, Delay)>,
    delays: mpsc::Receiver<(usize, Delay)>,
    last_warning: String,
}

pub(super) enum Update {
    Read(usize, Result<Reply, Refusal>),
    Delayed(usize, Delay),
    Requests,
    Panicked,
}

impl Snapshots {
    pub(super) fn new(
        streams: &Streams,
        options: &StreamOptions,
        consumer: Option<String>,
    ) -> Snapshots {
        let node = streams.node.clone();
        let (delayed, delays) = mpsc::channel(READERS_MAX);
        let consumer = consumer.map(|name| {
            (
                name,
                node.events
                    .subscribe(|event| matches!(event, Event::CdcChanged)),
            )
        });
        Snapshots {
            node,
            consumer,
            readers: std::array::from_fn(|_| Some(Box::new(SnapshotReader::new(streams, options)))),
            delayed,
            delays,
            last_warning: String::new(),
            reading: JoinSet::new(),
        }
    }

    /// Gives the stream its consumer's requests, and returns the table patterns of all so far.
    pub(super) async fn load_requests(
        &mut self,
        changes: &mut Changes,
    ) -> Result<BTreeSet<String>, Refusal> {
        let Some((name, _)) = &self.consumer else {
            return Ok(BTreeSet::new());
        };
        let state = self
            .node
            .applied_catalog()
            .await?
            .cdc
            .consumers
            .remove(name)
            .unwrap_or_default();
        state
            .requests
            .into_iter()
            .for_each(|(id, job)| changes.request_snapshot(id, job));
        Ok(state.tables)
    }

    /// Starts the reads that the stream needs next.
    pub(super) fn read_next(&mut self, changes: &mut Changes) -> Result<(), Refusal> {
        while let Some(request) = changes.next_read()? {
            let index = request.reader;
            let mut reader = self.readers[index].take().expect("it is idle");
            let delayed = self.delayed.clone();
            self.reading.spawn(async move {
                // If the queue is full, the next retry reports it again.
                let report = |delay| drop(delayed.try_send((index, delay)));
                let reply = reader.read(request, report).await;
                (index, reader, reply)
            });
        }
        if !changes.has_snapshot() {
            for reader in self.readers.iter_mut().flatten() {
                reader.disconnect();
            }
        }
        Ok(())
    }

    /// Advances a stream that [awaits a read](Changes::awaits_read). Returns in time for a heartbeat.
    pub(super) async fn await_read(
        &mut self,
        changes: &mut Changes,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        self.read_next(changes)?;
        if let Ok(update) = timeout(Duration::from_millis(HEARTBEAT_MS), self.next()).await {
            self.apply(update, changes, out).await?;
        }
        self.read_next(changes)
    }

    pub(super) async fn apply(
        &mut self,
        update: Update,
        changes: &mut Changes,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        match update {
            Update::Read(reader, reply) => changes.complete_read(reader, reply),
            Update::Delayed(reader, delay) => {
                if changes.delay_read(reader, &delay) && delay.text != self.last_warning {
                    changes.put_snapshot_warning(out, &delay.text);
                    self.last_warning = delay.text;
                }
            }
            Update::Requests => drop(self.load_requests(changes).await?),
            Update::Panicked => return Err(Refusal::unavailable(Panicked("snapshot").to_string())),
        }
        Ok(())
    }

    /// Cancel safe.
    pub(super) async fn next(&mut self) -> Update {
        let requested = async {
            match &self.consumer {
                Some((_, changed)) => changed.wait().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = requested => Update::Requests,
            Some((reader, delay)) = self.delays.recv() => Update::Delayed(reader, delay),
            Some(read) = self.reading.join_next() => {
                let Ok((index, reader, reply)) = read else {
                    return Update::Panicked;
                };
                self.readers[index] = Some(reader);
                Update::Read(index, reply)
            }
        }
    }
}
