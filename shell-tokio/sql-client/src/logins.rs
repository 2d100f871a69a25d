//! Shares each account's [`LoginBackoff`] between all connections of this process.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kingbus_log::state::catalog::SourceDefinition;
use kingbus_log::state::failover_state::Server;
use kingbus_platform::secret::Keys;
use kingbus_source::{Failure, LoginBackoff, Misconfiguration};
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};
use tokio::time::Instant;

use crate::known_servers;

/// More than the sources and candidates of all streams.
const ACCOUNTS_MAX: usize = 16_384;

/// An address, a user and the hash of a password.
type Account = (Server, String, u64);

/// The accounts whose logins are being rejected. A new value delays nothing, which suits an operator's
/// command that connects once.
#[derive(Clone, Debug, Default)]
pub struct Logins(Arc<Mutex<BTreeMap<Account, Rejected>>>);

#[derive(Debug)]
struct Rejected {
    backoff: LoginBackoff,
    since: Instant,
    /// Held during a login, so that the end of a pause costs only one failure.
    turn: Arc<AsyncMutex<()>>,
}

/// A login in progress. Dropping it means that the server did not decide.
pub struct Login {
    logins: Logins,
    account: Account,
    _turn: Option<OwnedMutexGuard<()>>,
}

impl Logins {
    /// Allows a login, or repeats the latest rejection.
    pub async fn begin(&self, server: &SourceDefinition, keys: &Keys) -> Result<Login, Failure> {
        let mut hasher = DefaultHasher::new();
        let password = keys.open(&server.password).ok();
        password
            .as_ref()
            .map(|password| password.reveal())
            .hash(&mut hasher);
        let account = (server.server(), server.user.clone(), hasher.finish());
        let turn = self.lock().get(&account).map(|one| one.turn.clone());
        let turn = match turn {
            Some(turn) => Some(turn.lock_owned().await),
            None => None,
        };
        if let Some(one) = self.lock().get(&account) {
            one.backoff.check(one.now_ms())?;
        }
        Ok(Login {
            logins: self.clone(),
            account,
            _turn: turn,
        })
    }

    pub fn end_pauses(&self) {
        self.lock()
            .values_mut()
            .for_each(|one| one.backoff.end_pause());
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Account, Rejected>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Rejected {
    fn now_ms(&self) -> u64 {
        self.since.elapsed().as_millis() as u64
    }
}

impl Login {
    pub fn succeeded(self) {
        self.logins.lock().remove(&self.account);
    }

    pub fn failed(self, failure: &mut Failure) {
        if let Some(Misconfiguration::NoCa | Misconfiguration::OtherCa) = failure.cause {
            let server = &self.account.0;
            failure.text = failure.text.replace("HOST:PORT", &server.to_string());
            known_servers::lock().set_problem(server, Some(&failure.text));
        }
        let mut all = self.logins.lock();
        let mut one = all.remove(&self.account).unwrap_or_else(|| Rejected {
            backoff: LoginBackoff::default(),
            since: Instant::now(),
            turn: Arc::default(),
        });
        one.backoff.failed(failure, one.now_ms());
        if all.len() == ACCOUNTS_MAX {
            all.pop_first();
        }
        if one.backoff.is_failing() {
            all.insert(self.account, one);
        }
    }
}
