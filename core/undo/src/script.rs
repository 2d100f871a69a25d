//! Writes the SQL of an undo.
//!
//! Plain SQL cannot raise an error, so a check assigns its message to a Boolean variable, and the server
//! quotes it when it refuses. The script commits only if all checks have passed, because the `source`
//! command and `mysql --force` continue after errors.

use kingbus_rows::sql;

use super::plan::{Children, PlannedTable};
use super::{Class, Obstacle, OnConflict, facts};

/// The session variables that the script sets, besides `sql_mode`.
const SESSION: [(&str, &str); 6] = [
    ("character_set_client", "utf8mb4"),
    ("collation_connection", "utf8mb4_general_ci"),
    ("time_zone", "'+00:00'"),
    ("sql_safe_updates", "0"),
    ("unique_checks", "1"),
    ("autocommit", "0"),
];

/// Accepts every value that a column can have held.
const SQL_MODE: &str = "NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES,NO_BACKSLASH_ESCAPES";

/// A value in a message is cut at this length.
const LABEL_BYTES_MAX: usize = 64;

#[derive(Debug)]
pub struct Script {
    tables: Vec<Table>,
    on_conflict: OnConflict,
    summary: String,
    is_strict: bool,
    /// What must not exist on the server, with the message if it does.
    guards: Vec<(String, String)>,
    rows: u64,
}

#[derive(Debug)]
struct Table {
    name: String,
    label: String,
    /// `INSERT INTO name (columns) VALUES (`.
    insert: String,
    columns: Vec<Column>,
    has_key: bool,
    children: Children,
}

#[derive(Debug)]
struct Column {
    name: String,
    label: String,
    /// The start of an exact comparison.
    equals: String,
    is_key: bool,
    /// Whether `=` is exact.
    is_exact: bool,
    is_generated: bool,
    is_timestamp: bool,
    is_auto_updated: bool,
}

/// One row change. A value that the line does not have is empty.
#[derive(Debug)]
pub struct Change<'a> {
    table: &'a Table,
    tag: u8,
    on_conflict: OnConflict,
    values: Vec<Value<'a>>,
}

#[derive(Debug)]
struct Value<'a> {
    column: &'a Column,
    before: &'a [u8],
    after: &'a [u8],
}

impl Script {
    pub(crate) fn new(
        tables: &[PlannedTable],
        on_conflict: OnConflict,
        ignored: &[Obstacle],
        summary: &str,
    ) -> Script {
        Script {
            tables: tables.iter().map(Table::new).collect(),
            on_conflict,
            summary: summary.lines().map(|line| format!("-- {line}\n")).collect(),
            // A column may have become too narrow.
            is_strict: ignored.contains(&Obstacle::ChangedTables),
            guards: tables
                .iter()
                .flat_map(|table| guards(table, ignored))
                .collect(),
            rows: tables.iter().map(|table| table.changes.rows()).sum(),
        }
    }

    /// Returns the statement that prepares the session.
    pub fn session(&self) -> String {
        let others = SESSION
            .map(|(name, value)| format!(", {name} = {value}"))
            .concat();
        format!(
            "SET sql_mode = '{SQL_MODE}{}'{others}",
            if self.is_strict {
                ",STRICT_ALL_TABLES"
            } else {
                ""
            }
        )
    }

    pub fn header(&self) -> String {
        let saved = SESSION
            .map(|(name, _)| format!(", @undo_{name} = @@{name}"))
            .concat();
        let guards = self.guards.iter().map(|(clauses, text)| {
            format!(
                "SET @undo_ok = @undo_ok + 1, \
                 unique_checks = IF(EXISTS (SELECT 1 {clauses}), '{text}', 'ON');\n"
            )
        });
        format!(
            "{}SET @undo_ok = 0, @undo_sql_mode = @@sql_mode{saved};\n{};\nBEGIN;\n{}",
            self.summary,
            self.session(),
            guards.collect::<String>()
        )
    }

    pub fn footer(&self) -> String {
        let restored = SESSION
            .map(|(name, _)| format!(", {name} = @undo_{name}"))
            .concat();
        let is_complete = format!("@undo_ok = {}", self.rows + self.guards.len() as u64);
        format!(
            "-- Commit only if every check has passed.\n\
             SET @undo_end = IF({is_complete}, 'COMMIT', 'DO 0');\n\
             PREPARE undo_end FROM @undo_end;\nEXECUTE undo_end;\nDEALLOCATE PREPARE undo_end;\nROLLBACK;\n\
             SET unique_checks = IF({is_complete}, 'ON', 'The undo was rolled back after an error');\n\
             SET sql_mode = @undo_sql_mode{restored};\n"
        )
    }

