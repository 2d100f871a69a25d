//! Implements the state machine of one connection to a source, from greeting to close.

use std::collections::VecDeque;

use bytes::buf::Limit;
use bytes::{Buf, BytesMut};
use kingbus_api::facts::SourceFacts;
use kingbus_base::buffers::Buffers;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::Epoch;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_protocol::compression::{Method, pack, unpack};
use kingbus_protocol::packet::{Inbound, PACKET_BYTES_MAX, write_packet};

use super::assembler::Assembler;
use super::dump::{self, Dump};
use super::login::{self, Login};
use super::mariadb_dump::{self, Preparation};
use super::release::Release;
use super::setup::{self, Purpose, Setup};
use super::spare::{self, Gtids, Lockout, Query, Spare};
use super::trust::Trust;
use super::{Failure, History, Input, Output, Retry, Settings, StoredFile};

const COM_QUIT: u8 = 0x01;
/// Longest response payload; the largest contain GTID sets.
const ANSWER_BYTES_MAX: usize = 8 << 20;
/// Timeout for the greeting. The source first does a reverse DNS lookup of the client address.
pub const GREETING_MS_MAX: u64 = 30_000;
/// Timeout for the login. The `connection_control` plugin delays responses after wrong passwords.
const LOGIN_MS_MAX: u64 = 30_000;
/// Timeout for the first event, the same as a replica's. The source is silent while it searches its
/// binlog files, newest first, for the start position.
pub const FIRST_EVENT_MS_MAX: u64 = 60_000;
/// Size limit of a compressed packet, before and after decompression: the largest that MySQL can
/// send.
const PACKED_BYTES_MAX: usize = PACKET_BYTES_MAX;
/// Size of one socket read, small enough to stay in the CPU cache while it is verified.
const READ_BYTES: usize = 256 * 1024;

/// The state machine of a connection.
#[derive(Debug)]
pub struct Session {
    settings: Settings,
    epoch: Epoch,
    phase: Phase,
    purpose: Purpose,
    encrypted: bool,
    input: BytesMut,
    /// Set if compression was negotiated.
    packed: Option<CompressedStream>,
    inbound: Inbound,
    assembler: Assembler,
    outputs: VecDeque<Output>,
    failed: Option<Failure>,
    now_ms: u64,
    /// When data last arrived, or when the session last was not waiting for any.
    heard_ms: u64,
    /// Whether any data has arrived.
    answered: bool,
}

/// The compression state after the login.
#[derive(Debug)]
struct CompressedStream {
    method: Method,
    /// Received bytes that are not yet decompressed.
    input: BytesMut,
}

#[derive(Debug)]
enum Phase {
    Login(Login),
    Setup(Setup),
    Spare(Spare),
    /// Waiting for [`Input::Dump`].
    Ready {
        semi_sync: bool,
        server_uuid: Uuid,
        release: Release,
        purged: GtidSet,
    },
    /// Preparing a dump from MariaDB.
    Positioning(Preparation, dump::DumpOptions),
    Dump(Dump),
    Over,
}

impl Session {
    /// Creates a session for a connection that is established or being established.
    pub fn new(settings: Settings, epoch: Epoch) -> Session {
        Session {
            settings,
            epoch,
            phase: Phase::Login(Login::default()),
            purpose: Purpose::Dump,
            encrypted: false,
            input: BytesMut::new(),
            packed: None,
            inbound: Inbound::new(ANSWER_BYTES_MAX),
            assembler: Assembler::new(epoch, None, History::default()),
            outputs: VecDeque::new(),
            failed: None,
            now_ms: 0,
            heard_ms: 0,
            answered: false,
        }
    }

    /// Creates a session that only queries the server. It does not register, because the source would
    /// drop the replication connection from `SHOW REPLICAS` when this one ends.
    pub fn for_queries(settings: Settings) -> Session {
        Session {
            purpose: Purpose::Queries,
            ..Session::new(settings, Epoch(0))
        }
    }

    /// Creates a [`spare`] connection. After [`Output::Established`], it takes [`Input::Check`] and
    /// [`Input::TakeOver`]. Its ticks start with the takeover.
    pub fn spare(settings: Settings) -> Session {
        Session {
            purpose: Purpose::Spare,
            ..Session::new(settings, Epoch(0))
        }
    }

    /// Returns the buffer, with space for one read, to which the shell appends socket data before
    /// sending [`Input::Received`]. Fill it only while [`wants_input`](Self::wants_input) is true.
    pub fn buffer(&mut self) -> &mut BytesMut {
        let packed = self.packed.as_mut().map(|packed| &mut packed.input);
        let input = packed.unwrap_or(&mut self.input);
        input.reserve(READ_BYTES);
        input
    }

