//! Wraps the socket of a connection to the source.

use std::io;
use std::time::Duration;

use kingbus_log::state::catalog::SourceDefinition;
use kingbus_platform::secret::Keys;
use kingbus_platform::tls::Stream;
use kingbus_source::{Input, Output, Session};
use kingbus_sql_client::known_servers;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::{CloseReason, connection_lost, lost, read};

/// A write must make progress within this time.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection and the settings needed to upgrade it to TLS.
pub(crate) struct SourceStream<'a> {
    pub(crate) stream: Stream,
    pub(crate) definition: &'a SourceDefinition,
    pub(crate) keys: &'a Keys,
}

impl SourceStream<'_> {
    /// Reads once into the session's buffer, and returns the input that tells it so. Cancel safe.
    pub(crate) async fn receive(&mut self, session: &mut Session) -> Input {
        match read(&mut self.stream, session, usize::MAX).await {
            Ok(0) => Input::ConnectionLost("it closed the connection".to_owned()),
            Ok(_) => Input::Received,
            Err(error) => connection_lost(&error),
        }
    }

    /// Executes the session's outputs that concern the socket, and returns the next other one.
    pub(crate) async fn poll(
        &mut self,
        session: &mut Session,
    ) -> Result<Option<Output>, CloseReason> {
        loop {
            match session.poll() {
                Some(Output::Send(bytes)) => self.send(&bytes).await.map_err(lost)?,
                Some(Output::Encrypt) => self.encrypt(session).await?,
                Some(Output::Failed(failure)) => return Err(CloseReason::Lost(failure)),
                other => return Ok(other),
            }
        }
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let write = async {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await
        };
        let written = timeout(WRITE_TIMEOUT, write).await;
        written.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    pub(crate) async fn encrypt(&mut self, session: &mut Session) -> Result<(), CloseReason> {
        let Stream::Plain(stream) = std::mem::replace(&mut self.stream, Stream::Gone) else {
            unreachable!("a connection is encrypted once");
        };
        let encrypted = known_servers::encrypt(stream, self.definition, self.keys).await;
        let (stream, trust) =
            encrypted.map_err(|error| CloseReason::NotEncrypted(error.to_string()))?;
        self.stream = stream;
        session.set_trust(trust);
        Ok(())
    }
}