    /// Appends the SQL for a line that the plan has kept. Returns `None` if it is malformed.
    pub fn put(&self, out: &mut Vec<u8>, line: &[u8]) -> Option<()> {
        if let Some(transaction) = line.strip_prefix(b"G") {
            put(out, [b"-- ", transaction, b"\n"]);
            return Some(());
        }
        let change = self.change(line)?;
        if change.put_overwrite(out) {
            out.extend_from_slice(b";\n");
        }
        change.put_statement(out);
        if self.on_conflict == OnConflict::Stop {
            out.extend_from_slice(
                b";\nSET @undo_ok = @undo_ok + 1, \
                  unique_checks = IF(ROW_COUNT() = 1, 'ON', 'Conflict: ",
            );
            change.put_label(out);
            out.extend_from_slice(b" has changed');\n");
            return Some(());
        }
        // The row count of a failed statement is -1.
        out.extend_from_slice(
            b";\nSET @undo_rows = ROW_COUNT(), @undo_ok = @undo_ok + (ROW_COUNT() >= 0);\nSELECT '",
        );
        change.put_label(out);
        out.extend_from_slice(b"' AS skipped FROM DUAL WHERE ");
        change.put_is_skipped(out, "@undo_rows");
        out.extend_from_slice(b";\n");
        Some(())
    }

    /// Parses the line of a row.
    pub fn change<'a>(&'a self, line: &'a [u8]) -> Option<Change<'a>> {
        let (index, mut fields) = fields(line)?;
        let (table, tag) = (self.tables.get(index)?, line[0]);
        let mut values = Vec::with_capacity(table.columns.len());
        for column in &table.columns {
            let before = if tag == b'I' { &[] } else { fields.next()? };
            let after = if tag == b'D' { &[] } else { fields.next()? };
            values.push(Value {
                column,
                before,
                after,
            });
        }
        Some(Change {
            table,
            tag,
            on_conflict: self.on_conflict,
            values,
        })
    }
}

impl<'a> Change<'a> {
    pub fn is_delete(&self) -> bool {
        self.tag == b'D'
    }

    /// Appends the statement that comes first if a deleted row is to replace a newer one.
    pub fn put_overwrite(&self, out: &mut Vec<u8>) -> bool {
        let overwrites =
            self.tag == b'D' && self.table.has_key && self.on_conflict == OnConflict::Overwrite;
        if overwrites {
            put(out, [b"UPDATE ", self.table.name.as_bytes(), b" SET "]);
            join(out, b", ", self.stored(), |out, value| {
                put(out, [value.column.name.as_bytes(), b" = ", value.before])
            });
            self.put_where(out, Value::oldest, |_| false);
        }
        overwrites
    }

    /// Appends the statement that reverses the change. It affects one row unless there is a conflict.
    pub fn put_statement(&self, out: &mut Vec<u8>) {
        let (name, overwrites) = (
            self.table.name.as_bytes(),
            self.on_conflict == OnConflict::Overwrite,
        );
        if self.tag == b'D' {
            out.extend_from_slice(self.table.insert.as_bytes());
            join(out, b", ", self.stored(), |out, value| {
                out.extend_from_slice(value.before)
            });
            out.push(b')');
            if let Some(any) = self
                .stored()
                .next()
                .filter(|_| self.on_conflict != OnConflict::Stop)
            {
                let any = any.column.name.as_bytes();
                put(out, [b" ON DUPLICATE KEY UPDATE ", any, b" = ", any]);
            }
            return;
        }
        // Any later update also moves such a timestamp, which is no conflict.
        let is_deliberate =
            |value: &Value<'_>| !value.after.is_empty() && !value.column.is_auto_updated;
        let tolerates = self.tag == b'U' && self.table.has_key && self.stored().any(is_deliberate);
        if self.tag == b'I' {
            put(out, [b"DELETE FROM ", name]);
        } else {
            put(out, [b"UPDATE ", name, b" SET "]);
            let assigned = self
                .stored()
                .filter(|value| !value.after.is_empty() || value.column.is_timestamp);
            join(
                out,
                b", ",
                assigned,
                |out,
                 Value {
                     column,
                     before,
                     after,
                 }| match column.name.as_bytes() {
                    name if after.is_empty() => put(out, [name, b" = ", name]),
                    name if tolerates && column.is_auto_updated && !overwrites => put(
                        out,
                        [
                            name, b" = IF(", name, b" <=> ", after, b", ", before, b", ", name,
                            b")",
                        ],
                    ),
                    name => put(out, [name, b" = ", before]),
                },
            );
        }
        self.put_where(out, Value::newest, |value| {
            !overwrites
                && if tolerates {
                    is_deliberate(value)
                } else {
                    !value.after.is_empty()
                }
        });
        if self.tag == b'I' && !overwrites {
            self.put_has_no_children(out);
        }
        if !self.table.has_key {
            out.extend_from_slice(b" LIMIT 1");
        }
    }

