//! Plays what surrounds a command: the application, the receivers of three model servers, and the cluster.
//!
//! The cluster stores the source's binlog, acknowledges it and serves it. Its failover trusts GTIDs alone, so
//! a command must not rely on the reconciler's other checks.

use std::collections::BTreeMap;

use kingbus_api::abandonment::{Abandoned, Abandonment};
use kingbus_api::dump::{DumpRequest, OnAbandoned, split_until};
use kingbus_api::failover::{CandidateStatus, Check, CheckCode};
use kingbus_binlog::gtid::{Gtid, GtidSet, Uuid};
use kingbus_log::state::failover_state::Server as Address;
use kingbus_mysql::{Action, Dialect, StoreAccount, Threads};
use kingbus_provision::Cluster;
use kingbus_sim::models::server::{ANONYMOUS, Entry, Options, Server, SessionId, Version};
use kingbus_source::{Release, Reply};

pub(super) const FIRST_SOURCE: usize = 0;
pub(super) const STANDBY: usize = 1;
/// The server that a command is run for.
pub(super) const TARGET: usize = 2;

pub(super) const NODE: &str = "kb1";
const NODE_ID: u8 = 99;

/// A failover without a fit candidate is abandoned after this time.
const FAILOVER_MS_MAX: u64 = 5_000;

/// The longest time between two steps of the receivers.
const TICK_MS: u64 = 250;

pub(super) struct Fleet {
    pub(super) now_ms: u64,
    pub(super) servers: Vec<Server>,
    pub(super) source: usize,
    /// What the cluster has stored, in order. An entry's SCN is its number.
    pub(super) log: Vec<Gtid>,
    pub(super) purged: GtidSet,
    pub(super) abandonments: Vec<Abandonment>,
    /// Whether each candidate is in maintenance mode.
    pub(super) candidates: BTreeMap<usize, bool>,
    /// The writes that a source has acknowledged.
    pub(super) acknowledged: GtidSet,
    /// The writes that the target has acknowledged in another role, and that are not saved to a file.
    pub(super) unsaved: GtidSet,
    /// What has happened. It is printed if the test fails.
    pub(super) trace: Vec<String>,
    /// Whether the cluster refuses the server that another tool has promoted.
    pub(super) is_source_in_doubt: bool,
    has_cluster: bool,
    failover_began_ms: Option<u64>,
    starts_at_ms: BTreeMap<usize, u64>,
    /// The server and the session of each reader's binlog dump.
    dumps: BTreeMap<Uuid, (usize, SessionId)>,
    /// The application's writes that have no reply yet.
    writes: Vec<(usize, SessionId)>,
}

pub(super) fn address(server: usize) -> Address {
    Address {
        host: format!("db{}", server + 1),
        port: 3306,
    }
}

pub(super) fn server_at(host: &str) -> Option<usize> {
    Some(host.strip_prefix("db")?.parse::<usize>().ok()? - 1)
}

impl Fleet {
    /// Starts three writable servers with an empty table.
    pub(super) fn new(seed: u64, version: Version) -> Fleet {
        let mut fleet = Fleet {
            now_ms: 0,
            servers: Vec::new(),
            source: FIRST_SOURCE,
            log: Vec::new(),
            purged: GtidSet::new(),
            abandonments: Vec::new(),
            candidates: BTreeMap::new(),
            acknowledged: GtidSet::new(),
            unsaved: GtidSet::new(),
            trace: vec![format!("seed {seed}, {version:?}")],
            is_source_in_doubt: false,
            has_cluster: false,
            failover_began_ms: None,
            starts_at_ms: BTreeMap::new(),
            dumps: BTreeMap::new(),
            writes: Vec::new(),
        };
        fleet.servers = Vec::from_iter((1..=3).map(|id| new_server(version, id)));
        fleet
    }

    /// Adds the cluster, a candidate, and some transactions.
    pub(super) fn with_cluster(mut self) -> Fleet {
        self.has_cluster = true;
        self.make_source(FIRST_SOURCE);
        self.start_read_only(STANDBY);
        self.replicate(STANDBY, NODE);
        self.candidates = [(FIRST_SOURCE, false), (STANDBY, false)].into();
        for _ in 0..6 {
            self.write(FIRST_SOURCE);
            self.pass(TICK_MS);
        }
        self
    }

    /// Replaces the target with a newly installed server.
    pub(super) fn reinstall_target(&mut self) {
        let version = self.servers[TARGET].options.version;
        self.servers[TARGET] = new_server(version, 3);
        self.servers[TARGET].advance(self.now_ms);
        self.starts_at_ms.remove(&TARGET);
        self.writes.retain(|(server, _)| *server != TARGET);
        self.unsaved = GtidSet::new();
        self.administer(TARGET, &["DROP DATABASE d"]);
    }

