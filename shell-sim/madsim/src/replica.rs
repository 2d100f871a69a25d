//! Runs a replica's process, which connects to a serving node, verifies what it receives, and moves
//! to another node when the stream stalls.

use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kingbus_binlog::gtid::GtidSet;
use kingbus_sim::engine::trace::Note;
use kingbus_sim::oracles::{ReplicaStream, Violation};
use madsim::net::TcpStream;
use madsim::task::spawn;
use madsim::time::{sleep, sleep_until, timeout};
use tokio::io::{ReadHalf, WriteHalf, split};
use tokio::sync::mpsc;

use crate::address;
use crate::wire::{self, Kind};
use crate::world::{Shared, World};

/// Time until a node detects a connection that was dropped silently.
const DEAD_CONNECTION_TIMEOUT: Duration = Duration::from_secs(8);

/// Delay before reconnecting.
const RETRY: Duration = Duration::from_millis(60);

/// Runs the process forever.
pub async fn run(shared: Shared, replica: usize) {
    loop {
        let node = {
            let world = shared.lock();
            world.clients[replica].model.next_node % world.hosts.len()
        };
        let ended = connect(&shared, replica, node).await;
        // After any other failure, try the next node.
        let again = matches!(ended, Ok(Ended::Unaware));
        shared.lock().clients[replica].model.next_node = node + usize::from(!again);
        sleep(RETRY).await;
    }
}

/// Whether the node knows that a connection has ended.
enum Ended {
    /// The node knows.
    Notified,
    /// The node does not know yet. The replica reconnects to the same node.
    Unaware,
}

async fn connect(shared: &Shared, replica: usize, node: usize) -> io::Result<Ended> {
    let stream = TcpStream::connect(address::server(node)).await?;
    let (mut from, mut to) = split(stream);
    let (mut reader, cut) = {
        let mut world = shared.lock();
        let client = &mut world.clients[replica];
        client.number += 1;
        client.untold = false;
        let model = &client.model;
        let reader = Reader {
            shared: shared.clone(),
            replica,
            node,
            number: client.number,
            stream: ReplicaStream::new(model.checksum()),
        };
        (reader, client.cut.clone())
    };
    wire::put_number(&mut to, Kind::Hello, replica as u64).await?;
    let silence = Duration::from_millis(shared.lock().schedule.settings.silence_ms_max);
    let welcome = timeout(silence, wire::get(&mut from)).await;
    if !matches!(welcome, Ok(Ok((Kind::Welcome, _)))) {
        return Ok(Ended::Notified);
    }
    reader.note(|replica, node| Note::ReplicaDump { replica, node });
    let (takes, taken) = mpsc::unbounded_channel();
    let why = tokio::select! {
        biased;
        () = cut.notified() => "cut",
        why = reader.read(&mut from, takes, silence) => why,
        _ = take(&mut to, taken) => "the node is gone",
    };
    let untold = why == "cut" && shared.lock().clients[replica].untold;
    let why = if untold {
        "without notifying the node"
    } else {
        why
    };
    reader.note(|replica, node| Note::ReplicaLost { replica, node, why });
    if !untold {
        return Ok(Ended::Notified);
    }
    spawn(async move {
        sleep(DEAD_CONNECTION_TIMEOUT).await;
        drop((from, to));
    });
    Ok(Ended::Unaware)
}

/// Reports consumed bytes to the node at the time they are consumed.
async fn take(
    to: &mut WriteHalf<TcpStream>,
    mut taken: mpsc::UnboundedReceiver<(Instant, u64)>,
) -> io::Result<()> {
    while let Some((at, bytes)) = taken.recv().await {
        sleep_until(at).await;
        wire::put_number(to, Kind::Taken, bytes).await?;
    }
    Ok(())
}

struct Reader {
    shared: Shared,
    replica: usize,
    node: usize,
    number: u64,
    stream: ReplicaStream,
}

impl Reader {
    fn note(&self, note: impl FnOnce(u64, u64) -> Note) {
        let note = note(self.replica as u64 + 1, self.node as u64 + 1);
        self.shared.lock().note(note);
    }

    async fn read(
        &mut self,
        from: &mut ReadHalf<TcpStream>,
        takes: mpsc::UnboundedSender<(Instant, u64)>,
        silence: Duration,
    ) -> &'static str {
        loop {
            let piece = timeout(silence, wire::get(from)).await;
            match piece {
                Err(_) if self.expects_traffic() => return "read timeout",
                Err(_) => {}
                Ok(Err(_)) => return "the node is gone",
                Ok(Ok((Kind::Data, bytes))) => {
                    if let Some(why) = self.took(&bytes, &takes) {
                        return why;
                    }
                }
                Ok(Ok((_, purged))) => return self.refused(&purged),
            }
        }
    }

    /// Whether silence means that the node is unreachable.
    fn expects_traffic(&self) -> bool {
        let world = self.shared.lock();
        world.schedule.settings.heartbeat_ms > 0 || world.healed_us.is_none()
    }

    /// Rebuilds the replica after a node refused it because the requested GTIDs were purged.
    fn refused(&self, purged: &[u8]) -> &'static str {
        let purged = GtidSet::decode(purged).expect("a node encoded it");
        let mut world = self.shared.lock();
        let World {
            clients, sources, ..
        } = &mut *world;
        let client = &mut clients[self.replica];
        if client.number != self.number {
            return "cut";
        }
        client.model.set_up(sources.primary(), &purged);
        "refused"
    }

    /// Processes received events. Returns the reason if the connection ends.
    fn took(
        &mut self,
        bytes: &Bytes,
        takes: &mpsc::UnboundedSender<(Instant, u64)>,
    ) -> Option<&'static str> {
        let shared = self.shared.clone();
        let mut world = shared.lock();
        if world.clients[self.replica].number != self.number {
            return Some("cut");
        }
        let fed = self.feed(&mut world, bytes);
        let settings = world.schedule.settings.clone();
        world.judge(fed)?;
        let client = &mut world.clients[self.replica];
        let us = client.model.drain_us(&settings);
        let at = Instant::now() + Duration::from_micros(us);
        // The other half of the connection ends together with this one.
        let _ = takes.send((at, bytes.len() as u64));
        let strikes = client.armed && self.stream.inside();
        strikes.then(|| {
            client.armed = false;
            "disconnected inside a transaction"
        })
    }

    fn feed(&mut self, world: &mut World, bytes: &Bytes) -> Result<(), Violation> {
        let World {
            clients, oracles, ..
        } = world;
        let have = &mut clients[self.replica].model.have;
        let mut got = Vec::new();
        let mut takes = |transaction| got.push(transaction);
        let fed = self.stream.feed(bytes, &oracles.history, have, &mut takes);
        for transaction in got {
            world.oracles.replica_got(self.replica, transaction)?;
            world.note(Note::ReplicaGot {
                replica: self.replica as u64 + 1,
                transaction: transaction as u64,
            });
        }
        fed.map_err(|mut violation| {
            let (replica, node) = (self.replica + 1, self.node + 1);
            violation.text = format!("replica {replica} at node {node}: {}", violation.text);
            violation
        })
    }
}
