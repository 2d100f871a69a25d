//! Promise 3, for binlog coordinates: checks that, in file listings, searches and dumps by
//! position, each transaction has the same file and position as on the source.

use kingbus_api::search::FoundTransaction;
use kingbus_base::types::Index;
use kingbus_binlog::event::{Header, kind};
use kingbus_binlog::gtid::GtidSet;
use kingbus_node::io::ListedFile;

use crate::oracles::{OneHistory, Violation};

/// Checks a file listing. `applied` is the node's applied index at the time of the request, and
/// `first` is its current first entry.
pub fn files_are_true(
    files: &[ListedFile],
    (first, applied): (Index, Index),
    history: &OneHistory,
) -> Result<(), Violation> {
    let kept: Vec<_> = files
        .iter()
        .filter(|listed| listed.file.first >= first)
        .collect();
    for (listed, ordinal) in kept
        .iter()
        .zip(kept.first().map_or(0, |listed| listed.file.ordinal)..)
    {
        let mut due = GtidSet::new();
        for stored in history
            .transactions()
            .iter()
            .filter(|stored| stored.file == ordinal)
        {
            if stored.index <= applied || stored.end() <= listed.bytes {
                due.add(stored.recipe.gtid);
            }
        }
        if history.files.ordinal_of(&listed.file.name) != Some(ordinal) || listed.gtids != due {
            let (name, gtids, bytes) = (&listed.file.name, &listed.gtids, listed.bytes);
            return wrong(format!(
                "{name} with '{gtids}' in {bytes} bytes, and file {ordinal} has '{due}'"
            ));
        }
    }
    Ok(())
}

/// Checks the result of a search for the stored transaction at index `at`.
pub fn found_is_true(
    found: &FoundTransaction,
    at: usize,
    history: &OneHistory,
) -> Result<(), Violation> {
    let due = &history.transactions()[at];
    let place = (
        history.files.ordinal_of(&found.file),
        found.position,
        found.position + found.bytes,
    );
    let mut all = history.transactions().iter().enumerate();
    let is_behind =
        all.all(|(other, stored)| found.before.contains(&stored.recipe.gtid) == (other < at));
    match found.gtid == due.recipe.gtid
        && place == (Some(due.file), due.start, due.end())
        && is_behind
    {
        true => Ok(()),
        false => wrong(format!(
            "{} at {} is found as {found:?}",
            due.recipe.gtid, due.start
        )),
    }
}

/// Checks a search by time on a node whose log starts at entry `first`. If commit times are
/// monotonic, the result must be the first transaction at or after that time. Otherwise it may be
/// any such transaction.
pub fn found_by_time_is_true(
    found: &FoundTransaction,
    us: u64,
    first: Index,
    history: &OneHistory,
) -> Result<(), Violation> {
    let all = history.transactions();
    let Some(at) = all.iter().position(|one| one.recipe.gtid == found.gtid) else {
        return wrong(format!("{found:?} is not in the store"));
    };
    let kept = all.partition_point(|one| one.index < first);
    let times: Vec<u64> = all[kept..].iter().map(|one| one.committed_us()).collect();
    let is_first = !times.is_sorted() || kept + times.partition_point(|time| *time < us) == at;
    let number = history.purged().count() + at as u64 + 1;
    if is_first
        && (!found.is_first || at == kept)
        && us <= found.committed_us
        && (found.committed_us, found.scn.number()) == (all[at].committed_us(), number)
    {
        return found_is_true(found, at, history);
    }
    wrong(format!("time {us} is found as {found:?}, number {number}"))
}

/// Checks the events received so far in a dump by position. `due` holds the expected bytes, or
/// `None` if no event starts at that position. Returns whether all of them have arrived.
pub fn dump_is_true(mut events: &[u8], due: Option<&[u8]>) -> Result<bool, Violation> {
    for first in [kind::ROTATE, kind::FORMAT_DESCRIPTION] {
        match Header::parse(events) {
            Some(head) if head.kind == first => events = &events[head.len as usize..],
            _ => {
                return wrong(format!(
                    "a dump by position starts without an event of kind {first}"
                ));
            }
        }
    }
    match due {
        Some(due) if events.starts_with(due) => Ok(true),
        Some(due) if due.starts_with(events) => Ok(false),
        Some(_) | None => wrong("a dump by position returns unexpected bytes".to_owned()),
    }
}

/// Reports that a node refused a valid position.
pub fn place_is_refused(text: &str) -> Result<(), Violation> {
    wrong(format!("a valid position is refused: {text}"))
}

fn wrong<T>(text: String) -> Result<T, Violation> {
    Err(Violation::new("positions_match_the_source", text))
}
