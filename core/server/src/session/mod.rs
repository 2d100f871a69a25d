//! Implements the state machine of one client connection: greeting, login, commands and dump.

mod authentication;
mod commands;
mod input;
mod mariadb;
mod packets;
mod passthrough;
mod routing;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kingbus_api::dump::DumpRequest;

use kingbus_api::streams::DEFAULT;
use kingbus_base::budget::{Budget, Reservation};
use kingbus_base::types::Coordinate;
use kingbus_binlog::gtid::Uuid;
use kingbus_binlog::scn::Scn;
use kingbus_clone::Ticket;
use kingbus_protocol::compression::Method;
use kingbus_protocol::packet::Inbound;

pub use self::input::RESPONSES_BYTES_MAX;
pub use self::routing::Route;
use super::ServerKey;
use super::answer::SessionState;
use super::command::Registration;
use super::compressed::CompressedStream;
use super::frame::Framer;
use super::handshake::{self, Greeting, capability};
use super::login::{Account, Login};
use super::node_request::{NodeReply, NodeRequest};
use super::passthrough::{Upstream, UpstreamReply, UpstreamRequest};
use super::prepared::Prepared;
use super::result::{STATUS_AUTOCOMMIT, SqlError, Writer};
use super::sql::Statement;
use super::{command, errors, semi_sync};

/// The error sent instead of the greeting: `ER_SERVER_SHUTDOWN`. It is one of the few that replicas
/// of every version treat as a lost connection (`is_network_error` in `sql/rpl_replica.cc`), so
/// they retry or move to their next source. Any other error stops replication.
const NOT_SERVING: u16 = 1053;
/// Idle timeout of a client without a dump.
pub const IDLE_SECONDS_MAX: u64 = 600;
/// Longest user name in MySQL.
const USER_CHARACTERS_MAX: usize = 32;

/// The server identity that kingbus presents to replicas, the same on all nodes of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// `@@server_id`.
    pub server_id: u32,
    /// `@@server_uuid`.
    pub server_uuid: Uuid,
}

/// An input to a [`Session`].
#[derive(Clone, Debug)]
pub enum Input<'a> {
    /// Bytes from the client.
    Received {
        /// May be split anywhere.
        bytes: &'a [u8],
        /// Seconds since 1970, for `UNIX_TIMESTAMP()`.
        unix_time: u64,
    },
    /// The node rejects or aborts the dump: send this error, then close.
    Refuse {
        /// MySQL's error number.
        code: u16,
        /// MySQL's SQL state, five characters.
        state: &'static str,
        /// The message; truncated to 511 bytes.
        text: String,
    },
    /// The dump is complete: send EOF, then close.
    Eof,
    /// The TLS handshake that [`Output::Encrypt`] requested is complete.
    Encrypted {
        /// Such as `TLSv1.3`.
        version: String,
        /// The name of the cipher suite.
        cipher: String,
        /// The subject of the client's verified certificate, if any, in MySQL's format:
        /// `/O=shop/CN=replica 1`.
        subject: Option<String>,
        /// The SHA-256 of the node's certificate.
        fingerprint: [u8; 32],
    },
    /// The reply to [`Output::Route`].
    Routed(Route),
    /// The reply to [`Output::LogIn`].
    Admitted {
        /// Whether a connection slot is free; if not, the client gets error 1040.
        has_slot: bool,
        /// Seconds since 1970.
        unix_time: u64,
    },
    /// The reply to [`Output::Upstream`].
    Upstream {
        reply: UpstreamReply,
        unix_time: u64,
    },
    /// The reply to [`Output::Ask`].
    NodeReply {
        told: NodeReply,
        /// Seconds since 1970.
        unix_time: u64,
    },
}

