//! Simulates the operator who configures the source, and polls and checks every node's status.

use kingbus_api::alert::{AlertStatus, Kind};
use kingbus_api::refusal::Refusal;
use kingbus_api::states::NodeRole;
use kingbus_api::status::Status;
use kingbus_base::types::Index;
use kingbus_node::io::{AdminInput, DiskInput, Input};

use super::host::Process;
use super::{Event, Progress, WATCH_US, World};
use crate::engine::trace::Note;
use crate::models::operator::{RequestKind, STATUS_TOKEN};
use crate::oracles::convergence::{NodeReport, lacks};
use crate::oracles::{
    Observed, Violation, an_unreachable_node_is_reported, check_serves_while_fresh,
    check_wrong_positions, has_settled, the_status_is_accurate,
};

/// The operator's retry interval.
const RETRY_US: u64 = 1_000_000;

/// A node counts as lagging far behind when another has applied this many more entries.
const FAR_BEHIND: u64 = 100;

/// What the operator has configured so far.
#[derive(Debug, Default)]
pub(super) struct OperatorState {
    /// The source was configured more than once.
    source_reconfigured: bool,
    retention_period_set: bool,
}

impl OperatorState {
    /// Whether the cluster-wide retention period has been set.
    pub(super) fn has_set_retention_period(&self) -> bool {
        self.retention_period_set
    }
}

impl World {
    pub(super) fn operate(&mut self) -> Result<(), Violation> {
        self.after(RETRY_US, Event::Operator);
        if self.rest.is_some() {
            return Ok(());
        }
        self.set_retention_period()?;
        if self.source_setup.is_done() {
            return Ok(());
        }
        self.configure_source()
    }

    /// Marks the source as needing to be configured again.
    pub(super) fn mark_source_unconfigured(&mut self) {
        self.source_setup.again();
        self.operator.source_reconfigured = true;
    }

    pub(super) fn configure_source(&mut self) -> Result<(), Violation> {
        let (nodes, settings) = (self.schedule.nodes as usize, &self.schedule.settings);
        let history = &mut self.oracles.history;
        let (node, ask) = self
            .source_setup
            .ask(nodes, settings, &self.sources, history);
        let node = self.runs_as(node);
        let life = self.hosts[node].life;
        if self.hosts[node].paused > 0 {
            return Ok(());
        }
        self.input(node, life, Input::Admin(ask))
    }

    pub(super) fn operator_answered(
        &mut self,
        node: usize,
        token: u64,
        refused: Option<&Refusal>,
    ) -> Result<(), Violation> {
        let done = refused.is_none();
        let lost_ppm = self.schedule.settings.lost_reply_ppm;
        let is_lost = lost_ppm > 0
            && done
            && !self.timeline.is_healed()
            && self.hosts[node].rng.chance(lost_ppm);
        self.probes.hit_if(is_lost, "reply_lost");
        let done = done && !is_lost;
        match RequestKind::of(token) {
            RequestKind::Purge => {
                self.purge_answered(node, refused);
                return Ok(());
            }
            RequestKind::TransferLeadership => {
                return self.leadership_transfer_answered(node, done);
            }
            RequestKind::Retention => {
                self.operator.retention_period_set |= done;
                return Ok(());
            }
            RequestKind::Members => {
                self.member_change_answered(node, token, done);
                return Ok(());
            }
            RequestKind::Find => return self.consumer_found(token, None),
            RequestKind::Source => {}
        }
        self.probes.hit_if(!done, "operator_refused");
        let taken = self.source_setup.answered(token, done);
        self.probes.hit_if(
            taken && self.operator.source_reconfigured,
            "source_named_again",
        );
        self.note(Note::Operator {
            node: node as u64 + 1,
            done,
        });
        Ok(())
    }

    pub(super) fn disk_fullness(
        &mut self,
        node: usize,
        life: u64,
        full: bool,
    ) -> Result<(), Violation> {
        let free = if full { 0 } else { u64::MAX };
        self.input(node, life, Input::Disk(DiskInput::Free(free)))?;
        self.input(node, life, Input::Disk(DiskInput::Full(full)))
    }

    pub(super) fn watch(&mut self) -> Result<(), Violation> {
        self.after(WATCH_US, Event::Watch);
        self.watch_hosts();
        self.mark_impaired();
        self.update_clocks()?;
        self.end_silent_replicas()?;
        self.watch_upstream();
        for node in 0..self.hosts.len() {
            if self.hosts[node].paused == 0 {
                self.watch_session(node)?;
                self.report_low_disk(node)?;
                self.is_current(node)?;
                self.check_stuck_leader(node)?;
                let life = self.hosts[node].life;
                let token = STATUS_TOKEN;
                self.input(node, life, Input::Admin(AdminInput::Status { token }))?;
            }
        }
        self.watch_quorum()?;
        self.watch_archive()?;
        if !self.timeline.is_healed() || self.lacks().is_some() {
            self.rest = None;
        } else if self.check_idle()? {
            self.timeline.mark_converged();
            self.note(Note::Complete);
        }
        Ok(())
    }

