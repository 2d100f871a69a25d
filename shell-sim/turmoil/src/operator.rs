//! Simulates the operator, who configures the source and polls the status of all nodes.

use std::io;

use kingbus_api::status::Status;
use kingbus_sim::models::protocol::server;
use kingbus_sim::rng::Rng;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Duration, sleep, timeout};
use turmoil::net::TcpStream;

use super::plan::{NODES, SOURCE_HOST, node_host};
use super::world::World;
use super::{node, source, streams};

/// The pause between polling rounds.
pub(crate) const PAUSE: Duration = Duration::from_millis(200);

/// If a node does not answer within this time, the next one is asked.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the operator's host.
pub(crate) async fn run(world: World, named_streams: Vec<World>) -> turmoil::Result {
    for (stream, plan) in named_streams.into_iter().zip(&world.state().plan.streams) {
        tokio::task::spawn_local(streams::operate(stream, plan.clone()));
    }
    let body = source_settings(&world);
    let mut named = false;
    let mut rng = Rng::new(world.state().plan.seed, "ring2 operator", 0);
    loop {
        for number in 1..=NODES {
            if !named && let Ok((200, _)) = ask(number, "PUT /source", &body.to_string()).await {
                world.note(format!("operator: node {number} accepts the source"));
                named = true;
            }
            poll_status(&world, number, "GET /status").await;
        }
        let purge = world.state().next_purge(&mut rng);
        if let Some(to) = purge {
            let (number, body) = (
                rng.range(1, NODES as u64) as usize,
                json!({ "to": to }).to_string(),
            );
            if let Ok((200, _)) = ask(number, "POST /purge", &body).await {
                world.note(format!("operator: has purged to {to}"));
            }
        }
        sleep(PAUSE).await;
    }
}

pub(crate) fn source_settings(world: &World) -> serde_json::Value {
    json!({
        "host": SOURCE_HOST,
        "port": source::port(world),
        "user": server::USER,
        "password": server::PASSWORD,
        "start": "earliest",
    })
}

pub(crate) async fn poll_status(world: &World, number: usize, request: &str) {
    if let Ok((200, status)) = ask(number, request, "").await {
        match serde_json::from_slice::<Status>(&status) {
            Ok(status) => world.state().status(number, status),
            Err(error) => {
                let text = format!("node {number}: {error}");
                world.state().fail("the_status_can_be_read", text);
            }
        }
    }
}

/// Sends an HTTP request to a node. Returns the status code and body.
pub(crate) async fn ask(number: usize, what: &str, body: &str) -> io::Result<(u16, Vec<u8>)> {
    let answer = timeout(ANSWER_TIMEOUT, exchange(number, what, body)).await;
    answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

async fn exchange(number: usize, what: &str, body: &str) -> io::Result<(u16, Vec<u8>)> {
    let mut stream = TcpStream::connect((node_host(number), node::ADMIN_PORT)).await?;
    let request = format!(
        "{what} HTTP/1.1\r\nhost: kingbus\r\nauthorization: Bearer {}\r\nconnection: close\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        node::ADMIN_TOKEN,
        body.len()
    );
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await?;
    let text = String::from_utf8_lossy(&answer);
    let code = text.split(' ').nth(1).and_then(|code| code.parse().ok());
    let (Some(code), Some((_, body))) = (code, text.split_once("\r\n\r\n")) else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    Ok((code, body.as_bytes().to_vec()))
}