/// An action for the shell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send to the client.
    Send(Bytes),
    /// Start TLS. These bytes of the client's handshake have already been received.
    Encrypt(Bytes),
    /// The client logs in to this stream. The next input must be [`Input::Routed`].
    Route(String),
    /// The client has authenticated. The next input must be [`Input::Admitted`].
    LogIn,
    /// Authentication failed, and the error is sent next. The text gives details for the server
    /// log.
    Denied(String),
    /// Ask the node for a dump; its events go through [`Session::frame`].
    Dump(DumpRequest),
    /// The rest of the connection is the clone protocol, for this ticket's backup or else the newest good
    /// one.
    Clone(Option<Ticket>),
    /// A request to the node. The next input must be [`Input::NodeReply`].
    Ask(NodeRequest),
    /// A request to the query server, which [`Input::Upstream`] completes.
    Upstream(UpstreamRequest),
    /// A semi-sync replica has acknowledged everything up to this position.
    Acknowledged(Coordinate),
    /// Close the connection once everything is sent. The text is the reason, for the server log.
    Close(String),
}

/// One client connection. Call [`Session::poll`] after [`Session::new`] and after each
/// [`Session::step`].
#[derive(Debug)]
pub struct Session {
    phase: Phase,
    /// Whether the client has requested TLS.
    encrypted: bool,
    /// The subject of the client's certificate.
    subject: Option<String>,
    /// The SHA-256 of the node's certificate, over TLS.
    fingerprint: Option<[u8; 32]>,
    account: Arc<Account>,
    key: Option<Arc<ServerKey>>,
    greeting: Option<Greeting>,
    /// The client's address, with its port.
    peer: String,
    user: String,
    /// The login name as the client sent it.
    login_name: String,
    stream: String,
    /// Whether the first login may choose another stream.
    is_shared: bool,
    /// The last transaction of any dump, if the login name has one.
    until: Option<Scn>,
    /// What the login name stands for, if it is not an account.
    ticket: Option<Ticket>,
    registration: Option<Registration>,
    conversation: SessionState,
    prepared: Prepared,
    upstream: Upstream,
    /// Statements since the last call of `take_questions`.
    questions: u64,
    /// Capabilities that both sides have.
    agreed: u32,
    /// Sequence number of the next packet in either direction, until the login is complete.
    seq: u8,
    framer: Framer,
    /// The compression that takes effect after the login.
    compression: Option<Method>,
    /// The compression state, after the login.
    packed: Option<CompressedStream>,
    input: BytesMut,
    /// Size limit and state of the payload being received.
    inbound: Option<Inbound>,
    /// Bytes taken from `input` since it was last replaced.
    consumed_bytes: usize,
    outputs: VecDeque<Output>,
    /// Bytes of the responses since `outputs` was last found empty.
    response_bytes: usize,
    /// Memory of the command that is running or waiting for the node, or of the dump's request.
    command_bytes: usize,
    budget: Option<Budget>,
    memory: Reservation,
    /// The time of the last input, for commands that are executed later.
    unix_time: u64,
}

#[derive(Debug)]
enum Phase {
    /// The greeting has been sent.
    Greeted,
    /// Waiting for the route to this stream, with the handshake response.
    Routing(String, Vec<u8>),
    /// Authentication needs more packets.
    Login(Login),
    /// Authenticated and waiting for a connection slot; the result is sent then.
    Admitting { fast: bool, proof: Option<String> },
    /// Ready for commands.
    Commands,
    /// Waiting for the node's reply.
    AwaitingReply(AwaitingReply),
    /// Streaming events.
    Dumping,
    /// `Output::Close` or `Output::Clone` has been emitted.
    Closed,
}

/// The command that is waiting for the node's reply.
#[derive(Debug)]
enum AwaitingReply {
    /// A statement, and whether its rows use the binary protocol.
    Statement(Box<Statement>, bool),
    /// COM_STATISTICS.
    Statistics,
    /// A command that waits for the query server instead.
    Upstream(Box<passthrough::Diverted>),
}

