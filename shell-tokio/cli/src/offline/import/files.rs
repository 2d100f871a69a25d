//! Finds and reads the binlog files to import.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, bail};
use kingbus_api::facts::SourceFacts;
use kingbus_archive::{FileScanner, Manifest, ObjectKind, ObjectName};
use kingbus_archive_storage::{Bucket, Download};
use kingbus_binlog::event::Checksum;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_platform::config::{self, Config};
use kingbus_schema::History;
use kingbus_source::number;

use crate::archive::{EMPTY, listed, open};
use crate::terminal::warning::{Warning, warn};

/// Read size.
const READ_BYTES: u64 = 1 << 20;

/// The files to import: at least one, in binlog order.
pub(super) struct Files {
    pub(super) all: Vec<File>,
    /// The purged GTID set according to the manifests. If `None`, the first file's header provides
    /// it.
    purged: Option<GtidSet>,
}

pub(super) struct File {
    pub(super) name: String,
    pub(super) bytes: u64,
    origin: Origin,
}

enum Origin {
    Plain(PathBuf),
    Archived(Bucket, Arc<Manifest>),
}

pub(super) enum Reader {
    Plain(std::fs::File),
    Archived(Box<Download>),
}

impl Files {
    /// Resolves the files, directory or URL given on the command line.
    pub(super) async fn named(
        said: &[String],
        config: &Config,
        key_file: Option<&Path>,
    ) -> Result<Files> {
        let url = match said {
            [url] if url.contains("://") => url.clone(),
            [directory] if Path::new(directory).is_dir() => {
                let given = || directory.clone();
                let directory = std::path::absolute(directory).with_context(given)?;
                let paths = directory
                    .read_dir()
                    .with_context(given)?
                    .map(|entry| Ok(entry?.path()));
                let mut paths = paths.collect::<Result<Vec<_>>>().with_context(given)?;
                let is_manifest = |path: &PathBuf| {
                    ObjectName::parse(&name(path)).is_some_and(|object| match object.kind {
                        ObjectKind::Manifest => number(&object.file).is_some(),
                        _ => object.is_manifest(),
                    })
                };
                if !paths.iter().any(is_manifest) {
                    paths.retain(|path| number(&name(path)).is_some());
                    return Files::plain(paths);
                }
                directory.display().to_string()
            }
            // The glob `binlog.*` also matches the index file.
            _ => {
                return Files::plain(
                    said.iter()
                        .filter(|one| !one.ends_with(".index"))
                        .map(Into::into)
                        .collect(),
                );
            }
        };
        let configured = config.archive.clone().filter(|given| given.url == url);
        let bucket = open(
            configured.map_or_else(|| config::Archive::at(&url), Ok)?,
            key_file,
        )?;
        Files::whole_archive(&bucket).await
    }

    pub(super) async fn whole_archive(bucket: &Bucket) -> Result<Files> {
        match listed(bucket, None).await? {
            (inventory, flaws) if flaws.is_empty() => Files::archived(bucket, inventory.files()),
            (_, flaws) => Err(anyhow!(
                "{}\nThe stored binlog cannot have gaps. Use --archive, or import a contiguous range of \
                 files",
                flaws.join("\n")
            )),
        }
    }

    /// Selects the last file of an archive, which may be the open one.
    pub(super) async fn end_of_archive(bucket: &Bucket) -> Result<Files> {
        let (inventory, problems) = listed(bucket, None).await?;
        for text in problems {
            crate::terminal::output::detail(&format!("{text}\n"))?;
        }
        Files::archived(
            bucket,
            &inventory.files()[inventory.files().len().saturating_sub(1)..],
        )
    }

    /// Whether a store with these GTIDs can be the result of importing a part of this archive.
    pub(super) fn may_continue(&self, executed: &GtidSet) -> bool {
        let Some(Origin::Archived(_, last)) = self.all.last().map(|file| &file.origin) else {
            return true;
        };
        last.gtids
            .contains_set(&executed.minus(&last.before.to_set()))
    }

    fn archived(bucket: &Bucket, manifests: &[Arc<Manifest>]) -> Result<Files> {
        let mut purged = manifests.last().context(EMPTY)?.before.to_set();
        manifests
            .iter()
            .for_each(|file| purged.subtract(&file.gtids));
        let all = manifests.iter().map(|file| File {
            name: file.name.clone(),
            bytes: file.bytes,
            origin: Origin::Archived(bucket.clone(), file.clone()),
        });
        Ok(Files {
            all: all.collect(),
            purged: Some(purged),
        })
    }

