//! Frames the streams between sources, nodes and replicas: kind `u8`, length `u32`, then the bytes.
//!
//! The MySQL protocol is tested elsewhere. Only the timing and delivery of frames matter here.

use std::io;

use bytes::Bytes;
use madsim::net::TcpStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};

/// Maximum frame size: a chunk's events plus the generated events before them.
const PIECE_BYTES_MAX: usize = 8 << 20;

/// The type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Identifies the connecting replica by number.
    Hello,
    /// The greeting. A source includes its history and its facts.
    Welcome,
    /// A node requests everything except these GTIDs from the source.
    Dump,
    /// A node is ready for more events.
    More,
    /// An event.
    Event,
    /// The last event of a transaction, prefixed with the transaction's number in the source's
    /// history.
    LastEvent,
    /// No more events follow until the next `More`.
    Pause,
    /// The node has durably stored all transactions before this one.
    Acknowledge,
    /// Events for a replica.
    Data,
    /// A request is refused. A source sends its error, and a node sends the GTIDs that it has
    /// purged.
    Refused,
    /// A replica has consumed this many bytes.
    Taken,
}

const KINDS: [Kind; 11] = [
    Kind::Hello,
    Kind::Welcome,
    Kind::Dump,
    Kind::More,
    Kind::Event,
    Kind::LastEvent,
    Kind::Pause,
    Kind::Acknowledge,
    Kind::Data,
    Kind::Refused,
    Kind::Taken,
];

/// Sends a frame.
pub async fn put(to: &mut WriteHalf<TcpStream>, kind: Kind, bytes: &[u8]) -> io::Result<()> {
    write(to, kind, bytes).await?;
    to.flush().await
}

/// Sends several frames as one packet.
pub async fn put_all(
    to: &mut WriteHalf<TcpStream>,
    pieces: Vec<(Kind, Vec<u8>)>,
) -> io::Result<()> {
    for (kind, bytes) in pieces {
        write(to, kind, &bytes).await?;
    }
    to.flush().await
}

async fn write(to: &mut WriteHalf<TcpStream>, kind: Kind, bytes: &[u8]) -> io::Result<()> {
    assert!(bytes.len() <= PIECE_BYTES_MAX, "a piece is not that long");
    let number = KINDS.iter().position(|known| *known == kind);
    to.write_u8(number.expect("it is listed") as u8).await?;
    to.write_u32(bytes.len() as u32).await?;
    to.write_all(bytes).await
}

/// Sends a frame that contains a number.
pub async fn put_number(to: &mut WriteHalf<TcpStream>, kind: Kind, number: u64) -> io::Result<()> {
    put(to, kind, &number.to_le_bytes()).await
}

/// Waits for the next frame.
pub async fn get(from: &mut ReadHalf<TcpStream>) -> io::Result<(Kind, Bytes)> {
    let kind = KINDS[from.read_u8().await? as usize];
    let len = from.read_u32().await? as usize;
    assert!(len <= PIECE_BYTES_MAX, "a piece is not that long");
    let mut bytes = vec![0; len];
    from.read_exact(&mut bytes).await?;
    Ok((kind, bytes.into()))
}

/// Returns the number at the start of a frame.
pub fn number(bytes: &[u8]) -> u64 {
    let bytes = bytes.first_chunk().expect("a number has 8 bytes");
    u64::from_le_bytes(*bytes)
}
