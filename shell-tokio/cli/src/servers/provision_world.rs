//! Performs the I/O of a provisioning procedure.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use kingbus_admin_api::binlog::{Wanted, all_replicas};
use kingbus_admin_api::endpoints;
use kingbus_admin_api::headers::is_loopback;
use kingbus_admin_api::source::{NewCandidate, NewComparison, Precheck, leaders_source};
use kingbus_api::input::bare_host;
use kingbus_api::refusal::ErrorCode;
use kingbus_api::schema::NameOrigin;
use kingbus_api::states::SourceState;
use kingbus_base::text::printable;
use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::safeguards::DIFFERENCES_VERSION;
use kingbus_mysql::{Io, SessionError};
use kingbus_platform::config::new_source::NewSource;
use kingbus_provision::{Cluster, Error, Login, SESSION, Task, Tools, World};
use kingbus_source::{Misconfiguration, Reply};
use kingbus_sql_client::Options;

use super::connections::{Connection, Connections, lost, now_ms};
use super::{dump, programs, salvage, server};
use crate::client::Client;
use crate::client::polling::Poll;
use crate::client::remote_files::RemoteFile;
use crate::status::fetch_status;
use crate::terminal::output::detail;
use crate::terminal::progress;

/// `STOP REPLICA` waits for the transactions that are being applied, and `DROP DATABASE` for the disk.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(3_600);

/// TCP keepalive detects a server that dies during a long statement.
const LONG_TIMEOUT: Duration = Duration::from_secs(30 * 86_400);

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct ProvisionWorld {
    pub(crate) connections: Connections,
    /// `source prepare` works without a node.
    client: Option<Client>,
    sessions: BTreeMap<Server, Connection>,
    /// The account with which kingbus logs in to a new candidate.
    pub(crate) candidate_login: Option<Login>,
    /// The files with errant transactions that it has written.
    pub(crate) saved: Vec<PathBuf>,
    /// The server whose connection shows this host's address, instead of the source's.
    pub(super) neighbor: Option<Server>,
}

impl ProvisionWorld {
    pub(crate) fn new(connections: Connections, client: Option<Client>) -> ProvisionWorld {
        ProvisionWorld {
            connections,
            client,
            sessions: BTreeMap::new(),
            candidate_login: None,
            saved: Vec::new(),
            neighbor: None,
        }
    }

    /// Ends its sessions. The next statement logs in again.
    pub(crate) fn disconnect(&mut self) {
        self.sessions.clear();
    }

    /// Returns the MySQL port of a node that is up. If none is reachable from here, it returns the first.
    pub(super) fn reachable_node(&mut self) -> Result<Server> {
        let nodes = self.read_cluster()?.nodes;
        let runtime = crate::runtime::new()?;
        let is_up = |node: &&Server| {
            runtime
                .block_on(kingbus_sql_client::connect(&node.to_string()))
                .is_ok()
        };
        Ok(nodes
            .iter()
            .find(is_up)
            .or(nodes.first())
            .ok_or(Error::NoNodes)?
            .clone())
    }

    fn client(&self) -> Result<&Client> {
        self.client
            .as_ref()
            .context("this command has no node to ask")
    }

    fn session(&mut self, server: &Server) -> Result<&mut Connection> {
        Ok(match self.sessions.entry(server.clone()) {
            Entry::Occupied(session) => session.into_mut(),
            Entry::Vacant(free) => free.insert(self.connections.open(
                server,
                STATEMENT_TIMEOUT,
                &[SESSION],
            )?),
        })
    }

