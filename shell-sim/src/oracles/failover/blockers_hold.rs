//! Checks that a server in maintenance is neither changed nor promoted, and that one without a table of the
//! source is promoted only by force (docs/internals/failover-steps.md).

use kingbus_failover::Task;
use kingbus_log::state::intents::{Cause, Operation};
use kingbus_log::state::safeguards::SafeguardChange;

use super::{Facts, PerServer};
use crate::engine::Env;
use crate::models::fleet::{Quirk, ServerId, UNRELATED_HOST};
use crate::oracles::Verdict;

const ORACLE: &str = "blockers_hold";

/// Without other faults, a missing table is reported within this time.
const REPORT_US: u64 = 40_000_000;

#[derive(Default)]
pub(crate) struct Blockers {
    is_in_maintenance: PerServer<bool>,
    missing_tables: PerServer<Option<MissingTable>>,
    /// When the latest switchover was requested.
    requested_us: Option<u64>,
}

struct MissingTable {
    since_us: u64,
    /// Whether kingbus may list the tables, and lag cannot explain this one's absence.
    is_evident: bool,
    is_reported: bool,
}

impl MissingTable {
    fn can_be_found(&self, facts: &Facts) -> bool {
        self.is_evident && facts.disturbed_us.max(facts.tenure.since_us) < self.since_us
    }
}

impl Blockers {
    pub(crate) fn table_dropped(&mut self, env: &Env<'_>, server: ServerId, is_steady: bool) {
        let host = &env.servers[server];
        let is_listed = !host.has(Quirk::MinimalGrants)
            && !env.servers[env.servers.primary].has(Quirk::MinimalGrants);
        let is_replicating = host
            .mysql
            .channels
            .iter()
            .any(|one| one.is_connected && one.applier);
        let has_caught_up = host
            .mysql
            .executed()
            .contains_set(env.oracles.history.executed());
        self.missing_tables[server.0] = Some(MissingTable {
            since_us: env.now_us,
            is_evident: is_steady && is_listed && is_replicating && has_caught_up,
            is_reported: false,
        });
    }

    pub(crate) fn table_restored(&mut self, server: ServerId) {
        self.missing_tables[server.0] = None;
    }

    pub(crate) fn switchover_requested(&mut self, env: &Env<'_>) {
        self.requested_us = Some(env.now_us);
    }

    pub(crate) fn committed(&mut self, facts: &Facts, change: &SafeguardChange) {
        match change {
            SafeguardChange::Maintenance(server, is_on) => {
                let server = ServerId::at(&server.host);
                self.is_in_maintenance[server.0] = *is_on && server != facts.source;
            }
            SafeguardChange::MissingTables(server, tables) if !tables.is_empty() => {
                if let Some(missing) = &mut self.missing_tables[ServerId::at(&server.host).0] {
                    missing.is_reported = true;
                }
            }
            _ => {}
        }
    }

    pub(crate) fn is_in_maintenance(&self, server: ServerId) -> bool {
        self.is_in_maintenance[server.0]
    }

    pub(crate) fn tick(&self, env: &Env<'_>, facts: &Facts) -> Verdict {
        for (server, missing) in env.servers.ids().zip(&self.missing_tables) {
            let is_overlooked = missing.as_ref().is_some_and(|missing| {
                let is_due = env.now_us > missing.since_us + REPORT_US;
                is_due && missing.can_be_found(facts) && !missing.is_reported
            });
            require!(!is_overlooked, "the missing table of {server} is not found");
        }
        Ok(())
    }

    /// Checks a task that the current leader permits.
    pub(crate) fn check_permit(&self, task: &Task) -> Verdict {
        if let Task::Visit(server, _) = task
            && server.host != UNRELATED_HOST
        {
            let server = ServerId::at(&server.host);
            let is_allowed = !self.is_in_maintenance(server);
            require!(is_allowed, "{server} is changed during its maintenance");
        }
        Ok(())
    }

    /// Checks the target of an operation that has just started.
    pub(crate) fn check_choice(&self, facts: &Facts, operation: &Operation) -> Verdict {
        let target = ServerId::at(&operation.to.host);
        let is_exempt = operation.force || !operation.promotes || target == facts.source;
        let Some(missing) = self.missing_tables[target.0]
            .as_ref()
            .filter(|_| !is_exempt)
        else {
            return Ok(());
        };
        let is_compared = operation.cause == Cause::Switchover
            && missing.can_be_found(facts)
            && self.requested_us > Some(missing.since_us);
        let is_allowed = !missing.is_reported && !is_compared;
        require!(
            is_allowed,
            "{target} is chosen although it is missing a table"
        );
        Ok(())
    }

    pub(crate) fn check_new_source(&self, server: ServerId) -> Verdict {
        let is_allowed = !self.is_in_maintenance(server);
        require!(
            is_allowed,
            "{server} becomes the source during its maintenance"
        );
        Ok(())
    }
}
