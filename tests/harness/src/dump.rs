//! Implements a binlog reader that consumes a dump as fast as it arrives and parses only the event
//! headers.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Instant;

use kingbus_base::reader::Reader;
use kingbus_binlog::event::{Checksum, GtidEvent, kind};
use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_protocol::auth::{Nonce, Password, Plugin, scramble};
use kingbus_protocol::compression::Method;
use kingbus_protocol::packet::{HEADER_LEN, PACKET_BYTES_MAX, write_packet};
use socket2::SockRef;

use crate::compressed::Wire;
use crate::mysqld::REPL;
use crate::wait;

/// Buffer size for one socket read.
const READ_BYTES: usize = 256 * 1024;
/// Socket receive buffer size for a narrow reader.
const NARROW_BYTES: usize = 64 * 1024;
/// Size of the packet header and status byte before each event.
const FRAME_BYTES: usize = HEADER_LEN + 1;

/// LONG_PASSWORD, LONG_FLAG, PROTOCOL_41, TRANSACTIONS, SECURE_CONNECTION, PLUGIN_AUTH.
const CAPABILITIES: u32 = 0x0008_a205;
const COMPRESS: u32 = 1 << 5;
const SSL: u32 = 1 << 11;
const ZSTD_COMPRESSION_ALGORITHM: u32 = 1 << 26;
const UTF8MB4: u8 = 45;
/// Size of the SSL request, which is a truncated handshake response.
const SSL_REQUEST_BYTES: usize = 32;
const COM_QUERY: u8 = 3;
const COM_BINLOG_DUMP: u8 = 0x12;
const COM_BINLOG_DUMP_GTID: u8 = 0x1e;

/// A connection with a running dump.
#[derive(Debug)]
pub struct Dump {
    stream: Wire,
    buffer: Vec<u8>,
    /// The part of the buffer that is filled but not yet parsed.
    ready: std::ops::Range<usize>,
    /// Bytes of the current packet that remain to be skipped.
    pass: usize,
    /// Whether the next packet continues the last one.
    continues: bool,
    /// Bytes read so far, after decompression.
    pub bytes: u64,
    /// When the dump was requested.
    pub asked: Instant,
}

/// The transport mode of a connection.
#[derive(Clone, Copy)]
enum Transport {
    Plain,
    Compressed(Method),
    Encrypted,
}

/// An event that the reader reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The start of a transaction.
    Gtid(Gtid),
    /// The commit of a transaction.
    Xid,
}

impl Dump {
    /// Logs in on a port of 127.0.0.1 and requests all transactions except `executed`.
    ///
    /// # Panics
    /// If the server refuses.
    pub fn start(port: u16, server_id: u32, executed: &str) -> Dump {
        Dump::on(connect(port), server_id, executed, Transport::Plain)
    }

    /// Like [`start`](Self::start), with this server UUID. It displaces a replica that has the same.
    pub fn start_as(port: u16, uuid: &str, executed: &str) -> Dump {
        let mut dump = Dump::idle(port);
        dump.introduce(1);
        dump.execute(&format!("SET @replica_uuid = '{uuid}'"));
        dump.request(1, executed);
        dump
    }

    /// Like [`start`](Self::start), as a semi-sync replica that never acknowledges.
    pub fn start_mute(port: u16, server_id: u32, executed: &str) -> Dump {
        Dump::semi_sync(connect(port), server_id, executed)
    }

    /// Requests a semi-sync dump, and returns its socket for the caller to read and acknowledge.
    pub fn semi_sync_socket(port: u16, server_id: u32, executed: &str) -> TcpStream {
        let socket = connect(port);
        Dump::semi_sync(
            socket.try_clone().expect("another handle"),
            server_id,
            executed,
        );
        socket
    }

    fn semi_sync(socket: TcpStream, server_id: u32, executed: &str) -> Dump {
        let mut dump = Dump::of(socket);
        dump.log_in(Transport::Plain);
        dump.introduce(server_id);
        dump.execute("SET @rpl_semi_sync_replica = 1");
        dump.request(server_id, executed);
        dump
    }

    /// Logs in without requesting a dump.
    pub fn idle(port: u16) -> Dump {
        let mut dump = Dump::of(connect(port));
        dump.log_in(Transport::Plain);
        dump
    }

    /// Logs in and requests everything from the start of a file, or from the first file if the name
    /// is empty.
    pub fn start_by_position(port: u16, server_id: u32, file: &str) -> Dump {
        Dump::idle(port).request_file(server_id, file)
    }

    fn request_file(mut self, server_id: u32, file: &str) -> Dump {
        self.introduce(server_id);
        let head = [COM_BINLOG_DUMP, 4, 0, 0, 0, 0, 0];
        self.send(
            0,
            &[&head[..], &server_id.to_le_bytes(), file.as_bytes()].concat(),
        );
        self
    }

