//! Applies the stream to tables in memory, and compares them with the source's at each checkpoint.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::source::{Cell, Class, Column, Name, Row, Table, Tables};

/// How often the stream said that it does not know something.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rate {
    pub unknown: usize,
    pub total: usize,
}

impl Rate {
    fn count(&mut self, is_unknown: bool) -> bool {
        self.unknown += usize::from(is_unknown);
        self.total += 1;
        is_unknown
    }
}

#[derive(Debug, Default)]
pub(crate) struct Rates {
    /// Tables in DDL lines without columns.
    pub tables: Rate,
    /// Columns in DDL lines without a type or nullability.
    pub types: Rate,
    /// Row changes without column names.
    pub rows: Rate,
    /// Text, ENUM and SET values that came as base64 or as a number.
    pub strings: Rate,
}

/// What a consumer remembers between the steps of a seed.
#[derive(Default)]
pub(crate) struct Memory {
    /// The tables whose latest DDL line had their columns.
    defined: BTreeSet<Name>,
    /// The tables that derive from a `CREATE TABLE ... SELECT *`. MySQL logs its members only up to their
    /// first invalid byte, so a replica has the shortened ones too.
    may_have_cut_members: BTreeSet<Name>,
}

impl Memory {
    /// Notes where the columns of a step's new and renamed tables come from.
    pub(crate) fn follow(&mut self, statements: &[String], lines: &[Value]) {
        // Comments can stand between the words.
        let has_words = |words: &[&str]| {
            let mut texts = statements.iter().map(|text| text.to_uppercase());
            texts.any(|text| words.iter().all(|word| text.contains(word)))
        };
        let is_copy = has_words(&["CREATE", "SELECT", "FROM"])
            || has_words(&["CREATE", "LIKE"]) && !self.may_have_cut_members.is_empty();
        for line in lines {
            let inherits = match text(&line["kind"]) {
                "create" | "replace" => is_copy,
                "rename" => self.may_have_cut_members.contains(&name_of(&line["from"])),
                _ => false,
            };
            self.may_have_cut_members
                .extend(inherits.then(|| name_of(line)));
        }
    }
}

/// A consumer during one step of the workload.
struct Consumer<'a> {
    /// `None` for a table that the stream has told the consumer to copy again.
    rows: BTreeMap<Name, Option<Vec<Row>>>,
    before: &'a Tables,
    after: &'a Tables,
    rates: &'a mut Rates,
    memory: &'a mut Memory,
    /// Whether the step is an ALTER TABLE, which can convert rows as well as rename the table.
    is_alter_table: bool,
}

/// Checks that these lines turn the tables `before` into the tables `after`.
pub(crate) fn check(
    before: &Tables,
    lines: &[Value],
    after: &Tables,
    rates: &mut Rates,
    memory: &mut Memory,
) -> Result<(), String> {
    let rows = before
        .iter()
        .map(|(name, table)| (name.clone(), Some(table.rows.clone())));
    let is_alter_table = lines
        .iter()
        .any(|line| text(&line["text"]).to_uppercase().contains("ALTER"));
    let mut consumer = Consumer {
        rows: rows.collect(),
        before,
        after,
        rates,
        memory,
        is_alter_table,
    };
    for transaction in lines.chunk_by(|one, other| one["scn"] == other["scn"]) {
        let mut kept = Vec::new();
        for (nth, line) in (0..).zip(transaction) {
            match line["keep"].as_u64() {
                Some(keep) => kept.retain(|(nth, _)| *nth < keep),
                None => kept.push((nth, line)),
            }
        }
        for (_, line) in kept {
            consumer
                .apply(line)
                .map_err(|error| format!("{error}\nin {line}"))?;
        }
    }
    same(
        "tables",
        Vec::from_iter(consumer.rows.keys()),
        Vec::from_iter(after.keys()),
    )?;
    for (name, rows) in consumer.rows {
        let may_be_cut = consumer.memory.may_have_cut_members.contains(&name);
        let mut expected = after[&name].rows.clone();
        let Some(rows) = rows else { continue };
        same("row count", rows.len(), expected.len())?;
        rows.iter()
            .try_for_each(|row| take(&mut expected, row, may_be_cut).map(drop))?;
    }
    Ok(())
}

