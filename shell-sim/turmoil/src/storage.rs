//! Simulates an object store that is slow, rejects requests, loses responses, truncates bodies,
//! corrupts uploads and locks objects. Its oracle checks that everything the nodes have purged is
//! in the store or has legitimately expired.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, UNIX_EPOCH};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use kingbus_archive::{Manifest, ObjectKind, ObjectName};
use kingbus_binlog::gtid::GtidSet;
use kingbus_platform::os::unix_time;
use kingbus_sim::rng::Rng;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult,
    Result, UploadPart,
};
use tokio::time::sleep;

use super::plan::ArchivePlan;

/// The name of the oracle.
pub(crate) const NOTHING_IS_LOST: &str = "archive_and_nodes_have_everything";

/// A hung request takes longer than an election.
const HANGS: Duration = Duration::from_secs(4);

/// Uploads are a small share of requests, so each gets this many chances to be corrupted.
const CORRUPTION_CHANCES: usize = 8;

#[derive(Clone, Debug)]
pub(crate) struct Storage(Arc<Mutex<Objects>>);

#[derive(Debug)]
pub(crate) struct Objects {
    pub(crate) plan: ArchivePlan,
    rng: Rng,
    all: BTreeMap<Path, Object>,
    /// The transactions of all manifests that were written, and of those that were deleted.
    pub(crate) archived: GtidSet,
    pub(crate) expired: GtidSet,
    /// Events since the simulation last polled. An error is a violation.
    pub(crate) news: Vec<std::result::Result<String, String>>,
}

#[derive(Clone, Debug)]
struct Object {
    bytes: Bytes,
    written_s: u64,
    is_sound: bool,
}

fn failure(what: &str) -> Error {
    Error::Generic {
        store: "model",
        source: what.into(),
    }
}

impl Storage {
    pub(crate) fn new(seed: u64, plan: ArchivePlan) -> Storage {
        Storage(Arc::new(Mutex::new(Objects {
            plan,
            rng: Rng::new(seed, "ring2 storage", 0),
            all: BTreeMap::new(),
            archived: GtidSet::new(),
            expired: GtidSet::new(),
            news: Vec::new(),
        })))
    }

    pub(crate) fn objects(&self) -> MutexGuard<'_, Objects> {
        self.0.lock().expect("nothing panics")
    }

    async fn request<T>(&self, work: impl FnOnce(&mut Objects) -> Result<T>) -> Result<T> {
        let way = self.objects().way();
        sleep(way).await;
        let objects = &mut *self.objects();
        if objects.fails("answers 503") {
            return Err(failure("503 Slow Down"));
        }
        let done = work(objects);
        if objects.fails("loses an answer") {
            Err(failure("connection reset"))
        } else {
            done
        }
    }
}

impl Objects {
    fn fails(&mut self, how: &str) -> bool {
        let fails = self.rng.chance(self.plan.fault_ppm);
        self.news.extend(fails.then(|| Ok(how.to_owned())));
        fails
    }

    fn way(&mut self) -> Duration {
        match self.rng.chance(200_000) && self.fails("hangs") {
            true => HANGS,
            false => Duration::from_millis(self.rng.range(0, self.plan.ms_max)),
        }
    }

    /// Returns the manifests with the time at which each was written.
    fn manifests(&self) -> impl Iterator<Item = (Manifest, u64)> {
        let parse = |one: &Object| Some((serde_json::from_slice(&one.bytes).ok()?, one.written_s));
        self.all.values().filter_map(parse)
    }

    fn has_sound_objects(&self, file: &Manifest) -> bool {
        let object = |name: ObjectName| self.all.get(&Path::from(name.to_string()));
        file.objects()
            .all(|(name, _)| object(name).is_some_and(|one| one.is_sound))
    }

    fn put(&mut self, path: &Path, mut bytes: Vec<u8>, mode: &PutMode) -> Result<PutResult> {
        let is_there = self.all.contains_key(path);
        if is_there && *mode == PutMode::Create {
            return Err(Error::AlreadyExists {
                path: path.to_string(),
                source: "412".into(),
            });
        } else if is_there && self.plan.locks {
            return Err(failure("403 locked"));
        }
        let mut is_sound = true;
        if let Ok(file) = serde_json::from_slice::<Manifest>(&bytes) {
            let is_sound = self.has_sound_objects(&file);
            let again = self.archived.minus(&self.expired).intersects(&file.gtids);
            self.news.push(match file.is_partial() {
                true if is_sound => Ok(format!("has a part of {}", file.name)),
                // The parts that a deposed leader builds on may have been deleted.
                true => Ok(format!("has an outdated part of {}", file.name)),
                false if is_sound && !is_there && !again => {
                    self.archived.union(&file.gtids);
                    Ok(format!("has {}", file.name))
                }
                false => Err(format!("{path} is written twice, or with invalid contents")),
            });
        } else if !is_there
            && !self.plan.locks
            && (0..CORRUPTION_CHANCES).any(|_| self.fails("stores other bytes"))
        {
            let at = self.rng.below(bytes.len() as u64) as usize;
            bytes.remove(at);
            is_sound = false;
        }
        self.all.insert(
            path.clone(),
            Object {
                bytes: bytes.into(),
                written_s: unix_time(),
                is_sound,
            },
        );
        Ok(PutResult {
            e_tag: None,
            version: None,
            extensions: Default::default(),
        })
    }

