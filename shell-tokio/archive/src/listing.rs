//! Lists all objects of an archive, or some of them.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use kingbus_archive::{Object, ObjectName};
use kingbus_base::fingerprint::Fingerprint;
use kingbus_platform::os;
use object_store::list::PaginatedListOptions;
use object_store::path::PathPart;
use object_store::{ObjectMeta, ObjectStore};
use percent_encoding::percent_decode_str;

use crate::location::{self, Remote};
use crate::{ArchiveError, Bucket, ObjectFault};

type Listed = Vec<(ObjectName, Object)>;

impl Bucket {
    /// Lists the objects that are named like those of kingbus, and start with one of the prefixes.
    pub(crate) async fn objects(&self, prefixes: &[String]) -> Result<Listed, ArchiveError> {
        let prefixes = Vec::from_iter(prefixes.iter().map(|prefix| encoded(prefix)));
        let listed = match (self.directory()?, &self.remote) {
            (Some(directory), _) => blocking(move || in_directory(&directory, &prefixes)).await,
            (None, Some(remote)) => self.in_bucket(&**remote, &prefixes).await,
            // The simulated store lists everything.
            (None, None) => match self.store.list_with_delimiter(Some(&self.prefix)).await {
                Ok(listed) => Ok(listed.objects.into_iter().filter_map(own).collect()),
                Err(error) => Err((&error).into()),
            },
        };
        listed.map_err(|why| self.failed("list the objects", why))
    }

    /// Returns the state of each object, or `None` unless the archive is a directory. That cannot be listed
    /// by prefix without reading all of it.
    pub(crate) async fn look_up(
        &self,
        names: BTreeSet<ObjectName>,
    ) -> Result<Option<Vec<(ObjectName, Option<Object>)>>, ArchiveError> {
        let Some(directory) = self.directory()? else {
            return Ok(None);
        };
        let found = blocking(move || {
            let look_up = |name: ObjectName| {
                let object = file(&directory.join(encoded(&name.to_string())))?;
                Ok((name, object))
            };
            names.into_iter().map(look_up).collect()
        });
        let found = found.await;
        found
            .map(Some)
            .map_err(|why| self.failed("list the objects", why))
    }

    fn directory(&self) -> Result<Option<PathBuf>, ArchiveError> {
        #[cfg(feature = "simulated")]
        if os::OBJECT_STORE.with_borrow(Option::is_some) {
            return Ok(None);
        }
        location::check_mounted(self.settings())
    }

    async fn in_bucket(
        &self,
        remote: &dyn Remote,
        prefixes: &[String],
    ) -> Result<Listed, ObjectFault> {
        let mut all = Vec::new();
        for prefix in prefixes {
            let key = match self.prefix.as_ref() {
                "" => prefix.clone(),
                directory => format!("{directory}/{prefix}"),
            };
            let mut page_token = None;
            loop {
                let options = PaginatedListOptions {
                    delimiter: Some("/".into()),
                    page_token,
                    ..PaginatedListOptions::default()
                };
                let key = Some(&*key).filter(|key| !key.is_empty());
                let page = remote.list_paginated(key, options).await;
                let page = page.map_err(|error| ObjectFault::from(&error))?;
                all.extend(page.result.objects.into_iter().filter_map(own));
                page_token = page.page_token.filter(|token| !token.is_empty());
                if page_token.is_none() {
                    break;
                }
            }
        }
        Ok(all)
    }
}

fn own(meta: ObjectMeta) -> Option<(ObjectName, Object)> {
    let object = Object {
        bytes: meta.size,
        written_us: meta
            .last_modified
            .timestamp_micros()
            .try_into()
            .unwrap_or(0),
        etag: Fingerprint::of(&meta.e_tag),
    };
    Some((decoded(meta.location.filename()?)?, object))
}

fn in_directory(directory: &Path, prefixes: &[String]) -> io::Result<Listed> {
    let mut all = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        if let Some(text) = name.to_str()
            && prefixes.iter().any(|prefix| text.starts_with(prefix))
            && let Some(name) = decoded(text)
            && let Some(object) = file(&directory.join(text))?
        {
            all.push((name, object));
        }
    }
    Ok(all)
}

fn file(path: &Path) -> io::Result<Option<Object>> {
    let found = match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        found => found?,
    };
    let written_us = found
        .mtime()
        .saturating_mul(1_000_000)
        .saturating_add(found.mtime_nsec() / 1_000);
    Ok(found.is_file().then(|| Object {
        bytes: found.len(),
        written_us: written_us.try_into().unwrap_or(0),
        etag: found.ino(),
    }))
}

async fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, ObjectFault> {
    Ok(os::blocking(read).await.ok_or(ObjectFault::Interrupted)??)
}

fn encoded(name: &str) -> String {
    PathPart::from(name).as_ref().to_owned()
}

fn decoded(stored: &str) -> Option<ObjectName> {
    let text = percent_decode_str(stored).decode_utf8().ok()?;
    ObjectName::parse(&text).filter(|_| PathPart::from(&*text).as_ref() == stored)
}

#[test]
fn directory_is_listed_by_prefix_without_foreign_entries() {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;

    let directory = tempfile::tempdir().expect("a directory");
    for name in [
        &b"caf\xe9.json"[..],
        b"b.1.json",
        b"b.1.zst#1",
        b"b.2.json",
        b"%62.1.json",
    ] {
        fs::write(directory.path().join(OsStr::from_bytes(name)), "").expect("a file");
    }
    fs::create_dir(directory.path().join("b.1.zst")).expect("a directory");
    for (prefix, expected) in [("b.1.", &["b.1.json"][..]), ("", &["b.1.json", "b.2.json"])] {
        let listed = in_directory(directory.path(), &[prefix.to_owned()]).expect("a listing");
        let names = BTreeSet::from_iter(listed.iter().map(|(name, _)| name.to_string()));
        assert_eq!(Vec::from_iter(names), expected);
    }
}
