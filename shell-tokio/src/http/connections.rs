//! Accepts admin port connections, limiting their number and lifetime: each uses a file descriptor,
//! and unauthenticated clients can connect too. The first byte of a connection shows whether it
//! uses TLS.

use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::serve::Listener;
use axum::{Extension, Router};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::auth::AccessPolicy;
use crate::os::{self, TcpListener, TcpStream};
use crate::tls::HANDSHAKE;

/// Maximum number of concurrent connections. Further clients wait for a slot.
const CONNECTIONS_MAX: usize = 64;

/// Timeout for receiving the request headers, including the TLS handshake.
const HEAD_MAX: Duration = Duration::from_secs(10);

/// Timeout for receiving a request and delivering its response.
const REQUEST_MAX: Duration = Duration::from_secs(60);

/// Describes the connection that a request arrived on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionInfo {
    /// Whether the connection uses TLS.
    pub encrypted: bool,
    /// The client's address, or `None` for the local machine.
    pub(super) from: Option<IpAddr>,
}

/// A connection's slot. A streaming response releases it, which exempts the connection from the
/// limit and the deadline.
#[derive(Clone)]
pub(super) struct ConnectionSlot(Arc<Mutex<Option<OwnedSemaphorePermit>>>);

impl ConnectionSlot {
    /// Releases the slot, so that the response has no deadline.
    pub(super) fn remove_deadline(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    fn has_deadline(&self) -> bool {
        let place = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        place.is_some()
    }
}

/// The admin port's connection acceptor and its limits.
#[derive(Clone)]
pub struct Connections {
    terms: watch::Receiver<Arc<AccessPolicy>>,
    connections_max: usize,
    head_max: Duration,
    request_max: Duration,
}

impl Connections {
    /// Creates an acceptor whose TLS connections use the certificate currently in `terms`.
    pub fn new(terms: watch::Receiver<Arc<AccessPolicy>>) -> Connections {
        Connections {
            terms,
            connections_max: CONNECTIONS_MAX,
            head_max: HEAD_MAX,
            request_max: REQUEST_MAX,
        }
    }

    /// Accepts connections forever and serves one request on each. Handlers get the [`ConnectionInfo`] as
    /// an extension.
    pub async fn serve(self, listener: TcpListener, routes: Router) {
        let mut listener = os::http(listener);
        let places = Arc::new(Semaphore::new(self.connections_max));
        loop {
            let place = places.clone().acquire_owned().await;
            let (stream, from) = listener.accept().await;
            let (this, routes) = (self.clone(), routes.clone());
            let stay = ConnectionSlot(Arc::new(Mutex::new(place.ok())));
            let routes = routes.layer(Extension(stay.clone()));
            tokio::spawn(async move {
                let mut answer = pin!(this.answer(stream, from, routes));
                // A client that is too slow or has disconnected gets no error response.
                let in_time = timeout(this.request_max, &mut answer).await;
                if in_time.is_err() && !stay.has_deadline() {
                    answer.await;
                }
            });
        }
    }

    async fn answer(&self, mut stream: TcpStream, from: SocketAddr, routes: Router) {
        let head_by = Instant::now() + self.head_max;
        let own = stream.local_addr().map(|own| own.ip().to_canonical());
        let from = from.ip().to_canonical();
        let is_own = from.is_loopback() || own.is_ok_and(|own| own == from);
        let mut arrival = ConnectionInfo {
            encrypted: false,
            from: (!is_own).then_some(from),
        };
        let Ok(Ok(first)) = timeout_at(head_by, os::first_byte(&mut stream)).await else {
            return;
        };
        if first != HANDSHAKE {
            return answer_http(stream, arrival, head_by, routes).await;
        }
        let acceptor = self.terms.borrow().acceptor.clone();
        if let Ok(Ok(stream)) = timeout_at(head_by, acceptor.accept(stream)).await {
            arrival.encrypted = true;
            answer_http(stream, arrival, head_by, routes).await;
        }
    }
}

async fn answer_http(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    arrival: ConnectionInfo,
    head_by: Instant,
    routes: Router,
) {
    let service = TowerToHyperService::new(routes.layer(Extension(arrival)));
    let answered = http1::Builder::new()
        .keep_alive(false)
        .timer(TokioTimer::new())
        .header_read_timeout(head_by - Instant::now())
        .serve_connection(TokioIo::new(stream), service);
    // Errors here come from clients that do not speak HTTP properly.
    let _ = answered.await;
}

#[cfg(all(test, not(feature = "simulated")))]
mod tests {
    use axum::routing::{get, post};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::sleep;

