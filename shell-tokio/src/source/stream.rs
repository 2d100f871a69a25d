//! Wraps the socket of a connection to the source.

use std::io;
use std::time::Duration;

use kingbus_log::state::catalog::SourceDefinition;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::CloseReason;
use crate::secret::Keys;
use crate::tls::{self, Stream};

/// A write must make progress within this time.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection and the settings needed to upgrade it to TLS.
pub(super) struct SourceStream<'a> {
    pub(super) stream: Stream,
    pub(super) definition: &'a SourceDefinition,
    pub(super) keys: &'a Keys,
}

impl SourceStream<'_> {
    pub(super) async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let write = async {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await
        };
        let written = timeout(WRITE_TIMEOUT, write).await;
        written.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    pub(super) async fn encrypt(&mut self) -> Result<(), CloseReason> {
        let Stream::Plain(stream) = std::mem::replace(&mut self.stream, Stream::Gone) else {
            unreachable!("a connection is encrypted once");
        };
        let SourceDefinition {
            host, encryption, ..
        } = self.definition;
        let encrypted = tls::encrypt(stream, host, encryption, self.keys).await;
        self.stream = encrypted.map_err(CloseReason::NotEncrypted)?;
        Ok(())
    }
}
