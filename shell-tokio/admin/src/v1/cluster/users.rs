//! Serves the endpoints that manage the accounts stored in the Raft log.

use axum::Json;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::Response;
use kingbus_admin_api::Done;
use kingbus_admin_api::cluster::{NewPassword, NewUser, User};
use kingbus_base::invalid::InvalidValue;
use kingbus_base::text::printable;
use kingbus_binlog::Flavor;
use kingbus_platform::os;
use kingbus_protocol::account_name;
use kingbus_protocol::accounts::{
    Account, AccountChange, AccountOperation, AllAccounts, PasswordHash, Privileges, Requires,
};
use kingbus_protocol::auth::{Password, Plugin};
use kingbus_server::default_plugin;
use tracing::info;

use crate::server::signature::JsonBody;
use crate::{Port, bad_request, error};

pub(crate) async fn list(port: Port) -> Json<Vec<User>> {
    let all = port.accounts.all();
    Json(
        all.iter()
            .map(|(name, account)| shown(name, account))
            .collect(),
    )
}

pub(crate) async fn add(port: Port, body: JsonBody<NewUser>) -> Result<Json<Done>, Response> {
    let catalog = async { port.node().await?.applied_catalog().await };
    // If the node does not respond, the change reports that.
    let flavor = catalog
        .await
        .map_or(Flavor::MySql, |catalog| catalog.flavor());
    changed(
        &port,
        body.parse_redacted().and_then(|new| created(new, flavor)),
    )
    .await
}

pub(crate) async fn password(
    port: Port,
    Path(name): Path<String>,
    body: JsonBody<NewPassword>,
) -> Result<Json<Done>, Response> {
    let name = resolved(&port.accounts.all(), name).map_err(host_not_found)?;
    let plugin = port
        .accounts
        .all()
        .get(&name)
        .map(|account| account.password.plugin);
    if plugin.is_none() && !is_configured(&port, &name) {
        return Err(unknown(&name));
    }
    let change = body
        .parse_redacted()
        .and_then(|new| altered(name, plugin, new));
    changed(&port, change).await
}

/// Returns the user name in a path. An existing account whose name contains `@` takes precedence
/// over reading the rest as a host.
fn resolved(accounts: &AllAccounts, name: String) -> Result<String, InvalidValue> {
    match accounts.contains_key(&name) {
        true => Ok(name),
        false => account_name::without_host(&name).map(str::to_owned),
    }
}

fn host_not_found(invalid: InvalidValue) -> Response {
    let text = invalid.to_string();
    error(StatusCode::NOT_FOUND, &text)
}

/// Returns the 404 response for an unknown account. Accounts from the configuration are known, but
/// cannot be changed here.
fn unknown(name: &str) -> Response {
    let text = format!(
        "There is no account '{}'. `kingbus users` lists all accounts.",
        printable(name)
    );
    error(StatusCode::NOT_FOUND, &text)
}

pub(crate) async fn remove(port: Port, Path(name): Path<String>) -> Result<Json<Done>, Response> {
    let name = resolved(&port.accounts.all(), name).map_err(host_not_found)?;
    if !port.accounts.all().contains_key(&name) && !is_configured(&port, &name) {
        return Err(unknown(&name));
    }
    let what = AccountOperation::Drop { if_there: false };
    changed(&port, Ok(AccountChange { name, what })).await
}

fn is_configured(port: &Port, name: &str) -> bool {
    let terms = port.admission.terms.borrow();
    terms.configured.iter().any(|configured| configured == name)
}

pub(crate) fn check_not_configured(port: &Port, name: &str) -> Result<(), InvalidValue> {
    if is_configured(port, name) {
        return Err(InvalidValue::new(format!(
            "'{name}' is defined in the configuration file. Change it in [replicas] on every node"
        )));
    }
    Ok(())
}

async fn changed(
    port: &Port,
    change: Result<AccountChange, InvalidValue>,
) -> Result<Json<Done>, Response> {
    let change = change.map_err(bad_request)?;
    check_not_configured(port, &change.name).map_err(bad_request)?;
    if matches!(change.what, AccountOperation::Create { .. })
        && port.accounts.all().contains_key(&change.name)
    {
        let text = format!("account '{}' already exists", change.name);
        return Err(error(StatusCode::CONFLICT, &text));
    }
    info!(
        "request to change an account: {} {}",
        change.what.statement(),
        change.name
    );
    port.done(|requests| async move { requests.change_account(change).await })
        .await
}

