//! Runs a stream's reads from the query server in the background, and watches its consumer's requests.

use std::collections::BTreeSet;
use std::sync::Arc;

use kingbus_api::refusal::Refusal;
use kingbus_cdc::snapshot::Reply;
use kingbus_cdc::{Changes, StreamOptions};
use kingbus_node::io::Event;
use kingbus_store::node::handle::NodeHandle;
use kingbus_store::node::subscriptions::Subscription;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::Streams;
use super::snapshot_reader::SnapshotReader;

pub(super) struct Snapshots {
    node: Arc<NodeHandle>,
    consumer: Option<(String, Subscription)>,
    /// `None` while it is in `reading`.
    reader: Option<Box<SnapshotReader>>,
    reading: JoinSet<(Box<SnapshotReader>, Result<Reply, Refusal>)>,
    waiting: watch::Receiver<String>,
}

pub(super) enum Update {
    Read(Result<Reply, Refusal>),
    /// A read is delayed for this reason.
    Waiting(String),
    Requests,
    Panicked,
}

impl Snapshots {
    pub(super) fn new(
        streams: &Streams,
        options: &StreamOptions,
        consumer: Option<String>,
    ) -> Snapshots {
        let (node, reader) = (streams.node.clone(), SnapshotReader::new(streams, options));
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
            waiting: reader.waiting.subscribe(),
            reader: Some(Box::new(reader)),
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

    /// Starts the read that the stream needs next, if any.
    pub(super) fn read_next(&mut self, changes: &mut Changes) -> Result<(), Refusal> {
        if let Some(request) = changes.next_read()? {
            let mut reader = self.reader.take().expect("no read is outstanding");
            self.reading.spawn(async move {
                let reply = reader.read(&request).await;
                (reader, reply)
            });
        } else if let Some(reader) = self.reader.as_mut().filter(|_| !changes.has_snapshot()) {
            reader.disconnect();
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
            Some(read) = self.reading.join_next() => {
                let Ok((reader, reply)) = read else {
                    return Update::Panicked;
                };
                self.reader = Some(reader);
                Update::Read(reply)
            }
            Ok(()) = self.waiting.changed() => Update::Waiting(self.waiting.borrow().clone()),
        }
    }
}
