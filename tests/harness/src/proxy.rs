//! Implements a TCP proxy that simulates network partitions, latency, low bandwidth and lost
//! replies.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};
use std::{fs, thread};

use crate::ports;

/// Interval at which a waiting thread checks the mode.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Bytes forwarded at a time.
const BUFFER_BYTES: usize = 64 * 1024;
/// Maximum number of delayed buffers in flight, per connection and direction.
const PIECES_MAX: usize = 1_024;
/// Bytes delivered at a time if the rate is limited.
const PACKET_BYTES: usize = 4_096;
/// A read of this size is part of a long message.
const LONG_BYTES: usize = 16_000;

/// How the proxy treats traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Mode {
    /// Traffic is forwarded.
    Pass,
    /// Traffic is blackholed, as when a cable is pulled: connections stay open but nothing arrives.
    Blackhole,
    /// Existing and new connections are closed.
    Closed,
}

#[derive(Debug)]
struct Shared {
    mode: AtomicU8,
    /// Connections are closed after this many more bytes from the target.
    bytes_left: AtomicU64,
    /// One-way delay in microseconds.
    delay_us: AtomicU64,
    /// Bytes per second for each connection and direction, or 0 for no limit.
    bytes_s: AtomicU64,
    forwarded: AtomicU64,
    stalls_long: AtomicBool,
    /// The reply to the next request that contains this text is lost.
    doomed_request: Mutex<Option<String>>,
    /// Requests that contain this text are not delivered.
    dropped_request: Mutex<Option<String>>,
    target: AtomicU16,
    /// Held by the one thread that polls for the end of a blackhole. Thousands would use up the CPU.
    polling: Mutex<()>,
    end: AtomicBool,
}

impl Shared {
    fn passing() -> Arc<Shared> {
        Arc::new(Shared {
            mode: AtomicU8::new(Mode::Pass as u8),
            bytes_left: AtomicU64::new(u64::MAX),
            delay_us: AtomicU64::new(0),
            bytes_s: AtomicU64::new(0),
            target: AtomicU16::new(0),
            forwarded: AtomicU64::new(0),
            stalls_long: AtomicBool::new(false),
            doomed_request: Mutex::new(None),
            dropped_request: Mutex::new(None),
            polling: Mutex::new(()),
            end: AtomicBool::new(false),
        })
    }

    fn mode(&self) -> Mode {
        match self.mode.load(Ordering::SeqCst) {
            0 => Mode::Pass,
            1 => Mode::Blackhole,
            _ => Mode::Closed,
        }
    }

    /// Whether the reply to this request must be lost. That happens only once.
    fn dooms(&self, request: &[u8]) -> bool {
        let mut doomed = self.doomed_request.lock().expect("not poisoned");
        let is_meant = |text: &mut String| String::from_utf8_lossy(request).contains(&*text);
        doomed.take_if(is_meant).is_some()
    }

    fn drops(&self, request: &[u8]) -> bool {
        let dropped = self.dropped_request.lock().expect("not poisoned");
        dropped
            .as_ref()
            .is_some_and(|text| String::from_utf8_lossy(request).contains(text))
    }

