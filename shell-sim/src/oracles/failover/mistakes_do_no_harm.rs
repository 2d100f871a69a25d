//! Checks that a wrong address neither changes an unrelated server nor takes kingbus off a working source
//! (docs/internals/failover.md).

use kingbus_mysql::Visit;

use crate::engine::Env;
use crate::models::fleet::{KINGBUS, ServerId};
use crate::oracles::Verdict;

const ORACLE: &str = "mistakes_do_no_harm";

pub(crate) fn check_unrelated_visit(visit: &Visit) -> Verdict {
    let change = &visit.change;
    require!(change.is_none(), "an unrelated server gets {change:?}");
    Ok(())
}

/// Checks a server that `kingbus source set` accepts while the source works.
pub(crate) fn check_admitted_source(env: &Env<'_>, server: ServerId) -> Verdict {
    let mysql = &env.servers[server].mysql;
    let is_observable = mysql.is_up() && mysql.accounts[KINGBUS].failed_logins == 0;
    let mut receivers = mysql.channels.iter().filter(|channel| channel.receiver);
    let may_relay = mysql.group.is_some()
        || receivers
            .any(|channel| !channel.host.starts_with("node") || channel.source_uuid.is_none());
    let may_deliver = mysql.is_writable() || may_relay;
    require!(
        may_deliver || !is_observable,
        "{server} is accepted as the source, but has nothing to deliver"
    );
    Ok(())
}
