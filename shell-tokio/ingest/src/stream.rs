//! Wraps the socket of a connection to the source.

use std::io;
use std::time::Duration;

use kingbus_log::state::catalog::SourceDefinition;
use kingbus_platform::secret::Keys;
use kingbus_platform::tls::{self, Stream};
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::CloseReason;

/// A write must make progress within this time.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection and the settings needed to upgrade it to TLS.
pub(crate) struct SourceStream<'a> {
    pub(crate) stream: Stream,
    pub(crate) definition: &'a SourceDefinition,
    pub(crate) keys: &'a Keys,
}

impl SourceStream<'_> {
    pub(crate) async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let write = async {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await
        };
        let written = timeout(WRITE_TIMEOUT, write).await;
        written.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    pub(crate) async fn encrypt(&mut self) -> Result<(), CloseReason> {
        let Stream::Plain(stream) = std::mem::replace(&mut self.stream, Stream::Gone) else {
            unreachable!("a connection is encrypted once");
        };
        let SourceDefinition {
            host, encryption, ..
        } = self.definition;
        let encrypted = tls::encrypt(stream, host, encryption, self.keys).await;
        self.stream = encrypted.map_err(|error| CloseReason::NotEncrypted(error.to_string()))?;
        Ok(())
    }
}