    fn delete(&mut self, path: &Path) -> Result<()> {
        if self.plan.locks {
            self.news.push(Ok("refuses to delete".to_owned()));
            return Err(failure("403 locked"));
        }
        if !self.all.contains_key(path) {
            return Ok(());
        }
        let name = ObjectName::parse(path.as_ref()).expect("kingbus wrote it");
        let closed = self
            .manifests()
            .find(|(file, _)| file.name == name.file && !file.is_partial());
        self.all.remove(path);
        let is_right = match (name.kind, closed) {
            (ObjectKind::PartialManifest(_) | ObjectKind::Part(_), closed) => {
                let mut others = self.manifests().map(|(file, _)| file);
                closed.is_some() || others.any(|file| file.name == name.file)
            }
            (_, Some((file, written_s))) => {
                self.expired.union(&file.gtids);
                let is_old =
                    (self.plan.keep_s).is_some_and(|keep_s| written_s + keep_s < unix_time());
                is_old && self.expired.contains_set(&file.before.to_set())
            }
            (_, None) => false,
        };
        self.news.push(if is_right {
            Ok(format!("deletes {path}"))
        } else {
            Err(format!("{path} is deleted too early"))
        });
        Ok(())
    }

    fn get(&mut self, path: &Path, options: &GetOptions) -> Result<GetResult> {
        let missing = || Error::NotFound {
            path: path.to_string(),
            source: "404".into(),
        };
        let object = self.all.get(path).ok_or_else(missing)?.clone();
        let meta = object.meta(path);
        let range = options
            .range
            .as_ref()
            .map_or(Ok(0..meta.size), |range| range.as_range(meta.size));
        let range = range.map_err(|_| failure("416"))?;
        let mut first = object.bytes.slice(range.start as usize..range.end as usize);
        let rest = first.split_off(self.rng.range(0, first.len() as u64) as usize);
        let breaks = !options.head && self.fails("ends in the middle of a body");
        let body = [
            Ok(first),
            if breaks {
                Err(failure("connection reset"))
            } else {
                Ok(rest)
            },
        ];
        let payload = GetResultPayload::Stream(stream::iter(body).boxed());
        Ok(GetResult {
            payload,
            meta,
            range,
            attributes: Default::default(),
            extensions: Default::default(),
        })
    }
}

impl Object {
    fn meta(&self, path: &Path) -> ObjectMeta {
        ObjectMeta {
            location: path.clone(),
            last_modified: (UNIX_EPOCH + Duration::from_secs(self.written_s)).into(),
            size: self.bytes.len() as u64,
            e_tag: None,
            version: None,
        }
    }
}

impl fmt::Display for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the model")
    }
}

#[async_trait]
impl ObjectStore for Storage {
    async fn put_opts(
        &self,
        path: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        self.request(|objects| objects.put(path, Bytes::from(payload).to_vec(), &options.mode))
            .await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let parts = Parts {
            storage: self.clone(),
            path: path.clone(),
            begun: 0,
            arrived: Arc::default(),
        };
        Ok(self.request(|_| Ok(Box::new(parts))).await?)
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.request(|objects| objects.get(path, &options)).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let each = paths
            .zip(stream::repeat(self.clone()))
            .then(|(path, storage)| async move {
                let path = path?;
                storage
                    .request(|objects| objects.delete(&path))
                    .await
                    .map(|()| path)
            });
        each.boxed()
    }

    async fn list_with_delimiter(&self, _: Option<&Path>) -> Result<ListResult> {
        let listed = |objects: &mut Objects| {
            Ok(objects
                .all
                .iter()
                .map(|(path, one)| one.meta(path))
                .collect())
        };
        Ok(ListResult {
            common_prefixes: Vec::new(),
            objects: self.request(listed).await?,
            extensions: Default::default(),
        })
    }

    fn list(&self, _: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        unreachable!("directories below an archive are not its own")
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        unreachable!("an archive has no second copy")
    }
}

/// A multipart upload. It completes with whichever parts have arrived.
#[derive(Debug)]
struct Parts {
    storage: Storage,
    path: Path,
    begun: usize,
    arrived: Arc<Mutex<BTreeMap<usize, Bytes>>>,
}

#[async_trait]
impl MultipartUpload for Parts {
    fn put_part(&mut self, part: PutPayload) -> UploadPart {
        self.begun += 1;
        let (storage, arrived, number) = (self.storage.clone(), self.arrived.clone(), self.begun);
        Box::pin(async move {
            let arrive = |_: &mut Objects| {
                Ok(arrived
                    .lock()
                    .expect("nothing panics")
                    .insert(number, part.into()))
            };
            storage.request(arrive).await.map(|_| ())
        })
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let bytes = self
            .arrived
            .lock()
            .expect("nothing panics")
            .values()
            .flatten()
            .copied()
            .collect();
        self.storage
            .objects()
            .news
            .push(Ok("joins parts".to_owned()));
        self.storage
            .request(|objects| objects.put(&self.path, bytes, &PutMode::Overwrite))
            .await
    }

    async fn abort(&mut self) -> Result<()> {
        self.storage.request(|_| Ok(())).await
    }
}