    fn execute(&mut self, statement: &str) {
        self.send(0, &[&[COM_QUERY], statement.as_bytes()].concat());
        self.answer();
    }

    /// Like [`start`](Self::start), as a MariaDB replica at this GTID position.
    pub fn start_mariadb(port: u16, server_id: u32, position: &str) -> Dump {
        let mut dump = Dump::idle(port);
        dump.execute(&format!(
            "SET @mariadb_slave_capability = 4, @slave_connect_state = '{position}'"
        ));
        dump.request_file(server_id, "")
    }

    /// Returns the events from a position to the end of the binlog, after these assignments.
    pub fn events(port: u16, variables: &str, file: &str, position: u32) -> Vec<Vec<u8>> {
        const NON_BLOCK: [u8; 2] = [1, 0];
        let mut dump = Dump::idle(port);
        dump.execute(&format!(
            "SET @master_binlog_checksum = 'CRC32', {variables}"
        ));
        let request = [
            &[COM_BINLOG_DUMP][..],
            &position.to_le_bytes(),
            &NON_BLOCK,
            &[0; 4],
            file.as_bytes(),
        ];
        dump.send(0, &request.concat());
        std::iter::from_fn(|| Some(dump.answer().strip_prefix(&[0])?.to_vec())).collect()
    }

    /// Like [`start`](Self::start), with compression.
    pub fn start_compressed(port: u16, server_id: u32, executed: &str, method: Method) -> Dump {
        Dump::on(
            connect(port),
            server_id,
            executed,
            Transport::Compressed(method),
        )
    }

    /// Like [`start`](Self::start), over TLS.
    pub fn start_encrypted(port: u16, server_id: u32, executed: &str) -> Dump {
        Dump::on(connect(port), server_id, executed, Transport::Encrypted)
    }

    /// Like [`start`](Self::start), with a small receive buffer, so that the kernel buffers little
    /// unread data.
    pub fn start_narrow(port: u16, server_id: u32, executed: &str) -> Dump {
        let stream = connect(port);
        SockRef::from(&stream)
            .set_recv_buffer_size(NARROW_BYTES)
            .expect("an option of the socket");
        Dump::on(stream, server_id, executed, Transport::Plain)
    }

    fn on(stream: TcpStream, server_id: u32, executed: &str, way: Transport) -> Dump {
        let mut dump = Dump::of(stream);
        dump.log_in(way);
        dump.ask(server_id, executed);
        dump
    }

    fn of(stream: TcpStream) -> Dump {
        stream.set_nodelay(true).expect("an option of the socket");
        stream
            .set_read_timeout(Some(wait::timeout()))
            .expect("an option of the socket");
        Dump {
            stream: Wire::new(stream),
            buffer: vec![0; READ_BYTES],
            ready: 0..0,
            pass: 0,
            continues: false,
            bytes: 0,
            asked: Instant::now(),
        }
    }

    fn log_in(&mut self, way: Transport) {
        let greeting = self.answer();
        let nonce = nonce(&greeting).expect("a greeting");
        let plugin = match String::from_utf8_lossy(&greeting).contains("MariaDB") {
            true => Plugin::Native,
            false => Plugin::CachingSha2,
        };
        let response = response(plugin, &nonce, way);
        let mut seq = 1;
        if let Transport::Encrypted = way {
            self.send(seq, &response[..SSL_REQUEST_BYTES]);
            self.stream.encrypt();
            seq += 1;
        }
        self.send(seq, &response);
        // The server has cached this account's password, so fast authentication succeeds.
        while self.answer().first() != Some(&0) {}
        if let Transport::Compressed(method) = way {
            self.stream.compress(method);
        }
    }

    fn introduce(&mut self, server_id: u32) {
        for statement in [
            "SET @source_binlog_checksum = 'CRC32', @master_binlog_checksum = 'CRC32'".to_owned(),
            format!("SET @replica_uuid = '00000000-0000-0000-0000-0000{server_id:08x}'"),
        ] {
            self.execute(&statement);
        }
    }

    fn ask(&mut self, server_id: u32, executed: &str) {
        self.introduce(server_id);
        self.request(server_id, executed);
    }

    fn request(&mut self, server_id: u32, executed: &str) {
        let executed: GtidSet = executed.parse().expect("a GTID set");
        let executed = executed.encode();
        let mut dump = vec![COM_BINLOG_DUMP_GTID, 0, 0];
        dump.extend_from_slice(&server_id.to_le_bytes());
        dump.extend_from_slice(&0u32.to_le_bytes());
        dump.extend_from_slice(&4u64.to_le_bytes());
        dump.extend_from_slice(&(executed.len() as u32).to_le_bytes());
        dump.extend_from_slice(&executed);
        self.asked = Instant::now();
        self.send(0, &dump);
    }

