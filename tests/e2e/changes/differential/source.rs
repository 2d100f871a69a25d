//! Reads the source's own view of its tables, which is what the stream has to reproduce.

use std::collections::{BTreeMap, BTreeSet};

use mysql::Conn;
use mysql::prelude::Queryable;
use serde_json::{Value, json};

/// A database and a table in it.
pub(crate) type Name = (String, String);
pub(crate) type Tables = BTreeMap<Name, Table>;
pub(crate) type Row = BTreeMap<String, Cell>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    /// Its `SHOW CREATE TABLE`.
    pub definition: Option<String>,
    pub columns: Vec<Column>,
    pub key: Vec<String>,
    pub indexes: Vec<String>,
    pub rows: Vec<Row>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Column {
    pub name: String,
    pub column_type: String,
    /// Empty if its type has none.
    pub charset: String,
    pub nullable: bool,
    pub is_generated: bool,
    pub class: Class,
}

/// Groups the types whose values are written and compared in the same way.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Class {
    Integer,
    Float,
    Double,
    Decimal,
    Date,
    Time,
    Text,
    /// MariaDB's UUID, INET4 and INET6.
    Identifier,
    Binary,
    Member,
    Json,
    Geometry,
    Vector,
}

/// A value in each form that a line may have. A line gives one form, and the source gives all.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cell {
    pub plain: Option<Value>,
    pub base64: Option<Value>,
    /// The number of an ENUM or SET value.
    pub number: Option<Value>,
}

