//! Waits for the long-running operations of a node.

use anyhow::Result;
use kingbus_admin_api::cluster::Operation;
use kingbus_admin_api::endpoints;
use kingbus_admin_api::request::Request;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::states::OperationState;

use super::polling::Poll;
use super::{Client, ClientError};

/// Starts an operation and waits for it to finish. Returns its result text, or its error.
pub(crate) fn run_operation(client: &Client, start: &Request<Operation>) -> Result<String> {
    watch_operation(client, start, &|| {})
}

/// Like [`run_operation`], and calls `progress` for as long as it waits.
pub(crate) fn watch_operation(
    client: &Client,
    start: &Request<Operation>,
    progress: &dyn Fn(),
) -> Result<String> {
    crate::terminal::interrupt::say_on_interrupt(
        "The operation continues on the node. `kingbus events` will show its result.",
    );
    Ok(client.with_leader(|| wait_for_operation(client, start, progress))?)
}

fn wait_for_operation(
    client: &Client,
    start: &Request<Operation>,
    progress: &dyn Fn(),
) -> Result<String, ClientError> {
    let request = endpoints::OPERATION.of(client.call_once(start)?.parse()?.id);
    let mut poll = Poll::start();
    loop {
        poll.pause();
        let now = client.call_once(&request)?.parse()?;
        let text = now.text.unwrap_or_default();
        match now.state {
            OperationState::Running => progress(),
            OperationState::Done => return Ok(text),
            OperationState::Failed | OperationState::Unknown => {
                let code = now.code.unwrap_or(ErrorCode::Rejected);
                return Err(ClientError::Refused(Refusal::new(code, text)));
            }
        }
    }
}
