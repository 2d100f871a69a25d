//! A mock MySQL server for session tests, based on recordings of 9.7.4 and 5.6.24.

use bytes::{BufMut, Bytes, BytesMut};
use kingbus_api::facts::SourceFacts;
use kingbus_base::types::Epoch;
use kingbus_binlog::event::FileFingerprint;
use kingbus_binlog::gtid::{Gtid, GtidSet, Tsid, Uuid};
use kingbus_fixtures::binlog::UUID;
use kingbus_log::state::meta::LastTransaction;
use kingbus_protocol::auth::{Nonce, Password, Plugin, Verifier};
use kingbus_protocol::compression::{Algorithm, CompressionSettings, Method, pack, unpack};
use kingbus_protocol::encryption::{PublicKey, SslMode};
use kingbus_protocol::packet::{Inbound, write_packet};
use kingbus_source::{Failure, Input, Output, Session, Settings, StoredFile};

pub(crate) const NONCE: Nonce = *b"NR3HP:qIYa_9=db?Sd{`";
pub(crate) const OK: &[u8] = &[0, 0, 0, 2, 0, 0, 0];
pub(crate) const UNKNOWN_VARIABLE: &[u8] = b"\xff\xa9\x04#HY000Unknown system variable";
pub(crate) const FACTS: [&str; 8] = [
    "9.7.4-2",
    "13401",
    "8b8b8b8b-8b8b-8b8b-8b8b-8b8b8b8b8b8b",
    "ON",
    "CRC32",
    "",
    "8b8b8b8b-8b8b-8b8b-8b8b-8b8b8b8b8b8b:1-7,\n91ef8be2-e510-11f1-94d9-02fc00000001:5",
    "",
];

pub(crate) fn settings() -> Settings {
    Settings {
        user: "repl".to_owned(),
        password: Password::new("repl"),
        server_id: 33070,
        uuid: Uuid([0x11; 16]),
        report_host: String::new(),
        port: 3307,
        heartbeat_ms: 1000,
        timeout_ms: 5000,
        semi_sync: true,
        compression: CompressionSettings::default(),
        ssl_mode: SslMode::Disabled,
        public_key: PublicKey::Fetched,
        looks_for_standby: false,
        rsa_encrypt: |pem, plain| Ok([pem.as_bytes(), plain].concat()),
    }
}

/// Returns the input that starts a dump of everything except `executed` into an empty store.
pub(crate) fn dump(executed: GtidSet) -> Input {
    Input::Dump {
        executed,
        doubtful: GtidSet::new(),
        stored: None,
    }
}

/// Returns the input that resumes a dump after a store with one transaction, optionally asking the
/// source to resend it.
pub(crate) fn dump_after(once_more: bool) -> Input {
    let tsid = Tsid::untagged(UUID);
    let last = once_more.then_some(LastTransaction {
        tail: None,
        is_large: false,
        gtid: Gtid { tsid, gno: 1 },
        committed_us: 1,
    });
    Input::Dump {
        executed: GtidSet::new(),
        doubtful: GtidSet::new(),
        stored: Some(StoredFile {
            has_unverified_last: false,
            newest_existing: None,
            name: "binlog.000001".to_owned(),
            ordinal: 1,
            raise: 0,
            of_source: true,
            mark: FileFingerprint::default(),
            position: 500,
            last,
        }),
    }
}

/// A session and its collected output.
pub(crate) struct Wire {
    pub(crate) session: Session,
    pub(crate) said: BytesMut,
    /// The compression that the session requests and is granted.
    wanted: Option<Method>,
    /// The compression in effect, starting with the login's OK.
    pub(crate) method: Option<Method>,
    inbound: Inbound,
    /// Number of bytes that the session had sent when it requested TLS.
    pub(crate) encrypted_at: Option<usize>,
    pub(crate) established: Option<SourceFacts>,
    pub(crate) chunks: Vec<(u64, Bytes)>,
    pub(crate) begun: bool,
    /// Each change in whether the source waits for acknowledgments.
    pub(crate) waits: Vec<bool>,
    /// Whether the lease was free at each check of a spare.
    pub(crate) checks: Vec<bool>,
    pub(crate) failed: Option<String>,
    /// The full failure that ended the session.
    pub(crate) why: Option<Failure>,
}

