//! Authenticates a client, from its handshake response to OK or error 1045.

use std::hint;
use std::sync::Arc;

use kingbus_api::dump::split_until;
use kingbus_binlog::scn::Scn;
use kingbus_clone::Ticket;
use kingbus_protocol::accounts::{self, Privileges, Requires};
use kingbus_protocol::auth::{self, Password, Plugin, ServerKey, Verifier, crypt};

use super::accounts::StoredAccounts;
use super::handshake::{Greeting, Response};

/// The accounts that may log in: those in the configuration and those in the Raft log.
#[derive(Clone, Debug)]
pub struct Account {
    /// The replication account. `None` in a stream that it may not read.
    user: Option<String>,
    verifier: Verifier,
    /// Its second password, which is valid only in this stream.
    stream_verifier: Option<Verifier>,
    operator: Option<(String, Verifier)>,
    stored: Arc<StoredAccounts>,
    tickets: Option<TicketKey>,
}

/// The key from which the passwords of [`Ticket`]s are derived.
#[derive(Clone)]
struct TicketKey([u8; 32]);

impl std::fmt::Debug for TicketKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(secret)")
    }
}

impl Account {
    /// Creates the set with the replication account.
    pub fn new(user: impl Into<String>, password: &Password) -> Account {
        Account {
            user: Some(user.into()),
            verifier: Verifier::new(password),
            stream_verifier: None,
            operator: None,
            stored: Arc::default(),
            tickets: None,
        }
    }

    /// Gives the replication account a second password.
    pub fn and_stream_password(self, password: &Password) -> Account {
        Account {
            stream_verifier: Some(Verifier::new(password)),
            ..self
        }
    }

    /// Adds the admin account.
    pub fn and_operator(self, user: impl Into<String>, password: &Password) -> Account {
        Account {
            operator: Some((user.into(), Verifier::new(password))),
            ..self
        }
    }

    /// Adds the logins for a clone of one backup.
    pub fn and_tickets(self, key: [u8; 32]) -> Account {
        Account {
            tickets: Some(TicketKey(key)),
            ..self
        }
    }

    /// Removes the replication account.
    pub fn without_replication(self) -> Account {
        Account { user: None, ..self }
    }

    /// Adds the accounts in the Raft log.
    pub fn and_stored(self, stored: Arc<StoredAccounts>) -> Account {
        Account { stored, ..self }
    }

    /// Returns the accounts in the Raft log.
    pub fn stored(&self) -> &Arc<StoredAccounts> {
        &self.stored
    }

    /// Returns the names of the accounts in the configuration.
    pub(super) fn configured(&self) -> Vec<String> {
        let operator = self.operator.iter().map(|(name, _)| name);
        self.user.iter().chain(operator).cloned().collect()
    }

    /// Splits a login name such as `repl+until=42`, unless an account has exactly that name.
    pub(super) fn split_until<'a>(&self, name: &'a [u8]) -> (&'a [u8], Option<Scn>) {
        let split = std::str::from_utf8(name).ok().and_then(split_until);
        match split.filter(|_| matches!(self.find(name), Principal::Nobody)) {
            Some((user, last)) => (user.as_bytes(), Some(last)),
            None => (name, None),
        }
    }

    /// Whether a login name is that of an account.
    pub(super) fn has(&self, name: &[u8]) -> bool {
        !matches!(self.find(self.split_until(name).0), Principal::Nobody)
    }

    /// Returns the ticket that a user name stands for, unless an account has that name.
    pub(super) fn ticket(&self, name: &[u8]) -> Option<Ticket> {
        let ticket = Ticket::of_user(name).filter(|_| self.tickets.is_some())?;
        let is_configured = self.configured().iter().any(|user| user.as_bytes() == name);
        (!is_configured && self.stored.named(name).is_none()).then_some(ticket)
    }

    /// Looks up a user. Accounts in the configuration take precedence.
    fn find(&self, name: &[u8]) -> Principal {
        match &self.operator {
            Some((user, verifier)) if user.as_bytes() == name => {
                Principal::Configured(vec![verifier.clone()], Privileges::OF_ADMIN)
            }
            _ if self
                .user
                .as_ref()
                .is_some_and(|user| user.as_bytes() == name) =>
            {
                let verifiers = [&self.verifier].into_iter().chain(&self.stream_verifier);
                Principal::Configured(verifiers.cloned().collect(), Privileges::OF_REPLICA)
            }
            // It has no privileges. Only COM_CLONE looks at what it is for.
            _ if let Some((ticket, key)) = self.ticket(name).zip(self.tickets.as_ref()) => {
                let password = Password::new(ticket.password(&key.0).as_bytes());
                Principal::Configured(vec![Verifier::new(&password)], Privileges::default())
            }
            _ => self
                .stored
                .named(name)
                .map_or(Principal::Nobody, |account| {
                    Principal::Stored(Box::new(account))
                }),
        }
    }
}

