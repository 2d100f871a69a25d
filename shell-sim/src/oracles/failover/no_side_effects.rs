//! Checks that visits neither misdate anything nor lock kingbus's account (docs/internals/failover.md).

use crate::engine::Env;
use crate::models::fleet::{KINGBUS, ServerId};
use crate::models::server::Change;
use crate::oracles::Verdict;

const ORACLE: &str = "no_side_effects";

/// A common value of `FAILED_LOGIN_ATTEMPTS`.
const FAILED_LOGINS_MAX: u32 = 10;

pub(crate) fn check_logins(env: &Env<'_>, server: ServerId) -> Verdict {
    let failed = env.servers[server].mysql.accounts[KINGBUS].failed_logins;
    require!(failed < FAILED_LOGINS_MAX, "{server} locks the account");
    Ok(())
}

pub(crate) fn check_change(server: ServerId, change: &Change) -> Verdict {
    let is_misdated = matches!(change, Change::Misdated(_));
    require!(!is_misdated, "{change:?} on {server}");
    Ok(())
}
