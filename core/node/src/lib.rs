//! A node of the cluster, for one stream: Raft, the log's layout, ingest, the cursors of replicas.
//!
//! One thread drives it: [`Node::step`] with an input, then [`Node::poll`] until it has no more to say.
//! It never blocks and never looks at a clock; payloads pass through it as [`bytes::Bytes`] on their way
//! in, and as spans of the log on their way out.

#![forbid(unsafe_code)]

mod accounts;
mod admin;
mod ahead;
pub mod bounds;
mod commands;
pub mod config;
mod failover;
mod fingerprint;
pub mod health;
mod ingest;
mod judgement;
pub mod members;
pub mod port;
mod raft;
mod reach;
mod readers;
pub mod recording;
mod retention;
mod schema_requests;
mod upkeep;
pub mod words;

use std::collections::{BTreeMap, VecDeque};

use ::raft::RawNode;
use kingbus_base::planted::{Bug, planted};
use kingbus_base::types::{DiskId, Index, NodeId, Term, Tick};
use kingbus_log::state::applied::Applied;
use kingbus_log::{HardState, Recovered, Writer};
use kingbus_protocol::accounts::AllAccounts;
use serde::Serialize;

use self::admin::Requests;
pub use self::config::Config;
use self::config::{COMMIT_NOTE_TICKS, ELECTION_TICKS};
use self::failover::Failover;
use self::health::Health;
use self::ingest::Ingest;
pub use self::members::alone::go_on_alone;
use self::members::reconfigure::Reconfiguring;
use self::members::stranger::Stranger;
use self::members::versions::Versions;
use self::members::wiped::Disks;
use self::port::{DiskInput, Effect, Input, PeerInput, ReplicaInput};
use self::raft::handover::HandOver;
use self::raft::majority::Majority;
use self::raft::pace::Pace;
pub use self::raft::peer;
use self::raft::raft_log::RaftLog;
use self::raft::ready::{self, Pending};
use self::raft::snapshot::Snapshots;
use self::raft::stall::Stall;
use self::reach::Reach;
use self::readers::fetch::Reads;
use self::readers::find::Searches;
use self::readers::listing::Listings;
use self::readers::replicas::Replicas;
use self::readers::serving::Currency;
use self::retention::Retention;
use self::retention::purge::Purge;
use self::retention::space::NearlyFull;
use self::upkeep::Upkeep;
use self::words::Errands;

/// The state machine of one node. It is serialised for its [`fingerprint`](Node::fingerprint) alone.
#[derive(Serialize)]
pub struct Node {
    config: Config,
    now: Tick,
    out: VecDeque<Effect>,
    #[serde(serialize_with = "fingerprint::raft")]
    raft: RawNode<RaftLog>,
    writer: Writer,
    /// Writes that were not answered, with what may only be said when they are durable.
    pending: VecDeque<Pending>,
    /// Term and vote, as Raft had them written last.
    hard: HardState,
    stall: Option<Stall>,
    is_asked_to_rejoin: bool,
    disks: Disks,
    stranger: Option<Stranger>,
    /// What members said last of their logs, where a log had more than one founder.
    founders_heard: BTreeMap<NodeId, Option<DiskId>>,
    /// Who said last to be another node than it is, and when.
    impostor: Option<(String, Tick)>,
    /// Why binlog does not get into the archive, if this node leads.
    archive_trouble: Option<String>,
    versions: Versions,
    /// What the shell was told.
    accounts_told: AllAccounts,
    /// The commit index that the log on disk knows.
    commit_noted: u64,
    /// What a leader was told last to be in its log: the term, and the last entry.
    acknowledged: (Term, Index),
    majority: Majority,
    pace: Pace,
    /// Over how many ticks the time-outs of an election are spread.
    election_spread: usize,
    applied: Applied,
    ingest: Ingest,
    reach: Reach,
    failover: Failover,
    replicas: Replicas,
    reads: Reads,
    listings: Listings,
    searches: Searches,
    requests: Requests,
    errands: Errands,
    reconfiguring: Reconfiguring,
    handover: Option<HandOver>,
    currency: Currency,
    purge: Purge,
    retention: Retention,
    snapshots: Snapshots,
    disk: Disk,
    upkeep: Upkeep,
    health: Health,
}

/// What the node knows of its disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
struct Disk {
    full: bool,
    /// Bytes that are left, as it said last.
    free_bytes: Option<u64>,
    nearly_full: NearlyFull,
    damaged: Option<String>,
}

