//! Opens blocking sessions with MySQL servers, all with one account.

use std::rc::Rc;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Io, SessionError};
use kingbus_platform::config::new_source::NewSource;
use kingbus_platform::os;
use kingbus_platform::secret::{Keys, Secret};
use kingbus_provision::Login;
use kingbus_source::{Failure, Misconfiguration, Reply};
use kingbus_sql_client::logins::Logins;
use kingbus_sql_client::{Options, SqlClient};
use tokio::runtime::Runtime;

use crate::terminal::progress;

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(crate) struct Connections {
    /// Everything but the address.
    pub(crate) settings: NewSource,
    keys: Keys,
    runtime: Rc<Runtime>,
}

/// A session that logs out when it is dropped.
pub(crate) struct Connection {
    client: Option<SqlClient>,
    runtime: Rc<Runtime>,
}

impl Connections {
    pub(crate) fn new(settings: NewSource) -> Result<Connections> {
        Ok(Connections {
            settings,
            keys: Keys::new(&Secret::new(hex::encode(os::random::<[u8; 32]>()))),
            runtime: Rc::new(crate::runtime::new()?),
        })
    }

    pub(crate) fn login(&self) -> Login {
        Login {
            user: self.settings.user.clone().unwrap_or_default(),
            password: self.settings.password.clone().unwrap_or_default(),
        }
    }

    /// Returns the same with another account.
    pub(crate) fn as_user(&self, login: Login) -> Connections {
        let mut other = self.clone();
        other.settings.user = Some(login.user);
        other.settings.password = Some(login.password);
        other
    }

    pub(crate) fn definition(&self, server: &Server) -> Result<SourceDefinition> {
        let settings = NewSource {
            host: Some(server.host.clone()),
            port: Some(server.port),
            ..self.settings.clone()
        };
        Ok(settings.apply(None, &self.keys)?)
    }

    /// Logs in, and executes `setup`. Each statement may take as long as `timeout`.
    pub(crate) fn open(
        &self,
        server: &Server,
        timeout: Duration,
        setup: &[impl AsRef<str>],
    ) -> Result<Connection> {
        let options = Options {
            timeout,
            ..Options::default()
        };
        self.open_with(server, options, setup)
    }

    pub(crate) fn open_with(
        &self,
        server: &Server,
        options: Options<'_>,
        setup: &[impl AsRef<str>],
    ) -> Result<Connection> {
        let client = self.runtime.block_on(self.log_in(server, options, setup))?;
        Ok(Connection {
            client: Some(client),
            runtime: self.runtime.clone(),
        })
    }

    /// Like [`open_with`](Self::open_with), on the caller's runtime.
    pub(crate) async fn log_in(
        &self,
        server: &Server,
        options: Options<'_>,
        setup: &[impl AsRef<str>],
    ) -> Result<SqlClient> {
        let definition = self.definition(server)?;
        let mut client =
            SqlClient::connect(&definition, &self.keys, &Logins::default(), options).await?;
        // A client program logs in next, and would send the password to any server that asks for it.
        client.check_certificate()?;
        client.allow_large_results();
        for statement in setup {
            client.rows(statement.as_ref()).await?;
        }
        Ok(client)
    }

    /// Whether a server rejects the account. Any other failure proves nothing.
    pub(crate) fn is_denied(&self, server: &Server) -> bool {
        self.login_problem(server) == Some(Misconfiguration::AccessDenied)
    }

    pub(crate) fn login_problem(&self, server: &Server) -> Option<Misconfiguration> {
        let opened = self.open(server, PROBE_TIMEOUT, &[] as &[&str]);
        let failure = opened
            .err()
            .and_then(|error| error.downcast::<Failure>().ok());
        failure?.cause
    }
}

impl Connection {
    pub(crate) fn client(&mut self) -> &mut SqlClient {
        self.client
            .as_mut()
            .expect("it is open until it is dropped")
    }

    /// Waits for a call of the client.
    pub(crate) fn run<T>(&mut self, call: impl AsyncFnOnce(&mut SqlClient) -> T) -> T {
        self.runtime.clone().block_on(call(self.client()))
    }

    /// Sends a command whose response the caller takes from the client's input.
    pub(crate) fn send(&mut self, payload: &[u8]) -> Result<()> {
        Ok(self.run(async |client| client.send(payload).await)?)
    }

    pub(crate) fn receive(&mut self, timeout: Duration) -> Result<()> {
        let received =
            self.run(async |client| tokio::time::timeout(timeout, client.receive()).await);
        Ok(received.with_context(|| {
            format!("the server has sent nothing for {} s", timeout.as_secs())
        })??)
    }
}

/// It is the session with one server, and never logs in again.
impl Io for Connection {
    fn query(&mut self, _: &Server, statement: &str) -> Result<Reply, SessionError> {
        self.run(async |client| client.query(statement).await)
            .map_err(lost)
    }

    fn now_ms(&self) -> u64 {
        now_ms()
    }

    fn sleep(&mut self, ms: u64) {
        std::thread::sleep(Duration::from_millis(ms));
    }

    fn progress(&mut self, text: &str) {
        progress::update_or_log(text);
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(client) = self.client.take() {
            self.runtime.block_on(client.close());
        }
    }
}

pub(super) fn lost(error: impl Into<anyhow::Error>) -> SessionError {
    SessionError::Lost(format!("{:#}", error.into()))
}

pub(super) fn now_ms() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed().as_millis() as u64
}
