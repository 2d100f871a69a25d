//! Replaces the values of masked columns with a keyed hash or a constant.

use hmac::{Hmac, Mac};
use kingbus_rows::image::Cell;
use kingbus_rows::table_map::{Column, Kind, Table};
use kingbus_rows::value::{Written, is_alias, plain_json};
use kingbus_schema::charset::Charset;
use kingbus_schema::filter::{MaskKey, Treatment};
use sha2::Sha256;

use crate::error::TableError;
use crate::event::Defect;

/// The columns of a table before masking, and what a consumer receives of each.
#[derive(Debug)]
pub(crate) struct Masks {
    columns: Vec<(Column, Treatment)>,
    /// The places of the key's columns among these.
    key: Vec<usize>,
    /// The table as the consumer sees it.
    pub(crate) table: Table,
}

/// The hashes for one row image.
pub(crate) struct Hashes {
    by_column: Vec<Option<String>>,
    /// That of a hashed value, which its hash no longer shows.
    pub(crate) defect: Option<Defect>,
}

impl Masks {
    /// Returns `None` if all columns are delivered as they are.
    pub(crate) fn new(original: &Table, treatments: Vec<Treatment>) -> Option<Masks> {
        if treatments
            .iter()
            .all(|treatment| *treatment == Treatment::Include)
        {
            return None;
        }
        let columns: Vec<_> = original.columns.iter().cloned().zip(treatments).collect();
        let mut table = original.clone();
        table.columns.clear();
        let mut key_positions = Vec::new();
        for (column, treatment) in &columns {
            key_positions.push(treatment.identifies_rows().then_some(table.columns.len()));
            match treatment {
                Treatment::Include => table.columns.push(column.clone()),
                Treatment::Hash(_) | Treatment::Constant(_) => table.columns.push(Column {
                    nullable: column.nullable,
                    ..Column::new(Kind::Text(2), column.name.clone())
                }),
                Treatment::Exclude => {}
            }
        }
        let key: Option<_> = original.key.iter().map(|at| key_positions[*at]).collect();
        table.key = key.unwrap_or_default();
        let key = if table.key.is_empty() {
            Vec::new()
        } else {
            original.key.clone()
        };
        Some(Masks {
            columns,
            key,
            table,
        })
    }

    /// Hashes the values of an image. Partial JSON updates apply to the image `before`.
    pub(crate) fn hashes(
        &self,
        image: &[Cell<'_>],
        before: &[Cell<'_>],
    ) -> Result<Hashes, TableError> {
        let mut by_column = vec![None; image.len()];
        let mut defect = None;
        for (at, (cell, (column, treatment))) in image.iter().zip(&self.columns).enumerate() {
            let Treatment::Hash(key) = treatment else {
                continue;
            };
            let json = match (cell, before.get(at)) {
                (Cell::Value(bytes), _) => plain_json(column, bytes, None),
                (Cell::Patched(patches), Some(Cell::Value(document))) => {
                    plain_json(column, document, Some(*patches))
                }
                (Cell::Absent | Cell::Null | Cell::Patched(_), _) => continue,
            };
            let (json, written) = json.ok_or_else(|| TableError::Unhashable {
                database: self.table.database.clone(),
                table: self.table.name.clone(),
                column: column.name.clone(),
            })?;
            by_column[at] = Some(hash(key, &json));
            if self.key.contains(&at) && cell.value().is_some_and(|bytes| is_alias(column, bytes)) {
                defect = Some(Defect::AmbiguousKey);
            } else if written == Written::Number
                || written == Written::Unconverted && column.charset == Charset::Unknown
            {
                defect.get_or_insert(Defect::RawValue);
            }
        }
        Ok(Hashes { by_column, defect })
    }

    /// Returns the image for [`table`](Self::table). A hashed document is absent if only a part is known.
    pub(crate) fn apply<'a>(&'a self, image: &[Cell<'a>], hashes: &'a Hashes) -> Vec<Cell<'a>> {
        let cells = image.iter().zip(&self.columns).zip(&hashes.by_column);
        let cells = cells.filter_map(|((cell, (_, treatment)), hash)| match (treatment, cell) {
            (Treatment::Exclude, _) => None,
            (Treatment::Include, _) | (_, Cell::Absent | Cell::Null) => Some(*cell),
            (Treatment::Constant(text), _) => Some(Cell::Value(text.as_bytes())),
            (Treatment::Hash(_), _) => Some(
                hash.as_ref()
                    .map_or(Cell::Absent, |hash| Cell::Value(hash.as_bytes())),
            ),
        });
        cells.collect()
    }
}

/// A string is hashed without quotes and escapes, so that a user with the key can compute the hash.
fn hash(MaskKey(key): &MaskKey, json: &[u8]) -> String {
    let mut mac =
        Hmac::<Sha256>::new_from_slice(key.as_bytes()).expect("a key can have any length");
    if json.starts_with(b"\"")
        && let Ok(text) = serde_json::from_slice::<String>(json)
    {
        mac.update(text.as_bytes());
    } else {
        mac.update(json);
    }
    format!("{:x}", mac.finalize().into_bytes())
}

#[test]
fn hash_does_not_conceal_an_unknown_or_ambiguous_member() {
    let body = b"\x01\0\0\0\0\0\0\0\x01d\0\x01t\0\x01\xfe\x02\xf7\x01\0";
    let mut table = Table::parse(body, Default::default()).expect("a table map");
    for (members, key, expected) in [
        (&["a", "b"][..], vec![0], None),
        (&["a", "a"], vec![], None),
        (&["a", "a"], vec![0], Some(Defect::AmbiguousKey)),
        (&[], vec![], Some(Defect::RawValue)),
    ] {
        table.columns[0].values = members.iter().map(|text| Some((*text).into())).collect();
        table.key = key;
        let masks = Masks::new(&table, vec![Treatment::Hash(MaskKey("k".into()))]);
        let hashes = masks.expect("masked").hashes(&[Cell::Value(&[2])], &[]);
        assert_eq!(hashes.expect("valid").defect, expected, "{members:?}");
    }
}
