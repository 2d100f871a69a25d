//! Models a MySQL client of a node, paired with the node's [`Session`] for it. Errors describe what
//! would make a real client fail.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use kingbus_api::dump::DumpRequest;
use kingbus_base::reader::Reader;
use kingbus_base::types::Coordinate;
use kingbus_protocol::auth::{self, Nonce, Password, Plugin};
use kingbus_protocol::compression::{Algorithms, Method};
use kingbus_server::{
    Account, Greeting, Identity, Input, Output, PACKETS_BUFFER_MIN, Session, StoredAccounts, Tls,
};

use super::packets::Packets;
use super::{
    COM_BINLOG_DUMP, COM_BINLOG_DUMP_GTID, COM_QUERY, COM_REGISTER_REPLICA, DEPRECATE_EOF,
    QUERY_ATTRIBUTES, SEMI_SYNC, TLS, ZLIB, ZSTD, compression, read_len,
};
use crate::rng::Rng;
use crate::schedule::CLUSTER;

/// User name and password of the replication account.
pub const REPLICA: (&str, &str) = ("repl", "of replicas");
/// User name and password of the operator account.
pub const OPERATOR: (&str, &str) = ("admin", "of operators");

/// The fixed wall-clock time that sessions see.
pub const UNIX_TIME: u64 = 1_700_000_000;

const IDENTITY: Identity = Identity {
    server_id: 33_070,
    server_uuid: CLUSTER,
};

/// PROTOCOL_41, SECURE_CONNECTION and PLUGIN_AUTH.
const CAPABILITIES: u32 = 1 << 9 | 1 << 15 | 1 << 19;

/// Both ends of a connection.
#[derive(Debug)]
pub struct Client {
    session: Session,
    packets: Packets,
    capabilities: u32,
    semi_sync: bool,
    /// Pending requests from the session to its node.
    pub wanted: VecDeque<Output>,
    rng: Rng,
}

/// A reply from the node.
#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    /// An OK packet.
    Done,
    /// A result set. NULL is returned as an empty string.
    Rows(Vec<Vec<String>>),
    /// An error packet, with its error code.
    Refused(u16),
    /// A binlog event, and whether it requests a semi-sync acknowledgement.
    Event(Bytes, bool),
}

impl Client {
    /// Connects to a node that reports this server version and checksum algorithm.
    pub fn new(
        (version, binlog_checksum): (String, String),
        stored: Arc<StoredAccounts>,
        mut rng: Rng,
    ) -> Client {
        let account = Account::new(REPLICA.0, &Password::new(REPLICA.1));
        let account = account
            .and_operator(OPERATOR.0, &Password::new(OPERATOR.1))
            .and_stored(stored);
        let greeting = Greeting {
            version,
            binlog_checksum,
            variables: Arc::default(),
            hostname: "node".to_owned(),
            port: 3307,
            connection_id: 1,
            scramble: auth::nonce(std::array::from_fn(|_| rng.draw() as u8)),
            seed: [0; 32],
            compression: Algorithms::all(),
            tls: Tls::Offered,
        };
        Client {
            session: Session::new(
                IDENTITY,
                Arc::new(account),
                None,
                "127.0.0.1:4000",
                Ok(greeting),
            ),
            packets: Packets::default(),
            capabilities: rng.draw() as u32 & (TLS | DEPRECATE_EOF | QUERY_ATTRIBUTES),
            semi_sync: false,
            wanted: VecDeque::new(),
            rng,
        }
    }

