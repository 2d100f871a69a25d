//! A test client without a socket: feeds bytes to a session and collects its output.

use std::sync::Arc;

use bytes::Bytes;
use kingbus_api::dump::DumpRequest;
use kingbus_protocol::accounts::Accounts;
use kingbus_protocol::auth::{Password, Plugin, RsaEncrypt, scramble};
use kingbus_protocol::compression::Algorithms;
use kingbus_protocol::packet::{HEADER_LEN, parse_header};
use kingbus_server::{
    Account, Greeting, Identity, Input, NodeReply, NodeRequest, Output, ServerKey, Session,
    StoredAccounts, Tls, UpstreamReply,
};

use super::node;

pub(crate) const SCRAMBLE: [u8; 20] = *b"NR3HP:qIYa_9=db?Sd{`";
pub(crate) const UUID: &str = "8bc176b8-e510-11f1-b9c4-02fc00000001";
pub(crate) const NOW: u64 = 1_795_199_544;

/// Capabilities of a 9.7 replica.
pub(crate) const REPLICA_9_7: u32 = 0x99b8_a285;
/// Capabilities of PyMySQL: no DEPRECATE_EOF, no QUERY_ATTRIBUTES.
pub(crate) const PYMYSQL: u32 = 0x003a_a205;

pub(crate) struct Client {
    pub(crate) session: Session,
    /// Bytes sent by the session.
    pub(crate) sent: Vec<u8>,
    pub(crate) dump: Option<DumpRequest>,
    /// Bytes that followed the client's SSL request.
    pub(crate) encrypted: Option<Bytes>,
    /// The client's semi-sync acknowledgments, as reported by the session.
    pub(crate) acknowledged: Vec<(String, u64)>,
    pub(crate) closed: Option<String>,
    /// Whether a connection slot is available for the client.
    pub(crate) has_slot: bool,
    /// The server log message for a denied login.
    pub(crate) denied: Option<String>,
    /// Requests sent to the node.
    pub(crate) asked: Vec<NodeRequest>,
    /// Accounts stored in the Raft log.
    stored: Arc<StoredAccounts>,
    pub(crate) now: u64,
}

/// Returns the greeting used by these tests.
pub(crate) fn greeting() -> Greeting {
    Greeting {
        version: "9.7.4-2".to_owned(),
        binlog_checksum: "CRC32".to_owned(),
        variables: Default::default(),
        hostname: "db-cache-1".to_owned(),
        port: 3307,
        connection_id: 14,
        scramble: SCRAMBLE,
        seed: [7; 32],
        compression: Algorithms::all(),
        tls: Tls::None,
    }
}

/// A stand-in for RSA, which is the shell's: it prepends the public key.
pub(crate) const FAKE_RSA: RsaEncrypt = |pem, plain| Ok([pem.as_bytes(), plain].concat());

/// Returns a key that reverses [`FAKE_RSA`].
pub(crate) fn server_key() -> Arc<ServerKey> {
    // Recorded conversations show the length of a real 2048-bit key.
    const PEM: [u8; 451] = [b'P'; 451];
    let decrypt = |block: &[u8]| block.strip_prefix(&PEM).map(<[u8]>::to_vec);
    Arc::new(ServerKey::new("P".repeat(PEM.len()), decrypt))
}

impl Client {
    /// Opens a connection. The account is `repl`, with password `repl`.
    pub(crate) fn connect(
        greeting: Result<Greeting, String>,
        key: Option<Arc<ServerKey>>,
    ) -> Client {
        Client::connect_to("repl", greeting, key)
    }

    /// Opens a connection to a server whose account has this name.
    pub(crate) fn connect_to(
        user: &str,
        greeting: Result<Greeting, String>,
        key: Option<Arc<ServerKey>>,
    ) -> Client {
        Client::connect_to_accounts(user, Arc::default(), greeting, key)
    }

    /// Like `connect_to`, with additional accounts stored in the Raft log.
    pub(crate) fn connect_to_accounts(
        user: &str,
        stored: Arc<StoredAccounts>,
        greeting: Result<Greeting, String>,
        key: Option<Arc<ServerKey>>,
    ) -> Client {
        let identity = Identity {
            server_id: 13401,
            server_uuid: UUID.parse().expect("a UUID"),
        };
        let account = Account::new(user, &Password::new("repl"));
        let account = account.and_operator("admin", &Password::new("repl"));
        let account = Arc::new(account.and_stored(stored.clone()));
        let session = Session::new(identity, account, key, "127.0.0.1:40112", greeting);
        let mut client = Client {
            session,
            sent: Vec::new(),
            dump: None,
            encrypted: None,
            acknowledged: Vec::new(),
            closed: None,
            has_slot: true,
            denied: None,
            asked: Vec::new(),
            stored,
            now: NOW,
        };
        client.poll();
        client
    }

    /// Returns a logged-in client with these capabilities.
    pub(crate) fn logged_in(capabilities: u32, greeting: Greeting) -> Client {
        Client::logged_in_as("repl", capabilities, greeting)
    }

