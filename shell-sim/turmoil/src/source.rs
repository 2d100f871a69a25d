//! Serves the core simulation's source model on a simulated MySQL port.

use std::io;

use kingbus_binlog::gtid::GtidSet;
use kingbus_sim::models::protocol::server::{Answer, Server, Setup, acknowledged};
use kingbus_sim::models::source::{Piece, Stream};
use kingbus_sim::rng::Rng;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::spawn_local;
use tokio::time::{Duration, sleep};
use turmoil::net::{TcpListener, TcpStream};

use super::wire::{Reading, Writing, split};
use super::world::World;

/// All sources share a host, and so its faults.
pub(crate) fn port(world: &World) -> u16 {
    3305 + world.state().source.number as u16
}

/// Runs a source until its host crashes.
pub(crate) async fn run(world: World, life: u64) -> turmoil::Result {
    let listener = TcpListener::bind(("0.0.0.0", port(&world))).await?;
    spawn_local(commit(world.clone(), life));
    loop {
        let (stream, from) = listener.accept().await?;
        let node = turmoil::reverse_lookup(from.ip()).unwrap_or_default();
        let world = world.clone();
        spawn_local(async move {
            let ended = serve(&world, stream, &node).await;
            let why = ended
                .err()
                .map_or("it ends".to_owned(), |error| error.kind().to_string());
            world.note(format!("source: connection from {node} is closed: {why}"));
        });
    }
}

/// Simulates clients that each commit once their previous transaction has been acknowledged.
async fn commit(world: World, life: u64) {
    let mut rng = Rng::new(world.state().plan.seed, "ring2 clients", life);
    loop {
        let us = rng.range(1, 2 * world.state().plan.settings.commit_us);
        sleep(Duration::from_micros(us)).await;
        let state = &mut *world.state();
        if state.source.gives_up_waiting(state.now_ms * 1_000) {
            state.note("source: stops waiting".to_owned());
        }
        if state.commits_left == Some(0) || !state.source.may_commit() {
            continue;
        }
        state.commits_left = state.commits_left.map(|left| left - 1);
        let ordinal = state.source.commit(&state.plan.settings, None);
        let transaction = &state.source.transactions()[ordinal];
        let (gtid, len) = (transaction.gtid(), transaction.bytes.len());
        state.note(format!("source: commits {ordinal}, {gtid}, {len} bytes"));
        state.committed.notify_waiters();
    }
}

/// Serves one connection: login, setup queries and dump.
async fn serve(world: &World, stream: TcpStream, node: &str) -> io::Result<()> {
    let (mut from, mut to) = split(stream);
    let (mut server, greeting) = Server::new(Setup::default(), &world.state().source);
    to.say(&[&greeting]).await?;
    let mut since_ms = 0;
    loop {
        let (payload, seq) = from.payload().await?;
        to.seq = seq;
        if payload.starts_with(b"\x03SELECT VERSION()") {
            since_ms = world.state().now_ms;
        }
        let answer = server.hear(&payload, &world.state().source);
        match answer.map_err(io::Error::other)? {
            Answer::Say(payloads) => {
                to.say(&payloads.iter().map(Vec::as_slice).collect::<Vec<_>>())
                    .await?
            }
            Answer::Acknowledged(_) => unreachable!("there is no dump yet"),
            Answer::Dump(executed) => {
                world.state().asked(node, &executed, since_ms);
                return tokio::select! {
                    biased;
                    ended = hear(world, &mut from) => ended,
                    ended = send(world, &mut to, executed, &server) => ended,
                };
            }
        }
    }
}

/// Sends events as they become available, and heartbeats while idle.
async fn send<W: AsyncWrite + Unpin>(
    world: &World,
    to: &mut Writing<W>,
    executed: GtidSet,
    server: &Server,
) -> io::Result<()> {
    let mut stream = Stream::new(&world.state().source, executed);
    let committed = world.state().committed.clone();
    let heartbeat = Duration::from_millis(server.heartbeat_ms().max(1));
    loop {
        let more = committed.notified();
        let next = stream.next(&world.state().source);
        let (event, wanted) = match next {
            Some(Piece::Event(event)) => (event, false),
            Some(Piece::End(event, _)) => (event, true),
            Some(Piece::Skipped(_)) => continue,
            None => tokio::select! {
                biased;
                () = more => continue,
                () = sleep(heartbeat) => (stream.alive(&world.state().source), false),
            },
        };
        to.say(&[&server.event(&event, wanted)]).await?;
    }
}

/// Receives semi-sync acknowledgements, each covering all transactions up to a position.
async fn hear<R: AsyncRead + Unpin>(world: &World, from: &mut Reading<R>) -> io::Result<()> {
    loop {
        let (ack, _) = from.payload().await?;
        let state = &mut *world.state();
        match acknowledged(&ack, &state.source) {
            Some(before) => state.acknowledge(before),
            None => state.fail(
                "acknowledgements_are_of_the_source",
                ack.escape_ascii().to_string(),
            ),
        }
    }
}