    fn is_current(&mut self, node: usize) -> Result<(), Violation> {
        let alone = self.oracles.members.is_alone(node);
        let host = &mut self.hosts[node];
        if alone {
            // A node that has just stopped being the sole voter has not heard from the others yet.
            host.heard_us = self.now_us;
        }
        let settings = &self.schedule.settings;
        let serves = host.serves && host.stopped == 0 && !alone && settings.serves_alone == 0;
        // After a long delay, the leader's commit index is itself out of date when it arrives.
        let must_be_current = serves && !host.leads && settings.tail_ppm == 0;
        let indexes = (
            Index(host.applied),
            self.oracles.state.last().unwrap_or_default().0,
        );
        host.process
            .lag
            .check(node, host.process.ticks, indexes, must_be_current)?;
        match serves {
            true => check_serves_while_fresh(node, self.now_us, host.heard_us),
            false => Ok(()),
        }
    }

    pub(super) fn status(
        &mut self,
        node: usize,
        life: u64,
        status: &Status,
    ) -> Result<(), Violation> {
        self.oracles.status(node, life, status)?;
        self.notices_wipe(node, status);
        self.says_corrupt(node, status)?;
        self.check_maintenance(node, status)?;
        self.check_semi_sync_status(node, life, status)?;
        self.is_true(node, status)?;
        self.admin_on_status(node, life, status);
        self.archiver_on_status(node, status);
        if status.serving {
            self.read_archive(status)?;
            check_wrong_positions(status, &self.oracles.history)?;
        }
        self.source_setup.look(status, &self.sources);
        self.check_source_error(node, status)?;
        self.check_stand_down(node, status)?;
        self.probe_status(node, status);
        self.consumer_on_status(node, life, status);
        self.hosts[node]
            .shell
            .is_told(status, &self.oracles.history.accounts)?;
        self.dba_on_status(node, life, status)?;
        if status.executed.count() > self.hosts[node].executed.count() {
            self.timeline.mark_advanced(self.now_us);
        }
        self.hosts[node].executed = status.executed.clone();
        self.hosts[node].applied = status.applied;
        self.hosts[node].process.last = status.last;
        self.hosts[node]
            .process
            .progress
            .push((self.now_us, Index(status.applied)));
        let replaced = self.oracles.history.files.replaced > 0;
        self.probes.hit_if(replaced, "file_replaced");
        let raised = status.cluster_version > self.hosts[node].cluster_version.max(1);
        self.probes.hit_if(raised, "version_raised");
        self.hosts[node].cluster_version = status.cluster_version;
        self.check_unreachable_alerts(node, status)?;
        self.slow_commits.watch(self.now_us, &status.alerts)?;
        self.steady.watch(self.now_us, &self.hosts[node].alerts)?;
        self.note(Note::Status {
            node: status.node,
            leader: status.role == NodeRole::Leader,
            term: status.term,
            commit: status.commit,
            applied: status.applied,
        });
        Ok(())
    }

    /// Checks a status against the node's inputs and behavior.
    fn is_true(&self, node: usize, status: &Status) -> Result<(), Violation> {
        let host = &self.hosts[node];
        let Process {
            ticks,
            is_full,
            last_commit,
            ..
        } = host.process;
        host.process.requests.watch(node, ticks)?;
        if self.is_idle() && self.takes_part(node) {
            // Nothing before a seal can be a torn tail, and a purge may have just been committed.
            let is_due = !host.process.is_sealed && !self.has_limits();
            has_settled(status, is_due.then_some(host.process.commit_written))?;
        }
        let seen = Observed {
            serves: host.serves,
            is_full,
            link: host.link.as_ref(),
            last_commit: last_commit.map(|(us, tick)| (us, ticks - tick)),
        };
        the_status_is_accurate(status, &seen, &self.oracles)
    }

