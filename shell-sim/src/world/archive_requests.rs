//! Executes the archiver's requests on the [`Bucket`]. During the fault phase, the store refuses
//! requests, hangs, loses replies, and loses or corrupts objects.

use std::sync::Arc;

use kingbus_archive::{Manifest, ObjectName};
use kingbus_base::types::Index;

use super::World;
use super::archiver::Task;
use crate::models::bucket::{Body, Bucket};
use crate::models::source::events::FIRST_SECOND;
use crate::oracles::{Violation, delete_is_allowed, manifest_is_true, purged_is_archived};
use crate::rng::Rng;

/// The maximum time between two requests, and the duration of a hang, which outlasts an election.
const LATENCY_US_MAX: u64 = 5_000;
const HANG_US: u64 = 2_500_000;

/// An object is harmed this many times as often, per status poll, as a request fails.
const HARM_FACTOR: u64 = 10;

/// The state of the archive that outlives the nodes' processes.
pub(super) struct ArchiveState {
    pub(super) bucket: Bucket,
    pub(super) rng: Rng,
    /// A purge of the files before this entry may be under way. No check could detect harm to them in
    /// time, so they are spared.
    pub(super) verified_before: Index,
    /// The oracle has checked the purges up to this entry.
    checked_before: Index,
}

impl ArchiveState {
    pub(super) fn new(seed: u64) -> ArchiveState {
        ArchiveState {
            bucket: Bucket::default(),
            rng: Rng::new(seed, "bucket", 0),
            verified_before: Index(0),
            checked_before: Index(0),
        }
    }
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
    Delete(ObjectName),
}

impl World {
    /// Executes a request. The inner error is what the node sees.
    pub(super) fn store_request(
        &mut self,
        node: usize,
        task: Task,
        request: &Request,
    ) -> Result<Result<(), String>, Violation> {
        if self.store_fails("archive_refused") {
            return Ok(Err("503 Slow Down".to_owned()));
        }
        let (now_ms, unix_us) = (self.now_us / 1_000, self.unix_us());
        let is_garbled =
            matches!(request, Request::PutData(..)) && self.store_fails("archive_upload_garbled");
        let (own, bucket) = (
            &mut self.hosts[node].process.archiver,
            &mut self.archive.bucket,
        );
        let mut result = Ok(());
        match request {
            Request::List => {
                own.tasks[task as usize].contents = Arc::new(bucket.list(&own.unreadable));
                own.seen = Some(own.tasks[task as usize].contents.clone());
            }
            Request::PutData(name, _) if bucket.is_sound(name) => {}
            Request::PutData(name, body) => {
                bucket.put(name.clone(), body.clone(), !is_garbled, unix_us)
            }
            Request::ReadBack(name) if bucket.is_sound(name) => {}
            Request::ReadBack(name) => result = Err(format!("{name} is corrupt")),
            Request::PutManifest {
                file,
                first,
                overwrites,
            } => {
                manifest_is_true(node, (file, *first), bucket, &self.oracles.history)?;
                let name = file.object();
                if *overwrites || !bucket.objects.contains_key(&name) {
                    bucket.put(name.clone(), Body::Manifest(file.clone()), true, unix_us);
                }
                result = bucket
                    .is_sound(&name)
                    .then_some(())
                    .ok_or(format!("{name} is corrupt"));
            }
            Request::Verify(file) => {
                for (name, _) in file.objects() {
                    match bucket.objects.get_mut(&name) {
                        Some(stored) if stored.is_sound => stored.is_verified = true,
                        Some(stored) => drop(own.unreadable.insert(name, stored.listed.clone())),
                        None => {}
                    }
                }
                if bucket.content_of(file).is_some() {
                    own.verifier
                        .passed(&own.tasks[task as usize].contents, file, now_ms);
                }
            }
            Request::Delete(name) => self.delete_object(node, name)?,
        }
        Ok(match self.store_fails("archive_reply_lost") {
            true => Err("connection reset".to_owned()),
            false => result,
        })
    }

    pub(super) fn archive_latency_us(&mut self) -> u64 {
        match self.store_fails("archive_hangs") {
            true => HANG_US,
            false => self.archive.rng.below(LATENCY_US_MAX),
        }
    }

    /// Checks the purges since the last call, and may harm an object of a file that is not purged.
    pub(super) fn watch_archive(&mut self) -> Result<(), Violation> {
        let settings = &self.schedule.settings;
        if settings.archiver_ms == 0 {
            return Ok(());
        }
        let (node, first) = self.furthest_purge();
        let (archive, history) = (&mut self.archive, &self.oracles.history);
        if settings.requires_archive > 0 && first > archive.checked_before {
            archive.checked_before = first;
            purged_is_archived(node, first, &archive.bucket, history)?;
        }
        let harms = archive.rng.chance(HARM_FACTOR * settings.archive_fault_ppm);
        if harms && !self.timeline.is_healed() {
            let spared = first.max(archive.verified_before);
            let files = self.hosts[node].disk.index.files(spared, usize::MAX);
            let is_eligible = |name: &str| files.iter().any(|file| file.name == name);
            if let Some(probe) = archive.bucket.harm(&mut archive.rng, is_eligible) {
                self.probes.hit(probe);
            }
        }
        Ok(())
    }

    /// Describes what the nodes have and the archive alone cannot restore, if anything. Silent
    /// corruption is excused, since it is only found before a purge.
    pub(super) fn pending_archive(&self) -> Option<String> {
        if self.schedule.settings.archiver_ms == 0 {
            return None;
        }
        let (history, bucket) = (&self.oracles.history, &self.archive.bucket);
        let retained = history.executed().minus(&history.never_had());
        let retained = retained.minus(&history.executed_before(self.furthest_purge().1));
        let missing = retained
            .minus(&bucket.restorable())
            .minus(&bucket.silently_corrupt());
        (!missing.is_empty()).then(|| format!("the archive is missing {missing}"))
    }

    /// Returns the node whose log starts latest, and its first entry.
    fn furthest_purge(&self) -> (usize, Index) {
        let firsts = (0..self.hosts.len()).map(|node| (node, self.oracles.purges.first(node)));
        firsts
            .max_by_key(|(_, first)| *first)
            .expect("there is a node")
    }

    fn delete_object(&mut self, node: usize, name: &ObjectName) -> Result<(), Violation> {
        let expiry_us = match self.schedule.settings.archive_keep_s {
            0 => 0,
            keep_s => self.unix_us() - keep_s * 1_000_000,
        };
        let purged = self
            .oracles
            .history
            .executed_before(self.oracles.purges.first(node));
        let bucket = &mut self.archive.bucket;
        let expired = delete_is_allowed(node, name, (expiry_us, &purged), bucket)?;
        self.probes
            .hit_if(!expired.is_empty(), "archive_file_expired");
        bucket.expired.union(&expired);
        bucket.objects.remove(name);
        Ok(())
    }

    fn store_fails(&mut self, probe: &'static str) -> bool {
        let ppm = self.schedule.settings.archive_fault_ppm;
        let fails = !self.timeline.is_healed() && self.archive.rng.chance(ppm);
        self.probes.hit_if(fails, probe);
        fails
    }

    fn unix_us(&self) -> u64 {
        u64::from(FIRST_SECOND) * 1_000_000 + self.now_us
    }
}
