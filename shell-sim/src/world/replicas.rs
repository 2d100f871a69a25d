//! Simulates the connections between nodes and replicas.

use bytes::Bytes;
use kingbus_api::dump_errors::DumpError;
use kingbus_api::status::Status;
use kingbus_base::types::{Index, ReplicaId};
use kingbus_node::config::REPLICA_CREDIT_BYTES;
use kingbus_node::io::{Input, ReplicaInput};

use super::{Event, World};
use crate::engine::trace::Note;
use crate::models::bugs::ModelBug;
use crate::models::replica::Conn;
use crate::oracles::{
    ReplicaStream, Violation, acknowledgements_are_reported, check_cause_of_refusal,
    clients_are_understood, credit_is_kept, missing_gtids_are_reported,
};

/// The time a node takes to notice a connection that was lost silently.
const FORGOTTEN_US: u64 = 8_000_000;

/// The pause before a replica reconnects.
const RETRY_US: u64 = 60_000;

/// Why a connection ends if its dump has reached the end of the binlog.
pub(super) const END_OF_FILE: &str = "end of file";

impl World {
    pub(super) fn replica_connect(&mut self, replica: usize) -> Result<(), Violation> {
        let machine = self.replicas[replica].next_node % self.schedule.nodes as usize;
        let node = self.runs_as(machine);
        let model = &mut self.replicas[replica];
        if model.conn.is_some() {
            return Ok(());
        }
        let host = &mut self.hosts[node];
        if host.node.is_none() || !host.serves || host.paused > 0 {
            let alive = host.node.is_some() && host.paused == 0;
            self.probes.hit_if(alive, "replica_finds_no_service");
            model.next_node = machine + 1;
            self.after(RETRY_US, Event::ReplicaConnect { replica });
            return Ok(());
        }
        host.last_replica += 1;
        let id = ReplicaId(host.last_replica);
        host.replicas.insert(id, replica);
        model.conns += 1;
        let conn = model.conns;
        model.conn = Some(Conn {
            number: conn,
            node,
            life: host.life,
            id,
            stream: ReplicaStream::new(model.checksum()),
            requested_us: None,
            requested_tick: 0,
            by_position: None,
            ends_at: None,
            heard_us: self.now_us,
            arrives_us: self.now_us,
            outstanding: 0,
            has: None,
            told: None,
            client: (self.schedule.settings.wire > 0)
                .then(|| Box::new(host.accept(model.rng.fork()))),
            is_unasked: false,
        });
        let us = 3 * model.latency_us(&self.schedule.settings);
        self.after(us, Event::ReplicaDump { replica, conn });
        Ok(())
    }

    fn conn(&mut self, replica: usize, number: u64) -> Option<&mut Conn> {
        let conn = self.replicas[replica].conn.as_mut();
        conn.filter(|conn| conn.number == number)
    }

    pub(super) fn replica_dump(&mut self, replica: usize, conn: u64) -> Result<(), Violation> {
        if self.conn(replica, conn).is_none() {
            return Ok(());
        }
        let (request, semi_sync) = (
            self.dump_request(replica),
            self.replicas[replica].is_semi_sync(),
        );
        let conn = self.conn(replica, conn).expect("it was there");
        conn.ask(&request, semi_sync)
            .map_err(clients_are_understood)?;
        let (node, life, id) = (conn.node, conn.life, conn.id);
        let (number, at) = (self.replicas[replica].number, node as u64 + 1);
        let model = &self.replicas[replica];
        self.probes.hit_if(model.conns > 1, "replica_resumed");
        let own = model.have.executed.contains(&model.own());
        self.probes
            .hit_if(own, "replica_with_transactions_of_its_own");
        let learns = self.oracles.members.is_learner(node);
        self.probes.hit_if(learns, "learner_serves");
        self.note(Note::ReplicaDump {
            replica: number,
            node: at,
        });
        self.input(
            node,
            life,
            Input::Replica(ReplicaInput::Dump {
                replica: id,
                request,
            }),
        )
    }