impl Wire {
    pub(crate) fn new(settings: Settings) -> Wire {
        let CompressionSettings {
            algorithms,
            zstd_level: level,
        } = &settings.compression;
        let wanted = match algorithms.iter().next() {
            Some(Algorithm::Zlib) => Some(Method::Zlib),
            Some(Algorithm::Zstd) => Some(Method::Zstd { level: *level }),
            Some(Algorithm::Uncompressed) | None => None,
        };
        Wire {
            session: Session::new(settings, Epoch(1)),
            said: BytesMut::new(),
            wanted,
            method: None,
            inbound: Inbound::new(1 << 20),
            encrypted_at: None,
            established: None,
            chunks: Vec::new(),
            begun: false,
            waits: Vec::new(),
            checks: Vec::new(),
            failed: None,
            why: None,
        }
    }

    /// Returns a session that has logged in with fast authentication, completed setup and started a
    /// dump.
    pub(crate) fn dumping(settings: Settings) -> Wire {
        let mut wire = Wire::new(settings);
        wire.log_in();
        wire.set_up(&FACTS);
        wire.step(dump(GtidSet::new()));
        assert_eq!(wire.next().1[0], 0x1e);
        wire
    }

    pub(crate) fn log_in(&mut self) {
        self.says(0, &greeting("9.7.4-2", Plugin::CachingSha2));
        let (seq, mut response) = self.next();
        if let Some(Method::Zstd { level }) = self.wanted {
            assert_eq!(response.split_off(response.len() - 1), [level][..]);
        }
        let (plugin, answer) = of_response(&response);
        assert_eq!((seq, plugin), (1, Plugin::CachingSha2));
        assert!(Verifier::new(&Password::new("repl")).check(plugin, &NONCE, &answer));
        self.says(2, &[1, 3]);
        self.says(3, OK);
        assert_eq!(
            self.next().1[1..],
            *kingbus_source::SESSION_SETUP.as_bytes()
        );
        self.says(1, OK);
    }

    /// Encodes server packets for the wire, compressing them if negotiated.
    pub(crate) fn packed(&self, packets: Vec<u8>) -> Vec<u8> {
        let Some(method) = self.method else {
            return packets;
        };
        let mut out = Vec::new();
        pack(method, &mut 1, &packets, &mut out);
        out
    }

    /// Answers the setup statements as a source with the semi-sync plugin would.
    pub(crate) fn set_up(&mut self, facts: &[&str]) {
        while self.established.is_none() && self.failed.is_none() {
            let command = self.next().1;
            match &command[..] {
                text if text.starts_with(b"\x03SELECT VERSION()") => self.row(facts),
                b"\x03SELECT @@global.rpl_semi_sync_source_enabled" => self.row(&["1"]),
                _ => self.says(1, OK),
            }
        }
    }

    /// Returns the next packet sent by the session.
    pub(crate) fn next(&mut self) -> (u8, Bytes) {
        let payload = self.inbound.feed(&mut self.said);
        let payload = payload.expect("the session said something").unwrap();
        (payload.seq, payload.bytes)
    }

    pub(crate) fn silent(&self) -> bool {
        self.said.is_empty()
    }

    /// Sends one payload from the server.
    pub(crate) fn says(&mut self, mut seq: u8, payload: &[u8]) {
        let mut out = Vec::new();
        write_packet(&mut out, &mut seq, payload);
        let out = self.packed(out);
        if payload == OK {
            // The session's first packet after the OK is already compressed.
            self.method = self.wanted;
        }
        self.receives(&out);
    }

    /// Sends a result set with one row.
    pub(crate) fn row(&mut self, values: &[&str]) {
        self.rows(&[values]);
    }

    /// Sends a result set in the format without DEPRECATE_EOF.
    pub(crate) fn rows(&mut self, rows: &[&[&str]]) {
        const EOF: &[u8] = &[0xfe, 0, 0, 2, 0];
        self.says(1, &[rows[0].len() as u8]);
        for (i, _) in rows[0].iter().enumerate() {
            self.says(
                2 + i as u8,
                b"\x03def\0\0\0\x01a\0\x0c\x3f\0\x15\0\0\0\x08\0\0\0\0\0",
            );
        }
        self.says(20, EOF);
        for values in rows {
            let mut row = Vec::new();
            for value in *values {
                row.push(value.len() as u8);
                row.extend_from_slice(value.as_bytes());
            }
            self.says(21, &row);
        }
        self.says(22, EOF);
    }

    pub(crate) fn receives(&mut self, mut bytes: &[u8]) {
        if let Some(mut memory) = self.session.memory() {
            let now = bytes.split_off(..bytes.len().min(memory.remaining_mut()));
            memory.put_slice(now.expect("as many as there are"));
            self.step(Input::Received);
        }
        self.session.buffer().extend_from_slice(bytes);
        self.step(Input::Received);
    }

