//! Repeats the requests of a backup or a restore, which takes hours and cannot resume.
//!
//! The client's own retries reuse a signed request, so they can outlast neither its signature nor its token.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use kingbus_platform::config::Archive;
use object_store::multipart::PartId;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartId, MultipartUpload,
    ObjectMeta, ObjectStore, ObjectStoreExt as _, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, Result, UploadPart,
};
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::bucket::{is_cold, is_not_implemented, reason, root_cause};
use crate::credentials::Variables;
use crate::location::{self, Remote, RequestKind};
use crate::{ArchiveError, locked};

/// A request is given up once it has failed for this long.
pub(crate) const OUTAGE_MAX: Duration = Duration::from_secs(16 * 60);

const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// A client that waits out an outage, and always uses the current credentials.
#[derive(Clone)]
pub(crate) struct RetryingStore {
    settings: Arc<Archive>,
    kind: RequestKind,
    current: Arc<Mutex<(Variables, Arc<dyn Remote>)>>,
}

#[derive(Debug)]
struct RetryingUpload {
    store: RetryingStore,
    path: Path,
    id: MultipartId,
    started: usize,
    stored: Arc<Mutex<BTreeMap<usize, PartId>>>,
}

impl RetryingStore {
    /// Returns `None` for a directory.
    pub(crate) fn open(
        settings: &Arc<Archive>,
        kind: RequestKind,
    ) -> Result<Option<Arc<dyn ObjectStore>>, ArchiveError> {
        let variables = Variables::load(settings)?;
        let Some((remote, _)) = location::open_remote(settings, &variables, kind)? else {
            return Ok(None);
        };
        Ok(Some(Arc::new(RetryingStore {
            settings: settings.clone(),
            kind,
            current: Arc::new(Mutex::new((variables, remote))),
        })))
    }

    fn client(&self) -> Arc<dyn Remote> {
        let mut current = locked(&self.current);
        // A file that is being rewritten is read again for the next request.
        if self.settings.credentials_file.is_some()
            && let Ok(variables) = Variables::load(&self.settings)
            && variables != current.0
            && let Ok(Some((remote, _))) =
                location::open_remote(&self.settings, &variables, self.kind)
        {
            *current = (variables, remote);
        }
        current.1.clone()
    }

    async fn repeat<T, F>(&self, request: impl Fn(Arc<dyn Remote>) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let (began, mut pause) = (Instant::now(), PAUSE_MIN);
        loop {
            let client = self.client();
            let error = match request(client.clone()).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let has_new_credentials = !Arc::ptr_eq(&client, &self.client());
            if !(has_new_credentials || is_transient(&error)) || began.elapsed() > OUTAGE_MAX {
                return Err(error);
            }
            if pause == PAUSE_MIN {
                warn!(
                    "a request to {self} has failed, and is repeated: {}",
                    reason(&error)
                );
            }
            sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }
}

/// `object_store` exposes the status and the storage's error code only as text.
fn is_transient(error: &Error) -> bool {
    let text = root_cause(error);
    let passes = [
        "ExpiredToken",
        "RequestTimeout",
        "status code: 408",
        "status code: 429",
    ];
    passes.iter().any(|part| text.contains(part))
        || matches!(error, Error::Generic { .. })
            && !(text.contains("status code: 4") || is_cold(error) || is_not_implemented(error))
}

#[async_trait]
impl ObjectStore for RetryingStore {
    async fn put_opts(
        &self,
        path: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let (payload, options) = (&payload, &options);
        self.repeat(|client| async move {
            client
                .put_opts(path, payload.clone(), options.clone())
                .await
        })
        .await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let created = self.repeat(|client| async move { client.create_multipart(path).await });
        Ok(Box::new(RetryingUpload {
            id: created.await?,
            store: self.clone(),
            path: path.clone(),
            started: 0,
            stored: Arc::default(),
        }))
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        let options = &options;
        self.repeat(|client| async move { client.get_opts(path, options.clone()).await })
            .await
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.repeat(|client| async move { client.list_with_delimiter(prefix).await })
            .await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.client().delete_stream(paths)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.client().list(prefix)
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.client().copy_opts(from, to, options).await
    }
}

#[async_trait]
impl MultipartUpload for RetryingUpload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        let (store, stored) = (self.store.clone(), self.stored.clone());
        let (path, id, number) = (self.path.clone(), self.id.clone(), self.started);
        self.started += 1;
        Box::pin(async move {
            let (path, id, data) = (&path, &id, &data);
            let put = store.repeat(|client| async move {
                client.put_part(path, id, number, data.clone()).await
            });
            let part = put.await?;
            locked(&stored).insert(number, part);
            Ok(())
        })
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let parts = &Vec::from_iter(locked(&self.stored).values().cloned());
        assert_eq!(parts.len(), self.started, "every part has been stored");
        let (path, id) = (&self.path, &self.id);
        let completed = self.store.repeat(|client| async move {
            client.complete_multipart(path, id, parts.clone()).await
        });
        match completed.await {
            // The reply to an earlier request was lost. The caller checks the object's size.
            Err(Error::NotFound { .. }) => {
                let object = self.store.head(path).await?;
                Ok(PutResult {
                    e_tag: object.e_tag,
                    version: object.version,
                    extensions: Default::default(),
                })
            }
            other => other,
        }
    }

    async fn abort(&mut self) -> Result<()> {
        self.store
            .client()
            .abort_multipart(&self.path, &self.id)
            .await
    }
}

impl fmt::Display for RetryingStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.settings.url)
    }
}

impl fmt::Debug for RetryingStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn request_outlasts_an_outage_and_its_token() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("credentials");
        let write = |file: &std::path::Path, token: &str| {
            let text =
                format!("AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b\nAWS_SESSION_TOKEN={token}");
            std::fs::write(file, text).expect("written");
        };
        write(&file, "first");
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let settings = Arc::new(Archive {
            endpoint: Some(format!(
                "http://{}",
                listener.local_addr().expect("an address")
            )),
            credentials_file: Some(file.clone()),
            ..Archive::at("s3://b").expect("a URL")
        });
        std::thread::spawn(move || {
            for (nth, mut client) in listener.incoming().flatten().enumerate() {
                let (mut reader, mut head) = (BufReader::new(&client), String::new());
                while reader.read_line(&mut head).is_ok_and(|len| len > 2) {}
                // The client's own retries end sooner.
                let status = if nth < 7 {
                    503
                } else if head.contains("first") {
                    write(&file, "second");
                    403
                } else if head.contains("missing") {
                    404
                } else {
                    200
                };
                let _ = write!(
                    client,
                    "HTTP/1.1 {status} X\r\netag: e\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
                );
            }
        });
        let store = RetryingStore::open(&settings, RequestKind::Others).expect("opened");
        let store = store.expect("it is a bucket");
        store.head(&"piece".into()).await.expect("it is there");
        let missing = store.head(&"missing".into()).await;
        assert!(
            matches!(missing, Err(Error::NotFound { .. })),
            "{missing:?}"
        );
    }
}
