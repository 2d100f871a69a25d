//! Models the node's side of a source connection. Events go into an [`Assembler`], its chunks go to
//! the node, and acknowledgements go back to the source.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use kingbus_api::facts::SourceFacts;
use kingbus_base::types::Epoch;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::chunk::{Chunk, Part};
use kingbus_node::io::{Input, SourceInput};
use kingbus_sim::engine::trace::{Note, mark};
use kingbus_sim::models::bugs::ModelBug;
use kingbus_sim::oracles::{PURGED, no_silent_merge, the_source_is_understood};
use kingbus_source::{Assembler, Failure, History, HistoryMismatch, StoredFile};
use madsim::net::TcpStream;
use madsim::time::timeout;
use tokio::io::{ReadHalf, WriteHalf, split};
use tokio::sync::mpsc;

use crate::address;
use crate::source::Welcome;
use crate::wire::{self, Kind};
use crate::world::{Shared, World};

/// Timeout for the source's greeting.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of frames read but not yet processed.
const PIECES_MAX: usize = 32;

/// Probability, in parts per million, that an armed disconnect triggers on a read inside a small
/// transaction.
const CUT_PPM: u64 = 100_000;

/// A request from the node to its source connection.
pub enum Request {
    /// Dump everything except these GTIDs.
    Dump {
        /// The GTIDs that the source must not send.
        executed: GtidSet,
        /// The subset that the cluster does not have.
        doubtful: GtidSet,
        /// The end of the stored binlog.
        stored: Option<StoredFile>,
    },
    /// Query the source's current state.
    Probe,
    /// All chunks up to this one are committed.
    Committed(u64),
}

/// The two endpoints of a connection.
pub struct Endpoints {
    pub shared: Shared,
    /// Zero-based node index.
    pub node: usize,
    /// The node's incarnation.
    pub life: u64,
    /// Identifies the connection.
    pub epoch: Epoch,
    /// The source's number.
    pub source: u64,
    /// The node's inputs.
    pub inbox: mpsc::Sender<Input>,
}

/// Runs the connection until it ends.
pub async fn run(ends: Endpoints, requests: mpsc::UnboundedReceiver<Request>) {
    let mut source_unreachable = ends.shared.lock().hosts[ends.node]
        .source_unreachable
        .subscribe();
    let ended = tokio::select! {
        biased;
        _ = source_unreachable.wait_for(|is| *is) => Err(Failure::from("the source cannot be reached")),
        ended = ends.follow(requests) => ended,
    };
    let epoch = ends.epoch;
    let here = {
        let mut world = ends.shared.lock();
        world.note(Note::Disconnect {
            node: ends.node as u64 + 1,
            epoch: epoch.0,
        });
        world.hosts[ends.node].is(ends.life)
    };
    if let (Err(failure), true) = (ended, here) {
        ends.give(SourceInput::Failed { epoch, failure }).await;
    }
}

/// A running dump.
struct Dump {
    /// The source history being read.
    history: usize,
    assembler: Assembler,
    /// Frames not yet passed to the assembler.
    pieces: VecDeque<(Kind, Bytes)>,
    /// Unacknowledged transaction ends, as chunk and transaction.
    ends: VecDeque<(u64, usize)>,
    /// Whether the last chunk was part of an unfinished transaction.
    in_parts: bool,
}

