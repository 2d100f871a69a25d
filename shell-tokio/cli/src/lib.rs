//! Defines the command line and dispatches its subcommands.

mod archive;
mod backup;
mod binlog;
pub mod booleans;
mod cdc;
mod client;
mod cluster;
pub mod help;
mod init;
mod offline;
mod option_files;
mod runtime;
mod servers;
mod settings;
mod source;
mod status;
mod terminal;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, FromArgMatches as _, Parser, Subcommand};
use clap_complete::Shell;
use kingbus_api::refusal::ErrorCode;
use kingbus_daemon::logging;
use kingbus_platform::config::{Config, Log, Record};
use kingbus_store::node::identity::{check_protection, stored_uuid};
use serde_json::json;

use self::archive::{ArchiveCommand, LocationArgs};
use self::backup::BackupCommand;
use self::binlog::dump::DumpArgs;
use self::binlog::find::FindArgs;
use self::binlog::listings::BinlogsCommand;
use self::binlog::purge::PurgeArgs;
use self::binlog::replicas::ReplicasCommand;
use self::binlog::restore::{RestoreArgs, RestorePointArgs};
use self::binlog::verify::VerifyArgs;
use self::cdc::changes::ChangesArgs;
use self::cdc::history::{HistoryArgs, RowIndexCommand};
use self::cdc::query_server::QueryServerCommand;
use self::cdc::sink::SinkCommand;
use self::cdc::{top, undo};
use self::client::failure;
use self::client::fleet::ScopeArgs;
use self::client::local_node;
use self::client::node_args::{ClusterArgs, NodeArgs};
use self::cluster::leader::LeaderCommand;
use self::cluster::members::MembersCommand;
use self::cluster::stream::StreamCommand;
use self::cluster::upgrade::UpgradeCommand;
use self::cluster::users::UsersCommand;
use self::cluster::{doctor, events};
use self::init::{ConvertArgs, InitArgs};
use self::offline::import::ImportArgs;
use self::offline::recover::RecoverArgs;
use self::settings::SettingsCommand;
use self::source::SourceCommand;
use self::source::candidates::CandidatesCommand;
use self::source::failover::{FailoverCommand, SwitchoverArgs};
use self::status::StatusArgs;
use self::terminal::output;
use self::terminal::output::done;
use crate::binlog::retention::RetentionCommand;
use crate::cdc::consumers::ConsumersCommand;
use crate::cdc::schema::SchemaCommand;

