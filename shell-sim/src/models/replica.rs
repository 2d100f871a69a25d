//! Models a replica that connects to any serving node, requests the transactions that it is
//! missing, and verifies what it receives.

use kingbus_api::dump::{DumpRequest, Gaps, OnAbandoned, ReaderKind};
use kingbus_base::types::{Coordinate, Index, ReplicaId};
use kingbus_binlog::gtid::{Gtid, GtidSet, Tsid, Uuid};

use crate::models::protocol::client::{Client, REPLICA, Reply};
use crate::models::source::{Source, mariadb};
use crate::oracles::{
    OneHistory, ReplicaProgress, ReplicaStream, Violation, clients_are_understood,
};
use crate::rng::Rng;
use crate::schedule::Settings;
use crate::workloads::mariadb::DOMAINS;

/// The maximum number of transactions missing from a bad backup.
const LOST_MAX: u64 = 3;

/// A simulated replica.
#[derive(Debug)]
pub struct Replica {
    /// Its one-based number.
    pub number: u64,
    /// The transactions that it has.
    pub have: ReplicaProgress,
    pub conn: Option<Conn>,
    /// The position at which its last connection ended.
    pub position: Option<Coordinate>,
    /// The last entry that any node had applied at that time.
    pub position_entry: Index,
    /// The node it tries next.
    pub next_node: usize,
    /// The number of connections so far.
    pub conns: u64,
    /// Extra time that it takes to read each piece of the stream.
    pub slow_us: u64,
    pub(crate) rng: Rng,
}

/// A connection to a node.
#[derive(Debug)]
pub struct Conn {
    /// The zero-based node index.
    pub node: usize,
    /// The incarnation of the node.
    pub life: u64,
    /// The node's ID for this connection.
    pub id: ReplicaId,
    /// Verifies the received events.
    pub stream: ReplicaStream,
    /// When the dump request arrived at the node.
    pub requested_us: Option<u64>,
    /// The node's tick at that time.
    pub requested_tick: u64,
    /// The requested position, unless the dump is by GTID.
    pub by_position: Option<Coordinate>,
    /// For a non-blocking dump, the first entry that the node had not applied at that time.
    pub ends_at: Option<Index>,
    /// When data last arrived.
    pub heard_us: u64,
    /// When the last byte in flight arrives.
    pub arrives_us: u64,
    /// Bytes that the node has sent and that have not been reported to it as drained.
    pub outstanding: u64,
    /// The position up to which it has everything. Tracked only for a semi-sync replica.
    pub has: Option<Coordinate>,
    /// The position that it last acknowledged to the node.
    pub told: Option<Coordinate>,
    /// The protocol client, if the connection is simulated byte by byte.
    pub client: Option<Box<Client>>,
    /// Whether a transaction has arrived since the node last requested an acknowledgement.
    pub is_unasked: bool,
}

impl Conn {
    /// Logs in and starts the dump. Checks that the node's session derives exactly `request` from
    /// it.
    pub fn ask(&mut self, request: &DumpRequest, semi_sync: bool) -> Result<(), String> {
        let Some(client) = &mut self.client else {
            return Ok(());
        };
        if !client.log_in(REPLICA)? {
            return Err("a replica's login is rejected".to_owned());
        }
        match client.dump(request, semi_sync)? {
            asked if asked == *request => Ok(()),
            asked => Err(format!("{request:?} is parsed as {asked:?}")),
        }
    }

    /// Processes received bytes. Returns the transactions that they complete.
    pub fn read(
        &mut self,
        bytes: &[u8],
        history: &OneHistory,
        have: &mut ReplicaProgress,
        semi_sync: bool,
    ) -> Result<Vec<usize>, Violation> {
        let mut got = Vec::new();
        let Some(client) = &mut self.client else {
            self.stream
                .feed(bytes, history, have, &mut |at| got.push(at))?;
            if semi_sync && !got.is_empty() {
                self.has = Some(self.stream.place());
            }
            return Ok(got);
        };
        client.receive(bytes);
        while let Some(Reply::Event(event, asks)) =
            client.event().map_err(clients_are_understood)?
        {
            let before = got.len();
            self.stream
                .feed(&event, history, have, &mut |at| got.push(at))?;
            let ends = got.len() > before;
            // Of consecutive transactions, only the last has to request an acknowledgement.
            if !ends && (asks || self.is_unasked && !self.stream.inside()) {
                return Err(clients_are_understood(
                    "the wrong event asks for an acknowledgement".to_owned(),
                ));
            }
            self.is_unasked = semi_sync && ends && !asks;
            if asks {
                client
                    .acknowledge(self.has.insert(self.stream.place()))
                    .map_err(clients_are_understood)?;
            }
        }
        Ok(got)
    }
}

