//! Names, lists and deletes an archive's objects, and reads and writes their manifests.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use kingbus_core::archive::{Inventory, Manifest};
use kingbus_core::source::number;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode};

use super::ArchiveError;
use super::location::{self, RequestKind};
use crate::config;
use crate::os::timestamp;

/// Object name suffixes: the manifest, the compressed file and the encrypted file.
const MANIFEST: &str = ".json";
const PACKED: &str = ".zst";
const SEALED: &str = ".zst.enc";

/// Maximum number of concurrent manifest fetches.
const FETCHES_MAX: usize = 32;

/// Maximum manifest size. GTID sets can be heavily fragmented.
const MANIFEST_BYTES_MAX: u64 = 16 << 20;

/// Storage errors are truncated, because they can be whole web pages.
const ERROR_CHARS_MAX: usize = 300;

/// An open archive directory or bucket. Cheap to clone.
#[derive(Clone)]
pub struct Bucket {
    pub store: Arc<dyn ObjectStore>,
    /// The client for single-part uploads.
    pub puts: Arc<dyn ObjectStore>,
    prefix: Path,
    settings: Arc<config::Archive>,
}

/// An object that belongs to a binlog file.
struct Object {
    file: String,
    ending: &'static str,
    /// Last modification, in Unix seconds.
    written_s: u64,
}

impl Bucket {
    /// Opens the archive without sending a request. Fails if the location is invalid.
    pub fn open(settings: &config::Archive) -> Result<Bucket, String> {
        let (store, prefix) = location::open(settings, RequestKind::Others)?;
        Ok(Bucket {
            puts: location::open(settings, RequestKind::Puts)?.0,
            store,
            prefix,
            settings: Arc::new(settings.clone()),
        })
    }

    /// Returns the configuration that the archive was opened with.
    pub fn settings(&self) -> &config::Archive {
        &self.settings
    }

    fn path(&self, name: &str, ending: &str) -> Path {
        self.prefix.clone().join(format!("{name}{ending}"))
    }

    /// Returns the path of a file's data object.
    pub fn path_of(&self, file: &Manifest) -> Path {
        self.path(&file.name, if file.key.is_some() { SEALED } else { PACKED })
    }

    pub fn failed(&self, name: &str, what: &str, error: impl Display) -> String {
        format!("{}: {name} cannot be {what}: {error}", self.settings.url)
    }

    pub fn read_error(&self, name: &str, error: &Error) -> ArchiveError {
        match error {
            Error::NotFound { .. } => match location::check_mounted(&self.settings) {
                Ok(()) => ArchiveError::Lost(self.failed(name, "read", "it is not there")),
                Err(text) => ArchiveError::Unavailable(text),
            },
            _ => ArchiveError::Unavailable(self.failed(name, "read", reason(error))),
        }
    }

