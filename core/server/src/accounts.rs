//! The accounts of the log, as logins see them.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use kingbus_protocol::accounts::{Account, AllAccounts, Kept};
use kingbus_protocol::auth::{Nonce, Password, Plugin, Verifier};

/// Shared by all connections of a node.
#[derive(Debug, Default)]
pub struct StoredAccounts(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    all: AllAccounts,
    /// What checks an answer to a challenge, of passwords that somebody has logged in with: what is kept of a
    /// `caching_sha2_password` cannot.
    proved: BTreeMap<String, Verifier>,
}

impl StoredAccounts {
    /// The log has these from now on.
    pub fn set(&self, all: AllAccounts) {
        let mut inner = self.lock();
        let kept = |text: &String| {
            let mut passwords = all.values().flat_map(passwords);
            passwords.any(|kept| kept.text == *text)
        };
        inner.proved.retain(|text, _| kept(text));
        inner.all = all;
    }

    /// All of them.
    pub fn all(&self) -> AllAccounts {
        self.lock().all.clone()
    }

    /// Whether a password is kept that only the whole exchange can check.
    pub fn need_exchange(&self) -> bool {
        let all = self.all();
        let mut passwords = all.values().flat_map(passwords);
        passwords.any(|kept| kept.plugin == Plugin::CachingSha2)
    }

    /// The account of this name.
    pub(super) fn named(&self, name: &[u8]) -> Option<Account> {
        let name = std::str::from_utf8(name).ok()?;
        self.lock().all.get(name).cloned()
    }

    /// Whether an answer shows knowledge of a password of this account, as far as that can be told.
    pub(super) fn answered(
        &self,
        account: &Account,
        plugin: Plugin,
        nonce: &Nonce,
        answer: &[u8],
    ) -> bool {
        let inner = self.lock();
        let mut verifiers = passwords(account)
            .filter(|kept| kept.plugin == plugin)
            .filter_map(|kept| match plugin {
                Plugin::Native => Verifier::of_native_text(&kept.text),
                Plugin::CachingSha2 => inner.proved.get(&kept.text).cloned(),
            });
        verifiers.any(|verifier| verifier.check(plugin, nonce, answer))
    }

    /// Whether this is a password of the account. The next answer to a challenge is enough then.
    pub(super) fn proves(&self, account: &Account, password: &Password) -> bool {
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

/// The passwords that count.
fn passwords(account: &Account) -> impl Iterator<Item = &Kept> {
    std::iter::once(&account.password).chain(&account.password_before)
}
