//! Simulates a source connection byte by byte, between the node's [`Session`] and a [`Server`].
//! Errors describe what a real source would reject.

use std::collections::VecDeque;

use bytes::{Buf, BufMut, BytesMut};
use kingbus_api::facts::SourceFacts;
use kingbus_base::types::Epoch;
use kingbus_protocol::auth::Password;
use kingbus_protocol::compression::{CompressionSettings, Method};
use kingbus_protocol::encryption::{PublicKey, SslMode};
use kingbus_source::trust::Trust;
use kingbus_source::{Input, Output, Session, Settings};

use super::link::Pumped;
use super::{Piece, Source, Stream};
use crate::models::protocol::packets::Packets;
use crate::models::protocol::server::{Answer, PASSWORD, Server, Setup, USER, error};
use crate::models::protocol::{compression, read_len};
use crate::oracles::OwedAcks;
use crate::rng::Rng;
use crate::schedule::CLUSTER;

/// The combined socket buffer size of both ends.
const IN_FLIGHT_BYTES_MAX: usize = 64 << 10;

/// Both ends of a source connection.
pub struct Wire {
    session: Session,
    server: Server,
    packets: Packets,
    encrypted: bool,
    pub(super) stream: Option<Stream>,
    /// Bytes that the source has sent and the node has not read. They are lost if the connection
    /// breaks.
    in_flight: BytesMut,
    now_ms: u64,
    sent_ms: u64,
    /// Pending outputs from the session to its node.
    pub outputs: VecDeque<Output>,
    /// The session has acknowledged all transactions before this one.
    pub acknowledged: Option<usize>,
    pub owed: OwedAcks,
    rng: Rng,
}

impl Wire {
    /// Logs in and queries the source's facts.
    pub fn connect(
        epoch: Epoch,
        source: &Source,
        mut rng: Rng,
    ) -> Result<(Wire, SourceFacts), String> {
        let [tls, native, old_plugin] = [(); 3].map(|()| rng.chance(500_000));
        let (server, greeting) = Server::new(
            Setup {
                tls,
                native,
                old_plugin,
            },
            source,
        );
        let method = compression(&mut rng);
        let mut wire = Wire {
            session: Session::new(settings(method), epoch),
            server,
            packets: Packets::default(),
            encrypted: false,
            stream: None,
            in_flight: BytesMut::new(),
            now_ms: 0,
            sent_ms: 0,
            outputs: VecDeque::new(),
            acknowledged: None,
            owed: OwedAcks::default(),
            rng,
        };
        wire.send(&[greeting]);
        while wire.deliver(source)? {}
        let due = SourceFacts {
            encrypted: tls,
            has_spare_acknowledgements: false,
            ..source.facts()
        };
        let is_as_wanted = (wire.encrypted, wire.packets.method) == (tls, method);
        match wire.outputs.pop_front() {
            Some(Output::Established(facts)) if facts == due && is_as_wanted => Ok((wire, facts)),
            other => Err(format!(
                "a login with {method:?} ends with {other:?}, but the source is {due:?}"
            )),
        }
    }

    /// Feeds an input to the session and delivers the resulting bytes to the source.
    pub fn tell(&mut self, input: Input, source: &Source) -> Result<(), String> {
        self.session.step(input);
        while let Some(output) = self.session.poll() {
            match output {
                Output::Send(bytes) => self.hear(&bytes, source)?,
                Output::Encrypt => {
                    self.encrypted = true;
                    self.session.set_trust(Trust::Trusted);
                }
                other => self.outputs.push_back(other),
            }
        }
        Ok(())
    }

    /// Advances time on both ends.
    pub fn tick(&mut self, ms: u64, source: &Source) -> Result<(), String> {
        self.now_ms += ms;
        self.tell(Input::Tick(self.now_ms), source)
    }

