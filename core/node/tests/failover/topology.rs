//! Runs three nodes with a source and a candidate, and plays the shell's part towards both servers.

use std::collections::{BTreeMap, VecDeque};

use kingbus_api::facts::SourceFacts;
use kingbus_api::failover::FailoverStatus;
use kingbus_api::refusal::Refusal;
use kingbus_base::types::{Epoch, TICK_MS};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::{Gtid, Uuid};
use kingbus_failover::{Request, Switchover, Task, TaskResult};
use kingbus_fixtures::binlog::Binlog;
use kingbus_log::chunk::{ChunkBuilder, Part, Transaction};
use kingbus_log::state::catalog::Start;
use kingbus_log::state::failover_state::{Candidate, FailoverChange};
use kingbus_mysql::{Action, ChangeError, Channel, Observation, VisitResult};
use kingbus_node::io::{AdminEffect, AdminInput, Input, SourceEffect, SourceInput};

use crate::support::nodes::Cluster;
use crate::support::{member, upstream};

/// The first source, and the candidate.
pub(crate) const DB1: &str = "db1";
pub(crate) const DB2: &str = "db2";

/// The node that runs the previous binary if the cluster is not at the latest version.
pub(crate) const OLD_NODE: u64 = 3;

/// A MySQL 8.4 server whose only transaction is the proof of its promotion.
pub(crate) struct Server {
    pub seen: Observation,
    pub is_down: bool,
    /// Whether visits to it never finish.
    pub hangs: bool,
    pub visits: usize,
    /// The results of the next attempts to make it writable, which have no effect.
    pub unfence_failures: VecDeque<VisitResult>,
}

pub(crate) struct Topology {
    pub cluster: Cluster,
    pub leader: u64,
    servers: BTreeMap<String, Server>,
    /// The effects that are not answered yet, each with its node.
    effects: VecDeque<(u64, SourceEffect)>,
    /// The tasks that wait for a permit, by node and task number.
    waiting: BTreeMap<(u64, u64), Task>,
    /// The epoch of the latest dump.
    epoch: Epoch,
    /// The servers that have delivered a binlog file, in order.
    writers: Vec<Uuid>,
}

impl Server {
    fn new(id: u8) -> Server {
        let on = ["log_bin", "gtid_mode", "log_replica_updates"];
        let seen = Observation {
            version: "8.4.2".to_owned(),
            uuid: Uuid([id; 16]),
            variables: on.map(|name| (name.to_owned(), "ON".to_owned())).into(),
            persisted: Some(BTreeMap::new()),
            channels: Some(Vec::new()),
            privileges: ["ALL PRIVILEGES".to_owned()].into(),
            ..Observation::default()
        };
        Server {
            seen,
            is_down: false,
            hangs: false,
            visits: 0,
            unfence_failures: VecDeque::new(),
        }
    }

    pub(crate) fn execute(&mut self, action: &Action) {
        let on_off = |is_on| if is_on { "ON" } else { "OFF" }.to_owned();
        let names = ["read_only", "super_read_only"].map(str::to_owned);
        match action {
            Action::Fence | Action::Unfence => {
                let values = names.map(|name| (name, on_off(*action == Action::Fence)));
                self.seen.variables.extend(values);
            }
            Action::Persist(values) => {
                let values = names
                    .into_iter()
                    .zip([values.read_only, values.super_read_only]);
                let values = values.filter_map(|(name, value)| Some((name, on_off(value?))));
                self.seen.persisted = Some(values.collect());
            }
            Action::Start(..) | Action::Stop(..) => {
                let runs = matches!(action, Action::Start(..));
                for channel in self.seen.channels.iter_mut().flatten() {
                    (channel.receiver, channel.is_connected, channel.applier) = (runs, runs, runs);
                }
            }
            Action::Remove(_) => self.seen.channels = Some(Vec::new()),
            Action::Attach(_) => {
                self.seen.channels = Some(vec![Channel {
                    source_uuid: Some(member::config(member::three()).cluster),
                    ..Channel::default()
                }]);
            }
            Action::Verify(_, ca) => {
                for channel in self.seen.channels.iter_mut().flatten() {
                    channel.ca = Some(ca.clone());
                }
            }
            Action::RotateBinlog => {}
            Action::Commit(gtid) => assert!(self.seen.executed.add(*gtid)),
            other => panic!("unexpected action: {other}"),
        }
    }

    fn visit(&mut self, actions: &[Action]) -> VisitResult {
        if self.is_down {
            return VisitResult::interrupted(false, "connection refused");
        }
        if let Some(failure) = self
            .unfence_failures
            .pop_front_if(|_| actions.contains(&Action::Unfence))
        {
            return failure;
        }
        actions.iter().for_each(|action| self.execute(action));
        VisitResult {
            observed: Ok(self.seen.clone()),
            error: None,
        }
    }
}

