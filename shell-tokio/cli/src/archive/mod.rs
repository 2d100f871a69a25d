//! Implements `kingbus archive`. It reads the archive directly, so it works when all nodes are
//! down.

pub(crate) mod file_order;
pub(crate) mod location;
pub(crate) mod output_file;
pub(crate) mod settings;
pub(crate) mod streams;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, bail};
use clap::{Args, Subcommand};
use kingbus_admin_api::endpoints;
use kingbus_api::status::Status;
use kingbus_archive::{
    FileScanner, Inventory, ListedBackup, Manifest, ObjectKind, ObjectName, RetainedStart,
};
use kingbus_archive_storage::{BackupDownload, Bucket, Download, Manifests};
use kingbus_host::ArchiveId;
use kingbus_platform::config::{self, user_input};
use kingbus_store::disk::copies;
use serde_json::json;

use self::output_file::{NewFile, sha256};
use self::settings::ArchivedArgs;
use self::streams::bucket_of;
use crate::client::local_node;
use crate::client::node_args::{ClusterArgs, NodeArgs, StreamArg};
use crate::status::fetch_status;
use crate::status::text::table;
use crate::terminal::output::{is_json, json_only, message, pretty, say, verified};
use crate::terminal::progress::Progress;
use crate::terminal::warning::{Warning, warn};

/// An empty archive means that the URL is wrong or the archive was lost.
pub(crate) const EMPTY: &str =
    "The archive is empty. Check its URL, or see `kingbus archive streams`.";

/// The subcommands of `kingbus archive`.
#[derive(Debug, Subcommand)]
pub(crate) enum ArchiveCommand {
    /// List the archived binlog files
    List {
        #[command(flatten)]
        location: LocationArgs,
    },
    /// List the streams that the archive has, including deleted ones
    Streams {
        #[command(flatten)]
        location: LocationArgs,
    },
    /// Download binlog files, for example for mysqlbinlog
    Get {
        #[command(flatten)]
        location: LocationArgs,
        /// Files to download [default: all]
        #[arg(value_name = "FILE")]
        files: Vec<String>,
        /// Target directory; files that are already complete are skipped
        #[arg(long, value_name = "DIR")]
        output_dir: PathBuf,
    },
    /// Print the archived settings of all streams, for `kingbus settings apply`
    Settings(ArchivedArgs),
    /// Read the whole archive and report corruption, gaps and mixed histories
    Verify {
        #[command(flatten)]
        location: LocationArgs,
        /// Verify every stream in the archive, including deleted ones
        #[arg(long)]
        all_streams: bool,
    },
    /// Clear the alert `archive-gap`. The gap itself remains
    AcknowledgeGap(NodeArgs),
}

/// Selects the archive.
#[derive(Debug, Args)]
pub(crate) struct LocationArgs {
    /// Archive URL [default: archive.url of the configuration]
    #[arg(long, value_name = "URL", env = "KINGBUS_ARCHIVE")]
    url: Option<String>,
    /// File of encryption keys [default: archive.key_file of the configuration, unless --url is given]
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Configuration file [default: kingbus.toml in the current directory or in /etc/kingbus]
    #[arg(long, value_name = "FILE", env = "KINGBUS_CONFIG")]
    config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) stream: StreamArg,
}

impl LocationArgs {
    /// Opens the archive of the selected stream.
    pub(crate) async fn open(&self) -> Result<Bucket> {
        let root = self.root()?;
        let Some(name) = self.stream.other() else {
            return Ok(root);
        };
        if let Some(id) = self.registered(name) {
            return bucket_of(&root, Some(&id));
        }
        match &streams::find(&root, Some(name)).await?[..] {
            [] => {
                bail!("There is no stream '{name}' in the archive. See `kingbus archive streams`.")
            }
            [only] => bucket_of(&root, only.id.as_ref()),
            several => bail!(
                "The archive has several streams of this name:\n{}Omit --stream, and give a --url that ends \
                 in /streams/DIRECTORY.",
                streams::describe(several)
            ),
        }
    }

