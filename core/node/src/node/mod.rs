//! Owns the components of a node and calls them in order.

mod admin_inputs;
mod apply;
pub mod bounds;
mod disk_inputs;
mod handlers;
mod peer_inputs;

use kingbus_api::streams::CopyStatus;
use kingbus_base::fingerprint::Fingerprint;
use kingbus_base::types::{Index, Tick};
use kingbus_log::Recovered;
use kingbus_log::state::applied::Applied;
use serde::Serialize;

use crate::admin::{Accounts, Requests};
use crate::config::{COMMIT_WRITE_TICKS, Config, URGENT_PROBE_TICKS};
use crate::consensus::{Consensus, Replication};
use crate::disk_reads::Reads;
use crate::events::{Cause, Events, Observation, Standing};
use crate::failover::Failover;
use crate::health::Health;
use crate::ingest::Ingest;
use crate::io::{Effect, Input, PeerInput, ReplicaInput, SourceInput};
use crate::leader_transfer::LeaderTransfer;
use crate::local_state::LocalState;
use crate::maintenance::Maintenance;
use crate::members::Membership;
use crate::peers::Peers;
use crate::readers::Readers;
use crate::readers::pacing::Progress;
use crate::retention::Retention;
use crate::retention::purge::Purge;
use crate::state::{Effects, NodeState};

/// The state machine of one node. It is serialized only to compute its
/// [`fingerprint`](Node::fingerprint).
#[derive(Serialize)]
pub struct Node {
    state: NodeState,
    out: Effects,
    consensus: Consensus,
    replication: Replication,
    peers: Peers,
    transfer: LeaderTransfer,
    membership: Membership,
    requests: Requests,
    accounts: Accounts,
    ingest: Ingest,
    failover: Failover,
    readers: Readers,
    reads: Reads,
    retention: Retention,
    purge: Purge,
    maintenance: Maintenance,
    health: Health,
    events: Events,
}

impl Node {
    /// Creates a node that resumes from the log recovered from its disk.
    pub fn new(config: Config, recovered: Recovered) -> Node {
        let (first, applied) = (recovered.begins, recovered.applied.clone());
        let replication = Replication::new(&config, &recovered);
        let maintenance = Maintenance::new(&recovered);
        let mut node = Node {
            consensus: Consensus::new(&config, recovered),
            state: NodeState::new(config, applied, replication.writer().disk()),
            out: Effects::new(),
            replication,
            peers: Peers::default(),
            transfer: LeaderTransfer::default(),
            membership: Membership::new(),
            requests: Requests::default(),
            accounts: Accounts::default(),
            ingest: Ingest::default(),
            failover: Failover::default(),
            readers: Readers::default(),
            reads: Reads::default(),
            retention: Retention::default(),
            purge: Purge::default(),
            maintenance,
            health: Health::default(),
            events: Events::default(),
        };
        node.purge_handler().resume(first);
        node.consensus.campaign_if_alone(&node.state);
        node.drive();
        node
    }

    /// Processes one input.
    pub fn step(&mut self, input: Input) {
        // A replica's acknowledgement triggers nothing, and every replica may send one per commit.
        let is_passive = matches!(input, Input::Replica(ReplicaInput::Acknowledged { .. }));
        let cause = match (Cause::of(&input), &input) {
            // An input from a closed connection must not change any state, not even that of events.
            (Cause::Control, Input::Source(input)) if self.ingest.is_stale(input) => Cause::Traffic,
            (cause, _) => cause,
        };
        match input {
            Input::Tick => self.tick(),
            Input::Peer(PeerInput::Message(envelope)) => self.peer_message(envelope),
            Input::Peer(PeerInput::Unreachable(peer)) => {
                self.peers.expire_version(peer);
                self.replication_handler().peer_unreachable(peer)
            }
            Input::Peer(PeerInput::Link(state)) => self.replication_handler().link_reported(state),
            Input::Peer(PeerInput::IdentityMismatch(what)) => {
                self.peers.record_identity_mismatch(&self.state, what)
            }
            Input::Source(SourceInput::TaskFinished { number, result }) => {
                self.failover_handler().task_finished(number, result)
            }
            Input::Source(SourceInput::AwaitsPermit { number }) => {
                self.failover_handler().request_permit(number)
            }
            Input::Source(input) => self.ingest_handler().handle_input(input),
            Input::Replica(input) => self.dump_handler().handle_input(input),
            Input::Disk(input) => self.disk_input(input),
            Input::Admin(input) => self.admin_input(input),
            Input::Clock(unix_s) => {
                self.readers.freshness.record_clock(&self.state, unix_s);
                self.state.set_clock(unix_s);
            }
            Input::Resumed => {
                self.readers.freshness.record_stall(&self.state);
                self.ingest.discard_confirmation(&self.state);
            }
        }
        if !is_passive {
            self.drive();
            self.emit_events(cause);
        }
    }