    /// Authenticates as this user. Returns whether the node accepted the login.
    pub fn log_in(&mut self, (user, password): (&str, &str)) -> Result<bool, String> {
        let greeting = self.poll();
        self.receive(&greeting);
        let (plugin, method) = (
            *self.rng.pick(&[Plugin::CachingSha2, Plugin::Native]),
            compression(&mut self.rng),
        );
        self.capabilities |=
            method.map_or(0, |method| if method == Method::Zlib { ZLIB } else { ZSTD });
        let response = response(
            &self.payload()?,
            (user, password),
            plugin,
            self.capabilities,
        );
        let response = response.ok_or("the greeting is malformed")?;
        if self.capabilities & TLS != 0 {
            self.say(response[..32].to_vec());
        }
        self.say(response);
        loop {
            match &self.payload()?[..] {
                [0, ..] => break,
                [0xff, 0x15, 0x04, ..] => return Ok(false),
                auth::FAST_AUTH_OK => {}
                auth::FULL_AUTH_NEEDED if self.capabilities & TLS == 0 => return Ok(false),
                auth::FULL_AUTH_NEEDED => self.say([password.as_bytes(), &[0]].concat()),
                [0xfe, request @ ..] => {
                    let mut reader = Reader::new(request);
                    let plugin = reader.nul_str().and_then(Plugin::from_name);
                    let (plugin, nonce) = plugin
                        .zip(reader.rest().first_chunk())
                        .ok_or("a malformed switch")?;
                    self.say(auth::scramble(plugin, nonce, &Password::new(password)));
                }
                other => return Err(format!("`{}` in a login", other.escape_ascii())),
            }
        }
        self.packets.method = method;
        Ok(true)
    }

    /// Sends a statement.
    pub fn query(&mut self, text: &str) {
        let attributes: &[u8] = if self.capabilities & QUERY_ATTRIBUTES == 0 {
            &[]
        } else {
            &[0, 1]
        };
        self.command([&[COM_QUERY], attributes, text.as_bytes()].concat());
    }

    /// Reads the reply to a command.
    pub fn reply(&mut self) -> Result<Reply, String> {
        let columns = match self.payload()?[..] {
            [0, _, _, _, _, _, _, ..] => return Ok(Reply::Done),
            [0xff, low, high, b'#', ..] => {
                return Ok(Reply::Refused(u16::from_le_bytes([low, high])));
            }
            [columns] => columns,
            _ => return Err("a malformed answer".to_owned()),
        };
        for _ in 0..columns {
            let column = self.payload()?;
            let mut reader = Reader::new(&column);
            // Six names, then the length-prefixed fixed fields.
            (0..7)
                .try_for_each(|_| reader.lenenc_bytes().map(drop))
                .ok_or("a malformed column")?;
        }
        if self.capabilities & DEPRECATE_EOF == 0
            && !matches!(self.payload()?[..], [0xfe, _, _, _, _])
        {
            return Err("no EOF after the columns".to_owned());
        }
        let mut rows = Vec::new();
        loop {
            match &self.payload()?[..] {
                [0xfe, _, _, _, _, ..] => return Ok(Reply::Rows(rows)),
                payload => rows.push(row(payload, columns).ok_or("a malformed row")?),
            }
        }
    }

    /// Sends a replica's setup statements and its dump command, using either the old or the new
    /// variable names. Returns the dump request that the session passes to its node.
    pub fn dump(&mut self, request: &DumpRequest, semi_sync: bool) -> Result<DumpRequest, String> {
        let (source, replica) = *self.rng.pick(&[("source", "replica"), ("master", "slave")]);
        let (checksum, ns) = (
            if request.checksum { "CRC32" } else { "NONE" },
            request.heartbeat_ms * 1_000_000,
        );
        self.select("UNIX_TIMESTAMP()", UNIX_TIME)?;
        self.select("@@GLOBAL.SERVER_ID", IDENTITY.server_id)?;
        self.set(&format!(
            "@{source}_heartbeat_period = {ns}, @{source}_binlog_checksum= '{checksum}'"
        ))?;
        self.select(&format!("@{source}_binlog_checksum"), checksum)?;
        self.select("@@GLOBAL.GTID_MODE", "ON")?;
        self.select("@@GLOBAL.SERVER_UUID", CLUSTER)?;
        if let Some(uuid) = request.uuid {
            self.set(&format!("@{replica}_uuid = '{uuid}'"))?;
            self.command(
                [
                    &[COM_REGISTER_REPLICA],
                    &request.server_id.to_le_bytes()[..],
                    &[0; 13],
                ]
                .concat(),
            );
            self.expect(&Reply::Done)?;
        }
        if semi_sync {
            self.set(&format!("@rpl_semi_sync_{replica} = 1"))?;
        }
        self.semi_sync = semi_sync;
        self.command(dump_command(request));
        match self.wanted.pop_front() {
            Some(Output::Dump(asked)) => Ok(DumpRequest {
                client: request.client.clone(),
                ..asked
            }),
            other => Err(format!("{other:?} instead of a dump")),
        }
    }