pub(crate) fn quote(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

pub(crate) fn quote_table((database, table): &Name) -> String {
    format!("{}.{}", quote(database), quote(table))
}

/// Reads all tables of these databases, with their rows. Returns `None` if the server cannot open
/// one: it accepts some partitioning clauses that it fails to parse again.
pub(crate) fn read_tables(sql: &mut Conn, databases: &[String], before: &Tables) -> Option<Tables> {
    let mut tables = Tables::new();
    for database in databases {
        for row in texts(sql, &format!("SHOW TABLES FROM {database}")) {
            let name = (database.clone(), row[0].clone()?);
            let definition = try_texts(sql, &format!("SHOW CREATE TABLE {}", quote_table(&name)))
                .ok()?[0][1]
                .take();
            let mut table = before.get(&name).cloned().unwrap_or_default();
            // The information schema is slow.
            if table.definition != definition {
                table = Table {
                    definition,
                    ..Table::default()
                };
                table.read_columns(sql, &name);
                table.read_indexes(sql, &name);
            }
            table.read_rows(sql, &name);
            tables.insert(name, table);
        }
    }
    Some(tables)
}

impl Table {
    /// Whether different keys can have the same text, because members are equal or empty.
    pub(crate) fn has_ambiguous_key(&self) -> bool {
        let key = self
            .columns
            .iter()
            .filter(|column| self.key.contains(&column.name));
        key.filter(|column| column.class == Class::Member)
            .any(|column| {
                let mut seen = BTreeSet::from(["''"]);
                // MySQL 5.7 cuts a type off at a member that is not valid utf8mb3.
                !column.column_type.ends_with("')")
                    || !column
                        .column_type
                        .split(['(', ',', ')'])
                        .all(|member| seen.insert(member))
            })
    }

    pub(crate) fn default_charset(&self) -> Option<&str> {
        let (_, rest) = self.definition.as_ref()?.rsplit_once(" DEFAULT CHARSET=")?;
        rest.split_whitespace().next()
    }

    fn read_columns(&mut self, sql: &mut Conn, (database, table): &Name) {
        let query = format!(
            "SELECT column_name, data_type, column_type, is_nullable, column_key, generation_expression, \
             character_set_name FROM information_schema.columns \
             WHERE table_schema = '{database}' AND table_name = '{table}' ORDER BY ordinal_position"
        );
        for row in texts(sql, &query) {
            let [
                name,
                data_type,
                column_type,
                nullable,
                key,
                expression,
                charset,
            ] = std::array::from_fn(|at| row[at].clone().unwrap_or_default());
            self.key.extend((key == "PRI").then(|| name.clone()));
            self.columns.push(Column {
                name,
                column_type: modern_type(&data_type, column_type),
                charset,
                nullable: nullable == "YES",
                is_generated: !expression.is_empty(),
                class: Class::of(&data_type),
            });
        }
    }

    /// Lists the indexes, and puts the key's columns in the order of the first index that has them.
    fn read_indexes(&mut self, sql: &mut Conn, name: &Name) {
        let parts = texts(sql, &format!("SHOW INDEX FROM {}", quote_table(name)));
        for index in parts.chunk_by(|one, other| one[2] == other[2]).rev() {
            self.indexes.extend(index[0][2].clone());
            let columns: Vec<_> = index
                .iter()
                .map(|part| part[4].clone().unwrap_or_default())
                .collect();
            if columns.len() == self.key.len() && columns.iter().all(|name| self.key.contains(name))
            {
                self.key = columns;
            }
        }
    }

    pub(crate) fn read_rows(&mut self, sql: &mut Conn, name: &Name) {
        let list: Vec<_> = self.columns.iter().map(Column::select_list).collect();
        let rows = texts(
            sql,
            &format!("SELECT {} FROM {}", list.join(", "), quote_table(name)),
        );
        let row = |values: &Vec<_>| {
            let cells = self.columns.iter().zip(values.as_chunks().0);
            cells
                .map(|(column, forms)| (column.name.clone(), column.cell(forms)))
                .collect()
        };
        self.rows = rows.iter().map(row).collect();
    }
}

impl Column {
    /// Returns an expression for each form of a [`Cell`].
    fn select_list(&self) -> String {
        let list = match self.class {
            Class::Integer | Class::Decimal => "# + 0, NULL, NULL",
            Class::Float | Class::Double => "# + 0e0, NULL, NULL",
            Class::Date | Class::Time | Class::Json => "#, NULL, NULL",
            Class::Text => "#, TO_BASE64(#), NULL",
            Class::Identifier => "#, TO_BASE64(CAST(# AS BINARY)), NULL",
            Class::Member => "#, TO_BASE64(#), # + 0",
            Class::Binary | Class::Geometry => "IF(# IS NULL, NULL, 'base64'), TO_BASE64(#), NULL",
            // MariaDB logs it as VARBINARY, so it is base64 while the table's definition is unknown.
            Class::Vector => {
                "IF(LENGTH(#) = 0, '[]', /*!90000 VECTOR_TO_STRING */ /*M! VEC_ToText */ (#)), \
                 COALESCE(/*M! TO_BASE64(#), */ NULL), NULL"
            }
        };
        list.replace('#', &quote(&self.name))
    }

    fn cell(&self, [plain, base64, number]: &[Option<String>; 3]) -> Cell {
        let parse = |text: &String| serde_json::from_str::<Value>(text).expect(text);
        let plain = plain.as_ref().map(|text| match self.class {
            Class::Integer | Class::Float | Class::Double | Class::Json | Class::Vector => {
                self.class.normalize(&parse(text))
            }
            _ => json!(text),
        });
        Cell {
            plain: Some(json!(plain)),
            base64: Some(json!(base64.as_ref().map(|text| text.replace('\n', "")))),
            number: Some(json!(number.as_ref().map(parse))),
        }
    }
}

impl Class {
    fn of(data_type: &str) -> Class {
        match data_type {
            "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "year" | "bit" => {
                Class::Integer
            }
            "float" => Class::Float,
            "double" => Class::Double,
            "decimal" => Class::Decimal,
            "date" | "datetime" | "timestamp" => Class::Date,
            "time" => Class::Time,
            "enum" | "set" => Class::Member,
            "json" => Class::Json,
            "uuid" | "inet4" | "inet6" => Class::Identifier,
            "vector" => Class::Vector,
            name if name.ends_with("char") || name.ends_with("text") => Class::Text,
            name if name.ends_with("binary") || name.ends_with("blob") => Class::Binary,
            _ => Class::Geometry,
        }
    }

    /// Gives equal floating-point numbers the same representation.
    pub(crate) fn normalize(self, value: &Value) -> Value {
        match (self, value) {
            (Class::Float, Value::Number(n)) => json!(n.as_f64().map(|n| n as f32)),
            (Class::Double, Value::Number(n)) => json!(n.as_f64()),
            // MySQL 5.7 prints a whole double in a document without a fraction.
            (Class::Json, Value::Number(n)) => match n.to_string().strip_suffix(".0") {
                Some(whole) => serde_json::from_str(whole).expect(whole),
                None => value.clone(),
            },
            // The server prints six digits.
            (Class::Vector, Value::Array(items)) => items
                .iter()
                .map(|n| json!(n.as_f64().map(|n| format!("{:.5e}", n as f32))))
                .collect(),
            _ => value.clone(),
        }
    }
}

/// Converts a `COLUMN_TYPE` of MySQL 5.7 or MariaDB, which print every display width, to that of 8.4.
fn modern_type(data_type: &str, text: String) -> String {
    let has_width = Class::of(data_type) == Class::Integer && data_type != "bit";
    match text.split_once(')') {
        Some((_, rest)) if has_width && !rest.contains("zerofill") && text != "tinyint(1)" => {
            format!("{data_type}{rest}")
        }
        _ => text
            .replace("geometrycollection", "geomcollection")
            .replace(" /*M!100301 COMPRESSED*/", ""),
    }
}

fn texts(sql: &mut Conn, query: &str) -> Vec<Vec<Option<String>>> {
    try_texts(sql, query).expect(query)
}

fn try_texts(sql: &mut Conn, query: &str) -> mysql::Result<Vec<Vec<Option<String>>>> {
    let text = |value| {
        let bytes: Option<Vec<u8>> = mysql::from_value(value);
        bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
    };
    sql.query_map(query, |row: mysql::Row| {
        row.unwrap().into_iter().map(text).collect()
    })
}