impl Consumer<'_> {
    fn apply(&mut self, line: &Value) -> Result<(), String> {
        let name = name_of(line);
        match text(&line["op"]) {
            "insert" | "update" | "delete" => return self.change(name, line),
            "ddl" => return self.define(name, line),
            // MariaDB 11.8 logs no values for such a table, and so not even the number of rows.
            "unreadable" if self.has_only_generated_columns(&name) => {
                self.rows.insert(name, None);
            }
            "truncate" => _ = self.rows.insert(name, Some(Vec::new())),
            "warning" | "xa commit" | "xa rollback" => {}
            op => return Err(format!("unexpected operation {op}")),
        }
        Ok(())
    }

    fn has_only_generated_columns(&self, name: &Name) -> bool {
        let table = self.after.get(name);
        table.is_some_and(|table| table.columns.iter().all(|column| column.is_generated))
    }

    fn define(&mut self, name: Name, line: &Value) -> Result<(), String> {
        let rows = match text(&line["kind"]) {
            "drop database" => {
                self.rows.retain(|(database, _), _| *database != name.0);
                return Ok(());
            }
            _ if line["table"].is_null() => return Ok(()),
            "drop" | "rename" if line["from"].is_null() => {
                self.rows.remove(&name);
                return Ok(());
            }
            // A failed CREATE OR REPLACE has still dropped the old table.
            "replace" if line["columns"].is_null() && !self.after.contains_key(&name) => {
                self.rows.remove(&name);
                return Ok(());
            }
            "create" => self.rows.remove(&name).unwrap_or(Some(Vec::new())),
            "replace" => Some(Vec::new()),
            "rename" => {
                let old = self
                    .before
                    .get(&name_of(&line["from"]))
                    .ok_or("no such old name")?;
                Some(old.rows.clone()).filter(|_| !self.is_alter_table)
            }
            // ALTER TABLE converts and removes rows without logging them.
            _ => None,
        };
        let table = self.after.get(&name).ok_or("no such table")?;
        self.rows.insert(name.clone(), rows);
        self.memory.defined.remove(&name);
        let has_definition = matches!(
            text(&line["kind"]),
            "create" | "replace" | "alter" | "rename"
        );
        if !has_definition || self.rates.tables.count(line["columns"].is_null()) {
            return Ok(());
        }
        self.memory.defined.insert(name);
        let columns = items(&line["columns"]);
        same(
            "columns",
            Vec::from_iter(columns.iter().map(|column| text(&column["name"]))),
            Vec::from_iter(table.columns.iter().map(|column| &*column.name)),
        )?;
        for (told, column) in columns.iter().zip(&table.columns) {
            self.rates
                .types
                .count(told["type"].is_null() || told["nullable"].is_null());
            // MySQL 5.7 cuts a type off at a member that is not valid utf8mb3.
            // MariaDB shows such a member as question marks.
            let is_cut = column.class == Class::Member
                && (!column.column_type.ends_with("')") || column.column_type.contains("'????'"));
            if let Some(told) = told["type"].as_str().filter(|_| !is_cut) {
                // The information schema is in utf8mb3.
                let [told, shown] =
                    [told, &column.column_type].map(|text| text.replace(|c| c > '\u{ffff}', "?"));
                same("type", told, shown)?;
            }
            if let Some(told) = told["nullable"].as_bool() {
                same(
                    &format!("nullability of {}", column.name),
                    told,
                    column.nullable,
                )?;
            }
        }
        same(
            "primary key",
            json!(items(&line["primary_key"])),
            json!(table.key),
        )
    }

    fn change(&mut self, name: Name, line: &Value) -> Result<(), String> {
        let table = self.after.get(&name).ok_or("no such table")?;
        if self
            .rates
            .rows
            .count(text(&line["unknown"]).contains("names"))
        {
            self.rows.insert(name, None);
            return Ok(());
        }
        let named = ["before", "after", "changed"]
            .into_iter()
            .flat_map(|image| fields(&line[image]));
        let named = named
            .map(|(name, _)| &**name)
            .chain(items(&line["absent"]).iter().map(text));
        let columns = table.columns.iter().map(|column| &*column.name);
        same("names", BTreeSet::from_iter(named), columns.collect())?;
        let image = &line[if line["op"] == "insert" {
            "after"
        } else {
            "before"
        }];
        let key = table.key.iter().map(|name| Some((name, image.get(name)?)));
        let key: Option<BTreeMap<_, _>> = key.collect();
        same(
            "key",
            fields(&line["key"]).collect(),
            key.unwrap_or_default(),
        )?;

        let is_raw_vector = |column: &Column| {
            column.class == Class::Vector && line["base64"][&column.name].is_string()
        };
        if self.memory.defined.contains(&name) && table.columns.iter().any(is_raw_vector) {
            return Err("a VECTOR of a known table is base64".to_owned());
        }

        let [before, after] = ["before", "after"].map(|image| self.image(table, line, image));
        let Some(rows) = self
            .rows
            .get_mut(&name)
            .ok_or("the table was not announced")?
        else {
            return Ok(());
        };
        let mut row = if line["op"] == "insert" {
            Row::new()
        } else {
            let may_be_cut = self.memory.may_have_cut_members.contains(&name);
            take(rows, &before, may_be_cut)?
        };
        row.extend(after);
        for (column, changes) in fields(&line["changed"]) {
            let document = row
                .get_mut(column)
                .and_then(|cell| cell.plain.as_mut())
                .ok_or("no document")?;
            let patched = items(changes)
                .iter()
                .try_for_each(|change| patch(document, change));
            patched.ok_or("the partial update does not apply")?;
        }
        rows.extend((line["op"] != "delete").then_some(row));
        Ok(())
    }

    fn image(&mut self, table: &Table, line: &Value, image: &str) -> Row {
        let cells = table.columns.iter().filter_map(|column| {
            let (value, mut cell) = (line[image].get(&column.name)?, Cell::default());
            if value.is_null() {
                (cell.plain, cell.base64, cell.number) = [(); 3].map(|()| Some(Value::Null)).into();
            } else if line["base64"][&column.name].is_string() {
                cell.base64 = Some(value.clone());
            } else if column.class == Class::Member
                && value.is_number()
                && line["unknown"].is_string()
            {
                cell.number = Some(value.clone());
            } else {
                cell.plain = Some(column.class.normalize(value));
            }
            if matches!(column.class, Class::Text | Class::Member) {
                self.rates.strings.count(cell.plain.is_none());
            }
            Some((column.name.clone(), cell))
        });
        cells.collect()
    }
}

