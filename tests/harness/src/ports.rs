//! Allocates TCP ports that no other test uses.

use std::fs::{self, File};
use std::net::TcpListener;
use std::sync::{LazyLock, Mutex};

use crate::report;
use crate::scratch::cache;

/// The first port. All ports are below the kernel's ephemeral range.
const FIRST: u16 = 20_000;
/// Number of ports that a process reserves at a time.
const BLOCK: u16 = 40;
/// Number of blocks.
const BLOCKS: u16 = 250;

/// This process's port blocks, each reserved by a file lock for the lifetime of the process.
struct Taken {
    locks: Vec<File>,
    next: u16,
    end: u16,
}

static TAKEN: LazyLock<Mutex<Taken>> = LazyLock::new(|| {
    Mutex::new(Taken {
        locks: Vec::new(),
        next: 0,
        end: 0,
    })
});

/// Returns a free TCP port on 127.0.0.1 that has not been handed out before.
///
/// # Panics
/// If all ports are taken.
pub fn free() -> u16 {
    let mut taken = TAKEN.lock().expect("no panic while it is locked");
    loop {
        while taken.next < taken.end {
            let port = taken.next;
            taken.next += 1;
            if TcpListener::bind(("127.0.0.1", port)).is_ok() {
                return port;
            }
        }
        let (lock, first) = take_block();
        taken.locks.push(lock);
        taken.next = first;
        taken.end = first + BLOCK;
    }
}

/// Listens on a [free] port, without blocking.
pub fn listen() -> (TcpListener, u16) {
    let port = free();
    let listener = TcpListener::bind(("127.0.0.1", port))
        .unwrap_or_else(|e| report::transient(&format!("lost the race for port {port}: {e}")));
    listener
        .set_nonblocking(true)
        .expect("a non-blocking listener");
    (listener, port)
}

/// Returns the bytes in flight to and from the local server on this port, that is, written by one
/// end and not yet read by the other (`/proc/net/tcp`, proc(5)).
///
/// # Panics
/// If the kernel's connection table cannot be read.
pub fn queued_bytes(port: u16) -> u64 {
    let of = |table| {
        let text = fs::read_to_string(table).expect("the kernel's table of connections");
        let queued = text.lines().filter_map(|line| queued_of(line, port));
        queued.sum::<u64>()
    };
    of("/proc/net/tcp") + of("/proc/net/tcp6")
}

/// Returns the queued bytes for one end of a connection, or `None` if it does not involve the port.
fn queued_of(line: &str, port: u16) -> Option<u64> {
    const ESTABLISHED: &str = "01";
    let mut fields = line.split_whitespace().skip(1);
    let ends = [fields.next()?, fields.next()?];
    let port = format!(":{port:04X}");
    if fields.next()? != ESTABLISHED || !ends.iter().any(|end| end.ends_with(&port)) {
        return None;
    }
    let (unsent, unread) = fields.next()?.split_once(':')?;
    let bytes = |hex| u64::from_str_radix(hex, 16).ok();
    Some(bytes(unsent)? + bytes(unread)?)
}

fn take_block() -> (File, u16) {
    let directory = cache().join("ports");
    fs::create_dir_all(&directory).expect("a directory for port locks");
    for block in 0..BLOCKS {
        let first = FIRST + block * BLOCK;
        let file = File::create(directory.join(first.to_string())).expect("a file for a port lock");
        if file.try_lock().is_ok() {
            return (file, first);
        }
    }
    panic!("all blocks of ports are taken; see {}", directory.display());
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpStream;

    use super::*;
    use crate::wait;

    #[test]
    fn what_nobody_has_read_yet_is_queued() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a port");
        let port = listener.local_addr().expect("its address").port();
        let mut client = TcpStream::connect(("127.0.0.1", port)).expect("a connection");
        let (mut server, _) = listener.accept().expect("a connection");
        assert_eq!(queued_bytes(port), 0);
        server.write_all(&[1; 5000]).expect("written");
        client.read_exact(&mut [0; 2000]).expect("read");
        // Bytes count at both ends until the kernel has acknowledged them.
        wait::until("3000 bytes are left", || {
            (queued_bytes(port) == 3000).then_some(())
        });
    }
}
