//! Executes statements on a MySQL server.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use bytes::BytesMut;
use kingbus_core::binlog::Flavor;
use kingbus_core::binlog::gtid::Uuid;
use kingbus_core::log::state::catalog::SourceDefinition;
use kingbus_core::protocol::auth::Password;
use kingbus_core::protocol::encryption::SslMode;
use kingbus_core::rows::snapshot::Rows;
use kingbus_core::server::UpstreamLogin;
use kingbus_core::source::{Client, ClientOutput, Reply, Settings};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::os::{self, TcpStream};
use crate::secret::Keys;
use crate::tls::{self, Stream};

pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);

/// `STOP REPLICA` waits for the transactions that are being applied.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(600);

const READ_BYTES: usize = 64 << 10;

/// A logged-in session. Its errors start with the server's address.
pub struct SqlClient {
    client: Client,
    stream: Stream,
    address: String,
    /// What has been received and not consumed.
    pub input: BytesMut,
    /// This machine's address on the connection.
    pub local: IpAddr,
}

impl SqlClient {
    pub async fn connect(server: &SourceDefinition, keys: &Keys) -> Result<SqlClient, String> {
        Self::connect_like(server, keys, None).await
    }

    /// Connects with the capabilities and collation of one of this node's clients.
    pub async fn connect_like(
        server: &SourceDefinition,
        keys: &Keys,
        like: Option<&UpstreamLogin>,
    ) -> Result<SqlClient, String> {
        let address = server.server().to_string();
        let at = |text: String| format!("{address}: {text}");
        let mut settings = login_settings(server, keys).map_err(at)?;
        let attempts = async {
            loop {
                let stream = connect(&address).await.map_err(at)?;
                let local = os::keep_alive(&stream)
                    .and(stream.local_addr())
                    .map_err(|error| at(error.to_string()))?
                    .ip();
                let mut client = Client::new(settings.clone());
                like.inspect(|login| client.mirror(login.capabilities, login.collation));
                let mut session = SqlClient {
                    client,
                    stream: Stream::Plain(stream),
                    address: address.clone(),
                    input: BytesMut::new(),
                    local,
                };
                if session.response().await? == ClientOutput::LoggedIn {
                    return Ok(session);
                }
                let Stream::Plain(plain) = session.stream else {
                    unreachable!("a connection is encrypted once")
                };
                match tls::encrypt(plain, &server.host, &server.encryption, keys).await {
                    Ok(stream) => {
                        session.stream = stream;
                        return session.response().await.map(|_| session);
                    }
                    Err(_) if settings.ssl_mode == SslMode::Preferred => {
                        settings.ssl_mode = SslMode::Disabled
                    }
                    Err(text) => return Err(at(format!("the TLS handshake failed: {text}"))),
                }
            }
        };
        timeout(LOGIN_TIMEOUT, attempts)
            .await
            .unwrap_or_else(|_| Err(at("no response".to_owned())))
    }

    pub fn flavor(&self) -> Flavor {
        self.client.flavor()
    }

    pub async fn query(&mut self, statement: &str) -> Result<Reply, String> {
        self.command(&query(statement)).await
    }

    /// Like [`query`](Self::query), for a statement that must succeed.
    pub async fn rows(&mut self, statement: &str) -> Result<Rows, String> {
        match self.query(statement).await? {
            Reply::Done => Ok(Rows::new()),
            Reply::Rows { rows, .. } => Ok(rows),
            Reply::Error { code, message } => Err(self.error(format!("error {code}: {message}"))),
        }
    }

    pub async fn rows_of_each<const N: usize>(
        &mut self,
        statements: [String; N],
    ) -> Result<[Rows; N], String> {
        let mut all = [const { Rows::new() }; N];
        for (rows, statement) in all.iter_mut().zip(statements) {
            *rows = self.rows(&statement).await?;
        }
        Ok(all)
    }

    pub async fn command(&mut self, payload: &[u8]) -> Result<Reply, String> {
        self.client.command(payload);
        match timeout(STATEMENT_TIMEOUT, self.response()).await {
            Ok(Ok(ClientOutput::Reply(reply))) => Ok(reply),
            Ok(Err(text)) => Err(text),
            Ok(Ok(_)) | Err(_) => Err(self.error("no response")),
        }
    }

    /// Sends a command whose response the caller takes from [`input`](Self::input).
    pub async fn send(&mut self, payload: &[u8]) -> Result<(), String> {
        self.client.command(payload);
        match self.client.poll() {
            Some(ClientOutput::Send(bytes)) => self.write(&bytes).await,
            _ => Err(self.error("an unexpected response")),
        }
    }

    /// Waits for more input. Cancel safe.
    pub async fn receive(&mut self) -> Result<(), String> {
        self.input.reserve(READ_BYTES);
        match self.stream.read_buf(&mut self.input).await {
            Ok(0) => Err(self.error("the server closed the connection")),
            Ok(_) => Ok(()),
            Err(error) => Err(self.error(error)),
        }
    }

    /// Ends the session, so that the server does not log it as aborted.
    pub async fn close(mut self) {
        self.client.quit();
        if let Some(ClientOutput::Send(quit)) = self.client.poll() {
            // The connection may be lost already.
            let _ = timeout(CONNECT_TIMEOUT, self.write(&quit)).await;
        }
    }

    /// Runs the connection until it has something other than bytes to send.
    async fn response(&mut self) -> Result<ClientOutput, String> {
        loop {
            match self.client.poll() {
                Some(ClientOutput::Send(bytes)) => self.write(&bytes).await?,
                Some(other) => return Ok(other),
                None => {
                    self.receive().await?;
                    self.client
                        .receive(&mut self.input)
                        .map_err(|text| self.error(text))?;
                }
            }
        }
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), String> {
        let write = async {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await
        };
        let written = timeout(STATEMENT_TIMEOUT, write).await;
        written
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
            .map_err(|error| self.error(error))
    }

    fn error(&self, what: impl std::fmt::Display) -> String {
        format!("{}: {what}", self.address)
    }
}

/// Returns the payload of a COM_QUERY.
pub fn query(statement: &str) -> Vec<u8> {
    [b"\x03", statement.as_bytes()].concat()
}

pub async fn connect(address: &str) -> Result<TcpStream, String> {
    let connect = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    let connected = connect.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let stream = connected.map_err(|error| {
        format!("cannot connect: {error}. Check the host and port, and that the server is running")
    })?;
    stream
        .set_nodelay(true)
        .map_err(|error| error.to_string())?;
    Ok(stream)
}

/// Returns the settings of a connection that does not replicate.
pub fn login_settings(server: &SourceDefinition, keys: &Keys) -> Result<Settings, String> {
    let password = keys
        .open(&server.password)
        .map_err(|wrong| wrong.to_string())?;
    Ok(Settings {
        user: server.user.clone(),
        password: Password::new(password.reveal().as_bytes()),
        server_id: 0,
        uuid: Uuid::default(),
        report_host: String::new(),
        port: 0,
        heartbeat_ms: 0,
        timeout_ms: 0,
        semi_sync: server.semi_sync,
        compression: server.compression.clone(),
        ssl_mode: server.encryption.mode,
        public_key: server.encryption.public_key.clone(),
        rsa_encrypt: crate::secret::rsa::encrypt,
    })
}