    /// Sends bytes as they are, without waiting for a response.
    pub fn send_raw(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.stream.write_all(bytes)
    }

    fn send(&mut self, mut seq: u8, payload: &[u8]) {
        let mut packet = Vec::new();
        write_packet(&mut packet, &mut seq, payload);
        self.stream.write_all(&packet).expect("a write");
    }

    /// Reads one short packet.
    fn answer(&mut self) -> Vec<u8> {
        let mut header = [0; 4];
        self.stream.read_exact(&mut header).expect("an answer");
        let len = u32::from_le_bytes([header[0], header[1], header[2], 0]);
        let mut payload = vec![0; len as usize];
        self.stream.read_exact(&mut payload).expect("an answer");
        let text = String::from_utf8_lossy(&payload);
        assert_ne!(payload.first(), Some(&0xff), "the server refused: {text}");
        payload
    }

    /// Returns the error with which the server answers the request.
    pub fn refusal(&mut self) -> String {
        while self.ready.len() <= FRAME_BYTES {
            self.fill();
        }
        let ready = &self.buffer[self.ready.clone()];
        assert_eq!(ready[HEADER_LEN], 0xff, "the dump has started");
        String::from_utf8_lossy(&ready[FRAME_BYTES..]).into_owned()
    }

    /// Reads up to the next start or commit of a transaction.
    ///
    /// # Panics
    /// If the stream ends, times out or is refused.
    pub fn read(&mut self) -> Event {
        loop {
            let Some(head) = self.head() else {
                self.fill();
                continue;
            };
            let event = match head.kind {
                Some(kind::GTID | kind::GTID_TAGGED) => {
                    let ready = &self.buffer[self.ready.clone()];
                    let Some(event) = ready.get(FRAME_BYTES..HEADER_LEN + head.len) else {
                        self.fill();
                        continue;
                    };
                    let gtid = GtidEvent::parse(event, Checksum::Crc32).expect("a GTID event");
                    gtid.gtid.map(Event::Gtid)
                }
                Some(kind::XID) => Some(Event::Xid),
                Some(_) | None => None,
            };
            self.skip_packet(head);
            if let Some(event) = event {
                return event;
            }
        }
    }

    /// Reads up to the next start of a transaction, and returns its GTID.
    ///
    /// # Panics
    /// See [`read`](Self::read).
    pub fn read_begin(&mut self) -> Gtid {
        loop {
            if let Event::Gtid(gtid) = self.read() {
                return gtid;
            }
        }
    }

    /// Reads up to the end of a transaction, and returns its GTID.
    ///
    /// # Panics
    /// See [`read`](Self::read).
    pub fn read_gtid(&mut self) -> Gtid {
        let mut open = None;
        loop {
            match (self.read(), open) {
                (Event::Gtid(gtid), _) => open = Some(gtid),
                (Event::Xid, Some(gtid)) => return gtid,
                (Event::Xid, None) => {}
            }
        }
    }

    /// Reads until `count` transactions have started, and returns the total bytes read. It parses
    /// only lengths and types, to leave the CPU to the server.
    ///
    /// # Panics
    /// See [`read`](Self::read).
    pub fn read_transactions(&mut self, count: u64) -> u64 {
        let mut seen = 0;
        while seen < count {
            let Some(head) = self.head() else {
                self.fill();
                continue;
            };
            let begins = matches!(
                head.kind,
                Some(kind::GTID | kind::GTID_TAGGED | kind::MARIADB_GTID)
            );
            seen += u64::from(begins);
            self.skip_packet(head);
        }
        self.bytes
    }

    /// Consumes `count` transactions, totaling `bytes`, from the start of a dump, and returns the
    /// bytes read. Over TLS it decrypts only the start of the first transaction and then counts
    /// bytes, to leave the CPU to the server; nothing can be read afterwards.
    ///
    /// # Panics
    /// See [`read`](Self::read).
    pub fn take(&mut self, count: u64, bytes: u64) -> u64 {
        if self.stream.encrypted().is_none() {
            return self.read_transactions(count);
        }
        self.read_begin();
        if let Some(encrypted) = self.stream.encrypted() {
            let passed = encrypted.skip_bytes(bytes.saturating_sub(self.bytes));
            self.bytes += passed.unwrap_or_else(|e| panic!("the dump ended: {e}"));
        }
        self.bytes
    }

    /// Parses the header of the next packet, or returns `None` if too little of it has arrived.
    fn head(&self) -> Option<Head> {
        let ready = &self.buffer[self.ready.clone()];
        let &[len0, len1, len2, _, status, _, _, _, _, kind] = ready.first_chunk()?;
        let len = u32::from_le_bytes([len0, len1, len2, 0]) as usize;
        if self.continues {
            return Some(Head { len, kind: None });
        }
        let text = || String::from_utf8_lossy(&ready[FRAME_BYTES..]);
        assert_eq!(status, 0, "the dump ended: {}", text());
        Some(Head {
            len,
            kind: Some(kind),
        })
    }

