//! Chooses the stream of a connection by its login name, `USER@STREAM`. That is the only field which
//! every replica and binlog reader can set.

use std::sync::Arc;

use kingbus_api::dump::split_until;
use kingbus_binlog::Flavor;

use super::{Identity, NOT_SERVING, Output, Phase, Session};
use crate::ServerKey;
use crate::answer::SessionState;
use crate::handshake::{self, Greeting, Response};
use crate::login::Account;
use crate::result::SqlError;

/// The reply to [`Output::Route`].
#[derive(Clone, Debug)]
pub enum Route {
    /// The login continues with this stream's identity, accounts and source.
    To {
        identity: Identity,
        account: Arc<Account>,
        key: Option<Arc<ServerKey>>,
        greeting: Box<Greeting>,
    },
    /// There is no such stream. The login fails like that of an unknown user.
    Unknown,
    /// This node does not serve the stream, for this reason.
    Unavailable(String),
}

/// Splits `USER@STREAM`. A suffix such as `+until=42` may follow either part, and stays with the user.
fn split(name: &[u8]) -> Option<(String, &str)> {
    let (user, rest) = str::from_utf8(name).ok()?.rsplit_once('@')?;
    let stream = split_until(rest).map_or(rest, |(stream, _)| stream);
    Some((format!("{user}{}", &rest[stream.len()..]), stream))
}

impl Session {
    /// Names the stream that the port belongs to. If `is_shared`, a login may choose another one.
    pub fn set_stream(&mut self, name: &str, is_shared: bool) {
        (self.stream, self.is_shared) = (name.to_owned(), is_shared);
    }

    /// Asks the shell for the stream of a first login. An account with exactly that name comes first.
    pub(super) fn route(&mut self, payload: &[u8], response: &Response<'_>) {
        let named = split(response.user).filter(|_| !self.account.has(response.user));
        let stream = named.map_or(&*self.stream, |(_, stream)| stream).to_owned();
        self.outputs.push_back(Output::Route(stream.clone()));
        self.phase = Phase::Routing(stream, payload.to_vec());
    }

    pub(super) fn routed(&mut self, route: Route) {
        let (Phase::Routing(stream, payload), Some(sent)) = (&mut self.phase, &self.greeting)
        else {
            return;
        };
        let payload = std::mem::take(payload);
        let response = handshake::parse_response(&payload, sent).expect("it was parsed before");
        match route {
            // A MariaDB replica that is greeted by MySQL silently turns GTIDs off.
            Route::To { greeting, .. }
                if Flavor::of(&greeting.version) != Flavor::of(&sent.version)
                    && !(Flavor::of(&sent.version).is_mariadb()
                        && response.is_mysql_binlog_reader()) =>
            {
                let (own, announced) = (Flavor::of(&greeting.version), Flavor::of(&sent.version));
                let text = format!(
                    "Stream '{stream}' has a {own} source, but this port serves {announced} clients. Connect \
                     to the stream's own port, which `kingbus streams set {stream} --listen-port` sets."
                );
                return self.fail(SqlError::new(NOT_SERVING, "08S01", text));
            }
            Route::To {
                identity,
                account,
                key,
                greeting,
            } => {
                let encryption = self.conversation.encryption.take();
                self.conversation = SessionState::new(identity, Some(&greeting));
                self.conversation.encryption = encryption;
                (self.stream, self.account, self.key) = (std::mem::take(stream), account, key);
            }
            Route::Unknown => {}
            Route::Unavailable(text) => {
                return self.fail(SqlError::new(NOT_SERVING, "08S01", text));
            }
        }
        self.log_in(&response);
    }

    /// Returns a login name without the name of this connection's stream.
    pub(super) fn without_stream(&self, name: &[u8]) -> Vec<u8> {
        match split(name) {
            Some((user, stream)) if stream == self.stream && !self.account.has(name) => {
                user.into_bytes()
            }
            Some(_) | None => name.to_vec(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_follows_the_last_at_sign() {
        assert_eq!(split(b"repl"), None);
        assert_eq!(
            split(b"me@example.com@a"),
            Some(("me@example.com".to_owned(), "a"))
        );
        for name in ["repl+until=7@a", "repl@a+until=7"] {
            assert_eq!(
                split(name.as_bytes()),
                Some(("repl+until=7".to_owned(), "a"))
            );
        }
    }
}