    pub(super) fn stored(&self) -> GtidSet {
        self.log.iter().copied().collect()
    }

    pub(super) fn abandoned(&self) -> Abandoned {
        Abandoned::new(&self.abandonments, &self.stored())
    }

    /// Kills the source for good, and makes the standby writable without asking the cluster.
    pub(super) fn promote_by_another_tool(&mut self) {
        self.servers[self.source].kill();
        self.candidates.remove(&self.source);
        self.make_source(STANDBY);
        self.is_source_in_doubt = true;
        self.acknowledged = self.servers[STANDBY].rows();
        let promoted = &mut self.servers[STANDBY];
        promoted.assign("rpl_semi_sync_source_enabled", "OFF");
        promoted.options.variables = vec![("read_only", "OFF".to_owned())];
    }

    pub(super) fn note(&mut self, event: impl std::fmt::Display) {
        self.trace.push(event.to_string());
    }

    /// Executes statements as root, without logging them.
    pub(super) fn administer(&mut self, server: usize, statements: &[impl AsRef<str>]) {
        let mysql = &mut self.servers[server];
        let session = mysql.connect("root", "").expect("a login");
        let statements = statements.iter().map(AsRef::as_ref);
        for sql in ["SET SESSION sql_log_bin = 0"]
            .into_iter()
            .chain(statements)
        {
            let reply = mysql.execute(session, sql);
            assert_eq!(reply, Ok(Some(Reply::Done)), "{sql}");
        }
        mysql.disconnect(session);
    }

    /// Gives a server a running channel.
    pub(super) fn replicate(&mut self, server: usize, host: &str) {
        let account = StoreAccount {
            host: host.to_owned(),
            port: if host == NODE { 3307 } else { 3306 },
            user: "repl".to_owned(),
            password: String::new(),
            compression: None,
        };
        let dialect = Dialect {
            release: Release::of(self.servers[server].options.version.text()),
            can_persist: false,
            has_super_read_only: false,
            has_old_semi_sync: false,
            has_modern_tls: true,
        };
        for action in [
            Action::Attach(String::new()),
            Action::Start(String::new(), Threads::Both),
        ] {
            self.administer(server, &action.statements(dialect, &account));
        }
    }

    /// Restarts a server with an option file that makes it read-only, and has no other settings.
    pub(super) fn start_read_only(&mut self, server: usize) {
        self.servers[server].options.variables.clear();
        self.servers[server].make_start_read_only();
        self.starts_at_ms.remove(&server);
        self.servers[server].restart();
    }

    /// Lets the application try a write.
    pub(super) fn write(&mut self, server: usize) {
        let mysql = &mut self.servers[server];
        if !mysql.is_up() {
            return;
        }
        let session = mysql.connect("app", "").expect("a login");
        match mysql.write(session, 0) {
            Some(reply) => self.end_write(server, session, &reply),
            None => self.writes.push((server, session)),
        }
    }

    pub(super) fn crash(&mut self, server: usize, down_ms: u64) {
        if self.servers[server].is_up() {
            self.servers[server].kill();
            self.starts_at_ms.insert(server, self.now_ms + down_ms);
        }
    }

    /// Kills the source. Its direct replicas may have received what the cluster has not.
    pub(super) fn fail_over(&mut self) {
        if self.has_cluster && self.failover_began_ms.is_none() {
            (0..self.servers.len()).for_each(|server| self.receive(server));
            self.servers[self.source].kill();
            self.starts_at_ms.remove(&self.source);
            self.failover_began_ms = Some(self.now_ms);
        }
    }

    pub(super) fn pass(&mut self, ms: u64) {
        let end_ms = self.now_ms + ms;
        loop {
            self.now_ms = end_ms.min(self.now_ms + TICK_MS);
            self.tick();
            self.check_nothing_is_erased();
            if self.now_ms == end_ms {
                return;
            }
        }
    }

    /// Waits until all servers run, and have applied what they can.
    pub(super) fn settle(&mut self) {
        self.pass(FAILOVER_MS_MAX + 5_000);
    }

