//! Implements `kingbus recover`, which forces a new cluster after quorum is permanently lost.

mod fleet;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::Args;
use kingbus_api::streams::DEFAULT;
use kingbus_base::types::NodeId;
use kingbus_daemon::logging;
use kingbus_daemon::recovery::{self, open_log};
use kingbus_host::recovery::{LogSummary, Survivors};
use kingbus_log::NewCluster;
use kingbus_log::members::configured;
use kingbus_platform::config::Config;
use kingbus_platform::os::{self, timestamp};
use kingbus_store::disk::data_dir::Directory;
use kingbus_store::disk::{copies, log_directory};
use kingbus_store::node::identity::Identity;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::archive::block_on;
use crate::client::node_args::StreamArg;
use crate::offline::stopped_node::StoppedNode;
use crate::status::text::table;
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::output::{detail, done};

/// Timeout for writing the records.
const WRITTEN_TIMEOUT: Duration = Duration::from_secs(60);

const ONE_NODE_ONLY: &str =
    "\nForce a new cluster on one node only. Doing so on a second one splits the cluster.";

const DIVERGED: &str = "These Raft logs have different histories, probably since an earlier recovery. Give \
    only the directories of the history to keep";

/// Omitting a directory would also omit its copies of the other streams.
const DEFAULT_DIVERGED: &str = "The Raft logs of the stream 'default' have different histories, probably \
    since an earlier recovery. To keep this node's history and the other nodes' streams, name the nodes \
    that differ with --survivors instead of their directories. Before you start them, move log/ and index/ \
    out of their data directories, keep streams/, and set cluster.join = true. See \"The survivors have \
    different histories\" in the disaster recovery guide";

#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// Configuration file of the surviving node
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Data directories of the other surviving nodes, or copies of them, to compare with
    #[arg(value_name = "DIR")]
    others: Vec<PathBuf>,
    /// Other surviving nodes whose data directories are not given. They keep their streams
    #[arg(
        long,
        value_name = "ID,...",
        value_delimiter = ',',
        conflicts_with = "stream"
    )]
    #[arg(value_parser = |id: &str| id.trim().parse::<u64>())]
    survivors: Vec<u64>,
    /// Start a new cluster from this node, and recover every stream that has lost its quorum
    #[arg(long)]
    force_new_cluster: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    stream: StreamArg,
}

impl RecoverArgs {
    /// Runs the command. The error is a message for the user.
    pub(crate) fn run(&self) -> Result<()> {
        os::set_private_umask();
        let config = Config::load(&self.config)?;
        logging::start(&config.log);
        let node = self.stream.open(&config)?;
        let mut others = Vec::new();
        for other in &self.others {
            ensure!(
                log_directory(other).is_dir(),
                "{} is not a kingbus data directory",
                other.display()
            );
            ensure!(
                other.canonicalize()? != config.data.canonicalize()?,
                "{} is this node's data directory. List only those of the other survivors",
                other.display()
            );
            others.push(Directory::open(other)?);
        }
        let logs = self.compare(&node)?;
        let executed = logs[0].state.executed.to_string();
        let fields = json!({ "node": node.config.node(), "executed": executed });
        if self.stream.stream.is_some() {
            return self.recover_one(&node, &logs, fields);
        }
        let mut directories = Vec::new();
        for (directory, log) in [&node.lock].into_iter().chain(&others).zip(logs.clone()) {
            directories.push(fleet::inspect(directory, &node.identity, log)?);
        }
        let survivors = Survivors {
            own: directories.remove(0),
            others: directories,
            named: self
                .survivors
                .iter()
                .map(|id| configured(NodeId(*id)))
                .collect(),
        };
        if !survivors.has_streams() && self.survivors.is_empty() {
            return self.recover_one(&node, &logs, fields);
        }
        let plan = survivors.plan()?;
        if plan.cluster.is_some() {
            self.check_most_complete(&node, &logs, DEFAULT_DIVERGED)?;
        }
        self.recover_fleet(&node, &plan, fields)
    }

