//! Decides whether a server's data may be erased.

use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Observation, Reader, SessionError, on, printable, require};

use crate::attach::require_replication_privileges;
use crate::error::{Error, Problem};
use crate::inspection::Inspection;
use crate::waits::POLL_MS;
use crate::world::World;
use crate::{marker, settings};

/// After a switchover, the former source lists kingbus's closed connection until its next heartbeat fails.
const CLOSED_READER_MS_MAX: u64 = 3_000;

/// Returns the server's databases, if all of them may be erased.
pub(super) fn check(
    world: &mut dyn World,
    target: &Inspection,
    erased: &[String],
) -> Result<Vec<String>, Error> {
    let (server, seen) = (&target.server, &target.seen);
    require_replication_privileges(&target.server, &target.seen)?;
    // Without the first two, tables and readers would be hidden from these checks.
    require(
        server,
        seen,
        &["SELECT", "PROCESS", "RELOAD", "REPLICATION SLAVE"],
    )?;
    let mut readers = on(world, server).readers()?;
    for _ in 0..CLOSED_READER_MS_MAX / POLL_MS {
        if readers.is_empty() {
            break;
        }
        world.sleep(POLL_MS);
        readers = on(world, server).readers()?;
    }
    if !readers.is_empty() {
        return Err(target.problem(Problem::HasReaders(Reader::list(&readers))));
    }
    if let Some(channel) = target.other_channel() {
        let upstream = format!("{}:{}", channel.host, channel.port);
        return Err(target.problem(Problem::OtherChannel(upstream)));
    }
    let mut databases = on(world, server).databases()?;
    // An earlier run has passed the checks below, and has left part of a copy.
    let is_loading = marker::of_dump(world, server)? == Some(false) && !seen.is_writable();
    databases.retain(|name| name != marker::DATABASE);
    databases.sort();
    // After the erasure, MariaDB numbers a client's write from 1, which can pass for a purged transaction.
    let has_hidden_writes =
        !target.history.is_shared_by(seen) && !target.errant().contains_set(&seen.binlog_state);
    if is_loading && !has_hidden_writes {
        return Ok(databases);
    }
    if let Some(first) = first_with_tables(world, server, &databases)? {
        if !target.history.is_shared_by(seen) {
            return Err(target.problem(Problem::Unrelated(printable(&first))));
        }
        // A shard that was split from the same backup has GTIDs in common too.
        let replicates = target
            .own_channel()
            .is_some_and(|channel| channel.is_running());
        if seen.is_writable() && !replicates && !target.errant().is_empty() {
            return Err(target.problem(Problem::MayBePrimary));
        }
    }
    let logs_gtids = !settings::is_before(seen, "ON_PERMISSIVE");
    if !target.is_known() || !logs_gtids || target.cluster.doubts_source() {
        let unnamed: Vec<String> = databases
            .iter()
            .filter(|name| !erased.contains(name))
            .cloned()
            .collect();
        if let Some(name) = first_with_tables(world, server, &unnamed)? {
            let name = printable(&name);
            return Err(target.problem(if !logs_gtids {
                Problem::WritesWithoutGtids(name)
            } else if target.is_known() {
                Problem::MayHaveRightRows(name)
            } else {
                Problem::UncertainData(name)
            }));
        }
    }
    let expected = on(world, &target.cluster.source).databases()?;
    let extra: Vec<String> = databases
        .iter()
        .filter(|name| !expected.contains(name) && !erased.contains(name))
        .cloned()
        .collect();
    match first_with_tables(world, server, &extra)? {
        Some(name) => Err(target.problem(Problem::ExtraDatabase(printable(&name)))),
        None => Ok(databases),
    }
}

/// An installer often creates a database without tables, such as `test`.
fn first_with_tables(
    world: &mut dyn World,
    server: &Server,
    databases: &[String],
) -> Result<Option<String>, Error> {
    if databases.is_empty() {
        return Ok(None);
    }
    let query = "SELECT DISTINCT TABLE_SCHEMA FROM information_schema.tables";
    let used = on(world, server).rows(query)?.concat();
    Ok(databases.iter().find(|name| used.contains(name)).cloned())
}

/// They would block the erasure. Only a stopped applier leaves them alone, so the plan does not list them.
pub(super) fn roll_back_prepared(world: &mut dyn World, server: &Server) -> Result<(), Error> {
    let seen = on(world, server).identify()?;
    for xid in prepared_transactions(world, server, &seen)? {
        on(world, server).execute(&format!("XA ROLLBACK {xid}"))?;
    }
    Ok(())
}

/// Returns the IDs of the prepared XA transactions, as SQL.
pub(crate) fn prepared_transactions(
    world: &mut dyn World,
    server: &Server,
    seen: &Observation,
) -> Result<Vec<String>, Error> {
    if seen.is_mariadb() {
        let rows = on(world, server).rows("XA RECOVER FORMAT = 'SQL'")?;
        return Ok(rows.into_iter().filter_map(|mut row| row.pop()).collect());
    }
    let rows = on(world, server).rows("XA RECOVER CONVERT XID")?;
    let xids: Option<Vec<String>> = rows.iter().map(|row| xid(row)).collect();
    xids.ok_or_else(|| SessionError::unreadable(server, "XA RECOVER has a malformed row").into())
}

fn xid(row: &[String]) -> Option<String> {
    let [format, global_bytes, _, data] = row else {
        return None;
    };
    let hex = data.strip_prefix("0x")?;
    let (global, branch) = hex.split_at_checked(2 * global_bytes.parse::<usize>().ok()?)?;
    let format: i64 = format.parse().ok()?;
    let is_hex = hex.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hex.then(|| format!("X'{global}', X'{branch}', {format}"))
}