    fn skip_packet(&mut self, head: Head) {
        self.continues = head.len == PACKET_BYTES_MAX;
        self.pass = HEADER_LEN + head.len;
        self.skip_bytes();
    }

    /// Skips the buffered part of the bytes to be skipped. Nothing is ready until all of them are.
    fn skip_bytes(&mut self) {
        let passed = self.pass.min(self.ready.len());
        self.ready.start += passed;
        self.pass -= passed;
    }

    /// Reads the available data, at least one byte.
    pub fn fill(&mut self) {
        self.buffer.copy_within(self.ready.clone(), 0);
        self.ready = 0..self.ready.len();
        let read = self.stream.read(&mut self.buffer[self.ready.end..]);
        let read = read.unwrap_or_else(|error| match error.kind() {
            ErrorKind::WouldBlock => wait::timed_out("the dump continues"),
            _ => panic!("cannot read the dump: {error}"),
        });
        assert!(read > 0, "the server closed the connection");
        self.ready.end += read;
        self.bytes += read as u64;
        self.skip_bytes();
    }
}

/// The header of a packet.
struct Head {
    len: usize,
    /// The type of the event that starts in this packet, or `None` for a continuation packet.
    kind: Option<u8>,
}

fn connect(port: u16) -> TcpStream {
    TcpStream::connect(("127.0.0.1", port))
        .unwrap_or_else(|e| panic!("no connection to port {port}: {e}"))
}

/// Extracts the nonce from a server's handshake.
fn nonce(greeting: &[u8]) -> Option<Nonce> {
    let mut reader = Reader::new(greeting);
    reader.u8()?;
    reader.nul_str()?;
    reader.u32()?;
    let first = reader.bytes(8)?;
    // A zero byte, capabilities, collation, status, capabilities, a length and reserved bytes.
    reader.bytes(1 + 2 + 1 + 2 + 2 + 1 + 10)?;
    let nonce = [first, reader.bytes(12)?].concat();
    nonce.try_into().ok()
}

fn response(plugin: Plugin, nonce: &Nonce, way: Transport) -> Vec<u8> {
    let scramble = scramble(plugin, nonce, &Password::new(REPL));
    let (capability, zstd_level) = match way {
        Transport::Plain => (0, None),
        Transport::Compressed(Method::Zlib) => (COMPRESS, None),
        Transport::Compressed(Method::Zstd { level }) => (ZSTD_COMPRESSION_ALGORITHM, Some(level)),
        Transport::Encrypted => (SSL, None),
    };
    let mut response = (CAPABILITIES | capability).to_le_bytes().to_vec();
    response.extend_from_slice(&(1u32 << 30).to_le_bytes());
    response.push(UTF8MB4);
    response.extend_from_slice(&[0; 23]);
    response.extend_from_slice(REPL.as_bytes());
    response.extend_from_slice(&[0, scramble.len() as u8]);
    response.extend_from_slice(&scramble);
    response.extend_from_slice(plugin.name().as_bytes());
    response.push(0);
    response.extend(zstd_level);
    response
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    /// Returns a dump from a server that sends these bytes after the login.
    fn dump(stream: Vec<u8>) -> Dump {
        let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a port");
        let port = listener.local_addr().expect("its address").port();
        thread::spawn(move || {
            let (mut client, _) = listener.accept().expect("a connection");
            client.write_all(&stream).expect("a write");
        });
        Dump::of(connect(port))
    }

    /// Builds an event of `len` bytes after its status byte, split into as many packets as
    /// necessary.
    fn event(kind: u8, len: usize) -> Vec<u8> {
        let mut payload = vec![0; 1 + len];
        payload[5] = kind;
        let mut packets = Vec::new();
        write_packet(&mut packets, &mut 0, &payload);
        packets
    }

    #[test]
    fn transactions_are_counted_past_events_of_many_packets() {
        let rows = 30;
        let mut stream = Vec::new();
        for len in [19, 300 << 10, 2 * PACKET_BYTES_MAX - 1, 40 << 20] {
            stream.extend(event(kind::GTID, 44));
            stream.extend(event(rows, len));
            stream.extend(event(kind::XID, 31));
        }
        let all = stream.len() as u64;
        stream.extend(event(kind::GTID_TAGGED, 44));
        let mut dump = dump(stream);
        assert!(dump.read_transactions(2) < all);
        assert!(dump.read_transactions(3) > all);
    }

    #[test]
    #[should_panic(expected = "purged")]
    fn server_error_is_reported() {
        let mut stream = event(kind::GTID, 44);
        write_packet(&mut stream, &mut 0, b"\xff\x94\x04#HY000purged");
        dump(stream).read_transactions(2);
    }
}
