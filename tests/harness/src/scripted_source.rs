//! Plays a semi-sync source with a synthetic binlog, for tests that need hundreds of sources.

use std::io::{self, BufWriter, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use kingbus_base::reader::put_lenenc;
use kingbus_binlog::event::{make_heartbeat_v2, make_rotate};
use kingbus_binlog::gtid::{GtidSet, Tsid, Uuid};
use kingbus_protocol::packet::write_packet;
use serde_json::{Value, json};

use crate::synthetic::{self, SERVER_ID, TRANSACTION_BYTES, VERSION};

const FILE: &str = "binlog.000001";
const HEARTBEAT: Duration = Duration::from_millis(250);
const OK: &[u8] = &[0, 0, 0, 2, 0, 0, 0];
const EOF: &[u8] = &[0xfe, 0, 0, 2, 0];

/// A source that accepts any login. Its threads end with the process.
pub struct ScriptedSource {
    port: u16,
    uuid: Uuid,
    progress: Mutex<Progress>,
    written: Condvar,
    acknowledged: Condvar,
}

#[derive(Default)]
struct Progress {
    written: u64,
    acknowledged: u64,
    /// A new dump ends the previous one.
    dump: Option<TcpStream>,
}

impl ScriptedSource {
    pub fn start() -> Arc<ScriptedSource> {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("an address").port();
        let uuid = Uuid(u128::from(port).to_be_bytes());
        let source = Arc::new(ScriptedSource {
            port,
            uuid,
            progress: Mutex::default(),
            written: Condvar::new(),
            acknowledged: Condvar::new(),
        });
        let served = source.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let served = served.clone();
                thread::spawn(move || served.serve(stream));
            }
        });
        source
    }

    /// Returns its settings, as for `PUT /v1/source`.
    pub fn settings(&self) -> Value {
        json!({ "host": "127.0.0.1", "port": self.port, "user": "any", "password": "any" })
    }

    pub fn executed(&self) -> String {
        let (mut set, written) = (GtidSet::new(), self.progress().written);
        if written > 0 {
            set.add_range(Tsid::untagged(self.uuid), 1, written);
        }
        set.to_string()
    }

    /// Writes transactions of 4 KiB each to the binlog.
    pub fn write(&self, count: u64) {
        self.progress().written += count;
        self.written.notify_all();
    }

    /// Waits up to `bound` until everything is acknowledged, and returns whether it is.
    pub fn is_acknowledged(&self, bound: Duration) -> bool {
        let waited = self
            .acknowledged
            .wait_timeout_while(self.progress(), bound, |now| now.acknowledged < now.written);
        !waited.expect("no thread panics").1.timed_out()
    }

    /// Commits one transaction, and returns how long that took.
    pub fn commit(&self) -> Duration {
        let start = Instant::now();
        self.write(1);
        assert!(
            self.is_acknowledged(Duration::from_secs(120)),
            "no acknowledgement at port {}",
            self.port
        );
        start.elapsed()
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().expect("no thread panics")
    }

    fn serve(self: Arc<Self>, mut stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let flags = b"\0\x01\0\0\0nonce123\0\xff\xf7\xff\x02\0\xff\xdf\x15\0\0\0\0\0\0\0\0\0\0";
        let greeting = [
            &[10],
            VERSION.as_bytes(),
            flags,
            b"456789012345\0caching_sha2_password\0",
        ]
        .concat();
        send(&mut stream, 0, &[greeting])?;
        receive(&mut stream)?;
        send(&mut stream, 2, &[vec![1, 3], OK.to_vec()])?;
        let known = loop {
            let reply = match &receive(&mut stream)?[..] {
                [0x03, sql @ ..] => self.answer(&String::from_utf8_lossy(sql)),
                [0x1e, request @ ..] => {
                    break GtidSet::decode(&request[22..]).expect("a GTID set").count();
                }
                _ => vec![OK.to_vec()],
            };
            send(&mut stream, 1, &reply)?;
        };
        if let Some(previous) = self.progress().dump.replace(stream.try_clone()?) {
            drop(previous.shutdown(Shutdown::Both));
        }
        let (source, to) = (self.clone(), stream.try_clone()?);
        thread::spawn(move || source.dump(to, known));
        loop {
            // The header of the file is shorter than a transaction.
            let position =
                u64::from_le_bytes(receive(&mut stream)?[1..9].try_into().expect("a position"));
            let mut progress = self.progress();
            progress.acknowledged = progress
                .acknowledged
                .max(position / TRANSACTION_BYTES as u64);
            self.acknowledged.notify_all();
        }
    }

    fn answer(&self, sql: &str) -> Vec<Vec<u8>> {
        match sql {
            _ if sql.starts_with("SET") => vec![OK.to_vec()],
            _ if sql.starts_with("SELECT VERSION(), @@GLOBAL.SERVER_ID") => row(&[
                VERSION,
                &SERVER_ID.to_string(),
                &self.uuid.to_string(),
                "ON",
                "CRC32",
                "",
                &self.executed(),
                "",
            ]),
            _ if sql.starts_with("SHOW GLOBAL VARIABLES") => {
                row(&["rpl_semi_sync_source_enabled", "ON"])
            }
            _ if sql.contains("GET_LOCK") || sql.ends_with("rpl_semi_sync_source_enabled") => {
                row(&["1"])
            }
            _ => vec![b"\xff\xcb\x04#42000Access denied".to_vec()],
        }
    }

    fn dump(&self, to: TcpStream, mut sent: u64) -> io::Result<()> {
        let (mut to, mut seq, mut events) = (BufWriter::with_capacity(64 << 10, to), 1, Vec::new());
        let head = synthetic::file_header(&GtidSet::new());
        let position = |sent| 4 + head.len() as u64 + sent * TRANSACTION_BYTES as u64;
        send_events(
            &mut to,
            &mut seq,
            &[&make_rotate(SERVER_ID, FILE, 4, true)[..], &head].concat(),
            false,
        )?;
        let mut written = sent;
        loop {
            if written == sent {
                send_events(
                    &mut to,
                    &mut seq,
                    &make_heartbeat_v2(SERVER_ID, FILE, position(sent), true),
                    false,
                )?;
            }
            while sent < written {
                events.clear();
                synthetic::transaction(&mut events, position(sent), self.uuid, sent + 1);
                sent += 1;
                send_events(&mut to, &mut seq, &events, true)?;
            }
            to.flush()?;
            let waited = self
                .written
                .wait_timeout_while(self.progress(), HEARTBEAT, |now| now.written == sent);
            written = waited.expect("no thread panics").0.written;
        }
    }
}

