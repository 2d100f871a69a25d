//! Follows the change stream between two reads of the source, to explain what the replica has returned.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_rows::table_map::{Column, Kind};
use kingbus_schema::Name;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use crate::definition::{Cascades, Definition};
use crate::values::{Digest, RowId, Value, logged, row_id};

type Image<'a> = BTreeMap<String, &'a RawValue>;

/// The values of an image, by column of the layout.
type Digests = Vec<Option<Digest>>;

/// The fields of a line that matter here.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Line<'a> {
    op: String,
    database: String,
    table: String,
    #[serde(borrow)]
    before: Image<'a>,
    #[serde(borrow)]
    after: Image<'a>,
    /// Documents that were updated in part.
    changed: BTreeMap<String, IgnoredAny>,
    unknown: String,
}

/// The history of one suspect.
pub(crate) struct RowHistory<'a> {
    /// `None` if the replica does not have the row.
    replica: Option<&'a [Value]>,
    /// For each column, whether the current version has the replica's value.
    matches: Vec<bool>,
    /// Whether any version was the replica's.
    pub(crate) has_matched: bool,
    pub(crate) written: BTreeSet<usize>,
    pub(crate) is_inserted_or_deleted: bool,
}

pub(crate) struct Replay<'a> {
    definition: &'a Definition,
    cascades: &'a Cascades,
    pub(crate) histories: BTreeMap<RowId, RowHistory<'a>>,
    /// The columns that a cascade may have written in any row.
    pub(crate) cascaded: BTreeSet<usize>,
    /// What may have changed any row.
    pub(crate) uncertainty: Option<&'static str>,
}

impl<'a> RowHistory<'a> {
    pub(crate) fn new(
        width: usize,
        source: Option<&[Value]>,
        replica: Option<&'a [Value]>,
    ) -> RowHistory<'a> {
        let matches = |at: usize| {
            source
                .zip(replica)
                .is_some_and(|(own, other)| own[at] == other[at])
        };
        RowHistory {
            replica,
            matches: (0..width).map(matches).collect(),
            has_matched: false,
            written: BTreeSet::new(),
            is_inserted_or_deleted: false,
        }
    }

    fn delete(&mut self) {
        self.is_inserted_or_deleted = true;
        self.has_matched |= self.replica.is_none();
    }

    fn insert(&mut self, row: &Digests) {
        self.is_inserted_or_deleted = true;
        self.write(row, 0..row.len());
    }

    fn write(&mut self, row: &Digests, columns: impl Iterator<Item = usize>) {
        for at in columns {
            self.written.insert(at);
            self.matches[at] = self
                .replica
                .is_some_and(|values| row[at] == Some(values[at].logged));
        }
        self.has_matched |= self.matches.iter().all(|is_equal| *is_equal);
    }
}

impl<'a> Replay<'a> {
    pub(crate) fn new(definition: &'a Definition, cascades: &'a Cascades) -> Replay<'a> {
        Replay {
            definition,
            cascades,
            histories: BTreeMap::new(),
            cascaded: BTreeSet::new(),
            uncertainty: None,
        }
    }

    pub(crate) fn take(&mut self, line: &[u8]) {
        let line: Line<'_> = serde_json::from_slice(line).unwrap_or_default();
        let name = (line.database.clone(), line.table.clone());
        let uncertainty = match line.op.as_str() {
            "heartbeat" | "warning" => None,
            "insert" | "update" | "delete" => self.take_row(&name, &line),
            "ddl" | "truncate" => Some("DDL"),
            "statement" => Some("writes in statement format"),
            _ => Some("changes that cannot be decoded"),
        };
        self.uncertainty = self.uncertainty.or(uncertainty);
    }

    /// Returns the reason if it cannot tell which row has changed.
    fn take_row(&mut self, name: &Name, line: &Line<'_>) -> Option<&'static str> {
        if line.op == "update" {
            self.cascade(name, line);
        }
        if *name != self.definition.name() {
            return None;
        }
        let is_applied = self.apply(line).is_some();
        (!is_applied)
            .then_some("changes whose rows cannot be identified. Set binlog_row_metadata = FULL")
    }

    fn cascade(&mut self, parent: &Name, line: &Line<'_>) {
        let Some(referenced) = self.cascades.get(parent) else {
            return;
        };
        for (name, value) in &line.after {
            if line
                .before
                .get(name)
                .is_some_and(|old| old.get() == value.get())
            {
                continue;
            }
            let has_names = !line.unknown.contains("names");
            let reached = referenced
                .iter()
                .filter(|(column, _)| !has_names || **column == name.to_lowercase());
            self.cascaded
                .extend(reached.flat_map(|(_, columns)| columns));
        }
    }

    fn apply(&mut self, line: &Line<'_>) -> Option<()> {
        let identity = self.definition.identity();
        let columns = &self.definition.layout.table().columns;
        identity
            .iter()
            .all(|at| is_exact(&columns[*at], &line.unknown))
            .then_some(())?;
        let id = |row: &Digests| {
            Some(row_id(
                identity.iter().map(|at| row[*at]).collect::<Option<_>>()?,
            ))
        };
        let before = self.digests(&line.before);
        let mut after = self.digests(&line.after);
        let mut written = Vec::new();
        for at in 0..after.len() {
            let is_patched = self.find(&line.changed, at).is_some();
            if is_patched || after[at].is_some_and(|new| before[at] != Some(new)) {
                written.push(at);
            } else {
                after[at] = before[at];
            }
        }
        let old = if line.op == "insert" {
            None
        } else {
            Some(id(&before)?)
        };
        let new = if line.op == "delete" {
            None
        } else {
            Some(id(&after)?)
        };
        if old == new {
            if let Some(history) = self.history(new) {
                history.write(&after, written.into_iter());
            }
            return Some(());
        }
        if let Some(history) = self.history(old) {
            history.delete();
        }
        if let Some(history) = self.history(new) {
            history.insert(&after);
        }
        Some(())
    }

    fn history(&mut self, id: Option<RowId>) -> Option<&mut RowHistory<'a>> {
        self.histories.get_mut(&id?)
    }

    fn digests(&self, image: &Image<'_>) -> Digests {
        let columns = self.definition.layout.table().columns.iter().enumerate();
        columns
            .map(|(at, column)| Some(logged(column, self.find(image, at)?.get().as_bytes())))
            .collect()
    }

    /// Without names, the stream numbers the columns.
    fn find<'m, T>(&self, fields: &'m BTreeMap<String, T>, at: usize) -> Option<&'m T> {
        let name = &self.definition.layout.table().columns[at].name;
        let numbered = || fields.get(&format!("@{}", self.definition.ordinals[at] + 1));
        fields.get(name).or_else(numbered)
    }
}

/// Whether the stream spells a column's values as a `SELECT` does, although this metadata is unknown.
fn is_exact(column: &Column, unknown: &str) -> bool {
    let is_choice = matches!(column.kind, Kind::Enum(_) | Kind::Set(_));
    let is_text = matches!(column.kind, Kind::Text(_) | Kind::Char(_));
    unknown.split(',').all(|item| match item.trim() {
        "" | "JSON text" => true,
        "names" | "members" => !is_choice && !column.encoding.is_shown_as_text(),
        "signs" => !column.unsigned,
        "character sets" => !is_text && !is_choice,
        _ => false,
    })
}
