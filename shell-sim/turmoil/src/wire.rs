//! Reads and writes MySQL packets on one side of a simulated TCP connection.

use std::io;

use bytes::{Bytes, BytesMut};
use kingbus_protocol::packet::{Inbound, write_packet};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use turmoil::net::TcpStream;
use turmoil::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

/// The maximum payload size, enough for any event of the source model.
const PAYLOAD_BYTES_MAX: usize = 15 << 20;

/// The read half of a connection.
pub(crate) struct Reading<R> {
    from: R,
    input: BytesMut,
    inbound: Inbound,
}

/// The write half of a connection.
pub(crate) struct Writing<W> {
    to: W,
    /// The next sequence number.
    pub(crate) seq: u8,
}

/// Splits a connection into its read and write halves.
pub(crate) fn split(stream: TcpStream) -> (Reading<OwnedReadHalf>, Writing<OwnedWriteHalf>) {
    let (from, to) = stream.into_split();
    let reading = Reading {
        from,
        input: BytesMut::new(),
        inbound: Inbound::new(PAYLOAD_BYTES_MAX),
    };
    (reading, Writing { to, seq: 0 })
}

impl<R: AsyncRead + Unpin> Reading<R> {
    /// Returns the next payload and the following sequence number. Cancel safe.
    pub(crate) async fn payload(&mut self) -> io::Result<(Bytes, u8)> {
        loop {
            if let Some(payload) = self.inbound.feed(&mut self.input) {
                let payload = payload.map_err(io::Error::other)?;
                return Ok((payload.bytes, payload.seq.wrapping_add(1)));
            }
            if self.from.read_buf(&mut self.input).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

impl<W: AsyncWrite + Unpin> Writing<W> {
    /// Sends payloads, continuing the sequence numbers.
    pub(crate) async fn say(&mut self, payloads: &[&[u8]]) -> io::Result<()> {
        let mut out = Vec::new();
        for payload in payloads {
            write_packet(&mut out, &mut self.seq, payload);
        }
        self.to.write_all(&out).await
    }

    /// Sends a command, which resets the sequence number.
    pub(crate) async fn command(&mut self, payload: &[u8]) -> io::Result<()> {
        self.seq = 0;
        self.say(&[payload]).await
    }
}
