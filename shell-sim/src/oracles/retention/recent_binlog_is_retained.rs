//! Checks that a purge by time removes no transaction that was committed after the cutoff, even if one
//! clock is wrong or the source has changed (docs/internals/purge.md).

use kingbus_base::types::Index;

use crate::oracles::{OneHistory, Violation};

/// Checks a purge of everything before entry `first`. `cutoff_s` is in seconds since the Unix epoch.
pub fn recent_binlog_is_retained(
    first: Index,
    cutoff_s: u64,
    history: &OneHistory,
) -> Result<(), Violation> {
    let purged = history
        .transactions()
        .iter()
        .take_while(|one| one.index < first);
    let Some(young) = purged.max_by_key(|one| one.written_s()) else {
        return Ok(());
    };
    match young.written_s().saturating_sub(cutoff_s) {
        0 => Ok(()),
        early_s => {
            let text = format!("{} is purged {early_s} s early", young.recipe.gtid);
            Err(Violation::new("recent_binlog_is_retained", text))
        }
    }
}