    fn read_cluster(&mut self) -> Result<Cluster> {
        let client = self.client()?.clone();
        let status = fetch_status(&client)?.status;
        let source = leaders_source(&status);
        let failover = client.call(&endpoints::CANDIDATES)?.parse()?;
        let settings = client.call(&endpoints::REPLICA_SETTINGS)?.parse()?;
        let address = source_address(source.host.as_ref(), source.port)?;
        let mut nodes = Vec::new();
        for node in &settings.nodes {
            let mut node = server(node)?;
            if bare_host(&node.host)
                .parse()
                .is_ok_and(|ip: IpAddr| ip.is_unspecified())
            {
                node.host = self.own_host(&client, &address)?;
            }
            nodes.push(node);
        }
        Ok(Cluster {
            source: address,
            is_changing_source: failover.operation.is_some() || failover.switching_to.is_some(),
            acknowledges: source.state == SourceState::Streaming && source.semi_sync,
            has_retention_policy: status.retention_agreed || !status.retention.is_unlimited(),
            stored: status.executed.clone(),
            purged: status.purged.clone(),
            abandoned: status.abandoned().gtids,
            server_id: settings.server_id,
            server_uuid: settings
                .server_uuid
                .parse()
                .map_err(|error| anyhow!("server_uuid: {error}"))?,
            nodes,
            node_count: status.members.len(),
            logs_column_names: status
                .schema
                .as_ref()
                .map(|schema| schema.names == NameOrigin::Binlog),
            candidates: failover.candidates,
            differing: status.differing_servers.clone(),
            is_source_doubted: status.source_doubt.is_some(),
            records_any_comparison: status.cluster_version >= DIFFERENCES_VERSION.0,
        })
    }

    /// Returns the address under which MySQL servers most likely reach a standalone node.
    fn own_host(&mut self, client: &Client, source: &Server) -> Result<String> {
        if is_loopback(client.address()) {
            let server = self.neighbor.as_ref().unwrap_or(source).clone();
            return Ok(self.session(&server)?.client().local.to_string());
        }
        Ok(server(client.address())?.host)
    }

    /// No other session stays open, because an idle one delays the shutdown after a clone by 2 s.
    fn run_long(&mut self, server: &Server, statement: &str, query: &str) -> Result<Reply> {
        let connections = self.connections.clone();
        let reporting = async {
            loop {
                tokio::time::sleep(PROGRESS_INTERVAL).await;
                let login = connections.log_in(server, Options::default(), &[SESSION]);
                if let Ok(mut observer) = login.await {
                    let rows = observer.rows(query).await;
                    progress::show(&rows.unwrap_or_default().concat().join(" "));
                    observer.close().await;
                }
            }
        };
        let reply = self.session(server)?.run(async |client| {
            client.timeout = LONG_TIMEOUT;
            tokio::select! {
                reply = client.query(statement) => reply,
                never = reporting => never,
            }
        });
        self.sessions.remove(server);
        Ok(reply?)
    }

    fn run_task(&mut self, server: &Server, task: &Task) -> Result<()> {
        let client = self.client()?;
        let request =
            match task {
                Task::Maintenance(true) => endpoints::START_MAINTENANCE.of(server),
                Task::Maintenance(false) => endpoints::END_MAINTENANCE.of(server),
                Task::AddCandidate => {
                    let login = self
                        .candidate_login
                        .clone()
                        .context("it is no longer a candidate")?;
                    let candidate = NewCandidate {
                        server: NewSource {
                            host: Some(server.host.clone()),
                            port: Some(server.port),
                            user: Some(login.user),
                            password: Some(login.password),
                            ..NewSource::default()
                        },
                        priority: None,
                    };
                    let precheck = Precheck {
                        force: false,
                        strict: true,
                    };
                    endpoints::ADD_CANDIDATE.query(&precheck).body(&candidate)
                }
                Task::ForgetDifferences(server_uuid) => endpoints::RECORD_COMPARISON
                    .of(server)
                    .body(&NewComparison {
                        complete: true,
                        server_uuid: *server_uuid,
                        ..NewComparison::default()
                    }),
                Task::ForgetReplica(id) => return forget_replica(client, *id),
                Task::Save(errant) => {
                    self.saved
                        .push(salvage::save(&self.connections, server, errant)?);
                    return Ok(());
                }
                Task::TryTools(load) => return dump::try_tools(&self.connections, server, load),
                Task::Load(load) => return dump::load(&self.connections, server, load),
            };
        client.call(&request)?;
        Ok(())
    }
}

