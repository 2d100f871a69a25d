//! Implements `kingbus user`, which manages the accounts stored in the Raft log.

use std::path::PathBuf;

use clap::Subcommand;
use kingbus_core::base::text::printable;
use serde_json::json;

use super::client::{Method, encoded};
use super::node_args::NodeArgs;
use super::option_files::secret;
use super::output::{pretty, say};
use crate::http::users::{NewPassword, NewUser, User};
use crate::os;

const PASSWORD_VARIABLE: &str = "KINGBUS_USER_PASSWORD";

/// What is done with accounts.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// List the accounts that are kept in the log; those of the configuration are not among them
    List {
        #[command(flatten)]
        node: NodeArgs,
        /// As JSON
        #[arg(long)]
        json: bool,
    },
    /// Create an account on all nodes. Without a password, one is generated and printed
    Add {
        #[command(flatten)]
        node: NodeArgs,
        /// The user name. Accounts are valid from every host, so the only host that may follow is @%
        name: String,
        /// File with its password; or KINGBUS_USER_PASSWORD in the environment
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
        /// replicate, monitor, admin, or several with commas
        #[arg(long, value_delimiter = ',', default_value = "replicate,monitor")]
        rights: Vec<String>,
        /// What its connections must have: ssl or x509
        #[arg(long)]
        require: Option<String>,
        /// mysql_native_password, for replicas of MySQL 5
        #[arg(long, value_name = "NAME")]
        plugin: Option<String>,
    },
    /// Give an account another password, which is made and printed unless given
    Password {
        #[command(flatten)]
        node: NodeArgs,
        /// Its name
        name: String,
        /// File with the new one; or KINGBUS_USER_PASSWORD in the environment
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
        /// The present password counts, too, until --discard-old
        #[arg(long)]
        keep_old: bool,
        /// Change nothing, and let only the newest password count
        #[arg(long, conflicts_with_all = ["keep_old", "password_file"])]
        discard_old: bool,
    },
    /// Remove an account. Its open connections continue until you end them with KILL
    Remove {
        #[command(flatten)]
        node: NodeArgs,
        /// Its name
        name: String,
    },
}

impl UserCommand {
    /// Runs the command. The error is a message for the user.
    pub fn run(self) -> Result<(), String> {
        match self {
            UserCommand::List { node, json } => {
                let value = node.client()?.ask(Method::Get, "/v1/users")?;
                if json {
                    return say(&pretty(&value));
                }
                let users: Vec<User> = serde_json::from_value(value)
                    .map_err(|error| format!("a list of another version ({error}): use --json"))?;
                say(&users.iter().map(line).collect::<String>())
            }
            UserCommand::Add {
                node,
                name,
                password_file,
                rights,
                require,
                plugin,
            } => {
                let (password, told) = password(password_file.as_ref())?;
                let user = NewUser {
                    name,
                    password,
                    plugin,
                    rights: Some(rights),
                    require,
                };
                node.client()?.ask(Method::Post(json!(user)), "/v1/users")?;
                say(&format!("Created user '{}'.\n{told}", user.name))
            }
            UserCommand::Password {
                node,
                name,
                password_file,
                keep_old,
                discard_old,
            } => {
                let (password, told) = match discard_old {
                    true => (None, String::new()),
                    false => {
                        let (password, told) = password(password_file.as_ref())?;
                        (Some(password), told)
                    }
                };
                let new = NewPassword {
                    password,
                    keep_old,
                    discard_old,
                };
                let path = format!("/v1/users/{}", encoded(&name));
                node.client()?.ask(Method::Post(json!(new)), &path)?;
                say(&format!("Updated user '{}'.\n{told}", printable(&name)))
            }
            UserCommand::Remove { node, name } => {
                let path = format!("/v1/users/{}", encoded(&name));
                node.client()?.ask(Method::Delete, &path)?;
                say(&format!(
                    "Removed user '{}'. Its open connections continue; end them with KILL on each node.\n",
                    printable(&name)
                ))
            }
        }
    }
}

/// Returns the given password or a generated one, and the text to print for it.
fn password(file: Option<&PathBuf>) -> Result<(String, String), String> {
    if let Some(given) = secret(file, "--password-file", PASSWORD_VARIABLE)? {
        return Ok((given.reveal().to_owned(), String::new()));
    }
    let bytes: [u8; 16] = os::random();
    let made: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let told = format!("password: {made}\n");
    Ok((made, told))
}

fn line(user: &User) -> String {
    let require = user
        .require
        .as_ref()
        .map(|what| format!("  requires {what}"));
    let old = user
        .has_old_password
        .then_some("  has an old password, too");
    format!(
        "{:<20}  {:<24}  {}{}{}\n",
        printable(&user.name),
        user.rights.join(","),
        user.plugin,
        require.unwrap_or_default(),
        old.unwrap_or_default()
    )
}
