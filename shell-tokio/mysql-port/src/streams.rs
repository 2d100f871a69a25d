//! Gives each stream its side of the MySQL port, and optionally a port of its own.

use std::sync::Arc;

use kingbus_api::streams::DEFAULT;
use kingbus_archive_storage::Archive;
use kingbus_host::Absence;
use kingbus_platform::os::TcpListener;
use kingbus_server::{Account, Greeting, Identity};
use kingbus_store::node::event_log::stream_span;
use kingbus_store::node::inbox::Inbox;
use tracing::Span;

use super::access::Access;
use super::{Port, accept};
use crate::access::in_stream;

impl Port {
    /// Returns another stream's side of this port. It shares the limits and the threads, and nothing else.
    pub fn for_stream(
        &self,
        name: &str,
        identity: Identity,
        inbox: Inbox,
        archive: Archive,
    ) -> Port {
        let (access, limits) = (self.access.clone(), (0, self.budget.clone()));
        Port {
            stream: Some((name.to_owned(), Arc::default())),
            places: self.places.clone(),
            listings: self.listings.clone(),
            pending_logins: self.pending_logins.clone(),
            denials: self.denials.clone(),
            password_key: self.password_key.clone(),
            acceptor: self.acceptor.clone(),
            ..Port::new(
                identity,
                access,
                limits,
                inbox,
                self.keys.clone(),
                self.place.1,
                archive,
            )
        }
    }

    pub(crate) fn name(&self) -> &str {
        self.stream.as_ref().map_or(DEFAULT, |(name, _)| name)
    }

    pub(crate) fn span(&self) -> Span {
        self.stream
            .as_ref()
            .map_or_else(Span::none, |(name, _)| stream_span(name))
    }

    /// Accepts connections for this stream alone.
    pub async fn listen_alone(self: Arc<Self>, listener: TcpListener) {
        loop {
            let (stream, address) = accept(&listener).await;
            if self
                .acceptor
                .wait()
                .await
                .send((self.clone(), stream, address))
                .await
                .is_err()
            {
                return;
            }
        }
    }

    /// Ends all connections and dumps of a stream that is being closed.
    pub fn disconnect_all(&self) {
        self.clients.kill_all();
        let dumps = std::mem::take(&mut *self.registry.dumps());
        drop(dumps);
    }

    /// Returns the accounts that may log in to this stream.
    pub fn account(&self) -> Arc<Account> {
        let access = self.access.borrow();
        let account = match &self.stream {
            None => (*access.account).clone(),
            Some((name, stored)) => in_stream(
                access.stream_account.clone(),
                &access.password,
                name,
                stored.clone(),
            ),
        };
        Arc::new(account.and_tickets(self.keys.ticket_key()))
    }

    /// Returns the greeting, and whether the login chooses among several streams. If it does, a stream
    /// that is not served can only be refused afterwards.
    pub(crate) fn first_greeting(
        &self,
        connection_id: u32,
        access: &Access,
    ) -> (Result<Greeting, String>, bool) {
        let (own, host) = (self.greeting(connection_id, access), self.host.lock());
        let is_shared = host.view().has_streams();
        let greeting = own.or_else(|text| match is_shared {
            true => Ok(self.plain_greeting(
                connection_id,
                access,
                host.view().usual_version().unwrap_or(VERSION_DEFAULT),
            )),
            false => Err(text),
        });
        (greeting, is_shared)
    }

    pub(crate) fn find_stream(&self, name: &String) -> Result<Arc<Port>, Absence> {
        self.streams
            .get(name)
            .ok_or_else(|| self.host.lock().view().absence(name, |node| &node.mysql))
    }
}

/// Announced while no stream has had a source, when every login is refused.
const VERSION_DEFAULT: &str = "8.4.0";
