//! Executes statements on a MySQL server. Every connection that does not replicate uses this client.

pub mod error;
pub mod known_servers;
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
use kingbus_platform::secret::{Keys, WrongSecret};
use kingbus_platform::tls::Stream;
use kingbus_protocol::auth::Password;
use kingbus_protocol::encryption::SslMode;
use kingbus_server::UpstreamLogin;
pub use kingbus_source::Reply;
use kingbus_source::{Client, ClientOutput, Failure, SESSION_SETUP, Settings};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::error::{SqlError, SqlFault};
use crate::logins::Logins;

pub const CONNECT_TIMEOUT: Duration = Duration::from_millis(kingbus_source::CONNECT_TIMEOUT_MS);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);

const READ_BYTES: usize = 64 << 10;

/// `CLIENT_MULTI_STATEMENTS` and `CLIENT_MULTI_RESULTS`.
const MULTI_STATEMENTS: u32 = 0b11 << 16;
const UTF8MB4_GENERAL_CI: u8 = 45;

/// How a session differs from others.
#[derive(Clone, Copy)]
pub struct Options<'a> {
    /// The limit for each call.
    pub timeout: Duration,
    /// One of this node's clients. The session gets its capabilities and collation, and keeps the server's
    /// default settings.
    pub like: Option<&'a UpstreamLogin>,
    /// Whether it may use [`SqlClient::query_all`].
    pub multi_statements: bool,
}

impl Default for Options<'_> {
    fn default() -> Self {
        Options {
            // `STOP REPLICA` waits for the transactions that are being applied.
            timeout: Duration::from_secs(600),
            like: None,
            multi_statements: false,
        }
    }
}