    async fn describe_empty(&self) -> Result<&'static str> {
        if self.stream.other().is_some() || self.root()?.streams().await?.is_empty() {
            return Ok(EMPTY);
        }
        Ok("The archive of the stream 'default' is empty. Add --all-streams for the others.")
    }

    pub(crate) fn root(&self) -> Result<Bucket> {
        let given = match &self.url {
            Some(url) => config::Archive::at(url).context("--url")?,
            None => self.configured()?,
        };
        open(given, self.key_file.as_deref())
    }

    /// Returns the status of the node whose configuration names the archive, if that node answers.
    pub(crate) fn local_status(&self) -> Option<Status> {
        let node = self
            .url
            .is_none()
            .then(|| ClusterArgs::of_config(&self.config_file()))?;
        let client = node.client().ok()?.in_stream(self.stream.stream.clone());
        Some(fetch_status(&client).ok()?.status)
    }

    fn config_file(&self) -> PathBuf {
        self.config.clone().unwrap_or_else(local_node::place)
    }

    fn configured(&self) -> Result<config::Archive> {
        let file = self.config_file();
        let name = file.display();
        let text = user_input::read(&file)
            .map_err(|error| anyhow!("{name}: {error}. Pass --url or --config"))?;
        let found = config::Archive::parse(&text).with_context(|| name.to_string())?;
        found.with_context(|| format!("{name}: no [archive] section. Pass --url"))
    }

    /// Returns the directory of the local node's stream with this name, if its registry can be read.
    fn registered(&self, name: &str) -> Option<ArchiveId> {
        if self.url.is_some() {
            return None;
        }
        let data = config::Config::load(&self.config_file()).ok()?.data;
        let (stream, _) = copies::load(&data).ok()?.registry.named(name)?;
        Some(ArchiveId {
            name: name.to_owned(),
            stream,
        })
    }
}

/// Opens the archive, with the keys from `--key-file` if given.
pub(crate) fn open(mut given: config::Archive, key_file: Option<&Path>) -> Result<Bucket> {
    if let Some(file) = key_file {
        given.keys = config::Archive::keys_in(file).map_err(|text| anyhow!("--key-file {text}"))?;
    }
    Bucket::open(&given).map_err(anyhow::Error::from)
}

/// Runs a command's future to completion on a new runtime.
pub(crate) fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    crate::runtime::new()?.block_on(work)
}

/// Returns the archive's files, including the archived part of the open file, and the problems that
/// are detectable without reading them.
pub(crate) async fn listed(
    bucket: &Bucket,
    oldest: Option<&RetainedStart>,
) -> Result<(Inventory, Vec<String>)> {
    let contents = Manifests::default().update(bucket, usize::MAX).await?;
    Ok((contents.all().clone(), contents.problems(oldest)))
}

/// Returns the newest manifest of a file. A running cluster may have replaced the parts of the open
/// file while the earlier files were being read.
async fn latest(
    manifests: &mut Manifests,
    bucket: &Bucket,
    file: &Arc<Manifest>,
) -> Result<Arc<Manifest>> {
    if !file.is_partial() {
        return Ok(file.clone());
    }
    let contents = manifests.update(bucket, usize::MAX).await?;
    Ok(contents.all().get(&file.name).unwrap_or(file).clone())
}

impl ArchiveCommand {
    pub(crate) fn run(self) -> Result<()> {
        if let ArchiveCommand::AcknowledgeGap(node) = &self {
            node.client()?.call(&endpoints::ACKNOWLEDGE_GAP)?;
            return message("Acknowledged the gap. A restore past it needs a newer backup.");
        }
        block_on(async {
            match self {
                ArchiveCommand::AcknowledgeGap(_) => unreachable!("it needs no runtime"),
                ArchiveCommand::List { location } => list(&location.open().await?).await,
                ArchiveCommand::Get {
                    location,
                    files,
                    output_dir,
                } => get(&location.open().await?, &files, &output_dir).await,
                ArchiveCommand::Settings(settings) => settings.run().await,
                ArchiveCommand::Streams { location } => streams::list(&location.root()?).await,
                ArchiveCommand::Verify {
                    location,
                    all_streams: true,
                } => streams::verify_all(&location.root()?).await,
                ArchiveCommand::Verify { location, .. } => {
                    match verify(&location.open().await?, None, None).await? {
                        (0, problems) if problems.is_empty() => {
                            Err(anyhow!(location.describe_empty().await?))
                        }
                        (files, problems) => verified(
                            &format!("Verified {files} files; no problems found."),
                            &problems,
                        ),
                    }
                }
            }
        })
    }
}

async fn list(bucket: &Bucket) -> Result<()> {
    let contents = Manifests::default().update(bucket, usize::MAX).await?;
    let inventory = contents.all();
    let rows = inventory.files().iter().map(|file| {
        [
            match file.is_partial() {
                true => format!("{} (open)", file.name),
                false => file.name.clone(),
            },
            file.bytes.to_string(),
            file.last_commit.clone().unwrap_or_default(),
            file.gtids.to_string().replace('\n', ""),
        ]
    });
    say(&match is_json() {
        true => pretty(&json!(inventory.files())),
        false => table(
            ["FILE", "BYTES", "LAST COMMIT", "GTIDS"],
            &rows.collect::<Vec<_>>(),
        ),
    })?;
    for problem in contents.problems(None) {
        // A gap or a corrupt file does not make the list wrong.
        warn(match contents.inaccessible() {
            Some(_) => Warning::Incomplete(problem),
            None => Warning::Advice(problem),
        });
    }
    Ok(())
}

