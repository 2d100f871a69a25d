//! Chooses the source of a dump's events. The node is asked first. If it refuses, the archive sends
//! what it has, using the same effects and flow control, and the node is asked for the rest.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kingbus_api::dump::DumpRequest;
use kingbus_api::dump_errors::{DumpError, FATAL_ERROR_READING_BINLOG};
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::search::SearchKey;
use kingbus_archive_storage::Archive;
use kingbus_base::budget::{Reservation, Share};
use kingbus_base::types::{Coordinate, ReplicaId};
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::resume;
use kingbus_node::config::REPLICA_CREDIT_BYTES;
use kingbus_node::io::{ReplicaEffect, ReplicaInput};
use kingbus_platform::tasks::{Panicked, Tasks, catch_panic};
use kingbus_store::node::handle::{NODE_UNRESPONSIVE, NodeHandle};
use kingbus_store::node::inbox::{Inbox, NodeGone};
use tokio::sync::{oneshot, watch};

use super::Registry;
use super::serve_archived::serve_archived;

/// An error number and its SQLSTATE.
type SqlError = (u16, &'static str);

/// MySQL's ER_SERVER_SHUTDOWN, after which a replica reconnects.
const TRY_AGAIN: SqlError = (1053, "08S01");

/// The error that stops a replica.
const FATAL: SqlError = (FATAL_ERROR_READING_BINLOG, "HY000");

/// Starts dumps from the node and the archive. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Feeds {
    pub(crate) registry: Registry,
    pub(crate) inbox: Inbox,
    pub(crate) requests: Arc<OnceLock<Arc<NodeHandle>>>,
    pub(crate) archive: Arc<Archive>,
    pub(crate) server_id: u32,
    pub(crate) tasks: Tasks,
}

/// The client's end of a dump. The node is notified when it is dropped.
pub(crate) struct Feed {
    outlet: ArchiveSink,
    inbox: Inbox,
    _alive: oneshot::Sender<()>,
}

/// The archive's end of a dump.
#[derive(Clone)]
pub(crate) struct ArchiveSink {
    replica: ReplicaId,
    registry: Registry,
    /// Bytes from the archive that the client has not consumed yet.
    undrained: watch::Sender<u64>,
    /// The client's share of the memory budget.
    pub(crate) share: Share,
}

/// Events from the archive, which keep their dump's memory reserved until they have been sent.
struct Queued {
    events: Box<[u8]>,
    _memory: Arc<Reservation>,
}

impl AsRef<[u8]> for Queued {
    fn as_ref(&self) -> &[u8] {
        &self.events
    }
}

/// Ends a dump with an error if its task fails or is cancelled. The client would wait forever.
struct CloseOnDrop {
    registry: Registry,
    /// `None` once the client has ended the dump.
    replica: Option<ReplicaId>,
}

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        if let Some(replica) = self.replica {
            self.registry.carry_out(ReplicaEffect::Close { replica });
        }
    }
}

impl Feeds {
    /// Starts the dump of a client that is in the registry. It sends nothing after `until`.
    pub(crate) fn begin(
        &self,
        replica: ReplicaId,
        request: DumpRequest,
        until: Option<Scn>,
        share: Share,
    ) -> Feed {
        let outlet = ArchiveSink {
            replica,
            registry: self.registry.clone(),
            undrained: watch::Sender::new(0),
            share,
        };
        let (alive, dropped) = oneshot::channel();
        let (all, to) = (self.clone(), outlet.clone());
        let mut guard = CloseOnDrop {
            registry: self.registry.clone(),
            replica: Some(replica),
        };
        self.tasks.spawn(async move {
            let route = catch_panic("dump", all.route(request, until, &to));
            tokio::select! {
                biased;
                _ = dropped => guard.replica = None,
                Ok(Err(NodeGone)) | Err(Panicked(_)) = route => {}
            }
            drop(guard);
            all.inbox.replica(ReplicaInput::Closed { replica }).await
        });
        Feed {
            outlet,
            inbox: self.inbox.clone(),
            _alive: alive,
        }
    }

