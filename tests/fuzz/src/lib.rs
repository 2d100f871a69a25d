//! Provides the sessions and event streams that the fuzz targets feed.

use std::sync::Arc;

use kingbus_base::budget::Budget;
use kingbus_binlog::event::{Header, MAGIC};
use kingbus_binlog::gtid::Uuid;
use kingbus_protocol::auth::{Nonce, Password, Plugin, scramble};
use kingbus_protocol::compression::Algorithms;
use kingbus_protocol::packet::write_packet;
use kingbus_server::{Account, Greeting, Identity, Input, NodeReply, Output, Session, Tls};

const NONCE: Nonce = *b"NR3HP:qIYa_9=db?Sd{`";
const UNIX_TIME: u64 = 1_795_199_544;

/// Splits a binlog file into whole events, as ingest guarantees them. Stops at the first invalid one.
pub fn events(file: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = file.strip_prefix(&MAGIC).unwrap_or(file);
    std::iter::from_fn(move || rest.split_off(..Header::parse(rest)?.len as usize))
}

/// A connection to the MySQL port.
pub struct Connection(Session);

impl Connection {
    /// Returns a connection that has been greeted.
    pub fn greeted() -> Connection {
        let identity = Identity {
            server_id: 1,
            server_uuid: Uuid([1; 16]),
        };
        let password = Password::new("secret");
        let account = Account::new("repl", &password).and_operator("admin", &password);
        let greeting = Greeting {
            version: "9.7.4".to_owned(),
            binlog_checksum: "NONE".to_owned(),
            variables: Default::default(),
            hostname: "node".to_owned(),
            port: 3307,
            connection_id: 1,
            scramble: NONCE,
            seed: [7; 32],
            compression: Algorithms::all(),
            tls: Tls::None,
        };
        let account = Arc::new(account);
        let mut session = Session::new(identity, account, None, "127.0.0.1:1", Ok(greeting));
        session.set_budget(Budget::new(16 << 20));
        Connection(session)
    }

    /// Returns a connection of an administrator with these capabilities besides the basic ones.
    pub fn logged_in(capabilities: u32) -> Connection {
        let mut login = (0x0008_8200 | capabilities).to_le_bytes().to_vec();
        login.extend([0, 0, 0, 1, 45].into_iter().chain([0; 23]));
        login.extend(b"admin\0\x20");
        login.extend(scramble(
            Plugin::CachingSha2,
            &NONCE,
            &Password::new("secret"),
        ));
        login.extend(b"caching_sha2_password\0");
        let mut connection = Connection::greeted();
        connection.packet(1, &login);
        assert!(connection.0.is_logged_in());
        connection
    }

    /// Sends one payload.
    pub fn packet(&mut self, mut seq: u8, payload: &[u8]) {
        let mut bytes = Vec::new();
        write_packet(&mut bytes, &mut seq, payload);
        self.send(&bytes);
    }

    /// Sends raw bytes, and confirms every request to the node.
    pub fn send(&mut self, bytes: &[u8]) {
        let (session, unix_time) = (&mut self.0, UNIX_TIME);
        session.step(Input::Received { bytes, unix_time });
        while let Some(output) = session.poll() {
            let (has_slot, told) = (true, NodeReply::Done);
            match output {
                Output::LogIn => session.step(Input::Admitted {
                    has_slot,
                    unix_time,
                }),
                Output::Ask(_) => session.step(Input::NodeReply { told, unix_time }),
                _ => {}
            }
        }
    }
}
