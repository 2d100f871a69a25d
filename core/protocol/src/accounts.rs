//! Defines the MySQL accounts that are replicated through the Raft log, so that every node accepts
//! the same logins. Passwords are stored only as MySQL's own hashes, so that accounts can be copied
//! from a MySQL server.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use kingbus_base::invalid::InvalidValue;
use serde::{Deserialize, Serialize};

use crate::auth::crypt::{self, SALT_LEN};
use crate::auth::{Password, Plugin, Verifier};

/// Maximum number of accounts.
const ACCOUNTS_MAX: usize = 1000;

/// The privileges of an account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredPrivileges", into = "StoredPrivileges")]
pub struct Privileges {
    /// Read the binlog: REPLICATION SLAVE.
    pub replicate: bool,
    /// View the status of kingbus and its source: REPLICATION CLIENT.
    pub monitor: bool,
    /// Purge, pause, configure the source, and manage accounts.
    pub admin: bool,
    /// Pass statements through to the query server: SELECT.
    pub query: bool,
    /// Clone a backup, with all its rows and password hashes: CLONE_ADMIN.
    pub clone: bool,
}

/// Cluster version 2 stores three booleans. Version 4 adds `query` as the second bit of the last one, and
/// version 7 `clone` as the third.
#[derive(Serialize, Deserialize)]
struct StoredPrivileges(bool, bool, u8);

impl From<Privileges> for StoredPrivileges {
    fn from(all: Privileges) -> StoredPrivileges {
        StoredPrivileges(
            all.replicate,
            all.monitor,
            u8::from(all.admin) | u8::from(all.query) << 1 | u8::from(all.clone) << 2,
        )
    }
}

impl From<StoredPrivileges> for Privileges {
    fn from(StoredPrivileges(replicate, monitor, bits): StoredPrivileges) -> Privileges {
        Privileges {
            replicate,
            monitor,
            admin: bits & 1 != 0,
            query: bits & 2 != 0,
            clone: bits & 4 != 0,
        }
    }
}

impl Privileges {
    /// The privileges of a replication account.
    pub const OF_REPLICA: Privileges = Privileges {
        replicate: true,
        monitor: true,
        admin: false,
        query: false,
        clone: false,
    };
    /// The privileges of the administrator in the configuration file.
    pub const OF_ADMIN: Privileges = Privileges {
        query: false,
        ..Privileges::ALL
    };

    /// What `GRANT ALL` gives. `clone` has to be named.
    pub const ALL: Privileges = Privileges {
        replicate: true,
        monitor: true,
        admin: true,
        query: true,
        clone: false,
    };

    /// Parses the names that the admin API uses.
    pub fn named(names: &[String]) -> Result<Privileges, InvalidValue> {
        let mut all = Privileges::default();
        for name in names {
            match name.as_str() {
                "replicate" => all.replicate = true,
                "monitor" => all.monitor = true,
                "query" => all.query = true,
                "clone" => all.clone = true,
                "admin" => all.admin = true,
                other => {
                    return Err(InvalidValue::new(format!(
                        "unknown privilege `{other}`; expected replicate, monitor, query, clone or admin"
                    )));
                }
            }
        }
        Ok(all)
    }

    pub fn names(self) -> Vec<String> {
        let all = [
            (self.replicate, "replicate"),
            (self.monitor, "monitor"),
            (self.query, "query"),
            (self.clone, "clone"),
            (self.admin, "admin"),
        ];
        let held = all.into_iter().filter(|(is_held, _)| *is_held);
        held.map(|(_, name)| name.to_owned()).collect()
    }

    pub fn without(mut self, others: Privileges) -> Privileges {
        self.change(others, false);
        self
    }

    fn change(&mut self, of: Privileges, to: bool) {
        for (right, is_meant) in [
            (&mut self.replicate, of.replicate),
            (&mut self.monitor, of.monitor),
            (&mut self.admin, of.admin),
            (&mut self.query, of.query),
            (&mut self.clone, of.clone),
        ] {
            *right = if is_meant { to } else { *right };
        }
    }
}

/// The REQUIRE clause of an account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Requires {
    /// No requirement.
    #[default]
    Nothing,
    /// TLS.
    Tls,
    /// TLS with a client certificate.
    Certificate,
}

/// A password hash.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordHash {
    /// The authentication plugin.
    pub plugin: Plugin,
    /// The `authentication_string` of MySQL.
    pub text: String,
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}(secret)", self.plugin.name())
    }
}

