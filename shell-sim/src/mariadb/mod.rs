//! Simulates three nodes between a MariaDB source and its replicas.
//!
//! Sources write to several domains, skip sequence numbers, and reuse them after a crash or a failover. The
//! oracles therefore ignore GTIDs: each transaction has a unique ID, and knows that of its predecessor.

mod faults;
mod machine;
mod replica;
mod server;

use kingbus_base::sealed::Sealed;
use kingbus_base::types::{NodeId, TICK_MS};
use kingbus_log::state::catalog::{SourceDefinition, Start};
use kingbus_node::envelope::Envelope;
use kingbus_node::io::{AdminInput, Input, PeerInput};

use self::machine::Machine;
use self::replica::{Replica, includes};
use self::server::{Server, Transaction, position};
use crate::lockstep::Outcome;
use crate::models::disk::Disk;
use crate::rng::Rng;
use crate::runner::run::{Failure, FailureKind, guarded};

const NODES: u64 = 3;
/// The replica that reads only from the nodes, and so shows what they have stored.
const WITNESS: usize = 0;

const FAULTS_END_MS: u64 = 10_000;
const WRITES_END_MS: u64 = 14_000;
const DEADLINE_MS: u64 = 120_000;

/// Everything outside the nodes.
struct World {
    rng: Rng,
    now_ms: u64,
    domains: u64,
    /// Whether a source may lose transactions and then write others with the same GTIDs. No server could tell
    /// which of them a replica has, so only failover candidates read from such a source.
    reuses_gtids: bool,
    /// Whether a replica of such a source has become the source, which the manual warns of.
    has_promoted_a_fork: bool,
    in_transit: Vec<Envelope>,
    source: Server,
    /// The history of the source before each crash and failover.
    old_sources: Vec<Vec<Transaction>>,
    /// The server ID of the last source that the cluster has confirmed.
    configured: u64,
    /// By ID.
    written: Vec<Transaction>,
    acknowledged: Vec<Transaction>,
    replicas: [Replica; 3],
    /// How many of the witness's transactions the operator may have purged.
    purgeable: usize,
    outcome: Outcome,
}

/// Runs one seed.
pub fn run(seed: u64) -> Outcome {
    let mut world = World {
        rng: Rng::new(seed, "mariadb", 0),
        now_ms: 0,
        domains: 1 + seed % 3,
        reuses_gtids: seed.is_multiple_of(4),
        has_promoted_a_fork: false,
        in_transit: Vec::new(),
        source: Server::new(1),
        old_sources: Vec::new(),
        configured: 0,
        written: Vec::new(),
        acknowledged: Vec::new(),
        replicas: Default::default(),
        purgeable: 0,
        outcome: Outcome::default(),
    };
    if let Err(text) = guarded(|| world.run(seed)) {
        world.outcome.fail(FailureKind::Crash, text);
    }
    let is_excused = |failure: &mut Failure| {
        world.has_promoted_a_fork && failure.kind == FailureKind::Correctness
    };
    world.outcome.is_excused = world.outcome.failure.take_if(is_excused).is_some();
    world.outcome
}

impl World {
    fn run(&mut self, seed: u64) {
        let mut machines: Vec<_> = (1..=NODES)
            .map(|id| Machine::start(self, NodeId(id), Disk::new(seed, id)))
            .collect();
        while self.outcome.failure.is_none() {
            self.now_ms += TICK_MS;
            self.deliver(&mut machines);
            machines.iter_mut().for_each(|machine| machine.tick(self));
            if self.now_ms < WRITES_END_MS && self.rng.chance(8_000 * TICK_MS) {
                self.write();
            }
            if !self.now_ms.is_multiple_of(200) {
                continue;
            }
            if self.now_ms < FAULTS_END_MS {
                self.inject(&mut machines);
            }
            self.configure_source(&mut machines);
            self.connect_replicas(&mut machines);
            if self.now_ms > WRITES_END_MS {
                match self.verdict() {
                    Ok(()) => return,
                    Err((kind, text)) if self.now_ms >= DEADLINE_MS => {
                        self.outcome.fail(kind, text)
                    }
                    Err(_) => {}
                }
            }
        }
    }

    fn deliver(&mut self, machines: &mut [Machine]) {
        for envelope in self.in_transit.drain(..) {
            let [from, to] = [envelope.from, envelope.to].map(|id| id.0 as usize - 1);
            if machines[from]
                .isolated_until_ms
                .max(machines[to].isolated_until_ms)
                <= self.now_ms
            {
                machines[to]
                    .inputs
                    .push(Input::Peer(PeerInput::Message(envelope)));
            }
        }
    }

    fn write(&mut self) {
        let domain = self.rng.weighted(&[20, 10, 1][..self.domains as usize]) as u32;
        let last = self.source.history.iter().rfind(|one| one.domain == domain);
        let step = if self.rng.chance(50_000) {
            self.rng.range(2, 5)
        } else {
            1
        };
        let transaction = Transaction {
            id: self.written.len(),
            parent: last.map(|last| last.id),
            domain,
            server_id: self.source.id,
            number: last.map_or(0, |last| last.number) + step,
        };
        self.written.push(transaction);
        self.source.log(transaction);
    }

    /// Sets each new source without checking it first. Its port is its server ID.
    fn configure_source(&mut self, machines: &mut [Machine]) {
        let token = self.source.id.into();
        if self.configured < token {
            let definition = Some(SourceDefinition {
                host: "mariadb".to_owned(),
                port: token as u16,
                user: String::new(),
                password: Sealed(Vec::new()),
                start: Start::Earliest,
                semi_sync: true,
                compression: Default::default(),
                encryption: Default::default(),
            });
            machines[self.rng.below(NODES) as usize]
                .inputs
                .push(Input::Admin(AdminInput::SetSource { token, definition }));
        }
    }

    fn verdict(&mut self) -> Result<(), (FailureKind, String)> {
        let (stored, current) = (&self.replicas[WITNESS].history, &self.source.history);
        if let Some(lost) = self.acknowledged.iter().find(|one| !stored.contains(one)) {
            return Err((
                FailureKind::Correctness,
                format!("{lost:?} was acknowledged, but is not served"),
            ));
        }
        if !self
            .old_sources
            .iter()
            .chain([current])
            .any(|history| includes(history, stored))
        {
            return Err((
                FailureKind::Correctness,
                format!("histories have merged into {}", position(stored)),
            ));
        }
        if !includes(current, stored) {
            self.record_fault("diverged source");
        } else if let Some(at) = self
            .replicas
            .iter()
            .position(|one| !includes(&one.history, current))
        {
            let has = position(&self.replicas[at].history);
            return Err((
                FailureKind::Liveness,
                format!("replica {at} has {has} of {}", position(current)),
            ));
        }
        Ok(())
    }

    fn note(&mut self, text: String) {
        self.outcome
            .story
            .push(format!("{:>7} {text}", self.now_ms));
    }
}