impl Io for ProvisionWorld {
    fn query(&mut self, server: &Server, statement: &str) -> Result<Reply, SessionError> {
        let reply = self.session(server).map_err(lost)?.query(server, statement);
        if reply.is_err() {
            self.sessions.remove(server);
        }
        reply
    }

    fn now_ms(&self) -> u64 {
        now_ms()
    }

    fn sleep(&mut self, ms: u64) {
        std::thread::sleep(Duration::from_millis(ms));
    }

    fn progress(&mut self, text: &str) {
        progress::update(text);
    }
}

impl World for ProvisionWorld {
    fn query_long(
        &mut self,
        server: &Server,
        statement: &str,
        progress: &str,
    ) -> Result<Reply, Error> {
        self.run_long(server, statement, progress).map_err(io)
    }

    fn is_denied(&mut self, server: &Server) -> bool {
        // For an unknown user, MySQL picks an authentication plugin at random, even one that is disabled.
        matches!(
            self.connections.login_problem(server),
            Some(Misconfiguration::AccessDenied | Misconfiguration::LoginRefused)
        )
    }

    fn cluster(&mut self) -> Result<Cluster, Error> {
        self.read_cluster().map_err(io)
    }

    fn archived(&mut self) -> Result<GtidSet, Error> {
        let older = |client: &Client| RemoteFile::older(client, &RemoteFile::own(client)?);
        let mut archived = GtidSet::new();
        for file in self.client().and_then(older).map_err(io)? {
            archived.union(&file.gtids);
        }
        Ok(archived)
    }

    fn server_id_of(&mut self, gtid: Gtid) -> Result<Option<u32>, Error> {
        let wanted = Wanted {
            at: Some(gtid.to_string()),
            ..Wanted::default()
        };
        match self
            .client()
            .map_err(io)?
            .get(&endpoints::TRANSACTION.query(&wanted))
        {
            Ok(place) => Ok(Some(place.server_id)),
            Err(error) if error.code() == ErrorCode::Purged => Ok(None),
            Err(error) => Err(io(error.into())),
        }
    }

    fn tools(&mut self, flavor: Flavor) -> Result<Tools, Error> {
        programs::find_tools(flavor).map_err(io)
    }

    fn perform(&mut self, server: &Server, task: &Task) -> Result<(), Error> {
        self.run_task(server, task).map_err(io)
    }

    fn announce(&mut self, step: &str) {
        progress::show("");
        // A closed pipe must not stop a procedure halfway.
        let _ = detail(&format!("{}\n", printable(step)));
    }
}

pub(crate) fn source_address(host: Option<&String>, port: Option<u16>) -> Result<Server> {
    let (host, port) = host
        .cloned()
        .zip(port)
        .context("No source is configured. Run `kingbus source set`.")?;
    Ok(Server { host, port })
}

/// A node notices the disconnect only after a moment, and refuses to forget a connected replica.
fn forget_replica(client: &Client, server_id: u32) -> Result<()> {
    const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(10);
    /// The next health report tells the leader, and its next health check updates its roster.
    const ROSTER_DELAY: Duration = Duration::from_secs(3);
    let mut poll = Poll::start();
    while !poll.is_over(DISCONNECT_TIMEOUT) {
        let status = fetch_status(client)?.status;
        let connected = all_replicas(&status);
        if connected
            .iter()
            .all(|replica| replica.report.server_id != server_id)
        {
            break;
        }
        poll.pause();
    }
    std::thread::sleep(ROSTER_DELAY);
    // Not every replica is in the roster, and a refused request is a warning in the timeline.
    let disconnected = fetch_status(client)?.status.disconnected_replicas;
    if disconnected
        .iter()
        .all(|replica| replica.server_id != server_id)
    {
        return Ok(());
    }
    match client.call(&endpoints::FORGET_REPLICA.of(server_id)) {
        Err(error) if error.code() != ErrorCode::NotFound => Err(error.into()),
        Ok(_) | Err(_) => Ok(()),
    }
}

fn io(error: anyhow::Error) -> Error {
    Error::Io(format!("{error:#}"))
}