impl PasswordHash {
    /// Hashes a password with a random salt.
    pub fn of(plugin: Plugin, password: &Password, salt: [u8; SALT_LEN]) -> PasswordHash {
        let text = match plugin {
            Plugin::CachingSha2 => crypt::make(password.as_bytes(), salt),
            Plugin::Native => Verifier::new(password).native_text(),
        };
        PasswordHash { plugin, text }
    }

    /// Validates and wraps a hash copied from another server.
    pub fn copied(plugin: Plugin, text: String) -> Result<PasswordHash, InvalidValue> {
        match plugin {
            Plugin::CachingSha2 => crypt::check(&text)?,
            Plugin::Native if Verifier::of_native_text(&text).is_none() => {
                let text = "is not a mysql_native_password hash, which is `*` followed by 40 hexadecimal \
                            digits";
                return Err(InvalidValue::new(text));
            }
            Plugin::Native => {}
        }
        Ok(PasswordHash { plugin, text })
    }

    /// Whether the password matches this hash.
    pub fn is(&self, password: &Password) -> bool {
        match self.plugin {
            Plugin::CachingSha2 => crypt::is(&self.text, password.as_bytes()),
            Plugin::Native => Verifier::new(password).native_text() == self.text,
        }
    }
}

/// An account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// The current password.
    pub password: PasswordHash,
    /// The retained password, still valid while clients move to the new one.
    pub password_before: Option<PasswordHash>,
    /// The account's privileges.
    pub rights: Privileges,
    /// The account's TLS requirement.
    pub requires: Requires,
}

/// All accounts by name, shared between connections.
pub type AllAccounts = Arc<BTreeMap<String, Account>>;

/// A change to one account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountChange {
    /// The account name.
    pub name: String,
    /// The operation.
    pub what: AccountOperation,
}

/// An operation on an account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountOperation {
    /// CREATE USER.
    Create {
        /// The account.
        account: Account,
        /// IF NOT EXISTS: leave an existing account unchanged and succeed.
        unless_there: bool,
    },
    /// ALTER USER.
    Alter {
        /// The new password, and whether the current one is retained.
        password: Option<(PasswordHash, bool)>,
        /// Whether to discard the retained password.
        discard_old: bool,
        /// The new TLS requirement.
        requires: Option<Requires>,
    },
    /// Adds these privileges.
    Grant(Privileges),
    /// Removes these privileges.
    Revoke(Privileges),
    /// DROP USER.
    Drop {
        /// IF EXISTS: succeed if there is no such account.
        if_there: bool,
    },
}

impl AccountOperation {
    /// Whether it gives the privilege that cluster version 7 has added.
    pub fn grants_clone(&self) -> bool {
        match self {
            AccountOperation::Create { account, .. } => account.rights.clone,
            AccountOperation::Grant(rights) => rights.clone,
            AccountOperation::Alter { .. }
            | AccountOperation::Revoke(_)
            | AccountOperation::Drop { .. } => false,
        }
    }

    /// Returns the statement name for MySQL's error message.
    pub fn statement(&self) -> &'static str {
        match self {
            AccountOperation::Create { .. } => "CREATE USER",
            AccountOperation::Drop { .. } => "DROP USER",
            AccountOperation::Grant(_) => "GRANT",
            AccountOperation::Revoke(_) => "REVOKE",
            AccountOperation::Alter { .. } => "ALTER USER",
        }
    }
}

/// The replicated account state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accounts {
    /// The accounts by name.
    pub all: AllAccounts,
    /// The last change that failed: the requesting node and its request number.
    pub failed: Option<(u64, u64)>,
}

impl Accounts {
    /// Applies a change, or records that it failed.
    pub fn change(&mut self, by: u64, number: u64, change: &AccountChange) {
        let mut all = (*self.all).clone();
        if !changed(&mut all, change) {
            self.failed = Some((by, number));
        } else if all != *self.all {
            self.all = Arc::new(all);
        }
    }
}

