//! Implements `kingbus source`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::client::Method;
use super::failover::{AddArgs, FailoverArgs, ListArgs, RemoveArgs, SwitchArgs};
use super::node_args::NodeArgs;
use super::option_files::{secret, text_of};
use super::output::{pretty, say};
use super::{listings, status, status_text};
use crate::config::parse_start;
use crate::http::source::leaders_source;

#[derive(Debug, Subcommand)]
pub enum SourceCommand {
    /// Log in to a source as the store would, and say what is wrong
    Test {
        #[command(flatten)]
        node: NodeArgs,
        #[command(flatten)]
        source: Box<SourceArgs>,
    },
    /// Follow this source from now on
    Set {
        #[command(flatten)]
        node: NodeArgs,
        #[command(flatten)]
        source: Box<SourceArgs>,
    },
    /// Follow no source; what is stored stays and is served
    Stop {
        #[command(flatten)]
        node: NodeArgs,
    },
    /// List the failover candidates, with their blockers and warnings
    Candidates(ListArgs),
    /// Add a failover candidate, or change its settings
    Add(AddArgs),
    /// Remove a failover candidate
    Remove(RemoveArgs),
    /// Configure automatic failover
    Failover(FailoverArgs),
    /// Switch over to a candidate
    Switch(SwitchArgs),
    /// Treat the failover hook that is being retried as successful
    SkipHook {
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Stop following the source for a while; it stays named
    Pause {
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Follow the source again
    Resume {
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Show the source
    Show {
        #[command(flatten)]
        node: NodeArgs,
        /// As JSON
        #[arg(long)]
        json: bool,
    },
}

/// A source.
#[derive(Debug, Args)]
pub struct SourceArgs {
    /// Name or address
    #[arg(long)]
    host: String,
    /// TCP port
    #[arg(long, default_value_t = 3306)]
    port: u16,
    /// Account with REPLICATION SLAVE
    #[arg(long)]
    user: String,
    /// File with its password; or KINGBUS_SOURCE_PASSWORD in the environment
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Where an empty store begins: earliest, now, or a GTID set
    #[arg(long, default_value = "earliest")]
    start: String,
    /// Do not be a semi-synchronous replica
    #[arg(long)]
    no_semi_sync: bool,
    /// What the connection is compressed by: zlib, zstd, uncompressed, or several with commas, of which the
    /// first that the source has is taken [default: uncompressed]
    #[arg(long, value_name = "ALGORITHMS")]
    compression_algorithms: Option<String>,
    /// Level of zstd, 1 to 22 [default: 3]
    #[arg(long, value_name = "LEVEL")]
    zstd_compression_level: Option<u8>,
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
    /// Take any such key that the other side sends: on a network that you trust
    #[arg(long)]
    get_public_key: bool,
}

impl SourceCommand {
    /// Runs the command. The error is a message for the user.
    pub fn run(self) -> Result<(), String> {
        match self {
            SourceCommand::Test { node, source } => {
                let client = node.client()?;
                let begun = client.ask(Method::Post(source.body()?), "/v1/source/test")?;
                say(&listings::wait_for_operation(&client, &begun)?)
            }
            SourceCommand::Set { node, source } => {
                let client = node.client()?;
                client.ask(Method::Put(source.body()?), "/source")?;
                say("done: a majority of the nodes has it\n")?;
                say(&status::wait_until_streaming(&client))
            }
            SourceCommand::Stop { node } => {
                node.client()?.ask(Method::Delete, "/source")?;
                say("done: no source is followed\n")
            }
            SourceCommand::Candidates(list) => list.run(),
            SourceCommand::Add(add) => add.run(),
            SourceCommand::Remove(remove) => remove.run(),
            SourceCommand::Failover(failover) => failover.run(),
            SourceCommand::Switch(switch) => switch.run(),
            SourceCommand::SkipHook { node } => super::failover::skip_hook(&node),
            SourceCommand::Pause { node } => {
                let client = node.client()?;
                client.ask(Method::Post(json!({})), "/v1/source/pause")?;
                say("done: the source is not followed until `kingbus source resume`\n")
            }
            SourceCommand::Resume { node } => {
                let client = node.client()?;
                client.ask(Method::Post(json!({})), "/v1/source/resume")?;
                say("done: the source is followed again\n")
            }
            SourceCommand::Show { node, json } => {
                let client = node.client()?;
                if json {
                    return say(&pretty(&client.ask(Method::Get, "/source")?));
                }
                let answer = status::fetch_status(&client)?;
                say(&(status_text::source(leaders_source(&answer.status)) + "\n"))
            }
        }
    }
}

impl SourceArgs {
    /// Builds the body of `PUT /source`.
    pub(super) fn body(&self) -> Result<Value, String> {
        parse_start(&self.start).map_err(|text| format!("--start: {text}"))?;
        let variable = "KINGBUS_SOURCE_PASSWORD";
        let password = secret(self.password_file.as_ref(), "--password-file", variable)?;
        let password = password
            .ok_or_else(|| format!("no password: give --password-file FILE, or set {variable}"))?;
        let mut body = json!({
            "host": self.host,
            "port": self.port,
            "user": self.user,
            "password": password.reveal(),
            "start": self.start,
            "semi_sync": !self.no_semi_sync,
        });
        // Sent only when set, because nodes on older versions do not know these fields.
        if let Some(algorithms) = &self.compression_algorithms {
            body["compression_algorithms"] = json!(algorithms);
        }
        if let Some(level) = self.zstd_compression_level {
            body["zstd_compression_level"] = json!(level);
        }
        if let Some(mode) = &self.ssl_mode {
            body["ssl_mode"] = json!(mode);
        }
        if self.get_public_key {
            body["get_public_key"] = json!(true);
        }
        for (field, option, file) in [
            ("ssl_ca", "--ssl-ca", &self.ssl_ca),
            ("ssl_cert", "--ssl-cert", &self.ssl_cert),
            ("ssl_key", "--ssl-key", &self.ssl_key),
            ("public_key", "--public-key", &self.public_key),
        ] {
            if let Some(file) = file {
                body[field] = json!(text_of(file, option)?);
            }
        }
        Ok(body)
    }
}