/// Removes a row that agrees with the image in all that both have, and if possible in its members' numbers.
pub(crate) fn take(rows: &mut Vec<Row>, image: &Row, may_be_cut: bool) -> Result<Row, String> {
    let difference = |row: &Row| {
        image.iter().find_map(|(name, cell)| {
            let other = row.get(name)?;
            let (one, other) = comparable(cell, other)?;
            let is_cut = may_be_cut && row[name].number.is_some() && is_cut_member(one, other);
            (one != other && !is_cut).then(|| format!("{name} is {one}, not {other}"))
        })
    };
    let has_same_numbers = |row: &Row| {
        image.iter().all(|(name, cell)| {
            row.get(name)
                .is_none_or(|other| other.number == cell.number)
        })
    };
    let matching = (0..rows.len()).filter(|at| difference(&rows[*at]).is_none());
    match matching.min_by_key(|at| !has_same_numbers(&rows[*at])) {
        Some(at) => Ok(rows.remove(at)),
        None => Err(format!(
            "no row matches: {}",
            Vec::from_iter(rows.iter().filter_map(difference)).join("; ")
        )),
    }
}

fn is_cut_member(streamed: &Value, stored: &Value) -> bool {
    let (Some(streamed), Some(stored)) = (streamed.as_str(), stored.as_str()) else {
        return false;
    };
    let members = stored.split(',');
    let valid = members.filter_map(|member| member.split(char::REPLACEMENT_CHARACTER).next());
    streamed.split(',').eq(valid)
}

/// Returns two values in the most exact form that both have. Equal members have different numbers.
fn comparable<'a>(one: &'a Cell, other: &'a Cell) -> Option<(&'a Value, &'a Value)> {
    let bytes = one.base64.as_ref().zip(other.base64.as_ref());
    let pairs = [
        (&one.plain, &other.plain),
        (&one.base64, &other.base64),
        (&one.number, &other.number),
        // A value with an unknown member differs from all that have none.
        (&one.number, &other.plain),
        (&one.plain, &other.number),
    ];
    // CONVERT TO can leave members shorter than a character, which the server prints as empty.
    let are_empty = [one, other]
        .iter()
        .all(|cell| cell.plain == Some(json!("")));
    bytes
        .filter(|(one, other)| one != other && !are_empty)
        .or_else(|| {
            pairs
                .into_iter()
                .find_map(|(one, other)| one.as_ref().zip(other.as_ref()))
        })
}

/// Applies a partial JSON update with one of the grammar's paths.
fn patch(document: &mut Value, change: &Value) -> Option<()> {
    let (op, value) = (text(&change["op"]), change["value"].clone());
    let path = text(&change["path"]).strip_prefix("$.")?;
    let Some((member, index)) = path.trim_end_matches(']').split_once('[') else {
        match op {
            "remove" => document.as_object_mut()?.remove(path),
            _ => document.as_object_mut()?.insert(path.to_owned(), value),
        };
        return Some(());
    };
    let list = document.get_mut(member)?.as_array_mut()?;
    let at = match index {
        "last" => list.len().saturating_sub(1),
        "last-1" => list.len().saturating_sub(2),
        number => number.parse().ok()?,
    };
    match op {
        "remove" => _ = list.remove(at),
        "insert" => list.insert(at, value),
        _ => *list.get_mut(at)? = value,
    }
    Some(())
}

fn same<T: PartialEq + std::fmt::Debug>(what: &str, told: T, actual: T) -> Result<(), String> {
    match told == actual {
        true => Ok(()),
        false => Err(format!(
            "wrong {what}: the stream has {told:?}, the source {actual:?}"
        )),
    }
}

pub(crate) fn name_of(object: &Value) -> Name {
    ["database", "table"]
        .map(|field| text(&object[field]).to_owned())
        .into()
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(crate) fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}
