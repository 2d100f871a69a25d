//! Where a reader goes on that names the last transaction that it has.

use kingbus_api::dump::DumpRequest;
use kingbus_api::search::FoundTransaction;
use kingbus_api::status::Status;
use kingbus_base::planted::{Bug, planted};
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;

/// Without changes a reader hears of the clock so often.
pub const HEARTBEAT_MS: u64 = 1_000;

/// Why it cannot go on there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoPlace {
    /// This node has not come so far.
    Ahead(String),
    /// What follows is gone.
    Purged(String),
    /// The store has another transaction there.
    Diverged(String),
}

/// The transactions up to this one. None: it has to be found first, for [`behind_found`].
pub fn behind(status: &Status, scn: Scn) -> Result<Option<GtidSet>, NoPlace> {
    let (first, last) = (status.first_scn, status.scn);
    if scn.number() > last.number() || scn.generation() > last.generation() {
        Err(NoPlace::Ahead(format!(
            "there is no transaction with scn {scn} yet: the last has {last}"
        )))
    } else if scn == last {
        Ok(Some(status.executed.clone()))
    } else if scn.number() + 1 == first.number() {
        Ok(Some(status.purged.clone()))
    } else if scn.number() < first.number() {
        let text = format!(
            "what follows scn {scn} is purged: the first transaction that is there has {first}"
        );
        Err(NoPlace::Purged(text))
    } else {
        Ok(None)
    }
}

/// The same, when the transaction of that number was found.
pub fn behind_found(scn: Scn, found: FoundTransaction) -> Result<GtidSet, NoPlace> {
    if found.scn.generation() > scn.generation() {
        return Err(NoPlace::Diverged(format!(
            "the transaction with scn {scn} is not in the store: another source was followed before it came. \
             Begin behind the GTIDs that you have"
        )));
    }
    let mut executed = found.before;
    if !planted(Bug::ConsumerRepeats) {
        executed.add(found.gtid);
    }
    Ok(executed)
}

/// The dump of a reader that has these transactions; with `non_block` it ends behind what there is.
pub fn request(client: &str, executed: GtidSet, non_block: bool) -> DumpRequest {
    DumpRequest {
        executed,
        place: None,
        by_gtid: true,
        uuid: None,
        server_id: 0,
        client: client.to_owned(),
        non_block,
        heartbeat_ms: HEARTBEAT_MS,
        heartbeat_v2: false,
        checksum: true,
        clock: true,
        over_holes: false,
    }
}
