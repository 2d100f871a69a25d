//! Parses the primary key that a user gives, and compares it with rows.

use std::borrow::Cow;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kingbus_base::fingerprint::Fingerprint;
use kingbus_base::invalid::InvalidValue;
use kingbus_schema::fold_case;
use serde_json::Value;

use crate::error::KeyError;
use crate::image::Cell;
use crate::table_map::{Column, Kind, MetadataLevel, Table};
use crate::value::put_value;

/// MySQL's limit on the columns of a key.
const PARTS_MAX: usize = 16;

/// A key is looked up in the row index under at most this many readings.
const READINGS_MAX: usize = 64;

pub const NAMES_UNKNOWN: &str = "the columns are unknown. Grant REFERENCES to the \
    replication account, and run `kingbus schema snapshot`";

/// The values of a key: `7`, `7,abc`, `id=7,code=abc`, or a JSON array or object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowKey(Vec<Part>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// In lower case.
    column: Option<String>,
    pub text: String,
    /// What the text stands for in a binary column, if it is `0x` hex, a UUID or base64.
    pub bytes: Option<Vec<u8>>,
}

impl FromStr for RowKey {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<RowKey, InvalidValue> {
        let text = text.trim_start_matches('\u{feff}').trim();
        let of_json = |column, value: &Value| {
            Part::new(
                column,
                &value
                    .as_str()
                    .map_or_else(|| value.to_string(), str::to_owned),
            )
        };
        let parts: Vec<Part> = match &serde_json::from_str(text) {
            Ok(Value::Object(all)) => all
                .iter()
                .map(|(name, value)| of_json(Some(name), value))
                .collect(),
            Ok(Value::Array(all)) => all.iter().map(|value| of_json(None, value)).collect(),
            Ok(Value::String(one)) => vec![Part::new(None, one)],
            _ if text.is_empty() || text.starts_with(['{', '[']) => Vec::new(),
            _ => text.split(',').map(Part::parse).collect(),
        };
        match (1..=PARTS_MAX).contains(&parts.len()) {
            true => Ok(RowKey(parts)),
            false => Err(InvalidValue::new(format!(
                "invalid key {text:?}; write it as 7, as 7,abc, as id=7,code=abc, or as JSON"
            ))),
        }
    }
}

impl Part {
    fn new(column: Option<&str>, text: &str) -> Part {
        let is_uuid = text.len() == 36 && text.contains('-');
        let bytes = match text.strip_prefix("0x").or(is_uuid.then_some(text)) {
            Some(digits) => hex::decode(digits.replace('-', "")).ok(),
            None => None,
        };
        Part {
            column: column.map(fold_case),
            text: text.to_owned(),
            bytes: bytes.or_else(|| STANDARD.decode(text).ok()),
        }
    }

    fn for_column(&self, column: &Column) -> Result<Part, KeyError> {
        if !matches!(column.kind, Kind::Int(_) | Kind::Decimal(_)) {
            return Ok(self.clone());
        }
        let text = shortest_number(&self.text).ok_or_else(|| KeyError::NotNumber {
            column: column.name.to_string(),
            value: self.text.to_string(),
        })?;
        Ok(Part {
            text,
            ..self.clone()
        })
    }

    fn parse(text: &str) -> Part {
        // Base64 ends in equals signs.
        let named = text
            .split_once('=')
            .filter(|(_, value)| !value.trim_matches('=').is_empty());
        let value = named.map_or(text, |(_, value)| value).trim();
        let unquoted = ['\'', '"']
            .iter()
            .find_map(|quote| value.strip_prefix(*quote)?.strip_suffix(*quote));
        Part::new(
            named.map(|(name, _)| name.trim().trim_matches('`')),
            unquoted.unwrap_or(value),
        )
    }
}

