//! Guarantee 6 of docs/internals/failover.md: kingbus leaves other channels alone, and changes nothing on a
//! member of a group.

use crate::engine::Env;
use crate::models::fleet::{FOREIGN_CHANNEL, KINGBUS, ServerId};
use crate::models::server::Change;
use crate::oracles::Verdict;

const ORACLE: &str = "only_our_channel_changes";

pub(crate) fn check(env: &Env<'_>, server: ServerId, user: &str, change: &Change) -> Verdict {
    if matches!(change, Change::Channel(name) if name == FOREIGN_CHANNEL)
        || env.servers[server].mysql.group.is_some()
    {
        require!(user != KINGBUS, "kingbus changes {change:?} on {server}");
    }
    Ok(())
}