    pub(super) fn status(&self) -> Cluster {
        let candidate = |&server: &usize| CandidateStatus {
            host: address(server).host,
            port: 3306,
            user: String::new(),
            priority: 1,
            is_source: server == self.source,
            read_only: None,
            ready: self.is_ready(server),
            text: String::new(),
            version: None,
            blockers: Vec::from_iter((!self.is_ready(server)).then(|| Check {
                code: CheckCode::NotChecked,
                text: "It is not ready.".to_owned(),
                forceable: false,
            })),
            warnings: Vec::new(),
        };
        Cluster {
            source: address(self.source),
            is_changing_source: self.failover_began_ms.is_some(),
            acknowledges: true,
            has_retention_policy: true,
            stored: self.stored(),
            purged: self.purged.clone(),
            abandoned: self.abandoned().gtids,
            server_id: NODE_ID.into(),
            server_uuid: Uuid([NODE_ID; 16]),
            nodes: vec![Address {
                host: NODE.to_owned(),
                port: 3307,
            }],
            node_count: 1,
            logs_column_names: Some(true),
            candidates: self.candidates.keys().map(candidate).collect(),
            differing: Default::default(),
            is_source_doubted: false,
            records_any_comparison: true,
        }
    }

    /// The oracle that holds at all times.
    fn check_nothing_is_erased(&self) {
        let lost = self.acknowledged.minus(&self.servers[self.source].rows());
        assert!(lost.is_empty(), "the source has lost the rows of {lost}");
        let lost = self.unsaved.minus(&self.servers[TARGET].rows());
        assert!(lost.is_empty(), "{lost} was erased without being saved");
    }

    fn tick(&mut self) {
        let now_ms = self.now_ms;
        self.servers.iter_mut().for_each(|one| one.advance(now_ms));
        for (server, _) in Vec::from_iter(self.starts_at_ms.extract_if(.., |_, ms| *ms <= now_ms)) {
            self.servers[server].restart();
        }
        if self.has_cluster && self.failover_began_ms.is_none() {
            self.ingest();
        }
        (0..self.servers.len()).for_each(|server| self.receive(server));
        for (server, session) in std::mem::take(&mut self.writes) {
            match self.servers[server].reply(session) {
                Some(reply) => self.end_write(server, session, &reply),
                None if self.servers[server].has_session(session) => {
                    self.writes.push((server, session))
                }
                None => {}
            }
        }
        if let Some(began_ms) = self.failover_began_ms {
            self.continue_failover(began_ms);
        }
    }

    fn end_write(&mut self, server: usize, session: SessionId, reply: &Reply) {
        let committed = self.servers[server].committed(session);
        self.servers[server].disconnect(session);
        let Some(gtid) = committed.filter(|_| *reply == Reply::Done) else {
            return;
        };
        if server == self.source {
            self.acknowledged.add(gtid);
        } else {
            assert_eq!(server, TARGET, "the other replicas are read-only");
            self.note(format!("the target commits {gtid}"));
            self.unsaved.add(gtid);
        }
    }

    fn ingest(&mut self) {
        let required = self.abandoned().gtids.with_markers();
        let executed = self.servers[self.source].executed();
        if self.is_source_in_doubt || !executed.contains_set(&required) {
            return;
        }
        let Some(session) = self.dump(self.node_uuid(), self.source, true) else {
            return;
        };
        let source = &mut self.servers[self.source];
        let logged = source.binlog().iter().filter_map(Entry::gtid);
        let new = Vec::from_iter(logged.filter(|gtid| !self.log.contains(gtid)));
        self.log.extend(new);
        source.acknowledge(session, source.binlog().len());
    }

    fn node_uuid(&self) -> Uuid {
        if self.servers[TARGET].is_mariadb() {
            return Uuid::of_mariadb_server(NODE_ID.into());
        }
        Uuid([NODE_ID; 16])
    }

    /// Returns a reader's session on a server, unless that is down.
    fn dump(&mut self, reader: Uuid, server: usize, is_semi_sync: bool) -> Option<SessionId> {
        let mysql = &mut self.servers[server];
        match self.dumps.get(&reader) {
            Some(&(known, id)) if known == server && mysql.is_connected(id) => return Some(id),
            _ if !mysql.is_up() => return None,
            _ => {}
        }
        let session = mysql.connect("repl", "").expect("a login");
        mysql.begin_dump(session, reader, is_semi_sync);
        self.dumps.insert(reader, (server, session));
        Some(session)
    }