    /// Appends the condition that the change was not reversed, given the row count of its statement.
    pub fn put_is_skipped(&self, out: &mut Vec<u8>, row_count: &str) {
        put(out, [row_count.as_bytes(), b" <> 1"]);
        if self.on_conflict == OnConflict::Overwrite && self.table.has_key {
            out.extend_from_slice(b" AND (");
            self.put_count(out);
            out.extend_from_slice(if self.tag == b'I' { b") > 0" } else { b") = 0" });
        }
    }

    /// Appends a query whose result changes when the change is reversed.
    pub fn put_count(&self, out: &mut Vec<u8>) {
        put(out, [b"SELECT COUNT(*) FROM ", self.table.name.as_bytes()]);
        self.put_where(out, Value::oldest, |value| {
            !value.before.is_empty() && !value.column.is_auto_updated
        });
    }

    /// Appends the table and key, in characters that need no escapes.
    pub fn put_label(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.table.label.as_bytes());
        for value in self
            .values
            .iter()
            .filter(|value| value.column.is_key || !self.table.has_key)
            .take(4)
        {
            put(out, [b" ", value.column.label.as_bytes(), b"="]);
            let hex = value
                .newest()
                .strip_prefix(b"X'")
                .inspect(|_| out.extend_from_slice(b"0x"));
            out.extend(
                hex.unwrap_or(value.newest())
                    .iter()
                    .filter(|byte| **byte != b'\'')
                    .take(LABEL_BYTES_MAX),
            );
        }
    }

    /// Keeps a DELETE from cascading to newer rows. The derived table allows a table to be its own child.
    fn put_has_no_children(&self, out: &mut Vec<u8>) {
        for ((child, _), columns) in &self.table.children {
            put(
                out,
                [
                    b" AND NOT EXISTS (SELECT 1 FROM (SELECT 1 FROM ",
                    child.as_bytes(),
                    b" WHERE ",
                ],
            );
            join(out, b" AND ", columns.iter(), |out, (column, at)| {
                put(out, [column.as_bytes(), b" = ", self.values[*at].after])
            });
            out.extend_from_slice(b" LIMIT 1) AS child)");
        }
    }

    fn stored(&self) -> impl Iterator<Item = &Value<'a>> {
        self.values
            .iter()
            .filter(|value| !value.column.is_generated)
    }

    /// Identifies the row by one of its images, and compares the checked columns exactly.
    fn put_where(
        &self,
        out: &mut Vec<u8>,
        image: fn(&Value<'a>) -> &'a [u8],
        is_checked: impl Fn(&Value<'a>) -> bool,
    ) {
        let key = self
            .values
            .iter()
            .filter(|value| value.column.is_key)
            .map(|value| (value, false));
        let checked = self.stored().filter(|value| {
            !self.table.has_key
                || is_checked(value) && !(value.column.is_key && value.column.is_exact)
        });
        out.extend_from_slice(b" WHERE ");
        join(
            out,
            b" AND ",
            key.chain(checked.map(|value| (value, true))),
            |out, (value, is_exact)| match (value.column.name.as_bytes(), image(value)) {
                (name, [b'~', text @ ..]) => {
                    put(out, [b"CAST(CAST(", name, b" AS CHAR) AS JSON) <=> ", text])
                }
                (_, literal) if is_exact => put(out, [value.column.equals.as_bytes(), literal]),
                (name, literal) => put(out, [name, b" = ", literal]),
            },
        );
    }
}

impl<'a> Value<'a> {
    fn oldest(&self) -> &'a [u8] {
        if self.before.is_empty() {
            self.after
        } else {
            self.before
        }
    }

    fn newest(&self) -> &'a [u8] {
        if self.after.is_empty() {
            self.before
        } else {
            self.after
        }
    }
}

