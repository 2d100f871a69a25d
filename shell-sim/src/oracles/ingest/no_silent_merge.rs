//! Promise 6: checks that histories are never merged silently. A store replicates only from a
//! source that has all stored transactions and has not purged any that the store needs.

use kingbus_api::facts::SourceFacts;
use kingbus_binlog::gtid::GtidSet;

use crate::models::source::Source;
use crate::oracles::{OneHistory, Violation};

/// Checks a dump request from a node with `executed` against the `facts` that the source reported
/// on connect. The source may be missing only GTIDs in `doubtful`.
pub fn no_silent_merge(
    source: u64,
    facts: Option<&SourceFacts>,
    executed: &GtidSet,
    doubtful: &GtidSet,
) -> Result<(), Violation> {
    let Some(facts) = facts else {
        return Err(Violation::new("no_silent_merge", "a dump before the login"));
    };
    let mut lacking = executed.minus(&facts.executed);
    lacking.subtract(&facts.owned);
    lacking.subtract(&doubtful.intersection(&facts.purged));
    let needed = facts.purged.minus(executed);
    if lacking.is_empty() && needed.is_empty() {
        return Ok(());
    }
    let text = format!(
        "replicating from source {source}, which is missing '{lacking}' and has purged '{needed}'"
    );
    Err(Violation::new("no_silent_merge", text))
}

/// Why it is no violation that the store continues from a source whose history differs from its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Excuse {
    /// An operator configured it as a replacement, or again after a refusal.
    Trusted,
    /// It is the limit that the manual states for promise 6.
    Undetectable,
    /// The new source replicated directly from a MariaDB server that had lost them and reused the numbers.
    PromotedFork,
}

/// Checks that the store continues from a source that has lost or replaced the stored transactions
/// `diverged`. `lost` is what any server has lost.
pub(crate) fn check_divergence(
    diverged: &GtidSet,
    lost: &GtidSet,
    source: &Source,
    history: &OneHistory,
) -> Result<Excuse, Violation> {
    if !history.files.last_is_from(source) {
        if !source.is_mariadb() || history.is_ahead_of(source) {
            return Ok(Excuse::Trusted);
        }
        if lost.contains_set(diverged) {
            return Ok(Excuse::PromotedFork);
        }
        return Err(merged(diverged, source));
    }
    let last = history.transactions().last().expect("one has diverged");
    let (gtid, version) = (last.recipe.gtid, history.version_at(last.index));
    let is_comparable = gtid.tsid.uuid.server() == source.uuid()
        && history.files.are_of(source, last.file)
        && !source.purged().contains(&gtid)
        && (last.whole || version >= 3);
    let own = diverged.of_uuid(source.uuid());
    let starts_a_file = |previous: &GtidSet| {
        previous.contains_set(&own) && history.executed().contains_set(previous)
    };
    if version < 2
        || !is_comparable
            && source
                .files()
                .iter()
                .any(|file| starts_a_file(&file.previous))
    {
        return Ok(Excuse::Undetectable);
    }
    Err(merged(diverged, source))
}

fn merged(diverged: &GtidSet, source: &Source) -> Violation {
    let text = format!(
        "replicating from source {}, although it has lost or replaced {diverged}",
        source.number
    );
    Violation::new("no_silent_merge", text)
}
