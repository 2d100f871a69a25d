//! The stored forms of the history: a form byte, then zstd-compressed postcard.
//!
//! | form | cluster version | content |
//! |---|---|---|
//! | 1 | 1 | [`HistoryV1`] |
//! | 2 | 4 | [`History`] itself, which adds column types, indexes and foreign keys |
//! | 3 | 4 | [`HistoryV1`] and its [`Coverage`], for a schema that is too large for form 2 |
//! | 4 | 5 | form 2 with presumed definitions, and its [`Additions`] |
//! | 5 | 5 | form 3 and its [`Additions`], without the references, and with only the defaults of keys |
//! | 6 | 6 | form 4 and a list of [`Field`]s |
//! | 7 | 6 | form 5 and that list |
//! | 8 | 7 | form 6 without its tables, and those as a [`Pool`] |
//!
//! Cluster version 6 writes form 6 or 7, and later ones form 8.

mod pool;

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;

use kingbus_base::buffers::CHUNK_BYTES_MAX;
use kingbus_base::shared::{SharedMap, SharedSet};
use kingbus_base::version::Version;
use serde::{Deserialize, Serialize};

pub(crate) use self::pool::FullDefinition;
use self::pool::Pool;
use super::column::{Attributes, Column, Family};
use super::coverage::Coverage;
use super::cutovers::ShadowAlters;
use super::defaults::StoredDefaults;
use super::definition::Definition;
use super::foreign_keys::Reference;
use super::grammar::IndexClause;
use super::history::{History, State, States};
use super::indexes::{IndexKind, Indexes, KeyPart};
use super::lineage::Lineage;
use super::{Name, Renames};

/// The form that pools the definitions, and the cluster version that introduced it.
const POOLED: u8 = 8;
const POOLED_VERSION: Version = Version(7);

/// Cluster version 6 stores only the newest versions of a table, since it repeats equal definitions.
const UNPOOLED_VERSIONS_MAX: usize = 1_000;

impl History {
    /// Returns the size limit of the stored form. Cluster version 6 keeps it in one Raft log entry.
    pub fn bytes_max(version: Version) -> usize {
        if version < POOLED_VERSION {
            CHUNK_BYTES_MAX
        } else {
            128 << 20
        }
    }

    /// Encodes the history for a cluster version. Returns `None` if it is too large.
    pub fn encode(&self, version: Version) -> Option<Vec<u8>> {
        self.encode_reusing(version, &mut EncodedTables::default())
    }

    /// The same, but the tables are not encoded again if they are those of the last call.
    pub fn encode_reusing(&self, version: Version, tables: &mut EncodedTables) -> Option<Vec<u8>> {
        let mut history = self.clone();
        if version < POOLED_VERSION {
            history.edit_tables(
                |states| states.len() > UNPOOLED_VERSIONS_MAX,
                |states| drop(states.drain(..states.len() - UNPOOLED_VERSIONS_MAX)),
            );
            return history.encode_unpooled();
        }
        history.tables = SharedMap::default();
        let (additions, fields) = (Additions::of(&history), Field::list(self));
        if tables.frame.bytes.is_empty() || !tables.of.ptr_eq(&self.tables) {
            tables.of = self.tables.clone();
            tables.frame = Frame::of(&Pool::of(self));
        }
        join(
            POOLED,
            &[&Frame::of(&(history, additions, fields)), &tables.frame],
        )
    }

    /// Encodes the history in full, or compactly if that does not fit.
    fn encode_unpooled(&self) -> Option<Vec<u8>> {
        let mut additions = Additions::of(self);
        let fields = Field::list(self);
        pack(6, &(self, &additions, &fields)).or_else(|| {
            additions.references.clear();
            let known = self
                .tables
                .values()
                .flatten()
                .filter_map(|(_, state)| state.known());
            additions.defaults = known.map(|known| known.stored_defaults(true)).collect();
            pack(7, &(self.compact(), &additions, &fields))
        })
    }

    fn compact(&self) -> (HistoryV1, &Coverage) {
        (HistoryV1::from(self), &self.coverage)
    }

    /// Whether decoding gives back all of the history.
    pub(crate) fn is_lossless(bytes: &[u8]) -> bool {
        bytes.first() == Some(&POOLED)
    }

