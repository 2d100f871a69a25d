//! Writes and deletes an archive's objects, and describes the storage's errors.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kingbus_archive::{Manifest, ObjectKind, ObjectName};
use kingbus_host::ArchiveId;
use kingbus_platform::config;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use tracing::info;

use super::ArchiveError;
use super::credentials::Variables;
use super::location::{self, Remote, RequestKind};
use super::read_failures::ReadFailures;
use super::retries::RetryingStore;
use crate::ObjectFault;
use crate::summaries::Expansions;

/// Storage errors are truncated, because they can be whole web pages.
const ERROR_CHARS_MAX: usize = 300;

/// An open archive directory or bucket. Cheap to clone.
#[derive(Clone)]
pub struct Bucket {
    pub store: Arc<dyn ObjectStore>,
    /// The client for single-part uploads.
    puts: Arc<dyn ObjectStore>,
    /// The same as `store`, unless the archive is a directory.
    pub(crate) remote: Option<Arc<dyn Remote>>,
    pub(crate) prefix: Path,
    settings: Arc<config::Archive>,
    variables: Arc<Variables>,
    lacks_conditional_put: Arc<AtomicBool>,
    pub(crate) failures: Arc<ReadFailures>,
    pub(crate) expansions: Arc<Expansions>,
    /// Whether its requests wait out an outage.
    pub(crate) is_retrying: bool,
}

impl Bucket {
    /// Opens the archive without sending a request. Fails if the location is invalid.
    pub fn open(settings: &config::Archive) -> Result<Bucket, ArchiveError> {
        Bucket::with_failures(settings, Arc::default())
    }

    pub(crate) fn with_failures(
        settings: &config::Archive,
        failures: Arc<ReadFailures>,
    ) -> Result<Bucket, ArchiveError> {
        let variables = Variables::load(settings)?;
        let remote = location::open_remote(settings, &variables, RequestKind::Others)?;
        let (store, prefix) = match remote.clone() {
            Some((remote, prefix)) => (remote as Arc<dyn ObjectStore>, prefix),
            None => location::open(settings, &variables, RequestKind::Others)?,
        };
        Ok(Bucket {
            remote: remote.map(|(remote, _)| remote),
            puts: location::open(settings, &variables, RequestKind::Puts)?.0,
            store,
            prefix,
            settings: Arc::new(settings.clone()),
            variables: Arc::new(variables),
            lacks_conditional_put: Arc::default(),
            failures,
            expansions: Arc::default(),
            is_retrying: false,
        })
    }

    /// Opens the same archive with connections of its own and the current credentials.
    pub fn reopen(&self) -> Result<Bucket, ArchiveError> {
        Bucket::with_failures(&self.settings, self.failures.clone())
    }

    /// Returns the same archive for a long transfer.
    pub(crate) fn retrying(&self) -> Result<Bucket, ArchiveError> {
        let open = |kind| RetryingStore::open(&self.settings, kind);
        let Some((store, puts)) = open(RequestKind::Others)?.zip(open(RequestKind::Puts)?) else {
            return Ok(self.clone());
        };
        Ok(Bucket {
            store,
            puts,
            is_retrying: true,
            ..self.clone()
        })
    }

    /// Whether `archive.credentials_file` has changed since the archive was opened.
    pub fn has_old_credentials(&self) -> bool {
        self.settings.credentials_file.is_some()
            && Variables::load(&self.settings).is_ok_and(|now| now != *self.variables)
    }

    /// Returns the configuration that the archive was opened with.
    pub fn settings(&self) -> &config::Archive {
        &self.settings
    }

    /// Returns an object's path, in which special characters are percent-encoded.
    pub fn path(&self, object: &ObjectName) -> Path {
        self.prefix.clone().join(object.to_string())
    }

    /// Builds the error for a failed `action`, such as `read binlog.000001.zst`.
    pub fn failed(&self, action: impl Display, fault: ObjectFault) -> ArchiveError {
        ArchiveError::Request {
            action: action.to_string(),
            url: self.settings.url.clone(),
            fault,
        }
    }

    pub(crate) fn read_error(&self, object: &ObjectName, error: &Error) -> ArchiveError {
        let failed = |why| self.failed(format_args!("read {object}"), why);
        match error {
            Error::NotFound { .. } => match location::check_mounted(&self.settings) {
                Ok(_) => failed(ObjectFault::Missing),
                Err(unmounted) => unmounted,
            },
            _ if is_cold(error) => failed(ObjectFault::Cold),
            _ => failed(error.into()),
        }
    }

    /// Fails if the file is encrypted with a key that is not configured.
    pub fn check_key(&self, file: &Manifest) -> Result<(), ArchiveError> {
        self.check_key_of(&file.name, file.key.as_ref())
    }

