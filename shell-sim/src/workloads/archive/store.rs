//! Executes the archivers' requests on the [`Bucket`]. During the fault phase, the store refuses requests,
//! hangs, loses replies, and loses or corrupts objects.

use std::collections::BTreeMap;
use std::sync::Arc;

use kingbus_api::status::Status;
use kingbus_archive::{
    Backup, Conflict, Contents, FORMAT, Manifest, Object, ObjectKind, ObjectName,
};
use kingbus_base::types::Index;
use kingbus_binlog::gtid::GtidSet;
use kingbus_node::io::{AdminEffect, Effect};

use super::readers::read_archive;
use super::{ArchiveFault, HANG_MS};
use crate::engine::{Env, Workload};
use crate::models::bucket::{Body, Bucket, OBJECT_BYTES};
use crate::models::source::events::FIRST_SECOND;
use crate::models::source::loaded;
use crate::oracles::{
    Verdict, Violation, backup_may_be_deleted, binlog_is_not_needed, delete_is_allowed,
    manifest_is_true, part_was_superseded, purged_is_archived, recoverable_is_true,
};
use crate::rng::Rng;
use crate::schedule::{Fault, What};

/// The maximum time between two requests.
const LATENCY_US_MAX: u64 = 5_000;
/// An object is harmed this many times as often, per status poll, as a request fails.
const HARM_FACTOR: u64 = 10;
pub(super) const FOREIGN_FILE: &str = "binlog.900000";

pub(super) struct Store {
    pub(super) bucket: Bucket,
    rng: Rng,
    /// The name of another cluster's file, while it is in the bucket.
    foreign: Option<String>,
    /// A purge of the files before this entry may be under way. No check could detect harm to them in
    /// time, so they are spared.
    verified_before: Index,
    /// The oracle has checked the purges up to this entry.
    checked_before: Index,
}

/// A request to the store.
#[derive(Clone, Debug)]
pub(super) enum Request {
    List,
    /// Stores data, unless a sound object of that name exists.
    PutData(ObjectName, Body),
    ReadBack(ObjectName),
    PutManifest {
        file: Arc<Manifest>,
        /// The file's first entry.
        first: Index,
        overwrites: bool,
    },
    Verify(Arc<Manifest>),
    /// Reads a backup, and marks it as checked or corrupt.
    CheckBackup(Arc<Backup>),
    Delete(ObjectName),
}

pub(super) enum Response {
    Done,
    Listed(Arc<Contents>),
    Verified {
        file: Arc<Manifest>,
        unreadable: BTreeMap<ObjectName, Object>,
        is_sound: bool,
    },
}

/// Why a step of an archiver failed.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum ArchiverError {
    #[error("503 Slow Down")]
    Throttled,
    #[error("connection reset")]
    ReplyLost,
    #[error("{0} is corrupt")]
    Corrupt(ObjectName),
    #[error("{0} is missing or corrupt")]
    Unverified(String),
    #[error("{0}")]
    Conflict(Conflict),
    /// The node has refused.
    #[error("{0}")]
    Refused(String),
}

impl Workload for Store {
    fn admits(&self, env: &Env<'_>, what: &What) -> bool {
        match what.downcast() {
            Some(ArchiveFault::ForeignFile) => self.foreign.is_none(),
            // Later, it could replace one of this cluster's files.
            Some(ArchiveFault::EmptyFile(_)) => {
                self.foreign.is_none() && env.oracles.history.files.is_empty()
            }
            None => true,
        }
    }

    fn strike(&mut self, env: &mut Env<'_>, fault: &Fault) -> Verdict {
        let (name, gtids) = match fault.what.downcast() {
            Some(ArchiveFault::ForeignFile) => (FOREIGN_FILE.to_owned(), loaded(15, 3)),
            Some(ArchiveFault::EmptyFile(number)) => {
                (format!("binlog.{number:06}"), GtidSet::new())
            }
            None => return Ok(()),
        };
        self.foreign = Some(name.clone());
        let file = Manifest {
            format: FORMAT,
            name,
            gtids,
            object_bytes: Some(OBJECT_BYTES),
            ..Manifest::default()
        };
        for (name, _) in file.objects() {
            self.bucket
                .put(name, Body::Data(file.gtids.clone()), true, unix_us(env));
        }
        self.bucket.put(
            file.object(),
            Body::Manifest(Arc::new(file)),
            true,
            unix_us(env),
        );
        env.when_over(fault, |this: &mut Self, _| {
            let foreign = this.foreign.take().expect("it was put");
            this.bucket.objects.retain(|name, _| name.file != foreign);
            Ok(())
        });
        Ok(())
    }

