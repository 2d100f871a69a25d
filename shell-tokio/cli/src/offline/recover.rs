//! Implements `kingbus recover`, which forces a new single-node cluster after quorum is permanently
//! lost.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use clap::Args;
use kingbus_base::types::{DiskId, Index, Term};
use kingbus_binlog::gtid::GtidSet;
use kingbus_daemon::logging;
use kingbus_log::state::index::Checkpoint;
use kingbus_node::force_new_cluster;
use kingbus_node::io::{DiskEffect, DiskInput};
use kingbus_platform::config::Config;
use kingbus_platform::os::{self, timestamp};
use kingbus_store::disk::data_dir::Directory;
use kingbus_store::disk::open::{self, OpenError, Opened};
use kingbus_store::disk::{Cache, Disk, Reader, copies, log_directory};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::offline::stopped_node::StreamArg;
use crate::status::text::table;
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::output::{detail, done};

/// Timeout for writing the records.
const WRITTEN_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Configuration file of the surviving node
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Data directories of other nodes, or copies of them, to compare with
    #[arg(value_name = "DIR")]
    others: Vec<PathBuf>,
    /// Make this node a new single-node cluster with the binlog that it has. The other nodes can never
    /// rejoin with their data
    #[arg(long, alias = "begin")]
    force_new_cluster: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    stream: StreamArg,
}

/// A summary of the log in a data directory.
struct LogSummary {
    directory: PathBuf,
    /// Term and index of the last entry.
    last: (Term, Index),
    executed: GtidSet,
    /// The binlog end position.
    binlog: String,
    /// The last transaction, if known.
    commit: Option<String>,
}

impl RecoverArgs {
    /// Runs the command. The error is a message for the user.
    pub fn run(&self) -> Result<()> {
        let config = Config::load(&self.config)?;
        logging::start(&config.log);
        let node = self.stream.open(&config)?;
        let (config, identity) = (&node.config, &node.identity);
        let uuid = identity.server_uuid;
        let open = |path: &Path| match open::open(path, uuid) {
            Ok(opened) => Ok(opened),
            Err(OpenError::Corrupt(corruption)) => Err(anyhow!("{}: {corruption}", path.display())),
            Err(OpenError::Failed(text)) => bail!(text),
        };
        let own = found(&config.data, &open(&config.data)?);
        let mut all = vec![own];
        for other in &self.others {
            ensure!(
                log_directory(other).is_dir(),
                "{} is not a kingbus data directory",
                other.display()
            );
            let _locked = Directory::open(other)?;
            all.push(found(other, &open(&self.stream.directory(other)?)?));
        }
        detail(&shown(&all))?;
        let best = all.iter().max_by_key(|found| found.last);
        let best = best.expect("the node's own is there");
        if best.last > all[0].last {
            bail!(
                "{} has a newer Raft log. Recover that node instead, or copy its data directory here",
                best.directory.display()
            );
        }
        detail(&missing(&all[0]))?;
        let fields = json!({ "node": config.node(), "executed": all[0].executed.to_string() });
        if !self.force_new_cluster {
            let text =
                "Nothing was changed. To make this node a new cluster, add --force-new-cluster.";
            return done(text, fields);
        }
        let opened = open(&config.data)?;
        if opened.recovered.disk.is_none() {
            bail!("{} has no Raft log to recover from", config.data.display());
        }
        let effect = format!(
            "Makes node {} the only member of a new cluster. The other nodes can never rejoin \
             with their data.\n",
            config.node()
        );
        if !self
            .confirm
            .proceed("Force a new cluster?", || Ok(effect))?
        {
            return Ok(());
        }
        let founder = loop {
            if let Some(founder) = DiskId::new(os::random()) {
                break founder;
            }
        };
        let node_config = kingbus_daemon::node_config(config, identity);
        let runtime = tokio::runtime::Runtime::new();
        let runtime = runtime.context("cannot start the async runtime")?;
        let effects = force_new_cluster(&node_config, &opened.recovered, founder);
        runtime.block_on(write(opened, effects))?;
        let text = "Recovered. Start this node, and then add others with `kingbus members add`, each with a \
                    new node ID and an empty data directory.";
        let streams =
            "\nOther streams that have lost their quorum need `kingbus recover --stream NAME`.";
        let text = match self.stream.other() {
            Some(_) => {
                "Recovered. Start this node, and run `kingbus stream rebuild` for every other copy."
                    .to_owned()
            }
            None if copies::list(&config.data)?.is_empty() => text.to_owned(),
            None => format!("{text}{streams}"),
        };
        done(&text, fields)
    }
}

