//! Holds the state that the simulated hosts share (the source's history, the replicas' progress and
//! the nodes' statuses) and the oracles that check it.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::rc::Rc;

use kingbus_api::states::{DiskState, NodeRole};
use kingbus_api::status::Status;
use kingbus_api::streams::DEFAULT;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::chunk::{Chunk, Part};
use kingbus_sim::models::replica::Replica;
use kingbus_sim::models::source::Source;
use kingbus_sim::oracles::{OneHistory, Violation};
use kingbus_sim::rng::{Rng, mix};
use tokio::sync::Notify;

use super::impostor;
use super::plan::{NODES, Plan, REPLICAS, node_host};
use super::storage::{NOTHING_IS_LOST, Storage};
use super::streams::Placement;

/// Within this time a deposed leader notices and stops contacting the source.
const DEPOSED_MS_MAX: u64 = 3_000;

/// The number of transactions that the source commits after all faults have healed.
const LAST_COMMITS: u64 = 5;

/// Each host's handle to the shared state.
#[derive(Clone)]
pub(crate) struct World(Rc<RefCell<State>>);

/// The shared state of one stream. That of the default stream also has the trace and the processes.
pub(crate) struct State {
    pub(crate) name: String,
    pub(crate) placement: Placement,
    pub(crate) plan: Plan,
    pub(crate) source: Source,
    /// Everything that the source committed, which is what replicas may receive.
    pub(crate) history: OneHistory,
    pub(crate) replicas: Vec<Replica>,
    /// Each node's last status. Reset when faults heal.
    pub(crate) nodes: Vec<Option<Status>>,
    /// Milliseconds since the start of the run.
    pub(crate) now_ms: u64,
    /// The number of transactions that the source has yet to commit. `None` means unlimited.
    pub(crate) commits_left: Option<u64>,
    /// Notified when the source commits.
    pub(crate) committed: Rc<Notify>,
    pub(crate) violation: Option<Violation>,
    /// The trace, one line per event, and its hash.
    pub(crate) lines: Vec<String>,
    pub(crate) hash: u64,
    /// For each node, the transactions whose last chunk has been durable, even if it was
    /// overwritten later. All streams share it.
    durable: Rc<RefCell<Vec<GtidSet>>>,
    /// The time of each acknowledgement, and the number of transactions that it covers.
    acknowledged: Vec<(u64, usize)>,
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// The term of each member. A new copy of a stream is a new member.
    terms: BTreeMap<u64, u64>,
    /// The shutdown signal of each running node.
    pub(crate) stops: Vec<Option<Rc<Notify>>>,
    /// When each node that is still running was asked to stop.
    pub(crate) told: Vec<Option<u64>>,
    /// Whether each node has shut down, so that its host should be stopped.
    pub(crate) stopped: Vec<bool>,
    pub(crate) storage: Storage,
    /// A replica has yet to read the whole archive.
    pub(crate) reads_once_more: bool,
}

impl World {
    pub(crate) fn new(plan: Plan) -> World {
        let (seed, settings) = (plan.seed, &plan.settings);
        let source = Source::new(seed, settings);
        let replica = |number| Replica::new(seed, number, settings, &source);
        let replicas = (1..=REPLICAS as u64).map(replica).collect();
        World(Rc::new(RefCell::new(State {
            name: DEFAULT.to_owned(),
            placement: Placement::everywhere(),
            storage: Storage::new(seed, plan.archive.unwrap_or_default()),
            reads_once_more: plan.archive.is_some(),
            plan,
            source,
            history: OneHistory::default(),
            replicas,
            nodes: vec![None; NODES],
            now_ms: 0,
            commits_left: None,
            committed: Rc::new(Notify::new()),
            violation: None,
            lines: Vec::new(),
            hash: 0,
            durable: Rc::new(RefCell::new(vec![GtidSet::new(); NODES])),
            acknowledged: Vec::new(),
            leaders: BTreeMap::new(),
            terms: BTreeMap::new(),
            stops: vec![None; NODES],
            told: vec![None; NODES],
            stopped: vec![false; NODES],
        })))
    }

    /// Creates the state of a named stream, with one replica and the source with this number.
    pub(crate) fn named_stream(&self, number: u64) -> World {
        let mut plan = self.state().plan.clone();
        plan.seed = mix(plan.seed) ^ number;
        // An initial history would have the UUID of the first source.
        plan.settings.history = 0;
        plan.settings.replica_holes = 0;
        let stream = World::new(plan);
        let mut state = stream.state();
        state.name = format!("shard{number}");
        state.source.number = number;
        state.replicas.truncate(1);
        state.durable = self.state().durable.clone();
        stream.clone()
    }