    pub(crate) fn step(&mut self, input: Input) {
        self.session.step(input);
        while let Some(output) = self.session.poll() {
            assert_eq!(self.failed, None, "nothing comes after the end");
            match output {
                Output::Send(bytes) => match self.method {
                    None => self.said.extend_from_slice(&bytes),
                    Some(method) => {
                        let mut packed = BytesMut::from(&bytes[..]);
                        let unpacked = unpack(method, 1 << 20, &mut packed, &mut self.said);
                        unpacked.expect("all of it").expect("well formed");
                        assert!(packed.is_empty(), "commands are short");
                    }
                },
                Output::Encrypt => self.encrypted_at = Some(self.said.len()),
                Output::Established(facts) => self.established = Some(facts),
                Output::Chunk { seq, body } => self.chunks.push((seq, body)),
                Output::Checked { is_lease_free } => self.checks.push(is_lease_free),
                Output::Begun => self.begun = true,
                Output::Waits(waits) => self.waits.push(waits),
                Output::Failed(failure) => {
                    self.failed = Some(failure.text.clone());
                    self.why = Some(failure);
                }
            }
        }
    }

    /// Returns the session's failure message.
    #[track_caller]
    pub(crate) fn failure(&self) -> &str {
        self.failed.as_deref().expect("the session ended")
    }
}

/// Builds the greeting of a server with this default plugin.
pub(crate) fn greeting(version: &str, plugin: Plugin) -> Vec<u8> {
    let mut out = vec![10];
    out.extend_from_slice(version.as_bytes());
    out.extend_from_slice(&[0, 8, 0, 0, 0]);
    out.extend_from_slice(&NONCE[..8]);
    out.extend_from_slice(&[0, 0xff, 0xff, 0xff, 2, 0, 0xff, 0xdf, 21]);
    out.extend_from_slice(&[0; 10]);
    out.extend_from_slice(&NONCE[8..]);
    out.push(0);
    out.extend_from_slice(plugin.name().as_bytes());
    out.push(0);
    out
}

/// Extracts the plugin and the authentication response from our handshake response.
pub(crate) fn of_response(response: &[u8]) -> (Plugin, Vec<u8>) {
    let rest = response[32..].strip_prefix(b"repl\0").unwrap();
    let (answer, rest) = rest[1..].split_at(rest[0] as usize);
    let end = rest.iter().position(|byte| *byte == 0).unwrap();
    let plugin = Plugin::from_name(&rest[..end]).unwrap();
    assert!(rest[end..].ends_with(b"\x0c_client_role\x13binary_log_listener"));
    (plugin, answer.to_vec())
}

/// Frames these events into packets. With `semi_sync`, adds the semi-sync header, which requests an
/// acknowledgment at the end of each transaction.
pub(crate) fn stream(events: &[Vec<u8>], semi_sync: bool) -> Vec<u8> {
    let (mut out, mut seq) = (Vec::new(), 1);
    for event in events {
        let ends = event[4] == kingbus_binlog::event::kind::XID;
        let mut payload = vec![0];
        if semi_sync {
            payload.extend_from_slice(&[0xef, u8::from(ends)]);
        }
        payload.extend_from_slice(event);
        write_packet(&mut out, &mut seq, &payload);
    }
    out
}

#[test]
fn variables_are_those_that_were_asked_for_whatever_the_select_limit() {
    let mut wire = Wire::new(settings());
    wire.log_in();
    wire.next();
    wire.row(&FACTS);
    wire.next();
    wire.rows(&[&["binlog_format", "ROW"]]);
    assert!(wire.next().1.starts_with(b"\x03SET sql_select_limit = "));
    wire.says(1, OK);
    wire.next();
    let long = "x".repeat(240);
    wire.rows(&[
        &["binlog_format", "ROW"],
        &["binlog_row_metadata", "FULL"],
        &["never_asked_for", "1"],
        &["sql_mode", &long],
    ]);
    wire.set_up(&[]);
    let facts = wire.established.expect("set up");
    let expected = [
        ("binlog_format", "ROW"),
        ("binlog_row_metadata", "FULL"),
        ("sql_mode", &long),
    ];
    let known: Vec<(&str, &str)> = facts
        .variables
        .iter()
        .map(|(k, v)| (&k[..], &v[..]))
        .collect();
    assert_eq!(known, expected);
}

#[test]
fn the_facts_are_what_the_source_says() {
    let mut wire = Wire::new(settings());
    wire.log_in();
    wire.set_up(&FACTS);
    let facts = wire.established.unwrap();
    assert_eq!((facts.server_id, facts.server_uuid), (13401, UUID));
    assert_eq!(
        (&*facts.version, &*facts.binlog_checksum),
        ("9.7.4-2", "CRC32")
    );
    assert_eq!(facts.executed.count(), 8);
    assert!(facts.purged.is_empty() && facts.semi_sync);
}