async fn get(bucket: &Bucket, names: &[String], to: &Path) -> Result<()> {
    let mut manifests = Manifests::default();
    let contents = manifests.update(bucket, usize::MAX).await?;
    let (inventory, problems) = (contents.all(), contents.problems(None));
    let named = |name: &String| {
        inventory
            .get(name)
            .with_context(|| format!("{name} is not archived. See `kingbus archive list`."))
    };
    let files: Vec<_> = match names {
        [] if inventory.files().is_empty() => bail!(EMPTY),
        [] if inventory.forks().next().is_some() => bail!(problems.join("\n")),
        [] => inventory.files().iter().collect(),
        names => names.iter().map(named).collect::<Result<_, _>>()?,
    };
    let mut progress = Progress::new(files.iter().map(|file| file.bytes).sum(), None);
    for file in &files {
        let file = &latest(&mut manifests, bucket, file).await?;
        if sha256(&to.join(&file.name), u64::MAX).is_ok_and(|there| there == file.sha256) {
            progress.skip(file.bytes);
            progress.say(&format!("{}: already downloaded", file.name))?;
            continue;
        }
        let (mut download, mut new) = (
            Download::with_digest(bucket, file)?,
            NewFile::create(to, &file.name)?,
        );
        while let Some(block) = download.next().await? {
            progress.add(&file.name, block.len());
            new.write(&block)?;
        }
        progress.say(&format!("{}: {} bytes", file.name, new.finish()?))?;
        if !file.whole {
            file_order::warn_of_offsets(&file.name);
        }
    }
    file_order::explain(to)?;
    // mysqlbinlog silently skips over a gap.
    match names.is_empty() && !problems.is_empty() {
        true => bail!(problems.join("\n")),
        false => {
            json_only(&json!({ "files": Vec::from_iter(files.iter().map(|file| &file.name)) }))
        }
    }
}

/// Reads every archived file and backup. Returns the file count and the problems found.
pub(crate) async fn verify(
    bucket: &Bucket,
    oldest: Option<&RetainedStart>,
    rate: Option<u64>,
) -> Result<(usize, Vec<String>)> {
    let mut manifests = Manifests::default();
    let contents = manifests.update(bucket, usize::MAX).await?;
    let files = contents.all().files();
    let mut known = contents.problems(oldest);
    let mut problems = Vec::new();
    let mut progress = Progress::new(files.iter().map(|file| file.bytes).sum(), rate);
    for file in files {
        let file = &latest(&mut manifests, bucket, file).await?;
        match check(bucket, file, &mut progress).await {
            Ok(()) => progress.say(&format!("{} in the archive: OK", file.name))?,
            Err(error) => {
                problems.push(format!("{error:#}"));
                continue;
            }
        }
        // It has been repaired.
        if contents.is_corrupt(&file.name) {
            bucket
                .delete(&ObjectName::corruption_marker(&file.name))
                .await?;
            known = manifests.update(bucket, usize::MAX).await?.problems(oldest);
        }
    }
    problems.splice(..0, known);
    let backups = contents.backups();
    let unreadable = backups.unreadable().iter();
    problems
        .extend(unreadable.map(|(object, reason)| format!("{object} cannot be read: {reason}")));
    let sizes = backups
        .finished()
        .iter()
        .map(|listed| listed.backup.bytes());
    let mut progress = Progress::new(sizes.fold(0, u64::saturating_add), rate);
    for listed in backups.finished() {
        match check_backup(bucket, listed, &mut progress).await {
            Ok(()) => progress.say(&format!("{} in the archive: OK", listed.backup.name))?,
            Err(error) => problems.push(format!("{error:#}")),
        }
    }
    Ok((files.len(), problems))
}

async fn check_backup(
    bucket: &Bucket,
    listed: &ListedBackup,
    progress: &mut Progress,
) -> Result<()> {
    let backup = &listed.backup;
    let mut download = BackupDownload::new(bucket, backup)?;
    while let Some(block) = download.next().await? {
        progress.add(&backup.name, block.len());
    }
    // It has been repaired.
    if listed.corruption.is_some() {
        for piece in &backup.pieces {
            bucket
                .delete(&backup.object(ObjectKind::Corrupt(piece.id)))
                .await?;
        }
    }
    Ok(())
}

async fn check(bucket: &Bucket, file: &Arc<Manifest>, progress: &mut Progress) -> Result<()> {
    let named = || format!("{} in the archive", file.name);
    let (mut download, mut scanner) = (
        Download::with_digest(bucket, file)?,
        FileScanner::verifying(),
    );
    while let Some(block) = download.next().await? {
        progress.add(&file.name, block.len());
        scanner.take(&block).with_context(named)?;
    }
    Download::schemas(bucket, file).await?;
    scanner
        .finish(&file.gtids)
        .and_then(|()| scanner.follows(&file.before.to_set()))
        .with_context(named)
}
