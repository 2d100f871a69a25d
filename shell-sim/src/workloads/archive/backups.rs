//! Takes backups into the archive. Some of them never finish, and in some a piece is lost or
//! silently corrupt. Others are inexact, have a caveat, or fail their drill.

use std::sync::Arc;

use kingbus_archive::{Backup, Drill, DrillResult, FORMAT, ObjectKind, Part};

use super::BACKUP_MS;
use super::store::{Store, unix_us};
use crate::engine::{Env, Workload};
use crate::models::bucket::{Body, OBJECT_BYTES, drill_object};
use crate::oracles::Verdict;
use crate::rng::Rng;

/// A backup takes at most this long, which is less than the leader waits for one.
const DURATION_US_MAX: u64 = 900_000;

const INTERRUPTED_PPM: u64 = 200_000;
const LOST_PPM: u64 = 150_000;
const CORRUPT_PPM: u64 = 250_000;
const INEXACT_PPM: u64 = 200_000;
const CAVEAT_PPM: u64 = 150_000;
const DRILLED_PPM: u64 = 400_000;

pub(super) struct Backups {
    rng: Rng,
    /// Draws what speaks against a backup.
    doubts: Rng,
    count: u64,
}

impl Workload for Backups {}

impl Backups {
    pub(super) fn start(env: &mut Env<'_>) {
        env.add_workload(Backups {
            rng: Rng::new(env.seed, "backups", 0),
            doubts: Rng::new(env.seed, "backups", 1),
            count: 0,
        });
        env.after(BACKUP_MS.get(env.settings) * 500, Backups::take);
    }

    fn take(&mut self, env: &mut Env<'_>) -> Verdict {
        if env.timeline.is_healed() {
            return Ok(());
        }
        env.after(
            self.rng.range(1, 2_000 * BACKUP_MS.get(env.settings)),
            Backups::take,
        );
        self.count += 1;
        let mut backup = Backup {
            format: FORMAT,
            name: format!("backup-{}", self.count),
            gtids: env.oracles.history.executed().clone(),
            inexact: self.doubts.chance(INEXACT_PPM).then(|| "values".to_owned()),
            caveat: self.doubts.chance(CAVEAT_PPM).then(|| "DDL ran".to_owned()),
            ..Backup::default()
        };
        put(env, 0, &backup, ObjectKind::Started, true);
        let duration_us = self.rng.below(DURATION_US_MAX);
        if !self.rng.chance(LOST_PPM) {
            let is_sound = !self.rng.chance(CORRUPT_PPM);
            put(
                env,
                duration_us / 2,
                &backup,
                ObjectKind::Piece(0),
                is_sound,
            );
        }
        backup.pieces.push(Part {
            object_bytes: OBJECT_BYTES,
            ..Part::default()
        });
        if !self.rng.chance(INTERRUPTED_PPM) {
            self.drill(env, duration_us, &backup);
            put(env, duration_us + 1, &backup, ObjectKind::Backup, true);
        }
        Ok(())
    }

    /// The record precedes the manifest, so that the oracle knows no more than a leader that has listed both.
    fn drill(&mut self, env: &mut Env<'_>, after_us: u64, backup: &Backup) {
        if !self.doubts.chance(DRILLED_PPM) {
            return;
        }
        let results = [
            DrillResult::Equal,
            DrillResult::Different,
            DrillResult::NotChecked,
        ];
        let result = *self.doubts.pick(&results);
        let drill = Drill {
            format: FORMAT,
            name: drill_object(backup).file,
            backup: backup.name.clone(),
            result,
            detail: String::new(),
            ended_s: (unix_us(env) + after_us) / 1_000_000,
            restore_s: (result != DrillResult::NotChecked).then_some(0),
            total_s: 0,
        };
        let name = drill_object(backup);
        env.after(after_us, move |store: &mut Store, env| {
            let body = Body::Drill(Arc::new(drill));
            store.bucket.put(name, body, true, unix_us(env));
            Ok(())
        });
    }
}

fn put(env: &mut Env<'_>, after_us: u64, backup: &Backup, kind: ObjectKind, is_sound: bool) {
    let (name, body) = (backup.object(kind), Body::Backup(Arc::new(backup.clone())));
    env.after(after_us, move |store: &mut Store, env| {
        store.bucket.put(name, body, is_sound, unix_us(env));
        Ok(())
    });
}
