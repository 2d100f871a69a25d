//! Searches the binlog of a restore for writes to a managed service's own tables.

use anyhow::{Result, ensure};
use kingbus_archive::Splitter;
use kingbus_binlog::event::FormatDescription;
use kingbus_binlog::gtid::GtidSet;
use kingbus_cdc::ServiceWrites;
use kingbus_restore::{ServiceTables, Target};

use super::target::files_after;
use crate::client::Client;
use crate::terminal::progress::Progress;

/// Once it has found a write, it reads all transactions between `executed` and the target.
pub(super) fn search(
    client: &Client,
    target: &Target,
    executed: &GtidSet,
    server_has_filters: bool,
) -> Result<ServiceTables> {
    let needed = target.expected.minus(executed);
    let mut files = files_after(client, executed)?;
    files.retain(|file| file.gtids.intersects(&needed));
    let mut progress = Progress::new(files.iter().map(|file| file.bytes).sum(), None);
    let mut writes = ServiceWrites::new(needed.flavor().unwrap_or_default());
    let mut mixed = None;
    let mut searched_bytes = 0;
    let mut bytes_max = 0;
    let mut left = needed.count();
    for file in &files {
        let mut splitter = Splitter::default();
        let mut is_done = false;
        let read = file.read(client, |bytes| {
            progress.add(&file.name, bytes.len());
            splitter.take(bytes, |piece| {
                if piece.is_file_head()
                    && let Ok(format) = FormatDescription::parse(piece.bytes)
                {
                    bytes_max = ServiceTables::search_bytes(
                        server_has_filters,
                        &file.name,
                        &format.server_version,
                    );
                }
                let Some(transaction) = piece.transaction.filter(|one| needed.contains(&one.gtid))
                else {
                    return Ok(());
                };
                match piece.offset {
                    0 => writes.start(piece.bytes, piece.checksum),
                    _ => writes.resume(piece.bytes),
                }
                if writes.is_mixed {
                    mixed.get_or_insert(transaction.gtid);
                }
                searched_bytes += piece.bytes.len() as u64;
                left = left.saturating_sub(piece.commits.into());
                Ok(())
            })?;
            is_done = left == 0 || searched_bytes > bytes_max && writes.patterns.is_empty();
            // An error ends the download.
            ensure!(!is_done);
            Ok(())
        });
        if is_done {
            break;
        }
        read?;
    }
    Ok(ServiceTables {
        patterns: writes.patterns,
        mixed,
    })
}