    /// Fails if the file is encrypted with a key that is not configured.
    pub fn check_key(&self, file: &Manifest) -> Result<(), String> {
        match &file.key {
            Some(print)
                if self
                    .settings
                    .keys
                    .iter()
                    .all(|key| key.fingerprint() != *print) =>
            {
                let text =
                    format!("it is encrypted with the key {print}: put that into archive.key_file");
                Err(self.failed(&file.name, "read", text))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Lists the objects in binlog order, each file's manifest first.
    async fn objects(&self) -> Result<Vec<Object>, String> {
        location::check_mounted(&self.settings)?;
        let listed = self.store.list_with_delimiter(Some(&self.prefix)).await;
        let listed = listed.map_err(|error| self.failed("it", "listed", reason(&error)))?;
        let own = listed.objects.iter().filter_map(|object| {
            let name = object.location.filename()?;
            let ending = [MANIFEST, PACKED, SEALED]
                .into_iter()
                .find(|ending| name.ends_with(ending))?;
            Some(Object {
                file: name.strip_suffix(ending)?.to_owned(),
                ending,
                written_s: object.last_modified.timestamp().try_into().unwrap_or(0),
            })
        });
        let mut all: Vec<Object> = own.collect();
        all.sort_by_key(|object| (number(&object.file), object.ending));
        Ok(all)
    }

    /// Whether an object exists.
    pub async fn has(&self, path: &Path) -> Result<bool, String> {
        match self.store.head(path).await {
            Ok(_) => Ok(true),
            Err(Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(self.failed(path.as_ref(), "looked for", reason(&error))),
        }
    }

    /// Whether a file is archived.
    pub async fn has_manifest(&self, name: &str) -> Result<bool, String> {
        self.has(&self.path(name, MANIFEST)).await
    }

    async fn manifest(&self, name: &str) -> Result<Manifest, ArchiveError> {
        let object = format!("{name}{MANIFEST}");
        let lost = |what: &dyn Display| ArchiveError::Lost(self.failed(&object, "read", what));
        let got = self.store.get(&self.path(name, MANIFEST)).await;
        let got = got.map_err(|error| self.read_error(&object, &error))?;
        if got.meta.size > MANIFEST_BYTES_MAX {
            return Err(lost(&"it is too long for a manifest"));
        }
        let text = got
            .bytes()
            .await
            .map_err(|error| self.read_error(&object, &error))?;
        let mut file: Manifest = serde_json::from_slice(&text).map_err(|error| lost(&error))?;
        file.last_commit_us = file
            .last_commit
            .as_deref()
            .and_then(|text| timestamp::parse(text).ok());
        file.check(name).map_err(|text| lost(&text))?;
        Ok(file)
    }

    /// Writes the manifest, which marks the file as archived. Another node may already have written
    /// the same one.
    pub async fn put_manifest(&self, file: &Manifest) -> Result<(), String> {
        let text = serde_json::to_string_pretty(file).expect("it can be written") + "\n";
        let path = self.path(&file.name, MANIFEST);
        match self
            .puts
            .put_opts(&path, text.into(), PutMode::Create.into())
            .await
        {
            Ok(_) | Err(Error::AlreadyExists { .. }) => {}
            Err(error) => return Err(self.failed(&file.name, "archived", reason(&error))),
        }
        match self.manifest(&file.name).await {
            Ok(there) if there.sha256 == file.sha256 => Ok(()),
            Ok(_) => Err(self.conflict_error(&file.name)),
            Err(ArchiveError::Lost(text)) => Err(format!(
                "{text}. Delete it: the file is archived again then"
            )),
            Err(ArchiveError::Unavailable(text)) => Err(text),
        }
    }

    pub fn conflict_error(&self, name: &str) -> String {
        let text = "other binlog is there: give each cluster a folder of its own";
        self.failed(name, "archived", text)
    }

    /// Deletes `last` and all earlier files, oldest first, so that a failure leaves no gap. Each
    /// manifest is deleted before its data object, and the next call removes any orphaned data.
    pub async fn delete_up_to(&self, last: &Manifest) -> Result<(), String> {
        let is_old =
            |object: &&Object| (Some(0)..=number(&last.name)).contains(&number(&object.file));
        let objects = self.objects().await?;
        for object in objects.iter().filter(is_old) {
            match self
                .store
                .delete(&self.path(&object.file, object.ending))
                .await
            {
                Ok(()) | Err(Error::NotFound { .. }) => {}
                Err(error) => return Err(self.failed(&object.file, "deleted", reason(&error))),
            }
        }
        Ok(())
    }
}

/// Returns an error's root cause, in the storage's own words if possible. The outer errors would
/// include the request URL, which may contain a token.
pub fn reason(error: &Error) -> String {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| {
        error.source()
    });
    let text = causes.last().expect("it has itself").to_string();
    let element = |name: &str| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let text = match (element("Code"), element("Message")) {
        (Some(code), Some(message)) => format!("{message} ({code})"),
        _ => text.replace("Server returned non-2xx status code:", "it answers"),
    };
    let words: Vec<&str> = text
        .trim_end_matches([':', ' '])
        .split_whitespace()
        .collect();
    format!("{:.ERROR_CHARS_MAX$}", words.join(" "))
}

/// A bucket's manifests by file name, with an error for each unreadable one.
#[derive(Default)]
pub struct Manifests(BTreeMap<String, Result<Arc<Manifest>, String>>);

impl Manifests {
    /// Fetches the uncached manifests of the newest `files_max` files. Manifests fetched before an
    /// error stay cached.
    pub async fn update(&mut self, bucket: &Bucket, files_max: usize) -> Result<(), String> {
        let objects = bucket.objects().await?.into_iter().rev();
        let objects = objects
            .filter(|object| object.ending == MANIFEST)
            .take(files_max);
        let mut listed: BTreeMap<String, u64> = objects
            .map(|object| (object.file, object.written_s))
            .collect();
        self.0.retain(|name, known| {
            known
                .as_ref()
                .is_ok_and(|file| listed.get(name) == Some(&file.archived_s))
        });
        listed.retain(|name, _| !self.0.contains_key(name));
        let fetch = |(name, archived_s): (String, u64)| async move {
            let file = bucket.manifest(&name).await;
            (
                name,
                file.map(|file| Arc::new(Manifest { archived_s, ..file })),
            )
        };
        let mut fetched = stream::iter(listed).map(fetch).buffered(FETCHES_MAX);
        while let Some((name, file)) = fetched.next().await {
            if let Err(ArchiveError::Unavailable(text)) = file {
                return Err(text);
            }
            self.0.insert(name, file.map_err(String::from));
        }
        Ok(())
    }

    /// Returns the inventory of the readable manifests.
    pub fn inventory(&self) -> Inventory {
        Inventory::new(self.0.values().flatten().cloned().collect())
    }

    /// Returns the errors of the unreadable manifests.
    pub fn unreadable(&self) -> Vec<String> {
        self.0
            .values()
            .filter_map(|file| file.clone().err())
            .collect()
    }
}