    /// Returns the bytes that the node writes to its socket for these events.
    pub fn frame(&mut self, mut events: &[u8]) -> Vec<u8> {
        let mut room = vec![
            0;
            PACKETS_BUFFER_MIN
                + self.rng.below(2 * events.len().min(32 << 10) as u64) as usize
        ];
        let mut out = Vec::new();
        loop {
            let framed = self.session.frame(events, &mut room);
            let packets = [&room[..framed.filled], framed.direct];
            match self.session.compression() {
                Some(_) => self.session.pack(&packets.concat(), &mut out),
                None => packets.iter().for_each(|part| out.extend_from_slice(part)),
            }
            if framed.is_done() {
                return out;
            }
            events = framed.rest;
        }
    }

    /// Feeds an input to the session. Returns the bytes that the node writes to its socket.
    pub fn tell(&mut self, input: Input<'_>) -> Vec<u8> {
        self.session.step(input);
        self.poll()
    }

    /// Receives bytes from the node.
    pub fn receive(&mut self, bytes: &[u8]) {
        self.packets.receive(bytes);
    }

    /// Returns the next packet of the dump, if it has arrived.
    pub fn event(&mut self) -> Result<Option<Reply>, String> {
        let Some(payload) = self.packets.read()? else {
            return Ok(None);
        };
        Ok(Some(match payload[..] {
            [0, SEMI_SYNC, asks, ..] if self.semi_sync => {
                Reply::Event(payload.slice(3..), asks != 0)
            }
            [0, ..] if !self.semi_sync => Reply::Event(payload.slice(1..), false),
            [0xff, low, high, b'#', ..] => Reply::Refused(u16::from_le_bytes([low, high])),
            _ => return Err("a malformed packet in a dump".to_owned()),
        }))
    }

    /// Sends a semi-sync acknowledgement for an event that requested one.
    pub fn acknowledge(&mut self, at: &Coordinate) -> Result<(), String> {
        if self.packets.has_unpacked() {
            return Err(
                "a compressed packet continues after an event that requests an ACK".to_owned(),
            );
        }
        self.command(
            [
                &[SEMI_SYNC],
                &at.position.to_le_bytes()[..],
                at.file.as_bytes(),
            ]
            .concat(),
        );
        self.packets.seq = u8::from(self.packets.method.is_none());
        match self
            .wanted
            .pop_back_if(|wanted| !matches!(wanted, Output::Close(_)))
        {
            Some(Output::Acknowledged(heard)) if heard == *at => Ok(()),
            // The node has ended the dump.
            None if !self.wanted.is_empty() => Ok(()),
            other => Err(format!(
                "{at:?} is acknowledged, but the node receives {other:?}"
            )),
        }
    }

    fn select(&mut self, what: &str, due: impl ToString) -> Result<(), String> {
        self.query(&format!("SELECT {what}"));
        self.expect(&Reply::Rows(vec![vec![due.to_string()]]))
    }

    pub fn set(&mut self, what: &str) -> Result<(), String> {
        self.query(&format!("SET {what}"));
        self.expect(&Reply::Done)
    }

    fn expect(&mut self, due: &Reply) -> Result<(), String> {
        match self.reply()? {
            reply if reply == *due => Ok(()),
            reply => Err(format!("got {reply:?}, expected {due:?}")),
        }
    }

    fn command(&mut self, payload: Vec<u8>) {
        self.packets.seq = 0;
        self.say(payload);
    }