    /// Returns the replica's side of one of a node's connections.
    fn conn_of(&mut self, node: usize, id: ReplicaId) -> Option<(usize, &mut Conn)> {
        let replica = *self.hosts[node].replicas.get(&id)?;
        let life = self.hosts[node].life;
        let conn = self.replicas[replica].conn.as_mut();
        let conn = conn.filter(|conn| conn.node == node && conn.id == id && conn.life == life)?;
        Some((replica, conn))
    }

    pub(super) fn send_to_replica(
        &mut self,
        node: usize,
        id: ReplicaId,
        head: Bytes,
        body: Bytes,
    ) -> Result<(), Violation> {
        let now_us = self.now_us;
        let bytes = if head.is_empty() {
            body
        } else {
            [head, body].concat().into()
        };
        let Some((replica, _)) = self.conn_of(node, id) else {
            return Ok(());
        };
        let skip = self.plant == Some(ModelBug::SkippedTransaction)
            && self.replicas[replica].rng.chance(20_000);
        let us = self.replicas[replica].latency_us(&self.schedule.settings);
        let conn = self.replicas[replica].conn.as_mut().expect("it was there");
        let len = bytes.len() as u64;
        conn.outstanding += len;
        conn.arrives_us = conn.arrives_us.max(now_us + us);
        let (at, conn_number, outstanding) = (conn.arrives_us, conn.number, conn.outstanding);
        credit_is_kept(node, outstanding)?;
        let used = outstanding >= REPLICA_CREDIT_BYTES;
        self.probes.hit_if(used, "replica_credit_used_up");
        let crc = crate::engine::trace::mark(&bytes);
        // A socket accepts bytes before they arrive, and they may never arrive.
        let (bytes, leaves_us) = match &mut conn.client {
            Some(client) => (client.frame(&bytes).into(), now_us),
            None if skip => (Bytes::new(), at),
            None => (bytes, at),
        };
        self.note(Note::ReplicaSent {
            replica: replica as u64 + 1,
            len,
            crc,
        });
        self.at(
            at,
            Event::ReplicaBytes {
                replica,
                conn: conn_number,
                bytes,
            },
        );
        // Bytes drain into the socket as the replica reads.
        let life = self.hosts[node].life;
        let drain_us = self.replicas[replica].drain_us(&self.schedule.settings);
        self.at(
            leaves_us + drain_us,
            Event::Drained {
                node,
                life,
                id,
                bytes: len,
            },
        );
        Ok(())
    }

