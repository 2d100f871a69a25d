//! Implements `kingbus query-server`.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use clap::{Args, Subcommand};
use kingbus_admin_api::cdc::NewQueryServer;
use kingbus_admin_api::endpoints;
use kingbus_base::text::printable;

use crate::client::node_args::NodeArgs;
use crate::client::response;
use crate::option_files::{optional_text, secret};
use crate::servers::tls_args::TlsArgs;
use crate::status::cdc::query_server;
use crate::terminal::output::message;
use crate::terminal::warning::{Warning, warn};

#[derive(Debug, Subcommand)]
pub(crate) enum QueryServerCommand {
    /// Show the query server with its health and lag
    Show(NodeArgs),
    /// Log in to a server, and make it the query server
    Set(Box<SetArgs>),
    /// Remove the query server
    Unset(NodeArgs),
}

#[derive(Debug, Args)]
pub(crate) struct SetArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Host name or IP address, preferably of a replica
    #[arg(long, required_unless_present = "source")]
    host: Option<String>,
    /// TCP port [default: 3306]
    #[arg(long)]
    port: Option<u16>,
    /// Use whichever server is the source, with the source's TLS settings
    #[arg(long, conflicts_with_all = ["host", "port"])]
    source: bool,
    /// A read-only account with SELECT and REPLICATION CLIENT
    #[arg(long)]
    user: String,
    /// File containing the password; or set KINGBUS_QUERY_PASSWORD
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    #[command(flatten)]
    tls: TlsArgs,
    /// File with the server's RSA public key, which encrypts the password without TLS
    #[arg(long, value_name = "FILE")]
    public_key: Option<PathBuf>,
}

impl QueryServerCommand {
    pub(crate) fn run(self) -> Result<()> {
        match self {
            QueryServerCommand::Show(node) => response(
                node.client()?.call(&endpoints::QUERY_SERVER)?,
                |server: Option<_>| {
                    server
                        .as_ref()
                        .map_or("No query server is configured.".to_owned(), query_server)
                        + "\n"
                },
            ),
            QueryServerCommand::Set(set) => set.run(),
            QueryServerCommand::Unset(node) => {
                node.client()?.call(&endpoints::UNSET_QUERY_SERVER)?;
                message("Removed the query server.")
            }
        }
    }
}

impl SetArgs {
    fn run(&self) -> Result<()> {
        let password = secret(
            self.password_file.as_ref(),
            "--password-file",
            "KINGBUS_QUERY_PASSWORD",
        )?;
        let password = password.context(
            "a password is required. Use --password-file FILE, or set KINGBUS_QUERY_PASSWORD",
        )?;
        let tls = self.tls.settings()?;
        let body = NewQueryServer {
            source: self.source,
            host: self.host.clone(),
            port: self.port,
            user: self.user.clone(),
            password: password.reveal().to_owned(),
            ssl_mode: tls.ssl_mode,
            ssl_ca: tls.ssl_ca,
            ssl_cert: tls.ssl_cert,
            ssl_key: tls.ssl_key,
            public_key: optional_text(&self.public_key, "--public-key")?,
            get_public_key: tls.get_public_key,
        };
        let answer = self
            .node
            .client()?
            .call(&endpoints::SET_QUERY_SERVER.body(&body))?;
        if let Some(warning) = &answer.parse()?.warning {
            warn(Warning::Advice(printable(warning).into_owned()));
        }
        message("Set the query server. `kingbus query-server` shows its health and lag.")
    }
}
