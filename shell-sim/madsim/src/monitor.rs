//! Runs the operator, who configures the source, and the monitor, which polls every node's status
//! and detects the end of the run.

use std::time::Duration;

use kingbus_api::states::NodeRole;
use kingbus_api::status::Status;
use kingbus_base::types::NodeId;
use kingbus_node::io::{AdminInput, Input};
use kingbus_sim::engine::trace::Note;
use kingbus_sim::models::operator::{RequestKind, STATUS_TOKEN, transfer_leadership};
use kingbus_sim::oracles::convergence::{
    NodeReport, membership_lag, node_lag, replica_lag, source_lag,
};
use kingbus_sim::oracles::{Violation, check_serves_while_fresh};
use madsim::time::sleep;

use crate::host::Host;
use crate::world::{RunEvent, Shared, World, now_us};

/// The operator's retry interval.
const OPERATOR_RETRY: Duration = Duration::from_secs(1);

/// The status polling interval.
const WATCH: Duration = Duration::from_millis(250);

/// Configures the source, retrying until a node confirms it.
pub async fn operate(shared: Shared) {
    sleep(Duration::from_millis(50)).await;
    loop {
        shared.lock().operate();
        sleep(OPERATOR_RETRY).await;
    }
}

/// Monitors the cluster until the run ends.
pub async fn watch(shared: Shared) {
    loop {
        sleep(WATCH).await;
        let mut world = shared.lock();
        world.watch_upstream();
        let current = world.check_all_fresh();
        world.judge(current);
        world.ask_for_status();
        let Some(healed_us) = world.healed_us else {
            continue;
        };
        let late_us = healed_us + world.schedule.settings.heal_ms_max * 1_000;
        match world.lacks() {
            None => {
                world.note(Note::Complete);
                world.tell(RunEvent::Complete);
            }
            Some(lacks) if now_us() > late_us => world.tell(RunEvent::TooLate(lacks)),
            Some(_) => {}
        }
    }
}

impl World {
    fn operate(&mut self) {
        if !self.source_setup.is_done() {
            self.configure_source();
        }
    }

    /// Configures the source now, and retries until that is accepted.
    pub fn reconfigure_source(&mut self) {
        self.source_setup.again();
        self.configure_source();
    }

    fn configure_source(&mut self) {
        let (nodes, settings) = (self.hosts.len(), &self.schedule.settings);
        let history = &mut self.oracles.history;
        let (node, ask) = self
            .source_setup
            .ask(nodes, settings, &self.sources, history);
        if let Some(inbox) = &self.hosts[node].inbox {
            // If the node's queue is full, the request is retried.
            let _ = inbox.try_send(Input::Admin(ask));
        }
    }

    /// Requests a leadership transfer.
    pub fn request_leadership_transfer(&self) {
        let node = self.oracles.elections.leader().unwrap_or(0);
        let host = &self.hosts[node];
        if let Some(inbox) = host.inbox.as_ref().filter(|_| host.paused == 0) {
            // If the node's queue is full, it remains the leader.
            let _ = inbox.try_send(Input::Admin(transfer_leadership()));
        }
    }

    /// Handles the response to an operator's request.
    pub fn operator_answered(&mut self, node: usize, token: u64, done: bool) {
        let node = node as u64 + 1;
        let note = match RequestKind::of(token) {
            RequestKind::Source => {
                self.source_setup.answered(token, done);
                Note::Operator { node, done }
            }
            RequestKind::Members => {
                self.member_changes.answered(token, done);
                Note::Operator { node, done }
            }
            RequestKind::Purge => Note::Purge { node, done },
            RequestKind::TransferLeadership => Note::TransferLeadership { node, done },
        };
        self.note(note);
    }

    fn check_all_fresh(&self) -> Result<(), Violation> {
        let alone = |node: usize| self.oracles.members.is_alone(node);
        let serves =
            |host: &Host| host.inbox.is_some() && host.paused + host.stopped == 0 && host.serves;
        let hosts = self.hosts.iter().enumerate();
        hosts
            .filter(|(node, host)| serves(host) && !alone(*node))
            .try_for_each(|(node, host)| check_serves_while_fresh(node, now_us(), host.heard_us))
    }

    fn ask_for_status(&self) {
        for host in self.hosts.iter().filter(|host| host.paused == 0) {
            if let Some(inbox) = &host.inbox {
                let token = STATUS_TOKEN;
                // If the node's queue is full, the request is retried.
                let _ = inbox.try_send(Input::Admin(AdminInput::Status { token }));
            }
        }
    }

    /// Checks and records a node's status.
    pub fn status(&mut self, node: usize, life: u64, status: &Status) -> Result<(), Violation> {
        self.oracles.status(node, life, status)?;
        self.check_reported_corruption(node, status)?;
        self.source_setup.look(status, &self.sources);
        let host = &mut self.hosts[node];
        host.executed = status.executed.clone();
        host.applied = status.applied;
        host.cluster_version = status.cluster_version;
        self.note(Note::Status {
            node: status.node,
            leader: status.role == NodeRole::Leader,
            term: status.term,
            commit: status.commit,
            applied: status.applied,
        });
        Ok(())
    }

    /// Describes what has not converged yet, if anything.
    fn lacks(&mut self) -> Option<String> {
        let said = (1..).zip(&self.hosts).map(|(id, host)| NodeReport {
            id: NodeId(id),
            executed: &host.executed,
            applied: host.applied,
            greeting: &host.greeting,
            given_up: host.given_up,
            cluster_version: host.cluster_version,
            // Alerts are checked by the core simulation.
            alerts: &[],
        });
        let replicas = self.clients.iter_mut().map(|client| &mut client.model);
        source_lag(&self.sources, &self.oracles)
            .or_else(|| membership_lag(&self.oracles, &self.member_changes))
            .or_else(|| node_lag(&self.sources, &self.oracles, said))
            .or_else(|| replica_lag(&self.oracles.history, replicas))
    }
}
