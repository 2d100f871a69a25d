//! Records all traffic between two programs through a local proxy.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

/// Forwards connections to a port and records the traffic. Returns the proxy's port and the
/// recording.
pub fn record_traffic(to: u16) -> (u16, Arc<Mutex<Vec<u8>>>) {
    let seen = Arc::<Mutex<Vec<u8>>>::default();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let kept = seen.clone();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(("127.0.0.1", to)) else {
                continue;
            };
            let ends = [(&client, &server), (&server, &client)];
            for (from, to) in ends.map(|(from, to)| (from.try_clone(), to.try_clone())) {
                let (from, to) = (from.expect("a socket"), to.expect("a socket"));
                let kept = kept.clone();
                thread::spawn(move || pass(from, to, &kept));
            }
        }
    });
    (port, seen)
}

fn pass(mut from: TcpStream, mut to: TcpStream, seen: &Mutex<Vec<u8>>) {
    let mut bytes = [0; 4096];
    while let Ok(len @ 1..) = from.read(&mut bytes) {
        seen.lock()
            .expect("no panic")
            .extend_from_slice(&bytes[..len]);
        if to.write_all(&bytes[..len]).is_err() {
            break;
        }
    }
    // When either side closes, close the other one too.
    let _ = to.shutdown(std::net::Shutdown::Both);
}

/// Whether the recorded traffic contains `text`.
pub fn contains_text(seen: &Mutex<Vec<u8>>, text: &str) -> bool {
    let seen = seen.lock().expect("no panic");
    seen.windows(text.len())
        .any(|bytes| bytes == text.as_bytes())
}
