//! Handles account management statements: builds the request for the node, and the results of SHOW
//! GRANTS and SHOW CREATE USER.

use kingbus_base::sql::identifier;
use kingbus_protocol::account_name;
use kingbus_protocol::accounts::{
    Account, AccountChange, AccountOperation, PasswordHash, Privileges, Requires,
};
use kingbus_protocol::auth::crypt::{SALT_LEN, check_length};
use kingbus_protocol::auth::{Password, Plugin};
use sha2::{Digest, Sha256};

use super::columns::text;
use super::{Row, SessionState, StatementContext};
use crate::errors;
use crate::handshake::default_plugin;
use crate::node_request::{NodeReply, NodeRequest};
use crate::result::{ResultSet, SqlError};
use crate::sql::{AccountStatement, Identified};
use crate::variables::Variable;

impl SessionState {
    /// Builds the node request for an account statement. Fails if privileges are missing or the
    /// statement is invalid.
    pub(super) fn account_change(
        &self,
        name: Option<&String>,
        spoken: &AccountStatement,
    ) -> Result<NodeRequest, SqlError> {
        let own = name.is_none_or(|name| *name == self.user.0);
        let name = name.unwrap_or(&self.user.0);
        let alters_itself = own
            && matches!(
                spoken,
                AccountStatement::Alter {
                    password: Some((_, false)),
                    discard_old: false,
                    requires: None,
                }
            );
        if !self.rights.admin && !alters_itself {
            return Err(errors::missing_privilege("CREATE USER"));
        }
        self.refuse_configured(name)?;
        if let AccountStatement::Create { .. } = spoken {
            account_name::check(name).map_err(|text| SqlError::new(1470, "HY000", text))?;
        }
        let what = match spoken {
            AccountStatement::Create {
                password,
                requires,
                unless_there,
            } => AccountOperation::Create {
                account: Account {
                    password: self.kept(password, default_plugin(self.flavor()))?,
                    password_before: None,
                    rights: Privileges::default(),
                    requires: *requires,
                },
                unless_there: *unless_there,
            },
            AccountStatement::Alter {
                password,
                discard_old,
                requires,
            } => AccountOperation::Alter {
                password: match password {
                    Some((password, retain)) => {
                        self.check_current_password(name, password)?;
                        // Without WITH, the account keeps its plugin, as in MySQL.
                        let current = self
                            .stored
                            .named(name.as_bytes())
                            .map(|account| account.password.plugin);
                        let plugin = current.unwrap_or(Plugin::CachingSha2);
                        Some((self.kept(password, plugin)?, *retain))
                    }
                    None => None,
                },
                discard_old: *discard_old,
                requires: *requires,
            },
            AccountStatement::Grant(rights) => AccountOperation::Grant(*rights),
            AccountStatement::Revoke(rights) => AccountOperation::Revoke(*rights),
            AccountStatement::Drop { if_there } => AccountOperation::Drop {
                if_there: *if_there,
            },
        };
        let name = name.clone();
        Ok(NodeRequest::ChangeAccount(AccountChange { name, what }))
    }

    /// Checks the REPLACE clause, if there is one.
    fn check_current_password(&self, name: &str, new: &Identified) -> Result<(), SqlError> {
        let (Some(given), Some(account)) = (&new.current, self.stored.named(name.as_bytes()))
        else {
            return Ok(());
        };
        let given = given.0.as_bytes();
        if check_length(given).is_ok() && account.password.is(&Password::new(given)) {
            return Ok(());
        }
        let text =
            "Incorrect current password. Specify the correct password which has to be replaced.";
        Err(SqlError::new(3891, "HY000", text))
    }

    fn refuse_configured(&self, name: &String) -> Result<(), SqlError> {
        if !self.configured.contains(name) {
            return Ok(());
        }
        let text = format!(
            "'{name}' is defined in the configuration file. View or change it in [replicas] on each node."
        );
        Err(SqlError::new(1396, "HY000", text))
    }

    fn kept(&self, password: &Identified, default: Plugin) -> Result<PasswordHash, SqlError> {
        let plugin = password.plugin.unwrap_or(default);
        let given = &password.text.0;
        if password.copied {
            let copied = PasswordHash::copied(plugin, given.clone());
            return copied.map_err(|text| {
                let text = format!("The password hash {text}");
                SqlError::new(1827, "HY000", text)
            });
        }
        if given.is_empty() {
            let text = "The password must not be empty, because anyone could then read the binlog";
            return Err(SqlError::new(1819, "HY000", text));
        }
        check_length(given.as_bytes()).map_err(|text| SqlError::new(1819, "HY000", text))?;
        let is_seen = self.encryption.is_none() && !self.is_local();
        if is_seen {
            let text = "A cleartext password is not accepted on an unencrypted connection. Connect with \
                        --ssl-mode=REQUIRED, or give a password hash with IDENTIFIED WITH ... AS";
            return Err(SqlError::new(3159, "HY000", text));
        }
        Ok(PasswordHash::of(
            plugin,
            &Password::new(given.as_bytes()),
            self.salt(given),
        ))
    }

