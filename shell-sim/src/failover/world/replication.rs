//! Plays the receiver threads of the servers, which replicate from a node or from another server.

use kingbus_binlog::gtid::Gtid;

use super::World;
use super::servers::{FOREIGN_CHANNEL, NODE_PORT, ROOT};
use crate::failover::plan::Quirk;
use crate::models::server::{Entry, SessionId};
use crate::schedule::CLUSTER;

/// `replica_net_timeout` and `SOURCE_CONNECT_RETRY`.
const TIMEOUT_MS: u64 = 8_000;
const RETRY_MS: u64 = 1_000;

/// A receiver that is connected.
#[derive(Clone, Copy)]
pub(super) struct Receiver {
    upstream: Upstream,
    /// The next entry of its upstream's binlog.
    next: usize,
    heard_ms: u64,
}

#[derive(Clone, Copy)]
enum Upstream {
    Node(usize),
    Server(usize, SessionId),
}

impl World {
    pub(super) fn run_receivers(&mut self, server: usize) {
        let machine = &mut self.machines[server];
        let channels = &machine.server.channels;
        let is_stale = |name: &String, _: &mut Receiver| {
            !channels
                .iter()
                .any(|one| one.name == *name && one.is_connected)
        };
        for (_, stale) in machine
            .receivers
            .extract_if(.., is_stale)
            .collect::<Vec<_>>()
        {
            if let Upstream::Server(source, session) = stale.upstream {
                self.machines[source].server.disconnect(session);
            }
        }
        for at in 0..self.machines[server].server.channels.len() {
            let channel = &self.machines[server].server.channels[at];
            let is_due = channel.receiver_error.is_none() || self.now_ms.is_multiple_of(RETRY_MS);
            match channel.is_connected {
                _ if channel.name == FOREIGN_CHANNEL => {}
                true => self.receive(server, at),
                false if channel.receiver && is_due => self.connect_receiver(server, at),
                false => {}
            }
        }
    }

    fn connect_receiver(&mut self, server: usize, at: usize) {
        let model = &self.machines[server].server;
        let (channel, own) = (&model.channels[at], model.uuid());
        let connected = if channel.port == NODE_PORT {
            let node = channel.host["node".len()..]
                .parse::<usize>()
                .expect("it names a node")
                - 1;
            let serves = !channel.has_ca
                && self.hosts[node].serves
                && self.hosts[node].is_running()
                && self.is_open(node, server);
            serves.then_some((Upstream::Node(node), CLUSTER))
        } else {
            let source = self.server_at(&channel.host);
            let is_semi_sync =
                self.plan.servers[server].quirk == Quirk::Direct { is_semi_sync: true };
            let is_reached =
                self.is_reached_by_replicas(source) && self.machines[source].server.is_up();
            let model = &mut self.machines[source].server;
            is_reached
                .then(|| model.connect(ROOT, "").ok())
                .flatten()
                .map(|session| {
                    model.begin_dump(session, own, is_semi_sync);
                    (Upstream::Server(source, session), model.uuid())
                })
        };
        let machine = &mut self.machines[server];
        let channel = &mut machine.server.channels[at];
        channel.receiver_error = connected.is_none().then_some(2003);
        if let Some((upstream, uuid)) = connected {
            (channel.is_connected, channel.source_uuid) = (true, Some(uuid));
            machine.receivers.insert(
                channel.name.clone(),
                Receiver {
                    upstream,
                    next: 0,
                    heard_ms: self.now_ms,
                },
            );
        }
    }

    /// A server that is cut off from every node is cut off from the other servers in half of the runs.
    fn is_reached_by_replicas(&self, server: usize) -> bool {
        let machine = &self.machines[server];
        machine.silenced == 0 && (machine.cut.contains(&0) || self.plan.seed % 4 < 2)
    }

    fn receive(&mut self, server: usize, at: usize) {
        let machine = &self.machines[server];
        let mut receiver = machine.receivers[&machine.server.channels[at].name];
        let (is_heard, is_closed) = match receiver.upstream {
            Upstream::Node(node) => (
                self.is_open(node, server) && self.hosts[node].paused == 0,
                !self.hosts[node].serves,
            ),
            Upstream::Server(source, session) => (
                self.is_reached_by_replicas(source),
                !self.machines[source].server.is_connected(session),
            ),
        };
        let mut gtids: Vec<Gtid> = Vec::new();
        match receiver.upstream {
            _ if !is_heard || is_closed => {}
            Upstream::Node(node) => {
                gtids.extend(&self.store[receiver.next..self.hosts[node].applied]);
                (receiver.next, receiver.heard_ms) = (self.hosts[node].applied, self.now_ms);
            }
            Upstream::Server(source, session) => {
                let model = &mut self.machines[source].server;
                gtids.extend(
                    model.binlog()[receiver.next..]
                        .iter()
                        .filter_map(Entry::gtid),
                );
                (receiver.next, receiver.heard_ms) = (model.binlog().len(), self.now_ms);
                model.acknowledge(session, receiver.next);
            }
        }
        let machine = &mut self.machines[server];
        // A receiver discards the events that have its own `server_id`.
        let is_twin = self.plan.servers[server].quirk == Quirk::SameServerId;
        gtids.retain(|gtid| {
            !(machine.server.executed().contains(gtid) || is_twin && gtid.tsid.uuid.0[0] == 1)
        });
        let channel = &mut machine.server.channels[at];
        gtids.retain(|gtid| !channel.retrieved.contains(gtid));
        gtids
            .into_iter()
            .for_each(|gtid| channel.receive(gtid, self.now_ms));
        *machine
            .receivers
            .get_mut(&channel.name)
            .expect("it is connected") = receiver;
        if is_heard && is_closed || self.now_ms - receiver.heard_ms > TIMEOUT_MS {
            (channel.is_connected, channel.receiver_error) = (false, Some(2003));
        }
    }
}