    /// Returns the next effect, or `None` if there are none until the next input.
    pub fn poll(&mut self) -> Option<Effect> {
        self.out.pop_front()
    }

    /// Returns the state after the entries that this node has applied.
    pub fn applied(&self) -> &Applied {
        &self.state.applied
    }

    /// Returns the commit index. The entry may not be applied yet.
    pub fn commit(&self) -> Index {
        self.consensus.commit()
    }

    /// Returns what the host of many streams needs to know. It is much cheaper than the full status.
    pub fn copy_status(&self) -> CopyStatus {
        self.reporter().copy_status()
    }

    pub fn local_state(&self) -> LocalState {
        LocalState {
            replicas: self.health.roster.saved(),
            archive_gap: self.health.archive_gap.clone(),
        }
    }

    /// Returns a hash of the node's state, which is identical for identical inputs. A recording
    /// stores it, and the replay must reproduce it.
    pub fn fingerprint(&self) -> u64 {
        Fingerprint::of(self)
    }

    /// Runs everything that depends on time. Proposals made here are written by the `drive` that
    /// follows.
    fn tick(&mut self) {
        // First, so that every deadline below is compared with the new time.
        self.state.now = Tick(self.state.now.0 + 1);
        self.replication_handler().extend_timeouts();
        // Next, so that everything below acts on the role that a timeout may have changed. A node
        // that cannot write its vote must not start an election.
        if !self.state.is_withdrawn()
            && !self.replication.is_backlogged(&self.consensus)
            && !self.replication.is_restoring()
        {
            self.consensus.tick();
        }
        self.replication_handler().step_down_if_blocked();
        // Before the commit notices, because the batch includes one.
        self.replication_handler().tick_deferred_append();
        // Deferred commit notices are small and go out ahead of the learners' bulk traffic.
        self.replication_handler().announce_deferred();
        self.replication_handler().send_throttled();
        // After Raft's tick, so that the record carries the current term.
        if self.state.now.0.is_multiple_of(COMMIT_WRITE_TICKS) {
            self.replication_handler().write_commit_if_idle();
        }
        // Before failover and retention: once a transfer has started, Raft drops their proposals.
        self.transfer_handler().tick();
        // Before failover, which needs to know whether the other voters have been asked.
        self.ingest_handler().ask_voters_to_probe();
        self.failover_handler().tick();
        // The backoff would hide that the account works again, or that the source is gone.
        if let Some(refused_at) = self.ingest.login_refused_at()
            && self.failover.login_not_refused_at(&self.state) > Some(refused_at)
        {
            self.ingest_handler().retry_now();
        }
        // These timeouts are independent of each other and of the rest.
        if !self.state.applied.is_upgrading() {
            self.ingest_handler().maintain_spares();
        }
        self.replication_handler().expire_snapshots();
        self.request_handler().expire();
        self.search_handler().expire();
        // Sampled once per tick, not per message: every envelope carries it to the leader.
        self.peers.set_own_needs(self.readers.replicas.needs());
        self.replication_handler().report_pending_term();
        let progress = Progress::of(&self.state, &self.consensus, &self.replication);
        self.dump_handler().tick(progress);
        if self.state.now.0.is_multiple_of(URGENT_PROBE_TICKS)
            && self.readers.replicas.is_any_ahead()
        {
            self.ingest_handler().probe_early();
        }
        // Retention must not rely on what followers reported while this node led earlier.
        if !self.consensus.is_ready_leader(&self.state) || self.state.disk.corrupt.is_some() {
            self.peers.forget_needs();
        }
        self.retention_handler().tick();
        // After retention, so that the disk serves a purge before a background job.
        self.maintenance_handler().tick();
        // Last, so that the report describes the outcome of this tick.
        if Health::is_due(self.state.now) {
            self.health_tick();
        }
    }

