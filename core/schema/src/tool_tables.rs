//! Recognizes the tables in which checksum, heartbeat and online schema change tools keep their own state.

use crate::filter::shadow;
use crate::{History, Name};

/// The default database of Percona Toolkit.
const TOOLKIT_DATABASE: &str = "percona";
const TOOLKIT_TABLES: [&str; 2] = ["checksums", "heartbeat"];

/// The tables of pt-table-checksum and pt-heartbeat can have any name. Each has one of these columns.
const TELLING_COLUMNS: [&str; 3] = ["this_crc", "exec_master_log_pos", "exec_source_log_pos"];

/// Goes by names alone, so it is only good for what does no harm to a table of the user's.
pub fn contains<'a>((database, table): &Name, mut columns: impl Iterator<Item = &'a str>) -> bool {
    database == TOOLKIT_DATABASE
        || shadow::originals(table).next().is_some()
        || columns.any(|column| TELLING_COLUMNS.contains(&column))
}

/// Whether it is a tool's own table, or a shadow table whose original exists.
pub fn is_proven<'a>(
    name @ (database, table): &Name,
    columns: impl Iterator<Item = &'a str>,
    history: Option<&History>,
) -> bool {
    let exists = |original: &str| {
        history.is_some_and(|history| {
            history
                .tables
                .contains_key(&history.key(&(database.clone(), original.into())))
        })
    };
    is_bookkeeping(name, columns) || shadow::originals(table).any(exists)
}

/// Like [`contains`], but only for a table that cannot be the user's, and so has no triggers or children.
pub fn is_bookkeeping<'a>(
    (database, table): &Name,
    mut columns: impl Iterator<Item = &'a str>,
) -> bool {
    database == TOOLKIT_DATABASE && TOOLKIT_TABLES.contains(&&**table)
        || columns.any(|column| TELLING_COLUMNS.contains(&column))
}
