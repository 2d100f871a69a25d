//! Collects a new node's source settings from flags or prompts.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use clap::Args;
use kingbus_platform::config::user_input;
use kingbus_platform::secret::Secret;

use super::prompts::Questions;
use super::render::{Account, Source, quoted};
use crate::booleans::BooleanArg as _;
use crate::option_files::secret;

const MYSQL_PORT: u16 = 3306;
const PASSWORD_FILE: &str = "--source-password-file";
const PASSWORD_VARIABLE: &str = "KINGBUS_SOURCE_PASSWORD";

/// The options that describe the source.
#[derive(Debug, Args)]
pub(crate) struct SourceArgs {
    /// The MySQL server to replicate from
    #[arg(long, value_name = "HOST[:PORT]")]
    pub source: Option<String>,
    /// Account on the source with the REPLICATION SLAVE privilege
    #[arg(long, value_name = "NAME")]
    pub source_user: Option<String>,
    /// File containing that account's password; or set KINGBUS_SOURCE_PASSWORD
    #[arg(long, value_name = "FILE")]
    source_password_file: Option<PathBuf>,
    /// Where to start replicating: earliest, latest, or after a GTID set [default: earliest]
    #[arg(long = "after", value_name = "POSITION")]
    start: Option<String>,
    /// disabled, preferred, required, verify_ca or verify_identity, as with mysql [default: preferred, or
    /// verify_ca with --ssl-ca]
    #[arg(long, value_name = "MODE")]
    ssl_mode: Option<String>,
    /// CA certificates for verifying the source
    #[arg(long, value_name = "FILE")]
    ssl_ca: Option<PathBuf>,
    /// Client certificate, if the account requires one
    #[arg(long, value_name = "FILE")]
    ssl_cert: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, value_name = "FILE")]
    ssl_key: Option<PathBuf>,
    /// The source's RSA public key (public_key.pem), which encrypts the password when TLS is not used
    #[arg(long, value_name = "FILE")]
    public_key: Option<PathBuf>,
    /// Accept any RSA key or certificate, so that an impostor at this address can obtain the password
    #[arg(long)]
    get_public_key: bool,
    /// Test the source before writing the configuration [default: true]
    #[arg(long, boolean())]
    check: Option<bool>,
    /// The kingbus 0.8 node's password, used if no other is given.
    #[arg(skip)]
    pub known_password: Option<Secret>,
    /// Whether the node takes over from kingbus 0.8, which may still be acknowledging.
    #[arg(skip)]
    pub replaces_0_8: bool,
    /// Whether that node replicated asynchronously.
    #[arg(skip)]
    pub is_asynchronous: bool,
}

impl SourceArgs {
    pub(super) fn is_checked(&self) -> bool {
        self.check.unwrap_or(true)
    }

    /// Returns the password, if one was given.
    pub(crate) fn password(&self) -> Result<Option<Secret>> {
        let file = self.source_password_file.as_ref();
        let given = secret(file, PASSWORD_FILE, PASSWORD_VARIABLE)?;
        Ok(given.or_else(|| self.known_password.clone()))
    }

    /// Builds the source, prompting for whatever no flag provides. `before` holds the previous
    /// answers.
    pub(crate) fn source(&self, questions: &Questions, before: Option<&Source>) -> Result<Source> {
        let again = before.is_some();
        let given = |given: &Option<String>| given.clone().filter(|_| !again);
        let address = before.map(|source| format!("{}:{}", source.host, source.port));
        let (host, port) = questions.text(
            given(&self.source),
            "--source",
            "Source MySQL server, as HOST or HOST:PORT",
            address.as_deref(),
            |text| user_input::server(text, MYSQL_PORT).map_err(anyhow::Error::from),
        )?;
        let user = questions.text(
            given(&self.source_user),
            "--source-user",
            "Replication user on the source",
            Some(before.map_or("kingbus", |source| &source.account.user)),
            |text| Ok(text.to_owned()),
        )?;
        let password = questions.password(
            self.password()?.filter(|_| !again),
            &format!("{PASSWORD_FILE} (or the variable {PASSWORD_VARIABLE})"),
            "Password for that user",
        )?;
        Ok(Source {
            host,
            port,
            account: Account { user, password },
            more: self.more()?,
        })
    }

    /// Returns the optional keys of `[source]`.
    fn more(&self) -> Result<Vec<(&'static str, String)>> {
        let mut more = Vec::new();
        for (key, text) in [("start", &self.start), ("ssl_mode", &self.ssl_mode)] {
            more.extend(text.as_ref().map(|text| (key, quoted(text))));
        }
        for (key, file) in [
            ("ssl_ca", &self.ssl_ca),
            ("ssl_cert", &self.ssl_cert),
            ("ssl_key", &self.ssl_key),
            ("public_key", &self.public_key),
        ] {
            let Some(file) = file else { continue };
            let file = std::path::absolute(file).context(key)?;
            more.push((key, quoted(&file.to_string_lossy())));
        }
        if self.get_public_key {
            more.push(("get_public_key", "true".to_owned()));
        }
        // The kingbus 0.8 that is being replaced would be taken for a standby.
        if self.is_asynchronous || self.replaces_0_8 {
            more.push(("semi_sync", (!self.is_asynchronous).to_string()));
        }
        Ok(more)
    }
}
