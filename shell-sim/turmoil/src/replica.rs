//! Simulates a replica that connects to each node in turn and verifies every byte it receives.

use std::io;

use kingbus_api::streams::login_name;
use kingbus_protocol::auth::{self, Plugin};
use kingbus_sim::models::protocol::client::{dump_command, response};
use kingbus_sim::oracles::{ReplicaProgress, ReplicaStream};
use kingbus_sim::rng::Rng;
use tokio::time::{Duration, sleep, timeout};
use turmoil::net::TcpStream;

use super::node;
use super::plan::{NODES, REPLICAS, node_host};
use super::wire::{Reading, Writing, split};
use super::world::{State, World};

/// Pause before the next node is tried.
const RETRY: Duration = Duration::from_millis(60);

/// The replica disconnects from a node that sends nothing for this long.
const SILENCE_MAX: Duration = Duration::from_secs(3);

const ERR: u8 = 0xff;

/// Runs the replica's host.
pub(crate) async fn run(world: World, number: usize) -> turmoil::Result {
    let mut rng = Rng::new(world.state().plan.seed, "ring2 replica", number as u64);
    let mut node = number;
    loop {
        node = node % NODES + 1;
        world.state().may_forget(number, &mut rng);
        let follow = follow(&world, number, node, &mut rng);
        let why = match follow.await {
            Ok(why) => why,
            Err(error) => error.kind().to_string(),
        };
        world.note(format!("replica {number}: leaves node {node}: {why}"));
        sleep(RETRY).await;
    }
}

/// Replicates from a node. Returns the reason for stopping.
async fn follow(world: &World, number: usize, node: usize, rng: &mut Rng) -> io::Result<String> {
    let connect = TcpStream::connect((node_host(node), node::REPLICA_PORT));
    let (mut from, mut to) = split(timeout(SILENCE_MAX, connect).await??);
    let user = login_name(node::USER, &world.state().name);
    if let Some(refused) = log_in(&user, &mut from, &mut to).await? {
        return Ok(refused);
    }
    let (statements, dump, mut stream) = requests(&world.state(), number);
    for statement in statements {
        to.command(&[b"\x03", statement.as_bytes()].concat())
            .await?;
        let (answer, _) = timeout(SILENCE_MAX, from.payload()).await??;
        if let Some(refused) = error(&answer) {
            return Ok(refused);
        }
    }
    to.command(&dump).await?;
    loop {
        let (payload, _) = timeout(SILENCE_MAX, from.payload()).await??;
        if let Some(refused) = error(&payload) {
            world.state().refused(number, &refused);
            return Ok(refused);
        }
        let got = world.state().feed(number, node, &mut stream, &payload[1..]);
        let is_due = number == REPLICAS && world.state().last_reading_is_due();
        if is_due || got && rng.chance(world.state().plan.leave_ppm) {
            return Ok("it disconnects voluntarily".to_owned());
        }
    }
}

/// Logs in. Returns the error text if the login is refused.
async fn log_in<R, W>(
    user: &str,
    from: &mut Reading<R>,
    to: &mut Writing<W>,
) -> io::Result<Option<String>>
where
    R: tokio::io::AsyncRead + Unpin,
    W: tokio::io::AsyncWrite + Unpin,
{
    let (greeting, seq) = timeout(SILENCE_MAX, from.payload()).await??;
    if let Some(refused) = error(&greeting) {
        return Ok(Some(refused));
    }
    let response = response(&greeting, (user, node::PASSWORD), Plugin::CachingSha2, 0);
    let response = response.ok_or(io::ErrorKind::InvalidData)?;
    to.seq = seq;
    to.say(&[&response]).await?;
    loop {
        let (answer, _) = timeout(SILENCE_MAX, from.payload()).await??;
        match answer.first() {
            Some(0) => return Ok(None),
            Some(&ERR) => return Ok(error(&answer)),
            Some(_) if *answer == *auth::FAST_AUTH_OK => {}
            Some(_) | None => return Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

/// Returns the text of an error packet.
fn error(payload: &[u8]) -> Option<String> {
    let text = payload.strip_prefix(&[ERR])?;
    Some(String::from_utf8_lossy(text.get(2..)?).into_owned())
}

/// Returns a replica's setup statements, its dump command, and a checker for the events.
fn requests(state: &State, number: usize) -> (Vec<String>, Vec<u8>, ReplicaStream) {
    let replica = &state.replicas[number - 1];
    let request = replica.request(&state.plan.settings);
    let uuid = request.uuid.expect("model replicas have one");
    let checksum = if request.checksum { "CRC32" } else { "NONE" };
    let statements = vec![
        format!(
            "SET @source_heartbeat_period = {}",
            request.heartbeat_ms * 1_000_000
        ),
        format!("SET @source_binlog_checksum = '{checksum}'"),
        format!("SET @replica_uuid = '{uuid}'"),
    ];
    (
        statements,
        dump_command(&request),
        ReplicaStream::new(request.checksum),
    )
}

impl State {
    /// Checks an event that a replica received. Returns whether it completed a transaction.
    fn feed(
        &mut self,
        number: usize,
        node: usize,
        stream: &mut ReplicaStream,
        event: &[u8],
    ) -> bool {
        self.history.follow(&self.source);
        let have = &mut self.replicas[number - 1].have;
        let mut got = None;
        let fed = stream.feed(event, &self.history, have, &mut |at| got = Some(at));
        if let Some(at) = got {
            self.note(format!("replica {number}: has {at} from node {node}"));
        }
        if let Err(violation) = fed {
            let text = format!("replica {number} at node {node}: {}", violation.text);
            self.fail(violation.oracle, text);
        }
        got.is_some()
    }

    /// With an archive, occasionally restarts the last replica from scratch, and does so once more
    /// when everything is purged.
    fn may_forget(&mut self, number: usize, rng: &mut Rng) {
        if number != REPLICAS || self.plan.archive.is_none() {
            return;
        }
        let is_due = self.last_reading_is_due();
        self.reads_once_more &= !is_due;
        if is_due || self.commits_left.is_none() && rng.chance(300_000) {
            self.note(format!("replica {number}: starts over"));
            self.replicas[number - 1].have = ReplicaProgress::default();
        }
    }

    /// Checks promise 5: a replica is refused for missing GTIDs only if they have expired from the
    /// archive.
    fn refused(&mut self, number: usize, why: &str) {
        let (expired, have) = (
            self.storage.objects().expired.clone(),
            &mut self.replicas[number - 1].have,
        );
        let is_final = why.starts_with("#HY000") && !why.contains("same server_uuid");
        if is_final && !have.executed.contains_set(&expired) {
            have.executed.union(&expired);
        } else if is_final {
            self.fail(
                "honest_purge",
                format!("replica {number} is refused: {why}"),
            );
        }
    }
}
