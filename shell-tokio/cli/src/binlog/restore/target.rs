//! Asks a node for the target of a restore, and for the binlog that leads to it.

use anyhow::{Context as _, Result, anyhow, ensure};
use kingbus_admin_api::binlog::{RestorePoint, WantedPoint};
use kingbus_admin_api::endpoints;
use kingbus_api::input::position::Position;
use kingbus_api::refusal::ErrorCode;
use kingbus_archive::FileScanner;
use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_restore::Target;
use kingbus_source::Release;

use crate::binlog::find::{locate, position_text};
use crate::client::remote_files::RemoteFile;
use crate::client::{Client, ClientError};
use crate::status::fetch_status;

/// Returns the point just before a position.
pub(crate) fn before(client: &Client, position: &Position) -> Result<RestorePoint, ClientError> {
    client.get(&endpoints::RESTORE_POINT.query(&WantedPoint {
        before: Some(position_text(position)),
        through: None,
    }))
}

/// Returns the point just after a transaction.
pub(super) fn through(client: &Client, position: &Position) -> Result<RestorePoint, ClientError> {
    client.get(&endpoints::RESTORE_POINT.query(&WantedPoint {
        before: None,
        through: Some(position_text(position)),
    }))
}

/// Lists the files with transactions that a server is missing, oldest first. The archive is asked
/// only if it is needed.
pub(super) fn files_after(client: &Client, executed: &GtidSet) -> Result<Vec<RemoteFile>> {
    let mut files = RemoteFile::own(client)?;
    if files
        .first()
        .is_some_and(|first| !executed.contains_set(&first.before.to_set()))
    {
        files.splice(..0, RemoteFile::older_after(client, &files, executed)?);
    }
    files.retain(|file| !executed.contains_set(&file.gtids));
    Ok(files)
}

/// Describes the way to a point for a server that has `executed`.
pub(super) fn target(client: &Client, point: &RestorePoint, executed: &GtidSet) -> Result<Target> {
    let files = files_after(client, executed)?;
    let mut available = GtidSet::new();
    for file in files.iter().filter(|file| !file.is_corrupt) {
        available.union(&file.gtids);
    }
    let needed = point.executed.intersection(&available).minus(executed);
    let last_file = files.iter().rfind(|file| file.gtids.intersects(&needed));
    let mut server_ids: Vec<u32> = point.last.iter().map(|last| last.server_id).collect();
    let mut firsts: Vec<Gtid> = needed
        .ranges()
        .map(|(tsid, gno, _)| Gtid { tsid, gno })
        .collect();
    firsts.dedup_by_key(|gtid| gtid.tsid.uuid);
    for gtid in firsts {
        match locate(client, &Position::Gtid(gtid)) {
            Ok(first) => server_ids.push(first.server_id),
            Err(error) if error.code() == ErrorCode::Purged => {
                available.subtract(&GtidSet::of(gtid))
            }
            Err(error) => return Err(error.into()),
        }
    }
    server_ids.sort_unstable();
    let status = fetch_status(client)?.status;
    let abandoned = status.abandoned().gtids;
    let target = Target {
        expected: point.executed.clone(),
        known: status.executed,
        available,
        server_ids,
        release: last_file.map(|file| release_of(client, file)).transpose()?,
        ..Target::default()
    };
    Ok(target.without(&abandoned))
}

/// Returns the point at which the binlog after a backup changes to a later release series.
pub(super) fn before_upgrade(
    client: &Client,
    executed: &GtidSet,
    release: Release,
) -> Result<RestorePoint> {
    let files = files_after(client, executed)?;
    let (mut older, mut newer) = (0, files.len().saturating_sub(1));
    while older < newer {
        let middle = older.midpoint(newer);
        if release_of(client, &files[middle])?.0[..2] > release.0[..2] {
            newer = middle;
        } else {
            older = middle + 1;
        }
    }
    let name = files
        .get(newer)
        .context("There is no binlog after the backup.")?
        .name
        .clone();
    Ok(before(client, &Position::File { name, offset: None })?)
}

/// Reads the version of the server that wrote a file from its first event.
fn release_of(client: &Client, file: &RemoteFile) -> Result<Release> {
    let mut scanner = FileScanner::default();
    let read = file.read(client, |bytes| {
        scanner.take(bytes)?;
        // An error ends the download.
        ensure!(scanner.format.is_none());
        Ok(())
    });
    match scanner.format {
        Some(format) => Ok(Release::of(&format.server_version)),
        None => Err(read
            .err()
            .unwrap_or_else(|| anyhow!("{}: the file is empty", file.label()))),
    }
}

/// Explains a time that does not divide the binlog cleanly, with both readings.
pub(super) fn ambiguity(point: &RestorePoint) -> Option<String> {
    let next = point.next.as_ref()?;
    let (first, last) = (next.gtid, next.last_earlier?);
    Some(format!(
        "The time is ambiguous, because commit times are out of order.\n\
         To apply nothing from that time on:  kingbus restore --before {first}\n\
         To apply everything before it:       kingbus restore --through {last}"
    ))
}
