//! Derives the state of each of a sink's tables from its stale marks and its snapshot's progress.

use std::collections::BTreeSet;

use kingbus_api::cdc::SinkStatus;
use kingbus_api::sink_tables::{SinkTable, TableSet, TableState};
use kingbus_schema::{Name, Selection};

use crate::worker::Assignment;

/// Returns the state of these tables at the stored position, and of all stale ones.
pub fn list(stored: &Assignment, names: impl IntoIterator<Item = Name>) -> Vec<SinkTable> {
    let stale = &stored.delivery.stale;
    let jobs = stored.job_tables();
    let cursor = stored
        .position
        .progress
        .as_ref()
        .and_then(|progress| progress.job_cursor());
    let is_unread = |name: &Name| {
        let is_past_first_job = cursor.is_some_and(|cursor| *name < cursor.table);
        jobs.iter()
            .skip(is_past_first_job.into())
            .any(|job| job.wants(&name.0, &name.1))
    };
    let mut all: BTreeSet<_> = names.into_iter().map(TableSet::Table).collect();
    all.extend(stale.marks().map(|(tables, _)| tables.clone()));
    all.extend(cursor.map(|cursor| TableSet::Table(cursor.table.clone())));
    let describe = |tables: &TableSet| match (stale.describe(tables), tables) {
        (Some(described), _) => described,
        (None, TableSet::Table(name)) if is_unread(name) => {
            SinkTable::new(tables.to_string(), TableState::Reading)
        }
        (None, _) => SinkTable::new(tables.to_string(), TableState::Live),
    };
    all.iter().map(describe).collect()
}

/// Calls no table live if the sink may have stale ones that this node does not know of.
pub fn as_known(mut tables: Vec<SinkTable>, status: &SinkStatus) -> Vec<SinkTable> {
    for table in &mut tables {
        if table.state == TableState::Live && !status.tracks_tables {
            table.state = TableState::Unknown;
        }
    }
    tables
}

/// Parses patterns that were validated before they were stored.
pub(crate) fn selection_of(patterns: &str) -> Selection {
    patterns.parse().unwrap_or_default()
}
