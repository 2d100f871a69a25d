//! A dump that this process reads itself: for SHOW BINLOG EVENTS, and for programs that read changes of rows.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kingbus_core::node::port::{ReplicaEffect, ReplicaInput};
use kingbus_core::replica::DumpRequest;
use kingbus_core::types::{ReplicaId, Slice, Span};

use super::{Registry, line};
use crate::disk::{Reader, Stored};
use crate::driver::Inbox;

/// Numbers of these dumps; those of connections are below.
const NUMBERS_FROM: u64 = 1 << 32;

/// Where such dumps are asked for; cheap to clone.
#[derive(Clone)]
pub struct OwnDumps {
    reader: Arc<OnceLock<Reader>>,
    registry: Registry,
    inbox: Inbox,
    last: Arc<AtomicU64>,
}

/// One of them, until it is dropped.
pub struct OwnDump {
    replica: ReplicaId,
    effects: line::Effects,
    reader: Reader,
    all: OwnDumps,
    /// Bytes of what came last. The node hears that they were taken when more is wanted.
    taken: u64,
}

/// What comes next.
pub enum Piece {
    /// Events, one behind the other.
    Events {
        /// Made by the node.
        head: Bytes,
        /// Out of the log.
        body: Option<Body>,
        /// Whether that is all there is.
        is_all: bool,
    },
    /// The end of what there was, for who wanted no more.
    End,
}

/// Stored events.
pub struct Body {
    stored: Stored,
    slice: Slice,
}

impl Body {
    /// Them.
    pub fn events(&self) -> &[u8] {
        self.stored.part(self.slice)
    }

    /// The same, to be kept.
    pub fn into_events(self) -> Bytes {
        self.stored.bytes.slice_ref(self.events())
    }
}

/// Why a dump ended too early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// The node refused it, in these words.
    Refused(String),
    /// The node is not current any more, or gone.
    Closed,
    /// What was stored cannot be read.
    Unreadable,
}

impl std::fmt::Display for Ended {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Ended::Refused(text) => text,
            Ended::Closed => "this node does not serve any more: go on at another one",
            Ended::Unreadable => "the log cannot be read here: ask another node",
        })
    }
}

impl OwnDumps {
    /// From this node, once there is a log.
    pub(super) fn new(reader: Arc<OnceLock<Reader>>, registry: Registry, inbox: Inbox) -> OwnDumps {
        OwnDumps {
            reader,
            registry,
            inbox,
            last: Arc::new(AtomicU64::new(NUMBERS_FROM)),
        }
    }

    /// The body of an entry. None: it cannot be read.
    pub async fn entry(&self, span: Span) -> Option<Bytes> {
        Some(self.reader.get()?.read(span).await.ok()?.bytes)
    }

    /// Begins one. None: there is no node.
    pub async fn begin(&self, request: DumpRequest) -> Option<OwnDump> {
        let replica = ReplicaId(self.last.fetch_add(1, Ordering::Relaxed));
        let reader = self.reader.get()?.of_client(replica.0);
        let (way, effects) = line::way(None);
        self.registry.dumps().insert(replica, way);
        let dump = OwnDump {
            replica,
            effects,
            reader,
            all: self.clone(),
            taken: 0,
        };
        let asked = ReplicaInput::Dump { replica, request };
        self.inbox.replica(asked).await.ok()?;
        Some(dump)
    }
}

impl OwnDump {
    /// What comes next; waits for it, and is not to be called again if it is dropped before.
    pub async fn next(&mut self) -> Result<Piece, Ended> {
        let (replica, bytes) = (self.replica, std::mem::take(&mut self.taken));
        if bytes > 0 {
            let drained = ReplicaInput::Drained { replica, bytes };
            let drained = self.all.inbox.replica(drained).await;
            drained.map_err(|_| Ended::Closed)?;
        }
        let effect = self.effects.next().await.ok_or(Ended::Closed)?;
        self.effects.begun();
        match effect {
            ReplicaEffect::Send {
                head, body, is_all, ..
            } => {
                self.taken = head.len() as u64;
                let body = match body {
                    None => None,
                    Some(slice) => {
                        self.taken += u64::from(slice.len());
                        let stored = self.reader.read(slice.span).await;
                        let stored = stored.map_err(|_| Ended::Unreadable)?;
                        Some(Body { stored, slice })
                    }
                };
                Ok(Piece::Events { head, body, is_all })
            }
            ReplicaEffect::Eof { .. } => Ok(Piece::End),
            ReplicaEffect::Refuse { text, .. } => Err(Ended::Refused(text)),
            ReplicaEffect::Close { .. } => Err(Ended::Closed),
        }
    }
}

impl Drop for OwnDump {
    fn drop(&mut self) {
        let replica = self.replica;
        self.all.registry.dumps().remove(&replica);
        let inbox = self.all.inbox.clone();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { inbox.replica(ReplicaInput::Closed { replica }).await });
        }
    }
}