impl Table {
    fn new(table: &PlannedTable) -> Table {
        let columns = table
            .logged
            .columns
            .iter()
            .enumerate()
            .map(|(at, (plain, class))| {
                let (name, extra) = (sql::identifier(plain), table.extra(plain));
                let has = |attribute| {
                    extra
                        .as_ref()
                        .is_some_and(|extra| extra.contains(attribute))
                };
                Column {
                    equals: match class {
                        Class::Bytes => format!("CAST({name} AS BINARY) <=> "),
                        Class::Members => format!("CAST({name} AS UNSIGNED) <=> "),
                        Class::Timestamp | Class::Other => format!("{name} <=> "),
                    },
                    name,
                    label: label(plain),
                    is_key: table.logged.key.contains(&at),
                    is_exact: *class != Class::Bytes,
                    // Not `DEFAULT_GENERATED`.
                    is_generated: has(" generated"),
                    is_timestamp: *class == Class::Timestamp
                        && (extra.is_none() || has("on update")),
                    is_auto_updated: has("on update"),
                }
            });
        let (columns, name): (Vec<_>, _) = (columns.collect(), sql::table(&table.logged.name));
        let stored: Vec<&str> = columns
            .iter()
            .filter(|one| !one.is_generated)
            .map(|one| &*one.name)
            .collect();
        Table {
            insert: format!("INSERT INTO {name} ({}) VALUES (", stored.join(", ")),
            label: label(&format!(
                "{}.{}",
                table.changes.database, table.changes.table
            )),
            has_key: !table.logged.key.is_empty(),
            children: table.children(),
            name,
            columns,
        }
    }
}

/// Repeats the checks of the plan with the privileges of the account that runs the script.
fn guards(table: &PlannedTable, ignored: &[Obstacle]) -> Vec<(String, String)> {
    let (name, mut all) = (&table.logged.name, Vec::new());
    let label = label(&format!("{}.{}", name.0, name.1));
    if !ignored.contains(&Obstacle::Triggers) {
        let clauses = format!(
            "{} AND EVENT_MANIPULATION IN ('{}')",
            facts::triggers(name),
            table.events().join("', '")
        );
        all.push((
            clauses,
            format!("Triggers of {label} would fire; see kingbus undo --ignore"),
        ));
        if !table.facts.sees_triggers {
            all.push((
                facts::hidden_triggers(name),
                format!("Checking {label} for triggers needs the TRIGGER privilege; see kingbus undo --host"),
            ));
        }
    }
    if !ignored.contains(&Obstacle::Cascades)
        && table.changes.inserts > 0
        && table.children().is_empty()
    {
        all.push((
            format!(
                "{} AND DELETE_RULE IN ('CASCADE', 'SET NULL')",
                facts::references(name)
            ),
            format!("Deletes from {label} would cascade; see kingbus undo --host"),
        ));
    }
    if !ignored.contains(&Obstacle::Cascades) && !table.facts.logs_cascades {
        let updated: String = table
            .updated_columns()
            .map(|column| format!(", {}", sql::text(column)))
            .collect();
        let deleted = if table.changes.deletes > 0 {
            " OR DELETE_RULE IN ('CASCADE', 'SET NULL')"
        } else {
            ""
        };
        let clauses = format!(
            "{} AND (UPDATE_RULE = 'SET NULL' AND REFERENCED_COLUMN_NAME IN (''{updated}){deleted})",
            facts::references(name)
        );
        all.push((
            clauses,
            format!("Cascades from {label} were not logged; see kingbus undo --ignore"),
        ));
    }
    all
}

/// Splits the line of a row into its table's index and its values.
pub(crate) fn fields(line: &[u8]) -> Option<(usize, impl Iterator<Item = &[u8]>)> {
    let (line, mut start) = (line.get(1..)?, 0);
    let ends = memchr::memchr_iter(b'\t', line).chain([line.len()]);
    let mut fields = ends.map(move |end| &line[std::mem::replace(&mut start, end + 1)..end]);
    Some((str::from_utf8(fields.next()?).ok()?.parse().ok()?, fields))
}

fn label(name: &str) -> String {
    name.replace(
        |c: char| !c.is_alphanumeric() && !sql::is_plain(c.to_string().as_bytes()),
        "?",
    )
}

fn put<const N: usize>(out: &mut Vec<u8>, parts: [&[u8]; N]) {
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

fn join<T>(
    out: &mut Vec<u8>,
    separator: &[u8],
    items: impl Iterator<Item = T>,
    put: impl Fn(&mut Vec<u8>, T),
) {
    for (nth, item) in items.enumerate() {
        out.extend_from_slice(if nth > 0 { separator } else { &[] });
        put(out, item);
    }
}
