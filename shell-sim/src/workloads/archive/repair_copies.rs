//! Models the archive as a source of repair copies. It has all binlog, or with an archiver the closed files
//! in its bucket, but is sometimes slow, unavailable or wrong.

use kingbus_base::checksum::crc32c;
use kingbus_base::types::Index;
use kingbus_log::RepairCopy;
use kingbus_log::state::index::{BinlogFile, Row};
use kingbus_node::io::{AdminEffect, AdminInput, Effect, Input};

use super::store::Store;
use crate::engine::{Channel, Env, Workload};
use crate::oracles::Verdict;
use crate::rng::Rng;

/// During the fault phase: the share of failed requests, the share of replies that start with a
/// body of the wrong length, and the maximum latency.
const AWAY_PPM: u64 = 300_000;
const WRONG_PPM: u64 = 300_000;
const ANSWER_US_MAX: u64 = 2_000_000;

pub(super) struct RepairCopies;

impl Workload for RepairCopies {
    fn on_effect(&mut self, env: &mut Env<'_>, node: usize, effect: &Effect) -> Verdict {
        if let Effect::Admin(AdminEffect::RequestRepairCopies { first, rows, .. }) = effect {
            answer(env, node, *first, rows);
        }
        Ok(())
    }
}

/// Answers a node's request for the bodies of these entries.
fn answer(env: &mut Env<'_>, node: usize, first: Index, rows: &[Row]) {
    env.probes.hit("archive_asked");
    let mut repair_copies = Some(Vec::new());
    let mut us = 0;
    let disk = &env.nodes[node].disk;
    let in_bucket = |file: BinlogFile| {
        env.workload::<Store>()
            .is_some_and(|store| store.bucket.has_closed(&file.name))
    };
    if env.settings.archive > 0 || disk.index.file(first).is_some_and(in_bucket) {
        let has = |row: &&Row| row.chunk().is_some() && !disk.segments.is_deleted(row.span.segment);
        let repair_copy = |row: &Row| {
            let body = disk.row_body(row);
            RepairCopy {
                index: row.index,
                term: row.term,
                crc: crc32c(&body),
                body,
            }
        };
        let mut found: Vec<RepairCopy> = rows.iter().filter(has).map(repair_copy).collect();
        let rng = &mut Rng::new(env.seed, "archive", env.now_us);
        let is_unwell = !env.timeline.is_healed();
        if let Some(right) = found.first().filter(|_| is_unwell && rng.chance(WRONG_PPM)) {
            let body = right.body.slice(1..);
            let crc = crc32c(&body);
            found.insert(
                0,
                RepairCopy {
                    crc,
                    body,
                    ..*right
                },
            );
        }
        us = rng.below(if is_unwell { ANSWER_US_MAX } else { 1_000 });
        repair_copies = Some(found).filter(|_| !is_unwell || !rng.chance(AWAY_PPM));
        env.probes.hit_if(repair_copies.is_none(), "archive_away");
        let gives = repair_copies
            .as_ref()
            .is_some_and(|repair_copies| !repair_copies.is_empty());
        env.probes.hit_if(gives, "archive_gave_a_copy");
    }
    let reply = AdminInput::RepairCopies {
        first,
        repair_copies,
    };
    env.input(
        env.process(node),
        Channel::FromService,
        us.max(1),
        Input::Admin(reply),
    );
}
