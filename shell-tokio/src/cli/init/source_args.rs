//! Collects a new node's source settings from flags or prompts.

use std::path::PathBuf;

use clap::Args;

use super::prompts::Questions;
use super::render::{Account, Source, quoted};
use crate::cli::option_files::secret;
use crate::config::user_input;
use crate::secret::Secret;

const MYSQL_PORT: u16 = 3306;
const PASSWORD_FILE: &str = "--source-password-file";
const PASSWORD_VARIABLE: &str = "KINGBUS_SOURCE_PASSWORD";

/// What the flags say of the source.
#[derive(Debug, Args)]
pub struct SourceArgs {
    /// The MySQL server to follow
    #[arg(long, value_name = "HOST[:PORT]")]
    pub source: Option<String>,
    /// Its account with REPLICATION SLAVE
    #[arg(long, value_name = "NAME")]
    pub source_user: Option<String>,
    /// File with that account's password; or KINGBUS_SOURCE_PASSWORD in the environment
    #[arg(long, value_name = "FILE")]
    source_password_file: Option<PathBuf>,
    /// Where the store begins: earliest, now, or after a GTID set [default: earliest]
    #[arg(long, value_name = "WHERE")]
    start: Option<String>,
    /// disabled, preferred, required, verify_ca or verify_identity, as with mysql [default: preferred; with
    /// --ssl-ca verify_ca]
    #[arg(long, value_name = "MODE")]
    ssl_mode: Option<String>,
    /// File with the authorities that the source's certificate may come from
    #[arg(long, value_name = "FILE")]
    ssl_ca: Option<PathBuf>,
    /// File with a certificate for the source, whose account asks for one
    #[arg(long, value_name = "FILE")]
    ssl_cert: Option<PathBuf>,
    /// File with the certificate's private key
    #[arg(long, value_name = "FILE")]
    ssl_key: Option<PathBuf>,
    /// File with the source's RSA key (its public_key.pem), for the password where the connection is not
    /// encrypted
    #[arg(long, value_name = "FILE")]
    public_key: Option<PathBuf>,
    /// Take any such key that the source sends: on a network that you trust
    #[arg(long)]
    get_public_key: bool,
    /// Write the configuration without trying the source
    #[arg(long)]
    pub no_check: bool,
    /// Of an old node, if no other is given.
    #[arg(skip)]
    pub known_password: Option<Secret>,
}

impl SourceArgs {
    /// Returns the password, if one was given.
    pub fn password(&self) -> Result<Option<Secret>, String> {
        let file = self.source_password_file.as_ref();
        let given = secret(file, PASSWORD_FILE, PASSWORD_VARIABLE)?;
        Ok(given.or_else(|| self.known_password.clone()))
    }

    /// Builds the source, prompting for whatever no flag provides. `before` holds the previous
    /// answers.
    pub fn source(&self, questions: &Questions, before: Option<&Source>) -> Result<Source, String> {
        let again = before.is_some();
        let given = |given: &Option<String>| given.clone().filter(|_| !again);
        let address = before.map(|source| format!("{}:{}", source.host, source.port));
        let (host, port) = questions.text(
            given(&self.source),
            "--source",
            "MySQL server to follow, HOST or HOST:PORT",
            address.as_deref(),
            |text| user_input::server(text, MYSQL_PORT),
        )?;
        let user = questions.text(
            given(&self.source_user),
            "--source-user",
            "Its account for kingbus",
            Some(before.map_or("kingbus", |source| &source.account.user)),
            |text| Ok(text.to_owned()),
        )?;
        let password = questions.password(
            self.password()?.filter(|_| !again),
            &format!("{PASSWORD_FILE} (or the variable {PASSWORD_VARIABLE})"),
            "Password of that account",
        )?;
        Ok(Source {
            host,
            port,
            account: Account { user, password },
            more: self.more()?,
        })
    }

    /// Returns the optional keys of `[source]`.
    fn more(&self) -> Result<Vec<(&'static str, String)>, String> {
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
            let file = std::path::absolute(file).map_err(|error| format!("{key}: {error}"))?;
            more.push((key, quoted(&file.to_string_lossy())));
        }
        if self.get_public_key {
            more.push(("get_public_key", "true".to_owned()));
        }
        Ok(more)
    }
}