    /// Lets a server's receiver fetch one transaction.
    fn receive(&mut self, server: usize) {
        let uuid = self.servers[server].uuid();
        let channel = self.servers[server].channels.first();
        let channel = channel.filter(|one| one.receiver).cloned();
        let upstream = channel.as_ref().and_then(|one| server_at(&one.host));
        if let Some(&(known, session)) = self.dumps.get(&uuid)
            && Some(known) != upstream
        {
            self.servers[known].disconnect(session);
            self.dumps.remove(&uuid);
        }
        let Some(mut channel) = channel else {
            return;
        };
        channel.is_connected = upstream.is_none_or(|other| self.dump(uuid, other, false).is_some());
        let mysql = &self.servers[server];
        let fetched = if mysql.is_mariadb() {
            mysql.fetched(&channel)
        } else {
            mysql.received()
        };
        let is_new = |gtid: &Gtid| !fetched.contains(gtid);
        let (next, is_refused) = match upstream.map(|other| &self.servers[other]) {
            _ if !channel.is_connected => (None, false),
            Some(other) => {
                channel.source_uuid = Some(other.uuid());
                let mut entries = other.binlog().iter().map(Entry::gtid);
                let at = entries.position(|gtid| gtid.as_ref().is_some_and(is_new));
                channel.read_position = at.unwrap_or(other.binlog().len());
                let next = at.and_then(|at| other.binlog()[at].gtid());
                let is_anonymous = next.is_some_and(|gtid| gtid.tsid.uuid == ANONYMOUS);
                (next, is_anonymous && other.is_on("gtid_mode"))
            }
            None => {
                channel.source_uuid = Some(self.node_uuid());
                let end =
                    split_until(&channel.user).map_or(self.log.len(), |(_, scn)| scn.0 as usize);
                let next = self.log[..end].iter().copied().find(is_new);
                let is_refused = !fetched.contains_set(&self.purged) || self.refuses(&fetched);
                (next, is_refused)
            }
        };
        if is_refused {
            channel.receiver = false;
            channel.is_connected = false;
            channel.receiver_error = Some(1236);
        } else if let Some(gtid) = next {
            channel.receive(gtid, self.now_ms);
        }
        self.servers[server].channels[0] = channel;
    }

    fn refuses(&self, executed: &GtidSet) -> bool {
        if self.abandonments.is_empty() {
            return false;
        }
        let request = DumpRequest {
            executed: executed.clone(),
            place: None,
            on_abandoned: OnAbandoned::Refuse,
            ..DumpRequest::from_file("repl", "")
        };
        self.abandoned().refusal(&request).is_some()
    }

    fn is_ready(&self, server: usize) -> bool {
        let mysql = &self.servers[server];
        let is_replica = mysql.channels.iter().any(|one| one.applier) && !mysql.is_writable();
        let has_errant = !self.stored().contains_set(mysql.executed());
        !self.candidates[&server] && is_replica && !has_errant && mysql.options.has_semi_sync
    }

    fn continue_failover(&mut self, began_ms: u64) {
        let stored = self.stored();
        let is_fit = |&server: &usize| {
            let mysql = &self.servers[server];
            let has_plugin = mysql.options.has_semi_sync;
            mysql.is_up() && has_plugin && !self.candidates[&server] && *mysql.executed() == stored
        };
        let old = self.source;
        if let Some(new) = self.candidates.keys().copied().rfind(is_fit) {
            self.note(format!("{} is promoted", address(new).host));
            self.make_source(new);
            self.start_read_only(old);
            if stored.contains_set(self.servers[old].executed()) {
                self.replicate(old, NODE);
            }
        } else if self.now_ms >= began_ms + FAILOVER_MS_MAX {
            self.servers[old].restart();
        } else {
            return;
        }
        self.failover_began_ms = None;
    }

    /// Makes a server writable with semi-sync, also after a restart.
    fn make_source(&mut self, server: usize) {
        let settings = [
            ("rpl_semi_sync_source_timeout", "86400000"),
            ("rpl_semi_sync_source_enabled", "ON"),
            ("read_only", "OFF"),
        ];
        let mysql = &mut self.servers[server];
        if mysql.options.version > Version::V5_7 {
            let names = [
                "rpl_semi_sync_source_enabled",
                "read_only",
                "super_read_only",
            ];
            self.administer(
                server,
                &names.map(|name| format!("RESET PERSIST IF EXISTS {name}")),
            );
        }
        let mysql = &mut self.servers[server];
        mysql.channels.clear();
        mysql.options.variables.clear();
        for (name, value) in settings {
            mysql.assign(name, value);
            mysql.options.variables.push((name, value.to_owned()));
        }
        self.source = server;
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.trace.join("\n"));
        }
    }
}

fn new_server(version: Version, id: u8) -> Server {
    let mut server = Server::new(Options::new(version, id));
    server.create_account("root", "", &["ALL PRIVILEGES"]);
    server.create_account("app", "", &[]);
    server.create_account("repl", "", &["REPLICATION SLAVE"]);
    server
}