    fn wait_while_blackholed(&self) {
        if self.mode() != Mode::Blackhole {
            return;
        }
        let _polling = self.polling.lock().expect("not poisoned");
        while self.mode() == Mode::Blackhole && !self.ended() {
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn ended(&self) -> bool {
        self.end.load(Ordering::SeqCst)
    }
}

/// A proxy on 127.0.0.1, which stops when it is dropped.
#[derive(Debug)]
pub struct Proxy {
    port: u16,
    shared: Arc<Shared>,
}

impl Proxy {
    /// Starts a proxy to a port of 127.0.0.1.
    pub fn start(target: u16) -> Proxy {
        Proxy::start_for(target, None)
    }

    /// Like [`start`](Self::start). If a process is given, only its connections are cut or delayed.
    pub fn start_for(target: u16, process: Option<u32>) -> Proxy {
        let (listener, port) = ports::listen();
        let shared = Shared::passing();
        let for_thread = Arc::clone(&shared);
        shared.target.store(target, Ordering::Relaxed);
        thread::spawn(move || accept(&listener, &for_thread, process));
        Proxy { port, shared }
    }

    /// Sends new connections to another port, as a change of a DNS name does.
    pub fn move_to(&self, target: u16) {
        self.shared.target.store(target, Ordering::Relaxed);
    }

    /// Returns the proxy's port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Sets the mode, including for open connections.
    pub fn set(&self, mode: Mode) {
        self.shared.mode.store(mode as u8, Ordering::SeqCst);
    }

    /// Sets the one-way delay.
    pub fn set_delay(&self, delay: Duration) {
        let delay_us = delay.as_micros() as u64;
        self.shared.delay_us.store(delay_us, Ordering::SeqCst);
    }

    /// Limits each connection to this many bytes per second.
    pub fn set_rate(&self, bytes_s: u64) {
        self.shared.bytes_s.store(bytes_s, Ordering::SeqCst);
    }

    /// Sets whether a connection stalls at its first long message, as on a path with a wrong MTU.
    pub fn stall_long_messages(&self, stalls: bool) {
        self.shared.stalls_long.store(stalls, Ordering::SeqCst);
    }

    /// Returns the number of bytes that have been accepted for delivery.
    pub fn forwarded(&self) -> u64 {
        self.shared.forwarded.load(Ordering::SeqCst)
    }

    /// Closes the connections once, after `bytes` more bytes from the target. Later connections are
    /// unaffected.
    pub fn close_once_after(&self, bytes: u64) {
        self.shared.bytes_left.store(bytes, Ordering::SeqCst);
    }

    /// Forwards the next unencrypted request that contains `text`, and closes its connection instead
    /// of delivering the reply.
    pub fn lose_reply_to(&self, text: &str) {
        *self.shared.doomed_request.lock().expect("not poisoned") = Some(text.to_owned());
    }

    /// Discards every unencrypted request that contains `text`.
    pub fn drop_requests_with(&self, text: &str) {
        *self.shared.dropped_request.lock().expect("not poisoned") = Some(text.to_owned());
    }

    /// Cancels [`lose_reply_to`](Self::lose_reply_to), and returns whether no request had matched yet.
    pub fn cancel_lost_reply(&self) -> bool {
        let mut doomed = self.shared.doomed_request.lock().expect("not poisoned");
        doomed.take().is_some()
    }

    /// Whether the requested close has happened.
    pub fn was_closed(&self) -> bool {
        self.shared.bytes_left.load(Ordering::SeqCst) == u64::MAX
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.end.store(true, Ordering::SeqCst);
    }
}

fn accept(listener: &TcpListener, shared: &Arc<Shared>, process: Option<u32>) {
    let of_others = Shared::passing();
    while !shared.ended() {
        match listener.accept() {
            Ok((client, from)) => {
                let target = shared.target.load(Ordering::Relaxed);
                let is_meant = process.is_none_or(|process| has_port(process, from.port()));
                let shared = Arc::clone(if is_meant { shared } else { &of_others });
                thread::spawn(move || connect(client, target, &shared));
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => thread::sleep(POLL_INTERVAL),
            Err(_) => break,
        }
    }
    of_others.end.store(true, Ordering::SeqCst);
}

/// Whether a process has a TCP socket with this local port.
fn has_port(process: u32, port: u16) -> bool {
    let open = fs::read_dir(format!("/proc/{process}/fd"))
        .into_iter()
        .flatten();
    let open: Vec<_> = open
        .filter_map(|entry| fs::read_link(entry.ok()?.path()).ok())
        .collect();
    let sockets = fs::read_to_string("/proc/net/tcp").expect("the machine's sockets");
    sockets.lines().skip(1).any(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (local, inode) = (fields[1], fields[9]);
        local.ends_with(&format!(":{port:04X}"))
            && open.contains(&format!("socket:[{inode}]").into())
    })
}

fn connect(client: TcpStream, target: u16, shared: &Arc<Shared>) {
    // While traffic is blackholed, do not even connect to the target.
    shared.wait_while_blackholed();
    if shared.mode() == Mode::Closed || shared.ended() {
        return;
    }
    let address = SocketAddr::from(([127, 0, 0, 1], target));
    let Ok(server) = TcpStream::connect_timeout(&address, Duration::from_secs(5)) else {
        return;
    };
    let (Ok(client_too), Ok(server_too)) = (client.try_clone(), server.try_clone()) else {
        return;
    };
    for stream in [&client, &server] {
        let _ = stream.set_nodelay(true);
        let _ = stream.set_read_timeout(Some(POLL_INTERVAL));
    }
    let for_thread = Arc::clone(shared);
    let is_doomed = Arc::new(AtomicBool::new(false));
    let is_doomed_too = Arc::clone(&is_doomed);
    thread::spawn(move || pump(client_too, server_too, &for_thread, false, &is_doomed_too));
    pump(server, client, shared, true, &is_doomed);
}

/// Forwards bytes until either side closes or the connection must be cut.
fn pump(
    mut from: TcpStream,
    to: TcpStream,
    shared: &Arc<Shared>,
    is_reply: bool,
    is_doomed: &AtomicBool,
) {
    let (pieces, arriving) = mpsc::sync_channel(PIECES_MAX);
    let (Ok(far_end), for_thread) = (to.try_clone(), Arc::clone(shared)) else {
        return;
    };
    let arrival = thread::spawn(move || arrive(&arriving, far_end, &for_thread));
    let mut buffer = vec![0; BUFFER_BYTES];
    while !shared.ended() && shared.mode() != Mode::Closed {
        if shared.mode() == Mode::Blackhole {
            shared.wait_while_blackholed();
            continue;
        }
        let read = match from.read(&mut buffer) {
            Ok(0) => break,
            Ok(read) => read,
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => continue,
            Err(_) => break,
        };
        if is_reply && (is_doomed.load(Ordering::SeqCst) || !count(shared, read)) {
            break;
        }
        if !is_reply && shared.drops(&buffer[..read]) {
            continue;
        }
        if !is_reply && shared.dooms(&buffer[..read]) {
            is_doomed.store(true, Ordering::SeqCst);
        }
        shared.wait_while_blackholed();
        while read >= LONG_BYTES && shared.stalls_long.load(Ordering::SeqCst) && !shared.ended() {
            thread::sleep(POLL_INTERVAL);
        }
        shared.forwarded.fetch_add(read as u64, Ordering::SeqCst);
        let delay = Duration::from_micros(shared.delay_us.load(Ordering::SeqCst));
        let piece = (Instant::now() + delay, buffer[..read].to_vec());
        if pieces.send(piece).is_err() {
            break;
        }
    }
    // Deliver the bytes that are still in flight.
    drop(pieces);
    let _ = arrival.join();
    let _ = from.shutdown(Shutdown::Both);
    let _ = to.shutdown(Shutdown::Both);
}

/// Writes each buffer when it is due.
fn arrive(pieces: &mpsc::Receiver<(Instant, Vec<u8>)>, mut to: TcpStream, shared: &Shared) {
    for (due, bytes) in pieces {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        // Bytes read after the cut must not be delivered either.
        if shared.mode() == Mode::Closed || deliver(&bytes, &mut to, shared).is_err() {
            return;
        }
    }
}

/// Writes a buffer at the configured rate.
fn deliver(bytes: &[u8], to: &mut TcpStream, shared: &Shared) -> std::io::Result<()> {
    let bytes_s = shared.bytes_s.load(Ordering::SeqCst);
    if bytes_s == 0 {
        return to.write_all(bytes);
    }
    for packet in bytes.chunks(PACKET_BYTES) {
        thread::sleep(Duration::from_micros(
            packet.len() as u64 * 1_000_000 / bytes_s,
        ));
        to.write_all(packet)?;
    }
    Ok(())
}

/// Counts down the remaining bytes. Returns false if the connection must be closed now.
fn count(shared: &Shared, bytes: usize) -> bool {
    let left = shared.bytes_left.load(Ordering::SeqCst);
    if left == u64::MAX {
        return true;
    }
    let after = left.saturating_sub(bytes as u64);
    let after = if after == 0 { u64::MAX } else { after };
    shared.bytes_left.store(after, Ordering::SeqCst);
    after != u64::MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delayed_data_arrives_intact_and_in_order() {
        let delay = Duration::from_millis(50);
        let target = TcpListener::bind(("127.0.0.1", 0)).expect("a port");
        let proxy = Proxy::start(target.local_addr().expect("an address").port());
        proxy.set_delay(delay);
        let begin = Instant::now();
        let mut client = TcpStream::connect(("127.0.0.1", proxy.port())).expect("a connection");
        for piece in [&b"one"[..], b"two", &[7; 200_000]] {
            client.write_all(piece).expect("written");
        }
        drop(client);
        let (mut stream, _) = target.accept().expect("a connection");
        let mut arrived = Vec::new();
        stream.read_to_end(&mut arrived).expect("read");
        assert!(begin.elapsed() >= delay);
        assert_eq!(arrived.len(), 6 + 200_000);
        assert!(arrived.starts_with(b"onetwo"));
    }
}