    /// Like `logged_in`, as another user.
    pub(crate) fn logged_in_as(user: &str, capabilities: u32, greeting: Greeting) -> Client {
        let mut client = Client::connect(Ok(greeting), None);
        let answer = scramble(Plugin::CachingSha2, &SCRAMBLE, &Password::new("repl"));
        let payload = response(capabilities, 255, user, &answer, "caching_sha2_password");
        client.packet(1, &payload);
        assert!(client.closed.is_none(), "{:?}", client.closed);
        client.sent.clear();
        client
    }

    /// Feeds raw bytes to the session.
    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.session.step(Input::Received {
            bytes,
            unix_time: self.now,
        });
        self.poll();
    }

    /// Sends one packet.
    pub(crate) fn packet(&mut self, seq: u8, payload: &[u8]) {
        self.bytes(&packet(seq, payload));
    }

    /// Sends COM_QUERY without attributes.
    pub(crate) fn query(&mut self, sql: &str) -> Vec<(u8, Vec<u8>)> {
        self.packet(0, &[b"\x03", sql.as_bytes()].concat());
        self.take_packets()
    }

    pub(crate) fn step(&mut self, input: Input<'_>) {
        self.session.step(input);
        self.poll();
    }

    fn poll(&mut self) {
        while let Some(output) = self.session.poll() {
            assert!(self.closed.is_none(), "nothing follows Close: {output:?}");
            match output {
                Output::Send(bytes) => self.sent.extend_from_slice(&bytes),
                Output::Encrypt(begun) => self.encrypted = Some(begun),
                Output::Upstream(_) => self.session.step(Input::Upstream {
                    reply: UpstreamReply::NoServer,
                    unix_time: self.now,
                }),
                Output::LogIn => self.session.step(Input::Admitted {
                    has_slot: self.has_slot,
                    unix_time: self.now,
                }),
                Output::Route(stream) => unreachable!("the port has no stream {stream}"),
                Output::Denied(text) => self.denied = Some(text),
                Output::Dump(request) => self.dump = Some(request),
                Output::Ask(question) => {
                    let told = self.tells(&question);
                    self.asked.push(question);
                    let unix_time = self.now;
                    self.session.step(Input::NodeReply { told, unix_time });
                }
                Output::Acknowledged(at) => self.acknowledged.push((at.file, at.position)),
                Output::Clone(_) => self.closed = Some("a clone".to_owned()),
                Output::Close(reason) => self.closed = Some(reason),
            }
        }
    }

    fn tells(&self, question: &NodeRequest) -> NodeReply {
        match question {
            NodeRequest::Accounts => NodeReply::Accounts(self.stored.all()),
            NodeRequest::ChangeAccount(change) => {
                let mut accounts = Accounts {
                    all: self.stored.all(),
                    failed: None,
                };
                accounts.change(1, 1, change);
                if accounts.failed.is_some() {
                    let statement = change.what.statement();
                    let text = format!("Operation {statement} failed for '{}'@'%'", change.name);
                    return NodeReply::Refused(1396, text);
                }
                self.stored.set(accounts.all);
                NodeReply::Done
            }
            other => node::tells(other),
        }
    }

    /// Returns the sequence IDs and payloads of the packets sent since the last call.
    pub(crate) fn take_packets(&mut self) -> Vec<(u8, Vec<u8>)> {
        let sent = std::mem::take(&mut self.sent);
        let mut rest = sent.as_slice();
        let mut packets = Vec::new();
        while !rest.is_empty() {
            let (len, seq) = parse_header(rest).expect("a whole header");
            packets.push((seq, rest[HEADER_LEN..HEADER_LEN + len].to_vec()));
            rest = &rest[HEADER_LEN + len..];
        }
        packets
    }
}

pub(crate) fn packet(seq: u8, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    kingbus_protocol::packet::write_packet(&mut out, &mut { seq }, payload);
    out
}

/// `Protocol::HandshakeResponse41`, without attributes.
pub(crate) fn response(
    capabilities: u32,
    collation: u8,
    user: &str,
    answer: &[u8],
    plugin: &str,
) -> Vec<u8> {
    let without_attributes = capabilities & !(1 << 20);
    response_with(
        without_attributes,
        16 << 20,
        collation,
        user,
        answer,
        plugin,
        &[],
    )
}

/// `Protocol::HandshakeResponse41`.
pub(crate) fn response_with(
    capabilities: u32,
    packet_bytes_max: u32,
    collation: u8,
    user: &str,
    answer: &[u8],
    plugin: &str,
    attributes: &[(String, String)],
) -> Vec<u8> {
    let mut out = capabilities.to_le_bytes().to_vec();
    out.extend_from_slice(&packet_bytes_max.to_le_bytes());
    out.push(collation);
    out.extend_from_slice(&[0; 23]);
    out.extend_from_slice(user.as_bytes());
    out.push(0);
    put_text(&mut out, answer);
    out.extend_from_slice(plugin.as_bytes());
    out.push(0);
    if !attributes.is_empty() {
        let mut pairs = Vec::new();
        for (name, value) in attributes {
            put_text(&mut pairs, name.as_bytes());
            put_text(&mut pairs, value.as_bytes());
        }
        put_text(&mut out, &pairs);
    }
    out
}

fn put_text(out: &mut Vec<u8>, text: &[u8]) {
    kingbus_base::reader::put_lenenc(out, text.len() as u64);
    out.extend_from_slice(text);
}
