//! Formats the lines about the archive and its backups in `kingbus status`.

use kingbus_admin_api::binlog::ArchiveStatus;

/// Returns `None` if the node has no archive.
pub(super) fn describe(status: &ArchiveStatus) -> Option<String> {
    let range = status.recoverable.as_ref();
    let commits =
        range.and_then(|range| range.first_commit.as_ref().zip(range.last_commit.as_ref()));
    let state = match (status.files, commits) {
        (None, _) => "not listed yet".to_owned(),
        (Some(_), Some((first, last))) => format!("recoverable from {first:.19}Z to {last:.19}Z"),
        (Some(_), None) => "no transactions yet".to_owned(),
    };
    let lag = match status.lag_transactions {
        Some(1) => format!(", lag 1 transaction ({} s)", status.lag_seconds),
        Some(count @ 2..) => format!(", lag {count} transactions ({} s)", status.lag_seconds),
        Some(0) | None => String::new(),
    };
    Some(format!("{}, {state}{lag}", status.url.as_ref()?))
}

pub(super) fn restore(status: Option<&ArchiveStatus>) -> String {
    match status {
        None => "unknown, because the node has not reported on its archive".to_owned(),
        Some(status) if status.url.is_none() => "no archive, and so no backups".to_owned(),
        Some(status) if status.files.is_none() => {
            "unknown until the archive has been listed".to_owned()
        }
        Some(status) => restore_window(status),
    }
}

fn restore_window(status: &ArchiveStatus) -> String {
    let usable = status
        .backups
        .iter()
        .filter(|backup| backup.problem.is_none());
    let (Some(window), Some(newest)) = (&status.recovery_window, usable.clone().next_back()) else {
        return "the archive has no usable backup; see `kingbus backups`".to_owned();
    };
    let drill = status.last_drill.as_ref().map_or_else(
        || "no drill yet".to_owned(),
        |drill| {
            format!(
                "last drill {:.10}: {}",
                drill.ended,
                drill.result.replace('_', " ")
            )
        },
    );
    format!(
        "possible from {:.19}Z to the last stored transaction\n          {} backup(s), \
         the newest of {:.19}Z; {drill}",
        window.from,
        usable.count(),
        newest.taken
    )
}
