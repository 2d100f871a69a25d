//! One client connection: greeting, login, commands, dump.

mod commands;
mod packets;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kingbus_api::dump::DumpRequest;
use kingbus_base::types::Coordinate;
use kingbus_binlog::gtid::Uuid;
use kingbus_protocol::accounts::Requires;
use kingbus_protocol::auth;
use kingbus_protocol::compression::Method;
use kingbus_protocol::packet::{self, Inbound, PacketError};

use super::answer::Conversation;
use super::command::Registration;
use super::frame::Framer;
use super::handshake::{self, Greeting, Response, Tls, capability};
use super::login::{Account, Login, ServerKey, Step};
use super::packed::Packed;
use super::prepared::Prepared;
use super::question::{Question, Told};
use super::result::{STATUS_AUTOCOMMIT, SqlError, Writer};
use super::sql::Statement;
use super::{command, refusal, semi_sync};

/// Number of the error in place of the greeting: `ER_SERVER_SHUTDOWN`. It is among the few that a replica of
/// every version takes for a lost connection (`is_network_error` of `sql/rpl_replica.cc`): it tries again, or
/// the next of its sources. Any other stops it for good.
const NOT_SERVING: u16 = 1053;
/// A client without a dump says something in this time.
pub const IDLE_SECONDS_MAX: u64 = 600;
/// Longest name of a user in MySQL.
const USER_CHARACTERS_MAX: usize = 32;

/// Who kingbus is to its replicas, the same on all nodes of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// `@@server_id`.
    pub server_id: u32,
    /// `@@server_uuid`.
    pub server_uuid: Uuid,
}

/// What comes in.
#[derive(Clone, Debug)]
pub enum Input<'a> {
    /// Bytes from the client.
    Received {
        /// The bytes, cut anywhere.
        bytes: &'a [u8],
        /// Seconds since 1970, for `UNIX_TIMESTAMP()`.
        unix_time: u64,
    },
    /// The node refuses or ends the dump: send this error, then close.
    Refuse {
        /// MySQL's error number.
        code: u16,
        /// MySQL's SQL state, five characters.
        state: &'static str,
        /// The text; what is over 511 bytes is cut off.
        text: String,
    },
    /// The dump is at its end: send EOF, then close.
    Eof,
    /// The connection is encrypted now, after [`Output::Encrypt`].
    Encrypted {
        /// Such as `TLSv1.3`.
        version: String,
        /// The name of the cipher suite.
        cipher: String,
        /// Whom the client's certificate is for, if it showed one, which was verified. As MySQL writes it:
        /// `/O=shop/CN=replica 1`.
        subject: Option<String>,
    },
    /// The answer to [`Output::LogIn`].
    Admitted {
        /// Whether there is a place for the client; if not, it gets error 1040.
        has_place: bool,
        /// Seconds since 1970.
        unix_time: u64,
    },
    /// The answer to [`Output::Ask`].
    Told {
        /// It.
        told: Told,
        /// Seconds since 1970.
        unix_time: u64,
    },
}

/// What is to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send to the client.
    Send(Bytes),
    /// Encrypt the connection. These bytes of the client have come already.
    Encrypt(Bytes),
    /// The client has shown who it is. Answer with [`Input::Admitted`], and give nothing else before.
    LogIn,
    /// The client has not shown who it says it is, and is told so next. The text says more, for the log.
    Denied(String),
    /// Ask the node for a dump; its events go through [`Session::frame`].
    Dump(DumpRequest),
    /// Answer with [`Input::Told`], and give nothing else before.
    Ask(Question),
    /// The client, a semi-synchronous replica, has everything up to this place.
    Acknowledged(Coordinate),
    /// Close the connection once everything is sent. The text says why, for the log.
    Close(String),
}

