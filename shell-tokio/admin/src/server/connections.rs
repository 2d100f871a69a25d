//! Accepts admin port connections, limiting their number and lifetime: each uses a file descriptor,
//! and unauthenticated clients can connect too. The first byte of a connection shows whether it
//! uses TLS.
//!
//! ```text
//! accept ──> lobby ──request──> request slot ──long response──> download slot or reader slot
//!              └──health probe: answered in the lobby
//! ```

use std::io::{self, Cursor};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::extract::Request;
use axum::middleware::{self, Next};
use axum::response::Response;
use axum::serve::Listener;
use axum::{Extension, Router};
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use kingbus_api::refusal::ErrorCode;
use kingbus_platform::lobby::{Lobby, Ticket};
use kingbus_platform::os::{self, TcpListener, TcpStream};
use kingbus_platform::tls::HANDSHAKE;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::auth::{AccessPolicy, is_open};
use super::limits::{Slot, too_many};

/// Maximum number of concurrent requests. Further ones wait in the lobby.
pub(crate) const CONNECTIONS_MAX: usize = 64;

/// Maximum number of connections in the lobby. Idle ones are evicted, so they cannot delay a probe.
const LOBBY_MAX: usize = 128;

/// Maximum number of downloads and searches without a deadline. Further ones keep theirs.
const DOWNLOADS_MAX: usize = 32;

/// Longest request target that hyper accepts.
const TARGET_BYTES_MAX: usize = 65_534;

/// Limits the request head, and the response data that hyper buffers.
const BUFFER_BYTES_MAX: usize = 96 << 10;

/// Unsent data that the kernel queues per connection. By default, stalled readers would hold 4 MiB each.
const QUEUE_BYTES_MAX: u32 = 256 << 10;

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
    pub(crate) from: Option<IpAddr>,
}

/// A connection's share of the port's limits. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ConnectionSlot(Arc<Connection>);

struct Connection {
    ticket: Ticket,
    held: Mutex<Held>,
    requests: Arc<Semaphore>,
    downloads: Arc<Semaphore>,
    closing: Notify,
}

/// The slot that a connection holds until it is closed.
#[expect(dead_code, reason = "the slots are only held")]
enum Held {
    Nothing,
    Request(OwnedSemaphorePermit),
    Download(OwnedSemaphorePermit),
    Reader(Slot),
}

impl ConnectionSlot {
    /// Exchanges the request slot for one without a deadline, if there is one.
    pub(crate) fn remove_deadline(&self) {
        let mut held = self.held();
        if let Held::Request(_) = *held
            && let Ok(slot) = self.0.downloads.clone().try_acquire_owned()
        {
            *held = Held::Download(slot);
        }
    }

    /// Exchanges the request slot for a reader slot, which has no deadline.
    pub(crate) fn stream(&self, slot: Slot) {
        *self.held() = Held::Reader(slot);
    }

    /// Closes the connection without completing the response.
    pub(crate) fn close(&self) {
        self.0.closing.notify_one();
    }

    /// Completes when the connection must be closed.
    async fn expired(&self, request_max: Duration) {
        let deadline = async {
            sleep(request_max).await;
            if matches!(*self.held(), Held::Download(_) | Held::Reader(_)) {
                std::future::pending().await
            }
        };
        tokio::select! {
            biased;
            () = self.0.ticket.evicted() => {}
            () = self.0.closing.notified() => {}
            () = deadline => {}
        }
    }