impl Replica {
    /// Creates a replica that has everything from before the store's start, plus scattered later
    /// transactions if `replica_holes` is set.
    pub fn new(seed: u64, number: u64, world: &Settings, source: &Source) -> Replica {
        let mut replica = Replica {
            number,
            have: ReplicaProgress::default(),
            conn: None,
            position: None,
            position_entry: Index(0),
            next_node: number as usize,
            conns: 0,
            slow_us: 0,
            rng: Rng::new(seed, "replica", number),
        };
        replica.forget(world, source);
        for ordinal in world.begin_after as usize..world.replica_holes as usize {
            if replica.rng.chance(500_000) {
                let gtid = source.transactions()[ordinal].gtid();
                replica.have.executed.add(gtid);
            }
        }
        if world.replica_holes % 2 == 1 {
            // Errant transactions, as on a replica that accepts writes.
            let Gtid { tsid, gno } = replica.own();
            replica.have.executed.add_range(tsid, gno, 5);
        }
        replica
    }

    /// Returns the GTID that its first errant transaction has, or would have.
    pub fn own(&self) -> Gtid {
        Gtid {
            tsid: Tsid::untagged(Uuid([self.number as u8; 16])),
            gno: 1,
        }
    }

    /// Restores the replica from a backup: either a current one with everything that the source
    /// has, or an old one with just the GTIDs that it was refused for.
    pub fn set_up(&mut self, source: &Source, purged: &GtidSet) {
        if source.is_mariadb() {
            // A position cannot stand for a mix of two histories.
            self.have = ReplicaProgress::default();
        }
        self.have.executed.union(match self.rng.chance(500_000) {
            true => source.executed(),
            false => purged,
        });
    }

    /// Makes the replica have exactly these transactions.
    pub fn restore(&mut self, executed: GtidSet) {
        self.have = ReplicaProgress::default();
        self.have.executed = executed;
    }

    /// Resets the replica to only the transactions from before the store's start, or to an empty
    /// set, for which it will be refused.
    pub fn forget(&mut self, world: &Settings, source: &Source) {
        self.have = ReplicaProgress::default();
        if self.rng.chance(200_000) {
            return;
        }
        self.have.executed = source.prefix(world.begin_after as usize);
    }

    /// Removes a few old transactions from the replica's executed set.
    pub fn lose(&mut self, source: &Source) {
        let mut executed = std::mem::take(&mut self.have).executed;
        let made = source.transactions();
        for _ in 0..self.rng.range(1, LOST_MAX) {
            let early = self.rng.below(made.len() as u64) + 1;
            let ordinal = self.rng.below(early) as usize;
            if let Some(transaction) = made.get(ordinal) {
                let mut lost = GtidSet::new();
                lost.add(transaction.gtid());
                executed.subtract(&lost);
            }
        }
        self.have.executed = executed;
    }

    /// Returns its position, if it has exactly the stored transactions that precede it.
    pub fn resume_position(&self, history: &OneHistory) -> Option<Coordinate> {
        let Coordinate { file, position } = self.position.clone()?;
        let at = (history.files.ordinal_of(&file)?, position.max(4));
        let executed = &self.have.executed;
        let mut stored = history.transactions().iter();
        let is_exact =
            stored.all(|one| executed.contains(&one.recipe.gtid) == ((one.file, one.start) < at));
        let ahead = executed.minus(history.executed());
        let is_ahead = ahead.tsids().any(|tsid| tsid != self.own().tsid);
        (is_exact && !is_ahead).then_some(Coordinate {
            file,
            position: at.1,
        })
    }

    /// Whether it acknowledges transactions.
    pub fn is_semi_sync(&self) -> bool {
        self.number % 2 == 1
    }

    /// Returns the client name that nodes report for it.
    pub fn client(&self) -> String {
        format!("replica {}", self.number)
    }

    /// Whether it requests checksums in artificial events.
    pub fn checksum(&self) -> bool {
        self.number != 3
    }

    /// Builds its dump request.
    pub fn request(&self, world: &Settings) -> DumpRequest {
        let is_mysql = DOMAINS.get(world) == 0;
        DumpRequest {
            executed: if is_mysql {
                self.have.executed.clone()
            } else {
                mariadb::position(&self.have.executed)
            },
            place: None,
            by_gtid: is_mysql,
            uuid: is_mysql.then_some(Uuid([100 + self.number as u8; 16])),
            server_id: 100 + self.number as u32,
            client: self.client(),
            non_block: false,
            heartbeat_ms: world.heartbeat_ms,
            heartbeat_v2: is_mysql && self.number % 2 == 1,
            checksum: self.checksum(),
            clock: false,
            gaps: Gaps::Refuse,
            reader: ReaderKind::Client,
            only: None,
            on_abandoned: OnAbandoned::Refuse,
            name: None,
        }
    }

    /// Returns a random one-way network latency.
    pub fn latency_us(&mut self, world: &Settings) -> u64 {
        self.rng.range(20, world.client_us_max.max(20))
    }

    /// Returns the time that it takes to read one piece of the stream.
    pub fn drain_us(&mut self, world: &Settings) -> u64 {
        self.slow_us + self.rng.range(1, world.drain_us_max.max(1))
    }
}
