//! Accounts that the log has: who may log in on the port for clients, on every node alike. Of a password
//! there is only what MySQL itself would keep, so that an account can be copied from there.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::auth::crypt::{self, SALT_LEN};
use crate::auth::{Password, Plugin, Verifier};

/// Accounts at once.
const ACCOUNTS_MAX: usize = 1000;

/// What an account may do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rights {
    /// Read the binlog: REPLICATION SLAVE.
    pub replicate: bool,
    /// See how the store and its source are: REPLICATION CLIENT.
    pub monitor: bool,
    /// Purge, pause, name the source, and make accounts.
    pub admin: bool,
}

impl Rights {
    /// What replicas need, and what they may see on the way.
    pub const OF_REPLICA: Rights = Rights {
        replicate: true,
        monitor: true,
        admin: false,
    };

    /// All of them.
    pub const ALL: Rights = Rights {
        replicate: true,
        monitor: true,
        admin: true,
    };

    fn change(&mut self, of: Rights, to: bool) {
        for (right, is_meant) in [
            (&mut self.replicate, of.replicate),
            (&mut self.monitor, of.monitor),
            (&mut self.admin, of.admin),
        ] {
            *right = if is_meant { to } else { *right };
        }
    }
}

/// What the connection of an account must have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Requires {
    /// Nothing.
    #[default]
    Nothing,
    /// Encryption.
    Tls,
    /// Encryption, and a certificate of the client's.
    Certificate,
}

/// What is kept of a password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    /// How the client shows that it knows the password.
    pub plugin: Plugin,
    /// The `authentication_string` of MySQL.
    pub text: String,
}

impl fmt::Debug for Kept {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}(secret)", self.plugin.name())
    }
}

impl Kept {
    /// Of this password; the salt is random.
    pub fn of(plugin: Plugin, password: &Password, salt: [u8; SALT_LEN]) -> Kept {
        let text = match plugin {
            Plugin::CachingSha2 => crypt::make(password.as_bytes(), salt),
            Plugin::Native => Verifier::new(password).native_text(),
        };
        Kept { plugin, text }
    }

    /// What another server kept. Error: what is wrong with it.
    pub fn copied(plugin: Plugin, text: String) -> Result<Kept, String> {
        match plugin {
            Plugin::CachingSha2 => crypt::check(&text)?,
            Plugin::Native if Verifier::of_native_text(&text).is_none() => {
                let text = "is not what MySQL keeps of a mysql_native_password: `*` and 40 digits";
                return Err(text.to_owned());
            }
            Plugin::Native => {}
        }
        Ok(Kept { plugin, text })
    }

    /// Whether this is the password.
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
    /// Its password.
    pub password: Kept,
    /// The one before, while clients are told the new one.
    pub password_before: Option<Kept>,
    /// What it may do.
    pub rights: Rights,
    /// What its connections must have.
    pub requires: Requires,
}

/// All of them, by name. Shared: each connection looks at them.
pub type AllAccounts = Arc<BTreeMap<String, Account>>;

/// A change of one account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountChange {
    /// Its name.
    pub name: String,
    /// What becomes of it.
    pub what: What,
}

/// What becomes of an account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum What {
    /// It is made.
    Create {
        /// The account.
        account: Account,
        /// If it is there already, it stays as it is, and that is no error.
        unless_there: bool,
    },
    /// Some of it changes.
    Alter {
        /// Another password, and whether the present one goes on to count.
        password: Option<(Kept, bool)>,
        /// Whether only one password counts from now on.
        discard_old: bool,
        /// What its connections must have.
        requires: Option<Requires>,
    },
    /// It may do this, too.
    Grant(Rights),
    /// It may not do this any more.
    Revoke(Rights),
    /// It is gone.
    Drop {
        /// If there is none, that is no error.
        if_there: bool,
    },
}

impl What {
    /// MySQL's word for it, in its text of an error.
    pub fn statement(&self) -> &'static str {
        match self {
            What::Create { .. } => "CREATE USER",
            What::Drop { .. } => "DROP USER",
            What::Grant(_) => "GRANT",
            What::Revoke(_) => "REVOKE",
            What::Alter { .. } => "ALTER USER",
        }
    }
}

