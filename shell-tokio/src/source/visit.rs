//! Carries the statements of one reconciler visit to a MySQL server, and the replies back.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::BytesMut;
use kingbus_core::api::streams::login_name;
use kingbus_core::failover::mysql::{
    Conversation, Details, Next, Observation, StoreAccount, Visit, VisitResult,
};
use kingbus_core::log::state::catalog::SourceDefinition;
use kingbus_core::source::{Client, ClientOutput};
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use super::tasks::Permit;
use super::{CloseReason, Identity, SourceStream, connect, lost, settings, unencrypted};
use crate::config::Config;
use crate::tls::Stream;

const READ_BYTES: usize = 16 << 10;

struct Visitor<'a> {
    identity: &'a Identity,
    config: &'a Config,
    visit: &'a Visit,
    /// `None` for an inspection, which changes nothing.
    permit: Option<&'a mut Permit>,
    /// Whether the server has sent anything.
    answered: bool,
}

/// Observes a server and its settings without changing anything.
pub async fn inspect(
    identity: &Identity,
    config: &Config,
    server: &SourceDefinition,
) -> Result<Observation, String> {
    let visit = Visit {
        change: None,
        details: Details::default(),
    };
    let result = run(identity, config, server, &visit, None).await;
    result.observed.map_err(|unobserved| unobserved.text)
}

pub(super) async fn run(
    identity: &Identity,
    config: &Config,
    server: &SourceDefinition,
    visit: &Visit,
    permit: Option<&mut Permit>,
) -> Box<VisitResult> {
    let mut visitor = Visitor {
        identity,
        config,
        visit,
        permit,
        answered: false,
    };
    let attempts = async {
        match (visitor.attempt(server).await, unencrypted(server)) {
            (Err(CloseReason::NotEncrypted(_)), Some(server)) => visitor.attempt(&server).await,
            (result, _) => result,
        }
    };
    let text = match timeout(Duration::from_millis(visit.timeout_ms()), attempts).await {
        Ok(Ok(result)) => return result,
        Ok(Err(reason)) => reason.failure().text,
        Err(_) => format!("no response within {} s", visit.timeout_ms() / 1_000),
    };
    Box::new(VisitResult::interrupted(visitor.answered, &text))
}

impl Visitor<'_> {
    async fn attempt(
        &mut self,
        server: &SourceDefinition,
    ) -> Result<Box<VisitResult>, CloseReason> {
        let stream = connect(&format!("{}:{}", server.host, server.port)).await?;
        let local = stream.local_addr().map_err(lost)?;
        // A password that this node cannot decrypt says nothing about the server's health.
        let settings = settings(self.identity, server).inspect_err(|_| self.answered = true)?;
        let mut client = Client::new(settings);
        let mut conversation = Conversation::new(self.visit, &self.store_account(local));
        if self.permit.is_none() {
            conversation.include_settings();
        }
        let mut wire = SourceStream {
            stream: Stream::Plain(stream),
            definition: server,
            keys: &self.identity.keys,
        };
        let mut input = BytesMut::new();
        loop {
            match client.poll() {
                Some(ClientOutput::Send(bytes)) => wire.send(&bytes).await.map_err(lost)?,
                Some(ClientOutput::Encrypt) => wire.encrypt().await?,
                Some(output @ (ClientOutput::LoggedIn | ClientOutput::Reply(_))) => {
                    if let ClientOutput::Reply(reply) = output {
                        conversation.receive(reply);
                    }
                    if let Some(result) = self.advance(&mut conversation, &mut client).await {
                        if let Some(ClientOutput::Send(quit)) = client.poll() {
                            let _ = wire.send(&quit).await;
                        }
                        return Ok(result);
                    }
                }
                None => {
                    input.reserve(READ_BYTES);
                    if wire.stream.read_buf(&mut input).await.map_err(lost)? == 0 {
                        return Err(lost("the server closed the connection"));
                    }
                    self.answered = true;
                    client.receive(&mut input).map_err(lost)?;
                }
            }
        }
    }

    /// Gives the client its next command, and returns the result if that is the last.
    async fn advance(
        &mut self,
        conversation: &mut Conversation,
        client: &mut Client,
    ) -> Option<Box<VisitResult>> {
        loop {
            match conversation.advance() {
                Next::AwaitPermit => conversation.permit(match &mut self.permit {
                    Some(permit) => permit.request().await,
                    None => false,
                }),
                Next::Query(statement) => {
                    client.query(&statement);
                    return None;
                }
                Next::Done(result) => {
                    client.quit();
                    return Some(result);
                }
            }
        }
    }

    /// Returns how the server reaches this node: at the address that the MySQL port is bound to, or
    /// else at the one from which this connection comes.
    fn store_account(&self, local: SocketAddr) -> StoreAccount {
        let replicas = &self.config.replicas;
        let bound = replicas
            .listen
            .parse()
            .ok()
            .map(|address: SocketAddr| address.ip());
        StoreAccount {
            host: bound
                .filter(|ip| !ip.is_unspecified())
                .unwrap_or(local.ip())
                .to_string(),
            port: self.identity.port,
            user: login_name(&replicas.user, self.config.stream_name()),
            password: replicas.password.reveal().to_owned(),
        }
    }
}