impl Session {
    /// Creates a session for a connection from `peer` (address and port), and queues the greeting
    /// or an error with the given text. Without `key`, a wrong challenge response fails the login
    /// with no fallback to RSA.
    pub fn new(
        identity: Identity,
        account: Arc<Account>,
        key: Option<Arc<ServerKey>>,
        peer: impl Into<String>,
        greeting: Result<Greeting, String>,
    ) -> Session {
        let (greeting, refusal) = match greeting {
            Ok(greeting) => (Some(greeting), None),
            Err(text) => (None, Some(text)),
        };
        let mut session = Session {
            phase: Phase::Greeted,
            encrypted: false,
            subject: None,
            fingerprint: None,
            account,
            key,
            conversation: SessionState::new(identity, greeting.as_ref()),
            prepared: Prepared::default(),
            upstream: Upstream::default(),
            questions: 0,
            greeting,
            peer: peer.into(),
            user: String::new(),
            login_name: String::new(),
            stream: DEFAULT.to_owned(),
            is_shared: false,
            until: None,
            ticket: None,
            registration: None,
            agreed: 0,
            seq: 0,
            framer: Framer::default(),
            compression: None,
            packed: None,
            input: BytesMut::new(),
            inbound: None,
            consumed_bytes: 0,
            outputs: VecDeque::new(),
            response_bytes: 0,
            command_bytes: 0,
            budget: None,
            memory: Reservation::default(),
            unix_time: 0,
        };
        match (&session.greeting, refusal) {
            (Some(greeting), _) => {
                let payload = handshake::greeting(greeting);
                session.write(|writer| writer.payload(&payload));
            }
            (None, refusal) => {
                let text = refusal.unwrap_or_default();
                session.write(|writer| writer.error_before_greeting(NOT_SERVING, &text));
                session.close(format!("not serving: {text}"));
            }
        }
        session
    }

    /// Returns the data from the replica's COM_REGISTER_SLAVE.
    pub fn registration(&self) -> Option<&Registration> {
        self.registration.as_ref()
    }

    /// Processes an input. During a dump, client packets are ignored except for COM_QUIT and
    /// semi-sync acknowledgements.
    pub fn step(&mut self, input: Input<'_>) {
        match input {
            Input::Received { bytes, unix_time } => {
                if !matches!(self.phase, Phase::Closed) {
                    match &mut self.packed {
                        Some(packed) => packed.received(bytes),
                        None => self.input.extend_from_slice(bytes),
                    }
                    self.read_all(unix_time);
                }
            }
            Input::Refuse { code, state, text } => {
                let error = SqlError::new(code, state, self.conversation.reword(text));
                self.end_dump(
                    |writer| writer.error(&error),
                    format!("refused: {}", error.text),
                );
            }
            Input::Eof => {
                self.end_dump(
                    |writer| writer.eof(STATUS_AUTOCOMMIT),
                    "end of binlog".to_owned(),
                );
            }
            Input::Encrypted {
                version,
                cipher,
                subject,
                fingerprint,
            } => {
                self.conversation.encryption = Some((version, cipher));
                self.subject = subject;
                self.fingerprint = Some(fingerprint);
            }
            Input::Admitted {
                has_slot,
                unix_time,
            } => {
                self.admitted(has_slot);
                self.read_all(unix_time);
            }
            Input::Routed(route) => self.routed(route),
            Input::Upstream { reply, unix_time } => self.upstream_replied(reply, unix_time),
            Input::NodeReply { told, unix_time } => self.told(&told, unix_time),
        }
    }

    /// Replaces the accounts used for later logins.
    pub fn set_account(&mut self, account: Arc<Account>) {
        self.account = account;
    }

    /// Whether the client has logged in.
    pub fn is_logged_in(&self) -> bool {
        matches!(
            self.phase,
            Phase::Commands | Phase::AwaitingReply(_) | Phase::Dumping
        )
    }

    /// Returns the user name; empty before the login.
    pub fn user(&self) -> &str {
        if self.is_logged_in() { &self.user } else { "" }
    }

