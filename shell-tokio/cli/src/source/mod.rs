//! Implements `kingbus source`.

pub(crate) mod candidates;
pub(crate) mod failover;
pub(crate) mod failover_text;
pub(crate) mod policy;
mod precheck;

use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow, bail};
use clap::{Args, Subcommand, ValueEnum};
use kingbus_admin_api::endpoints;
use kingbus_admin_api::source::{NewCa, Precheck, SourceSettings, leaders_source};
use kingbus_api::refusal::ErrorCode;
use kingbus_api::states::Commits;
use kingbus_api::status::SourceStatus;
use kingbus_api::status::Status;
use kingbus_platform::config::new_source::NewSource;
use kingbus_platform::config::{parse_start, user_input};
use serde_json::Value;

use self::precheck::store_settings;
use super::booleans::BooleanArg as _;
use super::client::node_args::NodeArgs;
use super::client::operation;
use super::client::{Client, is_unset};
use super::option_files::{optional_text, secret};
use super::servers::accept_loss::AcceptLossArgs;
use super::servers::prepare::{PrepareArgs, SemiSyncArgs};
use super::status::{self, text};
use super::terminal::output::{Incomplete, detail, is_json, message, pretty, say};
use super::terminal::stall::StallArgs;
use crate::terminal::warning::{Warning, warn};

const UNTESTED_SETTINGS: &str = "With --force, the settings are not tested. If they do not work, \
    semi-sync commits on the source block.";

#[derive(Debug, Subcommand)]
pub(crate) enum SourceCommand {
    /// Show the source and the state of replication
    Show(NodeArgs),
    /// Prepare a running MySQL server and its replicas for kingbus. This needs no node
    ///
    /// It enables GTIDs without downtime, creates kingbus's account, and installs the plugins.
    Prepare(Box<PrepareArgs>),
    /// Make the source's commits wait until a quorum of kingbus has them on disk
    EnableSemiSync(Box<SemiSyncArgs>),
    /// Let the source commit without waiting for kingbus
    DisableSemiSync(Box<SemiSyncArgs>),
    /// Configure the source, or change some of its settings
    ///
    /// With both --host and --user, omitted options other than the TLS ones return to their defaults.
    /// Otherwise only the given settings change. The leader tests them first.
    Set {
        /// Store the settings even if the server rejects them
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        stall: StallArgs,
        #[command(flatten)]
        node: NodeArgs,
        #[command(flatten)]
        source: Box<SourceArgs>,
    },
    /// Test the connection to a source without changing anything
    Test {
        #[command(flatten)]
        node: NodeArgs,
        #[command(flatten)]
        source: Box<SourceArgs>,
    },
    /// Trust the new CA of a source, candidate or query server that was rebuilt or replaced
    AcceptCa {
        #[command(flatten)]
        node: NodeArgs,
        /// The server
        #[arg(value_name = "HOST[:PORT]")]
        server: String,
        /// The SHA-256 of the CA's public key, as the alert server-unverified shows it
        fingerprint: String,
    },
    /// Continue with a server that another tool has promoted although it was missing stored transactions
    ///
    /// It saves those transactions to a file in the current directory, and abandons them: replicas and
    /// restores get empty transactions instead, and whatever has received them must be rebuilt.
    AcceptLoss(Box<AcceptLossArgs>),
    /// Pause replication, like STOP REPLICA. This blocks commits on a semi-sync source
    Pause {
        #[command(flatten)]
        node: NodeArgs,
        #[command(flatten)]
        stall: StallArgs,
    },
    /// Resume replication, like START REPLICA
    Resume(NodeArgs),
    /// Remove the source's settings. The stored binlog is kept and served
    Unset {
        #[command(flatten)]
        node: NodeArgs,
        #[command(flatten)]
        stall: StallArgs,
    },
}

/// The host and the connection settings of a source.
#[derive(Debug, Args)]
pub(crate) struct SourceArgs {
    /// Host name or IP address
    #[arg(long)]
    pub(crate) host: Option<String>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// The connection settings of a source or a candidate.
#[derive(Debug, Args)]
struct ConnectionArgs {
    /// TCP port [default: 3306]
    #[arg(long)]
    port: Option<u16>,
    /// Account with the REPLICATION SLAVE privilege
    #[arg(long)]
    user: Option<String>,
    /// File containing the password; or set KINGBUS_SOURCE_PASSWORD
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Where an empty cluster starts replicating: earliest, latest, or after a GTID set [default: earliest]
    #[arg(long = "after", value_name = "POSITION")]
    start: Option<String>,
    /// Acknowledge transactions as a semi-sync replica. Required if a new source already has one
    /// [default: as for the current source, or true]
    #[arg(long, boolean())]
    semi_sync: Option<bool>,
    /// Connection compression: zlib, zstd, uncompressed, or a comma-separated list in order of preference
    /// [default: uncompressed]
    #[arg(long, value_name = "ALGORITHMS")]
    compression_algorithms: Option<String>,
    /// zstd compression level, 1 to 22 [default: 3]
    #[arg(long, value_name = "LEVEL")]
    zstd_compression_level: Option<u8>,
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
    #[arg(long, boolean())]
    get_public_key: Option<bool>,
    /// Remove settings: ssl-cert with its key, or public-key
    #[arg(
        long,
        value_name = "OPTIONS",
        value_delimiter = ',',
        hide_possible_values = true
    )]
    unset: Vec<Removable>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Removable {
    SslCert,
    PublicKey,
}

