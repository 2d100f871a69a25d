//! Connects the model replicas to one node after another, and injects their faults.

mod dump_modes;
mod mariadb;
mod serving;

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::status::Status;
use kingbus_base::types::ReplicaId;
use kingbus_node::io::{Effect, Input, ReplicaInput};

use super::Registration;
use crate::engine::shell::dump_of;
use crate::engine::trace::Note;
use crate::engine::{AppliedEntry, Callback, Channel, Env, PerNode, ProcessId, Workload};
use crate::models::replica::{Conn, Replica};
use crate::oracles::{
    Pin, ReplicaStream, Verdict, acknowledgements_are_reported, clients_are_understood,
    missing_gtids_are_reported, replica_lag,
};
use crate::schedule::{Fault, Moment, What};

pub(crate) const WORKLOAD: Registration = Registration::new(|env| {
    let models = (1..=env.settings.replicas)
        .map(|number| Replica::new(env.seed, number, env.settings, env.sources.primary()));
    env.add_workload(Replicas {
        replicas: models.collect(),
        ..Replicas::default()
    });
    for replica in 0..env.settings.replicas as usize {
        connect_after(env, replica, FIRST_CONNECTION_US);
    }
});

const FIRST_CONNECTION_US: u64 = 100_000;
/// The time a node takes to notice a connection that was lost silently.
const FORGOTTEN_US: u64 = 8_000_000;
/// The pause before a replica reconnects.
const RETRY_US: u64 = 60_000;
/// Why a connection ends if its dump has reached the end of the binlog.
const END_OF_FILE: &str = "end of file";

#[derive(Default)]
pub(crate) struct Replicas {
    replicas: Vec<Replica>,
    /// The connections that are open on each node's side, with their replicas.
    accepted: PerNode<BTreeMap<ReplicaId, usize>>,
    /// The replicas to cut off as soon as they are inside a transaction.
    armed_cuts: BTreeSet<usize>,
}

impl Workload for Replicas {
    fn strike(&mut self, env: &mut Env<'_>, fault: &Fault) -> Verdict {
        let (What::ReplicaCut { replica, .. }
        | What::ReplicaLost { replica }
        | What::ReplicaFresh { replica }
        | What::ReplicaHole { replica }
        | What::ReplicaSlow { replica, .. }) = fault.what
        else {
            return Ok(());
        };
        let Some(replica) = self
            .replicas
            .iter()
            .position(|model| model.number == replica)
        else {
            return Ok(());
        };
        match fault.what {
            What::ReplicaCut {
                moment: Moment::Inside,
                ..
            } => {
                self.armed_cuts.insert(replica);
            }
            What::ReplicaLost { .. } => self.lose(env, replica),
            What::ReplicaFresh { .. } => {
                self.disconnect(env, replica, "cut")?;
                self.replicas[replica].forget(env.settings, env.sources.history(0));
            }
            What::ReplicaHole { .. } if env.sources.primary().is_mariadb() => {
                self.restore_backup(env, replica)?
            }
            What::ReplicaHole { .. } => {
                self.disconnect(env, replica, "cut")?;
                self.replicas[replica].lose(env.sources.history(0));
            }
            What::ReplicaSlow { by_ms, .. } => {
                self.replicas[replica].slow_us = by_ms * 1_000;
                env.when_over(fault, move |this: &mut Self, _| {
                    this.replicas[replica].slow_us = 0;
                    Ok(())
                });
            }
            _ => self.disconnect(env, replica, "cut")?,
        }
        Ok(())
    }

    fn heal(&mut self, _: &mut Env<'_>) -> Verdict {
        self.armed_cuts.clear();
        Ok(())
    }

    fn pending(&mut self, env: &mut Env<'_>) -> Option<String> {
        replica_lag(&env.oracles.history, self.replicas.iter_mut())
    }

    fn on_effect(&mut self, env: &mut Env<'_>, node: usize, effect: &Effect) -> Verdict {
        match effect {
            Effect::Replica(effect) if self.accepted[node].contains_key(&dump_of(effect)) => {
                self.serve(env, node, effect.clone())
            }
            _ => Ok(()),
        }
    }

    fn on_applied(&mut self, env: &mut Env<'_>, entry: &AppliedEntry<'_>) -> Verdict {
        if entry.is_first {
            self.excuse_forks(env);
        }
        Ok(())
    }

