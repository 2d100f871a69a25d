//! Implements `kingbus archive`. It reads the archive directly, so it works when all nodes are
//! down.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{Args, Subcommand};
use kingbus_core::archive::{FileScanner, Inventory, Manifest, RetainedStart};
use serde_json::json;

use super::client::note;
use super::local_node;
use super::output::{pretty, say};
use super::output_file::{NewFile, sha256};
use super::progress::Progress;
use super::status_text::table;
use crate::archive::{Bucket, Download, Manifests};
use crate::config::{self, user_input};

/// An empty archive means that the URL is wrong or the archive was lost.
pub(crate) const EMPTY: &str = "nothing is archived there: look at the URL";

/// What is done with it.
#[derive(Debug, Subcommand)]
pub(super) enum ArchiveCommand {
    /// List the binlog files that are archived
    List {
        #[command(flatten)]
        place: LocationArgs,
        /// As JSON
        #[arg(long)]
        json: bool,
    },
    /// Get binlog files back as they were on the source, for mysqlbinlog
    Get {
        #[command(flatten)]
        place: LocationArgs,
        /// Which [default: all]
        #[arg(value_name = "FILE")]
        files: Vec<String>,
        /// Folder for them; a file that is there and right is left alone
        #[arg(long, value_name = "FOLDER")]
        to: PathBuf,
    },
    /// Read all of it, and say what is damaged or missing
    Verify {
        #[command(flatten)]
        place: LocationArgs,
    },
}

/// Which archive.
#[derive(Debug, Args)]
pub(super) struct LocationArgs {
    /// Where it is, as archive.url [default: that of the configuration]
    #[arg(long, value_name = "URL", env = "KINGBUS_ARCHIVE")]
    url: Option<String>,
    /// File with its keys, as archive.key_file [default: without --url, that of the configuration]
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Configuration of a node [default: kingbus.toml, here or in /etc/kingbus]
    #[arg(long, value_name = "FILE", env = "KINGBUS_CONFIG")]
    config: Option<PathBuf>,
}

impl LocationArgs {
    fn open(&self) -> Result<Bucket, String> {
        let given = match &self.url {
            Some(url) => config::Archive::at(url).map_err(|text| format!("--url: {text}"))?,
            None => self.configured()?,
        };
        open(given, self.key_file.as_deref())
    }

    fn configured(&self) -> Result<config::Archive, String> {
        let file = self.config.clone().unwrap_or_else(local_node::place);
        let wrong = |text: String| format!("{}: {text}", file.display());
        let text = user_input::read(&file).map_err(|error| {
            wrong(format!(
                "{error}. Name the archive with --url, or the configuration with --config"
            ))
        })?;
        let found = config::Archive::parse(&text).map_err(wrong)?;
        found.ok_or_else(|| wrong("it has no section [archive]: name one with --url".to_owned()))
    }
}

/// Opens the archive, with the keys from `--key-file` if given.
pub(crate) fn open(mut given: config::Archive, key_file: Option<&Path>) -> Result<Bucket, String> {
    if let Some(file) = key_file {
        given.keys = config::Archive::keys_in(file).map_err(|text| format!("--key-file {text}"))?;
    }
    Bucket::open(&given)
}

/// Runs a command's future to completion on a new runtime.
pub(crate) fn block_on<T>(work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime
        .map_err(|error| format!("the runtime cannot be started: {error}"))?
        .block_on(work)
}

/// Returns the archive's inventory and the problems that are detectable without reading the files.
pub(crate) async fn listed(
    bucket: &Bucket,
    oldest: Option<&RetainedStart>,
) -> Result<(Inventory, Vec<String>), String> {
    let mut manifests = Manifests::default();
    manifests.update(bucket, usize::MAX).await?;
    let (inventory, mut flaws) = (manifests.inventory(), manifests.unreadable());
    flaws.extend(inventory.gaps(oldest).iter().map(ToString::to_string));
    Ok((inventory, flaws))
}

impl ArchiveCommand {
    pub(super) fn run(self) -> Result<(), String> {
        block_on(async {
            match self {
                ArchiveCommand::List { place, json } => list(&place.open()?, json).await,
                ArchiveCommand::Get { place, files, to } => get(&place.open()?, &files, &to).await,
                ArchiveCommand::Verify { place } => match verify(&place.open()?, None, None).await?
                {
                    (_, wrong) if !wrong.is_empty() => Err(wrong.join("\n")),
                    (0, _) => Err(EMPTY.to_owned()),
                    (files, _) => say(&format!("all {files} files are there and right\n")),
                },
            }
        })
    }
}

async fn list(bucket: &Bucket, json: bool) -> Result<(), String> {
    let (inventory, flaws) = listed(bucket, None).await?;
    let rows = inventory.files().iter().map(|file| {
        [
            file.name.clone(),
            file.bytes.to_string(),
            file.last_commit.clone().unwrap_or_default(),
            file.gtids.to_string().replace('\n', ""),
        ]
    });
    say(&match json {
        true => pretty(&json!(inventory.files())),
        false => table(
            ["FILE", "BYTES", "LAST COMMIT", "GTIDS"],
            &rows.collect::<Vec<_>>(),
        ),
    })?;
    flaws.iter().for_each(|text| note(text));
    Ok(())
}

async fn get(bucket: &Bucket, names: &[String], to: &Path) -> Result<(), String> {
    let (inventory, flaws) = listed(bucket, None).await?;
    let named = |name: &String| {
        inventory.get(name).ok_or(format!(
            "{name} is not archived: see `kingbus archive list`"
        ))
    };
    let files: Vec<_> = match names {
        [] if inventory.files().is_empty() => return Err(EMPTY.to_owned()),
        [] => inventory.files().iter().collect(),
        names => names.iter().map(named).collect::<Result<_, _>>()?,
    };
    let mut progress = Progress::new(files.iter().map(|file| file.bytes).sum(), None);
    for file in files {
        if sha256(&to.join(&file.name), u64::MAX).is_ok_and(|there| there == file.sha256) {
            progress.skip(file.bytes);
            progress.say(&format!("{} is there already", file.name))?;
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
    }
    super::file_order::explain(to)?;
    // mysqlbinlog silently skips over a gap.
    match names.is_empty() && !flaws.is_empty() {
        true => Err(flaws.join("\n")),
        false => Ok(()),
    }
}

/// Reads every archived file. Returns the file count and the problems found.
pub(super) async fn verify(
    bucket: &Bucket,
    oldest: Option<&RetainedStart>,
    rate: Option<u64>,
) -> Result<(usize, Vec<String>), String> {
    let (inventory, mut wrong) = listed(bucket, oldest).await?;
    let mut progress = Progress::new(inventory.files().iter().map(|file| file.bytes).sum(), rate);
    for file in inventory.files() {
        match check(bucket, file, &mut progress).await {
            Ok(()) => progress.say(&format!("{} in the archive: right", file.name))?,
            Err(text) => wrong.push(text),
        }
    }
    Ok((inventory.files().len(), wrong))
}

async fn check(
    bucket: &Bucket,
    file: &Arc<Manifest>,
    progress: &mut Progress,
) -> Result<(), String> {
    let named = |text| format!("{} in the archive: {text}", file.name);
    let (mut download, mut survey) = (
        Download::with_digest(bucket, file)?,
        FileScanner::verifying(),
    );
    while let Some(block) = download.next().await? {
        progress.add(&file.name, block.len());
        survey.take(&block).map_err(named)?;
    }
    survey
        .finish(&file.gtids)
        .and_then(|()| survey.follows(&file.before))
        .map_err(named)
}
