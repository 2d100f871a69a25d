//! Sets up the model servers as the plan describes them, and logs in to them.

use std::collections::BTreeMap;

use kingbus_base::sealed::Sealed;
use kingbus_binlog::gtid::Uuid;
use kingbus_failover::mysql::Lock;
use kingbus_log::state::catalog::{SourceDefinition, Start};
use kingbus_source::{Failure, Misconfiguration, Reply, Retry};

use super::World;
use super::binlog::Binlog;
use super::replication::Receiver;
use crate::failover::plan::{Plan, Quirk, Restart};
use crate::models::server::{Channel, Group, Options, Server, SessionId, Version};

/// The accounts. Their passwords are empty until a fault changes one.
pub(in crate::failover) const KINGBUS: &str = "kingbus";
pub(super) const APPLICATION: &str = "app";
pub(super) const ROOT: &str = "root";

pub(in crate::failover) const FOREIGN_CHANNEL: &str = "reports";
/// A common value of `FAILED_LOGIN_ATTEMPTS`.
const FAILED_LOGINS_MAX: u32 = 10;

pub(super) const MYSQL_PORT: u16 = 3306;
pub(super) const NODE_PORT: u16 = 3307;

/// A MySQL server and its host.
pub(in crate::failover) struct Machine {
    pub(in crate::failover) server: Server,
    /// The number of active partitions from each node.
    pub(super) cut: Vec<u32>,
    /// The number of active faults that freeze the server or take its host away.
    pub(super) silenced: u32,
    /// The number of active faults that keep the server from starting.
    pub(super) killed: u32,
    pub(in crate::failover) is_destroyed: bool,
    pub(super) binlog: Binlog,
    /// The connected receivers, by channel.
    pub(super) receivers: BTreeMap<String, Receiver>,
}

/// Returns a server's host name.
pub(in crate::failover) fn name(server: usize) -> String {
    format!("db{}", server + 1)
}

pub(super) fn definition(server: usize) -> SourceDefinition {
    SourceDefinition {
        host: name(server),
        port: MYSQL_PORT,
        user: KINGBUS.to_owned(),
        password: Sealed(vec![0]),
        start: Start::Earliest,
        semi_sync: true,
        compression: Default::default(),
        encryption: Default::default(),
    }
}

impl Machine {
    pub(super) fn new(plan: &Plan, number: usize) -> Machine {
        let own = plan.servers[number];
        let mut options = Options::new(own.version, number as u8 + 1);
        options.has_semi_sync = own.quirk != Quirk::NoPlugin;
        options.has_old_semi_sync |= own.version == Version::V8_0 && plan.seed.is_multiple_of(2);
        if own.restart == Restart::OptionFile {
            options.variables.push(("super_read_only", "ON".to_owned()));
        }
        if number == 0 || own.quirk == Quirk::SemiSyncEnabled {
            options.variables.extend(semi_sync_variables(plan));
        }
        match own.quirk {
            Quirk::Filtered => "d".clone_into(&mut options.replicate_ignore_db),
            Quirk::SameServerId => options.variables.push(("server_id", "1".to_owned())),
            Quirk::TwoAcknowledgements => options.variables.push((
                "rpl_semi_sync_source_wait_for_replica_count",
                "2".to_owned(),
            )),
            Quirk::StalePlugin => options.has_stale_semi_sync = !options.has_old_semi_sync,
            _ => {}
        }
        let mut machine = Machine {
            server: Server::new(options),
            cut: vec![0; plan.nodes],
            silenced: 0,
            killed: 0,
            is_destroyed: false,
            binlog: Binlog::new(number),
            receivers: BTreeMap::new(),
        };
        machine.server.create_account(ROOT, "", &["ALL PRIVILEGES"]);
        machine.server.create_account(APPLICATION, "", &[]);
        machine.server.create_account(KINGBUS, "", &[]);
        machine.grant(own.quirk != Quirk::Unprivileged, plan.has_recommended);
        if own.restart == Restart::Persisted {
            machine.administer("SET PERSIST super_read_only = ON");
        }
        let server = &mut machine.server;
        server.apply_ms = if own.quirk == Quirk::Slow { 70 } else { 1 };
        server.group = plan.is_group.then_some(Group {
            name: Uuid([0xab; 16]),
            is_online: true,
            election: None,
        });
        match number {
            0 => server.assign("read_only", "OFF"),
            _ if plan.is_group => {}
            _ => server.channels = channels(own.quirk, number % plan.nodes),
        }
        machine
    }

    pub(in crate::failover) fn is_running(&self) -> bool {
        self.server.is_up() && self.silenced == 0
    }

