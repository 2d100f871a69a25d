//! Maintains the outgoing connection to one peer and sends this node's messages.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kingbus_core::base::types::NodeId;
use kingbus_core::node::envelope::{Body, Frame};
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::frame::{FRAME_BYTES_MAX, Outgoing};
use super::handshake::{self, Credentials};
use super::{CONNECT_TIMEOUT, IDLE_TIMEOUT, KEEPALIVE_INTERVAL, State};
use crate::disk::{Reader, Stored};
use crate::os::TcpStream;
use crate::secret::DerivedKeys;
use crate::tls::Stream;

/// Minimum and maximum reconnect delay.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(1);

/// Maximum number of frames per write.
const FRAMES_MAX: usize = 32;

/// No more frames are added to a write once it reaches this size.
const WRITE_BYTES: usize = 1 << 20;

/// The outgoing connection to one peer.
pub(super) struct Link {
    pub(super) peer: NodeId,
    pub(super) address: String,
    pub(super) own_address: String,
    pub(super) own: Credentials,

    pub(super) state: Arc<State>,
}

/// Describes why a connection ended. A killed node closes none of its connections cleanly.
pub(super) fn why(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => "it closed the connection".to_owned(),
        _ => error.to_string(),
    }
}

impl Link {
    /// Connects and sends, reconnecting until the frame queue is closed.
    pub(super) async fn run(self, mut frames: mpsc::Receiver<Queued>) {
        let mut pause = RETRY_MIN;
        let mut told = None;
        loop {
            match self.connect().await {
                Ok(stream) => {
                    let how = match stream {
                        Stream::Encrypted(_) => "over TLS",
                        Stream::Plain(_) | Stream::Gone => "without TLS (kingbus 0.1)",
                    };
                    info!("connected to node {} at {} {how}", self.peer, self.address);
                    (pause, told) = (RETRY_MIN, None);
                    self.state.connected.store(true, Ordering::Relaxed);
                    let ended = self.send(stream, &mut frames).await;
                    self.state.connected.store(false, Ordering::Relaxed);
                    match ended {
                        Ok(()) => return,
                        Err(error) => {
                            let why = why(&error);
                            info!("lost the connection to node {}: {why}", self.peer);
                        }
                    }
                }
                Err(text) if told.as_ref() != Some(&text) => {
                    warn!(
                        "cannot reach node {} at {}: {text}",
                        self.peer, self.address
                    );
                    told = Some(text);
                }
                Err(text) => debug!("node {} at {}: {text}", self.peer, self.address),
            }
            if !self.empty(&mut frames) {
                return;
            }
            sleep(pause).await;
            pause = (pause * 2).min(RETRY_MAX);
        }
    }

    /// Tries each secret in turn, since the peer may not have the current one yet.
    async fn connect(&self) -> Result<Stream, String> {
        let mut refused = None;
        for (secret, keys) in self.own.keys.each().enumerate() {
            let called = timeout(CONNECT_TIMEOUT, self.call(secret, keys)).await;
            match called.unwrap_or_else(|_| Err("timed out".to_owned())) {
                Ok(stream) => return Ok(stream),
                Err(text) => refused = refused.or(Some(text)),
            }
        }
        Err(refused.expect("there is a secret"))
    }

    async fn call(&self, secret: usize, keys: &DerivedKeys) -> Result<Stream, String> {
        let (own, peer) = (&self.own, self.peer);
        let encrypted = own
            .encryption
            .call(self.reach().await?, secret, peer, &self.address);
        let mut stream = match encrypted.await? {
            Some(stream) => stream,
            None => Stream::Plain(self.reach().await?),
        };
        let known = handshake::call(&mut stream, own, keys, peer).await;
        known.map_err(|error| error.to_string())?;
        Ok(stream)
    }

    async fn reach(&self) -> Result<TcpStream, String> {
        let stream = TcpStream::connect(&self.address).await;
        let stream = stream.map_err(|error| error.to_string())?;
        super::prepare(&stream).map_err(|error| error.to_string())?;
        Ok(stream)
    }

    /// Drops the frames queued for a lost connection. Returns false if the queue is closed.
    fn empty(&self, frames: &mut mpsc::Receiver<Queued>) -> bool {
        self.state.dropped.store(true, Ordering::Relaxed);
        loop {
            match frames.try_recv() {
                Ok(_) => {}
                Err(mpsc::error::TryRecvError::Empty) => return true,
                Err(mpsc::error::TryRecvError::Disconnected) => return false,
            }
        }
    }

    /// Sends frames. Returns `Ok` when the queue is closed.
    async fn send(
        &self,
        mut stream: Stream,
        frames: &mut mpsc::Receiver<Queued>,
    ) -> io::Result<()> {
        let mut out = Outgoing::default();
        let address = Bytes::copy_from_slice(self.own_address.as_bytes());
        out.frame(address, Vec::new());
        loop {
            match timeout(KEEPALIVE_INTERVAL, frames.recv()).await {
                Ok(None) => return Ok(()),
                Err(_) => out.keepalive(),
                Ok(Some(first)) => {
                    let mut bytes = first.frame.len();
                    first.add_to(&mut out).await;
                    for _ in 1..FRAMES_MAX {
                        if bytes >= WRITE_BYTES {
                            break;
                        }
                        let Ok(next) = frames.try_recv() else { break };
                        bytes += next.frame.len();
                        next.add_to(&mut out).await;
                    }
                }
            }
            while !out.is_empty() {
                let written = timeout(IDLE_TIMEOUT, out.write_some(&mut stream)).await;
                written.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
            }
            let flushed = timeout(IDLE_TIMEOUT, stream.flush()).await;
            flushed.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
        }
    }
}

/// A frame in a queue. It counts against the limit of its connection until it is dropped.
pub(super) struct Queued {
    frame: Frame,
    bytes: usize,
    state: Arc<State>,
    /// Where payloads are read from, and the flag to set if one is unreadable.
    log: Option<(Reader, Arc<AtomicBool>)>,
}

impl Queued {
    /// Returns `None` if the connection is down, or would have more than `bytes_max` queued.
    pub(super) fn new(
        bytes: usize,
        frame: Frame,
        state: &Arc<State>,
        bytes_max: usize,
    ) -> Option<Queued> {
        let fits = state.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes <= bytes_max
            && frame.len() <= FRAME_BYTES_MAX;
        let queued = Queued {
            frame,
            bytes,
            state: state.clone(),
            log: None,
        };
        (fits && state.connected.load(Ordering::Relaxed)).then_some(queued)
    }

    pub(super) fn with_log(mut self, reader: &Reader, dropped: &Arc<AtomicBool>) -> Queued {
        self.log = Some((reader.clone(), dropped.clone()));
        self
    }

    /// Loads the payloads and adds the frame to a batch, unless one of them is unreadable.
    async fn add_to(mut self, out: &mut Outgoing) {
        let mut payloads = Vec::with_capacity(1 + self.frame.bodies.len());
        for body in std::mem::take(&mut self.frame.bodies) {
            payloads.push(match body {
                Body::Bytes(bytes, crc) => Stored { bytes, crc },
                Body::Span(span) => {
                    let (reader, dropped) = self.log.as_ref().expect("a span comes with its log");
                    let Ok(stored) = reader.read(span).await else {
                        return dropped.store(true, Ordering::Relaxed);
                    };
                    stored
                }
            });
        }
        out.frame(std::mem::take(&mut self.frame.head), payloads);
    }
}

impl Drop for Queued {
    fn drop(&mut self) {
        self.state.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
