//! A dump that this process reads itself: for SHOW BINLOG EVENTS, changes of rows, and whole files.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kingbus_core::api::dump::DumpRequest;
use kingbus_core::base::types::{ReplicaId, Slice, Span};
use kingbus_core::binlog::event::FileCut;
use kingbus_core::node::port::ReplicaEffect;

use super::feed::{Feed, Feeds};
use super::line;
use crate::archive::Archive;
use crate::disk::{Reader, Stored};
use crate::node::handle::SILENT;

/// A file is given out in pieces of this length or more.
const FILE_PIECE_BYTES: usize = 256 << 10;

/// Numbers of these dumps; those of connections are below.
const NUMBERS_FROM: u64 = 1 << 32;

/// Where such dumps are asked for; cheap to clone.
#[derive(Clone)]
pub struct OwnDumps {
    reader: Arc<OnceLock<Reader>>,
    feeds: Feeds,
    last: Arc<AtomicU64>,
}

/// One of them, until it is dropped.
pub struct OwnDump {
    feed: Feed,
    effects: line::Effects,
    reader: Reader,
    /// Bytes of what came last. The node hears that they were taken when more is wanted.
    taken: u64,
}

/// What comes next.
pub enum Piece {
    /// Events, one behind the other.
    Events {
        /// Made by the node, or out of the archive.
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
    pub(super) fn new(reader: Arc<OnceLock<Reader>>, feeds: Feeds) -> OwnDumps {
        OwnDumps {
            reader,
            feeds,
            last: Arc::new(AtomicU64::new(NUMBERS_FROM)),
        }
    }

    /// Where dumps get what the nodes have no more.
    pub fn archive(&self) -> &Arc<Archive> {
        &self.feeds.archive
    }

    /// The body of an entry. None: it cannot be read.
    pub async fn entry(&self, span: Span) -> Option<Bytes> {
        Some(self.reader.get()?.read(span).await.ok()?.bytes)
    }

    /// Begins one. None: there is no node.
    pub fn begin(&self, request: DumpRequest) -> Option<OwnDump> {
        let replica = ReplicaId(self.last.fetch_add(1, Ordering::Relaxed));
        let reader = self.reader.get()?.of_client(replica.0);
        let (way, effects) = line::way(None);
        self.feeds.registry.dumps().insert(replica, way);
        Some(OwnDump {
            feed: self.feeds.begin(replica, request),
            effects,
            reader,
            taken: 0,
        })
    }
}

impl OwnDump {
    /// What comes next; waits for it, and is not to be called again if it is dropped before.
    pub async fn next(&mut self) -> Result<Piece, Ended> {
        let drained = self.feed.drained(std::mem::take(&mut self.taken)).await;
        drained.map_err(|_| Ended::Closed)?;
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

/// The bytes of one binlog file, as far as the store has it.
pub struct OwnFile {
    /// None: the file has ended.
    dump: Option<OwnDump>,
    cut: FileCut,
}

impl OwnFile {
    /// The status lists it as a reader called `client`.
    pub fn open(dumps: &OwnDumps, client: &str, name: &str) -> Result<OwnFile, String> {
        let dump = dumps
            .begin(DumpRequest::from_file(client, name))
            .ok_or(SILENT)?;
        Ok(OwnFile {
            dump: Some(dump),
            cut: FileCut::new(name),
        })
    }

    /// The next bytes. None: the file has ended.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, String> {
        let mut out = Vec::new();
        while let Some(dump) = self.dump.as_mut().filter(|_| out.len() < FILE_PIECE_BYTES) {
            let has_ended = match dump.next().await.map_err(|ended| ended.to_string())? {
                Piece::Events { head, body, .. } => {
                    self.cut.take(&head, &mut out)
                        || body.is_some_and(|body| self.cut.take(body.events(), &mut out))
                }
                Piece::End => true,
            };
            self.dump.take_if(|_| has_ended);
        }
        Ok(Some(out).filter(|out| !out.is_empty()))
    }
}