    /// Sets the privileges of kingbus's account.
    pub(super) fn grant(&mut self, has_required: bool, has_recommended: bool) {
        let (required, recommended): (&[&str], &[&str]) = match self.server.options.version {
            Version::V5_7 => (&["RELOAD", "SUPER"], &["PROCESS", "EVENT"]),
            _ => (
                &[
                    "RELOAD",
                    "REPLICATION_SLAVE_ADMIN",
                    "SYSTEM_VARIABLES_ADMIN",
                    "GROUP_REPLICATION_ADMIN",
                ],
                &["PROCESS", "EVENT", "CONNECTION_ADMIN"],
            ),
        };
        let all = ["REPLICATION SLAVE", "REPLICATION CLIENT"].iter();
        let all = all
            .chain(required.iter().filter(|_| has_required))
            .chain(recommended.iter().filter(|_| has_recommended));
        let account = self
            .server
            .accounts
            .get_mut(KINGBUS)
            .expect("it was created");
        account.privileges = all.map(|name| (*name).to_owned()).collect();
    }

    pub(super) fn open_root_session(&mut self) -> Option<SessionId> {
        self.is_running()
            .then(|| self.server.connect(ROOT, "").ok())
            .flatten()
    }

    /// Starts a backup, and returns its session. MySQL 5.7 has only the lock that stops commits.
    pub(super) fn lock(&mut self, lock: Lock) -> Option<SessionId> {
        let session = self.open_root_session()?;
        let statement = match lock == Lock::Backup && self.server.options.version > Version::V5_7 {
            true => "LOCK INSTANCE FOR BACKUP",
            false => "FLUSH TABLES WITH READ LOCK",
        };
        self.server
            .execute(session, statement)
            .expect("the model knows it");
        Some(session)
    }

    /// Executes a statement as root, without waiting for its result.
    pub(super) fn administer(&mut self, sql: &str) {
        if let Ok(session) = self.server.connect(ROOT, "") {
            self.server
                .execute(session, sql)
                .expect("the model knows it");
            self.server.disconnect(session);
        }
    }
}

/// Returns the semi-sync settings of the first source.
pub(super) fn semi_sync_variables(plan: &Plan) -> Vec<(&'static str, String)> {
    let point = if plan.is_after_commit {
        "AFTER_COMMIT"
    } else {
        "AFTER_SYNC"
    };
    let variables = |timeout_ms: u64| {
        vec![
            ("rpl_semi_sync_source_timeout", timeout_ms.to_string()),
            ("rpl_semi_sync_source_wait_point", point.to_owned()),
            ("rpl_semi_sync_source_enabled", "ON".to_owned()),
        ]
    };
    plan.semi_sync_ms.map(variables).unwrap_or_default()
}

fn channels(quirk: Quirk, node: usize) -> Vec<Channel> {
    let mut own = match quirk {
        Quirk::NoChannel => return Vec::new(),
        Quirk::Direct { .. } | Quirk::VerifiesSource => Channel::new("", &name(0), MYSQL_PORT),
        _ => Channel::new("", &format!("node{}", node + 1), NODE_PORT),
    };
    own.has_ca = quirk == Quirk::VerifiesSource;
    own.delay_s = if quirk == Quirk::Delayed { 3_600 } else { 0 };
    own.start(quirk != Quirk::Stopped, quirk != Quirk::Stopped);
    let mut foreign = Channel::new(FOREIGN_CHANNEL, "warehouse", MYSQL_PORT);
    foreign.start(true, true);
    foreign.source_uuid = Some(Uuid([0xee; 16]));
    [own]
        .into_iter()
        .chain((quirk == Quirk::ForeignChannel).then_some(foreign))
        .collect()
}

impl World {
    /// Returns the server with this host name or address.
    pub(in crate::failover) fn server_at(&self, address: &str) -> usize {
        let host = address.split(':').next().unwrap_or_default();
        let number = host
            .strip_prefix("db")
            .and_then(|number| number.parse::<usize>().ok());
        number.expect("only the model servers are configured") - 1
    }

    /// Logs in as kingbus, unless the node is backing off. Then only `pings` reveals a dead server.
    pub(super) fn log_in(
        &mut self,
        node: usize,
        server: usize,
        pings: bool,
    ) -> Result<SessionId, Failure> {
        let backoff = self.hosts[node].logins.entry(server).or_default();
        let model = &mut self.machines[server].server;
        let allowed = backoff.check(self.now_ms);
        if !model.is_up() && (pings || allowed.is_ok()) {
            return Err("connection refused".into());
        }
        allowed?;
        let mut result = model.connect(KINGBUS, "").map_err(|reply| {
            let is_denied = matches!(reply, Reply::Error { code: 1045, .. });
            Failure {
                answered: true,
                retry: if is_denied {
                    Retry::Seldom
                } else {
                    Retry::Soon
                },
                cause: is_denied.then_some(Misconfiguration::AccessDenied),
                ..format!("{reply:?}").into()
            }
        });
        match &mut result {
            Ok(_) => backoff.succeeded(),
            Err(failure) => backoff.failed(failure, self.now_ms),
        }
        if model.accounts[KINGBUS].failed_logins >= FAILED_LOGINS_MAX {
            self.fail(
                "no_side_effects",
                format!("{} would lock the account", name(server)),
            );
        }
        result
    }

    /// Closes a node's end of a connection.
    pub(super) fn hang_up(&mut self, node: usize, server: usize, session: SessionId) {
        self.send_to_server(node, server, move |world| {
            world.machines[server].server.disconnect(session)
        });
    }
}
