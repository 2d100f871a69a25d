//! Carries what a node sends to a replica, and checks it.

use bytes::Bytes;
use kingbus_api::dump_errors::DumpError;
use kingbus_base::types::{Index, ReplicaId};
use kingbus_binlog::gtid::GtidSet;
use kingbus_node::config::REPLICA_CREDIT_BYTES;
use kingbus_node::io::{Input, ReplicaEffect, ReplicaInput};

use super::dump_modes::check_no_skip_passed;
use super::{END_OF_FILE, Replicas, to_replica};
use crate::engine::shell::corruption::read_slice;
use crate::engine::trace::Note;
use crate::engine::{Channel, Env};
use crate::models::bugs::ModelBug;
use crate::models::replica::Conn;
use crate::oracles::{Verdict, Violation, check_cause_of_refusal, credit_is_kept};
use crate::workloads::repair::Repair;

impl Replicas {
    pub(super) fn serve(
        &mut self,
        env: &mut Env<'_>,
        node: usize,

        effect: ReplicaEffect,
    ) -> Verdict {
        match effect {
            ReplicaEffect::Send {
                replica,
                head,
                body,
                ..
            } => match read_slice(env, node, body) {
                Some(body) => self.send_to_replica(env, node, replica, head, body),
                None => self.end_replica(env, node, replica, "unreadable"),
            },
            ReplicaEffect::Refuse {
                replica,
                reason,
                code,
                state,
                text,
            } => {
                self.send_error(env, node, replica, (code, state, text.clone()));
                self.refuse_replica(env, node, replica, reason, &text)
            }
            ReplicaEffect::Eof { replica } => self.end_replica(env, node, replica, END_OF_FILE),
            ReplicaEffect::Close { replica } => {
                env.probes.hit("replica_sent_away");
                let purged = env.nodes[node].process.serves;
                env.probes.hit_if(purged, "replica_sent_away_by_a_purge");
                self.end_replica(env, node, replica, "disconnected by the node")
            }
        }
    }

    /// Returns the replica's side of one of a node's connections.
    fn conn_of(&mut self, node: usize, id: ReplicaId) -> Option<(usize, &mut Conn)> {
        let replica = *self.accepted[node].get(&id)?;
        let conn = self.replicas[replica]
            .conn
            .as_mut()
            .filter(|conn| conn.id == id)?;
        Some((replica, conn))
    }

    fn send_to_replica(
        &mut self,
        env: &mut Env<'_>,
        node: usize,
        id: ReplicaId,
        head: Bytes,
        body: Bytes,
    ) -> Verdict {
        let now_us = env.now_us;
        let bytes = if head.is_empty() {
            body
        } else {
            [head, body].concat().into()
        };
        let Some((replica, _)) = self.conn_of(node, id) else {
            return Ok(());
        };
        let skip = env.plant == Some(ModelBug::SkippedTransaction)
            && self.replicas[replica].rng.chance(20_000);
        let us = self.replicas[replica].latency_us(env.settings);
        let conn = self.replicas[replica].conn.as_mut().expect("it was there");
        let len = bytes.len() as u64;
        conn.outstanding += len;
        conn.arrives_us = conn.arrives_us.max(now_us + us);
        let at = conn.arrives_us;
        let outstanding = conn.outstanding;
        credit_is_kept(node, outstanding)?;
        let used = outstanding >= REPLICA_CREDIT_BYTES;
        env.probes.hit_if(used, "replica_credit_used_up");
        let crc = crate::engine::trace::mark(&bytes);
        // A socket accepts bytes before they arrive, and they may never arrive.
        let (bytes, leaves_us) = match &mut conn.client {
            Some(client) => (client.frame(&bytes).into(), now_us),
            None if skip => (Bytes::new(), at),
            None => (bytes, at),
        };
        env.note(Note::ReplicaSent {
            replica: replica as u64 + 1,
            len,
            crc,
        });
        to_replica(env, conn, at, move |this, env| {
            this.receive(env, replica, bytes)
        });
        // Bytes drain into the socket as the replica reads.

        let drain_us = self.replicas[replica].drain_us(env.settings);
        let us = leaves_us + drain_us - now_us;
        env.deliver(
            env.process(node),
            Channel::FromReader,
            us,
            move |this: &mut Self, env| this.drained(env, node, id, len),
        );
        Ok(())
    }

