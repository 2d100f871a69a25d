//! Maintains the outgoing connection to one peer and sends this node's messages.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kingbus_base::backoff::Backoff;
use kingbus_base::types::StreamId;
use kingbus_node::envelope::{Body, Frame};
use kingbus_node::links::{Advertisement, IDLE_MS_MAX};
use kingbus_platform::os::{self, TcpStream};
use kingbus_platform::secret::DerivedKeys;
use kingbus_platform::tls::Stream;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tracing::{debug, info, warn};

use super::compression::{self, Compressor};
use super::connections::{LinkStatus, RemoteNode};
use super::frame::{FRAME_BYTES_MAX, Outgoing};
use super::handshake::{self, Credentials};
use super::meters::Gauge;
use super::{CONNECT_TIMEOUT, HANDSHAKE_TIMEOUT, KEEPALIVE_INTERVAL, WRITE_TIMEOUT, tag};
use crate::disk::{Reader, Stored};
use crate::peers::error::PeerError;

const RECONNECT: Backoff = Backoff::new(50, 1_000);

/// Maximum number of frames per write.
const FRAMES_MAX: usize = 32;

/// No more frames are added to a write once it reaches this size.
const WRITE_BYTES: usize = 1 << 20;

/// Minimum interval between two samples of the kernel's statistics.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// An outgoing connection to a peer.
pub(super) struct Link {
    pub(super) remote: Arc<RemoteNode>,
    /// A stream of its shard, unless that is the first shard.
    pub(super) shard_of: Option<StreamId>,
    pub(super) state: Arc<LinkStatus>,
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
        let peer = self.remote.id;
        // The other shards would only repeat what the first one logs.
        let is_logged = self.shard_of.is_none();
        let mut delay_ms = 0;
        let mut logged = None;
        loop {
            let encryption = &self.own().encryption;
            let addresses = encryption.routes().to_dial(peer, &self.remote.address);
            match self
                .connect(&addresses)
                .await
                .map_err(|error| error.to_string())
            {
                Ok((stream, address)) => {
                    if is_logged {
                        info!("connected to node {peer} at {address} over TLS");
                    }
                    delay_ms = 0;
                    logged = None;
                    self.state.is_connected.store(true, Ordering::Relaxed);
                    self.remote.reachable.notify_waiters();
                    let ended = self.send(stream, &mut frames).await;
                    self.state.is_connected.store(false, Ordering::Relaxed);
                    match ended {
                        Ok(()) => return,
                        Err(error) => info!("lost the connection to node {peer}: {}", why(&error)),
                    }
                }
                Err(text) if is_logged && logged.as_ref() != Some(&text) => {
                    warn!("cannot reach node {peer} at {}: {text}", addresses[0]);
                    logged = Some(text);
                }
                Err(text) => debug!("node {peer} at {}: {text}", addresses[0]),
            }
            if !self.empty(&mut frames) {
                return;
            }
            delay_ms = RECONNECT.next_ms(delay_ms);
            let reachable = self.remote.reachable.notified();
            let _ = timeout(Duration::from_millis(delay_ms), reachable).await;
        }
    }

    fn own(&self) -> &Credentials {
        &self.remote.local.credentials
    }

    /// Tries each address and each secret in turn, since the peer may not have the current ones yet.
    /// The error is that of the first attempt.
    async fn connect<'a>(&self, addresses: &'a [String]) -> Result<(Stream, &'a str), PeerError> {
        let _turn = match self.shard_of {
            Some(_) => Some(self.remote.handshake.lock().await),
            None => None,
        };
        let mut refused = None;
        for address in addresses {
            for (secret, keys) in self.own().keys.each().enumerate() {
                let called = timeout(HANDSHAKE_TIMEOUT, self.call(address, secret, keys)).await;
                match called.unwrap_or_else(|_| Err(PeerError::Timeout)) {
                    Ok(stream) => return Ok((stream, address)),
                    Err(text) => refused = refused.or(Some(text)),
                }
            }
        }
        Err(refused.expect("there is an address and a secret"))
    }

    async fn call(
        &self,
        address: &str,
        secret: usize,
        keys: &DerivedKeys,
    ) -> Result<Stream, PeerError> {
        let own = self.own();
        let peer = self.remote.id;
        let stream = Link::reach(address).await?;
        let mut stream = own.encryption.call(stream, secret, peer, address).await?;
        let known = handshake::call(&mut stream, own, keys, peer).await;
        known.map_err(PeerError::Handshake)?;
        Ok(stream)
    }

    async fn reach(address: &str) -> Result<TcpStream, PeerError> {
        let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
        let stream = stream.map_err(|_| PeerError::Timeout)??;
        super::prepare(&stream)?;
        Ok(stream)
    }

    /// Drops the frames queued for a lost connection. Returns false if the queue is closed.
    fn empty(&self, frames: &mut mpsc::Receiver<Queued>) -> bool {
        self.state.losses.fetch_add(1, Ordering::Relaxed);
        loop {
            match frames.try_recv() {
                Ok(_) => {}
                Err(mpsc::error::TryRecvError::Empty) => return true,
                Err(mpsc::error::TryRecvError::Disconnected) => return false,
            }
        }
    }

    /// Sends frames. Returns `Ok` when the queue is closed.
    async fn send(&self, stream: Stream, frames: &mut mpsc::Receiver<Queued>) -> io::Result<()> {
        let mut socket = Socket {
            stream,
            gauge: self.remote.local.meters.open(self.remote.id),
            sampled: Instant::now(),
            write_timeout: WRITE_TIMEOUT,
        };
        let mut out = Outgoing::default();
        let mut compressor = Compressor::default();
        let advertisement = Advertisement {
            address: self.remote.local.configured[&self.own().node].clone(),
            has_moved: self.own().encryption.routes().has_moved(self.own().node),
        };
        out.frame(Bytes::from(advertisement.encode()), Vec::new());
        if let Some(stream) = self.shard_of {
            out.frame(tag::bare(tag::SHARD, stream, Bytes::new()).head, Vec::new());
        }
        loop {
            match timeout(KEEPALIVE_INTERVAL, frames.recv()).await {
                Ok(None) => return Ok(()),
                Err(_) => out.keepalive(),
                Ok(Some(first)) => {
                    let mut bytes = first.frame.len();
                    first.add_to(&mut out, &mut compressor).await?;
                    for _ in 1..FRAMES_MAX {
                        if bytes >= WRITE_BYTES {
                            break;
                        }
                        let Ok(next) = frames.try_recv() else { break };
                        bytes += next.frame.len();
                        next.add_to(&mut out, &mut compressor).await?;
                    }
                }
            }
            socket.write(&mut out).await?;
            // Compressing a backlog must not hold up the thread's heartbeats.
            if !frames.is_empty() && self.remote.compresses.load(Ordering::Relaxed) {
                tokio::task::yield_now().await;
            }
        }
    }
}

