//! Models the archive as a source of repair copies. It has all binlog, or with an archiver the closed
//! files in its bucket, but is sometimes slow, unavailable or wrong.

use kingbus_base::checksum::crc32c;
use kingbus_base::types::Index;
use kingbus_log::RepairCopy;
use kingbus_log::state::index::{BinlogFile, Row};
use kingbus_node::io::{AdminInput, Input};

use super::{Event, World};
use crate::rng::Rng;

/// During the fault phase: the share of failed requests, the share of replies that start with a
/// body of the wrong length, and the maximum latency.
const AWAY_PPM: u64 = 300_000;
const WRONG_PPM: u64 = 300_000;
const ANSWER_US_MAX: u64 = 2_000_000;

impl World {
    /// Answers a node's request for the bodies of these entries.
    pub(super) fn archive_asked(&mut self, node: usize, life: u64, first: Index, rows: &[Row]) {
        self.probes.hit("archive_asked");
        let (mut repair_copies, mut us) = (Some(Vec::new()), 0);
        let disk = &self.hosts[node].disk;
        let in_bucket = |file: BinlogFile| self.archive.bucket.has_closed(&file.name);
        if self.schedule.settings.archive > 0 || disk.index.file(first).is_some_and(in_bucket) {
            let has =
                |row: &&Row| row.chunk().is_some() && !disk.segments.is_deleted(row.span.segment);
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
            let rng = &mut Rng::new(self.schedule.seed, "archive", self.now_us);
            let is_unwell = !self.timeline.is_healed();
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
            self.probes.hit_if(repair_copies.is_none(), "archive_away");
            let gives = repair_copies
                .as_ref()
                .is_some_and(|repair_copies| !repair_copies.is_empty());
            self.probes.hit_if(gives, "archive_gave_a_copy");
        }
        let input = Box::new(Input::Admin(AdminInput::RepairCopies {
            first,
            repair_copies,
        }));
        self.after(us, Event::Input { node, life, input });
    }

    /// Whether the archive has an entry of a node's log.
    pub(super) fn is_archived(&self, node: usize, entry: u64) -> bool {
        let (index, entry) = (&self.hosts[node].disk.index, Index(entry));
        let is_binlog = |row: &Row| row.chunk().is_some();
        self.schedule.settings.archive > 0
            && index.rows(entry, entry.next(), 1).iter().any(is_binlog)
    }
}
