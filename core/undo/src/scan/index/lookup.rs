//! Decides which transactions to read for a key, so that the answer is that of a scan, errors included.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use kingbus_rows::key::RowKey;
use kingbus_schema::{Definition, History, Name, service_tables};

use super::{Span, hash};

/// Candidates that are at most this many transactions apart are read in one pass.
const GAP_MAX: u64 = 8;

/// The caller [plans](Self::plan) it, searches the index for the hashes, and reads the
/// [ranges](Self::ranges).
#[derive(Debug)]
pub struct Lookup {
    table: Name,
    key: RowKey,
    wanted: RangeInclusive<u64>,
    history: Arc<History>,
    /// The first and last transactions of what is read whatever the hashes find.
    scanned: Vec<(u64, u64)>,
}

impl Lookup {
    pub fn new(
        table: Name,
        key: RowKey,
        wanted: RangeInclusive<u64>,
        history: Arc<History>,
    ) -> Lookup {
        Lookup {
            table,
            key,
            wanted,
            history,
            scanned: Vec::new(),
        }
    }

    pub fn table(&self) -> &Name {
        &self.table
    }

    /// Takes the table's spans, and returns the hashes to search for. `None` means that it takes a scan.
    pub fn plan(&mut self, spans: &[Span]) -> Option<Vec<u64>> {
        // They are not indexed.
        if service_tables::contains(&self.table) {
            return None;
        }
        let mut keys = BTreeSet::from([None]);
        for span in spans {
            let first = span.first.max(*self.wanted.start());
            let last = span.last.min(*self.wanted.end());
            if first > last {
                continue;
            }
            if self.is_outdated(span, first, last) {
                self.scanned.push((first, last));
                continue;
            }
            match span.decoding.key.fit(&self.key) {
                Ok(key) => keys.extend(key.hashes()?.into_iter().map(Some)),
                // A scan reports the error at any row of the span, so one transaction with rows is enough.
                Err(_) if last == span.last => self.scanned.push((last, last)),
                Err(_) => self.scanned.push((first, last)),
            }
        }
        let (database, table) = &self.table;
        let hashes = keys.into_iter().map(|key| hash(database, table, key));
        Some(hashes.chain([hash("", "", None)]).collect())
    }

    /// Whether the schema history now has another definition for some of these transactions.
    fn is_outdated(&self, span: &Span, first: u64, last: u64) -> bool {
        let mut number = first;
        while span.decoding.needs_history && number <= last {
            let (definition, next_change) = self.history.at(&self.table, number);
            if definition.map(Definition::fingerprint) != span.decoding.definition {
                return true;
            }
            number = next_change;
        }
        false
    }

    /// Returns the transactions to read: the candidates, and all for which the index cannot answer.
    pub fn ranges(
        self,
        covered: RangeInclusive<u64>,
        candidates: &BTreeSet<u64>,
    ) -> Vec<RangeInclusive<u64>> {
        let mut all = self.scanned;
        all.extend(candidates.iter().map(|number| (*number, *number)));
        all.push((1, covered.start().saturating_sub(1)));
        all.push((covered.end() + 1, u64::MAX));
        all.sort_unstable();
        let mut ranges: Vec<RangeInclusive<u64>> = Vec::new();
        for (first, last) in all {
            let first = first.max(*self.wanted.start());
            let last = last.min(*self.wanted.end());
            match ranges.last_mut() {
                _ if first > last => {}
                Some(near) if first <= near.end() + GAP_MAX => {
                    *near = *near.start()..=last.max(*near.end())
                }
                _ => ranges.push(first..=last),
            }
        }
        ranges
    }
}

#[cfg(test)]
mod tests {
    use kingbus_rows::key::KeyLayout;
    use kingbus_schema::Statement;

    use super::super::span::Decoding;
    use super::*;

    fn lookup(key_type: &str, key: &str, wanted: RangeInclusive<u64>) -> Lookup {
        let mut history = History::default();
        let text = format!("CREATE TABLE d.t (id {key_type} KEY)").into();
        history.follow(
            1,
            &Statement {
                text,
                ..Statement::default()
            },
        );
        Lookup::new(
            ("d".to_owned(), "t".to_owned()),
            key.parse().unwrap(),
            wanted,
            history.into(),
        )
    }

    /// Returns what is read if transactions 100 to 500 were indexed with an INT key, and 300 is a candidate.
    fn ranges(mut asked: Lookup) -> Vec<RangeInclusive<u64>> {
        let Lookup { table, history, .. } = lookup("INT", "1", 1..=1);
        let definition = history.at(&table, 1).0.unwrap();
        let decoding = Decoding {
            key: KeyLayout::defined(&table, definition).unwrap(),
            needs_history: true,
            definition: Some(definition.fingerprint()),
        };
        asked.plan(&[Span {
            first: 100,
            last: 500,
            decoding,
        }]);
        asked.ranges(1..=900, &[300].into())
    }

    #[test]
    fn service_table_takes_a_scan() {
        let mut asked = lookup("INT", "1", 1..=9);
        asked.table = ("mysql".into(), "heartbeat".into());
        assert_eq!(asked.plan(&[]), None);
    }

    #[test]
    fn uncovered_transactions_are_always_read() {
        let candidates = [5, 200, 203, 400, 950].into();
        assert_eq!(
            lookup("INT", "1", 50..=1_000).ranges(100..=900, &candidates),
            [50..=99, 200..=203, 400..=400, 901..=1_000]
        );
        assert_eq!(
            lookup("INT", "1", 300..=500).ranges(1..=900, &candidates),
            [400..=400]
        );
    }

    #[test]
    fn key_that_does_not_fit_is_compared_with_a_row() {
        assert_eq!(ranges(lookup("INT", "1", 1..=900)), [300..=300]);
        assert_eq!(ranges(lookup("INT", "x", 1..=900)), [300..=300, 500..=500]);
        assert_eq!(ranges(lookup("INT", "x", 200..=400)), [200..=400]);
        assert!(ranges(lookup("INT", "x", 600..=900)).is_empty());
    }

    #[test]
    fn span_is_scanned_if_its_definition_was_corrected_or_lost() {
        for key_type in ["INT UNSIGNED", "NOVEL"] {
            assert_eq!(ranges(lookup(key_type, "1", 1..=900)), [100..=500]);
        }
    }
}