    /// Checks that a node reports unreachable members, and records its alerts. Some alerts are
    /// ignored because they persist in a healthy run: an identity mismatch stays raised for
    /// minutes, the replicas have errant GTIDs or have stopped for good, no candidate exists, not
    /// every binlog file can be purged, and only the next transaction shows that a source has
    /// resumed semi-sync.
    fn check_unreachable_alerts(&mut self, node: usize, status: &Status) -> Result<(), Violation> {
        let found = status.alerts.iter();
        let lasting = [
            Kind::IdentityMismatch,
            Kind::ErrantGtids,
            Kind::ReplicaDisconnected,
            Kind::PurgeBlocked,
            Kind::NoUsableCandidate,
            Kind::SourceDoesNotWait,
        ]
        .map(Kind::name);
        let found = found.filter(|alert| !lasting.contains(&&*alert.name));
        self.hosts[node].alerts = found.map(|alert| alert.text.clone()).collect();
        let missed = |alert: &AlertStatus| alert.name == Kind::NodeUnreachable.name();
        self.probes
            .hit_if(status.alerts.iter().any(missed), "silent_node_found");
        let host = &mut self.hosts[node];
        // There are no health reports before version 2, and none are sent to a removed node.
        let cluster_version = status.cluster_version >= 2 && status.role != NodeRole::Outside;
        let is_known =
            |id: &u64| cluster_version && status.nodes.iter().any(|member| member.node == *id);
        host.known_us.retain(|id, _| is_known(id));
        for member in status.nodes.iter().filter(|_| cluster_version) {
            host.known_us.entry(member.node).or_insert(self.now_us);
        }
        let host = &self.hosts[node];
        let Some(healthy_us) = host.healthy_us else {
            return Ok(());
        };
        let healthy_us = healthy_us.max(host.started_us);
        let silent = host.known_us.iter().filter_map(|(id, known_us)| {
            let since_us = self.hosts[*id as usize - 1].silent_us?;
            Some((*id, since_us.max(*known_us).max(healthy_us)))
        });
        an_unreachable_node_is_reported(status, self.now_us, silent)
    }

    /// Records which nodes are running.
    fn watch_hosts(&mut self) {
        let now_us = self.now_us;
        for host in &mut self.hosts {
            let runs = host.node.is_some() && host.paused == 0;
            let well = runs && host.stopped == 0;
            host.silent_us = match runs {
                true => None,
                false => host.silent_us.or(Some(now_us)),
            };
            host.healthy_us = match well {
                true => host.healthy_us.or(Some(now_us)),
                false => None,
            };
        }
    }

    fn probe_status(&mut self, node: usize, status: &Status) {
        let leads = |node: usize, host: &super::host::Host| {
            host.node.is_some() && host.leads && self.oracles.elections.leader() != Some(node)
        };
        let old = self
            .hosts
            .iter()
            .enumerate()
            .any(|(n, host)| leads(n, host));
        let furthest = self.hosts.iter().map(|host| host.applied).max();
        let behind = furthest.unwrap_or(0).saturating_sub(status.applied);
        let probes = &mut self.probes;
        for alert in &status.alerts {
            let name = Kind::ALL
                .into_iter()
                .map(Kind::name)
                .find(|name| *name == alert.name);
            name.into_iter().for_each(|name| probes.hit(name));
        }
        let is_lone = self.oracles.members.last().voters().count() == 1;
        probes.hit_if(
            is_lone && self.oracles.members.is_learner(node),
            "lone_voter_has_a_learner",
        );
        probes.hit_if(old, "deposed_leader_does_not_know");
        probes.hit_if(behind >= FAR_BEHIND, "node_far_behind");
        self.hosts[node].leads = status.role == NodeRole::Leader;
    }

    /// Describes the first thing that has not converged yet.
    pub fn lacks(&mut self) -> Option<String> {
        let said = self.hosts.iter().map(|host| NodeReport {
            executed: &host.executed,
            applied: host.applied,
            greeting: &host.greeting,
            given_up: host.given_up,
            cluster_version: host.cluster_version,
            alerts: &host.alerts,
        });
        let replicas = self.replicas.iter_mut();
        lacks(
            &self.sources,
            &self.oracles,
            &self.member_changes,
            said,
            replicas,
        )
        .or_else(|| self.consumer_lag())
        .or_else(|| self.pending_rejoin())
        .or_else(|| self.pending_repair())
        .or_else(|| self.pending_purge())
        .or_else(|| self.pending_deletion())
        .or_else(|| self.pending_archive())
        .or_else(|| self.pending_answer())
        .or_else(|| self.pending_near_leader())
    }

    fn pending_answer(&self) -> Option<String> {
        let mut members = (0..self.hosts.len()).filter(|node| self.takes_part(*node));
        members.find_map(|node| {
            let request = self.hosts[node].process.requests.open()?;
            Some(format!("node {} does not answer {request:?}", node + 1))
        })
    }

    fn pending_near_leader(&self) -> Option<String> {
        let near = self.schedule.settings.near.checked_sub(1)? as usize;
        (!self.is_leader(near)).then(|| "the node nearest the source is not the leader".to_owned())
    }

    /// Whether the run may stop.
    pub fn is_over(progress: Progress) -> bool {
        progress != Progress::Going
    }
}