    /// Evaluates the alerts, sends the health report, and acts on the reports of the others.
    fn health_tick(&mut self) {
        // The alerts depend on the lag, and the report contains the alerts.
        self.ingest.update_lag(&self.state);
        if self.replication.links().is_any_saturated() {
            self.ingest.discard_slow_probes();
        }
        self.failover.sample_lag(&self.state, &self.ingest);
        let conditions = self.reporter().alert_conditions();
        self.health.update_alerts(&self.state, conditions);
        let role = self.membership.role(&self.state, &self.consensus);
        let report = self.reporter().report();
        let has_leader = self.consensus.leader().is_some();
        let replicas = self
            .health
            .update_roster(&self.state, has_leader, &report.replicas);
        self.failover.set_replicas(replicas);
        if self.membership.is_joining(&self.state) {
            let (node, out) = (&self.state, &mut self.out);
            return self
                .health
                .answer_reports(node, &self.consensus, &self.peers, out, report);
        }
        if !self.health.track_members(&self.state, role) {
            return;
        }
        self.consensus
            .set_election_spread(self.health.election_spread(&self.state));
        self.health.send_report(
            &self.state,
            &self.consensus,
            &self.peers,
            &mut self.out,
            report,
        );
        self.health
            .announce_roster(&self.state, &self.consensus, &self.peers, &mut self.out);
        self.health
            .exchange_settings(&self.state, &self.consensus, &self.peers, &mut self.out);
        // These need the set of tracked members to be current.
        self.membership_handler().notify_unreachable();
        self.membership_handler().promote_caught_up();
        self.membership_handler().approach_placement();
    }

    /// Makes all possible progress after an input.
    fn drive(&mut self) {
        // First, so that every decision below sees the latest role and applied state.
        self.replicate();
        // Binlog is proposed ahead of everything else, because commits on the source wait for it.
        let is_blocked = self
            .transfer
            .blocks_proposals(&self.state, &self.replication);
        self.ingest_handler().advance(is_blocked);
        // The shell learns a new membership before the request that caused it is answered.
        if self.membership.publish_members(&self.state, &mut self.out) {
            self.state.forget_former_disks();
            self.peers.forget_former_members(&self.state);
            self.replication.forget_former_members(&self.state);
        }
        self.membership_handler().advance();
        // Before `Serving` below, so that the shell has them when it admits the first client.
        self.accounts.publish(&self.state, &mut self.out);
        self.membership_handler().upgrade_log();
        // After the first `replicate`, which has sent the vote for the new leader if it could.
        self.transfer_handler().answer();
        // Writes and sends what the steps above have proposed.
        self.replicate();
        // After the last `replicate`, so that it covers only what could not be applied yet.
        self.ingest_handler().acknowledge_early();
        // After the last `replicate`, which may have applied a purge or started its segment.
        self.purge_handler().advance();
        // Before the dumps advance, because they are closed once the node stops serving.
        self.serving_handler().update();
        if self.readers.barriers.count() > 0 {
            self.barrier_handler().advance();
        }
        // Last, so that replicas are sent everything applied in this step.
        self.dump_handler().advance();
    }

    /// Reports what the input has changed. It runs last, so that it sees the final state.
    fn emit_events(&mut self, cause: Cause) {
        let standing = Standing {
            role: self.membership.role(&self.state, &self.consensus),
            leader: self.consensus.known_leader(&self.state),
            serving: self.readers.freshness.serves(),
        };
        if !self.events.is_due(cause, self.state.now, standing) {
            return;
        }
        let ranges = self.maintenance.corrupt_ranges();
        let now = Observation {
            now: self.state.now,
            node: self.state.config.id.0,
            standing,
            term: self.consensus.term(),
            last: self.consensus.log().last(),
            applied: &self.state.applied,
            not_serving_because: self.readers.freshness.refusal(),
            cluster_mismatch: self
                .peers
                .cluster_mismatch(&self.state)
                .map(|(_, text)| text),
            identity_mismatch: self.peers.identity_mismatch(&self.state),
            schema_history_due: self.state.is_schema_history_old()
                && self.consensus.is_ready_leader(&self.state),
            source_state: self.ingest.source_state(&self.state, &self.consensus),
            source_error: self.ingest.source_error(&self.state, &self.consensus),
            semi_sync: self.ingest.semi_sync(),
            disk: self.reporter().disk_state(),
            corruption: ranges.status(),
            repaired: (ranges.repaired, ranges.last_repaired.as_ref()),
        };
        self.events.observe(cause, &now, &mut self.out);
    }
}
