//! Defines the command line and dispatches its subcommands.

mod archive;
mod changes;
mod client;
mod confirm;
mod consumers;
mod dump;
mod failover;
mod failover_text;
mod file_order;
mod find;
mod import;
mod init;
mod inspect_log;
mod listings;
mod local_node;
mod members;
mod members_preview;
mod node_args;
mod option_files;
mod output;
mod output_file;
mod progress;
mod purge;
mod recover;
mod remote_files;
mod replica_sql;
mod replicas;
mod restore;
mod retention;
mod schema;
mod source;
mod status;
mod status_text;
mod upgrade;
mod users;
mod verify;

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use serde_json::json;

use self::archive::ArchiveCommand;
use self::changes::ChangesArgs;
use self::client::Method;
use self::dump::DumpArgs;
use self::find::FindArgs;
use self::import::ImportArgs;
use self::init::{ConvertArgs, InitArgs};
use self::listings::ListingArgs;
use self::members::MembersCommand;
use self::node_args::NodeArgs;
use self::output::say;
use self::purge::PurgeArgs;
use self::recover::RecoverArgs;
use self::restore::{RestoreArgs, RestorePointArgs};
use self::source::SourceCommand;
use self::status::StatusArgs;
use self::upgrade::UpgradeCommand;
use self::users::UserCommand;
use self::verify::VerifyArgs;
use crate::cli::consumers::ConsumersCommand;
use crate::cli::retention::RetentionCommand;
use crate::cli::schema::SchemaCommand;
use crate::config::{Config, Log, Record};
use crate::serve::{self, logging};

/// A distributed store for MySQL binlogs: follows a source, keeps its binlog on several nodes, serves it
/// to replicas as if it were the source.
#[derive(Debug, Parser)]
#[command(version, max_term_width = 100)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Write the configuration of a new node
    Init(Box<InitArgs>),
    /// Write the configuration of a new node from that of kingbus 0.8
    Convert(Box<ConvertArgs>),
    /// Run a node
    Serve {
        /// The node's configuration, see kingbus.example.toml
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Record what the node is told, for its developers: a new file, which will hold binlog
        #[arg(long, value_name = "FILE")]
        record: Option<PathBuf>,
        /// The recording ends when its file would be longer
        #[arg(long, value_name = "MIB", default_value_t = 4096, requires = "record")]
        record_mib_max: u64,
    },
    /// Say whether a configuration can be used, and what is wrong with it
    CheckConfig {
        /// The file [default: kingbus.toml, here or in /etc/kingbus]
        #[arg(value_name = "FILE")]
        file: Option<PathBuf>,
        /// The same
        #[arg(
            long = "config",
            value_name = "FILE",
            conflicts_with = "file",
            env = "KINGBUS_CONFIG"
        )]
        named: Option<PathBuf>,
    },
    /// Show how the cluster is, and what is wrong
    Status(StatusArgs),
    /// Fail, with the reason, unless the node serves replicas: for the health checks of containers
    Health {
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Delete old binlog files on all nodes
    Purge(PurgeArgs),
    /// Show or change how much binlog is kept, on all nodes
    Retention {
        #[command(subcommand)]
        command: RetentionCommand,
    },
    /// Have another voter lead
    #[command(name = "hand-over")]
    TransferLeadership {
        #[command(flatten)]
        node: NodeArgs,
    },
    /// List the binlog files that are stored: length, last commit and GTIDs
    Binlogs(ListingArgs),
    /// List the clients that read binlog from any node, and the replicas that have disconnected
    Replicas(replicas::ReplicasArgs),
    /// Say where a transaction is: file, position, length and time
    Find(FindArgs),
    /// Print the changes of rows as they come, a JSON object a line
    Changes(ChangesArgs),
    /// List the programs that read changes under a name, or say how far one is
    Consumers {
        #[command(subcommand)]
        command: ConsumersCommand,
    },
    /// Keep the names of columns, for a source that does not write them into its binlog
    Schema {
        #[command(subcommand)]
        command: SchemaCommand,
    },
    /// Bring a server with a restored backup to a point in time, and verify the result
    Restore(Box<RestoreArgs>),
    /// Print the SQL for a point-in-time recovery by hand
    RestorePoint(RestorePointArgs),
    /// List, get back or check the binlog files that are archived
    Archive {
        #[command(subcommand)]
        command: ArchiveCommand,
    },
    /// Write binlog files as they were on the source, from the nodes and the archive
    Dump(DumpArgs),
    /// Begin a store from binlog files or an archive; the node must not run meanwhile
    Import(ImportArgs),
    /// Read all binlog of a node and of the archive, and say what is damaged or missing
    Verify(VerifyArgs),
    /// Try, name, show, pause or leave the source that the cluster follows
    Source {
        #[command(subcommand)]
        command: SourceCommand,
    },
    /// List, make, change or remove accounts of the port for replicas
    User {
        #[command(subcommand)]
        command: UserCommand,
    },
    /// Look whether a new version can be installed
    Upgrade {
        #[command(subcommand)]
        command: UpgradeCommand,
    },
    /// Have one node go on alone after most voters are lost for good; it must not run meanwhile
    Recover(RecoverArgs),
    /// Show or change which nodes belong to the cluster
    Members {
        #[command(subcommand)]
        command: MembersCommand,
    },
}

impl Cli {
    /// Runs the command and returns the exit code, or an error message for the user.
    pub fn run(self) -> Result<u8, String> {
        let done = match self.command {
            Command::Status(status) => return status.run(),
            Command::Health { node } => status::serves(&node.client()?),
            Command::Init(init) => init.run(),
            Command::Convert(convert) => convert.run(),
            Command::Serve {
                config,
                record,
                record_mib_max,
            } => {
                logging::start(&Log::of(&config));
                let mut config = Config::load(&config).map_err(|error| error.to_string())?;
                config.record = record.map(|file| Record {
                    file,
                    bytes_max: record_mib_max.saturating_mul(1 << 20),
                });
                serve::run(&config)
            }
            Command::Purge(purge) => purge.run(),
            Command::CheckConfig { file, named } => {
                let file = file.or(named).unwrap_or_else(local_node::place);
                logging::start(&Log::default());
                let config = Config::load(&file).map_err(|error| error.to_string());
                logging::flush();
                let config = config?;
                let mistakes: Vec<String> =
                    config.mistakes().iter().map(ToString::to_string).collect();
                if !mistakes.is_empty() {
                    return Err(mistakes.join("\n"));
                }
                say(&format!(
                    "{} can be used by node {}\n",
                    file.display(),
                    config.node()
                ))
            }
            Command::Binlogs(look) => look.binlogs(),
            Command::Replicas(replicas) => replicas.run(),
            Command::Find(find) => find.run(),
            Command::Changes(changes) => changes.run(),
            Command::Consumers { command } => command.run(),
            Command::Schema { command } => command.run(),
            Command::Restore(restore) => restore.run(),
            Command::RestorePoint(restore) => restore.run(),
            Command::Archive { command } => command.run(),
            Command::Dump(dump) => dump.run(),
            Command::Import(import) => import.run(),
            Command::Verify(verify) => verify.run(),
            Command::TransferLeadership { node } => {
                node.client()?.ask(Method::Post(json!({})), "/handover")?;
                say("done: another node leads\n")
            }
            Command::Retention { command } => command.run(),
            Command::Source { command } => command.run(),
            Command::Recover(recover) => recover.run(),
            Command::Upgrade { command } => command.run(),
            Command::Members { command } => command.run(),
            Command::User { command } => command.run(),
        };
        done.map(|()| 0)
    }
}