    fn say(&mut self, payload: Vec<u8>) {
        let mut left = &self.packets.write(&[payload])[..];
        while !left.is_empty() {
            let bytes;
            (bytes, left) = left.split_at(read_len(&mut self.rng, left.len()));
            let answer = self.tell(Input::Received {
                bytes,
                unix_time: UNIX_TIME,
            });
            self.receive(&answer);
        }
    }

    fn payload(&mut self) -> Result<Bytes, String> {
        self.packets.read()?.ok_or_else(|| "no answer".to_owned())
    }

    fn poll(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        while let Some(output) = self.session.poll() {
            match output {
                Output::Send(bytes) => out.extend_from_slice(&bytes),
                Output::Encrypt(_) => {
                    let (version, cipher) = ("TLSv1.3".to_owned(), String::new());
                    self.session.step(Input::Encrypted {
                        fingerprint: [0; 32],
                        version,
                        cipher,
                        subject: None,
                    });
                }
                Output::Route(_) | Output::Upstream(_) => {
                    unreachable!("the account has no query privilege")
                }
                Output::Clone(_) => unreachable!("the account has no clone privilege"),
                Output::LogIn => self.session.step(Input::Admitted {
                    has_slot: true,
                    unix_time: UNIX_TIME,
                }),
                Output::Denied(_) => {}
                Output::Dump(_) | Output::Ask(_) | Output::Acknowledged(_) | Output::Close(_) => {
                    self.wanted.push_back(output)
                }
            }
        }
        out
    }
}

/// Builds the handshake response, adding `more` to the basic client capabilities.
pub fn response(
    greeting: &[u8],
    (user, password): (&str, &str),
    plugin: Plugin,
    more: u32,
) -> Option<Vec<u8>> {
    let mut reader = Reader::new(greeting.strip_prefix(&[10])?);
    let _version_and_connection = (reader.nul_str()?, reader.u32()?);
    let (first, _, second) = (reader.bytes(8)?, reader.bytes(19)?, reader.bytes(13)?);
    let nonce = Nonce::try_from([first, &second[..12]].concat()).ok()?;
    Plugin::from_name(reader.nul_str()?)?;
    let answer = auth::scramble(plugin, &nonce, &Password::new(password));
    let head = [
        &(CAPABILITIES | more).to_le_bytes()[..],
        &[0, 0, 0, 64, 45],
        &[0; 23],
    ]
    .concat();
    let end: &[u8] = if more & ZSTD == 0 { &[0] } else { &[0, 1] };
    Some(
        [
            &head,
            user.as_bytes(),
            &[0, answer.len() as u8],
            &answer,
            plugin.name().as_bytes(),
            end,
        ]
        .concat(),
    )
}

/// Builds the dump command.
pub fn dump_command(request: &DumpRequest) -> Vec<u8> {
    let flags = u16::from(request.heartbeat_v2) << 1 | u16::from(request.non_block);
    let head = [&flags.to_le_bytes()[..], &request.server_id.to_le_bytes()].concat();
    if let Some(Coordinate { file, position }) = &request.place {
        return [
            &[COM_BINLOG_DUMP],
            &position.to_le_bytes()[..4],
            &head,
            file.as_bytes(),
        ]
        .concat();
    }
    let set = request.executed.encode();
    let len = (set.len() as u32).to_le_bytes();
    [
        &[COM_BINLOG_DUMP_GTID],
        &head[..],
        &[0; 4],
        &4u64.to_le_bytes(),
        &len,
        &set,
    ]
    .concat()
}

fn row(mut payload: &[u8], columns: u8) -> Option<Vec<String>> {
    let mut value = |_| {
        let mut reader = Reader::new(payload);
        let text = match payload.first()? {
            0xfb => &reader.bytes(1)?[1..],
            _ => reader.lenenc_bytes()?,
        };
        payload = reader.rest();
        String::from_utf8(text.to_vec()).ok()
    };
    (0..columns).map(&mut value).collect()
}
