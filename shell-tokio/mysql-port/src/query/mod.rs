//! Connects to the query server, and relates its GTID set to the stored binlog.

pub mod monitor;
pub mod position;

use std::fmt::Display;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_log::state::catalog::{Catalog, SourceDefinition};
use kingbus_log::state::failover_state::Server;
use kingbus_platform::secret::Keys;
use kingbus_platform::tasks::Tasks;
use kingbus_server::{UpstreamLogin, grants_select, password_probes};
use kingbus_source::{Failure, Reply};
use kingbus_sql_client::error::{SqlError, SqlFault};
use kingbus_sql_client::logins::Logins;
use kingbus_sql_client::{Options, SqlClient};
use kingbus_store::node::handle::NodeHandle;
use kingbus_store::node::mariadb;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// On each node, a stream takes at most this many of a server's connections. MySQL allows 151 by default.
const SESSIONS_MAX: usize = 100;

/// For the login, and for statements that read no table.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A client may have changed the session's character set and row limit.
const EXECUTED: &str = "SELECT CAST(@@GLOBAL.gtid_executed AS BINARY) LIMIT 1";

/// A connection to the query server.
pub struct QuerySession {
    /// `None` only while it is dropped.
    client: Option<(SqlClient, OwnedSemaphorePermit)>,
    pub server: SourceDefinition,
    pub uuid: String,
    pub(crate) version: String,
    keys: Keys,
    logins: Logins,
    /// Those of the process, because a statement must also be killed when its stream closes.
    tasks: Tasks,
    id: u64,
    /// Whether a statement may be running. A server does not notice a closed connection until that ends, and
    /// keeps its locks meanwhile.
    pub is_busy: bool,
}

impl QuerySession {
    pub async fn open(
        node: &NodeHandle,
        server: SourceDefinition,
        keys: &Keys,
        logins: &Logins,
        like: Option<&UpstreamLogin>,
    ) -> Result<QuerySession, Refusal> {
        let permit = take_slot(node, server.server())?;
        let options = Options {
            like,
            ..Options::default()
        };
        let connect = SqlClient::connect(&server, keys, logins, options);
        let mut client = in_time(connect).await?;
        let identity = <[String; 5]>::try_from(in_time(identify(&mut client)).await?);
        let [id, uuid, comment, gtid_mode, version] = identity.unwrap_or_default();
        if comment.starts_with("kingbus") || gtid_mode != "ON" {
            let text = format!(
                "{} is a kingbus node or does not use GTIDs, so it cannot be the query server. Choose a \
                 MySQL server with gtid_mode = ON.",
                server.server()
            );
            return Err(Refusal::new(ErrorCode::InvalidRequest, text));
        }
        let session = QuerySession {
            client: Some((client, permit)),
            server,
            uuid,
            version,
            keys: keys.clone(),
            logins: logins.clone(),
            tasks: node.host.tasks.clone(),
            id: id.parse().unwrap_or(0),
            is_busy: false,
        };
        if let Some(text) = session.difference(&node.applied_catalog().await?) {
            let address = session.server.server();
            return Err(unavailable(format!(
                "{address} {text}. Rebuild it, repair it and run `kingbus replicas compare {address}`, or \
                 choose another server with `kingbus query-server set`."
            )));
        }
        Ok(session)
    }

    /// Whether this is still the configured server and account, and is not known to differ.
    pub fn is_current(&self, catalog: &Catalog) -> bool {
        let is_same = |server: SourceDefinition| {
            (self.server.server(), &self.server.user) == (server.server(), &server.user)
        };
        catalog.query_server().is_some_and(is_same) && self.difference(catalog).is_none()
    }

    fn difference(&self, catalog: &Catalog) -> Option<String> {
        catalog.known_difference(&self.server.server(), Uuid::of_identity(&self.uuid))
    }

    pub async fn executed(&mut self, node: &NodeHandle) -> Result<GtidSet, Refusal> {
        if self.flavor().is_mariadb() {
            return in_time(mariadb::committed(self, node)).await;
        }
        let text = in_time(self.rows(EXECUTED)).await?.concat().concat();
        text.parse()
            .map_err(|error| unavailable(format!("its gtid_executed is malformed: {error}")))
    }

