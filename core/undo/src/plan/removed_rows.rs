//! Samples the rows that an undo adds to a table without a key. If the table already has them all, the undo
//! has probably run before.

use std::collections::BTreeMap;

use crate::line::{Image, Row};

/// The first rows are counted, because only their counts are complete in bounded memory.
const COUNTED_MAX: usize = 1_000;
/// Each can cost a scan of the table.
const SAMPLES_MAX: usize = 8;
const LINES_BYTES_MAX: usize = 256 << 10;

#[derive(Clone, Debug, Default)]
pub(crate) struct RemovedRows {
    /// By a row's token: how many more of it the changes have removed than added.
    counts: BTreeMap<u64, i64>,
    /// The lines that have some of those rows as their old image.
    lines: Vec<(u64, Vec<u8>)>,
    lines_bytes: usize,
}

impl RemovedRows {
    /// Takes the changes of one table, oldest first.
    pub(super) fn count(&mut self, row: &Row<'_>, line: &[u8]) {
        let columns = Vec::from_iter(0..row.values.len());
        for (image, change) in [(Image::Old, 1), (Image::New, -1)] {
            let Some(token) = row.token(0, &columns, image) else {
                continue;
            };
            if let Some(count) = self.counts.get_mut(&token) {
                *count += change;
            } else if self.counts.len() < COUNTED_MAX {
                self.counts.insert(token, change);
                if image == Image::Old && self.lines_bytes + line.len() <= LINES_BYTES_MAX {
                    self.lines_bytes += line.len();
                    self.lines.push((token, line.to_vec()));
                }
            }
        }
    }

    /// Returns some changes whose old rows are gone after the last change.
    pub(crate) fn lines(&self) -> impl Iterator<Item = &[u8]> {
        let removed = self
            .lines
            .iter()
            .filter(|(token, _)| self.counts[token] > 0);
        removed.map(|(_, line)| &line[..]).take(SAMPLES_MAX)
    }
}

#[test]
fn only_rows_that_stay_removed_are_sampled() {
    let mut removed = RemovedRows::default();
    for line in [
        "D0\t1", "I0\t1", "I0\t2", "D0\t2", "U0\t3\t4", "D0\t4", "D0\t5",
    ] {
        let row = Row::parse(line.as_bytes()).expect("a row");
        removed.count(&row, line.as_bytes());
    }
    assert_eq!(
        Vec::from_iter(removed.lines()),
        [&b"U0\t3\t4"[..], b"D0\t5"]
    );
}