    use super::*;
    use crate::http::auth::tests::terms;

    const HEAD: Duration = Duration::from_millis(300);
    const REQUEST: Duration = Duration::from_millis(900);
    const GET: &[u8] = b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n";

    /// Starts a port with two connection slots and returns its address.
    async fn port() -> SocketAddr {
        let connections = Connections {
            connections_max: 2,
            head_max: HEAD,
            request_max: REQUEST,
            ..Connections::new(terms("of this test"))
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let shown =
            |Extension(arrival): Extension<ConnectionInfo>| async move { format!("{arrival:?}") };
        let routes = Router::new()
            .route("/", get(shown))
            .route("/", post(|body: String| async move { body }));
        tokio::spawn(connections.serve(listener, routes));
        address
    }

    /// Sends one byte every 50 ms. Returns the response and how long the connection lasted.
    async fn drip(to: SocketAddr, first: &[u8]) -> (String, Duration) {
        let begun = Instant::now();
        let mut stream = TcpStream::connect(to).await.expect("connected");
        stream.write_all(first).await.expect("sent");
        let (mut from, mut to) = stream.split();
        let mut answer = Vec::new();
        let drips = async {
            loop {
                sleep(Duration::from_millis(50)).await;
                let _ = to.write_all(b"x").await;
            }
        };
        tokio::select! {
            _ = from.read_to_end(&mut answer) => {}
            () = drips => {}
        }
        let answer = String::from_utf8_lossy(&answer).into_owned();
        (answer, begun.elapsed())
    }

    #[tokio::test]
    async fn slow_client_does_not_keep_a_slot() {
        let to = port().await;
        let body = b"POST / HTTP/1.1\r\nhost: localhost\r\ncontent-length: 4000\r\n\r\n";
        let (head, body) = tokio::join!(drip(to, b"GET / HTTP/1.1\r\nx: "), drip(to, body));
        assert!(head.1 >= HEAD && head.1 < REQUEST, "{head:?}");
        assert!(body.1 >= REQUEST && body.1 < 2 * REQUEST, "{body:?}");
        assert!(!body.0.contains("200 OK"));
        // The same holds for a client that sends nothing or never completes the handshake.
        let (silent, shaking) = (TcpStream::connect(to), drip(to, &[HANDSHAKE, 3, 1, 2, 0]));
        let (silent, shaking) = tokio::join!(silent, shaking);
        assert!(shaking.1 >= HEAD && shaking.1 < REQUEST, "{shaking:?}");
        let (mut silent, mut nothing) = (silent.expect("connected"), Vec::new());
        let ended = timeout(HEAD, silent.read_to_end(&mut nothing)).await;
        assert!(ended.is_ok());
    }

    #[tokio::test]
    async fn connection_beyond_the_limit_waits_for_a_slot() {
        let to = port().await;
        let first = TcpStream::connect(to).await.expect("connected");
        let second = TcpStream::connect(to).await.expect("connected");
        let mut third = TcpStream::connect(to).await.expect("connected");
        third.write_all(GET).await.expect("sent");
        let mut answer = String::new();
        let waits = timeout(HEAD / 2, third.read_to_string(&mut answer)).await;
        assert!(waits.is_err());
        drop((first, second));
        let read = third.read_to_string(&mut answer).await;
        assert!(read.is_ok() && answer.contains("200 OK"), "{answer}");
        assert!(answer.contains("encrypted: false, from: None"), "{answer}");
    }
}