/// An established connection.
struct Socket {
    stream: Stream,
    gauge: Gauge,
    sampled: Instant,
    write_timeout: Duration,
}

impl Socket {
    /// Writes and flushes a batch.
    async fn write(&mut self, out: &mut Outgoing) -> io::Result<()> {
        let mut blocked = Duration::ZERO;
        while blocked < self.write_timeout {
            let is_written = out.is_empty();
            let step = async {
                if is_written {
                    self.stream.flush().await
                } else {
                    out.write_some(&mut self.stream).await
                }
            };
            match timeout(KEEPALIVE_INTERVAL, step).await {
                Ok(Err(error)) => return Err(error),
                Ok(Ok(())) if is_written => return Ok(()),
                Ok(Ok(())) => blocked = Duration::ZERO,
                Err(_) => blocked += KEEPALIVE_INTERVAL,
            }
            self.sample()?;
        }
        Err(io::ErrorKind::TimedOut.into())
    }

    /// Reports the kernel's statistics, and fails if they show that the connection is broken.
    fn sample(&mut self) -> io::Result<()> {
        if self.sampled.elapsed() < SAMPLE_INTERVAL {
            return Ok(());
        }
        self.sampled = Instant::now();
        let sample = match &self.stream {
            Stream::Plain(stream) => os::tcp_sample(stream),
            Stream::Encrypted(stream) => os::tcp_sample(stream.get_ref().0),
            Stream::Gone => None,
        };
        let Some(sample) = sample else {
            self.write_timeout = Duration::from_millis(IDLE_MS_MAX);
            return Ok(());
        };
        if !self.gauge.record(sample) {
            return Err(io::ErrorKind::TimedOut.into());
        }
        Ok(())
    }
}

/// A frame in a queue. It counts against the limit of its node until it is dropped.
pub(super) struct Queued {
    frame: Frame,
    bytes: usize,
    remote: Arc<RemoteNode>,
    /// Where payloads are read from, and the flag to set if one is unreadable.
    log: Option<(Reader, Arc<AtomicBool>)>,
}

impl Queued {
    /// Returns `None` if the node would have more than `bytes_max` queued.
    pub(super) fn new(frame: Frame, remote: &Arc<RemoteNode>, bytes_max: usize) -> Option<Queued> {
        let in_memory = frame.bodies.iter().map(|body| match body {
            Body::Bytes(bytes, _) => bytes.len(),
            Body::Span(_) => 0,
        });
        let bytes = frame.head.len() + in_memory.sum::<usize>();
        let fits = remote.queued_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes <= bytes_max
            && frame.len() <= FRAME_BYTES_MAX;
        let queued = Queued {
            frame,
            bytes,
            remote: remote.clone(),
            log: None,
        };
        fits.then_some(queued)
    }

    pub(super) fn frame_bytes(&self) -> usize {
        self.frame.len()
    }

    pub(super) fn with_log(mut self, reader: &Reader, dropped: &Arc<AtomicBool>) -> Queued {
        self.log = Some((reader.clone(), dropped.clone()));
        self
    }

    /// Loads the payloads and adds the frame to a batch, unless one of them is unreadable.
    async fn add_to(mut self, out: &mut Outgoing, compressor: &mut Compressor) -> io::Result<()> {
        let is_compressed = self.remote.compresses.load(Ordering::Relaxed)
            && !self.frame.bodies.is_empty()
            && self.frame.len() <= compression::BYTES_MAX;
        let mut payloads = Vec::with_capacity(1 + self.frame.bodies.len());
        for body in std::mem::take(&mut self.frame.bodies) {
            payloads.push(match body {
                Body::Bytes(bytes, crc) => Stored { bytes, crc },
                Body::Span(span) => {
                    let (reader, dropped) = self.log.as_ref().expect("a span comes with its log");
                    let Ok(stored) = reader.read(span).await else {
                        dropped.store(true, Ordering::Relaxed);
                        return Ok(());
                    };
                    stored
                }
            });
        }
        let head = std::mem::take(&mut self.frame.head);
        if is_compressed {
            let mut inner = Outgoing::default();
            inner.frame(head, payloads);
            out.frame(compressor.compress(&inner)?, Vec::new());
        } else {
            out.frame(head, payloads);
        }
        Ok(())
    }
}

impl Drop for Queued {
    fn drop(&mut self) {
        self.remote
            .queued_bytes
            .fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
