//! Implements `kingbus import`, which builds a store from binlog files or an archive. An offline
//! node ingests the files as if they came from a source.

mod files;
mod fleet;
mod offline;

use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow};
use clap::Args;
use kingbus_api::streams::DEFAULT;
use kingbus_base::version::Version;
use kingbus_binlog::gtid::GtidSet;
use kingbus_host::ArchiveId;
use kingbus_platform::config::Config;
use kingbus_platform::os;
use kingbus_source::number;
use kingbus_store::node::identity::Identity;
use serde_json::json;

use self::files::{File, Files};
use self::offline::OfflineNode;
use crate::archive::settings::recovery_advice;
use crate::archive::streams::{self, archive_id};
use crate::archive::{block_on, open};
use crate::client::node_args::StreamArg;
use crate::terminal::output::done;
use crate::terminal::progress::Progress;

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// Configuration file of a node that has never had a source
    #[arg(long, value_name = "FILE", env = "KINGBUS_CONFIG")]
    config: PathBuf,
    /// Binlog files of one server, a directory containing them, or the URL of an archive
    #[arg(value_name = "FILES|DIR|URL", required_unless_present = "archive")]
    from: Vec<String>,
    /// Resume from the configured archive: import the newest file of each stream, and serve older ones
    /// from the archive
    #[arg(long, conflicts_with = "from")]
    archive: bool,
    /// The directory to use for a name that several archived streams have, such as shop-7
    #[arg(
        long,
        value_name = "NAME-ID",
        value_delimiter = ',',
        conflicts_with = "from"
    )]
    #[arg(value_parser = archive_id)]
    choose: Vec<ArchiveId>,
    /// File containing the archive's encryption keys, like archive.key_file
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    #[command(flatten)]
    stream: StreamArg,
}

impl ImportArgs {
    /// Runs the command. The error is a message for the user.
    pub(crate) fn run(&self) -> Result<()> {
        os::set_private_umask();
        let of_node = Config::load(&self.config)?;
        block_on(async {
            let key_file = self.key_file.as_deref();
            if !self.archive {
                let files =
                    Files::named(&self.from, &self.stream.config(&of_node)?, key_file).await?;
                return self.import_one(&of_node, &files).await;
            }
            let none = format!(
                "--archive: {} has no [archive] section",
                of_node.file.display()
            );
            let root = open(of_node.archive.clone().context(none)?, key_file)?;
            let name = self.stream.stream.as_deref();
            let is_only_default = match name {
                Some(name) => name == DEFAULT,
                None => root.streams().await?.is_empty(),
            };
            if is_only_default && self.choose.is_empty() {
                return self
                    .import_one(&of_node, &Files::end_of_archive(&root).await?)
                    .await;
            }
            let found = streams::find(&root, name).await?;
            self.restore_streams(&of_node, &root, found).await
        })
    }

    async fn import_one(&self, of_node: &Config, files: &Files) -> Result<()> {
        // Unreadable files are reported before the data directory is created.
        files.facts().await?;
        let stopped = self.stream.open(of_node)?;
        let config = &stopped.config;
        let executed = import(files, config, &stopped.identity).await?;
        let others = match config.cluster {
            Some(_) if config.stream.is_some() => " Add copies with `kingbus streams move`.",
            Some(_) => " Add other nodes with `kingbus members add`.",
            None => "",
        };
        let mut text = format!(
            "Import complete. Executed GTIDs: {executed}\nStart this node, and configure a source with \
             `kingbus source set` if there is one.{others}"
        );
        if self.archive {
            text += &format!("\n{}", recovery_advice());
        }
        done(&text, json!({ "executed": executed.to_string() }))
    }
}

/// Imports files and their schema history into one stream, and returns its executed GTIDs.
async fn import(files: &Files, config: &Config, identity: &Identity) -> Result<GtidSet> {
    let facts = files.facts().await?;
    let schemas = files.schemas().await?;
    let mut node = OfflineNode::open(config, identity)?;
    let copied = match node.begin(facts).await {
        Ok(stored) => copy(&files.all, stored, &mut node).await,
        Err(error) => Err(error),
    };
    // `begin` has waited for the newest cluster version.
    let schemas = schemas.and_then(|history| history.encode(Version::LAST));
    let copied = match (copied, schemas) {
        (Ok(()), Some(history)) => node.set_schemas(&history).await,
        (copied, _) => copied,
    };
    let executed = node.end().await;
    copied.and(executed)
}

/// Imports the files, resuming with the one in which the store ends.
async fn copy(all: &[File], stored: Option<String>, node: &mut OfflineNode) -> Result<()> {
    let from = match stored {
        Some(stored) if number(&all[0].name) <= number(&stored) => {
            let text = format!(
                "the stored binlog ends in {stored}. Include that file, or give only later ones"
            );
            all.iter()
                .position(|file| file.name == stored)
                .context(text)?
        }
        Some(_) | None => 0,
    };
    let mut progress = Progress::new(all[from..].iter().map(|file| file.bytes).sum(), None);
    for (file, nth) in all.iter().zip(1..).skip(from) {
        let copied = async {
            let mut reader = file.open()?;
            node.import().begin(&file.name, file.has_holes())?;
            while let Some(bytes) = reader.next().await? {
                progress.add(&file.name, bytes.len());
                node.take(&bytes).await?;
            }
            node.import().end(nth == all.len())?;
            node.wait_committed().await
        };
        let again = "The earlier files are imported, and the next import resumes from there";
        copied
            .await
            .map_err(|error| anyhow!("{}: {error:#}. {again}", file.name))?;
        progress.say(&format!("{}: {} bytes", file.name, file.bytes))?;
    }
    Ok(())
}