fn row(values: &[&str]) -> Vec<Vec<u8>> {
    let (mut packets, mut row) = (vec![vec![values.len() as u8]], Vec::new());
    for value in values {
        packets.push(b"\x03def\0\0\0\x01a\0\x0c\x3f\0\x15\0\0\0\xfd\0\0\0\0\0".to_vec());
        put_lenenc(&mut row, value.len() as u64);
        row.extend(value.bytes());
    }
    packets.extend([EOF.to_vec(), row, EOF.to_vec()]);
    packets
}

/// Sends each event as a packet. With `waits`, the last one asks for an acknowledgement.
fn send_events(
    to: &mut impl Write,
    seq: &mut u8,
    mut events: &[u8],
    waits: bool,
) -> io::Result<()> {
    while let Some(len) = events.get(9..13) {
        let len = u32::from_le_bytes(len.try_into().expect("four bytes"));
        let ([a, b, c, _], event) = (
            (len + 3).to_le_bytes(),
            events.split_off(..len as usize).expect("it is whole"),
        );
        to.write_all(&[a, b, c, *seq, 0, 0xef, u8::from(waits && events.is_empty())])?;
        to.write_all(event)?;
        *seq = seq.wrapping_add(1);
    }
    Ok(())
}

fn send(to: &mut TcpStream, mut seq: u8, payloads: &[Vec<u8>]) -> io::Result<()> {
    let mut out = Vec::new();
    payloads
        .iter()
        .for_each(|payload| write_packet(&mut out, &mut seq, payload));
    to.write_all(&out)
}

fn receive(from: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut head = [0; 4];
    from.read_exact(&mut head)?;
    let mut payload = vec![0; u32::from_le_bytes(head) as usize & 0xff_ffff];
    from.read_exact(&mut payload).map(|()| payload)
}