    /// Returns an alternative buffer that avoids a copy. Available only inside a long event.
    pub fn memory(&mut self) -> Option<Limit<&mut Vec<u8>>> {
        match &self.phase {
            Phase::Dump(dump) if self.input.is_empty() && self.packed.is_none() => {
                dump.memory(READ_BYTES, &mut self.assembler)
            }
            _ => None,
        }
    }

    /// Reports the result of the handshake that [`Output::Encrypt`] requested.
    pub fn set_trust(&mut self, trust: Trust) {
        if let Phase::Login(login) = &mut self.phase {
            login.trust = trust;
        }
    }

    /// Whether the login has succeeded. Nothing else has been sent when this first becomes true.
    pub fn is_logged_in(&self) -> bool {
        !matches!(self.phase, Phase::Login(_) | Phase::Over)
    }

    /// Fails the connection before it registers, unless this lock is free. Call it right after the login.
    pub fn require_free(&mut self, lease: String) {
        if let Phase::Setup(setup) = &mut self.phase {
            setup.lease = Some(lease);
        }
    }

    /// Takes buffers from a shared pool, and stops reading at this many uncommitted bytes.
    pub fn share_memory(&mut self, buffers: &Buffers, uncommitted_max: usize) {
        self.assembler.share_memory(buffers, uncommitted_max);
    }

    /// Returns the file for which the session awaits [`Input::Header`].
    pub fn missing_header(&self) -> Option<&str> {
        self.assembler.missing_header()
    }

    /// Whether the socket should be read.
    pub fn wants_input(&self) -> bool {
        match &self.phase {
            Phase::Login(_)
            | Phase::Setup(_)
            | Phase::Spare(_)
            | Phase::Ready { .. }
            | Phase::Positioning(..) => true,
            Phase::Dump(_) => self.assembler.wants_input(),
            Phase::Over => false,
        }
    }

    /// Processes an input. Call `poll` until None afterwards.
    pub fn step(&mut self, input: Input) {
        if matches!(self.phase, Phase::Over) {
            return;
        }
        let done = match input {
            Input::Received => {
                self.heard_ms = self.now_ms;
                self.answered = true;
                self.read()
            }
            Input::Tick(now_ms) => self.tick(now_ms),
            Input::Dump {
                executed,
                doubtful,
                stored,
            } => self.dump(executed, doubtful, stored),
            Input::Header(events) => self
                .assembler
                .supply_header(&events)
                .and_then(|()| self.read()),
            Input::Committed { seq } => self.committed(seq),
            Input::Remind => {
                if let Phase::Dump(dump) = &self.phase
                    && let Some(ack) = dump.sent_ack().map(<[u8]>::to_vec)
                {
                    self.send(0, &ack);
                }
                Ok(())
            }
            Input::Check => {
                self.query_spare(Query::Lease);
                Ok(())
            }
            Input::TakeOver { epoch, gtids } => {
                self.take_over(epoch, gtids);
                Ok(())
            }
            Input::Quit => {
                self.send(0, &[COM_QUIT]);
                self.phase = Phase::Over;
                Ok(())
            }
            Input::ConnectionLost(text) => Err(Failure::from(match &self.phase {
                Phase::Login(login) if !login.is_greeted() => {
                    format!("cannot connect to the source: {text}")
                }
                _ => format!(
                    "lost the connection to the source {}: {text}",
                    self.during()
                ),
            })),
        };
        if let Err(failure) = done {
            self.phase = Phase::Over;
            self.input = BytesMut::new();
            self.packed = None;
            let answered = self.answered && !failure.is_from_other_server();
            self.failed = Some(Failure {
                answered,
                ..failure
            });
        }
    }

    /// Returns the next output.
    pub fn poll(&mut self) -> Option<Output> {
        if let Some(output) = self.outputs.pop_front() {
            return Some(output);
        }
        if let Some((seq, body)) = self.assembler.poll() {
            return Some(Output::Chunk { seq, body });
        }
        self.failed.take().map(Output::Failed)
    }

