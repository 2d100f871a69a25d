//! Collects the operator's account on the MySQL servers. It is never stored.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use kingbus_platform::config::new_source::NewSource;

use super::connections::Connections;
use crate::option_files::{prompt, secret};
use crate::servers::tls_args::TlsArgs;

#[derive(Debug, Args)]
#[command(next_help_heading = "Login to the MySQL servers")]
pub(crate) struct LoginArgs {
    /// An administrator's account on each server. It is not stored
    #[arg(long, default_value = "root")]
    user: String,
    /// File with that account's password [default: KINGBUS_MYSQL_PASSWORD, or a prompt]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    #[command(flatten)]
    tls: TlsArgs,
}

impl LoginArgs {
    pub(crate) fn connections(&self) -> Result<Connections> {
        let password = match secret(
            self.password_file.as_ref(),
            "--password-file",
            "KINGBUS_MYSQL_PASSWORD",
        )? {
            Some(password) => Some(password),
            None => prompt(&format!("Password of {} on the MySQL servers", self.user))?,
        };
        Connections::new(NewSource {
            user: Some(self.user.clone()),
            password: Some(
                password
                    .as_ref()
                    .map_or("", |password| password.reveal())
                    .to_owned(),
            ),
            ..self.tls.settings()?
        })
    }
}