/// A distributed store that replicates a MySQL binlog and serves it to replicas and CDC consumers
#[derive(Debug, Parser)]
#[command(name = "kingbus", version, max_term_width = 100)]
pub struct Cli {
    /// Print the result as JSON
    #[arg(long, global = true, display_order = 100)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create the configuration of a new node or cluster
    Init(Box<InitArgs>),
    /// Create a configuration from a kingbus 0.8 one
    Convert(Box<ConvertArgs>),
    /// Validate a configuration file
    CheckConfig {
        /// Configuration file [default: ./kingbus.toml or /etc/kingbus/kingbus.toml]
        #[arg(value_name = "FILE")]
        file: Option<PathBuf>,
        /// Used if FILE is not given
        #[arg(long = "config", value_name = "FILE", env = "KINGBUS_CONFIG")]
        named: Option<PathBuf>,
    },
    /// Run a node
    Serve {
        /// Configuration file; see kingbus.example.toml [default: ./kingbus.toml or
        /// /etc/kingbus/kingbus.toml]
        #[arg(long, value_name = "FILE", env = "KINGBUS_CONFIG")]
        config: Option<PathBuf>,
        /// Record the node's inputs for debugging, with FILE-NAME for each named stream. They contain binlog
        #[arg(long, value_name = "FILE")]
        record: Option<PathBuf>,
        /// Stop recording when the files reach this size in total
        #[arg(long, value_name = "MIB", default_value_t = 4096, requires = "record")]
        record_mib_max: u64,
    },
    /// Export the settings as a file, or apply one
    Settings(Resource<SettingsCommand>),
    /// Print a shell completion script
    Completions {
        /// The shell, such as bash, zsh or fish
        shell: Shell,
    },
    /// Show the cluster's state and alerts
    Status(StatusArgs),
    /// Exit with an error unless the node serves replicas, for container probes
    ///
    /// After a start, it also fails until the node has caught up with all of its streams that have a leader.
    Health(NodeArgs),
    /// Check the cluster and its MySQL servers against the production checklist
    ///
    /// Exits with 0 if no check fails, 1 if one does, and 2 if the node does not answer. Warnings do not
    /// affect the exit code. Tokens, TLS and certificates are checked only on the node that is asked.
    Doctor(ScopeArgs),
    /// Show the timeline of elections, failovers, alerts and operators' actions
    Events(events::EventsArgs),
    /// List, attach, rebuild or compare replicas
    Replicas(Resource<ReplicasCommand, ScopeArgs>),
    /// Manage the replication source
    Source(Resource<SourceCommand>),
    /// Manage the failover candidates
    Candidates(Resource<CandidatesCommand>),
    /// Manage automatic failover
    Failover(Resource<FailoverCommand>),
    /// Make a candidate the source
    Switchover(SwitchoverArgs),
    /// Manage streams, for several sources in one cluster
    Streams(Resource<StreamCommand, ClusterArgs>),
    /// Manage the cluster's membership
    Members(Resource<MembersCommand>),
    /// Show the leader, or transfer leadership
    Leader(Resource<LeaderCommand>),
    /// Manage the accounts of the MySQL port
    Users(Resource<UsersCommand>),
    /// Prepare or finalize an upgrade
    Upgrade {
        #[command(subcommand)]
        command: UpgradeCommand,
    },
    /// Restart from one stopped node after quorum is permanently lost
    Recover(RecoverArgs),
    /// List the stored binlog files
    Binlogs(Resource<BinlogsCommand>),
    /// Locate a transaction by GTID, SCN, time or statement text
    Find(FindArgs),
    /// Download binlog files from the cluster and its archive
    Dump(DumpArgs),
    /// Manage the base backups in the archive
    Backups(Resource<BackupCommand, LocationArgs>),
    /// Restore a backup to a point in time, and verify the result
    Restore(Box<RestoreArgs>),
    /// Print the SQL for a manual point-in-time recovery
    RestorePoint(RestorePointArgs),
    /// Delete old binlog files on all nodes
    Purge(PurgeArgs),
    /// Manage how much binlog is retained
    Retention(Resource<RetentionCommand, ScopeArgs>),
    /// List, download or verify archived binlog files
    Archive(Resource<ArchiveCommand, LocationArgs>),
    /// Load binlog files or an archive into a stopped node
    Import(ImportArgs),
    /// Check a node's binlog and the archive for corruption and gaps
    Verify(VerifyArgs),
    /// Stream row changes, one JSON object per line
    Changes(Box<ChangesArgs>),
    /// Manage the stored positions of change consumers
    Consumers(Resource<ConsumersCommand>),
    /// Manage the schema history, which supplies column names
    Schema(Resource<SchemaCommand>),
    /// Manage the server that snapshots and SQL pass-through read from
    QueryServer(Resource<QueryServerCommand>),
    /// Manage the delivery of row changes to Kafka and webhooks
    Sinks(Resource<SinkCommand>),

    /// List the largest transactions and the busiest tables
    Top(top::TopArgs),
    /// Show every change of one row
    History(HistoryArgs),
    /// Print or apply SQL that reverses row changes
    Undo(Box<undo::UndoArgs>),
    /// Manage the index that speeds up `kingbus history`
    RowIndex(Resource<RowIndexCommand>),
    /// Write the man pages into a directory, for a package
    #[command(hide = true)]
    ManPages {
        /// An existing directory
        directory: PathBuf,
    },
}

/// A noun with its verbs. Without a verb, it is listed or shown.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
struct Resource<Verb: Subcommand, Options: Args = NodeArgs> {
    #[command(subcommand)]
    verb: Option<Verb>,
    #[command(flatten)]
    options: Options,
}

impl<Verb: Subcommand, Options: Args> Resource<Verb, Options> {
    fn or(self, default: fn(Options) -> Verb) -> Verb {
        self.verb.unwrap_or_else(|| default(self.options))
    }
}

/// Runs the command on this process's command line.
pub fn main() -> ExitCode {
    let result = Cli::from_command_line().run();
    ExitCode::from(result.unwrap_or_else(|error| failure::report(&error)))
}

impl Cli {
    /// Parses the process's arguments. Exits after printing help or a usage error.
    fn from_command_line() -> Cli {
        let matches = booleans::parse(std::env::args_os().collect()).unwrap_or_else(|error| {
            if error.use_stderr() {
                output::set_json(std::env::args_os().any(|argument| argument == "--json"));
                failure::report_as_json(ErrorCode::InvalidRequest.as_str(), &error.to_string());
            }
            error.exit()
        });
        let levels = std::iter::successors(Some(&matches), |outer| Some(outer.subcommand()?.1));
        if let Some(Ok(Some(name))) = levels
            .last()
            .map(|inner| inner.try_get_one::<String>("stream"))
        {
            output::STREAM.get_or_init(|| name.clone());
        }
        Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
    }

