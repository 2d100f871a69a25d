//! Chooses one of several nodes, before a command sends its first request.
//!
//! The choice takes only reads. A change then goes to that node alone: after a timeout it may still take
//! effect, so it is never repeated at another.

use std::time::Duration;

use anyhow::Result;
use kingbus_admin_api::cluster::NodeStatus;
use kingbus_admin_api::endpoints;
use kingbus_api::refusal::Refusal;

use super::{Client, ClientError, Wait, note};

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the first node that has the stream and a leader, or else the first that responds.
pub(super) fn choose(mut clients: Vec<Client>) -> Result<Client> {
    if clients.len() == 1 {
        return Ok(clients.remove(0));
    }
    let mut without_leader = None;
    let mut errors = Vec::new();
    for (nth, client) in clients.into_iter().enumerate() {
        match has_leader(&client) {
            Ok(true) => return Ok(announced(nth, client)),
            Ok(false) => drop(without_leader.get_or_insert((nth, client))),
            Err(error) => errors.push((client.address, error)),
        }
    }
    if let Some((nth, client)) = without_leader {
        return Ok(announced(nth, client));
    }
    let lines = errors
        .iter()
        .map(|(address, error)| format!("\n{address}: {error}"));
    let text = format!(
        "none of the nodes in --admin can be used:{}",
        String::from_iter(lines)
    );
    let (_, first) = errors.first().expect("there is an address");
    Err(Refusal::new(first.code(), text).into())
}

fn has_leader(client: &Client) -> Result<bool, ClientError> {
    let response = client.request(&endpoints::STATUS, Wait::AtMost(PROBE_TIMEOUT))?;
    let node: NodeStatus = client.read(response)?.parse()?;
    Ok(node.status.leader.is_some())
}

fn announced(nth: usize, client: Client) -> Client {
    if nth > 0 {
        note(&format!("Using the node at {}.", client.address));
    }
    client
}
