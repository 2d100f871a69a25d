//! Guarantee 3 of docs/internals/failover.md: neither the store nor a new source has a transaction that the
//! primary did not have.

use kingbus_binlog::gtid::GtidSet;

use super::one_server_is_writable::Fences;
use crate::engine::Env;
use crate::models::fleet::ServerId;
use crate::oracles::Verdict;

const ORACLE: &str = "no_errant_transaction_spreads";

pub(crate) fn check_promotion(env: &Env<'_>, fences: &Fences, promoted: ServerId) -> Verdict {
    // kingbus cannot have seen what a server has taken since it forgot its fence.
    let visible = fences.forgotten(promoted).before.as_ref();
    let visible = visible.unwrap_or(env.servers[promoted].mysql.logged());
    let errant = visible.minus(env.servers[env.servers.primary].mysql.logged());
    require!(errant.is_empty(), "{promoted} is promoted with {errant}");
    Ok(())
}

pub(crate) fn check_stored(env: &Env<'_>, gtids: &GtidSet) -> Verdict {
    let errant = gtids.minus(env.servers[env.servers.primary].mysql.logged());
    require!(errant.is_empty(), "the cluster stores {errant}");
    Ok(())
}