    fn tick(&mut self, now_ms: u64) -> Result<(), Failure> {
        self.now_ms = now_ms;
        if matches!(self.phase, Phase::Ready { .. }) || !self.wants_input() {
            self.heard_ms = now_ms;
        }
        let silent_ms = now_ms.saturating_sub(self.heard_ms);
        let silence_ms_max = match &self.phase {
            Phase::Login(login) if !login.is_greeted() => GREETING_MS_MAX,
            Phase::Login(_) => LOGIN_MS_MAX,
            Phase::Dump(dump) if !dump.is_begun() => FIRST_EVENT_MS_MAX,
            Phase::Setup(_)
            | Phase::Spare(_)
            | Phase::Ready { .. }
            | Phase::Positioning(..)
            | Phase::Dump(_)
            | Phase::Over => self.settings.timeout_ms,
        };
        if silent_ms <= silence_ms_max {
            return Ok(());
        }
        let text = match &self.phase {
            Phase::Login(login) if login.is_greeted() => {
                let text = format!(
                    "the source did not respond for {silent_ms} ms during login. It is hung, or its \
                     connection_control plugin is delaying logins after failed attempts"
                );
                return Err(Failure {
                    retry: Retry::Seldom,
                    ..text.into()
                });
            }
            // MySQL checks the client's host before it greets, which needs the same lock as a login.
            Phase::Login(_) => {
                let text = format!("the source did not respond for {silent_ms} ms during login");
                return Err(Failure {
                    lockout: Some(Lockout::LoginHangs),
                    ..text.into()
                });
            }
            Phase::Dump(dump) if !dump.is_begun() => format!(
                "the source sent nothing for {silent_ms} ms after the binlog request. It is hung, or is \
                 searching a large number of binlog files"
            ),
            Phase::Dump(_) => format!(
                "received nothing from the source for {silent_ms} ms, although heartbeats are due every {} \
                 ms. The source is hung or the network is down",
                self.settings.heartbeat_ms
            ),
            _ => format!(
                "the source did not respond for {silent_ms} ms {}",
                self.during()
            ),
        };
        Err(text.into())
    }

    fn query_spare(&mut self, query: Query) {
        if let Phase::Spare(spare) = &mut self.phase {
            let command = spare.ask(&self.settings, query);
            self.send(0, &command);
        }
    }

    fn take_over(&mut self, epoch: Epoch, gtids: Gtids) {
        let Phase::Spare(spare) = &self.phase else {
            return;
        };
        self.epoch = epoch;
        self.purpose = Purpose::Dump;
        // Its earlier answers do not prove that the server is still alive.
        self.answered = false;
        match gtids {
            Gtids::Current => self.query_spare(Query::Facts),
            Gtids::AtLogin => self.established(spare.facts.clone()),
        }
    }

    fn established(&mut self, facts: SourceFacts) {
        self.phase = match self.purpose {
            Purpose::Spare => Phase::Spare(Spare::new(facts.clone())),
            Purpose::Dump | Purpose::Queries => Phase::Ready {
                semi_sync: facts.semi_sync,
                server_uuid: facts.server_uuid,
                release: Release::of(&facts.version),
                purged: facts.purged.clone(),
            },
        };
        self.outputs.push_back(Output::Established(facts));
    }

    fn dump(
        &mut self,
        executed: GtidSet,
        doubtful: GtidSet,
        stored: Option<StoredFile>,
    ) -> Result<(), Failure> {
        let Phase::Ready {
            semi_sync,
            server_uuid,
            release,
            ref mut purged,
        } = self.phase
        else {
            return Ok(());
        };
        let purged = std::mem::take(purged);
        self.heard_ms = self.now_ms;

        let last = stored.as_ref().and_then(|stored| stored.last);
        let asked = dump::DumpOptions {
            semi_sync,
            acks_unasked: release.reads_any_acknowledgement(),
            last: last.is_some(),
        };
        if server_uuid.as_mariadb().is_some() {
            let preparation = Preparation::new(self.settings.uuid, &executed);
            self.send(0, &preparation.command());
            self.phase = Phase::Positioning(preparation, asked);
        } else {
            self.send(0, &dump::command(self.settings.server_id, &executed));
            self.phase = Phase::Dump(Dump::new(asked));
        }
        let mut history = History::new(server_uuid, executed, doubtful, last);
        history.set_purged(&purged);
        self.assembler = Assembler::new(self.epoch, stored, history);

        self.read()
    }

    fn committed(&mut self, seq: u64) -> Result<(), Failure> {
        self.assembler.committed(seq);
        if let Phase::Dump(dump) = &mut self.phase
            && let Some(ack) =
                dump.committed(seq + u64::from(injected(Bug::AcknowledgedUncommitted)))
        {
            self.send(0, &ack);
        }
        self.read()
    }

    /// Processes as much of the buffered input as possible.
    fn read(&mut self) -> Result<(), Failure> {
        while !matches!(self.phase, Phase::Dump(_) | Phase::Over) {
            let Some(payload) = self.inbound.feed(&mut self.input) else {
                if self.unpack()? {
                    continue;
                }
                return Ok(());
            };
            let payload = payload.map_err(|error| {
                format!(
                    "malformed response from the source {}: {error}",
                    self.during()
                )
            })?;
            self.payload(payload.seq.wrapping_add(1), &payload.bytes)?;
        }
        self.read_events()?;
        while self.wants_input() && self.unpack()? {
            self.read_events()?;
        }
        Ok(())
    }

