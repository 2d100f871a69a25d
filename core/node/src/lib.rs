//! Implements a cluster node for one stream: Raft, the log layout, ingest and the replicas'
//! cursors.
//!
//! One thread drives it by calling [`Node::step`] with an input, then [`Node::poll`] until it
//! returns `None`. It never blocks and never reads a clock. Payloads enter as [`bytes::Bytes`] and
//! leave as spans of the log.

#![forbid(unsafe_code)]

mod accounts;
mod admin;
mod ahead;
pub mod bounds;
mod commands;
pub mod config;
mod events;
mod failover;
mod fingerprint;
pub mod health;
mod ingest;
mod judgement;
mod maintenance;
pub mod members;
pub mod port;
mod raft;
mod reach;
mod readers;
pub mod recording;
mod retention;
mod schema_requests;
pub mod words;

use std::collections::{BTreeMap, VecDeque};

use ::raft::RawNode;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{DiskId, Index, NodeId, Term, Tick};
use kingbus_log::state::applied::Applied;
use kingbus_log::{HardState, Recovered, Writer};
use kingbus_protocol::accounts::AllAccounts;
use serde::Serialize;

use self::admin::Requests;
pub use self::config::Config;
use self::config::{COMMIT_WRITE_TICKS, ELECTION_TICKS};
use self::events::{Cause, Events, Observation, Standing};
use self::failover::Failover;
use self::health::Health;
use self::ingest::Ingest;
use self::maintenance::Maintenance;
pub use self::members::alone::force_new_cluster;
use self::members::reconfigure::Reconfiguring;
use self::members::stranger::ClusterMismatch;
use self::members::versions::Versions;
use self::members::wiped::Disks;
use self::port::{DiskInput, Effect, Input, PeerInput, ReplicaInput};
use self::raft::handover::TransferLeadership;
use self::raft::majority::Quorum;
use self::raft::pace::LearnerThrottle;
pub use self::raft::peer;
use self::raft::raft_log::RaftLog;
use self::raft::ready::{self, Pending};
use self::raft::snapshot::Snapshots;
use self::raft::stall::Stall;
use self::reach::SourceReachability;
use self::readers::fetch::Reads;
use self::readers::find::Searches;
use self::readers::listing::Listings;
use self::readers::replicas::Replicas;
use self::readers::serving::Freshness;
use self::retention::Retention;
use self::retention::purge::Purge;
use self::retention::space::NearlyFull;
use self::words::ForwardedRequests;

/// The state machine of one node. It is serialized only to compute its
/// [`fingerprint`](Node::fingerprint).
#[derive(Serialize)]
pub struct Node {
    config: Config,
    now: Tick,
    out: VecDeque<Effect>,
    #[serde(serialize_with = "fingerprint::raft")]
    raft: RawNode<RaftLog>,
    writer: Writer,
    /// Writes in flight, with the messages that may be sent only once they are durable.
    pending: VecDeque<Pending>,
    /// The term and vote that Raft last asked to persist.
    hard: HardState,
    stall: Option<Stall>,
    is_asked_to_rejoin: bool,
    disks: Disks,
    stranger: Option<ClusterMismatch>,
    /// The founder that each member last reported, if the log has had more than one.
    founders_heard: BTreeMap<NodeId, Option<DiskId>>,
    /// The most recent identity mismatch, and when it occurred.
    impostor: Option<(String, Tick)>,
    /// Why archiving is failing, if this node is the leader.
    archive_error: Option<String>,
    versions: Versions,
    /// The accounts last sent to the shell.
    accounts_told: AllAccounts,
    /// The commit index recorded in the log on disk.
    commit_noted: u64,
    /// The term and last index most recently acknowledged to a leader.
    acknowledged: (Term, Index),
    quorum: Quorum,
    pace: LearnerThrottle,
    /// Range of the randomized election timeout, in ticks.
    election_spread: usize,
    applied: Applied,
    ingest: Ingest,
    reach: SourceReachability,
    failover: Failover,
    replicas: Replicas,
    reads: Reads,
    listings: Listings,
    searches: Searches,
    requests: Requests,
    forwarded: ForwardedRequests,
    reconfiguring: Reconfiguring,
    handover: Option<TransferLeadership>,
    freshness: Freshness,
    purge: Purge,
    retention: Retention,
    snapshots: Snapshots,
    disk: Disk,
    maintenance: Maintenance,
    health: Health,
    events: Events,
}

/// The state of the node's disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
struct Disk {
    full: bool,
    /// Free space as last reported.
    free_bytes: Option<u64>,
    nearly_full: NearlyFull,
    corrupt: Option<String>,
}

impl Node {
    /// Creates a node that resumes from the log recovered from its disk.
    pub fn new(config: Config, recovered: Recovered) -> Node {
        let commit_noted = recovered.commit.0;
        let applied = recovered.applied.clone();
        let (begins, hard, maintenance) = (
            recovered.begins,
            recovered.hard,
            Maintenance::new(&recovered),
        );
        let writer = Writer::new(config.layout(), config.opening, &recovered);
        let raft = ready::raft_node(&config, recovered);
        let mut node = Node {
            config,
            now: Tick(0),
            out: VecDeque::new(),
            raft,
            writer,
            pending: VecDeque::new(),
            hard,
            stall: None,
            is_asked_to_rejoin: false,
            disks: Disks::default(),
            stranger: None,
            founders_heard: BTreeMap::new(),
            impostor: None,
            archive_error: None,
            versions: Versions::default(),
            accounts_told: AllAccounts::default(),
            commit_noted,
            acknowledged: (Term(0), Index(0)),
            quorum: Quorum::default(),
            pace: LearnerThrottle::default(),
            election_spread: ELECTION_TICKS,
            applied,
            ingest: Ingest::default(),
            reach: SourceReachability::default(),
            failover: Failover::default(),
            replicas: Replicas::default(),
            reads: Reads::default(),
            listings: Listings::default(),
            searches: Searches::default(),
            requests: Requests::default(),
            forwarded: ForwardedRequests::default(),
            reconfiguring: Reconfiguring::new(),
            handover: None,
            freshness: Freshness::default(),
            purge: Purge::default(),
            retention: Retention::default(),
            snapshots: Snapshots::default(),
            disk: Disk::default(),
            maintenance,
            health: Health::default(),
            events: Events::default(),
        };
        node.finish_purge(begins);
        node.campaign_if_alone();
        node.drive();
        node
    }

