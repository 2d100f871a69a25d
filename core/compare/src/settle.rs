//! Decides for each suspect whether it is equal or different.

use std::collections::BTreeMap;

use kingbus_schema::exact_pattern;

use crate::definition::{Cascades, Definition};
use crate::error::Error;
use crate::replay::{Replay, RowHistory};
use crate::report::{Mismatch, RowDifference};
use crate::scan::Suspect;
use crate::servers::{Reads, Servers};
use crate::values::{RowId, Selected, Value};
use crate::world::Side;

/// A table is given up after this many differences.
pub(crate) const DIFFERENCES_MAX: usize = 1_000;

/// One round holds this many values from each of its reads.
const VALUES_MAX: usize = 1 << 18;

/// One statement looks up at most this many keys, within this length unless a key is longer.
const LOOKUP_KEYS_MAX: usize = 500;
const LOOKUP_BYTES_MAX: usize = 512 << 10;

/// The rows with one ID. Only a table without a key can have several, and their values are summed.
#[derive(Debug, Default, PartialEq, Eq)]
struct Copies {
    count: u64,
    values: Vec<Value>,
}

type Found = BTreeMap<RowId, Copies>;

struct Pending {
    suspect: Suspect,
    /// Whether an earlier round has found it different. Cascades that undo each other can mislead one.
    has_differed: bool,
}

enum Outcome {
    Equal,
    Different(Mismatch),
    /// What keeps changing the row.
    Unsettled(&'static str),
}

/// Settles the suspects of one table.
pub(crate) struct Settlement<'a> {
    definitions: &'a [Definition; 2],
    cascades: Option<Cascades>,
    pub(crate) differences: Vec<RowDifference>,
    /// Why it has given up on some rows.
    pub(crate) unsettled: Option<String>,
}