    /// Whether bytes from the source are still in flight.
    pub fn has_bytes_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Lets the source send up to `events_max` events, then lets the node read once.
    pub fn pump(&mut self, source: &Source, events_max: u64) -> Result<Pumped, String> {
        let mut pumped = Pumped::default();
        let (mut payloads, mut bytes) = (Vec::new(), self.in_flight.len());
        let is_silent = (1..=self.now_ms - self.sent_ms).contains(&self.server.heartbeat_ms());
        while let Some(stream) = &mut self.stream
            && bytes < IN_FLIGHT_BYTES_MAX
            && (payloads.len() as u64) < events_max
        {
            let (event, asks) = match stream.next(source) {
                None if is_silent && bytes == 0 => (stream.alive(source), false),
                None => break,
                Some(Piece::Event(event)) => (event, false),
                Some(Piece::End(event, ordinal)) => {
                    let asks = source.semi_sync.asks(ordinal, source.transactions.len());
                    if asks && source.semi_sync.is_there() {
                        self.owed
                            .requested(source.transactions[ordinal].gtid(), ordinal);
                    }
                    (event, asks)
                }
                Some(Piece::Skipped(ordinal)) => {
                    pumped.known_before = Some(ordinal + 1);
                    continue;
                }
            };
            bytes += event.len();
            payloads.push(self.server.event(&event, asks));
        }
        self.send(&payloads);
        pumped.more = self.deliver(source)?;
        pumped.full = !self.session.wants_input();
        Ok(pumped)
    }

    fn hear(&mut self, bytes: &[u8], source: &Source) -> Result<(), String> {
        if self.server.is_logged_in() {
            self.packets.seq = 0;
        }
        self.packets.receive(bytes);
        match self
            .server
            .hear(&self.packets.read()?.ok_or("half a packet")?, source)?
        {
            Answer::Say(payloads) => self.send(&payloads),
            Answer::Dump(executed) => match source.refuses(&executed) {
                Some(text) => self.send(&[error(1236, text)]),
                None => self.stream = Some(Stream::new(source, executed)),
            },
            Answer::Acknowledged(before) => {
                self.owed.acknowledged(before);
                self.acknowledged = Some(before);
            }
        }
        self.packets.method = self.server.compression();
        Ok(())
    }

    fn send(&mut self, payloads: &[Vec<u8>]) {
        if !payloads.is_empty() {
            self.in_flight
                .extend_from_slice(&self.packets.write(payloads));
            self.sent_ms = self.now_ms;
        }
    }

    /// Performs one read on the node's socket. Returns whether it received anything.
    fn deliver(&mut self, source: &Source) -> Result<bool, String> {
        if !self.has_bytes_in_flight() || !self.session.wants_input() {
            return Ok(false);
        }
        let mut len = read_len(
            &mut self.rng,
            self.in_flight.len().min(4 * IN_FLIGHT_BYTES_MAX),
        );
        match self.session.memory() {
            Some(mut memory) => {
                len = len.min(memory.remaining_mut());
                memory.put_slice(&self.in_flight[..len]);
            }
            None => self.session.buffer().put_slice(&self.in_flight[..len]),
        }
        self.in_flight.advance(len);
        self.tell(Input::Received, source).map(|()| true)
    }
}

fn settings(method: Option<Method>) -> Settings {
    let algorithm = method.map(|method| {
        if method == Method::Zlib {
            "zlib"
        } else {
            "zstd"
        }
    });
    Settings {
        user: USER.to_owned(),
        password: Password::new(PASSWORD),
        server_id: 33_070,
        uuid: CLUSTER,
        report_host: String::new(),
        port: 3307,
        heartbeat_ms: 250,
        timeout_ms: 1_500,
        semi_sync: true,
        compression: CompressionSettings::of_settings(algorithm, Some(1)).expect("MySQL has these"),
        ssl_mode: SslMode::Preferred,
        public_key: PublicKey::None,
        looks_for_standby: false,
        rsa_encrypt: |_, _| unreachable!("the simulated source never asks for RSA"),
    }
}