/// One client connection. [`Session::poll`] has something new after [`Session::new`] and after
/// [`Session::step`].
#[derive(Debug)]
pub struct Session {
    phase: Phase,
    /// Whether the client has asked for encryption.
    encrypted: bool,
    /// Whom its certificate is for.
    subject: Option<String>,
    account: Arc<Account>,
    key: Option<Arc<ServerKey>>,
    greeting: Option<Greeting>,
    /// The client's address, with its port.
    peer: String,
    /// Who has logged in.
    user: String,
    registration: Option<Registration>,
    conversation: Conversation,
    prepared: Prepared,
    /// Statements since the last look.
    questions: u64,
    /// Capabilities that both sides have.
    agreed: u32,
    /// Number of the next packet in either direction, until the login is over.
    seq: u8,
    framer: Framer,
    /// How the client will compress once it has logged in.
    compression: Option<Method>,
    /// Its compressed packets, from then on.
    packed: Option<Packed>,
    input: BytesMut,
    /// Bound and state of the payload that is coming in.
    inbound: Option<Inbound>,
    outputs: VecDeque<Output>,
}

#[derive(Debug)]
enum Phase {
    /// The greeting is sent.
    Greeted,
    /// The login takes more than one packet.
    Login(Login),
    /// Waits for a place, and for what the client is told then.
    Entering { fast: bool },
    /// Answers commands.
    Commands,
    /// Waits for what the node says.
    Asking(Asking),
    /// Events go out.
    Dumping,
    /// `Output::Close` was given.
    Closed,
}

/// What is answered when the node has spoken.
#[derive(Debug)]
enum Asking {
    /// A statement, with rows in the binary protocol or not.
    Statement(Box<Statement>, bool),
    /// COM_STATISTICS.
    Statistics,
}

impl Session {
    /// A new connection from `peer` (address and port). It is greeted, or refused with the text.
    /// Without `key` a wrong answer to the challenge is final, which is no loss.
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
            account,
            key,
            conversation: Conversation::new(identity, greeting.as_ref()),
            prepared: Prepared::default(),
            questions: 0,
            greeting,
            peer: peer.into(),
            user: String::new(),
            registration: None,
            agreed: 0,
            seq: 0,
            framer: Framer::default(),
            compression: None,
            packed: None,
            input: BytesMut::new(),
            inbound: None,
            outputs: VecDeque::new(),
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

    /// What the replica told of itself with COM_REGISTER_SLAVE.
    pub fn registration(&self) -> Option<&Registration> {
        self.registration.as_ref()
    }

