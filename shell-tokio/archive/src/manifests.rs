//! Reads, caches and writes an archive's manifests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use kingbus_archive::{
    Blocks, Contents, Extent, FORMAT, ListingCache, Manifest, ManifestRead, Object, ObjectKind,
    ObjectName, SummaryPolicy,
};
use kingbus_platform::os::timestamp;
use kingbus_source::number;
use object_store::{Error, ObjectStoreExt, PutMode};
use serde_json::Value;
use tokio::time::Instant;

use super::Bucket;
use super::bucket::is_cold;
use crate::{ArchiveError, ObjectFault, backups};

/// Maximum number of concurrent manifest fetches.
pub(crate) const FETCHES_MAX: usize = 32;

/// Maximum manifest size. GTID sets can be heavily fragmented.
const MANIFEST_BYTES_MAX: u64 = 16 << 20;

/// The storage is listed at most this many times while the leader keeps deleting listed manifests.
const LISTINGS_MAX: usize = 3;

/// A manifest in a cold storage class is requested again after this long.
const COLD_RETRY: Duration = Duration::from_secs(3_600);

/// JSON with fewer than half of these keys was written by another program.
const KEYS: [&str; 6] = ["format", "cluster", "whole", "scn", "before", "gtids"];

/// The cached manifests of one archive.
#[derive(Default)]
pub struct Manifests {
    cache: ListingCache,
    /// When each manifest that could not be read is requested again.
    retries: BTreeMap<ObjectName, Instant>,
    /// Without one, every file's own manifest is read.
    policy: Option<SummaryPolicy>,
    summaries: BTreeMap<ObjectName, Arc<Manifest>>,
}

impl Manifests {
    /// Lets summaries stand for old files, from the next full listing on.
    pub fn use_summaries(&mut self, policy: SummaryPolicy) {
        self.policy = Some(policy);
    }

    /// Lists the storage and fetches the changed manifests of the newest `files_max` files,
    /// and of all backups. Manifests fetched before an error stay cached.
    pub async fn update(
        &mut self,
        bucket: &Bucket,
        files_max: usize,
    ) -> Result<Contents, ArchiveError> {
        self.update_within(bucket, &Extent::all(), files_max).await
    }

    /// The same for a part of the storage. The rest is taken to be unchanged.
    pub(crate) async fn update_within(
        &mut self,
        bucket: &Bucket,
        extent: &Extent,
        files_max: usize,
    ) -> Result<Contents, ArchiveError> {
        let now = Instant::now();
        for (name, _) in self.retries.extract_if(.., |_, at| *at <= now) {
            self.cache.forget_read(&name);
        }
        for _ in 0..LISTINGS_MAX {
            self.list(bucket, extent).await?;
            if self.fetch(bucket, files_max).await? {
                break;
            }
        }
        // A lookup by name finds only known objects. Reading a directory can miss one that is added
        // meanwhile, and yet show its manifest.
        self.look_up(bucket, self.cache.unknown().into_iter().collect())
            .await?;
        let is_full = *extent == Extent::all();
        let corrupt = bucket.failures.among(self.cache.objects(), is_full);
        Ok(self.cache.contents(corrupt))
    }

    async fn list(&mut self, bucket: &Bucket, extent: &Extent) -> Result<(), ArchiveError> {
        let prefixes = match extent {
            Extent::Prefixes(prefixes) => prefixes.clone(),
            Extent::Files(names) => {
                let prefixes =
                    BTreeSet::from_iter(names.iter().map(|name| format!("{}.", name.file)));
                let known = prefixes
                    .iter()
                    .flat_map(|prefix| self.cache.starting_with(prefix));
                if self
                    .look_up(bucket, known.chain(names).cloned().collect())
                    .await?
                {
                    return Ok(());
                }
                Vec::from_iter(prefixes)
            }
        };
        let listed = bucket.objects(&prefixes).await?;
        if *extent == Extent::all() {
            let summaries = self.choose_summaries(bucket, &listed).await?;
            self.cache.replace_all(listed, summaries);
        } else {
            self.cache.replace(&prefixes, listed);
        }
        Ok(())
    }

