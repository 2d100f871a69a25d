//! Authenticates logins against the accounts stored in the Raft log.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use kingbus_protocol::accounts::{Account, AllAccounts, PasswordHash};
use kingbus_protocol::auth::{Nonce, Password, Plugin, Verifier};

/// The replicated accounts, shared by all connections of a node.
#[derive(Debug, Default)]
pub struct StoredAccounts(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    all: AllAccounts,
    /// Verifiers for passwords that have been used in a successful login. The stored hash of a
    /// `caching_sha2_password` cannot check a challenge response by itself.
    proved: BTreeMap<String, Verifier>,
}

impl StoredAccounts {
    /// Replaces the accounts, and drops cached verifiers of passwords that no longer exist.
    pub fn set(&self, all: AllAccounts) {
        let mut inner = self.lock();
        let kept = |text: &String| {
            let mut passwords = all.values().flat_map(passwords);
            passwords.any(|kept| kept.text == *text)
        };
        inner.proved.retain(|text, _| kept(text));
        inner.all = all;
    }

    pub fn all(&self) -> AllAccounts {
        self.lock().all.clone()
    }

    /// Whether any stored password requires full authentication (`caching_sha2_password`).
    pub fn needs_full_auth(&self) -> bool {
        let all = self.all();
        let mut passwords = all.values().flat_map(passwords);
        passwords.any(|kept| kept.plugin == Plugin::CachingSha2)
    }

    /// Looks up an account by name.
    pub(super) fn named(&self, name: &[u8]) -> Option<Account> {
        let name = std::str::from_utf8(name).ok()?;
        self.lock().all.get(name).cloned()
    }

    /// Returns the verifier of the password that a challenge response matches. There may be none in
    /// the cache yet.
    pub(super) fn check_response(
        &self,
        account: &Account,
        plugin: Plugin,
        nonce: &Nonce,
        answer: &[u8],
    ) -> Option<Verifier> {
        let inner = self.lock();
        let mut verifiers = passwords(account)
            .filter(|kept| kept.plugin == plugin)
            .filter_map(|kept| match plugin {
                Plugin::Native => Verifier::of_native_text(&kept.text),
                Plugin::CachingSha2 => inner.proved.get(&kept.text).cloned(),
            });
        verifiers.find(|verifier| verifier.check(plugin, nonce, answer))
    }

    /// Whether this is one of the account's passwords. If so, caches a verifier, so that the next
    /// login can use fast authentication.
    pub(super) fn verify_password(&self, account: &Account, password: &Password) -> bool {
        let Some(kept) = passwords(account).find(|kept| kept.is(password)) else {
            return false;
        };
        let mut inner = self.lock();
        // The account may have changed meanwhile.
        if inner
            .all
            .values()
            .flat_map(passwords)
            .any(|one| one == kept)
        {
            let verifier = Verifier::new(password);
            inner.proved.insert(kept.text.clone(), verifier);
        }
        true
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the account's valid passwords: the current one and the retained one.
fn passwords(account: &Account) -> impl Iterator<Item = &PasswordHash> {
    std::iter::once(&account.password).chain(&account.password_before)
}