    /// Returns the transaction after which the client's dump must send nothing.
    pub fn until(&self) -> Option<Scn> {
        self.until
    }

    /// Returns the number of statements since the last call.
    pub fn take_questions(&mut self) -> u64 {
        std::mem::take(&mut self.questions)
    }

    /// Handles a complete payload.
    fn payload(&mut self, seq: u8, payload: &[u8], unix_time: u64) {
        match self.phase {
            Phase::Greeted | Phase::Login(_) => {
                if seq != self.seq {
                    self.seq = seq.wrapping_add(1);
                    return self.fail(errors::out_of_order());
                }
                self.seq = seq.wrapping_add(1);
                self.login(payload);
            }
            Phase::Commands => {
                let packed = self.packed.as_ref().map(CompressedStream::seq);
                self.seq = packed.unwrap_or(seq.wrapping_add(1));
                self.command(payload, unix_time);
            }
            Phase::Dumping if command::is_quit(payload) => self.close("client quit".to_owned()),
            Phase::Routing(..) | Phase::AwaitingReply(_) | Phase::Admitting { .. } => {
                unreachable!("nothing is read before the answer has come")
            }
            Phase::Dumping if self.framer.is_semi_sync() => self.acknowledged(payload),
            Phase::Dumping | Phase::Closed => {}
        }
    }

    /// Handles an acknowledgement. Of several that arrive together, only the last is reported.
    fn acknowledged(&mut self, payload: &[u8]) {
        let Some(at) = semi_sync::acknowledged(payload) else {
            return;
        };
        match self.outputs.back_mut() {
            Some(Output::Acknowledged(last)) => *last = at,
            _ => self.outputs.push_back(Output::Acknowledged(at)),
        }
    }

    /// Ends the dump, with a final packet unless an event is partly sent.
    fn end_dump(&mut self, last: impl FnOnce(&mut Writer<'_>), reason: String) {
        if !matches!(self.phase, Phase::Dumping) {
            return;
        }
        if self.framer.between_events() {
            self.seq = self.framer.seq();
            self.write(last);
        }
        self.close(reason);
    }

    /// Sends an error that ends the connection.
    fn fail(&mut self, error: SqlError) {
        self.write(|writer| writer.error(&error));
        self.close(error.text);
    }

    /// Writes packets, after those that are waiting to be polled.
    fn write(&mut self, packets: impl FnOnce(&mut Writer<'_>)) {
        let encoded = self.encode(packets);
        self.send(encoded);
    }

    /// Returns the encoded packets and the sequence number that follows them.
    fn encode(&self, packets: impl FnOnce(&mut Writer<'_>)) -> (Vec<u8>, u8) {
        let mut out = Vec::new();
        let mut writer = Writer {
            out: &mut out,
            seq: self.seq,
            status: self.conversation.status(),
            deprecate_eof: self.agreed & capability::DEPRECATE_EOF != 0,
        };
        packets(&mut writer);
        let seq = writer.seq;
        (out, seq)
    }

    fn send(&mut self, (mut out, seq): (Vec<u8>, u8)) {
        self.seq = seq;
        if let Some(packed) = &mut self.packed {
            let packets = std::mem::take(&mut out);
            packed.pack(&packets, 0, &mut out);
            self.seq = packed.seq();
        }
        self.response_bytes += out.len();
        self.outputs.push_back(Output::Send(out.into()));
    }

    fn close(&mut self, reason: String) {
        self.phase = Phase::Closed;
        (self.input, self.inbound) = (BytesMut::new(), None);
        self.outputs.push_back(Output::Close(reason));
    }
}

/// Sanitizes a client-supplied name for messages and logs, truncating it to MySQL's user name
/// length.
fn printable(name: &[u8]) -> String {
    let name = String::from_utf8_lossy(name);
    name.chars()
        .take(USER_CHARACTERS_MAX)
        .map(|c| if c.is_control() { '?' } else { c })
        .collect()
}