    async fn choose_summaries(
        &mut self,
        bucket: &Bucket,
        listed: &[(ObjectName, Object)],
    ) -> Result<Vec<Arc<Manifest>>, ArchiveError> {
        let Some(policy) = &self.policy else {
            return Ok(Vec::new());
        };
        let blocks = Blocks::of(listed.iter().map(|(name, object)| (name, object)));
        let names = listed.iter().map(|(name, _)| name);
        let mut names =
            BTreeSet::from_iter(names.filter(|name| blocks.is_summarized_by(name)).cloned());
        self.summaries.retain(|name, _| names.remove(name));
        let fetch = |name: ObjectName| async move { (read(bucket, &name, 0).await, name) };
        let mut fetched = stream::iter(names).map(fetch).buffered(FETCHES_MAX);
        while let Some((read, name)) = fetched.next().await {
            match read {
                Ok(ManifestRead::Valid(summary)) => drop(self.summaries.insert(name, summary)),
                Err(error @ Error::Generic { .. }) if !is_cold(&error) => {
                    return Err(bucket.read_error(&name, &error));
                }
                // The files' own manifests are read instead.
                Ok(_) | Err(_) => {}
            }
        }
        let summaries = Vec::from_iter(self.summaries.values().cloned());
        let mut corrupt = bucket.failures.corrupt_objects();
        let names = listed.iter().map(|(name, _)| name);
        corrupt.extend(
            names
                .filter(|name| name.kind == ObjectKind::Corrupt(0))
                .cloned(),
        );
        Ok(policy.choose(summaries, &corrupt))
    }

    /// Returns false unless the archive is a directory.
    async fn look_up(
        &mut self,
        bucket: &Bucket,
        names: BTreeSet<ObjectName>,
    ) -> Result<bool, ArchiveError> {
        let Some(found) = bucket.look_up(names).await? else {
            return Ok(false);
        };
        for (name, object) in found {
            self.cache.set(name, object);
        }
        Ok(true)
    }

    /// Returns false if a listed manifest no longer exists.
    async fn fetch(&mut self, bucket: &Bucket, files_max: usize) -> Result<bool, ArchiveError> {
        let (mut files, mut missing): (Vec<_>, Vec<_>) = self
            .cache
            .unread()
            .into_iter()
            .partition(|(name, _)| name.is_binlog());
        files.sort_by_cached_key(|(name, _)| number(&name.file));
        missing.extend(files.split_off(files.len().saturating_sub(files_max)));
        let now = Instant::now();
        let fetch = |(name, object): (ObjectName, Object)| async move {
            let read = read(bucket, &name, object.written_us / 1_000_000).await;
            (name, read)
        };
        let mut fetched = stream::iter(missing).map(fetch).buffered(FETCHES_MAX);
        let mut has_all = true;
        while let Some((name, read)) = fetched.next().await {
            let (read, expires) = match read {
                Ok(read) => (read, None),
                Err(Error::NotFound { .. }) => {
                    self.cache.set(name, None);
                    has_all = false;
                    continue;
                }
                Err(error) => {
                    let failed = bucket.read_error(&name, &error);
                    let text = failed.to_string();
                    match error {
                        _ if is_cold(&error) => (ManifestRead::Cold(text), Some(now + COLD_RETRY)),
                        Error::PermissionDenied { .. } => {
                            (ManifestRead::Inaccessible(text), Some(now))
                        }
                        _ => return Err(failed),
                    }
                }
            };
            self.retries.extend(expires.map(|at| (name.clone(), at)));
            self.cache.set_read(name, read);
        }
        Ok(has_all)
    }
}

pub(crate) async fn read(
    bucket: &Bucket,
    name: &ObjectName,
    archived_s: u64,
) -> Result<ManifestRead, Error> {
    let got = bucket.store.get(&bucket.path(name)).await?;
    if got.meta.size > MANIFEST_BYTES_MAX {
        return Ok(ManifestRead::Foreign);
    }
    Ok(match parse(&got.bytes().await?, name, archived_s) {
        ManifestRead::Inaccessible(reason) => {
            let fault = ObjectFault::Manifest { reason };
            ManifestRead::Inaccessible(
                bucket
                    .failed(format_args!("read {name}"), fault)
                    .to_string(),
            )
        }
        read => read,
    })
}