    /// Sends an error after the bytes already in flight.
    pub(super) fn send_error(
        &mut self,
        node: usize,
        id: ReplicaId,
        (code, state, text): (u16, &'static str, String),
    ) {
        if let Some((replica, conn)) = self.conn_of(node, id)
            && let Some(client) = &mut conn.client
        {
            let bytes = client
                .tell(kingbus_server::Input::Refuse { code, state, text })
                .into();
            let (at, conn) = (conn.arrives_us, conn.number);
            self.at(
                at.max(self.now_us),
                Event::ReplicaBytes {
                    replica,
                    conn,
                    bytes,
                },
            );
        }
    }

    pub(super) fn drained(
        &mut self,
        node: usize,
        life: u64,
        id: ReplicaId,
        bytes: u64,
    ) -> Result<(), Violation> {
        let mut news = None;
        if let Some((_, conn)) = self.conn_of(node, id) {
            conn.outstanding = conn.outstanding.saturating_sub(bytes);
            if conn.has != conn.told {
                conn.told = conn.has.clone();
                news = conn.has.clone();
            }
        }
        if let Some(at) = news {
            let acknowledged = ReplicaInput::Acknowledged { replica: id, at };
            self.input(node, life, Input::Replica(acknowledged))?;
        }
        self.input(
            node,
            life,
            Input::Replica(ReplicaInput::Drained { replica: id, bytes }),
        )
    }

    /// Checks what a node's status reports about semi-sync replicas.
    pub(super) fn check_semi_sync_status(
        &self,
        node: usize,
        life: u64,
        status: &Status,
    ) -> Result<(), Violation> {
        for replica in &self.replicas {
            let conn = replica.conn.as_ref();
            let conn = conn.filter(|conn| conn.node == node && conn.life == life);
            if let Some(told) = conn.and_then(|conn| conn.told.as_ref()) {
                acknowledgements_are_reported(status, &replica.client(), told)?;
            }
            if let Some(conn) = conn.filter(|conn| conn.has.is_some()) {
                let (has, arrived) = (&replica.have.executed, conn.arrives_us < self.now_us);
                let all = arrived && conn.outstanding == 0;
                missing_gtids_are_reported(status, &replica.client(), has, all)?;
            }
        }
        Ok(())
    }

    pub(super) fn replica_bytes(
        &mut self,
        replica: usize,
        conn: u64,
        bytes: Bytes,
    ) -> Result<(), Violation> {
        let now_us = self.now_us;
        let model = &mut self.replicas[replica];
        let is_semi_sync = model.is_semi_sync();
        let Some(conn) = model.conn.as_mut().filter(|c| c.number == conn) else {
            return Ok(());
        };
        conn.heard_us = now_us;
        let read = conn.read(&bytes, &self.oracles.history, &mut model.have, is_semi_sync);
        let got = read.map_err(|Violation { oracle, text }| Violation {
            oracle,
            text: format!("replica {} at node {}: {text}", replica + 1, conn.node + 1),
        })?;
        let (inside, node) = (conn.stream.inside(), conn.node);
        for transaction in got {
            self.steady.served(self.now_us, node, transaction as u64);
            self.oracles.replica_got(replica, transaction)?;
            let (replica, transaction) = (replica as u64 + 1, transaction as u64);
            self.note(Note::ReplicaGot {
                replica,
                transaction,
            });
        }
        if inside {
            self.trigger_replica_cut(replica)?;
        }
        Ok(())
    }

    /// Checks a node's refusal of a replica, then reprovisions the replica from the source.
    pub(super) fn refuse_replica(
        &mut self,
        node: usize,
        id: ReplicaId,
        reason: DumpError,
        text: &str,
    ) -> Result<(), Violation> {
        if reason == DumpError::DataLost {
            check_cause_of_refusal(node, reason, self.hosts[node].maintenance.was_corrupt)?;
            self.probes.hit("replica_told_of_a_loss");
            return self.end_replica(node, id, "lost");
        }
        if reason == DumpError::Superseded {
            check_cause_of_refusal(node, reason, self.conn_of(node, id).is_none())?;
            self.probes.hit("replica_came_again");
            return self.end_replica(node, id, "reconnected");
        }
        let Some((replica, _)) = self.conn_of(node, id) else {
            return Ok(());
        };
        if matches!(reason, DumpError::NoSuchFile | DumpError::InvalidPosition) {
            self.check_refused_position(replica, reason, text)?;
            return self.end_replica(node, id, "refused");
        }
        let executed = &self.replicas[replica].have.executed;
        if reason == DumpError::ErrantGtids {
            check_cause_of_refusal(node, reason, self.sources.has_lost_any(executed))?;
            self.oracles.refuses_errant_gtids(node, executed, text)?;
            self.probes
                .hit("replica_refused_for_more_than_the_source_has");
            // Rebuild the replica.
            self.replicas[replica].forget(&self.schedule.settings, self.sources.history(0));
            return self.end_replica(node, id, "refused");
        }
        let purged = self.oracles.refuses(node, executed, text)?;
        let by_a_purge = self.oracles.purges.first(node) > Index(1);
        self.probes.hit("replica_refused");
        self.probes.hit_if(by_a_purge, "replica_refused_by_a_purge");
        self.replicas[replica].set_up(self.sources.primary(), &purged);
        self.end_replica(node, id, "refused")
    }

    /// Closes a connection from the node's side, after the bytes already sent.
    pub(super) fn end_replica(
        &mut self,
        node: usize,
        id: ReplicaId,
        why: &'static str,
    ) -> Result<(), Violation> {
        if let Some((replica, conn)) = self.conn_of(node, id) {
            let (at, conn) = (conn.arrives_us + 1, conn.number);
            self.at(
                at.max(self.now_us + 1),
                Event::ReplicaEnd { replica, conn, why },
            );
        }
        self.hosts[node].replicas.remove(&id);
        Ok(())
    }

    /// Closes all replica connections of a node that crashed.
    pub(super) fn end_replicas_of(&mut self, node: usize) {
        let replicas: Vec<usize> = std::mem::take(&mut self.hosts[node].replicas)
            .into_values()
            .collect();
        for replica in replicas {
            let latency_us = self.replicas[replica].latency_us(&self.schedule.settings);
            let conn = self.replicas[replica]
                .conn
                .as_ref()
                .filter(|conn| conn.node == node);
            if let Some(conn) = conn.map(|conn| conn.number) {
                self.after(
                    latency_us,
                    Event::ReplicaEnd {
                        replica,
                        conn,
                        why: "the node is gone",
                    },
                );
            }
        }
    }

    /// Closes a connection on the replica's side.
    pub(super) fn replica_end(
        &mut self,
        replica: usize,
        conn: u64,
        why: &'static str,
    ) -> Result<(), Violation> {
        let Some(found) = self.conn(replica, conn) else {
            return Ok(());
        };
        let (node, life, id) = (found.node, found.life, found.id);
        let inside = found.stream.inside();
        let (is_drained, arrives_us) = (found.outstanding == 0, found.arrives_us);
        self.probes.hit_if(
            is_drained && arrives_us > self.now_us,
            "drained_bytes_never_arrived",
        );
        self.probes
            .hit_if(inside, "replica_left_inside_a_transaction");
        if why == END_OF_FILE {
            self.check_end_of_dump(replica)?;
        }
        let next_node = self.machine_of(node) + 1;
        let model = &mut self.replicas[replica];
        let place = model.conn.take().map(|conn| conn.stream.place());
        if let Some(place) = place.filter(|place| !place.file.is_empty()) {
            model.position = Some(place);
            model.position_entry = self.oracles.state.last().unwrap_or_default().0;
        }
        model.next_node = next_node;
        self.note(Note::ReplicaLost {
            replica: replica as u64 + 1,
            node: node as u64 + 1,
            why,
        });
        let us = self.replicas[replica].latency_us(&self.schedule.settings);
        self.after(us, Event::ReplicaGone { node, life, id });
        self.after(RETRY_US, Event::ReplicaConnect { replica });
        Ok(())
    }

    /// Drops a replica's connection so that the node notices only much later. The replica
    /// reconnects to the same node.
    pub(super) fn lose_replica(&mut self, number: u64) {
        let Some(replica) = self.replicas.iter().position(|r| r.number == number) else {
            return;
        };
        let Some(Conn { node, life, id, .. }) = self.replicas[replica].conn.take() else {
            return;
        };
        self.replicas[replica].next_node = self.machine_of(node);
        self.note(Note::ReplicaLost {
            replica: number,
            node: node as u64 + 1,
            why: "without notifying the node",
        });
        self.after(FORGOTTEN_US, Event::ReplicaGone { node, life, id });
        self.after(RETRY_US, Event::ReplicaConnect { replica });
    }

    pub(super) fn replica_gone(
        &mut self,
        node: usize,
        life: u64,
        id: ReplicaId,
    ) -> Result<(), Violation> {
        if self.hosts[node].life == life {
            self.hosts[node].replicas.remove(&id);
        }
        self.input(
            node,
            life,
            Input::Replica(ReplicaInput::Closed { replica: id }),
        )
    }

    /// Triggers a cut that is armed for the middle of a transaction.
    fn trigger_replica_cut(&mut self, replica: usize) -> Result<(), Violation> {
        if self.cuts.take_replica(replica) {
            let conn = self.replicas[replica]
                .conn
                .as_ref()
                .map_or(0, |conn| conn.number);
            return self.replica_end(replica, conn, "disconnected inside a transaction");
        }
        Ok(())
    }

    /// Closes connections that have been idle for too long.
    pub(super) fn end_silent_replicas(&mut self) -> Result<(), Violation> {
        let longest_us = self.schedule.settings.silence_ms_max * 1_000;
        let heartbeats = self.schedule.settings.heartbeat_ms > 0;
        for replica in 0..self.replicas.len() {
            let Some(conn) = &self.replicas[replica].conn else {
                continue;
            };
            let silent = conn.heard_us + longest_us < self.now_us;
            let dead = !self.hosts[conn.node].is(conn.life);
            let number = conn.number;
            if silent && (heartbeats || dead || !self.timeline.is_healed()) {
                self.probes.hit("replica_heard_nothing");
                self.replica_end(replica, number, "read timeout")?;
            }
        }
        Ok(())
    }
}