/// A logged-in session. Its errors start with the server's address.
pub struct SqlClient {
    client: Client,
    stream: Stream,
    address: String,
    /// The limit for each call.
    pub timeout: Duration,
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
            known_servers::lock().set_problem(&server.server(), session.risk().as_deref());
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
            .unwrap_or_else(|_| Err(SqlFault::Timeout(limit).into()));
        result.map_err(|failure: Failure| {
            Failure {
                answered: answered && !failure.is_from_other_server(),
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
            let mut client = Client::new(login_settings(&server, keys).map_err(|wrong| {
                *answered = true;
                wrong.to_string()
            })?);
            if let Some(login) = options.like {
                client.mirror(login.capabilities, login.collation);
            } else if options.multi_statements {
                client.mirror(MULTI_STATEMENTS, UTF8MB4_GENERAL_CI);
            }
            let mut session = SqlClient {
                client,
                stream: Stream::Plain(stream),
                address: address.clone(),
                timeout: options.timeout,
                input: BytesMut::new(),
                local: local.map_err(SqlFault::Io)?.ip(),
            };
            if session.response(answered).await? == ClientOutput::LoggedIn {
                return Ok(session);
            }
            let Stream::Plain(plain) = session.stream else {
                unreachable!("a connection is encrypted once")
            };
            match known_servers::encrypt(plain, &server, keys).await {
                Ok((stream, trust)) => {
                    session.client.set_trust(trust);
                    session.stream = stream;
                    session.response(answered).await?;
                    return Ok(session);
                }
                Err(text) => {
                    let failed = || format!("the TLS handshake failed: {text}");
                    server = Cow::Owned(unencrypted(&server).ok_or_else(failed)?);
                }
            }
        }
    }

    /// Describes what is wrong with the server's certificate, although the login has succeeded.
    pub fn risk(&self) -> Option<String> {
        self.client.trust().risk()
    }

    /// Fails if a full authentication would have failed, and only a cached one has succeeded.
    pub fn check_certificate(&self) -> Result<(), Failure> {
        self.client.trust().check().map_err(|mut failure| {
            failure.text = failure.text.replace("HOST:PORT", &self.address);
            failure.at(&self.address)
        })
    }

    /// See [`Client::allow_large_results`].
    pub fn allow_large_results(&mut self) {
        self.client.allow_large_results();
    }

    pub fn flavor(&self) -> Flavor {
        self.client.flavor()
    }

    pub async fn query(&mut self, statement: &str) -> Result<Reply, SqlError> {
        self.command(&query(statement)).await
    }

    /// Like [`query`](Self::query), for a statement that must succeed.
    pub async fn rows(&mut self, statement: &str) -> Result<Rows, SqlError> {
        match self.query(statement).await? {
            Reply::Done => Ok(Rows::new()),
            Reply::Rows { rows, .. } => Ok(rows),
            Reply::Error { code, message } => Err(self.error(SqlFault::Server { code, message })),
        }
    }

    pub async fn rows_of_each(&mut self, statements: &[String]) -> Result<Vec<Rows>, SqlError> {
        let mut all = Vec::new();
        for statement in statements {
            all.push(self.rows(statement).await?);
        }
        Ok(all)
    }

    pub async fn command(&mut self, payload: &[u8]) -> Result<Reply, SqlError> {
        self.client.command(payload);
        self.reply().await
    }

    /// Sends `count` statements in one packet, and returns their replies. The server stops at an error.
    pub async fn query_all(
        &mut self,
        statements: &str,
        count: usize,
    ) -> Result<Vec<Reply>, SqlError> {
        self.client.query(statements);
        let mut replies = Vec::with_capacity(count);
        while replies.len() < count && !matches!(replies.last(), Some(Reply::Error { .. })) {
            replies.push(self.reply().await?);
        }
        Ok(replies)
    }

    /// Sends short statements without waiting in between, and returns their replies.
    pub async fn pipeline(&mut self, statements: &[String]) -> Result<Vec<Reply>, SqlError> {
        for statement in statements {
            self.client.query(statement);
        }
        let mut replies = Vec::new();
        for _ in statements {
            replies.push(self.reply().await?);
        }
        Ok(replies)
    }

    async fn reply(&mut self) -> Result<Reply, SqlError> {
        match timeout(self.timeout, self.response(&mut true)).await {
            Ok(Ok(ClientOutput::Reply(reply))) => Ok(reply),
            Ok(Ok(_)) => Err(self.error(SqlFault::UnexpectedResponse)),
            Ok(Err(fault)) => Err(self.error(fault)),
            Err(_) => Err(self.error(SqlFault::Timeout(self.timeout))),
        }
    }

    /// Sends a command whose response the caller takes from [`input`](Self::input).
    pub async fn send(&mut self, payload: &[u8]) -> Result<(), SqlError> {
        self.client.command(payload);
        match self.client.poll() {
            Some(ClientOutput::Send(bytes)) => {
                self.write(&bytes).await.map_err(|fault| self.error(fault))
            }
            _ => Err(self.error(SqlFault::UnexpectedResponse)),
        }
    }

    /// Waits for more input. Cancel safe. The caller enforces a timeout, because only it knows how long a
    /// response may take.
    pub async fn receive(&mut self) -> Result<(), SqlError> {
        self.read().await.map_err(|fault| self.error(fault))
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
    async fn response(&mut self, answered: &mut bool) -> Result<ClientOutput, SqlFault> {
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

    async fn read(&mut self) -> Result<(), SqlFault> {
        self.input.reserve(READ_BYTES);
        match self.stream.read_buf(&mut self.input).await {
            Ok(0) => Err(SqlFault::Closed),
            Ok(_) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), SqlFault> {
        let write = async {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await
        };
        match timeout(self.timeout, write).await {
            Ok(written) => written.map_err(SqlFault::Io),
            Err(_) => Err(SqlFault::Timeout(self.timeout)),
        }
    }

    fn error(&self, fault: SqlFault) -> SqlError {
        SqlError {
            address: self.address.clone(),
            fault: Box::new(fault),
        }
    }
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

pub async fn connect(address: &str) -> Result<TcpStream, SqlFault> {
    let connect = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    let connected = connect.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let stream = connected.map_err(|error| SqlFault::Connect { error })?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Returns the settings of a connection that does not replicate.
pub fn login_settings(server: &SourceDefinition, keys: &Keys) -> Result<Settings, WrongSecret> {
    let password = keys.open(&server.password)?;
    Ok(Settings {
        user: server.user.clone(),
        password: Password::new(password.reveal().as_bytes()),
        server_id: 0,
        uuid: Uuid::default(),
        report_host: String::new(),
        port: 0,
        heartbeat_ms: 0,
        timeout_ms: 0,
        semi_sync: server.semi_sync.is_on(),
        looks_for_standby: server.defers_to_standby(),
        compression: server.compression.clone(),
        ssl_mode: server.encryption.mode,
        public_key: server.encryption.public_key.clone(),
        rsa_encrypt: kingbus_platform::secret::rsa::encrypt,
    })
}

#[cfg(test)]
mod tests {
    use kingbus_platform::config::new_source::NewSource;
    use kingbus_platform::os::TcpListener;
    use kingbus_platform::secret::Secret;

    use super::*;

    const GREETING: &[u8] =
        b"\x0a8.4.0\0\x01\0\0\0abcdefgh\0\0\x82\x2d\0\0\x08\0\x15\0\0\0\0\0\0\0\0\0\0\
        ijklmnopqrst\0caching_sha2_password\0";
    const OK: &[u8] = &[0; 7];

    /// Sends each packet, and reads one after it.
    async fn serve(listener: TcpListener, packets: &[(u8, &[u8])]) -> io::Result<()> {
        let (mut stream, _) = listener.accept().await?;
        for &(sequence, payload) in packets {
            stream
                .write_all(&[payload.len() as u8, 0, 0, sequence])
                .await?;
            stream.write_all(payload).await?;
            let len = stream.read_u32_le().await? & 0xff_ffff;
            stream.read_exact(&mut vec![0; len as usize]).await?;
        }
        Ok(())
    }

    #[tokio::test]
    async fn error_has_the_servers_number_whatever_its_message_says() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let packets = &[
            (0, GREETING),
            (2, OK),
            (1, OK),
            (1, b"\xff\x6c\x06#45000error 1062: no"),
        ];
        let serving = tokio::spawn(serve(listener, packets));
        let keys = Keys::new(&Secret::new("0123456789abcdef"));
        let server = NewSource {
            host: Some(address.to_string()),
            user: Some("u".to_owned()),
            password: Some("p".to_owned()),
            ..NewSource::default()
        };
        let server = server.apply(None, &keys).unwrap();
        let mut client = SqlClient::connect(&server, &keys, &Logins::default(), Options::default())
            .await
            .unwrap();

        let refused = client.rows("DO 1").await.unwrap_err();
        assert_eq!(refused.code(), Some(1644));
        assert_eq!(
            refused.to_string(),
            format!("{address}: error 1644: error 1062: no")
        );
        assert_eq!(client.rows("DO 1").await.unwrap_err().code(), None);
        serving.await.unwrap().unwrap();
    }
}
