//! Checks that each row of a snapshot is the source's row at its position in the change stream
//! (docs/internals/changes.md).
//!
//! A sink would hide an outdated row behind a stale mark. Other consumers of the stream have no such marks.

use kingbus_cdc::event::{ChangeKind, Event};
use serde_json::Value;

use crate::models::tables::{COLUMNS, Tables};
use crate::oracles::{Verdict, Violation};

pub fn snapshot_rows_are_current(events: &[Event], source: &Tables) -> Verdict {
    for event in events {
        if let Event::Change(change) = event
            && change.kind == ChangeKind::Read
        {
            let value: Value = serde_json::from_slice(&change.value).expect("JSON");
            let sent = &value["after"];
            let id = sent["id"].as_i64().expect("a key") as i32;
            let name = change.table.1.as_str();
            let number = change.scn.number();
            let row = source
                .at(number)
                .get(name)
                .and_then(|table| table.rows.get(&id));
            let is_current = row.is_some_and(|row| {
                let mut columns = COLUMNS.iter().zip(row);
                columns.all(|(column, value)| sent.get(column).is_none_or(|sent| sent == value))
            });
            if !is_current {
                let text = format!("{sent} is read from d.{name} at {number}, where it is {row:?}");
                return Err(Violation::new("snapshot_rows_are_current", text));
            }
        }
    }
    Ok(())
}