impl SourceCommand {
    /// Runs the command. The error is a message for the user.
    pub(crate) fn run(self) -> Result<()> {
        match self {
            SourceCommand::Prepare(prepare) => prepare.run(),
            SourceCommand::EnableSemiSync(semi_sync) => semi_sync.run(true),
            SourceCommand::DisableSemiSync(semi_sync) => semi_sync.run(false),
            SourceCommand::AcceptLoss(loss) => loss.run(),
            SourceCommand::AcceptCa {
                node,
                server,
                fingerprint,
            } => {
                let text = format!("Accepted the new CA of {server}.");
                let body = NewCa {
                    server,
                    fingerprint,
                };
                node.client()?.call(&endpoints::ACCEPT_CA.body(&body))?;
                message(&text)
            }
            SourceCommand::Test { node, source } => {
                let client = node.client()?;
                message(&operation::run_operation(
                    &client,
                    &endpoints::TEST_SOURCE.body(&source.body()?),
                )?)
            }
            SourceCommand::Set {
                node,
                source,
                force,
                stall,
            } => set(&node.client()?, &source, force, &stall),
            SourceCommand::Unset { node, stall } => {
                let client = node.client()?;
                let current = current_source(&client);
                if let Some(text) = policy::abandoned_role(&client) {
                    warn(Warning::Advice(text.to_owned()));
                }
                if !stall.proceed(current.map(|current| blocked_commits(&current)))? {
                    return Ok(());
                }
                client.call(&endpoints::UNSET_SOURCE)?;
                message("Removed the source.")
            }
            SourceCommand::Pause { node, stall } => {
                let client = node.client()?;
                if !stall
                    .proceed(current_source(&client).map(|current| blocked_commits(&current)))?
                {
                    return Ok(());
                }
                client.call(&endpoints::PAUSE_SOURCE)?;
                message("Paused replication until `kingbus source resume`.")
            }
            SourceCommand::Resume(node) => {
                let client = node.client()?;
                client.call(&endpoints::RESUME_SOURCE)?;
                message("Resumed replication. Check it with `kingbus status`.")
            }
            SourceCommand::Show(node) => {
                let client = node.client()?;
                if is_json() {
                    return say(&pretty(&client.call(&endpoints::SOURCE)?.value));
                }
                let answer = status::fetch_status(&client)?;
                let settings = client
                    .get(&endpoints::SOURCE_SETTINGS)
                    .map(|all| describe(&all));
                say(&(text::source(&answer.status) + "\n" + &settings.unwrap_or_default()))
            }
        }
    }
}

fn set(client: &Client, source: &SourceArgs, force: bool, stall: &StallArgs) -> Result<()> {
    let body = source.body()?;
    let before = client.call(&endpoints::SOURCE_SETTINGS).ok();
    let needs_key = body.ssl_mode.as_deref() == Some("disabled")
        && body.public_key.is_none()
        && body.get_public_key != Some(true);
    if is_unset(&body) {
        bail!("Nothing to change. Give an option, or set KINGBUS_SOURCE_PASSWORD.");
    }
    let current = current_source(client);
    let leaves =
        |current: &SourceStatus| body.semi_sync == Some(false) || is_other_server(&body, current);
    let blocks_commits = current
        .as_ref()
        .is_ok_and(|current| current.commits == Commits::Quorum && leaves(current));
    if stall.is_dry_run() && current.is_ok() {
        check_settings(client, &body, force)?;
    }
    let blocked = current.map(|current| {
        let text = blocked_commits(&current)?;
        if leaves(&current) {
            return Some(text);
        }
        force.then(|| UNTESTED_SETTINGS.to_owned())
    });
    if !stall.proceed(blocked)? {
        return Ok(());
    }
    let stored = (status::fetch_status(client).ok()).map(|answer| answer.status);
    let is_tested = store_settings(client, force, |precheck| {
        let endpoint = if source.is_complete() {
            endpoints::SET_SOURCE
        } else {
            endpoints::CHANGE_SOURCE
        };
        endpoint.query(precheck).body(&body)
    })?;
    if needs_key {
        warn(Warning::Advice(
            "without TLS, a caching_sha2_password account needs --public-key or \
             --get-public-key once the source has restarted"
                .to_owned(),
        ));
    }
    detail("Saved the source's settings.\n")?;
    if let (Some(before), Ok(after)) = (before, client.call(&endpoints::SOURCE_SETTINGS)) {
        detail(&changes(&before.value, &after.value))?;
    }
    message(&status::wait_until_streaming(client))?;
    // Settings may be stored on purpose before the server or its account exists.
    let must_replicate = is_tested || blocks_commits && !force;
    if must_replicate && status::keeps_failing(client) {
        let text = "The settings are saved, but replication has not started. See `kingbus status`.";
        bail!(Incomplete(text.to_owned()));
    }
    status::await_empty_check(client)?;
    match stored {
        Some(stored) if !stored.binlog.file.is_empty() && body.start.is_none() => {
            require_same_data(&stored, &status::fetch_status(client)?.status, force)
        }
        Some(_) | None => Ok(()),
    }
}

