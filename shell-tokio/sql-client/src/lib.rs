//! Executes statements on a MySQL server. Every connection that does not replicate uses this client.

pub mod logins;

use std::borrow::Cow;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use bytes::BytesMut;
use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::Uuid;
use kingbus_cdc::snapshot::Rows;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_platform::os::{self, TcpStream};
use kingbus_platform::secret::Keys;
use kingbus_platform::tls::{self, Stream};
use kingbus_protocol::auth::Password;
use kingbus_protocol::encryption::SslMode;
use kingbus_server::UpstreamLogin;
use kingbus_source::{Client, ClientOutput, Failure, Reply, SESSION_SETUP, Settings};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::logins::Logins;

pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);

const READ_BYTES: usize = 64 << 10;

/// How a session differs from others.
#[derive(Clone, Copy)]
pub struct Options<'a> {
    /// The limit for each call.
    pub timeout: Duration,
    /// One of this node's clients. The session gets its capabilities and collation, and keeps the server's
    /// default settings.
    pub like: Option<&'a UpstreamLogin>,
}

impl Default for Options<'_> {
    fn default() -> Self {
        Options {
            // `STOP REPLICA` waits for the transactions that are being applied.
            timeout: Duration::from_secs(600),
            like: None,
        }
    }
}

/// A logged-in session. Its errors start with the server's address.
pub struct SqlClient {
    client: Client,
    stream: Stream,
    address: String,
    timeout: Duration,
    /// What has been received and not consumed.
    pub input: BytesMut,
    /// This machine's address on the connection.
    pub local: IpAddr,
}

impl SqlClient {
    pub async fn connect(
        server: &SourceDefinition,
        keys: &Keys,
        logins: &Logins,
        options: Options<'_>,
    ) -> Result<SqlClient, Failure> {
        let (limit, mut answered) = (options.timeout.min(LOGIN_TIMEOUT), false);
        let attempts = async {
            let login = logins
                .begin(server, keys)
                .await
                .inspect_err(|_| answered = true)?;
            let mut result = Self::log_in(server, keys, options, &mut answered).await;
            match &mut result {
                Ok(_) => login.succeeded(),
                Err(failure) => login.failed(failure),
            }
            let mut session = result?;
            if options.like.is_none() {
                session.client.query(SESSION_SETUP);
                if let ClientOutput::Reply(Reply::Error { code, message }) =
                    session.response(&mut answered).await?
                {
                    return Err(
                        format!("cannot set up the session: error {code}: {message}").into(),
                    );
                }
            }
            Ok(session)
        };
        let result = timeout(limit, attempts)
            .await
            .unwrap_or_else(|_| Err(late(limit).into()));
        result.map_err(|failure: Failure| {
            Failure {
                answered,
                ..failure
            }
            .at(&server.server().to_string())
        })
    }

    /// Sets `answered` unless nothing contradicts that the server is dead.
    async fn log_in(
        server: &SourceDefinition,
        keys: &Keys,
        options: Options<'_>,
        answered: &mut bool,
    ) -> Result<SqlClient, Failure> {
        let (address, mut server) = (server.server().to_string(), Cow::Borrowed(server));
        loop {
            let stream = connect(&address).await?;
            let local = os::keep_alive(&stream).and(stream.local_addr());
            let mut client =
                Client::new(login_settings(&server, keys).inspect_err(|_| *answered = true)?);
            options
                .like
                .inspect(|login| client.mirror(login.capabilities, login.collation));
            let mut session = SqlClient {
                client,
                stream: Stream::Plain(stream),
                address: address.clone(),
                timeout: options.timeout,
                input: BytesMut::new(),
                local: local.map_err(|error| error.to_string())?.ip(),
            };
            if session.response(answered).await? == ClientOutput::LoggedIn {
                return Ok(session);
            }
            let Stream::Plain(plain) = session.stream else {
                unreachable!("a connection is encrypted once")
            };
            match tls::encrypt(plain, &server.host, &server.encryption, keys).await {
                Ok(stream) => {
                    session.stream = stream;
                    return session.response(answered).await.map(|_| session);
                }
                Err(text) => {
                    let failed = || format!("the TLS handshake failed: {text}");
                    server = Cow::Owned(unencrypted(&server).ok_or_else(failed)?);
                }
            }
        }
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
        match timeout(self.timeout, self.response(&mut true)).await {
            Ok(Ok(ClientOutput::Reply(reply))) => Ok(reply),
            Ok(Ok(_)) => Err(self.error("an unexpected response")),
            Ok(Err(failure)) => Err(self.error(failure.text)),
            Err(_) => Err(self.error(late(self.timeout))),
        }
    }

    /// Sends a command whose response the caller takes from [`input`](Self::input).
    pub async fn send(&mut self, payload: &[u8]) -> Result<(), String> {
        self.client.command(payload);
        match self.client.poll() {
            Some(ClientOutput::Send(bytes)) => {
                self.write(&bytes).await.map_err(|text| self.error(text))
            }
            _ => Err(self.error("an unexpected response")),
        }
    }

    /// Waits for more input. Cancel safe. The caller enforces a timeout, because only it knows how long a
    /// response may take.
    pub async fn receive(&mut self) -> Result<(), String> {
        self.read().await.map_err(|text| self.error(text))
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
    async fn response(&mut self, answered: &mut bool) -> Result<ClientOutput, Failure> {
        loop {
            match self.client.poll() {
                Some(ClientOutput::Send(bytes)) => self.write(&bytes).await?,
                Some(other) => return Ok(other),
                None => {
                    self.read().await?;
                    *answered = true;
                    self.client.receive(&mut self.input)?;
                }
            }
        }
    }

    async fn read(&mut self) -> Result<(), String> {
        self.input.reserve(READ_BYTES);
        match self.stream.read_buf(&mut self.input).await {
            Ok(0) => Err("the server closed the connection".to_owned()),
            Ok(_) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), String> {
        let write = async {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await
        };
        match timeout(self.timeout, write).await {
            Ok(written) => written.map_err(|error| error.to_string()),
            Err(_) => Err(late(self.timeout)),
        }
    }

    fn error(&self, what: impl std::fmt::Display) -> String {
        format!("{}: {what}", self.address)
    }
}

pub fn late(limit: Duration) -> String {
    format!("no response within {} s", limit.as_secs())
}

/// Returns the same server with TLS disabled, as a fallback when the handshake fails, as it may with an old
/// server. Returns `None` unless the mode is `preferred`.
pub fn unencrypted(server: &SourceDefinition) -> Option<SourceDefinition> {
    let mut plain = server.clone();
    plain.encryption.mode = SslMode::Disabled;
    (server.encryption.mode == SslMode::Preferred).then_some(plain)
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
        rsa_encrypt: kingbus_platform::secret::rsa::encrypt,
    })
}