    /// Processes one input.
    pub fn step(&mut self, input: Input) {
        // A replica's acknowledgement triggers nothing, and every replica may send one per commit.
        let only_noted = matches!(input, Input::Replica(ReplicaInput::Acknowledged { .. }));
        let cause = Cause::of(&input);
        match input {
            Input::Tick => self.tick(),
            Input::Peer(PeerInput::Message(envelope)) => self.peer_message(envelope),
            Input::Peer(PeerInput::Unreachable(peer)) => {
                self.pace.lose(peer);
                self.raft.report_unreachable(peer.0);
            }
            Input::Peer(PeerInput::IdentityMismatch(what)) => {
                self.impostor = Some((what, self.now))
            }
            Input::Source(input) => self.source_input(input),
            Input::Replica(input) => self.replica_input(input),
            Input::Disk(input) => self.disk_input(input),
            Input::Admin(input) => self.admin_input(input),
            Input::Clock(unix_s) => self.clock_says(unix_s),
            Input::Resumed => self.doubt_lead(),
        }
        if !only_noted {
            self.drive();
            self.emit_events(cause);
        }
    }

    /// Returns the next effect, or `None` if there are none until the next input.
    pub fn poll(&mut self) -> Option<Effect> {
        self.out.pop_front()
    }

    /// Returns the commit index. The entry may not be applied yet.
    pub fn commit(&self) -> Index {
        Index(self.raft.raft.raft_log.committed)
    }

    fn tick(&mut self) {
        self.now = Tick(self.now.0 + 1);
        if !self.out_of_cluster() && !self.waits_for_disk() && !self.is_restoring() {
            self.raft.tick();
        }
        self.note_untold();
        self.pace_tick();
        if self.now.0.is_multiple_of(COMMIT_WRITE_TICKS) {
            self.note_commit_when_idle();
        }
        self.transfer_leadership_tick();
        self.seek_way_to_source();
        self.failover_tick();
        self.give_up_snapshots();
        self.expire_requests();
        self.expire_searches();
        self.replicas_tick();
        self.keep_what_is_needed();
        self.maintenance_tick();
        self.health_tick();
    }

    /// Whether the node has withdrawn from the cluster because its disk is corrupt. It does not
    /// even send the messages it prepared before the corruption was detected.
    fn out_of_cluster(&self) -> bool {
        self.disk.corrupt.is_some() && !injected(Bug::CorruptNodeVotes)
    }

    fn disk_input(&mut self, input: DiskInput) {
        match input {
            DiskInput::Written { seq } => {
                if injected(Bug::CorruptionForgotten) {
                    self.disk.corrupt = None;
                }
                self.written(seq);
            }
            DiskInput::Full(full) => self.disk.full = full,
            DiskInput::Free(bytes) => self.free_bytes(bytes),
            DiskInput::Corrupt { text } => self.disk.corrupt = Some(text),
            DiskInput::Rows { token, rows } => self.rows_read(token, rows),
            DiskInput::Checkpoint { token, checkpoint } => self.checkpoint_read(token, checkpoint),
            DiskInput::File { token, file } => self.file_read(token, file),
            DiskInput::Files { token, files } => self.files_read(token, files),
            DiskInput::Body { token, body } => self.body_read(token, body),
            DiskInput::Unreadable { span, text } => self.unreadable(span, text),
            DiskInput::IndexFailed(why) => self.index_failed(why),
            DiskInput::Unindexed(bytes) => self.maintenance.unindexed = bytes,
            DiskInput::Done(done) => self.job_done(done),
        }
    }

    /// Makes all possible progress after an input.
    fn drive(&mut self) {
        self.replicate();
        self.follow_source();
        self.advance_members();
        self.tell_version();
        self.tell_accounts();
        self.raise_version();
        self.answer_transfer_leadership();
        self.replicate();
        self.acknowledge_ahead();
        self.carry_out_purge();
        self.judge_serving();
        self.advance_replicas();
    }

    /// Reports what the input has changed. It runs last, so that it sees the final state.
    fn emit_events(&mut self, cause: Cause) {
        let standing = Standing {
            role: self.role(),
            leader: self.known_leader(),
            serving: self.freshness.serves(),
        };
        if !self.events.is_due(cause, self.now, standing) {
            return;
        }
        let ranges = &self.maintenance.flaws;
        let now = Observation {
            now: self.now,
            node: self.config.id.0,
            standing,
            term: self.term(),
            last: self.log().last(),
            applied: &self.applied,
            not_serving_because: self.freshness.refusal(),
            cluster_mismatch: self.stranger().map(|(_, text)| text),
            identity_mismatch: self.impostor(),
            schema_history_due: self.is_schema_history_due(),
            source_state: self.source_state(),
            source_error: self.source_error(),
            semi_sync: self.ingest.semi_sync,
            disk: self.disk_state(),
            corruption: ranges.status(),
            repaired: (ranges.repaired, ranges.last_repaired.as_ref()),
        };
        self.events.observe(cause, &now, &mut self.out);
    }
}
