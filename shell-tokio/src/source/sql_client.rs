//! Executes statements on a MySQL server for a command.

use std::net::IpAddr;
use std::time::Duration;

use bytes::BytesMut;
use kingbus_core::log::state::catalog::SourceDefinition;
use kingbus_core::source::{Client, ClientOutput, Reply};
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use super::{
    CloseReason, Identity, SourceStream, TRY_TIMEOUT, WRITE_TIMEOUT, connect, lost, settings,
    unencrypted,
};
use crate::secret::Keys;
use crate::tls::Stream;

/// `STOP REPLICA` waits for the transactions that are being applied.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(600);

const READ_BYTES: usize = 16 << 10;

/// A logged-in session.
pub struct SqlClient<'a> {
    client: Client,
    wire: SourceStream<'a>,
    input: BytesMut,
    /// This machine's address on the connection.
    pub local: IpAddr,
}

impl<'a> SqlClient<'a> {
    pub async fn connect(
        server: &'a SourceDefinition,
        keys: &'a Keys,
    ) -> Result<SqlClient<'a>, String> {
        let attempts = async {
            match (
                Self::log_in(server, server, keys).await,
                unencrypted(server),
            ) {
                (Err(CloseReason::NotEncrypted(_)), Some(plain)) => {
                    Self::log_in(server, &plain, keys).await
                }
                (result, _) => result,
            }
        };
        let result = timeout(TRY_TIMEOUT, attempts).await;
        result
            .unwrap_or_else(|_| Err(lost("no response")))
            .map_err(|reason| describe(server, reason))
    }

    pub async fn query(&mut self, statement: &str) -> Result<Reply, String> {
        self.client.query(statement);
        let reason = match timeout(STATEMENT_TIMEOUT, self.response()).await {
            Ok(Ok(Some(reply))) => return Ok(reply),
            Ok(Err(reason)) => reason,
            Ok(Ok(None)) | Err(_) => lost("no response"),
        };
        Err(describe(self.wire.definition, reason))
    }

    /// Ends the session, so that the server does not log it as aborted.
    pub async fn close(mut self) {
        self.client.quit();
        if let Some(ClientOutput::Send(quit)) = self.client.poll() {
            // The connection may be lost already.
            let _ = timeout(WRITE_TIMEOUT, self.wire.send(&quit)).await;
        }
    }

    /// Logs in to `server` with the TLS mode of `login`.
    async fn log_in(
        server: &'a SourceDefinition,
        login: &SourceDefinition,
        keys: &'a Keys,
    ) -> Result<SqlClient<'a>, CloseReason> {
        let stream = connect(&format!("{}:{}", server.host, server.port)).await?;
        let mut session = SqlClient {
            client: Client::new(settings(&Identity::anonymous(keys), login)?),
            local: stream.local_addr().map_err(lost)?.ip(),
            wire: SourceStream {
                stream: Stream::Plain(stream),
                definition: server,
                keys,
            },
            input: BytesMut::new(),
        };
        session.response().await?;
        Ok(session)
    }

    /// Runs the connection until a statement is answered, or with `None` until the login is done.
    async fn response(&mut self) -> Result<Option<Reply>, CloseReason> {
        loop {
            match self.client.poll() {
                Some(ClientOutput::Send(bytes)) => self.wire.send(&bytes).await.map_err(lost)?,
                Some(ClientOutput::Encrypt) => self.wire.encrypt().await?,
                Some(ClientOutput::LoggedIn) => return Ok(None),
                Some(ClientOutput::Reply(reply)) => return Ok(Some(reply)),
                None => {
                    self.input.reserve(READ_BYTES);
                    if self
                        .wire
                        .stream
                        .read_buf(&mut self.input)
                        .await
                        .map_err(lost)?
                        == 0
                    {
                        return Err(lost("the server closed the connection"));
                    }
                    self.client.receive(&mut self.input).map_err(lost)?;
                }
            }
        }
    }
}

fn describe(server: &SourceDefinition, reason: CloseReason) -> String {
    format!("{}:{}: {}", server.host, server.port, reason.failure().text)
}