/// Fails if the store has skipped GTIDs in between, or has come to doubt the source.
fn require_same_data(before: &Status, after: &Status, force: bool) -> Result<()> {
    let gap = after.purged.minus(&before.executed);
    if !gap.is_empty() {
        bail!(Incomplete(format!(
            "The source has {gap}, but not in its binlog, as after loading a dump. kingbus cannot get those \
             transactions, so replicas and consumers that need them are refused. Rebuild them, and take a \
             new backup."
        )));
    }
    let is_new = after.source_doubt != before.source_doubt
        || after.source.host != before.source.host
        || after.source.port != before.source.port;
    if is_new && !force {
        status::require_no_doubt(after)?;
    }
    Ok(())
}

/// Fails if `source set` would refuse these settings.
fn check_settings(client: &Client, body: &NewSource, force: bool) -> Result<()> {
    let precheck = Precheck {
        force,
        strict: !force,
    };
    match client.call(&endpoints::CHECK_SOURCE.query(&precheck).body(body)) {
        Ok(_) => {}
        Err(error) if error.code() == ErrorCode::Unavailable => {
            warn(Warning::Advice(format!(
                "these settings do not work yet: {error}"
            )));
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Describes the effect of a command after which kingbus no longer acknowledges this source's commits.
fn blocked_commits(source: &SourceStatus) -> Option<String> {
    let text = match source.commits {
        Commits::Quorum => {
            "Commits on the current source wait for kingbus. This command blocks them"
        }
        Commits::Blocked | Commits::MayBeBlocked if source.semi_sync => {
            "If the current source is running with semi-sync, its commits wait for kingbus. This command \
             blocks them"
        }
        Commits::Blocked
        | Commits::MayBeBlocked
        | Commits::Asynchronous
        | Commits::OtherReplicas
        | Commits::Unknown => return None,
    };
    Some(format!(
        "{text} until kingbus acknowledges them again, or semi-sync is disabled there."
    ))
}

fn current_source(client: &Client) -> Result<SourceStatus> {
    Ok(leaders_source(&status::fetch_status(client)?.status).clone())
}

fn is_other_server(new: &NewSource, current: &SourceStatus) -> bool {
    let (host, port_in_host) = new
        .host
        .as_deref()
        .and_then(|host| user_input::host(host).ok())
        .unzip();
    let port = new.port.or(port_in_host.flatten());
    host.is_some() && host != current.host || port.is_some() && port != current.port
}

/// Lists the stored settings under their names in `[source]`.
fn describe(settings: &SourceSettings) -> String {
    let is_set = |pem: &Option<String>| pem.as_ref().map(|_| "(PEM)".to_owned());
    let algorithms = &settings.compression_algorithms;
    let level = algorithms
        .contains("zstd")
        .then_some(settings.zstd_compression_level);
    let all = [
        ("semi_sync", Some(settings.semi_sync.to_string())),
        ("ssl_mode", Some(settings.ssl_mode.clone())),
        ("ssl_ca", is_set(&settings.ssl_ca)),
        ("ssl_cert", is_set(&settings.ssl_cert)),
        ("public_key", is_set(&settings.public_key)),
        (
            "get_public_key",
            settings.get_public_key.then(|| "true".to_owned()),
        ),
        ("compression_algorithms", Some(algorithms.clone())),
        (
            "zstd_compression_level",
            level.map(|level| level.to_string()),
        ),
    ];
    let line = |(name, value): (_, Option<String>)| Some(format!("  {name}: {}\n", value?));
    all.into_iter().filter_map(line).collect()
}

/// Lists the settings that have changed, and the TLS mode if it was kept.
fn changes(before: &Value, after: &Value) -> String {
    let shown = |value: &Value| match value {
        Value::Null => "none".to_owned(),
        Value::String(text) if text.contains("-----BEGIN") => "(PEM)".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let line = |(name, new): (&String, &Value)| match &before[name] {
        old if old != new => Some(format!("  {name}: {} -> {}\n", shown(old), shown(new))),
        _ if name == "ssl_mode" && new != "preferred" => {
            Some(format!("  {name}: {} (unchanged)\n", shown(new)))
        }
        _ => None,
    };
    after
        .as_object()
        .into_iter()
        .flatten()
        .filter_map(line)
        .collect()
}

impl SourceArgs {
    /// Whether the options describe a source from scratch.
    fn is_complete(&self) -> bool {
        self.host.is_some() && self.connection.user.is_some()
    }

    /// Builds the source of a new stream, if any of its options is given.
    pub(crate) fn optional_body(&self) -> Result<Option<NewSource>> {
        let mut body = self.body()?;
        let password = body.password.take();
        let is_given = self.connection.password_file.is_some() || !is_unset(&body);
        match is_given && !self.is_complete() {
            true => Err(anyhow!(
                "A source needs --host and --user. The stream's own port is --listen-port."
            )),
            false => Ok(is_given.then_some(NewSource { password, ..body })),
        }
    }

    /// Builds a request with the given options only.
    pub(crate) fn body(&self) -> Result<NewSource> {
        self.connection.body(self.host.clone())
    }
}

impl ConnectionArgs {
    fn body(&self, host: Option<String>) -> Result<NewSource> {
        if let Some(start) = &self.start {
            parse_start(start).context("--after")?;
        }
        let variable = "KINGBUS_SOURCE_PASSWORD";
        let password = secret(self.password_file.as_ref(), "--password-file", variable)?;
        if password.is_none() && host.is_some() && self.user.is_some() {
            bail!("a password is required. Use --password-file FILE, or set {variable}");
        }
        let removes_certificate = self.unset.contains(&Removable::SslCert);
        let removes_public_key = self.unset.contains(&Removable::PublicKey);
        if removes_certificate && self.ssl_cert.is_some()
            || removes_public_key && self.public_key.is_some()
        {
            bail!("--unset: a setting cannot be both given and removed");
        }
        let options = NewSource {
            start: self.start.clone(),
            semi_sync: self.semi_sync,
            compression_algorithms: self.compression_algorithms.clone(),
            zstd_compression_level: self.zstd_compression_level,
            ssl_mode: self.ssl_mode.clone(),
            ssl_ca: optional_text(&self.ssl_ca, "--ssl-ca")?,
            ssl_cert: optional_text(&self.ssl_cert, "--ssl-cert")?
                .or(removes_certificate.then(String::new)),
            ssl_key: optional_text(&self.ssl_key, "--ssl-key")?,
            public_key: optional_text(&self.public_key, "--public-key")?
                .or(removes_public_key.then(String::new)),
            get_public_key: self.get_public_key.or(removes_public_key.then_some(false)),
            ..NewSource::default()
        };
        // A variable that was exported for an earlier command must not change the password on the side.
        let is_meant = self.password_file.is_some() || self.user.is_some() || is_unset(&options);
        let password = password.filter(|_| is_meant);
        Ok(NewSource {
            host,
            port: self.port,
            user: self.user.clone(),
            password: password.map(|password| password.reveal().to_owned()),
            ..options
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn stall_is_announced_even_while_the_source_is_disconnected() {
        let cases = [
            (Commits::Quorum, true, true),
            (Commits::Blocked, true, true),
            (Commits::MayBeBlocked, true, true),
            (Commits::MayBeBlocked, false, false),
            (Commits::Asynchronous, true, false),
        ];
        for (commits, semi_sync, expected) in cases {
            let source = json!({"state": "connecting", "commits": commits, "semi_sync": semi_sync});
            let source = serde_json::from_value(source).expect("a status");
            assert_eq!(blocked_commits(&source).is_some(), expected, "{commits:?}");
        }
    }

    #[test]
    fn reset_settings_and_a_kept_verification_are_shown() {
        let before = json!({"semi_sync": false, "ssl_mode": "verify_ca", "user": "repl"});
        let after = json!({"semi_sync": true, "ssl_mode": "verify_ca", "user": "repl"});
        assert_eq!(
            changes(&before, &after),
            "  semi_sync: false -> true\n  ssl_mode: verify_ca (unchanged)\n"
        );
    }
}