fn created(new: NewUser, flavor: Flavor) -> Result<AccountChange, InvalidValue> {
    let name = account_name::without_host(&new.name)?.to_owned();
    account_name::check(&name)?;
    let plugin = match &new.plugin {
        None => default_plugin(flavor),
        Some(name) => Plugin::from_name(name.as_bytes()).ok_or_else(|| {
            InvalidValue::of(
                "plugin",
                format!(
                    "unknown plugin `{name}`; expected caching_sha2_password or \
                     mysql_native_password"
                ),
            )
        })?,
    };
    let rights = match new.rights {
        None => Privileges::OF_REPLICA,
        Some(names) => {
            Privileges::named(&names).map_err(|error| InvalidValue::of("rights", error))?
        }
    };
    let requires = match new.require.as_deref() {
        None | Some("") => Requires::Nothing,
        Some("ssl") => Requires::Tls,
        Some("x509") => Requires::Certificate,
        Some(other) => {
            return Err(InvalidValue::of(
                "require",
                format!("unknown value `{other}`; expected ssl or x509"),
            ));
        }
    };
    let account = Account {
        password: kept(plugin, &new.password)?,
        password_before: None,
        rights,
        requires,
    };
    let what = AccountOperation::Create {
        account,
        unless_there: false,
    };
    Ok(AccountChange { name, what })
}

fn altered(
    name: String,
    plugin: Option<Plugin>,
    new: NewPassword,
) -> Result<AccountChange, InvalidValue> {
    let plugin = plugin.unwrap_or(Plugin::CachingSha2);
    let password = new.password.map(|password| kept(plugin, &password));
    let what = AccountOperation::Alter {
        password: password.transpose()?.map(|kept| (kept, new.keep_old)),
        discard_old: new.discard_old,
        requires: None,
    };
    Ok(AccountChange { name, what })
}

fn kept(plugin: Plugin, password: &str) -> Result<PasswordHash, InvalidValue> {
    kingbus_protocol::auth::crypt::check_length(password.as_bytes())?;
    match password.is_empty() {
        true => Err(InvalidValue::of(
            "password",
            "must not be empty, because anyone could then read the binlog",
        )),
        false => Ok(PasswordHash::of(
            plugin,
            &Password::new(password),
            os::random(),
        )),
    }
}

fn shown(name: &str, account: &Account) -> User {
    User {
        name: name.to_owned(),
        rights: account.rights.names(),
        require: match account.requires {
            Requires::Nothing => None,
            Requires::Tls => Some("ssl".to_owned()),
            Requires::Certificate => Some("x509".to_owned()),
        },
        plugin: account.password.plugin.name().to_owned(),
        has_old_password: account.password_before.is_some(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(body: &[u8]) -> Result<NewUser, InvalidValue> {
        JsonBody::new(body.to_vec()).parse_redacted()
    }

    #[test]
    fn accounts_are_read_with_their_defaults() {
        let new = parse(br#"{"name":"dc2","password":"hunter2"}"#).expect("accepted");
        let change = created(new, Flavor::MySql).expect("accepted");
        let AccountOperation::Create { account, .. } = &change.what else {
            panic!("{change:?}");
        };
        assert_eq!(account.rights, Privileges::OF_REPLICA);
        assert!(account.password.is(&Password::new("hunter2")));
        let shown = shown("dc2", account);
        assert_eq!(shown.rights, ["replicate", "monitor"]);
        assert!(!format!("{change:?} {shown:?}").contains("hunter2"));
    }

    #[test]
    fn wildcard_host_is_dropped_unless_it_is_part_of_an_existing_name() {
        let new = parse(br#"{"name":"dc2@%","password":"hunter2"}"#).expect("accepted");
        let AccountChange { name, what } = created(new, Flavor::MySql).expect("accepted");
        let AccountOperation::Create { account, .. } = what else {
            panic!("{what:?}");
        };
        assert_eq!(name, "dc2");
        let accounts = AllAccounts::new([("old@10.%".to_owned(), account)].into());
        let resolved = |name: &str| resolved(&accounts, name.to_owned());
        assert_eq!(resolved("old@10.%").as_deref(), Ok("old@10.%"));
        assert_eq!(resolved("dc2@%").as_deref(), Ok("dc2"));
        assert!(resolved("dc2@10.%").is_err());
    }

    #[test]
    fn wrong_bodies_are_refused_without_quoting_a_password() {
        for (body, part) in [
            (r#"{"name":"","password":"hunter2"}"#, "name"),
            (r#"{"name":"a@10.%","password":"hunter2"}"#, "('10.%')"),
            (r#"{"name":"a\nb","password":"hunter2"}"#, "line breaks"),
            (r#"{"name":"a","password":""}"#, "empty"),
            (
                r#"{"name":"a","password":"hunter2","rights":["all"]}"#,
                "`all`",
            ),
            (
                r#"{"name":"a","password":"hunter2","require":"tls"}"#,
                "`tls`",
            ),
            (r#"{"name":"a","password":"hunter2","plugin":"x"}"#, "`x`"),
            (r#"{"name":"hunter2","password":7}"#, "wrong type"),
        ] {
            let error = parse(body.as_bytes())
                .and_then(|new| created(new, Flavor::MySql))
                .expect_err("refused");
            assert!(
                error.to_string().contains(part) && !error.to_string().contains("hunter2"),
                "{error}"
            );
        }
    }
}
