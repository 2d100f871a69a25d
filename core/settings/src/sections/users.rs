//! Handles the accounts of the MySQL port.

use kingbus_base::invalid::InvalidValue;
use kingbus_log::state::catalog::Catalog;
use kingbus_protocol::account_name;
use kingbus_protocol::accounts::{
    Account, AccountChange, AccountOperation, PasswordHash, Privileges, Requires,
};
use kingbus_protocol::auth::{Password, Plugin, crypt};
use kingbus_server::default_plugin;
use serde_json::{Value, json};

use super::{Edit, Resolved, missing_secret, values};
use crate::{Kind, Section, Step, Values};

const REQUIREMENTS: [(Requires, &str); 3] = [
    (Requires::Nothing, "none"),
    (Requires::Tls, "ssl"),
    (Requires::Certificate, "x509"),
];

pub(super) fn stored(catalog: &Catalog) -> impl Iterator<Item = (Section, Values)> {
    let all = catalog.accounts.all.iter();
    all.map(|(name, account)| (Section::named(Kind::User, name), describe(account)))
}

pub(super) fn resolve(edit: &Edit<'_>) -> Result<Resolved, InvalidValue> {
    let name = &edit.section.name;
    let old = edit.state.catalog.accounts.all.get(name);
    let account = Account {
        password: password(edit, old)?,
        password_before: None,
        rights: match edit.get::<Vec<String>>("privileges")? {
            Some(names) => {
                Privileges::named(&names).map_err(|error| InvalidValue::of("privileges", error))?
            }
            None => Privileges::OF_REPLICA,
        },
        requires: requirement(edit)?,
    };
    let mut keys = describe(&account);
    if old.is_none_or(|old| old.password != account.password) {
        keys.insert("password".to_owned(), edit.merged["password"].clone());
    }
    let operations = match old {
        Some(old) => alterations(old, account),
        None => {
            check_name(name)?;
            vec![AccountOperation::Create {
                account,
                unless_there: false,
            }]
        }
    };
    let step = |what| {
        let name = name.clone();
        Step::Account(AccountChange { name, what })
    };
    Ok(Resolved::new(
        keys,
        operations.into_iter().map(step).collect(),
    ))
}

/// Returns the stored hash if the password and the plugin are the same.
fn password(edit: &Edit<'_>, old: Option<&Account>) -> Result<PasswordHash, InvalidValue> {
    let plugin = match edit.get::<String>("plugin")? {
        None => default_plugin(edit.state.catalog.flavor()),
        Some(name) => Plugin::from_name(name.as_bytes()).ok_or_else(|| {
            InvalidValue::of(
                "plugin",
                "expected caching_sha2_password or mysql_native_password",
            )
        })?,
    };
    let old = old
        .map(|account| &account.password)
        .filter(|hash| hash.plugin == plugin);
    let Some(text) = edit.get::<String>("password")? else {
        let kept = old.filter(|_| !edit.given.contains_key("password"));
        let reason = "A new account or plugin needs one, and it cannot be empty";
        return kept
            .cloned()
            .ok_or_else(|| missing_secret("password", reason));
    };
    crypt::check_length(text.as_bytes()).map_err(|error| InvalidValue::of("password", error))?;
    let password = Password::new(&*text);
    Ok(match old.filter(|hash| hash.is(&password)) {
        Some(hash) => hash.clone(),
        None => PasswordHash::of(plugin, &password, edit.state.secrets.salt()),
    })
}

fn requirement(edit: &Edit<'_>) -> Result<Requires, InvalidValue> {
    let Some(text) = edit.get::<String>("require")? else {
        return Ok(Requires::Nothing);
    };
    let found = REQUIREMENTS.iter().find(|(_, name)| *name == text);
    found
        .map(|(requires, _)| *requires)
        .ok_or_else(|| InvalidValue::of("require", "expected none, ssl or x509"))
}

fn check_name(name: &str) -> Result<(), InvalidValue> {
    account_name::check(name)?;
    if account_name::without_host(name)? != name {
        return Err(InvalidValue::new("give the user name without a host"));
    }
    Ok(())
}

/// Privileges are revoked first and granted last, so that the old password never has more than before.
fn alterations(old: &Account, new: Account) -> Vec<AccountOperation> {
    let mut all = Vec::new();
    let revoked = old.rights.without(new.rights);
    if revoked != Privileges::default() {
        all.push(AccountOperation::Revoke(revoked));
    }
    if new.password != old.password || new.requires != old.requires {
        all.push(AccountOperation::Alter {
            password: (new.password != old.password).then_some((new.password, false)),
            discard_old: false,
            requires: Some(new.requires),
        });
    }
    let granted = new.rights.without(old.rights);
    if granted != Privileges::default() {
        all.push(AccountOperation::Grant(granted));
    }
    all
}

fn describe(account: &Account) -> Values {
    let require = REQUIREMENTS
        .iter()
        .find(|(one, _)| *one == account.requires);
    let mut keys = values(json!({
        "privileges": account.rights.names(),
        "require": require.map(|(_, name)| name),
        "plugin": account.password.plugin.name(),
    }));
    // Only its hash is stored.
    keys.insert("password".to_owned(), Value::Null);
    keys
}