    /// Takes an input. While a dump runs, what the client sends is ignored, but for COM_QUIT and for the
    /// acknowledgements of a semi-synchronous replica.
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
                let error = SqlError::new(code, state, text);
                self.end_dump(
                    |writer| writer.error(&error),
                    format!("refused: {}", error.text),
                );
            }
            Input::Eof => {
                self.end_dump(
                    |writer| writer.eof(STATUS_AUTOCOMMIT),
                    "end of the dump".to_owned(),
                );
            }
            Input::Encrypted {
                version,
                cipher,
                subject,
            } => {
                self.conversation.encryption = Some((version, cipher));
                self.subject = subject;
            }
            Input::Admitted {
                has_place,
                unix_time,
            } => {
                self.admitted(has_place);
                self.read_all(unix_time);
            }
            Input::Told { told, unix_time } => self.told(&told, unix_time),
        }
    }

    /// Logins from now on go by this account.
    pub fn set_account(&mut self, account: Arc<Account>) {
        self.account = account;
    }

    /// Whether the client has shown that it may be here.
    pub fn is_logged_in(&self) -> bool {
        matches!(
            self.phase,
            Phase::Commands | Phase::Asking(_) | Phase::Dumping
        )
    }

    /// Who has logged in; empty before.
    pub fn user(&self) -> &str {
        if self.is_logged_in() { &self.user } else { "" }
    }

    /// How many statements came since the last time.
    pub fn take_questions(&mut self) -> u64 {
        std::mem::take(&mut self.questions)
    }

    /// What is to be done next; None when there is nothing until the next input.
    pub fn poll(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Takes whole payloads off the input, and off the compressed packets behind it.
    fn read_all(&mut self, unix_time: u64) {
        self.read(unix_time);
        while self.unpack() {
            self.read(unix_time);
        }
    }

    /// Takes whole payloads off the input.
    fn read(&mut self, unix_time: u64) {
        while !matches!(
            self.phase,
            Phase::Closed | Phase::Asking(_) | Phase::Entering { .. }
        ) {
            if self.inbound.is_none() {
                let Some(limit) = self.payload_bytes_max() else {
                    return;
                };
                self.inbound = Some(Inbound::new(limit));
            }
            let inbound = self.inbound.as_mut().expect("made above");
            match inbound.feed(&mut self.input) {
                None => return,
                Some(Ok(payload)) => {
                    self.inbound = None;
                    self.payload(payload.seq, &payload.bytes, unix_time);
                }
                Some(Err(error)) => self.bad_packet(error),
            }
        }
    }

    /// Bound for the payload that begins here; None while too little of it is there to tell.
    fn payload_bytes_max(&self) -> Option<usize> {
        match self.phase {
            Phase::Greeted | Phase::Login(_) => Some(command::LOGIN_BYTES_MAX),
            Phase::Entering { .. }
            | Phase::Commands
            | Phase::Asking(_)
            | Phase::Dumping
            | Phase::Closed => {
                let (len, _) = packet::parse_header(&self.input)?;
                if len == 0 {
                    return Some(0);
                }
                match self.input.get(packet::HEADER_LEN)? {
                    &semi_sync::MAGIC if self.framer.is_semi_sync() => {
                        Some(semi_sync::REPLY_BYTES_MAX)
                    }
                    first => Some(command::bytes_max(*first)),
                }
            }
        }
    }

    fn bad_packet(&mut self, error: PacketError) {
        let sql_error = match error {
            PacketError::TooLong { .. } => refusal::packet_too_long(),
            PacketError::Sequence => refusal::out_of_order(),
        };
        if !matches!(self.phase, Phase::Dumping) {
            // The answer's number follows that of the packet whose header was read last.
            let seq = packet::parse_header(&self.input).map_or(self.seq, |(_, seq)| seq);
            self.seq = seq.wrapping_add(1);
            self.write(|writer| writer.error(&sql_error));
        }
        self.close(error.to_string());
    }

    /// A whole payload has come.
    fn payload(&mut self, seq: u8, payload: &[u8], unix_time: u64) {
        match self.phase {
            Phase::Greeted | Phase::Login(_) => {
                if seq != self.seq {
                    self.seq = seq.wrapping_add(1);
                    return self.fail(refusal::out_of_order());
                }
                self.seq = seq.wrapping_add(1);
                self.login(payload);
            }
            Phase::Commands => {
                let packed = self.packed.as_ref().map(Packed::seq);
                self.seq = packed.unwrap_or(seq.wrapping_add(1));
                self.command(payload, unix_time);
            }
            Phase::Dumping if command::is_quit(payload) => self.close("client quit".to_owned()),
            Phase::Asking(_) | Phase::Entering { .. } => {
                unreachable!("nothing is read before the answer has come")
            }
            Phase::Dumping if self.framer.is_semi_sync() => self.acknowledged(payload),
            Phase::Dumping | Phase::Closed => {}
        }
    }

    /// Only the last acknowledgement counts, however many have come at once.
    fn acknowledged(&mut self, payload: &[u8]) {
        let Some(at) = semi_sync::acknowledged(payload) else {
            return;
        };
        match self.outputs.back_mut() {
            Some(Output::Acknowledged(last)) => *last = at,
            _ => self.outputs.push_back(Output::Acknowledged(at)),
        }
    }

    fn login(&mut self, payload: &[u8]) {
        if let Phase::Login(login) = &mut self.phase {
            let step = login.receive(payload);
            return self.login_step(step);
        }
        let greeting = self.greeting.as_ref().expect("a greeted client");
        if !self.encrypted && handshake::asks_for_tls(payload, greeting) {
            self.encrypted = true;
            // What comes behind the request is the client's part of the TLS handshake.
            let begun = self.input.split().freeze();
            return self.outputs.push_back(Output::Encrypt(begun));
        }
        let Some(response) = handshake::parse_response(payload, greeting) else {
            return self.fail(refusal::bad_handshake());
        };
        if greeting.tls == Tls::Required && !self.encrypted {
            return self.fail(refusal::not_encrypted());
        }
        match response.compression(&greeting.compression) {
            Ok(compression) => {
                self.compression = compression;
                self.log_in(&response);
            }
            Err(error) => self.fail(error),
        }
    }

    /// A login begins, the first one or that of another user.
    fn log_in(&mut self, response: &Response<'_>) {
        let greeting = self.greeting.as_ref().expect("a greeted client");
        self.agreed = response.agreed;
        self.user = printable(response.user);
        let host = host(&self.peer);
        self.conversation
            .logs_in(&self.user, host, response.collation);
        let database = response.database.filter(|name| !name.is_empty());
        self.conversation.database = database.map(printable);
        let secured = match (&self.conversation.encryption, &self.subject) {
            (None, _) => Requires::Nothing,
            (Some(_), None) => Requires::Tls,
            (Some(_), Some(_)) => Requires::Certificate,
        };
        let (account, key) = (self.account.clone(), self.key.clone());
        let (login, step) = Login::begin(account, key, greeting, response, secured);
        let configured = self.account.configured();
        self.conversation.may(login.rights(), configured);
        self.phase = Phase::Login(login);
        self.login_step(step);
    }

    fn login_step(&mut self, step: Step) {
        let tls = self.greeting.as_ref().map(|greeting| greeting.tls);
        match step {
            Step::Ask(payload) => self.write(|writer| writer.payload(&payload)),
            Step::Accepted { .. } if tls == Some(Tls::Certified) && self.subject.is_none() => {
                let user = &self.user;
                let reason =
                    format!("user `{user}` showed no certificate, and require_x509 is set");
                self.deny(reason, true);
            }
            Step::Accepted { fast } => {
                self.phase = Phase::Entering { fast };
                self.outputs.push_back(Output::LogIn);
            }
            Step::Denied { with_password } => {
                let reason = format!("wrong name or password of user `{}`", self.user);
                self.deny(reason, with_password);
            }
        }
    }

    fn deny(&mut self, reason: String, with_password: bool) {
        self.outputs.push_back(Output::Denied(reason));
        let (user, host) = (&self.user, host(&self.peer));
        let using = if with_password { "YES" } else { "NO" };
        let text = format!("Access denied for user '{user}'@'{host}' (using password: {using})");
        self.fail(SqlError::new(1045, "28000", text));
    }

    /// Ends the login of a client that has shown who it is.
    fn admitted(&mut self, has_place: bool) {
        let Phase::Entering { fast } = self.phase else {
            return;
        };
        let full = refusal::too_many_connections();
        self.write(|writer| {
            if fast {
                writer.payload(auth::FAST_AUTH_OK);
            }
            match has_place {
                true => writer.ok(),
                false => writer.error(&full),
            }
        });
        if !has_place {
            return self.close(full.text);
        }
        self.packed = self.compression.map(Packed::new);
        if let Some(packed) = &mut self.packed {
            packed.received(&self.input.split());
        }
        self.phase = Phase::Commands;
    }

    /// Ends the dump with a last packet, if one can be sent: not in the middle of an event.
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
        let mut out = Vec::new();
        let mut writer = Writer {
            out: &mut out,
            seq: self.seq,
            status: self.conversation.status(),
            deprecate_eof: self.agreed & capability::DEPRECATE_EOF != 0,
        };
        packets(&mut writer);
        self.seq = writer.seq;
        if let Some(packed) = &mut self.packed {
            let packets = std::mem::take(&mut out);
            packed.pack(&packets, 0, &mut out);
            self.seq = packed.seq();
        }
        self.outputs.push_back(Output::Send(out.into()));
    }

    fn close(&mut self, reason: String) {
        self.phase = Phase::Closed;
        self.input = BytesMut::new();
        self.outputs.push_back(Output::Close(reason));
    }
}

/// A foreign name for texts and logs: at most as long as MySQL's user names.
fn printable(name: &[u8]) -> String {
    let name = String::from_utf8_lossy(name);
    name.chars()
        .take(USER_CHARACTERS_MAX)
        .map(|c| if c.is_control() { '?' } else { c })
        .collect()
}

/// The address without its port.
fn host(peer: &str) -> &str {
    let host = peer.rsplit_once(':').map_or(peer, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}