    /// Decodes any form.
    pub fn decode(bytes: &[u8]) -> Option<History> {
        let (form, packed) = bytes.split_first()?;
        let mut plain = Vec::new();
        let decoder = zstd::Decoder::new(packed).ok()?;
        decoder
            .take(limits(*form).0 as u64)
            .read_to_end(&mut plain)
            .ok()?;
        let (mut history, rest) = match *form {
            1 => {
                let history = postcard::from_bytes::<HistoryV1>(&plain).ok()?.into();
                return Some(History {
                    lacks_lineage: true,
                    ..history
                });
            }
            2 | 4 | 6 | POOLED => postcard::take_from_bytes(&plain).ok()?,
            3 | 5 | 7 => {
                let ((stored, coverage), rest): ((HistoryV1, _), _) =
                    postcard::take_from_bytes(&plain).ok()?;
                (
                    History {
                        coverage,
                        ..stored.into()
                    },
                    rest,
                )
            }
            _ => return None,
        };
        let (additions, rest) = match form {
            2 | 3 => {
                let additions = Additions {
                    lacks_foreign_keys: *form == 3,
                    lacks_defaults: true,
                    ..Additions::default()
                };
                (additions, rest)
            }
            _ => postcard::take_from_bytes(rest).ok()?,
        };
        additions.restore(&mut history);
        let (fields, rest) = match *form {
            6 | 7 | POOLED => postcard::take_from_bytes(rest).ok()?,
            _ => (vec![Field::LacksLineage], rest),
        };
        if *form == POOLED {
            postcard::from_bytes::<Pool>(rest)
                .ok()?
                .restore(&mut history)?;
        }
        for field in fields {
            field.restore(&mut history);
        }
        Some(history)
    }
}

/// What cluster version 6 adds. A variant's position is its tag, so new ones go at the end.
#[derive(Serialize, Deserialize)]
enum Field {
    LacksLineage,
    Lineage(Lineage),
    ShadowAlters(ShadowAlters),
}

impl Field {
    fn list(history: &History) -> Vec<Field> {
        let mut fields = vec![
            Field::Lineage(history.renames.lineage.clone()),
            Field::ShadowAlters(history.shadow_alters.clone()),
        ];
        fields.extend(history.lacks_lineage.then_some(Field::LacksLineage));
        fields
    }

    fn restore(self, history: &mut History) {
        match self {
            Field::LacksLineage => history.lacks_lineage = true,
            Field::Lineage(lineage) => history.renames.lineage = lineage,
            Field::ShadowAlters(alters) => history.shadow_alters = alters,
        }
    }
}

/// The fields that the earlier forms skip.
#[derive(Default, Serialize, Deserialize)]
struct Additions {
    /// Those of all definitions, in their stored order.
    references: Vec<Option<Reference>>,
    cascading: SharedSet<Name>,
    renames: Renames,
    /// For each definition, in their stored order.
    has_generated: Vec<bool>,
    lacks_foreign_keys: bool,
    /// For each definition, in their stored order.
    defaults: Vec<StoredDefaults>,
    lacks_defaults: bool,
}

impl Additions {
    fn of(history: &History) -> Additions {
        let definitions = history
            .tables
            .values()
            .flatten()
            .filter_map(|(_, state)| state.definition());
        let definitions = Vec::from_iter(definitions);
        let definitions = definitions.iter();
        let references = definitions
            .clone()
            .flat_map(|definition| definition.foreign_keys.references());
        Additions {
            references: references.cloned().collect(),
            cascading: history.cascading.clone(),
            renames: history.renames.clone(),
            defaults: definitions
                .clone()
                .map(|definition| definition.stored_defaults(false))
                .collect(),
            lacks_defaults: history.lacks_defaults,
            has_generated: definitions
                .map(|definition| definition.has_generated)
                .collect(),
            lacks_foreign_keys: history.lacks_foreign_keys,
        }
    }

