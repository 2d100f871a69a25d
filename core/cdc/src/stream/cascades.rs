//! Tells which tables a rows event may have changed through foreign keys. Most servers do not log that.

use std::collections::BTreeMap;

use kingbus_binlog::Flavor;
use kingbus_binlog::event::kind;
use kingbus_rows::image::{Cell, Rows, flags, table_id};
use kingbus_rows::table_map::{self, Kind, Table};
use kingbus_schema::{Cascade, SchemaFollower};

use crate::table_cache::Scope;

/// The cache is emptied between two transactions when it has more table maps.
const TABLE_MAPS_MAX: usize = 1_024;
/// The flag of a rows event from a session with `foreign_key_checks = 0`.
const NO_FOREIGN_KEY_CHECKS: u16 = 2;
/// The last bytes of the highest `TIMESTAMP(6)`. The first one depends on MariaDB's version.
const CURRENT_ROW_END: [u8; 6] = [0xff, 0xff, 0xff, 0x0f, 0x42, 0x3f];

/// The cascades from each mapped table, whether or not the stream selects that table.
#[derive(Debug, Default)]
pub(super) struct Cascades {
    by_table_id: BTreeMap<u64, Mapped>,
}

#[derive(Debug)]
struct Mapped {
    body: Vec<u8>,
    schema_revision: u64,
    /// Those into selected tables.
    cascades: Vec<Cascade>,
    /// Parsed only if there are any.
    table: Option<Table>,
}

impl Cascades {
    /// Registers a table map of transaction `number`.
    pub(super) fn describe(
        &mut self,
        body: &[u8],
        flavor: Flavor,
        number: u64,
        schema: &SchemaFollower,
        scope: &Scope,
    ) {
        let Some(((id, database, name), history)) = table_map::names(body).zip(schema.history())
        else {
            return;
        };
        let schema_revision = schema.revision();
        let known = self.by_table_id.get(&id);
        if known.is_some_and(|known| known.body == body && known.schema_revision == schema_revision)
        {
            return;
        }
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let mut cascades = history.cascades_from(&(text(database), text(name)), number);
        cascades.retain(|cascade| scope.wants(&cascade.table));
        let table = cascades
            .first()
            .and_then(|_| Table::parse(body, flavor).ok());
        self.by_table_id.insert(
            id,
            Mapped {
                body: body.to_vec(),
                schema_revision,
                cascades,
                table,
            },
        );
    }

    /// Whether the body of a table map or rows event belongs to a table with cascades.
    pub(super) fn is_parent(&self, body: &[u8]) -> bool {
        self.parent(body).is_some()
    }

    /// Returns the cascades that a rows event may have triggered. If the body is only a prefix without
    /// rows, an update is assumed to change every column.
    pub(super) fn triggered_by(&self, event_kind: u8, body: &[u8]) -> Vec<Cascade> {
        let Some(parent) = self.parent(body) else {
            return Vec::new();
        };
        let is_triggered = |cascade: &&Cascade| match event_kind {
            _ if flags(body).is_some_and(|flags| flags & NO_FOREIGN_KEY_CHECKS != 0) => false,
            kind::WRITE_ROWS_V1 | kind::WRITE_ROWS | kind::WRITE_ROWS_COMPRESSED_V1 => false,
            kind::DELETE_ROWS_V1 | kind::DELETE_ROWS => cascade.on_delete,
            kind::UPDATE_ROWS_V1 | kind::UPDATE_ROWS | kind::PARTIAL_UPDATE_ROWS => {
                match cascade.on_update.as_deref() {
                    _ if cascade.on_delete && parent.may_end_version(event_kind, body) => true,
                    None => false,
                    Some([]) => true,
                    Some(columns) => parent
                        .changes_any(columns, event_kind, body, |_| true)
                        .unwrap_or(true),
                }
            }
            _ => true,
        };
        parent
            .cascades
            .iter()
            .filter(is_triggered)
            .cloned()
            .collect()
    }

    /// Call it when the foreign keys or the selected tables may have changed.
    pub(super) fn clear(&mut self) {
        self.by_table_id.clear();
    }

    pub(super) fn transaction_ended(&mut self) {
        if self.by_table_id.len() > TABLE_MAPS_MAX {
            self.clear();
        }
    }

    fn parent(&self, body: &[u8]) -> Option<&Mapped> {
        let mapped = self.by_table_id.get(&table_id(body)?)?;
        (!mapped.cascades.is_empty()).then_some(mapped)
    }
}

impl Mapped {
    /// Whether an update may be a delete from a system-versioned table, which only sets the row's end time.
    fn may_end_version(&self, event_kind: u8, body: &[u8]) -> bool {
        let Some(table) = &self.table else {
            return true;
        };
        if !table.flavor.is_mariadb() {
            return false;
        }
        let mut times = Vec::from_iter(0..table.columns.len());
        times.retain(|at| table.columns[*at].kind == Kind::Timestamp(6));
        let is_current = |end: Cell<'_>| {
            end.value()
                .is_some_and(|time| time.ends_with(&CURRENT_ROW_END))
        };
        !times.is_empty()
            && self
                .changes_any(&times, event_kind, body, is_current)
                .unwrap_or(true)
    }

    /// Whether an update changes any of these columns from a value that `was` accepts. Returns `None` if
    /// its rows cannot be read.
    fn changes_any(
        &self,
        columns: &[usize],
        event_kind: u8,
        body: &[u8],
        was: fn(Cell<'_>) -> bool,
    ) -> Option<bool> {
        let table = self.table.as_ref()?;
        let mut rows = Rows::parse(event_kind, body, table)?;
        let mut before = Vec::new();
        let mut after = Vec::new();
        while !rows.is_empty() {
            rows.next(table, &mut before, &mut after)?;
            for &at in columns {
                if *after.get(at)? != Cell::Absent && after[at] != before[at] && was(before[at]) {
                    return Some(true);
                }
            }
        }
        Some(false)
    }
}
