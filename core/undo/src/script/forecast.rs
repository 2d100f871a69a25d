//! Finds the changes that are in conflict now, without writing or locking anything.
//!
//! It does not know what unique keys, foreign keys and triggers will do.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use kingbus_base::fingerprint::Fingerprint;
use kingbus_base::text::printable;

use super::change::Change;
use super::writer::{Statements, Writer, put, text};
use super::{large, session};
use crate::line::Image;
use crate::{Operation, Plan};

/// How many conflicts are listed.
const LISTED_MAX: usize = 10;

/// How many values are remembered for the rows that were changed more than once.
const VALUES_MAX: usize = 1 << 20;

/// Takes the same lines as a [`Script`](super::Script). Each of its queries returns a conflict, or no row.
#[derive(Debug)]
pub struct Forecast<'a> {
    plan: &'a Plan,
    writer: Writer,
    /// By a key's token, what the undo of the newer changes leaves there.
    rows: BTreeMap<u64, Expected>,
    values: usize,
    conflicts: u64,
    listed: Vec<String>,
    unchecked: u64,
}

#[derive(Debug)]
enum Expected {
    NoRow,
    Row {
        /// The hashes of the restored values, by the hash of the column's name.
        restored: BTreeMap<u64, u64>,
        /// Whether the server has the row's other values under this key.
        is_in_place: bool,
    },
}

impl<'a> Forecast<'a> {
    pub fn new(plan: &'a Plan) -> Forecast<'a> {
        let mut writer = Writer::new(0);
        writer.end(&session::setup(plan));
        Forecast {
            plan,
            writer,
            rows: BTreeMap::new(),
            values: 0,
            conflicts: 0,
            listed: Vec::new(),
            unchecked: 0,
        }
    }

    pub fn output(&mut self) -> &mut Statements {
        &mut self.writer.out
    }

    pub fn take(&mut self, line: &[u8]) {
        let Some(change) = Change::parse(self.plan, line) else {
            return;
        };
        let usage = &change.table.usage;
        let token = |image| change.row.token(usage.id, &usage.logged.key, image);
        let (old, new) = (token(Image::Old), token(Image::New));
        // A query for a row without a key would scan its table.
        if !change.table.has_key() || self.values > VALUES_MAX {
            self.unchecked += 1;
            return;
        }
        let current = new.or(old).and_then(|token| self.rows.remove(&token));
        if line.len() > large::LINE_BYTES_MAX {
            self.unchecked += 1;
        } else {
            self.check(&change, current.as_ref());
        }
        if let Some(token) = new.filter(|_| new != old) {
            self.remember(token, Expected::NoRow);
        }
        if let Some(token) = old.filter(|token| self.plan.repeats.contains(*token)) {
            let (mut restored, is_in_place) = match current {
                Some(Expected::Row {
                    restored,
                    is_in_place,
                }) => (restored, is_in_place),
                Some(Expected::NoRow) | None => (BTreeMap::new(), true),
            };
            let before = restored.len();
            restored.extend(change.changed().map(|at| hashes(&change, at, Image::Old)));
            self.values += restored.len() - before;
            let is_in_place = is_in_place && old == new;
            self.remember(
                token,
                Expected::Row {
                    restored,
                    is_in_place,
                },
            );
        }
    }

    /// Takes a row that a query has returned.
    pub fn found(&mut self, conflict: &str) {
        self.conflicts += 1;
        if self.listed.len() < LISTED_MAX {
            self.listed.push(printable(conflict).into_owned());
        }
    }

    pub fn summary(&self) -> String {
        let mut text = format!(
            "Conflicts: {} of {} row change(s), apart from unique keys, foreign keys and triggers\n",
            self.conflicts, self.plan.rows
        );
        text.extend(self.listed.iter().map(|line| format!("  {line}\n")));
        if self.conflicts > LISTED_MAX as u64 {
            let _ = writeln!(text, "  and {} more", self.conflicts - LISTED_MAX as u64);
        }
        if self.unchecked > 0 {
            let _ = writeln!(
                text,
                "Not checked: {} change(s), such as those in tables without a key",
                self.unchecked
            );
        }
        text
    }

    fn remember(&mut self, token: u64, expected: Expected) {
        // Only a delete can precede the change that has left no row.
        let has_deletes = || self.plan.changes.iter().any(|table| table.deletes > 0);
        if matches!(expected, Expected::Row { .. }) || has_deletes() {
            self.values += usize::from(self.rows.insert(token, expected).is_none());
        }
    }

    fn check(&mut self, change: &Change<'_>, current: Option<&Expected>) {
        let label = change.label();
        let none = BTreeMap::new();
        let (restored, is_in_place) = match (change.row.operation, current) {
            (Operation::Delete, Some(Expected::NoRow)) => return,
            (Operation::Delete, Some(Expected::Row { .. })) => {
                return self.found(&format!("{label}: its key is in use"));
            }
            (Operation::Delete, None) => {
                put!(
                    self.writer.sql(),
                    "SELECT '",
                    &label,
                    ": its key is in use'"
                );
                change.put_from(self.writer.sql(), Image::Old);
                return self.writer.end(" LIMIT 1");
            }
            (_, Some(Expected::NoRow)) => return self.found(&format!("{label}: gone")),
            (
                _,
                Some(Expected::Row {
                    restored,
                    is_in_place,
                }),
            ) => (restored, *is_in_place),
            (_, None) => (&none, true),
        };
        let mut unknown = Vec::new();
        for column in change.compared() {
            let (name, left) = hashes(change, column, Image::New);
            match restored.get(&name) {
                Some(value) if *value == left => {}
                Some(_) => {
                    let column = &change.table.columns[column].label;
                    return self.found(&format!("{label}: changed in {column}"));
                }
                None => unknown.push(column),
            }
        }
        if !is_in_place {
            self.unchecked += u64::from(!unknown.is_empty());
            return;
        }
        let newer = text(|out| change.put_newer_columns(out, unknown.into_iter()));
        self.writer.end(&format!(
            "SELECT CONCAT('{label}', IFNULL(CONCAT(': changed in ', newer), ': gone')) \
             FROM (SELECT {newer} AS newer) AS one WHERE NOT newer <=> ''"
        ));
    }
}

fn hashes(change: &Change<'_>, column: usize, image: Image) -> (u64, u64) {
    let literal = change.row.literal(column, image).trim_start_matches('~');
    (
        Fingerprint::of(&change.name(column)),
        Fingerprint::of(&literal),
    )
}
