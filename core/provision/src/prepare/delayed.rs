//! Finds out whether a delayed replica still has transactions without GTIDs to apply. It never reaches the
//! end of a busy source's binlog, so the part after its position is searched instead.

use kingbus_base::sql::string_without_escapes as quoted;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Channel, SessionError, on};

use super::topology::Member;
use crate::error::{Error, Problem};
use crate::world::World;

const PAGE_EVENTS: usize = 5_000;

/// The offset of a file's first event.
const FILE_START: u64 = 4;

/// The upstream must have ended its last transaction without a GTID.
pub(super) fn check(
    world: &mut dyn World,
    upstream: &Member,
    replica: &Member,
    channel: &Channel,
) -> Result<(), Error> {
    let delayed = Problem::Delayed(channel.delay_s).of(&replica.server);
    let Some((applied_file, position)) = &channel.applied else {
        return Err(delayed);
    };
    let files = on(world, &upstream.server).rows("SHOW BINARY LOGS")?;
    let files = Vec::from_iter(files.iter().filter_map(|row| row.first()));
    let Some(first) = files.iter().position(|file| *file == applied_file) else {
        return Err(delayed);
    };
    let mut from = FILE_START.max(*position);
    for file in &files[first..] {
        world.progress(&format!("Searching {file} for transactions without GTIDs"));
        if has_anonymous(world, &upstream.server, file, from)? {
            return Err(delayed);
        }
        from = FILE_START;
    }
    Ok(())
}

fn has_anonymous(
    world: &mut dyn World,
    server: &Server,
    file: &str,
    mut from: u64,
) -> Result<bool, Error> {
    loop {
        let query = format!(
            "SHOW BINLOG EVENTS IN {} FROM {from} LIMIT {PAGE_EVENTS}",
            quoted(file)
        );
        let events = on(world, server).rows(&query)?;
        if events
            .iter()
            .any(|event| event.get(2).is_some_and(|kind| kind == "Anonymous_Gtid"))
        {
            return Ok(true);
        }
        let Some(last) = events.last().filter(|_| events.len() >= PAGE_EVENTS) else {
            return Ok(false);
        };
        // An event's end has only 32 bits. Its start makes no progress within a compressed transaction.
        let mut offsets = [1, 4]
            .into_iter()
            .filter_map(|column| last.get(column)?.parse().ok());
        from = offsets
            .find(|offset| *offset > from)
            .ok_or_else(|| SessionError::unreadable(server, format!("{file} at {from}")))?;
    }
}