pub(crate) fn parse(text: &[u8], name: &ObjectName, archived_s: u64) -> ManifestRead {
    let describes_files = name.is_binlog() || matches!(name.kind, ObjectKind::Summary(_));
    let file = serde_json::from_slice::<Manifest>(text).map_err(|error| error.to_string());
    if !describes_files || !file.as_ref().is_ok_and(|file| file.format == FORMAT) {
        let json: Value = match serde_json::from_slice(text) {
            Ok(json) => json,
            Err(error) => return ManifestRead::Corrupt(error.to_string()),
        };
        let keys = KEYS.iter().filter(|key| json.get(key).is_some()).count();
        if describes_files && keys < KEYS.len() / 2 {
            return ManifestRead::Foreign;
        }
        if let Some(format) = json["format"].as_u64().filter(|n| *n != u64::from(FORMAT)) {
            return ManifestRead::Inaccessible(format!(
                "it has format {format}, which needs a newer version of kingbus"
            ));
        }
        if !describes_files {
            return backups::parse(json, name).unwrap_or_else(ManifestRead::Corrupt);
        }
    }
    let unix_us = |text: &Option<String>| timestamp::parse(text.as_deref()?).ok();
    match file.and_then(|file| {
        file.check(name)
            .map(|()| file)
            .map_err(|error| error.to_string())
    }) {
        Ok(file) => ManifestRead::Valid(Arc::new(Manifest {
            first_commit_us: unix_us(&file.first_commit),
            last_commit_us: unix_us(&file.last_commit),
            archived_s,
            ..file
        })),
        Err(text) => ManifestRead::Corrupt(text),
    }
}

impl Bucket {
    /// Writes the manifest, which marks the file as archived, and reads it back. Another node may
    /// already have written one for the same content.
    pub async fn put_manifest(&self, file: &Manifest, mode: PutMode) -> Result<(), ArchiveError> {
        let text = serde_json::to_string_pretty(file).expect("a manifest is serializable") + "\n";
        let name = file.object();
        let failed = |why| self.failed(format_args!("write {name}"), why);
        let written = self.put(&name, text.into(), mode).await;
        written.map_err(|error| failed(ObjectFault::from(&error)))?;
        let read = read(self, &name, 0).await;
        match read.map_err(|error| self.read_error(&name, &error))? {
            ManifestRead::Valid(stored) if stored.sha256 == file.sha256 => Ok(()),
            ManifestRead::Valid(_) => Err(failed(ObjectFault::OtherBinlog)),
            ManifestRead::Backup(_) | ManifestRead::Drill(_) | ManifestRead::Foreign => {
                Err(failed(ObjectFault::Foreign))
            }
            ManifestRead::Corrupt(why) => Err(failed(ObjectFault::StoredCorrupt { why })),
            ManifestRead::Inaccessible(reason) | ManifestRead::Cold(reason) => {
                Err(ArchiveError::InaccessibleManifest { reason })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kingbus_platform::config;
    use object_store::PutPayload;

    use super::*;

    fn manifest(name: &str) -> Manifest {
        Manifest {
            format: FORMAT,
            name: name.to_owned(),
            ..Manifest::default()
        }
    }

    #[test]
    fn foreign_newer_and_corrupt_manifests_are_told_apart() {
        let own = serde_json::to_string(&manifest("b.1")).expect("JSON");
        let parse = |text: &str| parse(text.as_bytes(), &manifest("b.1").object(), 0);
        assert!(matches!(parse(&own), ManifestRead::Valid(_)));
        for foreign in [r#"{"part": 2, "format": 7}"#, "[1]"] {
            assert_eq!(parse(foreign), ManifestRead::Foreign);
        }
        let newer = own.replace(r#""format":1"#, r#""format":2"#);
        assert!(matches!(parse(&newer), ManifestRead::Inaccessible(_)));
        for corrupt in [
            &own[..40],
            &own.replace("gtids", "gtidz"),
            &own.replace("b.1", "b.2"),
        ] {
            assert!(
                matches!(parse(corrupt), ManifestRead::Corrupt(_)),
                "{corrupt}"
            );
        }
    }

    #[tokio::test]
    async fn any_binlog_name_is_listed_as_it_was_written() {
        let directory = tempfile::tempdir().expect("a directory");
        let settings = config::Archive::at(&directory.path().display().to_string());
        let bucket = Bucket::open(&settings.expect("a path")).expect("opened");
        let names = [
            "no.number",
            "a#1.1",
            "50% [x]~+.2",
            "bïnlog.3",
            "a/b.4",
            "%41.5",
        ];
        for name in names {
            let data = ObjectName::new(name, ObjectKind::Plain);
            let written = bucket.put(&data, PutPayload::new(), PutMode::Create).await;
            written.expect(name);
            let written = bucket.put_manifest(&manifest(name), PutMode::Create).await;
            written.expect(name);
        }
        let contents = Manifests::default().update(&bucket, usize::MAX).await;
        let contents = contents.expect("listed");
        let listed: Vec<_> = contents
            .all()
            .files()
            .iter()
            .map(|file| &*file.name)
            .collect();
        assert_eq!((listed, contents.corruption().count()), (names.to_vec(), 0));
    }
}