    /// Borrows the state. Do not hold the borrow across an await.
    pub(crate) fn state(&self) -> RefMut<'_, State> {
        self.0.borrow_mut()
    }

    pub(crate) fn note(&self, line: String) {
        self.state().note(line);
    }
}

impl State {
    pub(crate) fn note(&mut self, line: String) {
        if self.name != DEFAULT {
            return self.lines.push(format!("{}: {line}", self.name));
        }
        let line = format!("{:>6} {line}", self.now_ms);
        self.hash = line
            .bytes()
            .fold(self.hash, |hash, byte| mix(hash ^ u64::from(byte)));
        self.lines.push(line);
    }

    /// Takes over the events and the violation of a named stream.
    pub(crate) fn poll_stream(&mut self, stream: &mut State) {
        for line in stream.lines.drain(..) {
            self.note(line);
        }
        if self.violation.is_none() {
            self.violation = stream.violation.take();
        }
    }

    /// Records a violation. Only the first one is reported.
    pub(crate) fn fail(&mut self, oracle: &'static str, text: String) {
        self.note(format!("VIOLATION {oracle}: {text}"));
        self.violation.get_or_insert(Violation { oracle, text });
    }

    /// Records that all faults have ended.
    pub(crate) fn healed(&mut self) {
        self.nodes = vec![None; NODES];
        self.commits_left = Some(LAST_COMMITS);
        self.storage.objects().plan.fault_ppm = 0;
        self.note("everything heals".to_owned());
    }

    /// Moves the object store's events into the trace.
    pub(crate) fn poll_storage(&mut self) {
        let news = std::mem::take(&mut self.storage.objects().news);
        for one in news {
            match one {
                Ok(line) => self.note(format!("storage: {line}")),
                Err(text) => self.fail(NOTHING_IS_LOST, text),
            }
        }
    }

    /// Picks one of the newest files as a purge target, whether or not the earlier files are
    /// archived.
    pub(crate) fn next_purge(&self, rng: &mut Rng) -> Option<String> {
        self.plan.archive?;
        let file = self.source.files().iter().nth_back(rng.below(4) as usize)?;
        Some(file.name.clone())
    }

    /// Whether the nodes have only the last file, and the source has made its last commit.
    pub(crate) fn last_reading_is_due(&self) -> bool {
        let last = self.source.files().last().map(|file| &file.name);
        let has_one = |status: &Option<Status>| {
            status
                .as_ref()
                .is_some_and(|one| one.first_file.as_ref() == last)
        };
        self.reads_once_more && self.commits_left == Some(0) && self.nodes.iter().all(has_one)
    }

    /// Records that a node's process has ended.
    pub(crate) fn ended(&mut self, node: usize) {
        self.stops[node - 1] = None;
        self.told[node - 1] = None;
        self.stopped[node - 1] = false;
    }

    /// Records the transactions that have become durable on the nodes' disks.
    fn poll_disks(&mut self) {
        for (file, slice) in kingbus_platform::os::durable() {
            let node = (1..=NODES).find(|node| {
                let host = node_host(*node);
                file.components()
                    .any(|part| part.as_os_str() == host.as_str())
            });
            // Among the slices of a record, only the body parses as a chunk.
            let (Some(node), Ok(chunk)) = (node, Chunk::parse(&slice)) else {
                continue;
            };
            if matches!(chunk.part, Part::Whole | Part::Last) {
                for transaction in &chunk.transactions {
                    self.durable.borrow_mut()[node - 1].add(transaction.gtid);
                }
            }
        }
    }

    /// Checks promise 1: a transaction is durable on a quorum when it is acknowledged.
    fn is_on_a_quorum(&mut self, transaction: usize) {
        let gtid = self.source.transactions()[transaction].gtid();
        let copies = (1..=NODES).filter(|node| self.durable.borrow()[node - 1].contains(&gtid));
        let copies: Vec<usize> = copies.collect();
        if copies.len() * 2 <= self.placement.copies_min {
            let text = format!(
                "transaction {transaction}, {gtid}, is acknowledged, and durable only on {copies:?}"
            );
            self.fail("no_acknowledged_transaction_is_lost", text);
        }
    }

    /// Handles an acknowledgement of all transactions before `before`.
    pub(crate) fn acknowledge(&mut self, before: usize) {
        let known = self.acknowledged.last().map_or(0, |(_, before)| *before);
        if before > known {
            self.poll_disks();
            for transaction in known..before {
                self.is_on_a_quorum(transaction);
            }
            self.acknowledged.push((self.now_ms, before));
            self.note(format!("source: acknowledged up to transaction {before}"));
        }
        self.source.acknowledge(before);
        // A binlog rotation may have been waiting for this.
        self.committed.notify_waiters();
    }

