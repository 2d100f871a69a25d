//! Accepts connections from peers and receives their messages.

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kingbus_base::types::{NodeId, StreamId};
use kingbus_log::members::configured;
use kingbus_node::envelope::Envelope;
use kingbus_node::io::PeerInput;
use kingbus_node::links::{Advertisement, SHORT_FRAME_BYTES_MAX};
use kingbus_platform::lobby::{Lobby, Ticket};
use kingbus_platform::os::{self, Executor, TcpListener, TcpStream};
use kingbus_platform::tls::{HANDSHAKE, Stream};
use tokio::io::BufReader;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::{unconstrained, yield_now};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::compression::Decompressor;
use super::meters::Gauge;
use super::outgoing::why;
use super::{HANDSHAKE_TIMEOUT, Switchboard, frame, handshake, tag};
use crate::peers::error::PeerError;

/// Maximum number of authenticated connections. Each shard of each node has up to three.
const CONNECTIONS_MAX: usize = 4096;

/// Maximum number of unauthenticated connections. The oldest is evicted, since a real node
/// authenticates within milliseconds.
const LOBBY_MAX: usize = 32;

/// Delay between accepts. The first node thread does the handshakes, and unauthenticated clients
/// could otherwise flood it.
const ACCEPT_PAUSE: Duration = Duration::from_millis(5);

/// Longer reads bypass the buffer, so a small one saves a copy of most of a long frame.
const BUFFER_BYTES: usize = 8 << 10;

/// State shared by all incoming connections.
struct ListenerState {
    switchboard: Switchboard,
    places: Arc<Semaphore>,
}

/// Accepts connections forever from nodes that have the secret. Membership is not checked, because
/// a node with an incomplete log may not know it.
pub async fn listen(listener: TcpListener, switchboard: Switchboard) {
    let all = Arc::new(ListenerState {
        switchboard,
        places: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
    });
    let lobby = Lobby::default();
    loop {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!("cannot accept a peer connection: {error}");
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let ticket = lobby.enter_evicting(address.ip(), LOBBY_MAX);
        let listening = all.clone();
        all.switchboard.local.host.tasks.spawn(async move {
            if let Err(text) = listening.serve(stream, address, ticket).await {
                info!("peer connection from {address} closed: {text}");
            }
        });
        sleep(ACCEPT_PAUSE).await;
    }
}

impl ListenerState {
    async fn serve(
        &self,
        stream: TcpStream,
        address: SocketAddr,
        ticket: Ticket,
    ) -> Result<(), PeerError> {
        let known = tokio::select! {
            biased;
            () = ticket.evicted() => return Ok(()),
            known = timeout(HANDSHAKE_TIMEOUT, self.authenticate(stream)) => known,
        };
        let (stream, peer) = known.map_err(|_| PeerError::HandshakeTimeout)??;
        let place = self.places.try_acquire();
        let _place = place.map_err(|_| PeerError::TooMany)?;
        drop(ticket);
        let received = self.receive(stream, peer, address).await;
        received.map_err(|error| PeerError::Lost {
            peer,
            reason: why(&error),
        })
    }

    /// Authenticates the caller.
    async fn authenticate(&self, mut stream: TcpStream) -> Result<(Stream, NodeId), PeerError> {
        super::prepare(&stream)?;
        let own = &self.switchboard.local.credentials;
        if os::first_byte(&mut stream).await? != HANDSHAKE {
            return Err(PeerError::Plaintext);
        }
        let mut stream = own.encryption.answer(stream).await?;
        let peer = handshake::answer(&mut stream, own).await;
        Ok((stream, peer.map_err(PeerError::Handshake)?))
    }