    /// Returns once the node is serving the dump or the dump has been rejected.
    async fn route(
        &self,
        mut request: DumpRequest,
        until: Option<Scn>,
        to: &ArchiveSink,
    ) -> Result<(), NodeGone> {
        let replica = to.replica;
        let refuse = |reason, (code, state), text| ReplicaEffect::Refuse {
            replica,
            reason,
            code,
            state,
            text,
        };
        if let Some(last) = until {
            match self.executed_through(last).await {
                Ok(gtids) => request.limit_to(gtids),
                Err((reason, error, text)) => {
                    self.registry.carry_out(refuse(reason, error, text));
                    return Ok(());
                }
            }
        }
        let Some(requests) = self
            .requests
            .get()
            .filter(|_| self.archive.settings().is_some())
        else {
            return self
                .inbox
                .replica(ReplicaInput::Dump { replica, request })
                .await;
        };
        // Repeats whenever a purge overtakes the client.
        let refusal = loop {
            let refused = self.registry.divert_refusal(replica);
            self.inbox
                .replica(ReplicaInput::Dump {
                    replica,
                    request: request.clone(),
                })
                .await?;
            let Ok(refusal) = refused.await else {
                return Ok(());
            };
            self.inbox.replica(ReplicaInput::Closed { replica }).await?;
            if let ReplicaEffect::Refuse {
                reason: DumpError::Abandoned,
                ..
            } = refusal
            {
                break refusal;
            }
            request = match serve_archived(&self.archive, requests, (request, self.server_id), to)
                .await
            {
                Ok(Some(rest)) => rest,
                Ok(None) => break refusal,
                Err((reason @ DumpError::ArchiveUnavailable, text)) => {
                    break refuse(reason, TRY_AGAIN, text);
                }
                Err((reason, text)) => break refuse(reason, FATAL, text),
            };
        };
        self.registry.carry_out(refusal);
        Ok(())
    }

    /// Returns the GTIDs up to and including a transaction.
    async fn executed_through(&self, last: Scn) -> Result<GtidSet, (DumpError, SqlError, String)> {
        let found = match self.requests.get() {
            Some(requests) => self.archive.find(requests, SearchKey::Scn(last)).await,
            None => Err(Refusal::unavailable(NODE_UNRESPONSIVE)),
        };
        let found = found.map_err(|refusal| match refusal.code {
            ErrorCode::Purged => (DumpError::Purged, FATAL, refusal.text),
            _ => (DumpError::ArchiveUnavailable, TRY_AGAIN, refusal.text),
        })?;
        resume::executed_through_found(last, found)
            .map_err(|error| (DumpError::InvalidPosition, FATAL, error.to_string()))
    }
}

impl ArchiveSink {
    /// Sends events as soon as the client has credit.
    pub(crate) async fn send(&self, events: Vec<u8>, memory: &Arc<Reservation>) {
        if events.is_empty() {
            return;
        }
        let mut undrained = self.undrained.subscribe();
        drop(
            undrained
                .wait_for(|bytes| *bytes < REPLICA_CREDIT_BYTES)
                .await,
        );
        self.undrained
            .send_modify(|bytes| *bytes += events.len() as u64);
        // Credit counts only the length, so release any spare capacity.
        let head = Bytes::from_owner(Queued {
            events: events.into_boxed_slice(),
            _memory: memory.clone(),
        });
        self.registry.carry_out(ReplicaEffect::Send {
            replica: self.replica,
            head,
            body: None,
            is_all: false,
        });
    }
}

impl Feed {
    /// Returns credit for `bytes` that the client has consumed. Bytes from the archive were sent
    /// first.
    pub(crate) async fn drained(&self, mut bytes: u64) -> Result<(), NodeGone> {
        self.outlet.undrained.send_if_modified(|undrained| {
            let archived = bytes.min(*undrained);
            (*undrained, bytes) = (*undrained - archived, bytes - archived);
            archived > 0
        });
        let replica = self.outlet.replica;
        match bytes {
            0 => Ok(()),
            bytes => {
                self.inbox
                    .replica(ReplicaInput::Drained { replica, bytes })
                    .await
            }
        }
    }

    /// Reports that a semi-synchronous replica has acknowledged everything up to `at`.
    pub(crate) async fn acknowledged(&self, at: Coordinate) -> Result<(), NodeGone> {
        let replica = self.outlet.replica;
        self.inbox
            .replica(ReplicaInput::Acknowledged { replica, at })
            .await
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.outlet.registry.dumps().remove(&self.outlet.replica);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client_writer;
    use crate::tests::serving_port;

    #[tokio::test]
    async fn dump_fails_when_its_stream_stops() {
        let (port, _inputs) = serving_port(1);
        // The second dump starts after the stop.
        for replica in [ReplicaId(1), ReplicaId(2)] {
            let (way, mut effects) = client_writer::way(None);
            port.registry.dumps().insert(replica, way);
            let request = DumpRequest::from_file("test", "binlog.000001");
            let feed = port.feeds.begin(replica, request, None, Share::default());
            tokio::task::yield_now().await;
            port.tasks().stop().await;
            drop(feed);
            let effect = effects.next().await;
            assert!(matches!(effect, Some(ReplicaEffect::Close { .. })));
        }
    }
}