    /// Fails if the account is known to have no `SELECT` privilege.
    pub async fn check_grants(&mut self) -> Result<(), Refusal> {
        let Ok(grants) = in_time(self.rows("SHOW GRANTS")).await else {
            return Ok(());
        };
        if grants_select(&grants.concat()) {
            return Ok(());
        }
        Err(Refusal::rejected(
            "The query server's account cannot read any table. Grant it SELECT on your databases.",
        ))
    }

    /// Returns a warning if the account can read the server's passwords.
    pub async fn password_warning(&mut self) -> Result<Option<String>, Refusal> {
        for (query, warning) in password_probes() {
            if let Reply::Rows { .. } = in_time(self.query(&query)).await? {
                return Ok(Some(warning));
            }
        }
        Ok(None)
    }

    /// Returns a task that interrupts the running statement from another connection.
    pub fn interrupt(&self) -> impl Future<Output = Result<(), Refusal>> + use<> {
        let (server, keys, uuid, id) = (
            self.server.clone(),
            self.keys.clone(),
            self.uuid.clone(),
            self.id,
        );
        let logins = self.logins.clone();
        in_time(async move {
            let mut other = SqlClient::connect(&server, &keys, &logins, Options::default()).await?;
            // Behind a load balancer, the ID may be someone else's.
            if identify(&mut other).await?.get(1) == Some(&uuid) {
                other.query(&format!("KILL QUERY {id}")).await?;
            }
            other.close().await;
            Ok::<_, Failure>(())
        })
    }
}

impl Deref for QuerySession {
    type Target = SqlClient;

    fn deref(&self) -> &SqlClient {
        &self.client.as_ref().expect("it is open").0
    }
}

impl DerefMut for QuerySession {
    fn deref_mut(&mut self) -> &mut SqlClient {
        &mut self.client.as_mut().expect("it is open").0
    }
}

impl Drop for QuerySession {
    fn drop(&mut self) {
        let interrupt = self.is_busy.then(|| self.interrupt());
        if let Some((client, permit)) = self.client.take()
            && Handle::try_current().is_ok()
        {
            self.tasks.spawn(async move {
                client.close().await;
                if let Some(interrupt) = interrupt {
                    // Otherwise the statement runs to completion.
                    let _ = interrupt.await;
                }
                drop(permit);
            });
        }
    }
}

fn take_slot(node: &NodeHandle, server: Server) -> Result<OwnedSemaphorePermit, Refusal> {
    let mut servers = node.query_sessions.lock();
    servers.retain(|_, slots| slots.available_permits() < SESSIONS_MAX);
    let slots = servers
        .entry(server)
        .or_insert_with(|| Semaphore::new(SESSIONS_MAX).into());
    slots.clone().try_acquire_owned().map_err(|_| {
        unavailable(format!(
            "this node already has {SESSIONS_MAX} connections to it"
        ))
    })
}

async fn identify(client: &mut SqlClient) -> Result<Vec<String>, SqlError> {
    let identity = client.flavor().identity_variable();
    let gtid_mode = if client.flavor().is_mariadb() {
        "'ON'"
    } else {
        "@@gtid_mode"
    };
    Ok(client
        .rows(&format!(
            "SELECT CONNECTION_ID(), {identity}, @@version_comment, {gtid_mode}, @@version LIMIT 1"
        ))
        .await?
        .concat())
}

pub fn unavailable(cause: impl Display) -> Refusal {
    Refusal::unavailable(format!("Cannot use the query server: {cause}"))
}

pub fn not_configured() -> Refusal {
    Refusal::rejected(
        "No query server is configured, so kingbus cannot read tables. Run `kingbus query-server set`.",
    )
}

async fn in_time<T, E: Display>(call: impl Future<Output = Result<T, E>>) -> Result<T, Refusal> {
    timeout(RESPONSE_TIMEOUT, call)
        .await
        .map_err(|_| unavailable(SqlFault::Timeout(RESPONSE_TIMEOUT)))?
        .map_err(unavailable)
}

#[test]
fn sessions_are_limited_per_stream_and_server() {
    let [full, other] = [(); 2].map(|()| NodeHandle::new(kingbus_store::node::inbox::queues().0));
    let take = |node, port| {
        let host = "db".to_owned();
        take_slot(node, Server { host, port }).ok()
    };
    let mut held: Vec<_> = (0..=SESSIONS_MAX).map_while(|_| take(&full, 1)).collect();
    assert_eq!(held.len(), SESSIONS_MAX);
    assert!(take(&full, 2).is_some());
    assert!(take(&other, 1).is_some());
    held.pop();
    assert!(take(&full, 1).is_some());
}