    fn restore(mut self, history: &mut History) {
        let mut references = self.references.into_iter();
        let mut has_generated = self.has_generated.into_iter();
        let mut defaults = self.defaults.into_iter();
        for name in Vec::from_iter(history.tables.keys().cloned()) {
            for (_, state) in history.tables.get_mut(&name).expect("it is listed") {
                let Some(shared) = state.definition_mut() else {
                    continue;
                };
                let definition = Arc::make_mut(shared);
                definition.has_generated = has_generated.next().unwrap_or_default();
                definition.set_defaults(defaults.next().flatten());
                for slot in definition.foreign_keys.references_mut() {
                    *slot = references.next().flatten();
                    self.cascading.insert_mut(name.clone());
                }
                history.caches.share(shared);
            }
        }
        history.cascading = self.cascading;
        history.renames = self.renames;
        history.lacks_foreign_keys = self.lacks_foreign_keys;
        history.lacks_defaults = self.lacks_defaults;
    }
}

/// The tables of a history, as they were last encoded.
#[derive(Debug, Default)]
pub struct EncodedTables {
    of: SharedMap<Name, States>,
    frame: Frame,
}

/// Compressed postcard. Consecutive frames decode like one of a tuple.
#[derive(Debug, Default)]
struct Frame {
    plain_bytes: usize,
    bytes: Vec<u8>,
}

impl Frame {
    fn of(value: &impl Serialize) -> Frame {
        let plain = postcard::to_stdvec(value).expect("it has no type that cannot be encoded");
        Frame {
            plain_bytes: plain.len(),
            bytes: zstd::encode_all(&plain[..], 0).expect("writing to a vector cannot fail"),
        }
    }
}

fn pack(form: u8, history: &impl Serialize) -> Option<Vec<u8>> {
    join(form, &[&Frame::of(history)])
}

fn join(form: u8, frames: &[&Frame]) -> Option<Vec<u8>> {
    let mut bytes = vec![form];
    frames.iter().for_each(|frame| bytes.extend(&frame.bytes));
    let plain_bytes: usize = frames.iter().map(|frame| frame.plain_bytes).sum();
    let (plain_bytes_max, bytes_max) = limits(form);
    (plain_bytes <= plain_bytes_max && bytes.len() <= bytes_max).then_some(bytes)
}

/// Returns a form's size limits before and after compression.
fn limits(form: u8) -> (usize, usize) {
    if form == POOLED {
        (1 << 30, History::bytes_max(POOLED_VERSION))
    } else {
        (32 << 20, CHUNK_BYTES_MAX)
    }
}

#[derive(Serialize, Deserialize)]
struct HistoryV1 {
    until: u64,
    folds_case: bool,
    is_complete: bool,
    databases: Arc<BTreeMap<String, Option<String>>>,
    tables: BTreeMap<Name, Vec<(u64, StateV1)>>,
}

#[derive(Serialize, Deserialize)]
enum StateV1 {
    Absent,
    Unknown,
    Known {
        columns: Vec<ColumnV1>,
        charset: Option<String>,
    },
}

#[derive(Serialize, Deserialize)]
struct ColumnV1 {
    name: String,
    family: Family,
    unsigned: bool,
    charset: Option<String>,
    values: Vec<String>,
    /// Its position in the declared primary key.
    key: Option<u16>,
}

impl From<&History> for HistoryV1 {
    fn from(history: &History) -> HistoryV1 {
        let tables = history.tables.iter().map(|(name, states)| {
            let states = states.iter().map(|(from, state)| (*from, state.into()));
            (name.clone(), states.collect())
        });
        HistoryV1 {
            until: history.until,
            folds_case: history.folds_case,
            is_complete: history.is_complete,
            databases: history.databases.clone(),
            tables: tables.collect(),
        }
    }
}

impl From<HistoryV1> for History {
    fn from(stored: HistoryV1) -> History {
        let tables = stored.tables.into_iter().map(|(name, states)| {
            let states = states.into_iter().map(|(from, state)| (from, state.into()));
            (name, states.collect())
        });
        History {
            until: stored.until,
            folds_case: stored.folds_case,
            is_complete: stored.is_complete,
            databases: stored.databases,
            tables: tables.collect(),
            coverage: Coverage::after(None, stored.until),
            ..History::default()
        }
    }
}