    fn on_stop(&mut self, env: &mut Env<'_>, node: usize) {
        for replica in std::mem::take(&mut self.accepted[node]).into_values() {
            let model = &mut self.replicas[replica];
            let at_us = env.now_us + model.latency_us(env.settings);
            if let Some(conn) = model.conn.as_ref().filter(|conn| conn.node == node) {
                to_replica(env, conn, at_us, move |this, env| {
                    this.disconnect(env, replica, "the node is gone")
                });
            }
        }
    }

    /// Closes connections that have been idle for too long.
    fn before_poll(&mut self, env: &mut Env<'_>) -> Verdict {
        let longest_us = env.settings.silence_ms_max * 1_000;
        let heartbeats = env.settings.heartbeat_ms > 0;
        for replica in 0..self.replicas.len() {
            let Some(conn) = &self.replicas[replica].conn else {
                continue;
            };
            let silent = conn.heard_us + longest_us < env.now_us;
            let dead = !env.runs(process_of(conn));

            if silent && (heartbeats || dead || !env.timeline.is_healed()) {
                env.probes.hit("replica_heard_nothing");
                self.disconnect(env, replica, "read timeout")?;
            }
        }
        Ok(())
    }

    /// Checks what a node's status reports about semi-sync replicas.
    fn on_status(&mut self, env: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
        for replica in &self.replicas {
            let conn = replica.conn.as_ref();
            let conn = conn.filter(|conn| conn.node == node && conn.life == env.nodes[node].life);
            if let Some(told) = conn.and_then(|conn| conn.told.as_ref()) {
                acknowledgements_are_reported(status, &replica.client(), told)?;
            }
            if let Some(conn) = conn.filter(|conn| conn.has.is_some()) {
                let has = &replica.have.executed;
                let arrived = conn.arrives_us < env.now_us;
                let all = arrived && env.machine(node).held.is_empty() && conn.outstanding == 0;
                missing_gtids_are_reported(status, &replica.client(), has, all)?;
            }
        }
        Ok(())
    }
}

impl Replicas {
    /// Returns what the replicas need that have been connected to a node since `since_us`.
    pub(crate) fn pins(&self, env: &Env<'_>, node: usize, since_us: u64) -> Vec<Pin> {
        let history = &env.oracles.history;
        let pin = |replica: &Replica| {
            let conn = replica.conn.as_ref()?;
            let is_reading = self.accepted[node].contains_key(&conn.id)
                && conn.requested_us.is_some_and(|us| us < since_us);
            let next = history
                .transactions()
                .get(replica.have.clone().next(history))?;
            // Bytes that are in flight need not be retained.
            (is_reading && conn.arrives_us < env.now_us).then(|| Pin {
                holder: replica.client(),
                needs: next.index,
                expires: true,
            })
        };
        self.replicas.iter().filter_map(pin).collect()
    }

    fn connect(&mut self, env: &mut Env<'_>, replica: usize) -> Verdict {
        let machine = self.replicas[replica].next_node % env.schedule.nodes as usize;
        let node = env.node_on(machine);
        let model = &mut self.replicas[replica];
        if model.conn.is_some() {
            return Ok(());
        }
        let alive = env.is_awake(node);
        if !alive || !env.nodes[node].process.serves {
            env.probes.hit_if(alive, "replica_finds_no_service");
            model.next_node = machine + 1;
            connect_after(env, replica, RETRY_US);
            return Ok(());
        }
        let id = env.dump_id::<Self>();
        self.accepted[node].insert(id, replica);
        let member = &env.nodes[node];
        model.conns += 1;

        model.conn = Some(Conn {
            node,
            life: member.life,
            id,
            stream: ReplicaStream::new(model.checksum()),
            requested_us: None,
            requested_tick: 0,
            by_position: None,
            ends_at: None,
            heard_us: env.now_us,
            arrives_us: env.now_us,
            outstanding: 0,
            has: None,
            told: None,
            client: (env.settings.wire > 0).then(|| Box::new(member.accept(model.rng.fork()))),
            is_unasked: false,
        });
        let us = 3 * model.latency_us(env.settings);
        env.deliver(
            env.process(node),
            Channel::FromReader,
            us,
            move |this: &mut Self, env| this.dump(env, replica, id),
        );
        Ok(())
    }

