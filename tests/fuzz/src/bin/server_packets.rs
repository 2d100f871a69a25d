//! Fuzzes the packets that a source sends: its greeting, result sets and the dump.

#![no_main]

use kingbus_base::types::Epoch;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_protocol::auth::Password;
use kingbus_protocol::encryption::{PublicKey, SslMode};
use kingbus_protocol::packet::write_packet;
use kingbus_source::{Input, Output, Session, Settings};

const GREETING: &[u8] =
    b"\x0a9.7.4\0\x08\0\0\0NR3HP:qI\0\xff\xff\xff\x02\0\xff\xdf\x15\0\0\0\0\0\0\0\0\0\0\
    Ya_9=db?Sd{`\0caching_sha2_password\0";
const OK: &[u8] = &[0, 0, 0, 2, 0, 0, 0];
const EOF: &[u8] = &[0xfe, 0, 0, 2, 0];
const COLUMN: &[u8] = b"\x03def\0\0\0\x01a\0\x0c\x3f\0\x15\0\0\0\x08\0\0\0\0\0";
const UUID: &str = "8b8b8b8b-8b8b-8b8b-8b8b-8b8b8b8b8b8b";
const FACTS: [&str; 8] = ["9.7.4", "1", UUID, "ON", "NONE", "", "", ""];

/// A session, and its last command.
struct Source(Session, Vec<u8>);

impl Source {
    fn new() -> Source {
        let settings = Settings {
            user: "repl".to_owned(),
            password: Password::new("repl"),
            server_id: 2,
            uuid: Uuid([2; 16]),
            port: 3307,
            report_host: Default::default(),
            heartbeat_ms: 1_000,
            timeout_ms: 5_000,
            semi_sync: false,
            compression: Default::default(),
            ssl_mode: SslMode::Disabled,
            public_key: PublicKey::Fetched,
            looks_for_standby: false,
            rsa_encrypt: |_, plain| Ok(plain.to_vec()),
        };
        Source(Session::new(settings, Epoch(1)), Vec::new())
    }

    fn send(&mut self, bytes: &[u8]) {
        self.0.buffer().extend_from_slice(bytes);
        self.0.step(Input::Received);
        while let Some(output) = self.0.poll() {
            match output {
                Output::Send(command) => self.1 = command.to_vec(),
                Output::Established(_) => self.0.step(Input::Dump {
                    executed: GtidSet::new(),
                    doubtful: GtidSet::new(),
                    stored: None,
                }),
                Output::Chunk { seq, .. } => self.0.step(Input::Committed { seq }),
                _ => {}
            }
        }
    }

    fn packet(&mut self, payload: &[u8]) {
        let mut bytes = Vec::new();
        write_packet(&mut bytes, &mut 0, payload);
        self.send(&bytes);
    }

    /// Answers the session's commands until it requests the dump.
    fn set_up(&mut self) {
        const COM_BINLOG_DUMP_GTID: u8 = 0x1e;
        for _ in 0..50 {
            match &self.1[4..] {
                [COM_BINLOG_DUMP_GTID, ..] => return,
                command if command.starts_with(b"\x03SELECT VERSION()") => {
                    let row = FACTS.map(|text| [&[text.len() as u8], text.as_bytes()].concat());
                    self.packet(&[FACTS.len() as u8]);
                    FACTS.iter().for_each(|_| self.packet(COLUMN));
                    [EOF, &row.concat(), EOF]
                        .iter()
                        .for_each(|one| self.packet(one));
                }
                _ => self.packet(OK),
            }
        }
        panic!("the session does not request a dump");
    }
}

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    Source::new().packet(bytes);
    for known in [&[GREETING][..], &[GREETING, OK]] {
        let mut source = Source::new();
        known.iter().for_each(|payload| source.packet(payload));
        source.send(bytes);
    }
    let mut source = Source::new();
    [GREETING, OK]
        .iter()
        .for_each(|payload| source.packet(payload));
    source.set_up();
    let rotate = kingbus_binlog::event::make_rotate(1, "binlog.000001", 4, false);
    for event in [&rotate[..]].into_iter().chain(kingbus_fuzz::events(bytes)) {
        source.packet(&[&[0], event].concat());
    }
    source.send(bytes);
});
