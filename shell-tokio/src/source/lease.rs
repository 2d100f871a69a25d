//! Runs the session that holds this cluster's [`Lease`] on the source.

use std::time::Duration;

use bytes::BytesMut;
use kingbus_core::base::types::Epoch;
use kingbus_core::log::state::catalog::SourceDefinition;
use kingbus_core::node::io::SourceInput;
use kingbus_core::source::lease::{Claim, Lease, Step};
use kingbus_core::source::{Client, ClientOutput};
use tokio::io::AsyncReadExt;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{CONNECT_TIMEOUT, CloseReason, Identity, SourceStream, connect, lost, settings};
use crate::node::inbox::Inbox;
use crate::tls::Stream;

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
    let lease = Lease::new(claim);
    let (may_dump, receiver) = watch::channel(lease.may_dump());
    let holder = Holder {
        lease,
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
        while let Err(reason) = self.session().await {
            let step = self.lease.session_failed(&reason.failure().text);
            if !self.take(step).await {
                return;
            }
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
            match client.poll() {
                Some(ClientOutput::Send(bytes)) => wire.send(&bytes).await.map_err(lost)?,
                Some(ClientOutput::Encrypt) => wire.encrypt().await?,
                Some(ClientOutput::LoggedIn) => client.query(&self.lease.statement()),
                Some(ClientOutput::Reply(reply)) => {
                    let step = self.lease.receive(&reply);
                    is_over = !self.take(step).await;
                    match is_over {
                        true => client.quit(),
                        false => client.query(&self.lease.statement()),
                    }
                }
                None if is_over => return Ok(()),
                None => match timeout(CONNECT_TIMEOUT, wire.stream.read_buf(&mut input)).await {
                    Ok(Ok(0)) => return Err(lost("the server closed the connection")),
                    Ok(Ok(_)) => client.receive(&mut input).map_err(lost)?,
                    Ok(Err(error)) => return Err(lost(error)),
                    Err(_) => return Err(lost("timed out")),
                },
            }
        }
    }

    /// Carries out a step, and returns whether to continue.
    async fn take(&self, step: Step) -> bool {
        if let Some(report) = step.report {
            let epoch = self.epoch;
            // If the node has stopped, the connection ends too.
            let _ = self
                .inbox
                .source(SourceInput::Lease { epoch, report })
                .await;
        }
        self.may_dump.send_replace(self.lease.may_dump());
        match step.pause_ms {
            Some(0) => !self.may_dump.is_closed(),
            Some(ms) => timeout(Duration::from_millis(ms), self.may_dump.closed())
                .await
                .is_err(),
            None => false,
        }
    }
}