impl Topology {
    /// Creates a cluster of this version that replicates from [`DB1`], and has no candidate yet.
    pub(crate) fn without_candidate(version: Version) -> Topology {
        let old_binary = Some((OLD_NODE, version));
        let mut cluster = Cluster {
            old_binary,
            ..Cluster::default()
        }
        .found();
        let (leader, _) = cluster.roles();
        let mut topology = Topology {
            cluster,
            leader,
            servers: [(DB1, 1), (DB2, 2)]
                .map(|(host, id)| (host.to_owned(), Server::new(id)))
                .into(),
            effects: VecDeque::new(),
            waiting: BTreeMap::new(),
            epoch: Epoch(0),
            writers: Vec::new(),
        };
        if leader == OLD_NODE {
            topology.transfer_leadership();
        }
        assert_eq!(topology.version(), version);
        topology.server(DB1).execute(&Action::Unfence);
        let replica = topology.server(DB2);
        replica.execute(&Action::Fence);
        replica.seen.channels = Some(vec![Channel {
            source_uuid: Some(member::config(member::three()).cluster),
            receiver: true,
            is_connected: true,
            applier: true,
            ..Channel::default()
        }]);
        topology.set_source(DB1);
        topology.wait(1_000);
        topology
    }

    /// The same with [`DB2`] as a candidate.
    pub(crate) fn new(version: Version) -> Topology {
        let mut topology = Topology::without_candidate(version);
        topology.add_candidate();
        topology.wait(1_000);
        topology
    }

    pub(crate) fn server(&mut self, host: &str) -> &mut Server {
        self.servers.get_mut(host).expect("a known host")
    }

    pub(crate) fn writable(&self) -> Vec<&str> {
        let all = self
            .servers
            .iter()
            .filter(|(_, server)| server.seen.is_writable());
        all.map(|(host, _)| host.as_str()).collect()
    }

    pub(crate) fn version(&mut self) -> Version {
        Version(self.cluster.status(self.leader).cluster_version)
    }

    pub(crate) fn failover_status(&mut self) -> FailoverStatus {
        let source = self.cluster.status(self.leader).source;
        source
            .failover_state
            .expect("the leader has a failover status")
    }

    /// Checks that no operation is running, and that every node sends writes to `host`.
    #[track_caller]
    pub(crate) fn assert_source(&mut self, host: &str) {
        let status = self.failover_status();
        assert_eq!(self.writable(), [host], "{status:#?}");
        assert_eq!((status.operation, status.switching_to), (None, None));
        let persisted = self
            .server(host)
            .seen
            .persisted_read_only()
            .expect("it can persist");
        assert!(persisted.read_only != Some(true) && persisted.super_read_only != Some(true));
        for node in self.nodes() {
            assert_eq!(
                self.cluster.status(node).writer,
                Some(format!("{host}:3306")),
                "node {node}"
            );
        }
    }

    pub(crate) fn set_source(&mut self, host: &str) {
        let definition = Some(upstream::definition(host, Start::Earliest));
        self.request(AdminInput::SetSource {
            token: 1,
            definition,
        })
        .expect("a source is configured");
    }

    pub(crate) fn add_candidate(&mut self) {
        let candidate = Candidate {
            definition: upstream::definition(DB2, Start::Earliest),
            priority: 1,
            named_by: None,
        };
        self.change(FailoverChange::Add(Box::new(candidate)))
            .expect("a candidate is added");
    }

    pub(crate) fn change(&mut self, change: FailoverChange) -> Result<(), Refusal> {
        self.request(AdminInput::ChangeFailover { token: 1, change })
    }

    /// Starts a switchover, and returns when it has made the source read-only.
    pub(crate) fn switch_until_fenced(&mut self) {
        let request = Request::Switchover(Switchover::default());
        self.request(AdminInput::Failover { token: 1, request })
            .expect("a switchover starts");
        self.wait_until("the source is fenced", |topology| {
            topology.writable().is_empty()
        });
    }