impl Node {
    /// A node that goes on where the log on its disk ends.
    pub fn new(config: Config, recovered: Recovered) -> Node {
        let commit_noted = recovered.commit.0;
        let applied = recovered.applied.clone();
        let (begins, hard, upkeep) = (recovered.begins, recovered.hard, Upkeep::new(&recovered));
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
            archive_trouble: None,
            versions: Versions::default(),
            accounts_told: AllAccounts::default(),
            commit_noted,
            acknowledged: (Term(0), Index(0)),
            majority: Majority::default(),
            pace: Pace::default(),
            election_spread: ELECTION_TICKS,
            applied,
            ingest: Ingest::default(),
            reach: Reach::default(),
            failover: Failover::default(),
            replicas: Replicas::default(),
            reads: Reads::default(),
            listings: Listings::default(),
            searches: Searches::default(),
            requests: Requests::default(),
            errands: Errands::default(),
            reconfiguring: Reconfiguring::new(),
            handover: None,
            currency: Currency::default(),
            purge: Purge::default(),
            retention: Retention::default(),
            snapshots: Snapshots::default(),
            disk: Disk::default(),
            upkeep,
            health: Health::default(),
        };
        node.finish_purge(begins);
        node.campaign_if_alone();
        node.drive();
        node
    }

    /// Takes one input.
    pub fn step(&mut self, input: Input) {
        // Nothing follows from it, and each replica may say so for each commit.
        let only_noted = matches!(input, Input::Replica(ReplicaInput::Acknowledged { .. }));
        match input {
            Input::Tick => self.tick(),
            Input::Peer(PeerInput::Message(envelope)) => self.peer_message(envelope),
            Input::Peer(PeerInput::Unreachable(peer)) => {
                self.pace.lose(peer);
                self.raft.report_unreachable(peer.0);
            }
            Input::Peer(PeerInput::Impostor(what)) => self.impostor = Some((what, self.now)),
            Input::Source(input) => self.source_input(input),
            Input::Replica(input) => self.replica_input(input),
            Input::Disk(input) => self.disk_input(input),
            Input::Admin(input) => self.admin_input(input),
            Input::Clock(unix_s) => self.clock_says(unix_s),
            Input::Woken => self.doubt_lead(),
        }
        if !only_noted {
            self.drive();
        }
    }

    /// The next thing to do; None until the next input.
    pub fn poll(&mut self) -> Option<Effect> {
        self.out.pop_front()
    }

    /// The last entry that this node knows to be committed; it may not be applied yet.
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
        if self.now.0.is_multiple_of(COMMIT_NOTE_TICKS) {
            self.note_commit_when_idle();
        }
        self.hand_over_tick();
        self.seek_way_to_source();
        self.failover_tick();
        self.give_up_snapshots();
        self.expire_requests();
        self.expire_searches();
        self.replicas_tick();
        self.keep_what_is_needed();
        self.upkeep_tick();
        self.health_tick();
    }

    /// A node that cannot trust its disk takes no part in the cluster, not even by what it had to say
    /// before it found out.
    fn out_of_cluster(&self) -> bool {
        self.disk.damaged.is_some() && !planted(Bug::DamagedNodeVotes)
    }

    fn disk_input(&mut self, input: DiskInput) {
        match input {
            DiskInput::Written { seq } => {
                if planted(Bug::DamageForgotten) {
                    self.disk.damaged = None;
                }
                self.written(seq);
            }
            DiskInput::Full(full) => self.disk.full = full,
            DiskInput::Free(bytes) => self.free_bytes(bytes),
            DiskInput::Damaged { text } => self.disk.damaged = Some(text),
            DiskInput::Rows { token, rows } => self.rows_read(token, rows),
            DiskInput::Checkpoint { token, checkpoint } => self.checkpoint_read(token, checkpoint),
            DiskInput::File { token, file } => self.file_read(token, file),
            DiskInput::Files { token, files } => self.files_read(token, files),
            DiskInput::Body { token, body } => self.body_read(token, body),
            DiskInput::Unreadable { span, text } => self.unreadable(span, text),
            DiskInput::IndexFailed(why) => self.index_failed(why),
            DiskInput::Unindexed(bytes) => self.upkeep.unindexed = bytes,
            DiskInput::Done(done) => self.chore_done(done),
        }
    }

    /// Does all that can be done after an input.
    fn drive(&mut self) {
        self.replicate();
        self.follow_source();
        self.advance_members();
        self.tell_version();
        self.tell_accounts();
        self.raise_version();
        self.answer_hand_over();
        self.replicate();
        self.acknowledge_ahead();
        self.carry_out_purge();
        self.judge_serving();
        self.advance_replicas();
    }
}
