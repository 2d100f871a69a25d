//! Changes the source's settings on behalf of HTTP, SQL and the configuration file.

use std::time::Duration;

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::status::Status;
use kingbus_base::invalid::InvalidValue;
use kingbus_base::version::Version;
use kingbus_binlog::gtid::Uuid;
use kingbus_failover::{Request, Role};
use kingbus_log::state::catalog::{Catalog, SourceDefinition};
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::streams::Stream;
use kingbus_log::state::verification::CaKey;
use kingbus_node::io::AdminInput;
use kingbus_platform::config::new_source::{NewSource, describe};
use kingbus_platform::secret::Keys;
use kingbus_platform::tls;
use kingbus_source::settings::{NamedSettings, SourceChange};
use kingbus_source::trust::Known;
use kingbus_sql_client::known_servers;
use tokio::time::{Instant, sleep, timeout};

use super::handle::NodeHandle;

/// How long a change waits for the leader's next report, and how often it checks.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
const REPORT_POLL: Duration = Duration::from_millis(50);

/// How long a request waits for a new leader to apply its log, or to set the cluster version.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the check for a standby may take. A source counts a closed connection of kingbus itself as a
/// semi-sync replica until its next heartbeats.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(4);
const STANDBY_POLL: Duration = Duration::from_millis(500);

/// Validates a request to change the source. The error is a message for the user.
pub fn plan(new: NewSource, catalog: &Catalog, keys: &Keys) -> Result<SourceChange, InvalidValue> {
    plan_named(new.named(catalog.source.as_ref(), keys)?, catalog, keys)
}

/// Like [`plan`], for settings that are already parsed.
pub fn plan_named(
    named: NamedSettings,
    catalog: &Catalog,
    keys: &Keys,
) -> Result<SourceChange, InvalidValue> {
    let change = SourceChange::plan(named, catalog, |a, b| keys.open(a) == keys.open(b));
    let change = change.map_err(describe)?;
    tls::check_source(&change.definition.encryption, keys).map_err(describe)?;
    Ok(change)
}

impl NodeHandle {
    /// Fails if the leader objects to a server in this role.
    pub async fn admit(&self, server: &SourceDefinition, role: Role) -> Result<(), Refusal> {
        once_ready(|| self.failover(Request::Admit(Box::new(server.clone()), role))).await
    }

    /// Fails if kingbus would acknowledge in the place of one of this server's replicas, or could not protect
    /// its password or its binlog. If that is unknown, or the upgrade is not finalized, ingest decides later.
    pub async fn admit_new_source(&self, server: &SourceDefinition) -> Result<(), Refusal> {
        self.wait_for_version().await;
        let status = self.status().await;
        if status.is_some_and(|status| status.cluster_version == Version::MINIMUM.0) {
            return Ok(());
        }
        let role = Role::NewSource {
            defers_to_standby: server.defers_to_standby(),
        };
        let mut objection = None;
        let _ = timeout(STANDBY_TIMEOUT, async {
            loop {
                let refusal = self.admit(server, role).await.err();
                objection = refusal.filter(|refusal| refusal.code == ErrorCode::Rejected);
                if objection.is_none() {
                    return;
                }
                sleep(STANDBY_POLL).await;
            }
        })
        .await;
        objection.map_or(Ok(()), Err)
    }

    /// Fails if the leader cannot log in to a server.
    pub async fn test_login(&self, server: &SourceDefinition) -> Result<(), Refusal> {
        once_ready(|| self.failover(Request::Test(Box::new(server.clone())))).await
    }

    /// Waits for a moment if a new cluster has a leader, but no cluster version yet.
    pub(super) async fn wait_for_version(&self) {
        let is_due = |status: Box<Status>| {
            status.leader.is_some() && status.cluster_version < Version::MINIMUM.0
        };
        let deadline = Instant::now() + ELECTION_TIMEOUT;
        while self.status().await.is_some_and(is_due) && Instant::now() < deadline {
            sleep(REPORT_POLL).await;
        }
    }

    /// Like [`change_source`](Self::change_source), unless the leader objects to the server.
    pub async fn admit_and_change_source(&self, change: SourceChange) -> Result<(), Refusal> {
        self.admit(&change.definition, Role::Source).await?;
        if change.is_new {
            self.admit_new_source(&change.definition).await?;
        }
        self.change_source(change).await
    }

    /// Refuses another stream's source.
    pub fn check_source(
        &self,
        source: &SourceDefinition,
        uuid: Option<Uuid>,
    ) -> Result<(), Refusal> {
        self.host
            .lock()
            .view()
            .check_source(Some(self.stream), &source.server().to_string(), uuid)
    }

    /// Waits until [`check_source`](Self::check_source) knows this stream's new source, so that a script's
    /// next request is not checked against the old one.
    pub(super) async fn wait_until_reported(&self, address: Option<&str>) {
        let reported = async {
            while !self.host.lock().view().knows_source(self.stream, address) {
                sleep(REPORT_POLL).await;
            }
        };
        // The change is committed in any case.
        let _ = timeout(REPORT_TIMEOUT, reported).await;
    }

    /// Returns the stream's own port, if its replicas cannot use the shared one.
    pub fn required_port(&self) -> Option<u16> {
        self.host.lock().view().required_port(self.stream)
    }

    /// Returns the stream's entry in this node's registry. The default stream has none.
    pub fn registered(&self) -> Option<Stream> {
        let host = self.host.lock();
        host.view().registry().streams.get(&self.stream).cloned()
    }

    /// Returns the stream's servers, each with the key by which it is recognized.
    pub fn known_servers(&self) -> Vec<(Server, Known)> {
        known_servers::lock().export(self.stream)
    }

    /// Replaces the key by which a server is recognized.
    pub async fn accept_ca(&self, server: Server, key: CaKey) -> Result<(), Refusal> {
        self.request(|token| AdminInput::AcceptCa {
            token,
            server: server.clone(),
            key,
        })
        .await?;
        known_servers::lock().accept(&server, key);
        Ok(())
    }

    /// Writes the entries of a change to the Raft log.
    pub async fn change_source(&self, change: SourceChange) -> Result<(), Refusal> {
        self.check_source(&change.definition, None)?;
        if let Some(update) = change.update {
            self.update_source(update).await?;
            if !change.names_server {
                return Ok(());
            }
        }
        self.set_source(Some(change.definition)).await
    }
}

/// Repeats a request for a moment while no leader is ready for it.
async fn once_ready<F>(request: impl Fn() -> F) -> Result<(), Refusal>
where
    F: Future<Output = Result<(), Refusal>>,
{
    let deadline = Instant::now() + ELECTION_TIMEOUT;
    loop {
        match request().await {
            Err(refusal) if refusal.code == ErrorCode::NoLeader && Instant::now() < deadline => {
                sleep(REPORT_POLL).await;
            }
            result => return result,
        }
    }
}
