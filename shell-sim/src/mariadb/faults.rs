//! Injects the faults of nodes, sources and replicas.

use kingbus_node::io::{AdminInput, Input};

use super::machine::Machine;
use super::replica::includes;
use super::server::{Server, Transaction};
use super::{NODES, WITNESS, World};

impl World {
    pub(super) fn inject(&mut self, machines: &mut Vec<Machine>) {
        let (node, at) = (
            self.rng.below(NODES) as usize,
            self.rng.below(self.replicas.len() as u64) as usize,
        );
        let lost = *self.rng.pick(&[0, 0, 0, 1, 3]);
        let fault = match self.rng.below(48) {
            0 | 1 => {
                let restarted = machines.remove(node).crash(self);
                machines.insert(node, restarted);
                "node crash"
            }
            2 => {
                machines[node].isolated_until_ms = self.now_ms + self.rng.range(100, 3_000);
                "partition"
            }
            3..=6 => {
                machines[node].lose_source("connection reset".into());
                "source connection"
            }
            7..=11 => return self.source.rotate(),
            12 => return self.source.purge(&self.replicas[WITNESS].history),
            13..=15 => {
                let witness = &self.replicas[WITNESS];
                self.purgeable = witness.history.len();
                return machines[node].inputs.push(Input::Admin(AdminInput::Purge {
                    token: 0,
                    to: witness.file.clone(),
                }));
            }
            16 => {
                let promoted = self.lagging_replica(lost);
                self.stop_source(machines);
                let is_reused = |one: &Transaction| {
                    self.written
                        .iter()
                        .any(|other| other.gtid() == one.gtid() && other != one)
                };
                self.has_promoted_a_fork |= promoted.history.iter().any(is_reused);
                self.source = promoted;
                "failover"
            }
            17 => {
                self.stop_source(machines);
                self.source.crash(if self.reuses_gtids { lost } else { 0 });
                "source crash"
            }
            18..=21 if at != WITNESS => {
                let replica = &mut self.replicas[at];
                replica.disconnect(machines);
                replica
                    .history
                    .truncate(self.rng.range(0, replica.history.len() as u64) as usize);
                "restored replica"
            }
            22..=32
                if at != WITNESS
                    && !self.reuses_gtids
                    && includes(&self.source.history, &self.replicas[at].history) =>
            {
                self.replicas[at].disconnect(machines);
                self.replicas[at].history.clone_from(&self.source.history);
                "replica from the source"
            }
            _ => return self.replicas[at].disconnect(machines),
        };
        self.record_fault(fault);
    }

    fn stop_source(&mut self, machines: &mut [Machine]) {
        self.old_sources.push(self.source.history.clone());
        machines
            .iter_mut()
            .for_each(|machine| machine.lose_source("the source has crashed".into()));
    }

    /// Returns a server that has applied the domains in parallel, and lacks this many transactions.
    fn lagging_replica(&mut self, lag: usize) -> Server {
        let (mut server, mut history) =
            (Server::new(self.source.id + 1), self.source.history.clone());
        for at in 1..history.len() {
            if history[at - 1].domain != history[at].domain && self.rng.chance(500_000) {
                history.swap(at - 1, at);
            }
        }
        for transaction in &history[..history.len().saturating_sub(lag)] {
            server.log(*transaction);
            if self.rng.chance(50_000) {
                server.rotate();
            }
        }
        server
    }

    pub(super) fn record_fault(&mut self, fault: &'static str) {
        self.outcome.faults.insert(fault);
        self.note(format!(
            "!! {fault}; source {} has {}",
            self.source.id,
            self.source.facts().executed
        ));
    }
}