    /// Derives a salt that differs for each password and is unpredictable to others.
    fn salt(&self, password: &str) -> [u8; SALT_LEN] {
        let digest = Sha256::new()
            .chain_update(self.seed)
            .chain_update(password)
            .finalize();
        *digest.first_chunk().expect("32 bytes")
    }

    /// Whether the client is on this machine.
    fn is_local(&self) -> bool {
        let address = self.user.1.parse::<core::net::IpAddr>();
        address.is_ok_and(|address| address.is_loopback())
    }

    /// Executes SHOW GRANTS or SHOW CREATE USER.
    pub(super) fn shown_account(
        &self,
        name: Option<&String>,
        grants: bool,
        known: StatementContext<'_>,
    ) -> Result<ResultSet, SqlError> {
        let name = name.unwrap_or(&self.user.0);
        let stored = match known.told {
            Some(NodeReply::Accounts(all)) => all.get(name),
            Some(_) | None => None,
        };
        let rights = match stored {
            Some(account) => Some(account.rights),
            None if *name == self.user.0 => Some(self.rights),
            None => None,
        };
        if stored.is_none() && !(grants && rights.is_some()) {
            self.refuse_configured(name)?;
        }
        let missing = || {
            let text = format!("There is no such grant defined for user '{name}' on host '%'");
            SqlError::new(1141, "42000", text)
        };
        let (heading, row) = if grants {
            (
                format!("Grants for {name}@%"),
                grant(name, rights.ok_or_else(missing)?),
            )
        } else {
            let account = stored.ok_or_else(|| {
                let text = format!("Operation SHOW CREATE USER failed for '{name}'@'%'");
                SqlError::new(1396, "HY000", text)
            })?;
            (
                format!("CREATE USER for {name}@%"),
                created(name, account, &self.hash_literal(&account.password)),
            )
        };
        let row: Row = vec![Some(row)];
        Ok(self.table(&[(&heading, text(1024))], vec![row]))
    }

    /// Formats a hash for SHOW CREATE USER. Only administrators see it, as in MySQL.
    fn hash_literal(&self, hash: &PasswordHash) -> String {
        if !self.rights.admin {
            return "'<secret>'".to_owned();
        }
        let as_hex = Variable::named("print_identified_with_as_hex").expect("of the table");
        let wants_hex =
            self.session.get(as_hex) == Some("ON") && hash.plugin == Plugin::CachingSha2;
        // Escapes would depend on the reader's `sql_mode`, and on how its client prints them.
        let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"'\\".contains(&byte);
        if !wants_hex && hash.text.bytes().all(is_plain) {
            return format!("'{}'", hash.text);
        }
        format!("0x{}", hex::encode_upper(&hash.text))
    }

    /// Checks that the client may see this account: its own, or any if it is an admin.
    pub(super) fn may_see(&self, name: Option<&String>) -> Result<(), SqlError> {
        let is_own = name.is_none_or(|name| *name == self.user.0);
        match is_own || self.rights.admin {
            true => Ok(()),
            false => Err(errors::missing_privilege("CREATE USER")),
        }
    }
}

/// Formats a row of SHOW GRANTS.
fn grant(name: &str, rights: Privileges) -> String {
    let names = [
        // Debezium looks for LOCK TABLES before it tries. The query server decides.
        (rights.query, "SELECT, LOCK TABLES"),
        (rights.replicate, "REPLICATION SLAVE"),
        (rights.monitor, "REPLICATION CLIENT"),
        (rights.clone, "CLONE_ADMIN"),
        (
            rights.admin,
            "CREATE USER, BINLOG_ADMIN, CONNECTION_ADMIN, REPLICATION_SLAVE_ADMIN",
        ),
    ];
    let named = names.iter().filter(|(has, _)| *has).map(|(_, name)| *name);
    let named = named.collect::<Vec<&str>>().join(", ");
    let named = if named.is_empty() { "USAGE" } else { &named };
    format!("GRANT {named} ON *.* TO {}", quoted(name))
}

/// Quotes an account name for SQL.
fn quoted(name: &str) -> String {
    format!("{}@`%`", identifier(name))
}

fn created(name: &str, account: &Account, hash: &str) -> String {
    let requires = match account.requires {
        Requires::Nothing => "NONE",
        Requires::Tls => "SSL",
        Requires::Certificate => "X509",
    };
    format!(
        "CREATE USER {} IDENTIFIED WITH '{}' AS {hash} REQUIRE {requires}",
        quoted(name),
        account.password.plugin.name(),
    )
}
