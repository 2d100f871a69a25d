//! Collects the TLS options of a connection to a MySQL server.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use kingbus_platform::config::new_source::NewSource;

use crate::booleans::BooleanArg as _;
use crate::option_files::optional_text;

#[derive(Debug, Args)]
pub(crate) struct TlsArgs {
    /// disabled, preferred, required, verify_ca or verify_identity [default: preferred; with --ssl-ca,
    /// verify_ca]
    #[arg(long, value_name = "MODE")]
    ssl_mode: Option<String>,
    /// File with the CA that signed the server's certificate
    #[arg(long, value_name = "FILE")]
    ssl_ca: Option<PathBuf>,
    /// File with a client certificate
    #[arg(long, value_name = "FILE", requires = "ssl_key")]
    ssl_cert: Option<PathBuf>,
    /// File with its private key
    #[arg(long, value_name = "FILE", requires = "ssl_cert")]
    ssl_key: Option<PathBuf>,
    /// Without TLS, encrypt the password with the RSA key that the server sends
    #[arg(long, boolean())]
    get_public_key: Option<bool>,
}

impl TlsArgs {
    pub(crate) fn settings(&self) -> Result<NewSource> {
        Ok(NewSource {
            ssl_mode: self.ssl_mode.clone(),
            ssl_ca: optional_text(&self.ssl_ca, "--ssl-ca")?,
            ssl_cert: optional_text(&self.ssl_cert, "--ssl-cert")?,
            ssl_key: optional_text(&self.ssl_key, "--ssl-key")?,
            get_public_key: self.get_public_key,
            ..NewSource::default()
        })
    }
}