    fn dump(&mut self, env: &mut Env<'_>, replica: usize, id: ReplicaId) -> Verdict {
        if !self.is_connected(id) {
            return Ok(());
        }
        self.excuse_forks(env);
        let request = self.dump_request(env, replica);
        let semi_sync = self.replicas[replica].is_semi_sync();
        let conn = self.replicas[replica].conn.as_mut().expect("it was there");
        conn.ask(&request, semi_sync)
            .map_err(clients_are_understood)?;
        let node = conn.node;
        let number = self.replicas[replica].number;
        let at = node as u64 + 1;
        let model = &self.replicas[replica];
        env.probes.hit_if(model.conns > 1, "replica_resumed");
        let own = model.have.executed.contains(&model.own());
        env.probes
            .hit_if(own, "replica_with_transactions_of_its_own");
        let learns = env.oracles.members.is_learner(node);
        env.probes.hit_if(learns, "learner_serves");
        env.note(Note::ReplicaDump {
            replica: number,
            node: at,
        });
        env.tell(
            node,
            Input::Replica(ReplicaInput::Dump {
                replica: id,
                request,
            }),
        );
        Ok(())
    }

    /// Closes a connection on the replica's side.
    fn disconnect(&mut self, env: &mut Env<'_>, replica: usize, why: &'static str) -> Verdict {
        let Some(found) = self.replicas[replica].conn.as_mut() else {
            return Ok(());
        };
        let node = found.node;
        let life = found.life;
        let id = found.id;
        let inside = found.stream.inside();
        let is_drained = found.outstanding == 0;
        let arrives_us = found.arrives_us;
        env.probes.hit_if(
            is_drained && arrives_us > env.now_us,
            "drained_bytes_never_arrived",
        );
        env.probes
            .hit_if(inside, "replica_left_inside_a_transaction");
        if why == END_OF_FILE {
            self.check_end_of_dump(env, replica)?;
        }
        let next_node = env.machine_of(node) + 1;
        let model = &mut self.replicas[replica];
        let place = model.conn.take().map(|conn| conn.stream.place());
        if let Some(place) = place.filter(|place| !place.file.is_empty()) {
            model.position = Some(place);
            model.position_entry = env.oracles.state.last().unwrap_or_default().0;
        }
        model.next_node = next_node;
        env.note(Note::ReplicaLost {
            replica: replica as u64 + 1,
            node: node as u64 + 1,
            why,
        });
        let us = self.replicas[replica].latency_us(env.settings);
        notify_closed(env, ProcessId { node, life }, id, us);
        connect_after(env, replica, RETRY_US);
        Ok(())
    }

    /// Drops a replica's connection so that the node notices only much later. The replica
    /// reconnects to the same node.
    fn lose(&mut self, env: &mut Env<'_>, replica: usize) {
        let number = self.replicas[replica].number;
        let Some(Conn { node, life, id, .. }) = self.replicas[replica].conn.take() else {
            return;
        };
        self.replicas[replica].next_node = env.machine_of(node);
        env.note(Note::ReplicaLost {
            replica: number,
            node: node as u64 + 1,
            why: "without notifying the node",
        });
        notify_closed(env, ProcessId { node, life }, id, FORGOTTEN_US);
        connect_after(env, replica, RETRY_US);
    }

    /// Whether a connection is still open on the replica's side.
    fn is_connected(&self, id: ReplicaId) -> bool {
        self.replicas
            .iter()
            .flat_map(|model| &model.conn)
            .any(|conn| conn.id == id)
    }
}

fn connect_after(env: &mut Env<'_>, replica: usize, us: u64) {
    env.after(us, move |replicas: &mut Replicas, env| {
        replicas.connect(env, replica)
    });
}

fn notify_closed(env: &mut Env<'_>, process: ProcessId, replica: ReplicaId, us: u64) {
    env.deliver(
        process,
        Channel::FromReader,
        us,
        move |replicas: &mut Replicas, env| {
            replicas.accepted[process.node].remove(&replica);
            env.tell(
                process.node,
                Input::Replica(ReplicaInput::Closed { replica }),
            );
            Ok(())
        },
    );
}

/// Lets something arrive at a replica, unless it has closed the connection by then.
fn to_replica(env: &mut Env<'_>, conn: &Conn, at_us: u64, act: impl Callback<Replicas>) {
    let id = conn.id;
    let us = at_us.saturating_sub(env.now_us).max(1);
    env.send(
        conn.node,
        Channel::ToReader,
        us,
        move |replicas: &mut Replicas, env| {
            if replicas.is_connected(id) {
                act(replicas, env)
            } else {
                Ok(())
            }
        },
    );
}

fn process_of(conn: &Conn) -> ProcessId {
    ProcessId {
        node: conn.node,
        life: conn.life,
    }
}
