//! Runs client connections on one thread per CPU, up to a limit. Each thread owns its connections.
//!
//! A multi-threaded runtime wakes a second worker to look for more work whenever the first has
//! some. That is one extra wakeup per commit, just when the CPU is needed most.

use std::net::SocketAddr;
use std::sync::Arc;

use kingbus_platform::lobby::Ticket;
use kingbus_platform::os::{self, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tracing::info;

use super::Port;
use super::shared_packets::Shared;

/// Enough to saturate any network. Each thread also uses a few file descriptors.
const THREADS_MAX: usize = 16;

/// An accepted connection waiting to be served.
pub(crate) struct Accepted {
    pub(crate) port: Arc<Port>,
    pub(crate) stream: TcpStream,
    pub(crate) address: SocketAddr,
    pub(crate) number: u32,
    /// Held until the client logs in or disconnects.
    pub(crate) pending_login: Ticket,
}

/// The pool of client threads.
pub(crate) struct Threads(Vec<Clients>);

struct Clients {
    /// Bounded in practice, because only admitted connections are queued.
    to: mpsc::UnboundedSender<(Accepted, Arc<()>)>,
    /// Each connection holds a clone, which counts them.
    held: Arc<()>,
    thread: os::Thread,
}

impl Threads {
    /// Starts the threads for a machine with `processors` CPUs.
    pub(crate) fn start(processors: usize) -> Threads {
        let start = |_| {
            let (to, accepted) = mpsc::unbounded_channel();
            let thread = os::spawn("clients", serve(accepted));
            let held = Arc::default();
            Clients { to, held, thread }
        };
        let count = processors.min(THREADS_MAX);
        Threads((0..count).map(start).collect())
    }

    /// Assigns a connection to the thread with the fewest.
    pub(crate) fn serve(&self, accepted: Accepted) {
        let fewest = self.0.iter().min_by_key(|c| Arc::strong_count(&c.held));
        let clients = fewest.expect("there is a processor");
        let sent = clients.to.send((accepted, clients.held.clone()));
        assert!(sent.is_ok(), "client threads outlive the listener");
    }

    /// Closes all connections.
    pub(crate) async fn stop(self) {
        let threads: Vec<os::Thread> = self.0.into_iter().map(|clients| clients.thread).collect();
        for thread in threads {
            thread.ended().await;
        }
    }
}

/// Serves connections until the channel is closed, then closes them.
async fn serve(mut accepted: mpsc::UnboundedReceiver<(Accepted, Arc<()>)>) {
    let mut connections = JoinSet::new();
    let shared = Shared::default();
    loop {
        let (next, held) = tokio::select! {
            biased;
            Some(_) = connections.join_next() => continue,
            next = accepted.recv() => match next {
                Some(next) => next,
                None => break,
            },
        };
        let (port, served, shared) = (next.port.clone(), next.port, shared.clone());
        let (place, placed) = oneshot::channel();
        let task = connections.spawn(async move {
            let _held = held;
            let Ok(place) = placed.await else { return };
            match os::adopt(next.stream) {
                Ok(stream) => {
                    let entered = (place, next.pending_login);
                    served.serve(stream, next.address, entered, shared).await;
                }
                Err(error) => info!("client {}: {error}", next.address),
            }
        });
        let connected = port.clients.connected(next.number, next.address, task);
        let _ = place.send(connected);
    }
    connections.shutdown().await;
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::super::tests::serving_port;
    use super::*;

    #[tokio::test]
    async fn connections_are_shared_out_and_closed_at_the_end() {
        let (port, _inputs) = serving_port(9);
        let pending_logins = port.pending_logins.clone();
        let port = Arc::new(port);
        let threads = Threads::start(99);
        let count = threads.0.len();
        assert_eq!(count, THREADS_MAX, "there is a bound");
        let held = || -> Vec<usize> {
            let held = threads.0.iter().map(|c| Arc::strong_count(&c.held) - 1);
            held.collect()
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let mut clients = Vec::new();
        for number in 1..=3 * count as u32 {
            let address = listener.local_addr().expect("an address");
            let mut client = TcpStream::connect(address).await.expect("a connection");
            let (stream, address) = listener.accept().await.expect("a connection");
            let pending_login = pending_logins
                .try_enter(address.ip(), 1000)
                .expect("one of few");
            threads.serve(Accepted {
                port: port.clone(),
                stream,
                address,
                number,
                pending_login,
            });
            client.read_u8().await.expect("a greeting");
            clients.push(client);
        }
        assert_eq!(held(), vec![3; count]);
        threads.stop().await;
        assert!(pending_logins.is_empty());
        for mut client in clients {
            let mut rest = Vec::new();
            let ended = timeout(Duration::from_secs(120), client.read_to_end(&mut rest)).await;
            ended.expect("closed").expect("read");
        }
    }
}