/// The accounts of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accounts {
    /// They.
    pub all: AllAccounts,
    /// The last change that could not be made: the node that was asked, and the request there.
    pub failed: Option<(u64, u64)>,
}

impl Accounts {
    /// Makes a change, or notes that it could not be made.
    pub fn change(&mut self, by: u64, number: u64, change: &AccountChange) {
        let mut all = (*self.all).clone();
        if !changed(&mut all, change) {
            self.failed = Some((by, number));
        } else if all != *self.all {
            self.all = Arc::new(all);
        }
    }
}

/// Whether the change could be made.
fn changed(all: &mut BTreeMap<String, Account>, change: &AccountChange) -> bool {
    let count = all.len();
    let account = all.get_mut(&change.name);
    match (&change.what, account) {
        (What::Create { unless_there, .. }, Some(_)) => return *unless_there,
        (What::Create { account, .. }, None) => {
            if count >= ACCOUNTS_MAX {
                return false;
            }
            all.insert(change.name.clone(), account.clone());
        }
        (What::Drop { if_there }, None) => return *if_there,
        (What::Drop { .. }, Some(_)) => {
            all.remove(&change.name);
        }
        (_, None) => return false,
        (
            What::Alter {
                password,
                discard_old,
                requires,
            },
            Some(account),
        ) => {
            if let Some((password, retain)) = password {
                let before = std::mem::replace(&mut account.password, password.clone());
                // Without RETAIN, one that was retained earlier stays, as in MySQL.
                if *retain {
                    account.password_before = Some(before);
                }
            }
            if *discard_old {
                account.password_before = None;
            }
            account.requires = requires.unwrap_or(account.requires);
        }
        (What::Grant(rights), Some(account)) => account.rights.change(*rights, true),
        (What::Revoke(rights), Some(account)) => account.rights.change(*rights, false),
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(password: &str) -> Kept {
        Kept::of(Plugin::Native, &Password::new(password), [0; SALT_LEN])
    }

    fn made(name: &str, unless_there: bool) -> AccountChange {
        let account = Account {
            password: kept("first"),
            password_before: None,
            rights: Rights::default(),
            requires: Requires::Nothing,
        };
        let what = What::Create {
            account,
            unless_there,
        };
        of(name, what)
    }

    fn of(name: &str, what: What) -> AccountChange {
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
            of("b", What::Grant(Rights::ALL)),
            of("b", What::Drop { if_there: false }),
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
        accounts.change(2, 10, &of("b", What::Drop { if_there: true }));
        assert_eq!(accounts, before);
        accounts.change(2, 11, &of("a", What::Drop { if_there: false }));
        assert!(accounts.all.is_empty());
    }

    #[test]
    fn retained_password_counts_until_it_is_discarded() {
        let mut accounts = Accounts::default();
        accounts.change(1, 1, &made("a", false));
        let mut alter = |password, discard_old| {
            let requires = None;
            let what = What::Alter {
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
    fn rights_are_given_and_taken_one_by_one() {
        let mut rights = Rights::default();
        rights.change(Rights::OF_REPLICA, true);
        assert_eq!(rights, Rights::OF_REPLICA);
        let monitor = Rights {
            monitor: true,
            ..Rights::default()
        };
        rights.change(monitor, false);
        assert!(rights.replicate && !rights.monitor && !rights.admin);
    }

    #[test]
    fn passwords_are_kept_and_copied_as_in_mysql() {
        for plugin in [Plugin::CachingSha2, Plugin::Native] {
            let kept = Kept::of(plugin, &Password::new("hunter2"), [3; SALT_LEN]);
            assert!(kept.is(&Password::new("hunter2")) && !kept.is(&Password::new("hunter3")));
            assert_eq!(Kept::copied(plugin, kept.text.clone()), Ok(kept.clone()));
            assert!(Kept::copied(plugin, "x".to_owned()).is_err());
            assert!(!format!("{kept:?}").contains(&kept.text));
        }
    }
}