    /// Lists the logs of the selected stream, and returns them with this node's first.
    fn compare(&self, node: &StoppedNode) -> Result<Vec<LogSummary>> {
        let mut config = node.config.clone();
        let mut logs = vec![LogSummary::of(
            &open_log(&config, &node.identity)?.recovered,
        )];
        for other in &self.others {
            config.data = self.stream.directory(other)?;
            logs.push(LogSummary::of(
                &open_log(&config, &node.identity)?.recovered,
            ));
        }
        let rows = self.paths(node).zip(&logs).map(|(path, log)| {
            let (term, index) = log.last();
            let state = &log.state;
            let position = state
                .file
                .as_ref()
                .map(|file| format!("{}:{}", file.name, state.complete_position()));
            [
                path.display().to_string(),
                format!("{index} (term {term})"),
                state.executed.count().to_string(),
                position.unwrap_or("none".to_owned()),
            ]
        });
        let heads = ["DIRECTORY", "LAST ENTRY", "TRANSACTIONS", "BINLOG POSITION"];
        if copies::load(node.lock.path()).is_ok_and(|saved| !saved.registry.streams.is_empty()) {
            let name = self.stream.other().unwrap_or(DEFAULT);
            detail(&format!("Raft logs of the stream '{name}':\n"))?;
        }
        detail(&table(heads, &Vec::from_iter(rows)))?;
        Ok(logs)
    }

    fn paths<'a>(&'a self, node: &'a StoppedNode) -> impl Iterator<Item = &'a PathBuf> + Clone {
        [&node.config.data].into_iter().chain(&self.others)
    }

    fn check_most_complete(
        &self,
        node: &StoppedNode,
        logs: &[LogSummary],
        if_diverged: &'static str,
    ) -> Result<()> {
        let (best, _) =
            LogSummary::most_complete(self.paths(node).zip(logs)).context(if_diverged)?;
        ensure!(
            *best == node.config.data,
            "{} has a newer Raft log. Recover that node instead",
            best.display()
        );
        detail(&missing(&logs[0]))
    }

    /// Makes this node the only member of one stream.
    fn recover_one(&self, node: &StoppedNode, logs: &[LogSummary], fields: Value) -> Result<()> {
        self.check_most_complete(node, logs, DIVERGED)?;
        if !self.force_new_cluster {
            let text =
                "Nothing was changed. To make this node a new cluster, add --force-new-cluster.";
            return done(&format!("{text}{ONE_NODE_ONLY}"), fields);
        }
        let group = match self.stream.other() {
            Some(name) => format!("the stream '{name}'"),
            None => "a new cluster".to_owned(),
        };
        let effect = format!(
            "Makes node {} the only member of {group}. Transactions that are stored only on other \
             nodes are not recovered.{ONE_NODE_ONLY}\n",
            node.config.node()
        );
        if !self
            .confirm
            .proceed("Force a new cluster?", || Ok(effect))?
        {
            return Ok(());
        }
        force(&node.config, &node.identity, &NewCluster::default())?;
        let saved = copies::load(node.lock.path());
        let advice = if self.stream.other().is_some() {
            "run `kingbus streams rebuild` for every other surviving copy."
        } else if saved.is_ok_and(|saved| saved.registry.streams.is_empty()) {
            "then add others with `kingbus members add`, each with a new node ID and an empty data directory."
        } else {
            "then add the other survivors with their data. It may include the last copies of other streams."
        };
        done(&format!("Recovered. Start this node, and {advice}"), fields)
    }
}

/// Describes what may be lost, which these directories cannot tell.
fn missing(own: &LogSummary) -> String {
    let mut text = String::new();
    if let Some(last) = &own.state.last {
        text = format!(
            "Executed GTIDs on this node: {}\nLast transaction: {}",
            own.state.executed, last.gtid
        );
        if last.committed_us > 0 {
            text += &format!(", committed {}", timestamp::text(last.committed_us));
        }
        text += "\n";
    }
    format!(
        "{text}Later transactions may have been stored only on the lost nodes. They are fetched again if \
         the source still has them; otherwise they are lost.\n"
    )
}

fn force(config: &Config, identity: &Identity, new: &NewCluster) -> Result<()> {
    let opened = open_log(config, identity)?;
    ensure!(
        opened.recovered.disk.is_some(),
        "{} has no Raft log to recover from",
        config.data.display()
    );
    let written = block_on(async {
        let writing = recovery::force(config, identity, opened, new);
        timeout(WRITTEN_TIMEOUT, writing)
            .await
            .map_err(|_| anyhow!("the write timed out"))?
    });
    written.map_err(|error| anyhow!("{error:#}. Fix that and run this command again"))
}