    async fn receive(&self, stream: Stream, peer: NodeId, from: SocketAddr) -> io::Result<()> {
        let mut stream = BufReader::with_capacity(BUFFER_BYTES, stream);
        let local = &self.switchboard.local;
        let encryption = &local.credentials.encryption;
        let gauge = local.meters.open(peer);
        let address = frame::read(&mut stream, &local.host.buffers, &gauge).await?;
        let advertisement = Advertisement::decode(&address.bytes);
        let address = &advertisement.address;
        let checked = encryption.check(stream.get_ref(), peer, address);
        if let Err(text) = checked {
            let what = format!("{from} claims to be node {peer}, but {text}");
            if let Some(inbox) = self.switchboard.inboxes.get(&StreamId::DEFAULT) {
                // The send fails only if the node has stopped.
                let _ = inbox.peer(PeerInput::IdentityMismatch(what)).await;
            }
            return Err(wrong(text));
        }
        if !local.advertised.record(peer, address) {
            let text = "it did not send its address, and may run an incompatible version";
            return Err(wrong(text));
        }
        encryption.routes().record(peer, advertisement);
        let mut inbound = Inbound {
            stream,
            gauge,
            peer,
            switchboard: self.switchboard.clone(),
            shard_of: StreamId::DEFAULT,
            is_bulk: false,
            decompressor: Decompressor::default(),
        };
        inbound.deliver_until_moved().await?;
        loop {
            let thread = inbound.thread().clone();
            let (ended_to, ended) = oneshot::channel();
            let deliver = async move {
                inbound.stream.get_mut().move_to_this_thread()?;
                inbound.deliver_until_moved().await.map(|()| inbound)
            };
            thread.spawn(
                local
                    .host
                    .tasks
                    .track(async { ended_to.send(deliver.await) }),
            );
            inbound = ended.await.map_err(io::Error::other)??;
        }
    }
}

/// An authenticated connection.
struct Inbound {
    stream: BufReader<Stream>,
    gauge: Gauge,
    peer: NodeId,
    switchboard: Switchboard,
    shard_of: StreamId,
    is_bulk: bool,
    decompressor: Decompressor,
}

impl Inbound {
    fn thread(&self) -> &Executor {
        let local = &self.switchboard.local;
        if self.is_bulk {
            local.bulk_threads.thread(self.shard_of)
        } else {
            local.node_threads.thread(self.shard_of)
        }
    }

    /// Delivers frames until one shows that the connection belongs on another thread.
    async fn deliver_until_moved(&mut self) -> io::Result<()> {
        let before = (self.shard_of, self.is_bulk);
        while before == (self.shard_of, self.is_bulk) {
            // It serves many streams, so the budget of one task would make heartbeats queue up under load.
            let bytes = unconstrained(self.deliver_next()).await?;
            if bytes > SHORT_FRAME_BYTES_MAX {
                yield_now().await;
            }
        }
        Ok(())
    }

    /// Reads a frame, passes it on, and returns its length.
    async fn deliver_next(&mut self) -> io::Result<usize> {
        let host = &self.switchboard.local.host;
        let mut frame = frame::read(&mut self.stream, &host.buffers, &self.gauge).await?;
        if frame.bytes.first() == Some(&tag::COMPRESSED) {
            let inner = self.decompressor.decompress(&frame.bytes)?;
            frame = frame::read(&mut &inner[..], &host.buffers, &self.gauge).await?;
        }
        let len = frame.bytes.len();
        if len == 0 {
            return Ok(0);
        }
        let (tag, stream) = tag::take(&mut frame.bytes)?;
        self.is_bulk |= tag == tag::BULK;
        match tag {
            tag::SHARD => self.shard_of = stream,
            tag::REPORT => drop(host.reports.lock().insert(self.peer, frame.bytes)),
            _ => self.deliver(stream, frame).await?,
        }
        Ok(len)
    }

    /// Passes an envelope to its stream, if that is running.
    async fn deliver(&mut self, stream: StreamId, frame: frame::Incoming) -> io::Result<()> {
        let Some(inbox) = self.switchboard.inboxes.get(&stream) else {
            return Ok(());
        };
        let envelope = Envelope::from_frame(frame.bytes, &frame.crcs).map_err(wrong)?;
        // In other streams, a node has member IDs of its own.
        let is_own =
            stream != StreamId::DEFAULT && configured(envelope.from) == configured(self.peer);
        let sender = if is_own { envelope.from } else { self.peer };
        // The send fails only if the stream has stopped.
        let _ = inbox
            .peer(PeerInput::over_connection_of(sender, envelope))
            .await;
        Ok(())
    }
}

fn wrong(text: impl Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text.to_string())
}