/// The account that a client is logging in as.
#[derive(Debug)]
enum Principal {
    Configured(Vec<Verifier>, Privileges),
    Stored(Box<accounts::Account>),
    Nobody,
}

/// Some clients send an empty password with its final NUL.
const NO_PASSWORD: &[u8] = &[0];

/// Length of a `mysql_native_password` response.
const NATIVE_ANSWER_LEN: usize = 20;

/// The state of one login. An unknown user and a wrong password follow the same path.
#[derive(Debug)]
pub(super) struct Login {
    account: Arc<Account>,
    key: Option<Arc<ServerKey>>,
    scramble: auth::Nonce,
    who: Principal,
    /// The account requirement (TLS, certificate) that the connection satisfies.
    secured: Requires,
    state: State,
    /// The password that the client has proved with `mysql_native_password`.
    native_password: Option<Verifier>,
}

/// The next packet expected from the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The challenge response after a plugin switch.
    Answer(Plugin),
    /// The cleartext password, over TLS.
    Password,
    /// The encrypted password, or a request for the key before it.
    KeyRequestOrPassword,
    /// The encrypted password.
    EncryptedPassword,
}

/// The outcome of a client packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Send this and wait for the client.
    Ask(Vec<u8>),
    /// Logged in; `fast` says that [`auth::FAST_AUTH_OK`] goes before the OK.
    Accepted { fast: bool },
    /// Error 1045.
    Denied { with_password: bool },
}

impl Login {
    /// Starts a login with this handshake response.
    pub(super) fn begin(
        account: Arc<Account>,
        key: Option<Arc<ServerKey>>,
        greeting: &Greeting,
        response: &Response<'_>,
        secured: Requires,
    ) -> (Login, Step) {
        let mut login = Login {
            who: account.find(account.split_until(response.user).0),
            account,
            key,
            scramble: greeting.scramble,
            secured,
            native_password: None,
            state: State::Answer(Plugin::CachingSha2),
        };
        let step = login.first(response);
        (login, step)
    }

    /// Returns the account's privileges.
    pub(super) fn rights(&self) -> Privileges {
        match &self.who {
            Principal::Configured(_, rights) => *rights,
            Principal::Stored(account) => account.rights,
            Principal::Nobody => Privileges::default(),
        }
    }

    /// See [`Verifier::certificate_proof`]. Only a client that has logged in may get it.
    pub(super) fn certificate_proof(&self, fingerprint: &[u8; 32]) -> Option<String> {
        Some(
            self.native_password
                .as_ref()?
                .certificate_proof(&self.scramble, fingerprint),
        )
    }

    fn first(&mut self, response: &Response<'_>) -> Step {
        let Some(name) = response.plugin else {
            return self.check(Plugin::Native, response.answer);
        };
        let named = Plugin::from_name(name);
        let kept = match &self.who {
            Principal::Stored(account) => Some(account.password.plugin),
            Principal::Configured(..) | Principal::Nobody => None,
        };
        match (named, kept) {
            (_, Some(kept)) if named != Some(kept) => self.switch(kept),
            // The client sends no response if it sees that the challenge is for another plugin.
            (Some(Plugin::Native), _) if response.answer.len() != NATIVE_ANSWER_LEN => {
                self.switch(Plugin::Native)
            }
            (Some(plugin), _) => self.check(plugin, response.answer),
            (None, _) => self.switch(Plugin::CachingSha2),
        }
    }

