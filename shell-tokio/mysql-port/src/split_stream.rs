//! Splits a client connection into read and write halves that can be upgraded to TLS.

use std::io::{self, Cursor, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use bytes::Bytes;
use kingbus_platform::os::{self, OwnedReadHalf, OwnedWriteHalf};
use kingbus_platform::tls;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, Chain, Join, ReadBuf, join};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// The transport under TLS. Bytes that arrived with the SSL request are read first.
type Transport = Join<Chain<Cursor<Bytes>, OwnedReadHalf>, OwnedWriteHalf>;

/// The TLS stream, which each half locks briefly. The client's thread owns both halves and lends
/// out the write half.
type Shared = Arc<Mutex<TlsStream<Transport>>>;

/// The read half.
#[derive(Debug)]
pub(crate) enum FromClient {
    Plain(OwnedReadHalf),
    Encrypted(Shared),
    /// Closed, or being upgraded to TLS.
    Gone,
}

/// The write half.
#[derive(Debug)]
pub(crate) enum ToClient {
    Plain(OwnedWriteHalf),
    Encrypted(Shared),
    Gone,
}

/// The negotiated TLS parameters.
#[derive(Debug)]
pub(crate) struct Negotiated {
    pub(crate) version: String,
    pub(crate) cipher: String,
    /// The subject of the client's certificate, if it presented one.
    pub(crate) subject: Option<String>,
}

/// Maximum encrypted bytes buffered for the socket. Each write wakes the client: at 64 KiB, 16
/// readers of large events get a quarter less throughput and need 50% more time.
const ENCRYPTED_BYTES_MAX: usize = 512 << 10;

/// The limit before a dump, and for dumps that start when there are many already.
const ENCRYPTED_BYTES_MIN: usize = 64 << 10;

/// Upgrades both halves to TLS. `begun` holds the handshake bytes already received.
pub(crate) async fn encrypt(
    from: &mut FromClient,
    to: &mut ToClient,
    begun: Bytes,
    acceptor: &TlsAcceptor,
) -> io::Result<Negotiated> {
    let halves = (
        std::mem::replace(from, FromClient::Gone),
        std::mem::replace(to, ToClient::Gone),
    );
    let (FromClient::Plain(reads), ToClient::Plain(writes)) = halves else {
        return Err(io::ErrorKind::NotConnected.into());
    };
    let below = join(Cursor::new(begun).chain(reads), writes);
    let stream = acceptor
        .accept_with(below, |connection| {
            connection.set_buffer_limit(Some(ENCRYPTED_BYTES_MIN));
        })
        .await?;
    let (_, agreed) = stream.get_ref();
    let version = agreed.protocol_version();
    let cipher = agreed.negotiated_cipher_suite();
    let certificates = agreed.peer_certificates();
    let agreed = Negotiated {
        version: version.map_or_else(String::new, |version| {
            format!("{version:?}").replace('_', ".")
        }),
        cipher: cipher.map_or_else(String::new, |cipher| {
            format!("{:?}", cipher.suite()).replace("TLS13_", "TLS_")
        }),
        subject: certificates
            .and_then(<[_]>::first)
            .map(|client| tls::subject(client)),
    };
    let shared = Arc::new(Mutex::new(stream));
    (*from, *to) = (
        FromClient::Encrypted(shared.clone()),
        ToClient::Encrypted(shared),
    );
    Ok(agreed)
}

fn lock(shared: &Shared) -> MutexGuard<'_, TlsStream<Transport>> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

fn gone<T>() -> Poll<io::Result<T>> {
    Poll::Ready(Err(io::ErrorKind::NotConnected.into()))
}

impl ToClient {
    /// Whether the connection uses TLS.
    pub(crate) fn is_encrypted(&self) -> bool {
        matches!(self, ToClient::Encrypted(_))
    }

    /// Lets TLS buffer more data for the socket.
    pub(crate) fn enlarge_tls_buffer(&self) {
        if let ToClient::Encrypted(shared) = self {
            let limit = Some(ENCRYPTED_BYTES_MAX);
            lock(shared).get_mut().1.set_buffer_limit(limit);
        }
    }

    /// Limits the unsent data that the kernel queues to about `bytes`.
    pub(crate) fn limit_send_queue(&self, bytes: u32) -> io::Result<()> {
        self.set_option(|socket| os::limit_send_queue(socket, bytes))
    }

    /// Limits the rate at which the kernel sends, also what it has already queued.
    pub(crate) fn limit_send_rate(&self, bytes_s: Option<u64>) -> io::Result<()> {
        self.set_option(|socket| os::limit_send_rate(socket, bytes_s))
    }

    fn set_option(&self, set: impl Fn(&OwnedWriteHalf) -> io::Result<()>) -> io::Result<()> {
        match self {
            ToClient::Plain(stream) => set(stream),
            ToClient::Encrypted(shared) => set(lock(shared).get_ref().0.writer()),
            ToClient::Gone => Ok(()),
        }
    }
}

impl AsyncRead for FromClient {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            FromClient::Plain(stream) => Pin::new(stream).poll_read(context, into),
            FromClient::Encrypted(shared) => Pin::new(&mut *lock(shared)).poll_read(context, into),
            FromClient::Gone => gone(),
        }
    }
}

impl AsyncWrite for ToClient {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            ToClient::Plain(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            ToClient::Encrypted(shared) => {
                Pin::new(&mut *lock(shared)).poll_write_vectored(context, slices)
            }
            ToClient::Gone => gone(),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            ToClient::Plain(stream) => Pin::new(stream).poll_flush(context),
            ToClient::Encrypted(shared) => Pin::new(&mut *lock(shared)).poll_flush(context),
            ToClient::Gone => gone(),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            ToClient::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            ToClient::Encrypted(shared) => Pin::new(&mut *lock(shared)).poll_shutdown(context),
            ToClient::Gone => gone(),
        }
    }
}