impl Endpoints {
    /// Replicates from the source. Returns `Ok` when the node closes the connection.
    async fn follow(&self, mut requests: mpsc::UnboundedReceiver<Request>) -> Result<(), Failure> {
        let stream = TcpStream::connect(address::source(self.source)).await;
        let (mut from, mut to) = split(stream.map_err(lost)?);
        let welcome = timeout(HANDSHAKE_TIMEOUT, wire::get(&mut from)).await;
        let welcome = welcome.map_err(|_| Failure::from("the source says nothing"))?;
        let (_, welcome) = welcome.map_err(lost)?;
        let (history, facts): Welcome =
            serde_json::from_slice(&welcome).expect("a source encoded it");
        {
            let mut world = self.shared.lock();
            for set in [&facts.purged, &facts.executed] {
                world.oracles.history.may_begin_after(set.clone());
            }
        }
        let epoch = self.epoch;
        let told = facts.clone();
        self.give(SourceInput::Established { epoch, facts: told })
            .await;
        let Some(request) = requests.recv().await else {
            return Ok(());
        };
        let Request::Dump {
            executed,
            doubtful,
            stored,
        } = request
        else {
            panic!("nothing is committed before there is a dump");
        };
        self.check_dump_request(history, &facts, (&executed, &doubtful));
        let asks = [(Kind::Dump, executed.encode()), (Kind::More, Vec::new())];
        wire::put_all(&mut to, asks.into()).await.map_err(lost)?;
        let last = stored.as_ref().and_then(|stored| stored.last);
        let known = History::new(facts.server_uuid, executed, doubtful, last);
        let (reads, pieces) = mpsc::channel(PIECES_MAX);
        let mut dump = Dump {
            history,
            assembler: Assembler::new(epoch, stored, known),
            pieces: VecDeque::new(),
            ends: VecDeque::new(),
            in_parts: false,
        };
        tokio::select! {
            biased;
            ended = self.feed(&mut dump, to, requests, pieces) => ended,
            ended = read(from, reads) => ended.map_err(lost),
        }
    }

    /// Checks that a dump is requested only from a valid source, and records where it starts.
    fn check_dump_request(
        &self,
        history: usize,
        facts: &SourceFacts,
        (executed, doubtful): (&GtidSet, &GtidSet),
    ) {
        let mut world = self.shared.lock();
        world.judge(no_silent_merge(
            self.source,
            Some(facts),
            executed,
            doubtful,
        ));
        let transactions = world.sources.history(history).transactions();
        let lacks = |t: &kingbus_sim::models::source::Transaction| !executed.contains(&t.gtid());
        let from = transactions.iter().position(lacks);
        let from = from.unwrap_or(transactions.len()) as u64;
        world.note(Note::Dump {
            node: self.node as u64 + 1,
            epoch: self.epoch.0,
            from,
        });
    }

    async fn feed(
        &self,
        dump: &mut Dump,
        mut to: WriteHalf<TcpStream>,
        mut requests: mpsc::UnboundedReceiver<Request>,
        mut pieces: mpsc::Receiver<(Kind, Bytes)>,
    ) -> Result<(), Failure> {
        loop {
            tokio::select! {
                biased;
                request = requests.recv() => match request {
                    None => return Ok(()),
                    Some(Request::Dump { .. }) => panic!("a connection has one dump"),
                    Some(Request::Probe) => self.look().await,
                    Some(Request::Committed(seq)) => {
                        dump.assembler.committed(seq);
                        if let Some(before) = dump.ended_by(seq) {
                            let told = wire::put_number(&mut to, Kind::Acknowledge, before);
                            told.await.map_err(lost)?;
                        }
                    }
                },
                piece = pieces.recv() => match piece {
                    None => return Err("the connection is lost".into()),
                    Some(piece) => dump.pieces.push_back(piece),
                },
            }
            self.assemble(dump, &mut to).await?;
        }
    }

    /// Feeds the assembler as much as it accepts, and passes its chunks to the node.
    async fn assemble(
        &self,
        dump: &mut Dump,
        to: &mut WriteHalf<TcpStream>,
    ) -> Result<(), Failure> {
        self.chunks(dump, to).await.map_err(lost)?;
        while dump.assembler.wants_input() {
            let Some((kind, bytes)) = dump.pieces.pop_front() else {
                break;
            };
            if kind == Kind::Pause {
                wire::put(to, Kind::More, &[]).await.map_err(lost)?;
                continue;
            }
            if kind == Kind::Refused {
                return Err(String::from_utf8_lossy(&bytes).into_owned().into());
            }
            match dump.take(kind, &bytes) {
                Ok(None) => {}
                Ok(Some(before)) => {
                    let told = wire::put_number(to, Kind::Acknowledge, before);
                    told.await.map_err(lost)?;
                }
                Err(failure) => return self.check_stream_error(dump.history, failure),
            }
            self.chunks(dump, to).await.map_err(lost)?;
            if self.shared.lock().cuts_source_now(self.node, dump) {
                return Err("disconnected inside a transaction".into());
            }
        }
        Ok(())
    }