    /// Sends an error after the bytes already in flight.
    fn send_error(
        &mut self,
        env: &mut Env<'_>,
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
            to_replica(env, conn, conn.arrives_us, move |this, env| {
                this.receive(env, replica, bytes)
            });
        }
    }

    fn drained(&mut self, env: &mut Env<'_>, node: usize, id: ReplicaId, bytes: u64) -> Verdict {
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
            env.tell(node, Input::Replica(acknowledged));
        }
        env.tell(
            node,
            Input::Replica(ReplicaInput::Drained { replica: id, bytes }),
        );
        Ok(())
    }

    fn receive(&mut self, env: &mut Env<'_>, replica: usize, bytes: Bytes) -> Verdict {
        let now_us = env.now_us;
        let model = &mut self.replicas[replica];
        let is_semi_sync = model.is_semi_sync();
        let conn = model.conn.as_mut().expect("it is connected");
        conn.heard_us = now_us;
        let read = conn.read(&bytes, &env.oracles.history, &mut model.have, is_semi_sync);
        let got = read.map_err(|Violation { oracle, text }| Violation {
            oracle,
            text: format!("replica {} at node {}: {text}", replica + 1, conn.node + 1),
        })?;
        env.probes
            .hit_if(conn.stream.was_rotated_back, "replica_rotated_back");
        let inside = conn.stream.inside();
        let node = conn.node;
        if let Some(last) = got.last() {
            check_no_skip_passed(conn, &model.have.executed, *last, &env.oracles.history)?;
        }
        for transaction in got {
            env.oracles
                .steady
                .served(env.now_us, node, transaction as u64);
            env.oracles.replica_got(replica, transaction)?;
            let replica = replica as u64 + 1;
            let transaction = transaction as u64;
            env.note(Note::ReplicaGot {
                replica,
                transaction,
            });
        }
        if inside && self.armed_cuts.remove(&replica) {
            self.disconnect(env, replica, "disconnected inside a transaction")?;
        }
        Ok(())
    }

    /// Checks a node's refusal of a replica, then reprovisions the replica from the source.
    fn refuse_replica(
        &mut self,
        env: &mut Env<'_>,
        node: usize,
        id: ReplicaId,
        reason: DumpError,
        text: &str,
    ) -> Verdict {
        if reason == DumpError::DataLost {
            check_cause_of_refusal(
                node,
                reason,
                env.workload::<Repair>()
                    .is_some_and(|repair| repair.was_corrupt(node)),
            )?;
            env.probes.hit("replica_told_of_a_loss");
            return self.end_replica(env, node, id, "lost");
        }
        if reason == DumpError::Superseded {
            check_cause_of_refusal(node, reason, self.conn_of(node, id).is_none())?;
            env.probes.hit("replica_came_again");
            return self.end_replica(env, node, id, "reconnected");
        }
        let Some((replica, _)) = self.conn_of(node, id) else {
            return Ok(());
        };
        if matches!(reason, DumpError::NoSuchFile | DumpError::InvalidPosition) {
            self.check_refused_position(env, replica, reason, text)?;
            return self.end_replica(env, node, id, "refused");
        }
        let executed = &self.replicas[replica].have.executed;
        if reason == DumpError::ErrantGtids {
            if env.sources.primary().is_mariadb() {
                self.check_refused_gtid(env, replica, text)?;
            } else {
                check_cause_of_refusal(node, reason, env.sources.lost().intersects(executed))?;
                env.oracles.refuses_errant_gtids(node, executed, text)?;
            }
            env.probes
                .hit("replica_refused_for_more_than_the_source_has");
            // Rebuild the replica, but not from a backup with transactions that the source has lost.
            let model = &mut self.replicas[replica];
            model.forget(env.settings, env.sources.history(0));
            if env.sources.primary().is_mariadb()
                && env.sources.lost().intersects(&model.have.executed)
            {
                model.restore(GtidSet::new());
            }
            return self.end_replica(env, node, id, "refused");
        }
        let purged = env.oracles.refuses(node, executed, text)?;
        let by_a_purge = env.oracles.purges.first(node) > Index(1);
        env.probes.hit("replica_refused");
        env.probes.hit_if(by_a_purge, "replica_refused_by_a_purge");
        self.replicas[replica].set_up(env.sources.primary(), &purged);
        self.end_replica(env, node, id, "refused")
    }

    /// Closes a connection from the node's side, after the bytes already sent.
    fn end_replica(
        &mut self,
        env: &mut Env<'_>,
        node: usize,
        id: ReplicaId,
        why: &'static str,
    ) -> Verdict {
        if let Some((replica, conn)) = self.conn_of(node, id) {
            to_replica(env, conn, conn.arrives_us + 1, move |this, env| {
                this.disconnect(env, replica, why)
            });
        }
        self.accepted[node].remove(&id);
        Ok(())
    }
}