    fn plain(paths: Vec<PathBuf>) -> Result<Files> {
        let mut all = Vec::new();
        for path in paths {
            let bytes = path
                .metadata()
                .with_context(|| path.display().to_string())?
                .len();
            if number(&name(&path)).is_none() {
                let advice = "decompress the file if necessary, and restore its original name, such as \
                              binlog.000042";
                bail!(
                    "{}: the name does not end in a number: {advice}",
                    path.display()
                );
            }
            all.push(File {
                name: name(&path),
                bytes,
                origin: Origin::Plain(path),
            });
        }
        all.sort_by_key(|file| number(&file.name));
        match all
            .windows(2)
            .find(|pair| number(&pair[0].name) == number(&pair[1].name))
        {
            Some([a, b]) => Err(anyhow!(
                "{} and {} have the same number. Import the files of one server only",
                a.name,
                b.name
            )),
            _ if all.is_empty() => Err(anyhow!(
                "no binlog files found; expected names such as binlog.000042"
            )),
            _ => Ok(Files { all, purged: None }),
        }
    }

    /// Returns the schema history that was archived with the last file, adapted to the new log.
    pub(super) async fn schemas(&self) -> Result<Option<History>> {
        let Some(Origin::Archived(bucket, last)) = self.all.last().map(|file| &file.origin) else {
            return Ok(None);
        };
        let mut history = match Download::schemas(bucket, last).await {
            Err(error) if error.is_lost() => {
                warn(Warning::Incomplete(format!(
                    "{error}. Importing without the schema history."
                )));
                None
            }
            other => other?,
        };
        let renumbered = last.before.count() + last.gtids.count();
        (history.iter_mut()).for_each(|history| history.rebase(last.scn.number(), renumbered));
        Ok(history)
    }

    /// Returns what a source with these files would report. The files do not identify their server,
    /// so the UUID is nil.
    pub(super) async fn facts(&self) -> Result<SourceFacts> {
        let first = self.all[0].head().await?;
        let format = self.all[self.all.len() - 1]
            .head()
            .await?
            .format
            .expect("a head has one");
        let purged = self.purged.clone().or(first.previous).unwrap_or_default();
        Ok(SourceFacts {
            semi_sync_enabled: None,
            version: format.server_version,
            server_id: 0,
            server_uuid: Uuid::default(),
            binlog_checksum: if format.checksum == Checksum::Crc32 {
                "CRC32"
            } else {
                "NONE"
            }
            .to_owned(),
            owned: GtidSet::new(),
            executed: purged.clone(),
            purged,
            semi_sync: false,
            encrypted: false,
            has_spare_acknowledgements: false,
            variables: Arc::default(),
            read_only: false,
        })
    }
}

fn name(path: &Path) -> String {
    path.file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned()
}

impl File {
    pub(super) fn has_holes(&self) -> bool {
        matches!(&self.origin, Origin::Archived(_, manifest) if !manifest.whole)
    }

    pub(super) fn open(&self) -> Result<Reader> {
        Ok(match &self.origin {
            Origin::Plain(path) => Reader::Plain(std::fs::File::open(path)?),
            Origin::Archived(bucket, file) => {
                Reader::Archived(Box::new(Download::with_digest(bucket, file)?))
            }
        })
    }

    /// Reads the file's first two events.
    async fn head(&self) -> Result<FileScanner> {
        let read = async {
            let (mut reader, mut survey) = (self.open()?, FileScanner::verifying());
            while survey.previous.is_none() {
                let bytes = reader
                    .next()
                    .await?
                    .context("the file has no Previous_gtids event. Leave it out")?;
                // Errors after the header are reported when the import reaches them.
                survey
                    .take(&bytes)
                    .or_else(|text| survey.previous.as_ref().map(|_| ()).ok_or(text))?;
            }
            anyhow::Ok(survey)
        };
        read.await.with_context(|| self.name.clone())
    }
}

impl Reader {
    /// Returns the next block, or `None` at the end of the file.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<u8>>> {
        match self {
            Reader::Archived(download) => Ok(download.next().await?),
            Reader::Plain(file) => {
                let mut bytes = Vec::with_capacity(READ_BYTES as usize);
                let len = file.take(READ_BYTES).read_to_end(&mut bytes)?;
                Ok((len > 0).then_some(bytes))
            }
        }
    }
}
