//! Combines what the binlog and the server say about a table's columns.

use kingbus_api::inspection::TableFacts;
use kingbus_rows::sql;
use kingbus_schema::fold_case;

use super::foreign_keys::has_column;
use crate::line::{Class, LoggedTable, Type};

#[derive(Debug)]
pub(crate) struct Column {
    /// Quoted.
    pub(crate) name: String,
    pub(crate) label: String,
    pub(crate) class: Class,
    pub(crate) value_type: Type,
    pub(crate) role: Role,
    /// Whether the table no longer has it.
    pub(crate) is_gone: bool,
    /// Whether it has `ON UPDATE CURRENT_TIMESTAMP`.
    pub(crate) is_auto_updated: bool,
    /// Whether it has that or may have it, so that every UPDATE must assign it.
    pub(crate) is_pinned: bool,
    /// Whether the user has exempted it from conflicts.
    pub(crate) is_exempt: bool,
    pub(crate) may_be_indexed: bool,
    /// The columns that a generated one depends on, directly or not.
    pub(crate) inputs: Vec<usize>,
    /// Whether it is generated with the session's time zone.
    pub(crate) uses_time_zone: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Writable,
    /// A stored generated column.
    Generated,
    /// A virtual, internal or dropped column, which is neither written nor compared.
    Ignored,
    /// It was added after the mistake, so the lines have no value for it.
    Added,
}

/// Returns the logged columns, followed by those that were added since.
pub(super) fn columns(logged: &LoggedTable, facts: &TableFacts) -> Vec<Column> {
    let current = facts.columns.iter().filter_map(|row| row.first());
    let added: Vec<_> = current
        .filter(|name| logged.position(name).is_none())
        .collect();
    let mut all: Vec<Column> = Vec::new();
    for (at, (name, class)) in logged.columns.iter().enumerate() {
        let mut column = Column::new(name, *class, facts);
        column.value_type = logged.types.get(at).cloned().unwrap_or_default();
        // Otherwise it may have been renamed, and the server's error is better than a lost value.
        if column.is_gone && added.is_empty() {
            column.role = Role::Ignored;
        }
        let expression = fact(facts, name, EXPRESSION).unwrap_or_default();
        for (input, (name, _)) in logged.columns.iter().enumerate() {
            if mentions(&expression, name) {
                column.inputs.push(input);
                column
                    .inputs
                    .extend(all.get(input).iter().flat_map(|earlier| &earlier.inputs));
            }
        }
        column.inputs.sort_unstable();
        column.inputs.dedup();
        let is_timestamp = |input: &usize| logged.types.get(*input) == Some(&Type::Timestamp);
        column.uses_time_zone = !expression.is_empty()
            && (expression.contains("unix") || column.inputs.iter().chain([&at]).any(is_timestamp));
        all.push(column);
    }
    for name in added {
        let column = Column::new(name, Class::Other, facts);
        if column.role == Role::Writable {
            all.push(Column {
                role: Role::Added,
                ..column
            });
        }
    }
    all
}

const EXTRA: usize = 1;
const EXPRESSION: usize = 2;

impl Column {
    /// Whether a later write may change it without a conflict.
    pub(crate) fn may_be_newer(&self) -> bool {
        self.is_auto_updated || self.is_exempt
    }

    fn new(name: &str, class: Class, facts: &TableFacts) -> Column {
        let is_seen = !facts.columns.is_empty();
        let extra = fact(facts, name, EXTRA);
        let has = |attribute| {
            extra
                .as_ref()
                .is_some_and(|extra| extra.contains(attribute))
        };
        let role = if has("stored generated") {
            Role::Generated
        } else if has("virtual generated") {
            Role::Ignored
        } else {
            Role::Writable
        };
        Column {
            name: sql::identifier(name),
            label: label(name),
            class,
            value_type: Type::Other,
            role,
            is_gone: is_seen && extra.is_none(),
            is_auto_updated: has("on update"),
            is_pinned: has("on update") || !is_seen && class == Class::Timestamp,
            is_exempt: false,
            may_be_indexed: !is_seen
                || facts
                    .indexes
                    .values()
                    .any(|index| has_column(&index.columns, name)),
            inputs: Vec::new(),
            uses_time_zone: false,
        }
    }
}

/// Returns one of a column's facts in lower case.
fn fact(facts: &TableFacts, column: &str, which: usize) -> Option<String> {
    let column = fold_case(column);
    let row = facts
        .columns
        .iter()
        .find(|row| row.first().is_some_and(|name| fold_case(name) == column))?;
    Some(fold_case(row.get(which)?))
}

/// Whether the name is a word of the expression, whose quotes depend on the session that asked for it.
fn mentions(expression: &str, name: &str) -> bool {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    !expression.is_empty()
        && expression
            .match_indices(&fold_case(name))
            .any(|(at, name)| {
                !expression[..at].ends_with(is_word)
                    && !expression[at + name.len()..].starts_with(is_word)
            })
}

/// Returns a name in characters that need no escapes in a literal.
pub(crate) fn label(name: &str) -> String {
    name.replace(
        |c: char| !c.is_alphanumeric() && !sql::is_plain(c.to_string().as_bytes()),
        "?",
    )
}
