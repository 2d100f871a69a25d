//! Parses the names of the tables to export.

use std::fmt;
use std::str::FromStr;

use kingbus_api::schema::KnownTable;
use kingbus_base::invalid::InvalidValue;
use kingbus_schema::{Name, fold_case};

const NAME_CHARS_MAX: usize = 64;

/// A table to export, as `DB.TABLE` or `DB.TABLE=NEW_NAME`, or all tables of a database, as `DB.*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportedTable {
    /// The table's name is empty for all tables.
    pub name: Name,
    pub new_name: Option<String>,
}

impl ExportedTable {
    /// Parses a list that is separated by commas. Names may be in backticks.
    pub fn parse_list(text: &str) -> Result<Vec<ExportedTable>, InvalidValue> {
        let mut tables = Vec::<ExportedTable>::new();
        for item in split_unquoted(text, ',').filter(|item| !item.trim().is_empty()) {
            let table: ExportedTable = item.parse()?;
            if tables
                .iter()
                .any(|one| one.name.0 == table.name.0 && one.target() == table.target())
            {
                return Err(InvalidValue::new(format!("{table} would be created twice")));
            }
            tables.push(table);
        }
        if tables.is_empty() {
            return Err(InvalidValue::new("name at least one table"));
        }
        Ok(tables)
    }

    /// Whether the schema history has it among these tables.
    pub fn is_among(&self, known: &[KnownTable]) -> bool {
        let (database, table) = &self.name;
        known.iter().any(|one| {
            fold_case(&one.database) == fold_case(database)
                && (self.is_database() || fold_case(&one.table) == fold_case(table))
        })
    }

    pub(super) fn is_database(&self) -> bool {
        self.name.1.is_empty()
    }

    pub(super) fn target(&self) -> &str {
        self.new_name.as_ref().unwrap_or(&self.name.1)
    }
}

impl FromStr for ExportedTable {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<ExportedTable, InvalidValue> {
        if let Some(database) = text
            .trim()
            .strip_suffix(".*")
            .filter(|name| split_unquoted(name, '.').count() == 1)
            .and_then(unquoted)
        {
            return Ok(ExportedTable {
                name: (database, String::new()),
                new_name: None,
            });
        }
        let names = |text| Vec::from_iter(split_unquoted(text, '.').map(unquoted));
        let parts = Vec::from_iter(split_unquoted(text, '=').map(names));
        let (name, new_name) = match &Vec::from_iter(parts.iter().map(Vec::as_slice))[..] {
            [[Some(database), Some(table)]] => ((database.clone(), table.clone()), None),
            [[Some(database), Some(table)], [Some(new)]] => (
                (database.clone(), table.clone()),
                Some(new.clone()).filter(|new| new != table),
            ),
            _ => {
                let text = text.trim();
                return Err(InvalidValue::new(format!(
                    "'{text}' is not DB.TABLE, DB.TABLE=NEW_NAME or DB.*"
                )));
            }
        };
        Ok(ExportedTable { name, new_name })
    }
}

fn split_unquoted(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    text.split(move |c| {
        is_quoted ^= c == '`';
        c == separator && !is_quoted
    })
}

/// Returns `None` for a pattern, and for what cannot be a name.
fn unquoted(text: &str) -> Option<String> {
    let text = text.trim();
    let name = match text.strip_prefix('`') {
        Some(quoted) => quoted.strip_suffix('`')?.replace("``", "`"),
        None if text.contains(['*', '`']) => return None,
        None => text.to_owned(),
    };
    (1..=NAME_CHARS_MAX)
        .contains(&name.chars().count())
        .then_some(name)
}

impl fmt::Display for ExportedTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let table = if self.is_database() {
            "*"
        } else {
            self.target()
        };
        write!(f, "{}.{table}", self.name.0)
    }
}

#[test]
fn list_of_tables_has_exact_names() {
    let parsed = |text| {
        let tables = ExportedTable::parse_list(text).ok()?;
        Some(Vec::from_iter(tables.iter().map(ToString::to_string)).join("|"))
    };
    for (text, expected) in [
        ("shop.orders", Some("shop.orders")),
        (
            " my-shop.a = old , `s.1`.`a,``b`,",
            Some("my-shop.old|s.1.a,`b"),
        ),
        ("orders", None),
        ("shop.*", Some("shop.*")),
        ("shop.a*", None),
        ("shop.a.*", None),
        ("shop.a=", None),
        ("shop.a=shop.b", None),
        ("shop.a,shop.b=a", None),
        ("", None),
    ] {
        assert_eq!(parsed(text).as_deref(), expected, "{text}");
    }
}