impl From<&State> for StateV1 {
    fn from(state: &State) -> StateV1 {
        let table = match state {
            State::Absent => return StateV1::Absent,
            State::Unknown | State::Presumed(..) => return StateV1::Unknown,
            State::Known(table) => table,
        };
        let key = table
            .indexes
            .declared_key(&table.columns)
            .unwrap_or_default();
        let columns = table
            .columns
            .iter()
            .enumerate()
            .map(|(at, column)| ColumnV1 {
                name: column.name.clone(),
                family: column.family,
                unsigned: column.unsigned,
                charset: column.charset.clone(),
                values: if column.has_all_members() {
                    column.values.clone()
                } else {
                    Vec::new()
                },
                key: key
                    .iter()
                    .position(|part| *part == at)
                    .and_then(|nth| nth.try_into().ok()),
            });
        StateV1::Known {
            columns: columns.collect(),
            charset: table.charset.clone(),
        }
    }
}

impl From<StateV1> for State {
    fn from(stored: StateV1) -> State {
        let (columns, charset) = match stored {
            StateV1::Absent => return State::Absent,
            StateV1::Unknown => return State::Unknown,
            StateV1::Known { columns, charset } => (columns, charset),
        };
        let mut key: Vec<_> = columns
            .iter()
            .filter(|column| column.key.is_some())
            .collect();
        key.sort_by_key(|column| column.key);
        let mut indexes = Indexes::default();
        if !key.is_empty() {
            let parts = key
                .iter()
                .map(|column| Some(KeyPart::whole(&column.name)))
                .collect();
            indexes.add(&IndexClause {
                name: None,
                kind: IndexKind::Primary,
                parts,
            });
        }
        let columns = columns.into_iter().map(|column| Column {
            name: column.name,
            family: column.family,
            unsigned: column.unsigned,
            charset: column.charset,
            values: column.values,
            column_type: None,
            nullable: None,
            string_type: None,
            attributes: Attributes::default(),
            default: None,
        });
        State::Known(Arc::new(Definition {
            columns: columns.collect(),
            charset,
            indexes,
            is_partial: true,
            lacks_defaults: true,
            ..Definition::default()
        }))
    }
}

#[cfg(test)]
impl History {
    /// Returns the history as it is read back from form 1, 2, 4, 6 or 8.
    pub(crate) fn reloaded(&self, form: u8) -> History {
        let bytes = match form {
            1 => pack(1, &HistoryV1::from(self)),
            2 => {
                let mut certain = self.clone();
                certain.reject_presumptions();
                pack(2, &certain)
            }
            4 => pack(4, &(self, Additions::of(self))),
            6 => self.encode(Version(6)),
            _ => self.encode(POOLED_VERSION),
        };
        History::decode(&bytes.expect("small")).expect("valid")
    }
}

#[test]
fn encoded_tables_are_reused_only_until_one_changes() {
    use crate::merge::tests::{ddl, tracked};

    let (mut history, mut tables) = (tracked(&[("t", "id INT")]), EncodedTables::default());
    for (number, text) in (12..).zip([
        "CREATE DATABASE e",
        "ALTER TABLE t ADD v INT",
        "DROP DATABASE e",
    ]) {
        ddl(&mut history, number, text);
        let reused = history.encode_reusing(POOLED_VERSION, &mut tables);
        assert_eq!(reused, history.encode(POOLED_VERSION), "{text}");
    }
}

#[test]
fn large_history_of_version_4_is_read_again_for_its_foreign_keys() {
    use crate::merge::tests::{name, read, tracked};

    let tables = [
        (
            "c",
            "p INT, FOREIGN KEY (p) REFERENCES p (id) ON DELETE CASCADE",
        ),
        ("p", "id INT KEY"),
    ];
    let decode = |bytes: Option<Vec<u8>>| History::decode(&bytes.expect("small")).expect("valid");
    let upgraded = decode(pack(3, &tracked(&tables).compact()));
    let mut history = upgraded.reloaded(4);
    assert!(history.is_read() && history.lacks_foreign_keys());
    read(&mut history, 12, &tables);
    let history = decode(pack(5, &(history.compact(), Additions::of(&history))));
    assert!(!history.lacks_foreign_keys());
    assert!(history.possible_children().eq([&name("c")]));
}
