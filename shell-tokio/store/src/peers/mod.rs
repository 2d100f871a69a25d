//! Carries messages between nodes. Each direction has its own connections, which are authenticated with
//! the cluster secret and re-established indefinitely.
//!
//! Sending never blocks: a message that does not fit in a peer's queue is dropped, and Raft is
//! notified.

mod address_book;
mod advertised_addresses;
mod compression;
mod connections;
mod encryption;
pub mod error;
mod frame;
mod handshake;
mod incoming;
mod meters;
mod outgoing;
mod streams;
mod switchboard;
mod tag;

use std::io;
use std::time::Duration;

use kingbus_platform::os::{self, TcpStream};

pub use self::encryption::Encryption;
pub use self::handshake::Credentials;
pub use self::incoming::listen;
use self::meters::Meters;
pub use self::streams::StreamPeers;
pub use self::switchboard::Switchboard;

/// Maximum number of frames in a queue.
const QUEUE_FRAMES_MAX: usize = 4096;

/// Timeout for establishing a TCP connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for authenticating, which takes several round trips on a link that may be congested.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(8);

/// An idle connection sends a keepalive after this long.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for a write to a peer whose host still responds. On a slow link, a full socket buffer
/// accepts more only after megabytes have drained.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Configures a peer socket: disables Nagle's algorithm and sets a timeout for unsent data.
fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    os::set_user_timeout(stream, WRITE_TIMEOUT)
}

#[cfg(test)]
mod tests;