impl<'a> Settlement<'a> {
    pub(crate) fn new(definitions: &'a [Definition; 2]) -> Settlement<'a> {
        Settlement {
            definitions,
            cascades: None,
            differences: Vec::new(),
            unsettled: None,
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.differences.len() >= DIFFERENCES_MAX
    }

    pub(crate) fn settle(
        &mut self,
        servers: &mut Servers<'_>,
        suspects: BTreeMap<RowId, Suspect>,
    ) -> Result<(), Error> {
        let group = VALUES_MAX / self.definitions[0].ordinals.len().max(8);
        let mut waiting = suspects.into_iter();
        while waiting.len() > 0 && !self.is_full() {
            let pending = waiting.by_ref().take(group).map(|(id, suspect)| {
                let has_differed = false;
                (
                    id,
                    Pending {
                        suspect,
                        has_differed,
                    },
                )
            });
            self.settle_group(servers, pending.collect())?;
        }
        Ok(())
    }

    fn settle_group(
        &mut self,
        servers: &mut Servers<'_>,
        mut pending: BTreeMap<RowId, Pending>,
    ) -> Result<(), Error> {
        let mut retry = servers.retry();
        while !pending.is_empty() && !self.is_full() {
            let count = pending.len();
            let mut is_advancing = false;
            let mut cause = "";
            for (id, outcome) in self.round(servers, &pending)? {
                let mut row = pending.remove(&id).expect("only pending rows are read");
                match outcome {
                    Outcome::Equal => continue,
                    Outcome::Different(mismatch) if row.has_differed => {
                        let key = row.suspect.label;
                        self.differences.push(RowDifference { key, mismatch });
                        continue;
                    }
                    Outcome::Different(_) => {
                        is_advancing = true;
                        row.has_differed = true;
                    }
                    Outcome::Unsettled(reason) => cause = reason,
                }
                pending.insert(id, row);
            }
            if is_advancing || pending.len() < count {
                retry.renew(servers);
            } else if !retry.pause(servers) {
                self.unsettled = Some(format!("{count} row(s) kept changing, because of {cause}"));
                break;
            }
        }
        Ok(())
    }

    fn round(
        &mut self,
        servers: &mut Servers<'_>,
        pending: &BTreeMap<RowId, Pending>,
    ) -> Result<Vec<(RowId, Outcome)>, Error> {
        let definition = &self.definitions[0];
        let reads = servers.read_both(|servers, side| {
            read(servers, side, &self.definitions[side as usize], pending)
        })?;
        let is_equal = |id: &RowId| {
            [&reads.before, &reads.after]
                .iter()
                .any(|source| source.get(id) == reads.replica.get(id))
        };
        let mut outcomes: Vec<_> = pending
            .keys()
            .filter(|id| is_equal(id))
            .map(|id| (*id, Outcome::Equal))
            .collect();
        if outcomes.len() == pending.len() {
            return Ok(outcomes);
        }
        let cascades = match &mut self.cascades {
            Some(cascades) => cascades,
            unknown => unknown.insert(definition.cascades(servers)?),
        };
        let mut replay = Replay::new(definition, cascades);
        for id in pending.keys().filter(|id| !is_equal(id)) {
            let history = RowHistory::new(
                definition.ordinals.len(),
                values(&reads.before, *id),
                values(&reads.replica, *id),
            );
            replay.histories.insert(*id, history);
        }
        let name = definition.name();
        let tables: Vec<String> = cascades.keys().chain([&name]).map(exact_pattern).collect();
        servers.changes(&reads.bracket, &tables.join(","), &mut |line| {
            replay.take(line)
        })?;
        outcomes.extend(
            replay
                .histories
                .keys()
                .map(|id| (*id, judge(definition, &reads, &replay, *id))),
        );
        Ok(outcomes)
    }
}

fn values(found: &Found, id: RowId) -> Option<&[Value]> {
    found.get(&id).map(|copies| &copies.values[..])
}

/// Judges a row that is unlike both of the source's reads.
fn judge(definition: &Definition, reads: &Reads<Found>, replay: &Replay<'_>, id: RowId) -> Outcome {
    const WRITES: Outcome = Outcome::Unsettled("constant writes");
    let history = &replay.histories[&id];
    let [before, replica, after] =
        [&reads.before, &reads.replica, &reads.after].map(|found| found.get(&id));
    let count = |copies: Option<&Copies>| copies.map_or(0, |copies| copies.count);
    if history.has_matched && definition.layout.has_key() {
        return Outcome::Equal;
    } else if let Some(uncertainty) = replay.uncertainty {
        return Outcome::Unsettled(uncertainty);
    } else if definition
        .identity()
        .iter()
        .any(|at| replay.cascaded.contains(at))
    {
        return Outcome::Unsettled("foreign key cascades");
    } else if history.is_inserted_or_deleted || count(before) != count(after) {
        return WRITES;
    }
    let (before, replica, after) = match (before, replica, after) {
        (Some(before), Some(replica), Some(after)) if before.count == replica.count => {
            (before, replica, after)
        }
        _ if count(replica) < count(before) => return Outcome::Different(Mismatch::Missing),
        _ => return Outcome::Different(Mismatch::Extra),
    };
    let is_constant = |at: usize| {
        before.values[at] == after.values[at]
            && !history.written.contains(&at)
            && !replay.cascaded.contains(&at)
    };
    let columns = definition.layout.table().columns.iter().enumerate();
    let different =
        columns.filter(|(at, _)| is_constant(*at) && before.values[*at] != replica.values[*at]);
    let names: Vec<String> = different.map(|(_, column)| column.name.clone()).collect();
    if names.is_empty() {
        return WRITES;
    }
    Outcome::Different(Mismatch::Columns(names))
}

fn read(
    servers: &mut Servers<'_>,
    side: Side,
    definition: &Definition,
    pending: &BTreeMap<RowId, Pending>,
) -> Result<Found, Error> {
    let mut found = Found::new();
    for statement in statements(definition, pending) {
        servers.world.select(side, &statement)?;
        let mut rows = 0;
        let mut result = Ok(());
        servers.fetch_all(side, &mut |row| {
            rows += 1;
            if result.is_ok() {
                result = add(&mut found, definition, pending, row);
            }
        })?;
        result?;
        servers.throttle(rows);
    }
    Ok(found)
}

fn add(
    found: &mut Found,
    definition: &Definition,
    pending: &BTreeMap<RowId, Pending>,
    row: &[u8],
) -> Result<(), Error> {
    let row = Selected::parse(definition, row)?;
    let id = row.id()?;
    if !pending.contains_key(&id) {
        return Ok(());
    }
    let copies = found.entry(id).or_default();
    let values = row.values()?;
    // Two lookups can return one row, if its collation takes their keys for equal.
    if copies.count == 0 || definition.layout.has_key() {
        *copies = Copies { count: 1, values };
        return Ok(());
    }
    copies.count += 1;
    for (sum, value) in copies.values.iter_mut().zip(values) {
        sum.stored = sum.stored.wrapping_add(value.stored);
    }
    Ok(())
}

fn statements(definition: &Definition, pending: &BTreeMap<RowId, Pending>) -> Vec<String> {
    let layout = &definition.layout;
    if !layout.has_key() {
        return vec![layout.scan(0).sql];
    }
    let conditions: Vec<&str> = pending
        .values()
        .map(|row| &*row.suspect.condition)
        .collect();
    let longest = conditions
        .iter()
        .map(|condition| condition.len())
        .max()
        .unwrap_or(1);
    let keys = (LOOKUP_BYTES_MAX / longest).clamp(1, LOOKUP_KEYS_MAX);
    conditions
        .chunks(keys)
        .map(|some| layout.lookup(some))
        .collect()
}