    fn on_status(&mut self, env: &mut Env<'_>, _: usize, status: &Status) -> Verdict {
        read_archive(env, &self.bucket, status)
    }

    fn on_effect(&mut self, env: &mut Env<'_>, _: usize, effect: &Effect) -> Verdict {
        if let Effect::Admin(AdminEffect::VerifyArchive { before }) = effect {
            env.probes.hit("archive_verification_asked");
            self.verified_before = self.verified_before.max(*before);
        }
        Ok(())
    }

    /// Checks the purges since the last call, and may harm an object of a file that is not purged.
    fn after_poll(&mut self, env: &mut Env<'_>) -> Verdict {
        let settings = env.settings;

        let (node, first) = furthest_purge(env);
        let history = &env.oracles.history;
        if settings.requires_archive > 0 && first > self.checked_before {
            self.checked_before = first;
            purged_is_archived(node, first, &self.bucket, history)?;
        }
        let harms = self.rng.chance(HARM_FACTOR * settings.archive_fault_ppm);
        if harms && !env.timeline.is_healed() {
            let spared = first.max(self.verified_before);
            let files = env.nodes[node].disk.index.files(spared, usize::MAX);
            let is_eligible = |name: &str| {
                self.foreign.as_deref() != Some(name) && files.iter().any(|file| file.name == name)
            };
            if let Some(probe) = self.bucket.harm(&mut self.rng, is_eligible) {
                env.probes.hit(probe);
            }
        }
        Ok(())
    }

    /// Describes what the nodes have and the archive alone cannot restore, if anything. Silent
    /// corruption is excused, since it is only found before a purge.
    fn pending(&mut self, env: &mut Env<'_>) -> Option<String> {
        let history = &env.oracles.history;
        let bucket = &self.bucket;
        let retained = history.executed().minus(&history.never_had());
        let retained = retained.minus(&history.executed_before(furthest_purge(env).1));
        let missing = retained
            .minus(&bucket.restorable())
            .minus(&bucket.silently_corrupt());
        (!missing.is_empty()).then(|| format!("the archive is missing {missing}"))
    }
}

impl Store {
    pub(super) fn new(seed: u64) -> Store {
        Store {
            bucket: Bucket::default(),
            rng: Rng::new(seed, "bucket", 0),
            foreign: None,
            verified_before: Index(0),
            checked_before: Index(0),
        }
    }

    /// Executes a request of a node that could not read the objects `unreadable`. The inner result is
    /// its reply.
    pub(super) fn execute(
        &mut self,
        env: &mut Env<'_>,
        node: usize,
        request: Request,
        unreadable: &BTreeMap<ObjectName, Object>,
    ) -> Result<Result<Response, ArchiverError>, Violation> {
        if self.fails(env, "archive_refused") {
            return Ok(Err(ArchiverError::Throttled));
        }
        env.probes
            .hit_if(matches!(request, Request::List), "archive_listed");
        let reply = match request {
            Request::List => {
                let listed = self.bucket.list(unreadable);
                recoverable_is_true(node, &listed, &self.bucket, &env.oracles.history)?;
                Ok(Response::Listed(Arc::new(listed)))
            }
            Request::PutData(name, body) => {
                let is_garbled = self.fails(env, "archive_upload_garbled");
                if !self.bucket.is_sound(&name) {
                    self.bucket.put(name, body, !is_garbled, unix_us(env));
                }
                Ok(Response::Done)
            }
            Request::ReadBack(name) => self.read_back(name),
            Request::PutManifest {
                file,
                first,
                overwrites,
            } => {
                manifest_is_true(node, (&file, first), &self.bucket, &env.oracles.history)?;
                let name = file.object();
                if overwrites || !self.bucket.objects.contains_key(&name) {
                    self.bucket
                        .put(name.clone(), Body::Manifest(file), true, unix_us(env));
                }
                self.read_back(name)
            }
            Request::Verify(file) => Ok(self.verify(file)),
            Request::CheckBackup(backup) => {
                let is_sound = self.bucket.is_sound(&backup.object(ObjectKind::Piece(0)));
                env.probes.hit_if(!is_sound, "archive_backup_found_corrupt");
                let kind = if is_sound {
                    ObjectKind::Checked
                } else {
                    ObjectKind::Corrupt(0)
                };
                self.bucket.put(
                    backup.object(kind),
                    Body::Backup(backup),
                    true,
                    unix_us(env),
                );
                Ok(Response::Done)
            }
            Request::Delete(name) => {
                self.delete(env, node, &name)?;
                Ok(Response::Done)
            }
        };
        Ok(if self.fails(env, "archive_reply_lost") {
            Err(ArchiverError::ReplyLost)
        } else {
            reply
        })
    }