/// Applies a change and returns whether it succeeded.
fn changed(all: &mut BTreeMap<String, Account>, change: &AccountChange) -> bool {
    let count = all.len();
    let account = all.get_mut(&change.name);
    match (&change.what, account) {
        (AccountOperation::Create { unless_there, .. }, Some(_)) => return *unless_there,
        (AccountOperation::Create { account, .. }, None) => {
            if count >= ACCOUNTS_MAX {
                return false;
            }
            all.insert(change.name.clone(), account.clone());
        }
        (AccountOperation::Drop { if_there }, None) => return *if_there,
        (AccountOperation::Drop { .. }, Some(_)) => {
            all.remove(&change.name);
        }
        (_, None) => return false,
        (
            AccountOperation::Alter {
                password,
                discard_old,
                requires,
            },
            Some(account),
        ) => {
            if let Some((password, retain)) = password {
                let before = std::mem::replace(&mut account.password, password.clone());
                // Without RETAIN, a previously retained password stays valid, as in MySQL.
                if *retain {
                    account.password_before = Some(before);
                }
            }
            if *discard_old {
                account.password_before = None;
            }
            account.requires = requires.unwrap_or(account.requires);
        }
        (AccountOperation::Grant(rights), Some(account)) => account.rights.change(*rights, true),
        (AccountOperation::Revoke(Privileges::ALL), Some(account)) => {
            account.rights = Privileges::default()
        }
        (AccountOperation::Revoke(rights), Some(account)) => account.rights.change(*rights, false),
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(password: &str) -> PasswordHash {
        PasswordHash::of(Plugin::Native, &Password::new(password), [0; SALT_LEN])
    }

    fn made(name: &str, unless_there: bool) -> AccountChange {
        let account = Account {
            password: kept("first"),
            password_before: None,
            rights: Privileges::default(),
            requires: Requires::Nothing,
        };
        let what = AccountOperation::Create {
            account,
            unless_there,
        };
        of(name, what)
    }

    fn of(name: &str, what: AccountOperation) -> AccountChange {
        let name = name.to_owned();
        AccountChange { name, what }
    }

    #[test]
    fn changes_that_cannot_be_made_change_nothing_and_are_noted() {
        let mut accounts = Accounts::default();
        accounts.change(1, 1, &made("a", false));
        let before = accounts.clone();
        for (number, change) in [
            made("a", false),
            of("b", AccountOperation::Grant(Privileges::ALL)),
            of("b", AccountOperation::Drop { if_there: false }),
        ]
        .iter()
        .enumerate()
        {
            accounts.change(2, number as u64, change);
            assert_eq!(accounts.failed, Some((2, number as u64)));
        }
        assert_eq!(accounts.all, before.all);
        accounts.failed = None;
        accounts.change(2, 9, &made("a", true));
        accounts.change(2, 10, &of("b", AccountOperation::Drop { if_there: true }));
        assert_eq!(accounts, before);
        accounts.change(2, 11, &of("a", AccountOperation::Drop { if_there: false }));
        assert!(accounts.all.is_empty());
    }

    #[test]
    fn retained_password_is_valid_until_discarded() {
        let mut accounts = Accounts::default();
        accounts.change(1, 1, &made("a", false));
        let mut alter = |password, discard_old| {
            let requires = None;
            let what = AccountOperation::Alter {
                password,
                discard_old,
                requires,
            };
            accounts.change(1, 2, &of("a", what));
            let account = accounts.all["a"].clone();
            (account.password, account.password_before)
        };
        let [first, second, third] = ["first", "second", "third"].map(kept);
        let retained = alter(Some((second.clone(), true)), false);
        assert_eq!(retained, (second, Some(first.clone())));
        let again = alter(Some((third.clone(), false)), false);
        assert_eq!(again, (third.clone(), Some(first)));
        assert_eq!(alter(None, true), (third, None));
    }

    #[test]
    fn privileges_are_granted_and_revoked_individually() {
        let mut rights = Privileges::default();
        rights.change(Privileges::OF_REPLICA, true);
        assert_eq!(rights, Privileges::OF_REPLICA);
        let monitor = Privileges {
            monitor: true,
            ..Privileges::default()
        };
        rights.change(monitor, false);
        assert!(rights.replicate && !rights.monitor && !rights.admin);
    }

    #[test]
    fn passwords_are_kept_and_copied_as_in_mysql() {
        for plugin in [Plugin::CachingSha2, Plugin::Native] {
            let kept = PasswordHash::of(plugin, &Password::new("hunter2"), [3; SALT_LEN]);
            assert!(kept.is(&Password::new("hunter2")) && !kept.is(&Password::new("hunter3")));
            assert_eq!(
                PasswordHash::copied(plugin, kept.text.clone()),
                Ok(kept.clone())
            );
            assert!(PasswordHash::copied(plugin, "x".to_owned()).is_err());
            assert!(!format!("{kept:?}").contains(&kept.text));
        }
    }
}