fn found(directory: &Path, opened: &Opened) -> LogSummary {
    let recovered = &opened.recovered;
    // Forcing a new cluster commits every entry that the node has.
    let mut applied = recovered.applied.clone();
    for meta in &recovered.metas {
        applied.apply(&mut meta.clone());
    }
    let terms = Checkpoint {
        applied: recovered.applied.clone(),
        segment: recovered.first_segment,
        offset: 0,
        terms: recovered.terms.clone(),
    };
    let term = recovered
        .terms
        .last()
        .map_or(terms.term(), |(_, term)| *term);
    let file = applied.file.as_ref().map(|file| file.name.clone());
    LogSummary {
        directory: directory.to_owned(),
        last: (term, applied.index),
        executed: applied.executed.clone(),
        binlog: file.map_or_else(
            || "none".to_owned(),
            |file| format!("{file}:{}", applied.complete_position()),
        ),
        commit: applied.last.map(|last| match last.committed_us {
            0 => last.gtid.to_string(),
            at => format!("{}, committed {}", last.gtid, timestamp::text(at)),
        }),
    }
}

fn shown(all: &[LogSummary]) -> String {
    let rows = all.iter().map(|found| {
        let (term, index) = found.last;
        [
            found.directory.display().to_string(),
            format!("{index} (term {term})"),
            found.executed.count().to_string(),
            found.binlog.clone(),
        ]
    });
    let heads = ["DIRECTORY", "LAST ENTRY", "TRANSACTIONS", "BINLOG POSITION"];
    table(heads, &rows.collect::<Vec<_>>())
}

/// Describes what may be lost, which these directories cannot tell.
fn missing(own: &LogSummary) -> String {
    let last = match &own.commit {
        Some(last) => format!(
            "Executed GTIDs on this node: {}\nLast transaction: {last}\n",
            own.executed
        ),
        None => String::new(),
    };
    format!(
        "{last}Later transactions may have been stored only on the lost nodes. They are fetched again if \
         the source still has them; otherwise they are lost.\n"
    )
}

/// Executes the effects in order, waiting for each write to be durable.
async fn write(opened: Opened, effects: Vec<DiskEffect>) -> Result<()> {
    let (answers, mut answered) = mpsc::unbounded_channel();
    let reader = Reader::new(
        opened.storage.files.clone(),
        Arc::new(Cache::new(0)),
        answers.clone(),
    );
    let mut disk = Disk::start(opened.storage, &reader, answers);
    let writing = async {
        for effect in effects {
            let mut waits = matches!(effect, DiskEffect::Write { .. });
            disk.carry_out(effect);
            while waits {
                match answered.recv().await {
                    Some(DiskInput::Written { .. }) => waits = false,
                    Some(DiskInput::Full(true)) => bail!("the disk is full"),
                    Some(DiskInput::Corrupt { text } | DiskInput::IndexFailed(text)) => {
                        bail!(text);
                    }
                    None => bail!("the disk is not responding"),
                    Some(_) => {}
                }
            }
        }
        Ok(())
    };
    let written = timeout(WRITTEN_TIMEOUT, writing).await;
    let written = written.unwrap_or_else(|_| Err(anyhow!("the write timed out")));
    written.map_err(|error| anyhow!("{error:#}. Fix that and run this command again"))?;
    disk.stop().await;
    Ok(())
}
