//! Handles a client's TLS handshake and login.

use std::time::Duration;

use bytes::Bytes;
use kingbus_api::streams::DEFAULT;
use kingbus_host::Absence;
use kingbus_platform::lobby::Ticket;
use kingbus_platform::tls;
use kingbus_server::{Input, Route};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::info;

use super::super::client_writer::ClientWriter;
use super::super::login_throttle::Refused;
use super::super::split_stream;
use super::{CloseReason, Connection, LOGIN_MAX};

/// The connection limit that a connection counts against, until dropped.
pub(super) enum ConnectionSlot {
    PendingLogin(#[expect(dead_code, reason = "only held")] Ticket),
    LoggedIn(#[expect(dead_code, reason = "only held")] OwnedSemaphorePermit),
}

impl Connection<'_> {
    /// Moves the connection to the stream that its login names.
    pub(super) async fn route(&mut self, name: &String) -> Route {
        let choice = self.choice.expect("only a shared port routes");
        if name != self.port.name() {
            self.port = match self.port.find_stream(name) {
                Ok(port) => choice.get_or_init(|| port),
                Err(Absence::Unknown(_)) => return Route::Unknown,
                Err(Absence::Elsewhere(text)) => return Route::Unavailable(text),
            };
            self.place.move_to(&self.port.clients);
        }
        self.choice = None;
        match self.port.greeting(self.place.number(), &self.access) {
            Ok(greeting) => Route::To {
                identity: self.port.identity,
                account: self.port.account(),
                key: self.port.password_key().await,
                greeting: Box::new(greeting),
            },
            Err(text) if name == DEFAULT => {
                Route::Unavailable(format!("{text}. For another stream, log in as USER@STREAM"))
            }
            Err(text) => Route::Unavailable(format!("stream '{name}': {text}")),
        }
    }

    /// Takes a connection slot for an authenticated client. Returns false if there is none.
    pub(super) async fn log_in(&mut self) -> bool {
        let (denials, address) = (&self.port.denials, self.address);
        wait(denials.logged_in(address, Instant::now())).await;
        if let ConnectionSlot::PendingLogin(_) = self.counts_as {
            let Ok(place) = self.port.places.clone().try_acquire_owned() else {
                info!("client {address} refused: replicas.connections_max is reached");
                return false;
            };
            self.counts_as = ConnectionSlot::LoggedIn(place);
        }
        true
    }

    /// Records a failed login, and delays the response after repeated failures.
    pub(super) async fn denied(&self, text: &str) {
        let denials = &self.port.denials;
        wait(denials.denied(self.address, text, Instant::now())).await;
    }

    pub(super) async fn encrypt(
        &mut self,
        line: &mut ClientWriter,
        begun: Bytes,
    ) -> Result<(), CloseReason> {
        let acceptor = self.access.acceptor.as_ref().expect("it was offered");
        let encrypting = split_stream::encrypt(&mut self.stream, &mut line.stream, begun, acceptor);
        let agreed = timeout_at(self.began + LOGIN_MAX, encrypting).await;
        let agreed = agreed.map_err(|_| CloseReason("the TLS handshake timed out".to_owned()))?;
        let agreed = agreed.map_err(|error| {
            let outdated = tls::outdated_client(&error).map(str::to_owned);
            if let Some(text) = outdated.or_else(|| tls::wrong_certificate(&error)) {
                let denials = &self.port.denials;
                denials.refused(self.address, Refused::Certificate, &text, Instant::now());
            }
            CloseReason(format!("the TLS handshake failed: {error}"))
        })?;
        line.session.step(Input::Encrypted {
            version: agreed.version,
            cipher: agreed.cipher,
            subject: agreed.subject,
            fingerprint: acceptor.fingerprint,
        });
        Ok(())
    }
}

async fn wait(delay: Duration) {
    // Even a zero-length sleep takes time.
    if !delay.is_zero() {
        sleep(delay).await;
    }
}