    fn held(&self) -> MutexGuard<'_, Held> {
        self.0.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs a request once it has a slot. Health probes need none.
async fn take_slot(
    Extension(slot): Extension<ConnectionSlot>,
    request: Request,
    next: Next,
) -> Response {
    if !is_open(request.uri().path()) {
        let taken = tokio::select! {
            biased;
            () = slot.0.ticket.evicted() => None,
            taken = slot.0.requests.clone().acquire_owned() => taken.ok(),
        };
        let Some(taken) = taken else {
            return too_many("Too many requests are waiting on this node. Retry later.".to_owned());
        };
        *slot.held() = Held::Request(taken);
        slot.0.ticket.leave();
    }
    next.run(request).await
}

/// The admin port's connection acceptor and its limits.
#[derive(Clone)]
pub struct Connections {
    terms: watch::Receiver<Arc<AccessPolicy>>,
    connections_max: usize,
    lobby_max: usize,
    head_max: Duration,
    request_max: Duration,
}

impl Connections {
    /// Creates an acceptor whose TLS connections use the certificate currently in `terms`.
    pub fn new(terms: watch::Receiver<Arc<AccessPolicy>>) -> Connections {
        Connections {
            terms,
            connections_max: CONNECTIONS_MAX,
            lobby_max: LOBBY_MAX,
            head_max: HEAD_MAX,
            request_max: REQUEST_MAX,
        }
    }

    /// Accepts connections forever and serves one request on each. Handlers get the [`ConnectionInfo`] as
    /// an extension.
    pub async fn serve(self, listener: TcpListener, routes: Router) {
        let mut listener = os::http(listener);
        let lobby = Lobby::default();
        let requests = Arc::new(Semaphore::new(self.connections_max));
        let downloads = Arc::new(Semaphore::new(DOWNLOADS_MAX));
        let routes = routes.layer(middleware::from_fn(take_slot));
        let mut connections = JoinSet::new();
        loop {
            let (stream, from) = listener.accept().await;
            let slot = ConnectionSlot(Arc::new(Connection {
                ticket: lobby.enter_after_grace(from.ip(), self.lobby_max).await,
                held: Mutex::new(Held::Nothing),
                requests: requests.clone(),
                downloads: downloads.clone(),
                closing: Notify::new(),
            }));
            let (this, routes) = (self.clone(), routes.clone());
            while connections.try_join_next().is_some() {}
            connections.spawn(async move {
                // A client that is too slow or has disconnected gets no error response. A request
                // that is evicted from the lobby gets one, because it is polled first.
                tokio::select! {
                    biased;
                    () = this.answer(stream, from, (routes, slot.clone())) => {}
                    () = slot.expired(this.request_max) => {}
                }
                *slot.held() = Held::Nothing;
            });
        }
    }

