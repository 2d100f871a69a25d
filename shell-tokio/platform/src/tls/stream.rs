//! Wraps a TCP connection that can be upgraded to TLS.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

use crate::os::{self, TcpStream};

/// A connection to a source or a peer.
#[derive(Debug)]
pub enum Stream {
    /// Unencrypted.
    Plain(TcpStream),
    Encrypted(Box<TlsStream<TcpStream>>),
    /// Closed, or being upgraded to TLS.
    Gone,
}

impl Stream {
    /// Returns the certificates that the other end has sent.
    pub fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        match self {
            Stream::Encrypted(stream) => stream.get_ref().1.peer_certificates().unwrap_or_default(),
            Stream::Plain(_) | Stream::Gone => &[],
        }
    }

    /// Makes the socket wake this thread directly, instead of the one that opened it.
    pub fn move_to_this_thread(&mut self) -> io::Result<()> {
        match self {
            Stream::Plain(stream) => os::adopt_in_place(stream),
            Stream::Encrypted(stream) => os::adopt_in_place(stream.get_mut().0),
            Stream::Gone => Ok(()),
        }
    }
}

/// Reads everything available. TLS records hold at most 16 KiB, and would otherwise reach the log
/// one at a time.
fn read_all(
    stream: &mut TlsStream<TcpStream>,
    context: &mut Context<'_>,
    into: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    let empty = into.filled().len();
    loop {
        let before = into.filled().len();
        let read = Pin::new(&mut *stream).poll_read(context, into);
        let (some, full) = (into.filled().len() > empty, into.remaining() == 0);
        match read {
            Poll::Ready(Ok(())) if into.filled().len() > before && !full => {}
            // An EOF or error is returned again by the next read.
            _ if some => return Poll::Ready(Ok(())),
            read => return read,
        }
    }
}

fn gone<T>() -> Poll<io::Result<T>> {
    Poll::Ready(Err(io::ErrorKind::NotConnected.into()))
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_read(context, into),
            Stream::Encrypted(stream) => read_all(stream, context, into),
            Stream::Gone => gone(),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Stream::Encrypted(stream) => Pin::new(stream).poll_write(context, bytes),
            Stream::Gone => gone(),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Stream::Encrypted(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Stream::Gone => gone(),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_flush(context),
            Stream::Encrypted(stream) => Pin::new(stream).poll_flush(context),
            Stream::Gone => gone(),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Stream::Encrypted(stream) => Pin::new(stream).poll_shutdown(context),
            Stream::Gone => gone(),
        }
    }
}
