//! Reads and compares what a server says about a table.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::stream_position::Job;
use kingbus_cdc::StreamOptions;
use kingbus_cdc::snapshot::reader::{NO_TABLE, Query};
use kingbus_cdc::snapshot::{Layout, Rows, Target};
use kingbus_rows::sql;
use kingbus_schema::Name;

use crate::error::Error;
use crate::report::Difference;
use crate::servers::Servers;
use crate::world::Side;

/// The place of `EXTRA` in the description of a column.
const EXTRA_AT: usize = 7;

/// A table on one server.
pub(crate) struct Definition {
    pub(crate) layout: Layout,
    /// The position of each column of the layout among all of the table's.
    pub(crate) ordinals: Vec<usize>,
    /// Each column and unique key, spelled alike by every version.
    parts: Vec<String>,
}

/// For each column that a foreign key refers to, the columns of a table to which an update can cascade.
pub(crate) type Cascades = BTreeMap<Name, BTreeMap<String, BTreeSet<usize>>>;

impl Definition {
    /// Returns `None` if there is no such table.
    pub(crate) fn read(
        servers: &mut Servers<'_>,
        side: Side,
        name: &Name,
    ) -> Result<Option<Definition>, Error> {
        // Unlike `information_schema`, this fails if a column is denied.
        match servers.rows(side, &Query::Open(name.clone()).sql()) {
            Err(error) if error.has_code(&NO_TABLE) => return Ok(None),
            opened => opened?,
        };
        let mut query = |query: fn(Name) -> Query| servers.rows(side, &query(name.clone()).sql());
        let status = query(Query::Status)?.concat();
        if status.iter().any(|value| value == "VIEW") {
            return Ok(None);
        }
        let columns = query(Query::Columns)?;
        if columns.is_empty() || status.is_empty() {
            return Err(Error::Outdated);
        }
        Definition::new(name, &columns, &query(Query::Indexes)?, &status).map(Some)
    }

    fn new(
        name: &Name,
        columns: &Rows,
        indexes: &Rows,
        status: &[String],
    ) -> Result<Definition, Error> {
        // A virtual column follows from the others, and changes without being logged.
        let is_virtual = |at: &usize| {
            columns[*at]
                .get(EXTRA_AT)
                .is_some_and(|extra| extra.contains("VIRTUAL"))
        };
        let ordinals: Vec<usize> = (0..columns.len()).filter(|at| !is_virtual(at)).collect();
        let stored = ordinals.iter().map(|at| columns[*at].clone()).collect();
        let target = Target::of(&Job::default(), &StreamOptions::default())?;
        let layout = Layout::parse(name, &target, &stored, indexes, status)?;
        let table = layout.table();
        let key: Vec<&str> = table
            .key
            .iter()
            .map(|at| &*table.columns[*at].name)
            .collect();
        let mut parts: Vec<String> = columns.iter().map(|column| spelled(column)).collect();
        if !key.is_empty() {
            parts.push(format!("the key ({})", key.join(", ")));
        }
        parts.extend(unique_keys(indexes));
        Ok(Definition {
            layout,
            ordinals,
            parts,
        })
    }

    /// Returns the columns that identify a row: those of the key, or else all.
    pub(crate) fn identity(&self) -> Vec<usize> {
        let table = self.layout.table();
        if table.key.is_empty() {
            return (0..table.columns.len()).collect();
        }
        table.key.clone()
    }

    pub(crate) fn name(&self) -> Name {
        let table = self.layout.table();
        (table.database.clone(), table.name.clone())
    }

    /// Follows the table's foreign keys up to their last ancestors. The binlog does not show cascades.
    pub(crate) fn cascades(&self, servers: &mut Servers<'_>) -> Result<Cascades, Error> {
        let mut references = BTreeMap::<Name, Rows>::new();
        let mut cascades = Cascades::new();
        let columns = self.layout.table().columns.iter().enumerate();
        let mut open: Vec<_> = columns
            .map(|(at, column)| (at, self.name(), column.name.to_lowercase()))
            .collect();
        while let Some((at, table, column)) = open.pop() {
            if !references.contains_key(&table) {
                references.insert(
                    table.clone(),
                    servers.rows(Side::Source, &foreign_keys(&table))?,
                );
            }
            for row in &references[&table] {
                if let [own, database, name, referenced] = &row[..]
                    && own.to_lowercase() == column
                {
                    let parent = (database.clone(), name.clone());
                    let reached = cascades.entry(parent.clone()).or_default();
                    if reached
                        .entry(referenced.to_lowercase())
                        .or_default()
                        .insert(at)
                    {
                        open.push((at, parent, referenced.to_lowercase()));
                    }
                }
            }
        }
        Ok(cascades)
    }
}

/// Returns how a table differs from the source's, apart from its rows.
pub(crate) fn difference(
    source: Option<&Definition>,
    replica: Option<&Definition>,
) -> Option<Difference> {
    let sides = match (source, replica) {
        (None, None) => return None,
        (Some(_), None) => return Some(Difference::Missing),
        (None, Some(_)) => return Some(Difference::Extra),
        (Some(source), Some(replica)) => [&source.parts, &replica.parts],
    };
    let at = (0..=sides[0].len()).find(|at| sides[0].get(*at) != sides[1].get(*at))?;
    let part = |parts: &Vec<String>| {
        parts
            .get(at)
            .map_or("nothing in its place", String::as_str)
            .to_owned()
    };
    Some(Difference::Definition(sides.map(part)))
}

/// Describes the unique keys in the result of `SHOW INDEX`, without their names, which the server may choose.
fn unique_keys(indexes: &Rows) -> BTreeSet<String> {
    let mut keys = BTreeMap::<&str, Vec<String>>::new();
    for row in indexes {
        if let [_, non_unique, name, _, column, _, _, prefix, ..] = &row[..]
            && non_unique == "0"
        {
            let part = match (column.as_str(), prefix.as_str()) {
                ("", _) => "an expression".to_owned(),
                (_, "") => column.clone(),
                _ => format!("{column}({prefix})"),
            };
            keys.entry(name).or_default().push(part);
        }
    }
    keys.values()
        .map(|parts| format!("the unique key ({})", parts.join(", ")))
        .collect()
}

fn foreign_keys((database, table): &Name) -> String {
    format!(
        "SELECT COLUMN_NAME, REFERENCED_TABLE_SCHEMA, REFERENCED_TABLE_NAME, REFERENCED_COLUMN_NAME FROM \
         information_schema.KEY_COLUMN_USAGE WHERE TABLE_SCHEMA = {} AND TABLE_NAME = {} AND \
         REFERENCED_TABLE_NAME IS NOT NULL",
        sql::text(database),
        sql::text(table)
    )
}

/// MySQL 8.0 has dropped display widths, and renamed `utf8` and `geometrycollection`.
fn spelled(column: &[String]) -> String {
    let field = |at: usize| column.get(at).map_or("", String::as_str);
    let mut kind = field(2).replacen("geometrycollection", "geomcollection", 1);
    if (field(1).ends_with("int") || field(1) == "year")
        && let Some((start, end)) = kind.find('(').zip(kind.find(')'))
    {
        kind.replace_range(start..=end, "");
    }
    let collation = field(4).replacen("utf8_", "utf8mb3_", 1);
    let constraint = if field(6) == "NO" { "NOT NULL" } else { "" };
    let words = [&sql::identifier(field(0)), &kind, &collation, constraint];
    let words: Vec<&str> = words.into_iter().filter(|word| !word.is_empty()).collect();
    words.join(" ")
}
