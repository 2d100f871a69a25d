//! Reads what the transactions of a restore or a backup write.

use anyhow::{Result, ensure};
use kingbus_archive::Splitter;
use kingbus_binlog::event::{FormatDescription, kind};
use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_cdc::{ServiceWrites, Write, Writes};
use kingbus_restore::ServiceTables;
use kingbus_restore::position::can_leak_into_dump;
use kingbus_restore::tables::{Preview, Tables};
use kingbus_schema::CreatedObjects;

use super::target::files_after;
use crate::client::Client;
use crate::terminal::progress::Progress;

/// Looks at the writes of some transactions.
trait Visitor {
    fn take(&mut self, gtid: Gtid, write: Write<'_>);

    fn event(&mut self, _kind: u8) {}

    fn file(&mut self, _name: &str, _server_version: &str) {}

    /// Whether it has seen enough after this many bytes.
    fn is_done(&self, _bytes: u64) -> bool {
        false
    }
}

struct ServiceSearch {
    server_has_filters: bool,
    writes: ServiceWrites,
    mixed: Option<Gtid>,
    bytes_max: u64,
}

struct FirstDdl(Option<Gtid>);

struct XaSearch {
    is_found: bool,
}

/// Searches for writes to a managed service's own tables. Once it has found one, it reads all transactions
/// between `executed` and `target`.
pub(super) fn service_tables(
    client: &Client,
    executed: &GtidSet,
    target: &GtidSet,
    server_has_filters: bool,
) -> Result<ServiceTables> {
    let mut search = ServiceSearch {
        server_has_filters,
        writes: ServiceWrites::default(),
        mixed: None,
        bytes_max: 0,
    };
    visit(client, executed, target, &mut search)?;
    Ok(ServiceTables {
        patterns: search.writes.patterns,
        mixed: search.mixed,
    })
}

/// Fails if the transactions up to `target` change a table that a server with these tables will not have.
pub(super) fn check_tables(
    client: &Client,
    executed: &GtidSet,
    target: &GtidSet,
    tables: Tables,
) -> Result<()> {
    let mut preview = Preview::new(tables);
    visit(client, executed, target, &mut preview)?;
    Ok(preview.finish()?)
}

/// Returns the triggers, routines, views and events that these transactions create and do not drop.
pub(super) fn created_objects(
    client: &Client,
    start: &GtidSet,
    target: &GtidSet,
) -> Result<CreatedObjects> {
    let mut objects = CreatedObjects::default();
    visit(client, start, target, &mut objects)?;
    Ok(objects)
}

/// Returns the first DDL between a dump's GTIDs and those at its end.
pub(crate) fn ddl_during_dump(
    client: &Client,
    start: &GtidSet,
    end: &GtidSet,
) -> Result<Option<Gtid>> {
    let mut first = FirstDdl(None);
    visit(client, start, end, &mut first)?;
    Ok(first.0)
}

/// Whether an XA transaction was prepared between these GTIDs. A server's XA counters cannot tell: kingbus's
/// own check for locks increases them.
pub(crate) fn has_xa_prepare(client: &Client, start: &GtidSet, end: &GtidSet) -> Result<bool> {
    let mut search = XaSearch { is_found: false };
    visit(client, start, end, &mut search)?;
    Ok(search.is_found)
}

fn visit(
    client: &Client,
    executed: &GtidSet,
    target: &GtidSet,
    visitor: &mut dyn Visitor,
) -> Result<()> {
    let needed = target.minus(executed);
    let mut files = files_after(client, executed)?;
    files.retain(|file| file.gtids.intersects(&needed));
    let mut progress = Progress::new(files.iter().map(|file| file.bytes).sum(), None);
    let mut writes = Writes::new(needed.flavor().unwrap_or_default());
    let mut searched_bytes = 0;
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
                    visitor.file(&file.name, &format.server_version);
                }
                let Some(transaction) = piece.transaction.filter(|one| needed.contains(&one.gtid))
                else {
                    return Ok(());
                };
                visitor.event(piece.head.kind);
                let mut take = |write: Write<'_>| visitor.take(transaction.gtid, write);
                match piece.offset {
                    0 => writes.start(piece.bytes, piece.checksum, &mut take),
                    _ => writes.resume(piece.bytes, &mut take),
                }
                searched_bytes += piece.bytes.len() as u64;
                left = left.saturating_sub(piece.commits.into());
                Ok(())
            })?;
            is_done = left == 0 || searched_bytes > 0 && visitor.is_done(searched_bytes);
            // An error ends the download.
            ensure!(!is_done);
            Ok(())
        });
        if is_done {
            break;
        }
        read?;
    }
    Ok(())
}

impl Visitor for ServiceSearch {
    fn take(&mut self, gtid: Gtid, write: Write<'_>) {
        self.writes.take(write);
        if self.writes.is_mixed {
            self.mixed.get_or_insert(gtid);
        }
    }

    fn file(&mut self, name: &str, server_version: &str) {
        self.bytes_max = ServiceTables::search_bytes(self.server_has_filters, name, server_version);
    }

    fn is_done(&self, bytes: u64) -> bool {
        bytes > self.bytes_max && self.writes.patterns.is_empty()
    }
}

impl Visitor for Preview {
    fn take(&mut self, _: Gtid, write: Write<'_>) {
        match write {
            Write::Rows(table) => self.rows(table),
            Write::Ddl(statement) => self.ddl(statement),
            Write::Statement(_) => {}
        }
    }
}

impl Visitor for CreatedObjects {
    fn take(&mut self, _: Gtid, write: Write<'_>) {
        if let Write::Ddl(statement) = write {
            CreatedObjects::take(self, statement);
        }
    }
}

impl Visitor for FirstDdl {
    fn take(&mut self, gtid: Gtid, write: Write<'_>) {
        if let Write::Ddl(statement) = write
            && can_leak_into_dump(statement)
        {
            self.0.get_or_insert(gtid);
        }
    }

    fn is_done(&self, _: u64) -> bool {
        self.0.is_some()
    }
}

impl Visitor for XaSearch {
    fn take(&mut self, _: Gtid, _: Write<'_>) {}

    fn event(&mut self, event_kind: u8) {
        self.is_found |= event_kind == kind::XA_PREPARE;
    }

    fn is_done(&self, _: u64) -> bool {
        self.is_found
    }
}
