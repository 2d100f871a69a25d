//! Models replicas that know only their GTID position, and judges what they are sent.

use kingbus_api::dump::DumpRequest;
use kingbus_api::dump_errors::DumpError;
use kingbus_base::types::{NodeId, ReplicaId};
use kingbus_binlog::event::{Checksum, HEADER_LEN, Header, Rotate, checksum_ok, kind};
use kingbus_node::io::{Input, ReplicaEffect, ReplicaInput};

use super::machine::Machine;
use super::server::{Transaction, position};
use super::{NODES, WITNESS, World};
use crate::runner::run::FailureKind;

#[derive(Default)]
pub(super) struct Replica {
    pub(super) history: Vec<Transaction>,
    /// The binlog file that it reads.
    pub(super) file: String,
    connection: Option<(NodeId, ReplicaId)>,
    unparsed: Vec<u8>,
}

impl Replica {
    pub(super) fn lose_node(&mut self, node: NodeId) {
        self.connection.take_if(|(at, _)| *at == node);
    }

    pub(super) fn disconnect(&mut self, machines: &mut [Machine]) {
        if let Some((node, replica)) = self.connection.take() {
            machines[node.0 as usize - 1]
                .inputs
                .push(Input::Replica(ReplicaInput::Closed { replica }));
        }
    }

    fn receive(&mut self, bytes: &[u8], written: &[Transaction]) -> Result<(), String> {
        self.unparsed.extend(bytes);
        while let Some(head) =
            Header::parse(&self.unparsed).filter(|head| head.len as usize <= self.unparsed.len())
        {
            let event: Vec<u8> = self.unparsed.drain(..head.len as usize).collect();
            if !checksum_ok(&event) {
                return Err(format!("received a corrupt event: {head:?}"));
            } else if let Ok(rotate) = Rotate::parse(&event, Checksum::Crc32) {
                self.file = rotate.file;
            } else if head.kind == kind::XID {
                let next = written
                    [usize::from_le_bytes(*event[HEADER_LEN..].first_chunk().expect("an XID"))];
                let last = self.history.iter().rfind(|one| one.domain == next.domain);
                if next.parent != last.map(|last| last.id) {
                    return Err(format!("received {next:?} after {last:?}"));
                }
                self.history.push(next);
            }
        }
        Ok(())
    }
}

pub(super) fn includes(history: &[Transaction], part: &[Transaction]) -> bool {
    part.iter().all(|one| history.contains(one))
}

impl World {
    pub(super) fn connect_replicas(&mut self, machines: &mut [Machine]) {
        for (at, replica) in self.replicas.iter_mut().enumerate() {
            let machine = &mut machines[self.rng.below(NODES) as usize];
            if replica.connection.is_none() && machine.is_serving {
                let id = ReplicaId(self.now_ms + at as u64);
                let request = DumpRequest {
                    executed: position(&replica.history),
                    place: None,
                    non_block: false,
                    over_holes: false,
                    heartbeat_ms: 500,
                    ..DumpRequest::from_file("replica", "")
                };
                (replica.connection, replica.unparsed) = (Some((machine.id, id)), Vec::new());
                machine.inputs.push(Input::Replica(ReplicaInput::Dump {
                    replica: id,
                    request,
                }));
            }
        }
    }

    pub(super) fn replica_effect(&mut self, machine: &mut Machine, effect: ReplicaEffect) {
        let (ReplicaEffect::Send { replica, .. }
        | ReplicaEffect::Refuse { replica, .. }
        | ReplicaEffect::Eof { replica }
        | ReplicaEffect::Close { replica }) = effect;
        let Some(at) = self
            .replicas
            .iter()
            .position(|one| one.connection == Some((machine.id, replica)))
        else {
            return;
        };
        let verdict = match effect {
            ReplicaEffect::Send { head, body, .. } => {
                let body = body.map(|slice| {
                    machine
                        .disk
                        .segments
                        .bytes(slice.span)
                        .slice(slice.from as usize..slice.to as usize)
                });
                let bytes = [head, body.unwrap_or_default()].concat();
                machine.inputs.push(Input::Replica(ReplicaInput::Drained {
                    replica,
                    bytes: bytes.len() as u64,
                }));
                self.replicas[at].receive(&bytes, &self.written)
            }
            ReplicaEffect::Refuse { reason, text, .. } => self.refuse(at, reason, &text),
            ReplicaEffect::Eof { .. } | ReplicaEffect::Close { .. } => {
                return self.replicas[at].lose_node(machine.id);
            }
        };
        if let Err(text) = verdict {
            self.outcome.fail(
                FailureKind::Correctness,
                format!("replica {at} at node {} {text}", machine.id),
            );
        }
    }

    /// Checks that a refusal has a cause, and rebuilds the replica.
    fn refuse(&mut self, at: usize, reason: DumpError, text: &str) -> Result<(), String> {
        let (history, stored) = (&self.replicas[at].history, &self.replicas[WITNESS].history);
        let is_errant = !includes(stored, history)
            && self
                .old_sources
                .iter()
                .any(|old| !includes(&self.source.history, old));
        let fault = match reason {
            DumpError::Purged if !includes(history, &stored[..self.purgeable]) => "purged position",
            DumpError::ErrantGtids if is_errant => "diverged replica",
            _ => return Err(format!("was refused at {}: {text}", position(history))),
        };
        self.replicas[at] = Replica {
            history: stored.clone(),
            ..Replica::default()
        };
        self.record_fault(fault);
        Ok(())
    }
}
