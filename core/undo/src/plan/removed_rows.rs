//! Samples the rows that an undo adds to a table without a key. If the table already has one of them, the
//! undo may have run before.

use std::collections::BTreeMap;

use crate::line::{Image, Row};

/// The rows with the lowest tokens are counted. They are spread over the whole range, and one that is
/// among them at the end has been counted from its first change on.
const COUNTED_MAX: usize = 256;
const SAMPLES_MAX: usize = 32;
/// Bounds the statement that looks for the samples, which always has at least one.
const SAMPLES_BYTES_MAX: usize = 256 << 10;
const VALUE_BYTES_MAX: usize = 4 << 10;

/// Stands in a sample for a value that is too large to compare.
pub(crate) const OMITTED: &str = "?";

#[derive(Clone, Debug, Default)]
pub(crate) struct RemovedRows {
    by_token: BTreeMap<u64, Count>,
    /// The token and the line of the newest removal. An interrupted undo has restored that row.
    newest: Option<u64>,
    newest_line: Vec<u8>,
}

#[derive(Clone, Debug, Default)]
struct Count {
    /// How many more of this row the changes have removed than added.
    removed: i64,
    /// A line that has it as its old image.
    line: Vec<u8>,
}

impl RemovedRows {
    /// Takes the changes of one table, oldest first.
    pub(super) fn count(&mut self, row: &Row<'_>, line: &[u8]) {
        let columns = Vec::from_iter(0..row.values.len());
        if let Some(token) = row.token(0, &columns, Image::Old) {
            if let Some(count) = self.entry(token) {
                count.removed += 1;
                copy_sample(line, &mut count.line);
            }
            self.newest = Some(token);
            copy_sample(line, &mut self.newest_line);
        }
        if let Some(token) = row.token(0, &columns, Image::New) {
            if let Some(count) = self.entry(token) {
                count.removed -= 1;
            }
            self.newest.take_if(|newest| *newest == token);
        }
    }

    /// Returns some changes whose old rows are gone after the last change.
    pub(crate) fn lines(&self) -> impl Iterator<Item = &[u8]> {
        let uncounted = self
            .newest
            .filter(|token| self.by_token.get(token).is_none_or(|one| one.removed > 0));
        let others = self
            .by_token
            .iter()
            .filter(move |(token, count)| count.removed > 0 && Some(**token) != uncounted);
        let mut bytes = 0;
        let newest = uncounted.map(|_| &self.newest_line[..]);
        newest
            .into_iter()
            .chain(others.map(|(_, count)| &count.line[..]))
            .take(SAMPLES_MAX)
            .take_while(move |line| {
                let fits = bytes < SAMPLES_BYTES_MAX;
                bytes += line.len();
                fits
            })
    }

    fn entry(&mut self, token: u64) -> Option<&mut Count> {
        if self.by_token.len() == COUNTED_MAX && !self.by_token.contains_key(&token) {
            let highest = self
                .by_token
                .last_entry()
                .filter(|one| *one.key() > token)?;
            highest.remove();
        }
        Some(self.by_token.entry(token).or_default())
    }
}

fn copy_sample(line: &[u8], sample: &mut Vec<u8>) {
    sample.clear();
    if line.len() <= VALUE_BYTES_MAX {
        return sample.extend_from_slice(line);
    }
    for field in line.split(|byte| *byte == b'\t') {
        let is_large = field.len() > VALUE_BYTES_MAX;
        sample.extend(if is_large { OMITTED.as_bytes() } else { field });
        sample.push(b'\t');
    }
    sample.pop();
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(lines: impl IntoIterator<Item = String>) -> Vec<String> {
        let mut removed = RemovedRows::default();
        for line in lines {
            let row = Row::parse(line.as_bytes()).expect("a row");
            removed.count(&row, line.as_bytes());
        }
        let text = |line| String::from_utf8_lossy(line).into_owned();
        removed.lines().map(text).collect()
    }

    #[test]
    fn only_rows_that_stay_removed_are_sampled() {
        let lines = [
            "D0\t1", "I0\t1", "I0\t2", "D0\t2", "U0\t3\t4", "D0\t4", "D0\t5",
        ];
        assert_eq!(samples(lines.map(String::from)), ["D0\t5", "U0\t3\t4"]);
    }

    #[test]
    fn samples_start_with_the_newest_row_and_cover_the_range() {
        let samples = samples((10_000..20_000).map(|n| format!("D0\t{n}")));
        assert_eq!((samples.len(), &*samples[0]), (SAMPLES_MAX, "D0\t19999"));
        let early = samples.iter().filter(|line| line.as_str() < "D0\t15000");
        assert!((8..24).contains(&early.count()), "{samples:?}");
    }

    #[test]
    fn large_row_is_sampled_by_its_other_values() {
        let line = format!("D0\tX'{}'\t7", "00".repeat(1 << 20));
        assert_eq!(samples([line]), ["D0\t?\t7"]);
    }
}