    /// The same for anything that is encrypted with the key of this fingerprint.
    pub fn check_key_of(&self, name: &str, key: Option<&String>) -> Result<(), ArchiveError> {
        let mut known = self.settings.keys.iter().map(|key| key.fingerprint());
        match key {
            Some(needed) if known.all(|key| key != *needed) => Err(self.failed(
                format_args!("decrypt {name}"),
                ObjectFault::UnknownKey {
                    needed: needed.to_string(),
                },
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Lists the directories of the streams, sorted by name. Those of deleted streams are among them.
    pub async fn streams(&self) -> Result<Vec<ArchiveId>, ArchiveError> {
        location::check_mounted(&self.settings)?;
        let prefix = self.prefix.clone().join(config::stream::DIRECTORY);
        let listed = self.store.list_with_delimiter(Some(&prefix)).await;
        let listed = listed.map_err(|error| self.failed("list the streams", (&error).into()))?;
        let names = listed.common_prefixes.iter().filter_map(Path::filename);
        let mut all = Vec::from_iter(names.filter_map(ArchiveId::parse));
        all.sort();
        Ok(all)
    }

    /// Whether an object exists.
    pub async fn has(&self, object: &ObjectName) -> Result<bool, ArchiveError> {
        match self.store.head(&self.path(object)).await {
            Ok(_) => Ok(true),
            Err(Error::NotFound { .. }) => Ok(false),
            // This is how S3 reports a missing key to an account that may list only a prefix.
            Err(Error::PermissionDenied { .. }) => {
                let listed = self.objects(&[object.to_string()]).await?;
                Ok(listed.iter().any(|(name, _)| name == object))
            }
            Err(error) => {
                Err(self.failed(format_args!("look up {object}"), ObjectFault::from(&error)))
            }
        }
    }

    /// Writes an object in one request. With [`PutMode::Create`], an existing object is left as it
    /// is, so the caller has to read the result back.
    pub async fn put(
        &self,
        object: &ObjectName,
        payload: PutPayload,
        mode: PutMode,
    ) -> object_store::Result<()> {
        let path = self.path(object);
        if mode == PutMode::Create {
            if !self.lacks_conditional_put.load(Ordering::Relaxed) {
                match self
                    .puts
                    .put_opts(&path, payload.clone(), mode.into())
                    .await
                {
                    Ok(_) | Err(Error::AlreadyExists { .. }) => return Ok(()),
                    Err(error) if !is_not_implemented(&error) => return Err(error),
                    Err(_) => info!(
                        "{} does not support conditional puts; checking for each object first instead",
                        self.settings.url
                    ),
                }
                self.lacks_conditional_put.store(true, Ordering::Relaxed);
            }
            match self.store.head(&path).await {
                Err(Error::NotFound { .. }) => {}
                found => return found.map(drop),
            }
        }
        self.puts.put(&path, payload).await.map(drop)
    }

    /// Deletes an object, if it exists.
    pub async fn delete(&self, object: &ObjectName) -> Result<(), ArchiveError> {
        if object.kind == ObjectKind::Started {
            self.delete_unfinished_files(&object.file).await?;
        }
        match self.store.delete(&self.path(object)).await {
            Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => {
                Err(self.failed(format_args!("delete {object}"), ObjectFault::from(&error)))
            }
        }
    }

    /// In a directory, a backup that was killed leaves a file such as `NAME.00000000.piece#1`, which no
    /// listing shows.
    async fn delete_unfinished_files(&self, backup: &str) -> Result<(), ArchiveError> {
        let Some(directory) = location::check_mounted(&self.settings)? else {
            return Ok(());
        };
        let prefix = format!("{backup}.");
        let deleted = kingbus_platform::os::blocking(move || {
            crate::foreign_names::delete_unfinished(&directory, &prefix)
        });
        let fault = match deleted.await {
            Some(Ok(())) => return Ok(()),
            Some(Err(error)) => error.into(),
            None => ObjectFault::Interrupted,
        };
        Err(self.failed(
            format_args!("delete the unfinished files of {backup}"),
            fault,
        ))
    }
}

/// Whether an object has to be restored before it can be read. `object_store` exposes the storage's
/// error code only as text.
pub(crate) fn is_cold(error: &Error) -> bool {
    let text = root_cause(error);
    text.contains("InvalidObjectState") || text.contains("BlobArchived")
}

pub(crate) fn is_not_implemented(error: &Error) -> bool {
    let text = root_cause(error);
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| {
        error.source()
    });
    let os_error = causes.last().and_then(|cause| {
        cause
            .downcast_ref()
            .and_then(rustix::io::Errno::from_io_error)
    });
    // A directory creates a file with a hard link, which some network file systems do not have.
    matches!(
        os_error,
        Some(rustix::io::Errno::PERM | rustix::io::Errno::NOTSUP | rustix::io::Errno::NOSYS)
    ) || matches!(error, Error::NotImplemented { .. })
        || text.contains("NotImplemented")
        || text.contains("501 Not Implemented")
}

pub(crate) fn root_cause(error: &Error) -> String {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| {
        error.source()
    });
    causes.last().expect("it has itself").to_string()
}

/// Returns an error's root cause, in the storage's own words if possible. The outer errors would
/// include the request URL, which may contain a token.
pub(crate) fn reason(error: &Error) -> String {
    let text = root_cause(error);
    let element = |name: &str| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let advice = match element("Code") {
        Some("ExpiredToken") => ". Keep the token current in archive.credentials_file",
        _ if text.contains("UnknownIssuer") => ". Set archive.ca_file to the server's CA",
        _ => "",
    };
    let text = match (element("Code"), element("Message")) {
        (Some(code), Some(message)) => format!("{message} ({code})"),
        _ => text.replace("Server returned non-2xx status code:", "HTTP"),
    };
    let words: Vec<&str> = text
        .trim_end_matches([':', ' '])
        .split_whitespace()
        .collect();
    format!("{:.ERROR_CHARS_MAX$}{advice}", words.join(" "))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;
    use std::sync::mpsc::{Receiver, channel};

    use super::*;
    use crate::{Download, Manifests};

    /// Opens a bucket on a local server that has one cold file and no conditional puts. The receiver
    /// gets the method of each request, with a `?` if it is conditional.
    fn limited_server(directory: &std::path::Path) -> (Bucket, Receiver<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
        let (to, requests) = channel();
        std::thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                let (mut reader, mut head) = (BufReader::new(&client), String::new());
                while reader.read_line(&mut head).is_ok_and(|len| len > 2) {}
                let method = head.split(' ').next().unwrap_or_default();
                let condition = if head.contains("if-none-match") {
                    "?"
                } else {
                    ""
                };
                let (status, body) = match (method, condition) {
                    ("PUT", "?") => (400, "<Code>NotImplemented</Code>"),
                    ("HEAD", _) if head.contains("new.1") => (404, ""),
                    ("GET", _) if head.contains("list-type") => (
                        200,
                        "<ListBucketResult><Contents><Key>cold.1.json</Key><Size>1</Size>\
                         <LastModified>2026-01-01T00:00:00Z</LastModified></Contents></ListBucketResult>",
                    ),
                    ("GET", _) => (403, "<Code>InvalidObjectState</Code>"),
                    _ => (200, ""),
                };
                let len = if method == "HEAD" { 1 } else { body.len() };
                let _ = to.send(format!("{method}{condition}"));
                let headers = format!("etag: e\r\nconnection: close\r\ncontent-length: {len}");
                let _ = write!(client, "HTTP/1.1 {status} X\r\n{headers}\r\n\r\n{body}");
            }
        });
        let file = directory.join("credentials");
        std::fs::write(&file, "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b").expect("written");
        let settings = config::Archive {
            endpoint: Some(endpoint),
            credentials_file: Some(file),
            ..config::Archive::at("s3://b").expect("a URL")
        };
        (Bucket::open(&settings).expect("opened"), requests)
    }

    #[tokio::test]
    async fn without_conditional_puts_an_existing_object_is_still_not_overwritten() {
        let directory = tempfile::tempdir().expect("a directory");
        let (bucket, requests) = limited_server(directory.path());
        for file in ["new.1", "cold.1"] {
            let object = ObjectName::new(file, ObjectKind::Plain);
            let put = bucket.put(&object, PutPayload::new(), PutMode::Create);
            put.await.expect(file);
        }
        let requests: Vec<_> = requests.try_iter().collect();
        assert_eq!(requests, ["PUT?", "HEAD", "PUT", "HEAD"]);
    }

    #[tokio::test]
    async fn cold_objects_neither_fail_a_listing_nor_count_as_corrupt() {
        let directory = tempfile::tempdir().expect("a directory");
        let ((bucket, requests), mut manifests) =
            (limited_server(directory.path()), Manifests::default());
        for expected_requests in [2, 1] {
            let contents = manifests.update(&bucket, usize::MAX).await.expect("listed");
            assert!(
                contents
                    .inaccessible()
                    .is_some_and(|text| text.contains("cold storage"))
            );
            assert_eq!(contents.corruption().count(), 0);
            assert_eq!(requests.try_iter().count(), expected_requests);
        }
        let mut download = Download::new(&bucket, &Manifest::default()).expect("created");
        assert!(matches!(
            download.next().await,
            Err(error) if !error.is_lost()
        ));
        assert!(download.is_cold());
    }

    #[tokio::test]
    async fn cold_backup_is_not_marked_as_checked() {
        let directory = tempfile::tempdir().expect("a directory");
        let (bucket, requests) = limited_server(directory.path());
        let backup = kingbus_archive::Backup {
            name: "backup-1".to_owned(),
            pieces: vec![Default::default()],
            ..Default::default()
        };
        let error = bucket.check_backup(&backup).await.expect_err("it is cold");
        assert!(error.to_string().contains("cold storage"), "{error}");
        assert!(!requests.try_iter().any(|method| method.starts_with("PUT")));
    }
}
