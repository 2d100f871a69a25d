//! Plays the servers' receiver threads, which dump from a node or from another server.

use std::collections::BTreeMap;

use kingbus_api::dump::DumpRequest;
use kingbus_base::types::ReplicaId;
use kingbus_binlog::gtid::{Gtid, Uuid};
use kingbus_node::io::{Effect, Input, ReplicaEffect, ReplicaInput};

use super::FAILOVER_STREAM;
use super::connections::LATENCY_US;
use super::servers::{NODE_PORT, origin_id};
use crate::engine::shell::corruption::read_slice;
use crate::engine::shell::dump_of;
use crate::engine::trace::Note;
use crate::engine::{Channel, Env, ProcessId, Workload};
use crate::models::fleet::{FOREIGN_CHANNEL, Host, Outage, Quirk, ROOT, ServerId};
use crate::models::server::{Entry, SessionId};
use crate::models::source::mariadb::position;
use crate::oracles::{ReplicaProgress, ReplicaStream, Verdict};
use crate::schedule::{CLUSTER, STORE_SERVER_ID};

/// `replica_net_timeout` and `SOURCE_CONNECT_RETRY`.
const TIMEOUT_US: u64 = 8_000_000;
const RETRY_US: u64 = 1_000_000;

/// A receiver reconnects after the first error, and stops at the second.
const CONNECTION_ERROR: u16 = 2003;
const FATAL_ERROR: u16 = 1236;

#[derive(Default)]
pub(super) struct Receivers {
    /// By server and channel name.
    connected: BTreeMap<(ServerId, String), Receiver>,
}

struct Receiver {
    upstream: Upstream,
    heard_us: u64,
}

enum Upstream {
    Node(Box<Dump>),
    /// With the number of binlog entries that were read.
    Server(ServerId, SessionId, usize),
}

struct Dump {
    process: ProcessId,
    id: ReplicaId,
    stream: ReplicaStream,
    progress: ReplicaProgress,
    /// What the node has sent, and the receiver has not read.
    unread: Batch,
}

#[derive(Default)]
struct Batch {
    gtids: Vec<Gtid>,
    bytes: u64,
    error: Option<u16>,
}

impl Workload for Receivers {
    fn on_effect(&mut self, env: &mut Env<'_>, _: usize, effect: &Effect) -> Verdict {
        let Effect::Replica(effect) = effect else {
            return Ok(());
        };
        for receiver in self.connected.values_mut() {
            if let Upstream::Node(dump) = &mut receiver.upstream
                && dump.id == dump_of(effect)
                && dump.unread.error.is_none()
            {
                dump.sent(env, effect)?;
            }
        }
        Ok(())
    }
}

impl Receivers {
    pub(crate) fn tick(&mut self, env: &mut Env<'_>) -> Verdict {
        self.connected.retain(|(server, name), receiver| {
            let mut channels = env.servers[*server].mysql.channels.iter();
            let at = channels.position(|channel| channel.name == *name && channel.is_connected);
            match at {
                Some(at) if env.servers[*server].is_running() => receiver.receive(env, *server, at),
                Some(_) => {}
                None => receiver.upstream.close(env),
            }
            at.is_some()
        });
        for server in env.servers.ids() {
            for at in 0..env.servers[server].mysql.channels.len() {
                self.connect_if_due(env, server, at);
            }
        }
        Ok(())
    }

    fn connect_if_due(&mut self, env: &mut Env<'_>, server: ServerId, at: usize) {
        let channel = &env.servers[server].mysql.channels[at];
        let is_waiting =
            channel.receiver && !channel.is_connected && channel.name != FOREIGN_CHANNEL;
        let is_due = channel.receiver_error.is_none() || env.now_us.is_multiple_of(RETRY_US);
        if !is_waiting || !is_due || !env.servers[server].is_running() {
            return;
        }
        let store = if env.servers[server].mysql.is_mariadb() {
            Uuid::of_mariadb_server(STORE_SERVER_ID)
        } else {
            CLUSTER
        };
        let (upstream, uuid) = if channel.port != NODE_PORT {
            let source = ServerId::at(&channel.host);
            let uuid = env.servers[source].mysql.uuid();
            (dump_from_server(env, server, source), uuid)
        } else if channel.has_ca {
            (None, store)
        } else {
            let number: usize = channel.host["node".len()..].parse().expect("it is a node");
            let mut node = env.node_on(number - 1);
            // The replicas of a stream that moves list all nodes, as the manual advises.
            if FAILOVER_STREAM.get(env.settings) > 0 && !env.takes_part(node) {
                node = env
                    .nodes
                    .indexes()
                    .find(|other| env.takes_part(*other))
                    .unwrap_or(node);
            }
            (dump_from_node(env, server, at, node), store)
        };
        let channel = &mut env.servers[server].mysql.channels[at];
        channel.receiver_error = upstream.is_none().then_some(CONNECTION_ERROR);
        let Some(upstream) = upstream else { return };
        channel.is_connected = true;
        channel.source_uuid = Some(uuid);
        let heard_us = env.now_us;
        let key = (server, channel.name.clone());
        if let Some(old) = self.connected.insert(key, Receiver { upstream, heard_us }) {
            old.upstream.close(env);
        }
    }
}

