//! Accepts connections from peers and receives their messages.

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Buf as _;
use kingbus_base::buffers::Buffers;
use kingbus_base::types::{NodeId, StreamId};
use kingbus_log::members::configured;
use kingbus_node::envelope::Envelope;
use kingbus_node::io::PeerInput;
use kingbus_node::links::Advertisement;
use kingbus_platform::lobby::{Lobby, Ticket};
use kingbus_platform::os::{self, TcpListener, TcpStream};
use kingbus_platform::tls::{HANDSHAKE, Stream};
use tokio::io::BufReader;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::unconstrained;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::advertised_addresses::AdvertisedAddresses;
use super::handshake::{self, Credentials};
use super::meters::Gauge;
use super::outgoing::why;
use super::streams::{BULK, CONTROL, REPORT, Switchboard};
use super::{HANDSHAKE_TIMEOUT, frame};
use crate::peers::error::PeerError;

/// Maximum number of authenticated connections.
const CONNECTIONS_MAX: usize = 128;

/// Maximum number of unauthenticated connections. The oldest is evicted, since a real node
/// authenticates within milliseconds.
const LOBBY_MAX: usize = 32;

/// Delay between accepts. The node's own thread does the handshakes, and unauthenticated clients
/// could otherwise flood it.
const ACCEPT_PAUSE: Duration = Duration::from_millis(5);

const BUFFER_BYTES: usize = 64 << 10;

/// State shared by all incoming connections.
struct ListenerState {
    own: Credentials,
    heard: Arc<AdvertisedAddresses>,
    switchboard: Switchboard,
    places: Arc<Semaphore>,
}

/// Accepts connections forever from nodes that have the secret. Membership is not checked, because
/// a node with an incomplete log may not know it.
pub async fn listen(
    listener: TcpListener,
    own: Credentials,
    heard: Arc<AdvertisedAddresses>,
    switchboard: Switchboard,
) {
    let all = Arc::new(ListenerState {
        own,
        heard,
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
        all.switchboard.host.tasks.spawn(async move {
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
        let encryption = &self.own.encryption;
        let mut stream = match os::first_byte(&mut stream).await? {
            HANDSHAKE => encryption.answer(stream).await?,
            _ if encryption.allows_plaintext() => Stream::Plain(stream),
            _ => {
                return Err(PeerError::Plaintext);
            }
        };
        let peer = handshake::answer(&mut stream, &self.own).await;
        Ok((stream, peer.map_err(PeerError::Handshake)?))
    }

    async fn receive(&self, stream: Stream, peer: NodeId, from: SocketAddr) -> io::Result<()> {
        let mut stream = BufReader::with_capacity(BUFFER_BYTES, stream);
        let buffers = Buffers::default();
        let gauge = self.switchboard.meters.open(peer);
        let address = frame::read(&mut stream, &buffers, &gauge).await?;
        let advertisement = Advertisement::decode(&address.bytes);
        let address = &advertisement.address;
        let checked = self.own.encryption.check(stream.get_ref(), peer, address);
        if let Err(text) = checked {
            let what = format!("{from} claims to be node {peer}, but {text}");
            if let Some(inbox) = self.switchboard.inboxes.get(&StreamId::DEFAULT) {
                // The send fails only if the node has stopped.
                let _ = inbox.peer(PeerInput::IdentityMismatch(what)).await;
            }
            return Err(wrong(text));
        }
        if !self.heard.record(peer, address) {
            let text = "it did not send its address, and may run an incompatible version";
            return Err(wrong(text));
        }
        self.own.encryption.routes().record(peer, advertisement);
        let mut inbound = Inbound {
            stream,
            buffers,
            gauge,
            peer,
            switchboard: self.switchboard.clone(),
        };
        loop {
            match inbound.deliver_next().await? {
                Some(BULK) => break,
                // It serves all streams, so the budget of one task would make heartbeats queue up under load.
                Some(CONTROL) => return Err(unconstrained(inbound.deliver_all()).await),
                Some(_) | None => {}
            }
        }
        let (ended_to, ended) = oneshot::channel();
        let deliver = async move { ended_to.send(inbound.deliver_all().await) };
        let deliver = self.switchboard.host.tasks.track(deliver);
        self.switchboard.bulk_thread().spawn(deliver);
        Err(ended.await.unwrap_or_else(io::Error::other))
    }
}

/// An authenticated connection.
struct Inbound {
    stream: BufReader<Stream>,
    buffers: Buffers,
    gauge: Gauge,
    peer: NodeId,
    switchboard: Switchboard,
}

impl Inbound {
    async fn deliver_all(&mut self) -> io::Error {
        loop {
            if let Err(error) = self.deliver_next().await {
                return error;
            }
        }
    }

    /// Reads a frame, passes it to its stream if that is running, and returns its first byte.
    async fn deliver_next(&mut self) -> io::Result<Option<u8>> {
        let frame::Incoming { mut bytes, crcs } =
            frame::read(&mut self.stream, &self.buffers, &self.gauge).await?;
        let Some(&tag) = bytes.first() else {
            return Ok(None);
        };
        let mut id = StreamId::DEFAULT;
        if let CONTROL | BULK | REPORT = tag {
            bytes.advance(1);
            id = StreamId(bytes.try_get_u64_le()?);
        }
        if tag == REPORT {
            self.switchboard
                .host
                .reports
                .lock()
                .insert(self.peer, bytes);
        } else if let Some(inbox) = self.switchboard.inboxes.get(&id) {
            let envelope =
                Envelope::from_frame(bytes, &crcs).map_err(|error| wrong(error.to_string()))?;
            // In other streams, a node has member IDs of its own.
            let is_own =
                id != StreamId::DEFAULT && configured(envelope.from) == configured(self.peer);
            let sender = if is_own { envelope.from } else { self.peer };
            // The send fails only if the stream has stopped.
            let _ = inbox
                .peer(PeerInput::over_connection_of(sender, envelope))
                .await;
        }
        Ok(Some(tag))
    }
}

fn wrong(text: impl Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text.to_string())
}
