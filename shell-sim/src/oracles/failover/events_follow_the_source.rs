//! Checks that a new source runs the scheduled events that the first one ran, and no others
//! (docs/internals/failover.md).

use kingbus_api::alert::Kind;
use kingbus_api::status::Status;
use kingbus_mysql::EventStatus;

use crate::engine::Env;
use crate::models::fleet::{Quirk, ServerId};
use crate::oracles::Verdict;

const ORACLE: &str = "events_follow_the_source";

/// The events of the first source.
pub(crate) const ENABLED: &str = "nightly";
pub(crate) const DISABLED: &str = "obsolete";

pub(crate) fn check_enabled(env: &mut Env<'_>, server: ServerId, name: &str) -> Verdict {
    env.probes.hit("event_enabled");
    require!(name == ENABLED, "{name} was disabled, and runs on {server}");
    let is_primary = server == env.servers.primary;
    require!(is_primary, "{name} runs on {server}, which is no primary");
    Ok(())
}

/// Checks the primary after the faults. Without the `EVENT` privilege, kingbus cannot see its events.
pub(crate) fn check_primary(env: &Env<'_>, status: &Status) -> Verdict {
    let host = &env.servers[env.servers.primary];
    let is_missing = host.mysql.events.get(ENABLED) == Some(&EventStatus::Replicated);
    let is_known = !is_missing || is_reported(status) || host.has(Quirk::MinimalGrants);
    require!(is_known, "{ENABLED} does not run, and no alert says so");
    Ok(())
}

pub(crate) fn is_reported(status: &Status) -> bool {
    let mut alerts = status.alerts.iter();
    alerts.any(|alert| alert.name == Kind::EventsDisabled.name())
}