    /// Queries the source's state during streaming.
    async fn look(&self) {
        let facts = {
            let world = self.shared.lock();
            let history = world.sources.of_number(self.source);
            let source = history.map(|history| world.sources.history(history));
            source
                .filter(|source| source.up)
                .map(|source| source.facts())
        };
        if let Some(facts) = facts {
            let epoch = self.epoch;
            self.give(SourceInput::Probed { epoch, facts }).await;
        }
    }

    /// Checks that an assembler error is legitimate. It may only report a source that lost the end
    /// of its binlog and rewrote it, or one that purged needed transactions; everything else that
    /// sources send is valid.
    fn check_stream_error(&self, history: usize, failure: Failure) -> Result<(), Failure> {
        let world = self.shared.lock();
        let may = match &failure.mismatch {
            Some(HistoryMismatch::Lost(_)) => world.sources.history(history).lost,
            Some(HistoryMismatch::NeverSent(_)) => true,
            Some(HistoryMismatch::Unlinked(_)) => true,
            Some(HistoryMismatch::LastIsGone) | None => failure.text.contains(PURGED),
        };
        if may {
            return Err(failure);
        }
        world.judge::<()>(Err(the_source_is_understood(failure.text.clone())));
        Ok(())
    }

    async fn chunks(&self, dump: &mut Dump, to: &mut WriteHalf<TcpStream>) -> io::Result<()> {
        while let Some((seq, body)) = dump.assembler.poll() {
            let part = Chunk::parse(&body).map(|chunk| chunk.part);
            dump.in_parts = matches!(part, Ok(Part::First | Part::Middle));
            self.chunk(dump, seq, body, to).await?;
        }
        Ok(())
    }

    async fn chunk(
        &self,
        dump: &mut Dump,
        seq: u64,
        body: Bytes,
        to: &mut WriteHalf<TcpStream>,
    ) -> io::Result<()> {
        let early = {
            let mut world = self.shared.lock();
            world.note(Note::Chunk {
                node: self.node as u64 + 1,
                epoch: self.epoch.0,
                seq,
                crc: mark(&body),
            });
            world.oracles.history.given(&body, dump.history);
            world.plant == Some(ModelBug::EarlyAcknowledgement)
        };
        let before = if early { dump.ended_by(seq) } else { None };
        if let Some(before) = before {
            wire::put_number(to, Kind::Acknowledge, before).await?;
        }
        let epoch = self.epoch;
        self.give(SourceInput::Chunk { epoch, seq, body }).await;
        Ok(())
    }

    async fn give(&self, input: SourceInput) {
        // The node may have crashed in the meantime.
        let _ = self.inbox.send(Input::Source(input)).await;
    }
}

fn lost(error: io::Error) -> Failure {
    error.to_string().into()
}

async fn read(mut from: ReadHalf<TcpStream>, reads: mpsc::Sender<(Kind, Bytes)>) -> io::Result<()> {
    loop {
        let piece = wire::get(&mut from).await?;
        // The other half of the connection ends together with this one.
        let _ = reads.send(piece).await;
    }
}

impl Dump {
    /// Processes an event. Returns `Some(n)` if the cluster has all transactions before `n`.
    fn take(&mut self, kind: Kind, bytes: &Bytes) -> Result<Option<u64>, Failure> {
        let last = kind == Kind::LastEvent;
        let event = if last { &bytes[8..] } else { &bytes[..] };
        self.assembler.event(event)?;
        if last {
            let transaction = wire::number(bytes) as usize;
            if self.assembler.settled() {
                return Ok(Some(transaction as u64 + 1));
            }
            let seq = self.assembler.last_seq();
            self.ends.push_back((seq, transaction));
        }
        Ok(None)
    }

    /// Returns the transaction before which everything can be acknowledged, once chunk `seq` is
    /// committed.
    fn ended_by(&mut self, seq: u64) -> Option<u64> {
        let mut before = None;
        while let Some((_, transaction)) = self.ends.pop_front_if(|(needed, _)| *needed <= seq) {
            before = Some(transaction as u64 + 1);
        }
        before
    }
}

impl World {
    /// Whether a disconnect that is armed for the middle of a transaction triggers now.
    fn cuts_source_now(&mut self, node: usize, dump: &Dump) -> bool {
        if !self.armed_source {
            return false;
        }
        let inside = dump.assembler.in_transaction();
        let strikes = dump.in_parts || inside && self.hosts[node].rng.chance(CUT_PPM);
        self.armed_source &= !strikes;
        strikes
    }
}