impl Receiver {
    fn receive(&mut self, env: &mut Env<'_>, server: ServerId, at: usize) {
        let batch = self.upstream.read(env, server);
        if batch.is_some() {
            self.heard_us = env.now_us;
        }
        let Batch {
            mut gtids, error, ..
        } = batch.unwrap_or_default();
        let mysql = &mut env.servers[server].mysql;
        if mysql.is_mariadb() {
            let fetched = mysql.fetched(&mysql.channels[at]);
            gtids.retain(|gtid| !fetched.contains(gtid));
        } else {
            // A receiver discards the events that have its own `server_id`.
            gtids.retain(|gtid| mysql.variable("server_id").parse() != Ok(origin_id(*gtid)));
            gtids.retain(|gtid| !mysql.executed().contains(gtid));
        }
        let channel = &mut mysql.channels[at];
        gtids.retain(|gtid| !channel.retrieved.contains(gtid));
        for gtid in gtids {
            channel.receive(gtid, env.now_us / 1_000);
        }
        if error.is_some() || env.now_us - self.heard_us > TIMEOUT_US {
            channel.is_connected = false;
            channel.receiver = error != Some(FATAL_ERROR);
            channel.receiver_error = error.or(Some(CONNECTION_ERROR));
        }
    }
}

impl Upstream {
    /// Returns `None` if not even a heartbeat arrives.
    fn read(&mut self, env: &mut Env<'_>, server: ServerId) -> Option<Batch> {
        let mut batch = Batch::default();
        match self {
            Upstream::Node(dump) if reaches_node(env, server, dump.process.node) => {
                batch = std::mem::take(&mut dump.unread);
                // Nothing that the node sends after an error arrives.
                dump.unread.error = batch.error;
                let bytes = batch.bytes;
                let replica = dump.id;
                if !env.runs(dump.process) {
                    batch.error = Some(CONNECTION_ERROR);
                } else if bytes > 0 {
                    dump.tell(env, ReplicaInput::Drained { replica, bytes });
                }
            }
            Upstream::Server(source, session, next) if answers_replicas(&env.servers[*source]) => {
                let mysql = &mut env.servers[*source].mysql;
                if mysql.is_connected(*session) {
                    let entries = &mysql.binlog()[*next..];
                    batch.gtids.extend(entries.iter().filter_map(Entry::gtid));
                    *next += entries.len();
                    mysql.acknowledge(*session, *next);
                } else {
                    batch.error = Some(CONNECTION_ERROR);
                }
            }
            Upstream::Node(_) | Upstream::Server(..) => return None,
        }
        Some(batch)
    }

    fn close(&self, env: &mut Env<'_>) {
        match self {
            Upstream::Node(dump) => dump.tell(env, ReplicaInput::Closed { replica: dump.id }),
            Upstream::Server(source, session, _) => env.servers[*source].mysql.disconnect(*session),
        }
    }
}

impl Dump {
    fn sent(&mut self, env: &mut Env<'_>, effect: &ReplicaEffect) -> Verdict {
        let Dump { stream, unread, .. } = self;
        if let ReplicaEffect::Send { head, body, .. } = effect
            && let Some(body) = read_slice(env, self.process.node, *body)
        {
            let bytes = [&head[..], &body[..]].concat();
            unread.bytes += bytes.len() as u64;
            let history = &env.oracles.history;
            let mut got = |at: usize| unread.gtids.push(history.transactions()[at].recipe.gtid);
            stream.feed(&bytes, history, &mut self.progress, &mut got)?;
        } else if let ReplicaEffect::Refuse { code, text, .. } = effect {
            env.probes.hit("candidate_refused");
            env.note(Note::Text(format!("a candidate is refused: {text}")));
            unread.error = Some(*code);
        } else {
            unread.error = Some(CONNECTION_ERROR);
        }
        Ok(())
    }

    fn tell(&self, env: &mut Env<'_>, input: ReplicaInput) {
        let input = Input::Replica(input);
        env.input(self.process, Channel::FromReader, LATENCY_US, input);
    }
}

fn dump_from_node(env: &mut Env<'_>, server: ServerId, at: usize, node: usize) -> Option<Upstream> {
    if !env.nodes[node].process.serves || !reaches_node(env, server, node) {
        return None;
    }
    let mysql = &env.servers[server].mysql;
    let mut request = DumpRequest {
        executed: mysql.received(),
        place: None,
        by_gtid: true,
        non_block: false,
        uuid: Some(mysql.uuid()),
        server_id: mysql.variable("server_id").parse().expect("a number"),
        ..DumpRequest::from_file(&server.to_string(), "")
    };
    let mut progress = ReplicaProgress::default();
    progress.executed = request.executed.clone();
    if mysql.is_mariadb() {
        progress.executed = mysql.fetched(&mysql.channels[at]);
        request.executed = position(&progress.executed);
        request.by_gtid = false;
        request.uuid = None;
    }
    let replica = env.dump_id::<Receivers>();
    let dump = Dump {
        process: env.process(node),
        id: replica,
        stream: ReplicaStream::new(request.checksum),
        progress,
        unread: Batch::default(),
    };
    dump.tell(env, ReplicaInput::Dump { replica, request });
    Some(Upstream::Node(Box::new(dump)))
}

fn dump_from_server(env: &mut Env<'_>, server: ServerId, source: ServerId) -> Option<Upstream> {
    let uuid = env.servers[server].mysql.uuid();
    let is_semi_sync = env.servers[server].has(Quirk::Acknowledges);
    let host = &mut env.servers[source];
    if !answers_replicas(host) {
        return None;
    }
    let session = host.log_in(ROOT)?;
    host.mysql.begin_dump(session, uuid, is_semi_sync);
    Some(Upstream::Server(source, session, 0))
}

fn reaches_node(env: &Env<'_>, server: ServerId, node: usize) -> bool {
    let is_held = env.machine(node).paused > 0 || env.machine(node).blocks(Channel::ToReader);
    env.servers[server].answers(env.machine_of(node)) && !is_held
}

fn answers_replicas(host: &Host) -> bool {
    !host.suffers(Outage::Silent) && !host.suffers(Outage::CutFromReplicas)
}