    /// Decompresses the next packet into the input buffer; false if it is incomplete.
    fn unpack(&mut self) -> Result<bool, Failure> {
        let Some(CompressedStream { method, input }) = &mut self.packed else {
            return Ok(false);
        };
        match unpack(*method, PACKED_BYTES_MAX, input, &mut self.input) {
            None => Ok(false),
            Some(Ok(())) => Ok(true),
            Some(Err(error)) => {
                let during = self.during();
                Err(format!("malformed data from the source {during}: {error}").into())
            }
        }
    }

    fn read_events(&mut self) -> Result<(), Failure> {
        let Phase::Dump(dump) = &mut self.phase else {
            return Ok(());
        };
        dump.arrived(&mut self.assembler)?;
        let mut at = 0;
        let (was_begun, waited) = (dump.is_begun(), dump.waits());
        while self.assembler.wants_input() {
            match dump.take(&self.input[at..], &mut self.assembler)? {
                0 => break,
                taken => at += taken,
            }
        }
        if dump.is_begun() && !was_begun {
            self.outputs.push_back(Output::Begun);
        }
        if let Some(waits) = dump.waits().filter(|waits| Some(*waits) != waited) {
            self.outputs.push_back(Output::Waits(waits));
        }
        self.input.advance(at);
        let wants = dump.wants(&self.input);
        if wants > self.input.capacity() {
            self.input.reserve(wants - self.input.len());
        }
        if self.assembler.settled()
            && let Some(ack) = dump.committed(u64::MAX)
        {
            self.send(0, &ack);
        }
        Ok(())
    }

    fn payload(&mut self, seq: u8, bytes: &[u8]) -> Result<(), Failure> {
        match &mut self.phase {
            Phase::Login(login) => match login.payload(&self.settings, bytes)? {
                login::Next::Wait => {}
                login::Next::Send(answer) => self.send(seq, &answer),
                login::Next::Encrypt { request, answer } => {
                    if !self.input.is_empty() {
                        return Err("unexpected data before the TLS handshake".into());
                    }
                    self.encrypted = true;
                    self.send(seq, &request);
                    self.outputs.push_back(Output::Encrypt);
                    self.send(seq.wrapping_add(1), &answer);
                }
                login::Next::Done => {
                    self.packed = login.compression().map(|method| CompressedStream {
                        method,
                        input: self.input.split(),
                    });
                    let (setup, command) = Setup::new(&self.settings, login.flavor, self.purpose);
                    self.phase = Phase::Setup(setup);
                    self.send(0, &command);
                }
            },
            Phase::Setup(setup) => match setup.payload(&self.settings, bytes)? {
                setup::Next::Wait => {}
                setup::Next::Send(command) => self.send(0, &command),
                setup::Next::Done(mut facts) => {
                    facts.encrypted = self.encrypted;
                    let release = Release::of(&facts.version);
                    self.settings.heartbeat_ms = release.heartbeat_ms(&self.settings);
                    self.settings.timeout_ms = release.timeout_ms(&self.settings);
                    self.established(facts);
                }
            },
            Phase::Spare(spare) => match spare.payload(&self.settings, bytes)? {
                spare::Next::Wait => {}
                spare::Next::Checked { is_lease_free } => {
                    self.outputs.push_back(Output::Checked { is_lease_free });
                }
                spare::Next::Refreshed(facts) => self.established(facts),
            },
            Phase::Positioning(preparation, asked) => match preparation.payload(bytes)? {
                mariadb_dump::Next::Wait => {}
                mariadb_dump::Next::Send(command) => self.send(0, &command),
                mariadb_dump::Next::Dump => {
                    self.phase = Phase::Dump(Dump::new(*asked));
                    self.send(0, &dump::mariadb_command(self.settings.server_id, ""));
                }
            },
            Phase::Ready { .. } => return Err(spare::unsolicited(bytes)),
            Phase::Dump(_) | Phase::Over => unreachable!("payloads are read before the dump only"),
        }
        Ok(())
    }

    fn send(&mut self, mut seq: u8, payload: &[u8]) {
        let mut out = Vec::new();
        write_packet(&mut out, &mut seq, payload);
        if let Some(packed) = &self.packed {
            let packets = std::mem::take(&mut out);
            pack(packed.method, &mut 0, &packets, &mut out);
        }
        self.outputs.push_back(Output::Send(out.into()));
    }

    fn during(&self) -> String {
        match &self.phase {
            Phase::Login(_) => "during login".to_owned(),
            Phase::Setup(setup) => format!("during {}", setup.what()),
            Phase::Spare(_) | Phase::Ready { .. } | Phase::Positioning(..) => {
                "before the binlog dump".to_owned()
            }
            Phase::Dump(_) => {
                let (file, position) = self.assembler.place();
                format!("at {file}:{position}")
            }
            Phase::Over => "after the session ended".to_owned(),
        }
    }
}
