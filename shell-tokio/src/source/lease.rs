//! Runs the session that holds this cluster's [`Lease`] on the source.

use std::time::Duration;

use bytes::BytesMut;
use kingbus_core::base::types::Epoch;
use kingbus_core::log::state::catalog::SourceDefinition;
use kingbus_core::node::io::SourceInput;
use kingbus_core::source::lease::{Claim, Lease, RENEWAL_MS, Verdict};
use kingbus_core::source::{Client, ClientOutput};
use tokio::io::AsyncReadExt;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::{CONNECT_TIMEOUT, CloseReason, Identity, SourceStream, connect, lost, settings};
use crate::node::inbox::Inbox;
use crate::tls::Stream;

/// The pause before another session, after one has failed.
const RETRY_DELAY: Duration = Duration::from_secs(5);

struct Holder {
    lease: Lease,
    epoch: Epoch,
    identity: Identity,
    definition: SourceDefinition,
    inbox: Inbox,
    may_dump: watch::Sender<bool>,
}

/// Asks for the lease. The receiver says whether the dump may start; dropping it releases the lease.
pub(super) fn hold(
    claim: Claim,
    epoch: Epoch,
    identity: Identity,
    definition: SourceDefinition,
    inbox: Inbox,
) -> watch::Receiver<bool> {
    let (may_dump, receiver) = watch::channel(claim.succeeds_holder);
    let holder = Holder {
        lease: Lease::new(claim),
        epoch,
        identity,
        definition,
        inbox,
        may_dump,
    };
    tokio::spawn(holder.run());
    receiver
}

impl Holder {
    async fn run(mut self) {
        let mut has_warned = false;
        while let Err(reason) = self.session().await {
            // A source without a second free connection must not stop replication.
            if !self.lease.is_contested() && !self.may_dump.send_replace(true) && !has_warned {
                let (server, text) = (self.definition.server(), reason.failure().text);
                warn!(
                    "{server}: replicating without the lease that keeps out copies of this cluster: {text}"
                );
                has_warned = true;
            }
            if timeout(RETRY_DELAY, self.may_dump.closed()).await.is_ok() {
                return;
            }
            self.lease.reconnect();
        }
    }

    /// Runs one session until the lease is no longer wanted.
    async fn session(&mut self) -> Result<(), CloseReason> {
        let mut client = Client::new(settings(&self.identity, &self.definition)?);
        let stream = connect(&self.definition.server().to_string()).await?;
        let mut wire = SourceStream {
            stream: Stream::Plain(stream),
            definition: &self.definition,
            keys: &self.identity.keys,
        };
        let (mut input, mut is_over) = (BytesMut::new(), false);
        loop {
            let verdict = match client.poll() {
                Some(ClientOutput::Send(bytes)) => {
                    wire.send(&bytes).await.map_err(lost)?;
                    continue;
                }
                Some(ClientOutput::Encrypt) => {
                    wire.encrypt().await?;
                    continue;
                }
                None if is_over => return Ok(()),
                None => {
                    let read = timeout(CONNECT_TIMEOUT, wire.stream.read_buf(&mut input)).await;
                    if read
                        .map_err(|_| lost("no response in time"))?
                        .map_err(lost)?
                        == 0
                    {
                        return Err(lost("the server closed the connection"));
                    }
                    client.receive(&mut input).map_err(lost)?;
                    continue;
                }
                Some(ClientOutput::LoggedIn) => Verdict::Pending,
                Some(ClientOutput::Reply(reply)) => {
                    let was_contested = self.lease.is_contested();
                    let (verdict, rival) = self.lease.receive(&reply);
                    if self.lease.is_contested() && !was_contested && !*self.may_dump.borrow() {
                        info!("waiting for another session's lease on the source to expire");
                    }
                    if let Some(rival) = rival {
                        // The node handles this before it hears that the dump may start.
                        let epoch = self.epoch;
                        is_over = self
                            .inbox
                            .source(SourceInput::Rival { epoch, rival })
                            .await
                            .is_err();
                    }
                    verdict
                }
            };
            if verdict != Verdict::Pending {
                self.may_dump.send_replace(true);
            }
            if verdict == Verdict::Held {
                tokio::select! {
                    () = sleep(Duration::from_millis(RENEWAL_MS)) => {}
                    () = self.may_dump.closed() => {}
                }
            }
            is_over |= verdict == Verdict::Unsupported || self.may_dump.is_closed();
            match is_over {
                true => client.quit(),
                false => client.query(&self.lease.statement()),
            }
        }
    }
}