    /// Runs the command and returns the exit code. Print an error with `{:#}`, to include its causes.
    fn run(self) -> Result<u8> {
        output::set_json(self.json);
        // Their output is a sequence of lines, in which an error could be taken for one more.
        if matches!(self.command, Command::Serve { .. } | Command::Changes(_)) {
            output::claim();
        }
        let done = match self.command {
            Command::Init(init) => init.run(),
            Command::Convert(convert) => convert.run(),
            Command::CheckConfig { file, named } => {
                check_config(&file.or(named).unwrap_or_else(local_node::place))
            }
            Command::Serve {
                config,
                record,
                record_mib_max,
            } => {
                let config = config.unwrap_or_else(local_node::place);
                let mut log = Log::of(&config);
                log.json |= self.json;
                logging::start(&log);
                let mut config = Config::load(&config)?;
                config.record = record.map(|file| Record {
                    file,
                    bytes_max: record_mib_max.saturating_mul(1 << 20),
                });
                kingbus_daemon::run(&config)
            }
            Command::Completions { shell } => {
                let script = help::completions(shell);
                if self.json {
                    output::json_only(&script.into())
                } else {
                    output::show(&script)
                }
            }
            Command::ManPages { directory } => {
                clap_mangen::generate_to(help::command(), &directory)
                    .with_context(|| format!("cannot write to {}", directory.display()))
            }
            Command::Settings(settings) => settings.or(SettingsCommand::Export).run(),
            Command::Status(status) => return status.run(),
            Command::Doctor(node) => return doctor::run(&node),
            Command::Events(events) => events.run(),
            Command::Health(node) => status::health(&node.client()?),
            Command::Replicas(replicas) => replicas.or(ReplicasCommand::List).run(),
            Command::Source(source) => source.or(SourceCommand::Show).run(),
            Command::Candidates(candidates) => candidates.or(CandidatesCommand::List).run(),
            Command::Failover(failover) => failover.or(FailoverCommand::Show).run(),
            Command::Switchover(switchover) => switchover.run(),
            Command::Streams(streams) => streams.or(StreamCommand::List).run(),
            Command::Members(members) => members.or(MembersCommand::List).run(),
            Command::Leader(leader) => leader.or(LeaderCommand::Show).run(),
            Command::Users(users) => users.or(UsersCommand::List).run(),
            Command::Upgrade { command } => command.run(),
            Command::Recover(recover) => recover.run(),
            Command::Binlogs(binlogs) => binlogs.or(BinlogsCommand::List).run(),
            Command::Find(find) => find.run(),
            Command::Dump(dump) => dump.run(),
            Command::Backups(backups) => backups.or(BackupCommand::List).run(),
            Command::Restore(restore) => restore.run(),
            Command::RestorePoint(restore) => restore.run(),
            Command::Purge(purge) => purge.run(),
            Command::Retention(retention) => retention.or(RetentionCommand::Show).run(),
            Command::Archive(archive) => archive
                .or(|location| ArchiveCommand::List { location })
                .run(),
            Command::Import(import) => import.run(),
            Command::Verify(verify) => verify.run(),
            Command::Changes(changes) => changes.run(),
            Command::Consumers(consumers) => consumers.or(ConsumersCommand::List).run(),
            Command::QueryServer(server) => server.or(QueryServerCommand::Show).run(),
            Command::Sinks(sinks) => sinks.or(SinkCommand::List).run(),
            Command::Top(top) => top.run(),
            Command::History(history) => history.run(),
            Command::Undo(undo) => undo.run(),
            Command::RowIndex(index) => index.or(RowIndexCommand::Show).run(),
            Command::Schema(schema) => schema.or(SchemaCommand::Show).run(),
        };
        done?;
        terminal::warning::check_complete()?;
        Ok(0)
    }
}

fn check_config(file: &Path) -> Result<()> {
    logging::start(&Log::default());
    let config = Config::load(file);
    logging::flush();
    let config = config?;
    let mistakes: Vec<String> = config.mistakes().iter().map(ToString::to_string).collect();
    ensure!(mistakes.is_empty(), mistakes.join("\n"));
    check_protection(&config)?;
    if let Some((configured, stored)) = config.identity.server_uuid.zip(stored_uuid(&config)) {
        ensure!(
            configured == stored,
            "identity.server_uuid is {configured}, but the data directory has {stored}, so the node would \
             not start. Use that value, and not the UUID of a named stream"
        );
    }
    if let Some(archive) = &config.archive {
        kingbus_archive_storage::check_mounted(archive)?;
    }
    let (file, node) = (file.display().to_string(), config.node());
    done(
        &format!("{file} is valid for node {node}."),
        json!({ "file": file, "node": node }),
    )
}
