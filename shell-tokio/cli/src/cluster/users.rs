//! Implements `kingbus users`, which manages the accounts stored in the Raft log.

use std::path::PathBuf;

use anyhow::Result;
use clap::Subcommand;
use kingbus_admin_api::cluster::{NewPassword, NewUser, User};
use kingbus_admin_api::endpoints;
use kingbus_base::text::printable;
use kingbus_platform::os;
use serde_json::json;

use crate::client::node_args::NodeArgs;
use crate::client::response;
use crate::option_files::secret;
use crate::status::text::table;
use crate::terminal::output::{done, message};

const PASSWORD_VARIABLE: &str = "KINGBUS_USER_PASSWORD";

#[derive(Debug, Subcommand)]
pub(crate) enum UsersCommand {
    /// List the accounts, except those in the configuration file
    List(NodeArgs),
    /// Create an account on all nodes. Without a password, one is generated and printed
    Add {
        #[command(flatten)]
        node: NodeArgs,
        /// User name. Accounts are valid from every host, so the only host that may follow is @%
        name: String,
        /// File containing the password; or set KINGBUS_USER_PASSWORD
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
        /// Comma-separated list of replicate, monitor, query, clone and admin
        #[arg(long, value_delimiter = ',', default_value = "replicate,monitor")]
        privileges: Vec<String>,
        /// Require TLS (ssl) or a client certificate (x509)
        #[arg(long, value_name = "LEVEL")]
        require: Option<String>,
        /// Authentication plugin; MySQL 5 replicas need mysql_native_password [default:
        /// caching_sha2_password, except for MariaDB]
        #[arg(long, value_name = "NAME")]
        plugin: Option<String>,
    },
    /// Change an account's password. Without a password, one is generated and printed
    SetPassword {
        #[command(flatten)]
        node: NodeArgs,
        /// User name
        name: String,
        /// File containing the new password; or set KINGBUS_USER_PASSWORD
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
        /// Keep accepting the current password too, like RETAIN CURRENT PASSWORD
        #[arg(long)]
        keep_old: bool,
        /// Only stop accepting the previous password, like DISCARD OLD PASSWORD
        #[arg(long, conflicts_with_all = ["keep_old", "password_file"])]
        discard_old: bool,
    },
    /// Remove an account. Its open connections continue until you end them with KILL
    Remove {
        #[command(flatten)]
        node: NodeArgs,
        /// User name
        name: String,
    },
}

impl UsersCommand {
    /// Runs the command. The error is a message for the user.
    pub(crate) fn run(self) -> Result<()> {
        match self {
            UsersCommand::List(node) => response(node.client()?.call(&endpoints::USERS)?, list),
            UsersCommand::Add {
                node,
                name,
                password_file,
                privileges,
                require,
                plugin,
            } => {
                let (password, generated) = password(password_file.as_ref())?;
                let user = NewUser {
                    name,
                    password,
                    plugin,
                    rights: Some(privileges),
                    require,
                };
                node.client()?.call(&endpoints::ADD_USER.body(&user))?;
                report("Created", &user.name, generated)
            }
            UsersCommand::SetPassword {
                node,
                name,
                password_file,
                keep_old,
                discard_old,
            } => {
                let new = (!discard_old).then(|| password(password_file.as_ref()));
                let (password, generated) = new.transpose()?.unzip();
                let new = NewPassword {
                    password,
                    keep_old,
                    discard_old,
                };
                node.client()?
                    .call(&endpoints::SET_PASSWORD.of(&name).body(&new))?;
                report("Updated", &name, generated.flatten())
            }
            UsersCommand::Remove { node, name } => {
                node.client()?.call(&endpoints::REMOVE_USER.of(&name))?;
                message(&format!(
                    "Removed user '{}'. Its open connections continue; end them with KILL on each node.",
                    printable(&name)
                ))
            }
        }
    }
}

/// Returns the password, and a copy to print if it was generated.
fn password(file: Option<&PathBuf>) -> Result<(String, Option<String>)> {
    if let Some(given) = secret(file, "--password-file", PASSWORD_VARIABLE)? {
        return Ok((given.reveal().to_owned(), None));
    }
    let generated = hex::encode(os::random::<[u8; 16]>());
    Ok((generated.clone(), Some(generated)))
}

fn report(verb: &str, name: &str, generated: Option<String>) -> Result<()> {
    let mut text = format!("{verb} user '{}'.", printable(name));
    if let Some(password) = &generated {
        text += &format!("\npassword: {password}");
    }
    done(&text, json!({ "user": name, "password": generated }))
}

fn list(users: Vec<User>) -> String {
    let rows = users.into_iter().map(|user| {
        let old = if user.has_old_password {
            "retained"
        } else {
            ""
        };
        [
            user.name,
            user.rights.join(","),
            user.plugin,
            user.require.unwrap_or_default(),
            old.to_owned(),
        ]
    });
    table(
        ["USER", "PRIVILEGES", "PLUGIN", "REQUIRE", "OLD PASSWORD"],
        &rows.collect::<Vec<_>>(),
    )
}