    /// Handles the next client packet.
    pub(super) fn receive(&mut self, payload: &[u8]) -> Step {
        match (self.state, &self.key) {
            (State::Answer(plugin), _) => self.check(plugin, payload),
            (State::Password, _) => {
                let password = payload.strip_suffix(&[0]).unwrap_or(payload);
                let right = self.is_password(&Password::new(password));
                self.verdict(right, false, true)
            }
            (State::KeyRequestOrPassword, Some(key)) if payload == auth::PUBLIC_KEY_REQUEST => {
                let packet = auth::public_key(key.public_pem());
                self.state = State::EncryptedPassword;
                Step::Ask(packet)
            }
            (State::KeyRequestOrPassword | State::EncryptedPassword, Some(key)) => {
                let password = key.decrypt_password(&self.scramble, payload);
                let right = password.is_some_and(|p| self.is_password(&p));
                self.verdict(right, false, true)
            }
            (State::KeyRequestOrPassword | State::EncryptedPassword, None) => {
                unreachable!("this exchange begins only with a key")
            }
        }
    }

    fn is_password(&self, password: &Password) -> bool {
        match &self.who {
            Principal::Configured(verifiers, _) => verifiers
                .iter()
                .any(|verifier| verifier.check_password(password)),
            Principal::Stored(account) => self.account.stored.verify_password(account, password),
            Principal::Nobody if password.as_bytes().len() > crypt::PASSWORD_BYTES_MAX => false,
            Principal::Nobody => {
                // Take as long as for an existing user.
                hint::black_box(crypt::make(password.as_bytes(), [0; crypt::SALT_LEN]));
                false
            }
        }
    }

    fn switch(&mut self, plugin: Plugin) -> Step {
        self.state = State::Answer(plugin);
        Step::Ask(auth::switch_request(plugin, &self.scramble))
    }

    /// Checks a challenge response.
    fn check(&mut self, plugin: Plugin, answer: &[u8]) -> Step {
        let answer = if answer == NO_PASSWORD { &[] } else { answer };
        let matched = match &self.who {
            Principal::Configured(verifiers, _) => verifiers
                .iter()
                .find(|verifier| verifier.check(plugin, &self.scramble, answer))
                .cloned(),
            Principal::Stored(account) => {
                let stored = &self.account.stored;
                stored.check_response(account, plugin, &self.scramble, answer)
            }
            Principal::Nobody => {
                let verifier = &self.account.verifier;
                hint::black_box(verifier.check(plugin, &self.scramble, answer));
                None
            }
        };
        let right = matched.is_some();
        self.native_password = matched.filter(|_| plugin == Plugin::Native);
        let fast = plugin == Plugin::CachingSha2 && !answer.is_empty();
        if fast && !right {
            // Request full authentication, as MySQL does on a cache miss.
            let exchange = match (&self.key, self.secured >= Requires::Tls) {
                (_, true) if self.account.stored.needs_full_auth() => Some(State::Password),
                (Some(_), false) => Some(State::KeyRequestOrPassword),
                _ => None,
            };
            if let Some(state) = exchange {
                self.state = state;
                return Step::Ask(auth::FULL_AUTH_NEEDED.to_vec());
            }
        }
        self.verdict(right, fast, !answer.is_empty())
    }

    fn verdict(&self, right: bool, fast: bool, with_password: bool) -> Step {
        let requires = match &self.who {
            Principal::Stored(account) => account.requires,
            Principal::Configured(..) | Principal::Nobody => Requires::Nothing,
        };
        match right && self.secured >= requires {
            true => Step::Accepted { fast },
            false => Step::Denied { with_password },
        }
    }
}
