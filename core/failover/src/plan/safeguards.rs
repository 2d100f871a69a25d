//! Keeps the replicated safeguards in line with the observations.

use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::Persisted;
use kingbus_log::state::safeguards::{Quarantine, SafeguardChange};
use kingbus_mysql::{Action, Observation, Privilege};
use tracing::debug;

use super::Planner;
use super::redate::ROLE;
use crate::integrity::Account;
use crate::reconciler::Proposal;

impl Planner<'_> {
    /// Resumes ingest and failover after a recovery, unless the servers contradict the log.
    pub(super) fn confirm_source(&mut self) {
        let topology = self.topology();
        if topology.recovery_conflict().is_some() {
            return;
        }
        let doubts: Vec<_> = topology
            .others()
            .filter_map(|(server, watch)| {
                Some((server.clone(), topology.recovery_doubt(server, watch)?))
            })
            .collect();
        for (server, doubt) in doubts {
            self.log(true, format!("Resuming ingest. {doubt}"));
            self.propose_safeguard(SafeguardChange::Unchecked(server, true));
        }
        self.propose_safeguard(SafeguardChange::ConfirmSource);
    }

    pub(super) fn record_quarantines(&mut self) {
        self.record_channel_cas();
        let safeguards = self.view.safeguards();
        let topology = self.topology();
        let mut changes = Vec::new();
        for (server, watch) in topology.servers {
            if let Some(seen) = watch.current()
                && self.view.applied.needs_uuid(server, seen.uuid)
            {
                changes.push(SafeguardChange::Identified(server.clone(), seen.uuid));
            }
            let missed = topology.promoted_without(server);
            if missed.as_ref() != safeguards.promoted_without.get(server)
                && self.view.applied.stores_promotion_facts()
            {
                changes.push(SafeguardChange::PromotedWithout(server.clone(), missed));
            }
            let missing = topology.missing_tables(server);
            if missing != safeguards.missing_tables(server) {
                changes.push(SafeguardChange::MissingTables(
                    server.clone(),
                    missing.to_vec(),
                ));
            }
            if safeguards.unchecked.contains(server)
                && topology.recovery_doubt(server, watch).is_none()
            {
                changes.push(SafeguardChange::Unchecked(server.clone(), false));
            }
            if safeguards.held_back.contains(server) && topology.is_released(server, watch) {
                changes.push(SafeguardChange::Released(server.clone()));
            }
            let wanted = match watch.current() {
                Some(seen) => topology.quarantine(server, seen),
                None if watch.was_reset => Some(Quarantine::Reset),
                None if topology.has_lost_account(server) => Some(Quarantine::AccountLost),
                None if safeguards.has_lost_account(server) => None,
                None => continue,
            };
            if wanted.as_ref() != safeguards.quarantined.get(server) {
                changes.push(SafeguardChange::Quarantine(server.clone(), wanted));
            }
        }
        for change in changes {
            self.propose_safeguard(change);
        }
        // From here on the log decides, where an operator can overrule it.
        for (server, watch) in &mut self.state.servers {
            watch.was_reset &= !safeguards.was_reset(server);
            if watch.account == Account::Lost && safeguards.has_lost_account(server) {
                watch.account = Account::Unknown;
            }
        }
    }

    /// Whether the source's options decide how it restarts, because kingbus would make it writable again. A
    /// persisted `read_only = OFF` would override them even after it has been replaced.
    pub(super) fn leaves_role_to_options(&self) -> bool {
        self.view.policy().promotes
    }

    /// Removes the source's persisted role under `--promote`, and restores it when that policy ends.
    pub(super) fn align_persisted_role(&mut self, source: &Server, seen: &Observation) {
        let identity = self.view.applied.catalog.identity.as_ref();
        let may_persist = identity.is_some_and(|identity| identity.server_uuid == seen.uuid)
            && seen.group.is_none()
            && seen.has(Privilege::SystemVariablesAdmin);
        let Some(persisted) = seen
            .persisted_read_only()
            .filter(|_| may_persist && seen.is_writable())
        else {
            return;
        };
        let is_recorded = self.view.safeguards().is_role_unpersisted;
        let unpersists = self.leaves_role_to_options();
        if !unpersists && !is_recorded {
            return;
        }
        let actions = role_actions(persisted, unpersists);
        if actions.is_empty() {
            if !unpersists && self.settle(source).is_some() {
                self.propose_safeguard(SafeguardChange::RoleUnpersisted(false));
            }
        } else if !is_recorded {
            self.propose_safeguard(SafeguardChange::RoleUnpersisted(true));
        } else if self.settle(source).is_some() {
            self.change(source, seen, actions);
        }
    }

    pub(super) fn propose_safeguard(&mut self, change: SafeguardChange) {
        debug!(?change, "proposing a safeguard");
        self.propose(Proposal::Safeguard(change));
    }
}

/// Neither action changes a running value, which an operator may be setting at this moment.
fn role_actions(persisted: Persisted, unpersists: bool) -> Vec<Action> {
    let values = [persisted.super_read_only, persisted.read_only];
    let action = |(name, value)| match value {
        Some(false) if unpersists => Some(Action::Unpersist(name)),
        // A later OFF would override the ON that an operator has persisted in the other variable.
        None if !unpersists && !values.contains(&Some(true)) => Some(Action::Repersist(name)),
        Some(_) | None => None,
    };
    ROLE.into_iter().zip(values).filter_map(action).collect()
}
