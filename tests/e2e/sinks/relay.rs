//! Implements a Kafka proxy that holds back single requests, and delivers them later.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;

use kingbus_harness::wait;

#[derive(Clone, Copy)]
pub(crate) enum Trap {
    /// A produce request with this text. Its sender keeps waiting.
    Produce(&'static str),
    /// A produce request for this topic. The broker gets it with an unknown topic, and then the next
    /// request as it is, as if the topic had appeared between the two.
    TooEarly(&'static str),
    /// A commit. Its sender keeps waiting.
    Commit,
    /// A commit, whose connection breaks.
    BrokenCommit,
}

type Armed = Mutex<Option<(Trap, mpsc::Sender<Vec<u8>>)>>;

pub(crate) struct Relay {
    pub port: u16,
    broker: u16,
    armed: Arc<Armed>,
}

impl Relay {
    pub(crate) fn start(broker: u16) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let armed = Arc::<Armed>::default();
        let shared = armed.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let armed = shared.clone();
                thread::spawn(move || forward(&client, broker, &armed));
            }
        });
        Relay {
            port,
            broker,
            armed,
        }
    }

    /// Returns the first such request after `cause`, which the broker has not received.
    pub(crate) fn catch(&self, trap: Trap, cause: impl FnOnce()) -> Vec<u8> {
        let (sender, caught) = mpsc::channel();
        *self.armed.lock().expect("no panic") = Some((trap, sender));
        cause();
        wait::until("the request is caught", || caught.try_recv().ok())
    }

    /// Returns once the broker has answered it.
    pub(crate) fn deliver(&self, request: &[u8]) {
        let mut broker = TcpStream::connect(("127.0.0.1", self.broker)).expect("a connection");
        broker.write_all(request).expect("sent");
        read_frame(&broker).expect("a response");
    }
}

impl Trap {
    fn matches(self, request: &[u8]) -> bool {
        const PRODUCE: [u8; 2] = [0, 0];
        const END_TXN: [u8; 2] = [0, 26];
        match self {
            Trap::Produce(text) | Trap::TooEarly(text) => {
                request[4..6] == PRODUCE && String::from_utf8_lossy(request).contains(text)
            }
            Trap::Commit | Trap::BrokenCommit => request[4..6] == END_TXN,
        }
    }
}

fn forward(client: &TcpStream, port: u16, armed: &Armed) -> io::Result<()> {
    let broker = TcpStream::connect(("127.0.0.1", port))?;
    thread::scope(|scope| {
        scope.spawn(|| io::copy(&mut &broker, &mut &*client));
        while let Ok(request) = read_frame(client) {
            let sprung = armed
                .lock()
                .expect("no panic")
                .take_if(|(trap, _)| trap.matches(&request));
            let Some((trap, caught)) = sprung else {
                (&broker).write_all(&request)?;
                continue;
            };
            if let Trap::TooEarly(topic) = trap {
                let mut held = request.clone();
                let at = request
                    .windows(topic.len())
                    .position(|name| name == topic.as_bytes());
                held[at.expect("it has matched")] = b'_';
                loop {
                    let next = read_frame(client)?;
                    held.extend(&next);
                    if trap.matches(&next) {
                        break;
                    }
                }
                (&broker).write_all(&held)?;
            }
            caught.send(request).expect("the test waits");
            if let Trap::BrokenCommit = trap {
                break;
            }
        }
        broker.shutdown(Shutdown::Both)
    })
}

/// Returns a message with its length.
fn read_frame(mut stream: &TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut body = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut body)?;
    Ok([&length[..], &body].concat())
}