    async fn answer(&self, mut stream: TcpStream, from: SocketAddr, routes: Routes) {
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
        let (reads, writes) = stream.into_split();
        // This fails only if the client has disconnected.
        let _ = os::limit_send_queue(&writes, QUEUE_BYTES_MAX);
        let stream = tokio::io::join(reads, writes);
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

/// The port's routes, and the slot of the connection that they serve.
type Routes = (Router, ConnectionSlot);

async fn answer_http(
    mut stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    arrival: ConnectionInfo,
    head_by: Instant,
    (routes, slot): Routes,
) {
    let Ok(Ok(begun)) = timeout_at(head_by, read_request_line(&mut stream)).await else {
        return;
    };
    let target = begun.split(|byte| matches!(byte, b' ' | b'\n')).nth(1);
    if target.is_some_and(|target| target.len() > TARGET_BYTES_MAX) {
        let _ = timeout_at(head_by, refuse_long_target(stream)).await;
        return;
    }
    let (from, to) = tokio::io::split(stream);
    let stream = tokio::io::join(Cursor::new(begun).chain(from), to);
    let routes = TowerToHyperService::new(routes);
    let service = service_fn(move |mut request| {
        super::dispatch::take_prefix(&mut request);
        request.extensions_mut().insert(arrival);
        request.extensions_mut().insert(slot.clone());
        routes.call(request)
    });
    let answered = http1::Builder::new()
        .keep_alive(false)
        .max_buf_size(BUFFER_BYTES_MAX)
        .timer(TokioTimer::new())
        .header_read_timeout(head_by - Instant::now())
        .serve_connection(TokioIo::new(stream), service);
    // Errors here come from clients that do not speak HTTP properly.
    let _ = answered.await;
}

/// Reads at least the request line, or enough of it to see that it is too long.
async fn read_request_line(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    const METHOD_BYTES_MAX: usize = 16;
    let mut begun = Vec::with_capacity(1 << 10);
    while begun.len() <= METHOD_BYTES_MAX + TARGET_BYTES_MAX {
        let from = begun.len();
        // Any control character ends the line, or shows that this is not HTTP.
        if stream.read_buf(&mut begun).await? == 0 || begun[from..].iter().any(u8::is_ascii_control)
        {
            break;
        }
    }
    Ok(begun)
}

/// Responds with status 414 in the API's error format, which hyper would do without a body.
async fn refuse_long_target(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    let text = format!(
        "The URL is longer than {TARGET_BYTES_MAX} bytes. Give an SCN instead of a long GTID set."
    );
    let body = serde_json::json!({"code": ErrorCode::InvalidRequest, "error": text}).to_string();
    let response = format!(
        "HTTP/1.1 414 URI Too Long\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\
         connection: close\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await?;
    // Closing with unread data would reset the connection before the client has the response.
    let discarded = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
    discarded.map(drop)
}

#[cfg(test)]
mod tests {
    use axum::routing::{get, post};
    use tokio::time::timeout;

    use super::*;
    use crate::server::auth::tests::terms;

    const HEAD: Duration = Duration::from_millis(300);
    const REQUEST: Duration = Duration::from_millis(900);
    const GET: &[u8] = b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n";

    /// Starts a port with two connection slots and returns its address.
    async fn port() -> SocketAddr {
        let connections = Connections {
            connections_max: 2,
            lobby_max: 4,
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
            .route("/livez", get(async || "ok"))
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

    async fn connect(to: SocketAddr, request: &[u8]) -> TcpStream {
        let mut stream = TcpStream::connect(to).await.expect("connected");
        stream.write_all(request).await.expect("sent");
        stream
    }

    async fn response(mut stream: TcpStream) -> String {
        let mut text = String::new();
        stream.read_to_string(&mut text).await.expect("a response");
        text
    }

    /// Occupies both request slots.
    async fn slow_uploads(to: SocketAddr) -> Vec<TcpStream> {
        let head = b"POST / HTTP/1.1\r\nexpect: 100-continue\r\ncontent-length: 9\r\n\r\n";
        let mut streams = vec![connect(to, head).await, connect(to, head).await];
        for stream in &mut streams {
            stream.read_u8().await.expect("100 Continue");
        }
        streams
    }

    #[tokio::test]
    async fn request_beyond_the_limit_waits_for_a_slot() {
        let to = port().await;
        let uploads = slow_uploads(to).await;
        let mut third = connect(to, GET).await;
        assert!(timeout(HEAD / 2, third.read_u8()).await.is_err());
        drop(uploads);
        let answer = response(third).await;
        assert!(answer.contains("200 OK"), "{answer}");
        assert!(answer.contains("encrypted: false, from: None"), "{answer}");
    }

    #[tokio::test]
    async fn probe_is_answered_while_the_slots_and_the_lobby_are_full() {
        let to = port().await;
        let (_uploads, queued) = (slow_uploads(to).await, connect(to, GET).await);
        let mut idle = Vec::new();
        for begun in [&b""[..], b"GET /", b"", b"G"] {
            idle.push(connect(to, begun).await);
        }
        let probe = connect(to, b"GET /livez HTTP/1.1\r\n\r\n").await;
        assert!(response(probe).await.ends_with("ok"));
        let evicted = response(queued).await;
        assert!(evicted.contains("too_many_requests"), "{evicted}");
    }

    #[tokio::test]
    async fn long_url_is_refused_in_json() {
        let to = port().await;
        let get = async |len: usize| {
            let request = format!("GET /?{} HTTP/1.1\r\n\r\n", "x".repeat(len - 2));
            response(connect(to, request.as_bytes()).await).await
        };
        assert!(get(TARGET_BYTES_MAX).await.starts_with("HTTP/1.1 200"));
        for len in [TARGET_BYTES_MAX + 1, 1 << 20] {
            let text = get(len).await;
            let is_json = text.contains(r#""code":"invalid_request""#);
            assert!(text.starts_with("HTTP/1.1 414") && is_json, "{text}");
        }
    }
}