    /// Sends a request to the leader. No time passes if the answer needs only a commit.
    pub(crate) fn request(&mut self, request: AdminInput) -> Result<(), Refusal> {
        let node = self.leader;
        self.cluster.tell(node, Input::Admin(request));
        self.wait_until("the answer", |topology| {
            !topology.cluster.machines[&node].told.is_empty()
        });
        match self
            .cluster
            .machines
            .get_mut(&node)
            .expect("it runs")
            .told
            .pop()
        {
            Some(AdminEffect::Done { .. }) => Ok(()),
            Some(AdminEffect::Refused { refusal, .. }) => Err(refusal),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn transfer_leadership(&mut self) {
        self.request(AdminInput::TransferLeadership { token: 1 })
            .expect("leadership is transferred");
        self.await_new_leader();
    }

    pub(crate) fn kill_leader(&mut self) {
        self.cluster.machines.remove(&self.leader);
        self.await_new_leader();
    }

    fn await_new_leader(&mut self) {
        let follower = self.follower();
        self.wait_until("a new leader", |topology| {
            let leader = topology
                .cluster
                .status(follower)
                .leader
                .unwrap_or(topology.leader);
            std::mem::replace(&mut topology.leader, leader) != leader
        });
    }

    pub(crate) fn follower(&self) -> u64 {
        self.nodes()
            .into_iter()
            .find(|node| *node != self.leader)
            .expect("a follower")
    }

    fn nodes(&self) -> Vec<u64> {
        self.cluster.machines.keys().copied().collect()
    }

    pub(crate) fn wait_until(&mut self, what: &str, mut holds: impl FnMut(&mut Topology) -> bool) {
        let end = self.cluster.ticks + 30_000 / TICK_MS;
        while !holds(self) {
            assert!(self.cluster.ticks < end, "waited 30 s for {what}");
            self.step();
        }
    }

    pub(crate) fn wait(&mut self, ms: u64) {
        let end = self.cluster.ticks + ms / TICK_MS;
        while self.cluster.ticks < end {
            self.step();
        }
    }

    /// Answers one effect of the previous tick, or lets a tick pass if none is left.
    pub(crate) fn step(&mut self) {
        if let Some((node, effect)) = self.effects.pop_front() {
            if let Some(input) = self.answer(node, effect) {
                self.cluster.tell(node, Input::Source(input));
            }
            return;
        }
        self.cluster.wait(TICK_MS);
        for (node, machine) in &mut self.cluster.machines {
            self.effects
                .extend(machine.for_source.drain(..).map(|effect| (*node, effect)));
        }
    }

    fn answer(&mut self, node: u64, effect: SourceEffect) -> Option<SourceInput> {
        match effect {
            SourceEffect::Connect {
                epoch, definition, ..
            } => {
                let seen = &self.server(&definition.host).seen;
                let facts = SourceFacts {
                    read_only: !seen.is_writable(),
                    executed: seen.executed.clone(),
                    ..upstream::empty(seen.uuid)
                };
                Some(SourceInput::Established { epoch, facts })
            }
            SourceEffect::Probe { epoch, definition } if node != self.leader => {
                let server = self.server(&definition.host);
                let facts = upstream::empty(server.seen.uuid);
                (!server.is_down).then_some(SourceInput::Probed { epoch, facts })
            }
            SourceEffect::Dump { epoch, .. } => {
                self.epoch = epoch;
                Some(SourceInput::Begun { epoch })
            }
            SourceEffect::Task {
                number,
                task: Task::Visit(definition, visit),
            } if visit.change.is_none() => {
                let server = self.server(&definition.host);
                server.visits += 1;
                let result = TaskResult::Visited(Box::new(server.visit(&[])));
                (!server.hangs).then_some(SourceInput::TaskFinished { number, result })
            }
            SourceEffect::Task { number, task } => {
                self.waiting.insert((node, number), task);
                Some(SourceInput::AwaitsPermit { number })
            }
            SourceEffect::Permit { number, is_granted } => {
                let task = self.waiting.remove(&(node, number))?;
                let result = self.run(node, task, is_granted);
                Some(SourceInput::TaskFinished { number, result })
            }
            _ => None,
        }
    }

    fn run(&mut self, node: u64, task: Task, is_granted: bool) -> TaskResult {
        let Task::Visit(definition, visit) = task else {
            return if is_granted {
                TaskResult::HookRan(Ok(()))
            } else {
                TaskResult::HookCancelled
            };
        };
        let change = visit.change.filter(|_| is_granted);
        let mut result = self
            .server(&definition.host)
            .visit(change.as_ref().map_or(&[], |change| &change.actions));
        for action in change.iter().flat_map(|change| &change.actions) {
            if let (Action::Commit(gtid), None) = (action, &result.error) {
                self.deliver(node, *gtid);
            }
        }
        if !is_granted {
            result.error = Some(ChangeError::Skipped);
        }
        assert!(
            self.writable().len() < 2,
            "{change:?} left two writable servers"
        );
        TaskResult::Visited(Box::new(result))
    }

    /// Sends a node a binlog file with one transaction.
    fn deliver(&mut self, node: u64, gtid: Gtid) {
        let (epoch, file, len) = (self.epoch, Binlog::new(true), 100);
        self.writers.push(gtid.tsid.uuid);
        self.writers.dedup();
        let ordinal = self.writers.len() as u64;
        let name = format!("binlog.{ordinal:06}");
        let mut head = ChunkBuilder::new(epoch, &name, ordinal, 4, true);
        head.begins_file(0);
        head.push(&file.bytes);
        let mut commit = ChunkBuilder::new(epoch, &name, ordinal, file.position, true);
        commit.push(&vec![7; len as usize]);
        commit.transaction(Transaction {
            gtid,
            offset: 0,
            len,
            commit_timestamp: 1,
        });
        let chunks = [
            (head, file.position),
            (commit, file.position + u64::from(len)),
        ];
        for (seq, (chunk, end)) in (0..).zip(chunks) {
            let body = chunk.finish(Part::Whole, end).into();
            self.cluster
                .tell(node, Input::Source(SourceInput::Chunk { epoch, seq, body }));
        }
    }
}