    fn read_back(&self, name: ObjectName) -> Result<Response, ArchiverError> {
        if self.bucket.is_sound(&name) {
            Ok(Response::Done)
        } else {
            Err(ArchiverError::Corrupt(name))
        }
    }

    fn verify(&mut self, file: Arc<Manifest>) -> Response {
        let mut unreadable = BTreeMap::new();
        for (name, _) in file.objects() {
            match self.bucket.objects.get_mut(&name) {
                Some(stored) if stored.is_sound => stored.is_verified = true,
                Some(stored) => drop(unreadable.insert(name, stored.listed.clone())),
                None => {}
            }
        }
        Response::Verified {
            is_sound: self.bucket.content_of(&file).is_some(),
            file,
            unreadable,
        }
    }

    pub(super) fn latency_us(&mut self, env: &mut Env<'_>) -> u64 {
        if self.fails(env, "archive_hangs") {
            HANG_MS.get(env.settings) * 1_000
        } else {
            self.rng.below(LATENCY_US_MAX)
        }
    }

    fn delete(&mut self, env: &mut Env<'_>, node: usize, name: &ObjectName) -> Verdict {
        let expiry_us = match env.settings.archive_keep_s {
            0 => 0,
            keep_s => unix_us(env) - keep_s * 1_000_000,
        };
        if !name.is_binlog() {
            backup_may_be_deleted(node, name, expiry_us, &self.bucket)?;
            let deleted = self.bucket.objects.remove(name);
            env.probes.hit_if(
                deleted.is_some() && name.is_manifest(),
                "archive_backup_expired",
            );
            return Ok(());
        }
        let purged = env
            .oracles
            .history
            .executed_before(env.oracles.purges.first(node));
        let bucket = &mut self.bucket;
        let expired = delete_is_allowed(node, name, (expiry_us, &purged), bucket)?;
        binlog_is_not_needed(node, &expired, bucket)?;
        env.probes
            .hit_if(!expired.is_empty(), "archive_file_expired");
        bucket.expired.union(&expired);
        // A store that fails may have lost the newer copy since the node listed it.
        let restorable = (env.settings.archive_fault_ppm == 0).then(|| bucket.restorable());
        bucket.objects.remove(name);
        if let Some(restorable) = restorable {
            part_was_superseded(node, name, &restorable, bucket)?;
        }
        Ok(())
    }

    fn fails(&mut self, env: &mut Env<'_>, probe: &'static str) -> bool {
        let ppm = env.settings.archive_fault_ppm;
        let fails = !env.timeline.is_healed() && self.rng.chance(ppm);
        env.probes.hit_if(fails, probe);
        fails
    }
}

/// Returns the node whose log starts latest, and its first entry.
fn furthest_purge(env: &Env<'_>) -> (usize, Index) {
    let firsts = env
        .nodes
        .indexes()
        .map(|node| (node, env.oracles.purges.first(node)));
    firsts
        .max_by_key(|(_, first)| *first)
        .expect("there is a node")
}

pub(super) fn unix_us(env: &Env<'_>) -> u64 {
    u64::from(FIRST_SECOND) * 1_000_000 + env.now_us
}