    /// Checks promise 1: a node's dump request includes every transaction that was ever
    /// acknowledged, except the last one, which it may request again. `since_ms` is a time at which
    /// the node believed itself to be leader.
    pub(crate) fn asked(&mut self, node: &str, executed: &GtidSet, since_ms: u64) {
        self.note(format!("source: {node} asks for all but {executed}"));
        let Some(count) = self.is_prefix(executed) else {
            let text = format!("{node} asks the source for all but {executed}");
            return self.fail("one_history", text);
        };
        let by_then = |(at_ms, _): &&(u64, usize)| *at_ms + DEPOSED_MS_MAX < since_ms;
        let due = self
            .acknowledged
            .iter()
            .rfind(by_then)
            .map_or(0, |(_, before)| *before);
        if count + 1 < due {
            let text = format!(
                "{node} leads and asks for all but {count} transactions; {due} were acknowledged before"
            );
            self.fail("no_acknowledged_transaction_is_lost", text);
        }
    }

    /// Returns the number of transactions in `executed` if it is a prefix of the source's history.
    fn is_prefix(&self, executed: &GtidSet) -> Option<usize> {
        let count = executed.count() as usize;
        let known = count <= self.source.transactions().len();
        (known && self.source.prefix(count) == *executed).then_some(count)
    }

    /// Checks a node's status.
    pub(crate) fn status(&mut self, node: usize, status: Status) {
        let count = self.is_prefix(&status.executed);
        self.note(format!(
            "node {node}: {} in term {}, commit {}, applied {}, last {}, {} transactions{}",
            status.role,
            status.term,
            status.commit,
            status.applied,
            status.last,
            status.executed.count(),
            if status.serving { ", serves" } else { "" },
        ));
        if count.is_none() {
            let text = format!("node {node} has executed {}", status.executed);
            self.fail("one_history", text);
        }
        let lost = status.purged.minus(&self.storage.objects().archived);
        if !lost.is_empty() {
            self.fail(
                NOTHING_IS_LOST,
                format!("node {node} has purged what is not archived: {lost}"),
            );
        }
        if status.disk.state != DiskState::Ok {
            let text = format!(
                "node {node} has a healthy disk, but reports: {:?}",
                status.disk
            );
            return self.fail("no_damage_is_seen_where_there_is_none", text);
        }
        if self.terms.insert(status.node, status.term) > Some(status.term) {
            let text = format!("node {node} goes back to term {}", status.term);
            self.fail("terms_only_grow", text);
        }
        if status.term >= impostor::TERM {
            let text = format!("node {node} is in the term of an impostor");
            self.fail("what_a_node_says_counts_for_it_alone", text);
        }
        if status.role == NodeRole::Leader {
            let first = *self.leaders.entry(status.term).or_insert(status.node);
            if first != status.node {
                let text = format!("nodes {first} and {node} lead in term {}", status.term);
                self.fail("election_safety", text);
            }
        }
        self.nodes[node - 1] = Some(status);
    }

    /// Describes the first thing that has not converged after healing.
    pub(crate) fn missing(&mut self) -> Option<String> {
        if !self.placement.is_settled() {
            return Some(format!("the copies are not in place: {:?}", self.placement));
        }
        if self.placement.nodes.is_empty() {
            return None;
        }
        self.history.follow(&self.source);
        let all = self.source.transactions().len();
        if self.commits_left != Some(0) {
            return Some("the source cannot commit".to_owned());
        }
        let acknowledged = self.source.semi_sync.acknowledged;
        if acknowledged < all && self.source.semi_sync.is_there() {
            return Some(format!(
                "{acknowledged} of {all} transactions are acknowledged"
            ));
        }
        if self.reads_once_more {
            return Some("not all closed files are archived and purged".to_owned());
        }
        for replica in &mut self.replicas {
            let next = replica.have.next(&self.history);
            if next < all {
                let number = replica.number;
                return Some(format!(
                    "replica {number} is missing transaction {next} of {all}"
                ));
            }
        }
        for number in &self.placement.nodes {
            match &self.nodes[number - 1] {
                None => return Some(format!("node {number} does not answer")),
                Some(status) if status.executed.count() < all as u64 => {
                    return Some(format!(
                        "node {number} has {} of {all} transactions",
                        status.executed.count()
                    ));
                }
                Some(status) if !status.serving => {
                    let why = status.not_serving_because.as_deref().unwrap_or("no reason");
                    return Some(format!("node {number} does not serve: {why}"));
                }
                Some(_) => {}
            }
        }
        let mut known = self.nodes.iter().flatten();
        let named = known.any(|status| status.impostor.is_some());
        (!named && self.name == DEFAULT).then(|| "no node reports an identity mismatch".to_owned())
    }
}