impl RowKey {
    /// Returns the value for each of the first columns of a table's key. Fails if a value has no such column.
    pub fn prefix_of<'a>(&self, table: &'a Table) -> Result<Vec<(&'a Column, &Part)>, KeyError> {
        let pairs = self.0.iter().enumerate().map(|(nth, by_position)| {
            let column = &table.columns[*table.key.get(nth)?];
            match by_position.column {
                None => Some((column, by_position)),
                Some(_) => Some(column).zip(
                    self.0
                        .iter()
                        .find(|part| part.column == Some(fold_case(&column.name))),
                ),
            }
        });
        pairs.collect::<Option<_>>().ok_or_else(|| mismatch(table))
    }

    /// Returns the key with its values in the order of the table's key, for [`Self::matches`].
    pub fn ordered_for(&self, table: &Table) -> Result<RowKey, KeyError> {
        match self.0.len() == table.key.len() {
            true => Ok(RowKey(
                self.prefix_of(table)?
                    .into_iter()
                    .map(|(column, part)| part.for_column(column))
                    .collect::<Result<_, _>>()?,
            )),
            false => Err(mismatch(table)),
        }
    }

    pub fn text(&self) -> String {
        Vec::from_iter(self.0.iter().map(|part| &*part.text)).join(",")
    }

    /// Whether the row has exactly this key. Columns that `cells` lacks are taken from `fallback`.
    pub fn matches(&self, table: &Table, cells: &[Cell<'_>], fallback: &[Cell<'_>]) -> bool {
        self.0
            .iter()
            .zip(values(table, cells, fallback))
            .all(|(part, value)| {
                value.is_some_and(|(value, is_binary)| {
                    *value == *part.text.as_bytes()
                        || is_binary && part.bytes.as_deref() == Some(&*value)
                })
            })
    }

    /// Returns the [`hash`] of each reading of this key, unless there are too many.
    pub fn hashes(&self) -> Option<Vec<u64>> {
        self.0.iter().try_fold(vec![0_u64], |sums, part| {
            let number = shortest_number(&part.text).filter(|number| *number != part.text);
            let readings = part
                .bytes
                .as_deref()
                .into_iter()
                .chain([part.text.as_bytes()])
                .chain(number.as_deref().map(str::as_bytes));
            let add = |value| {
                sums.iter()
                    .map(move |sum| sum.wrapping_add(Fingerprint::of(&value)))
            };
            Some(readings.flat_map(add).collect::<Vec<_>>()).filter(|all| all.len() <= READINGS_MAX)
        })
    }
}

/// Hashes a row's key, whatever the order of its columns. Returns `None` if the row lacks it.
pub fn hash(table: &Table, cells: &[Cell<'_>], fallback: &[Cell<'_>]) -> Option<u64> {
    table.key.first()?;
    values(table, cells, fallback).try_fold(0_u64, |sum, value| {
        Some(sum.wrapping_add(Fingerprint::of(&&*value?.0)))
    })
}

/// Returns each value of the key as a user would type it, or as bytes if it is binary.
fn values<'a>(
    table: &'a Table,
    cells: &'a [Cell<'a>],
    fallback: &'a [Cell<'a>],
) -> impl Iterator<Item = Option<(Cow<'a, [u8]>, bool)>> {
    table.key.iter().map(move |&at| {
        let column = &table.columns[at];
        let ((Cell::Value(bytes), _) | (Cell::Absent, Some(Cell::Value(bytes)))) =
            (cells.get(at)?, fallback.get(at))
        else {
            return None;
        };
        if let Kind::Text(_) | Kind::Char(_) = column.kind
            && !column.encoding.is_shown_as_text()
        {
            return Some(match column.charset.decode(bytes) {
                Some(Cow::Borrowed(text)) => (text.as_bytes().into(), false),
                Some(Cow::Owned(text)) => (text.into_bytes().into(), false),
                None => (column.padded(bytes), true),
            });
        }
        let mut json = Vec::new();
        put_value(&mut json, column, bytes)?;
        if json.starts_with(b"\"") {
            let text: String = serde_json::from_slice(&json).ok()?;
            json = match column.kind {
                Kind::Decimal(_) => shortest_number(&text)?,
                _ => text,
            }
            .into_bytes();
        }
        Some((json.into(), false))
    })
}

/// Removes the plus sign and the redundant zeros of a decimal number.
fn shortest_number(text: &str) -> Option<String> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let is_number = !whole.is_empty()
        && whole
            .bytes()
            .chain(fraction.bytes())
            .all(|byte| byte.is_ascii_digit());
    let sign = if text.starts_with('-') { "-" } else { "" };
    let padded = format!("{sign}{:0>1}.{fraction}", whole.trim_start_matches('0'));
    is_number.then(|| {
        padded
            .trim_end_matches('0')
            .trim_end_matches('.')
            .to_owned()
    })
}

fn mismatch(table: &Table) -> KeyError {
    let names: Vec<&str> = table
        .key
        .iter()
        .map(|at| &*table.columns[*at].name)
        .collect();
    let Table { database, name, .. } = table;
    match names.is_empty() {
        true if table.known < MetadataLevel::History => KeyError::NamesUnknown {
            database: database.to_string(),
            name: name.to_string(),
        },
        true => KeyError::NoPrimaryKey {
            database: database.to_string(),
            name: name.to_string(),
        },
        false => KeyError::Mismatch {
            columns: names.join(", "),
            database: database.to_string(),
            name: name.to_string(),
        },
    }
}

#[test]
fn spellings_of_one_key_share_a_hash() {
    let hashes = |text: &str| text.parse::<RowKey>().expect(text).hashes().expect("few");
    let plain = hashes("7,a")[0];
    for text in [
        "id=7, code='a'",
        "`code` = a,id=7\r\n",
        r#"{"id":7,"code":"a"}"#,
        r#"[7,"a"]"#,
        "7,0x61",
        "+007.0,a",
        "7,YQ==",
    ] {
        assert!(hashes(text).contains(&plain), "{text}");
    }
    assert!(
        ["", "[]", "{id:7}"]
            .iter()
            .all(|text| text.parse::<RowKey>().is_err())
    );
}
