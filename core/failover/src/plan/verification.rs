//! Keeps a server verifying its source, although a promotion removes the channel that has those options.

use kingbus_log::state::failover_state::Server;
use kingbus_log::state::safeguards::SafeguardChange;
use kingbus_mysql::{Action, Channel, Threads};

use super::Planner;

impl Planner<'_> {
    /// Notes how each server verifies kingbus. The CA for another server stands in until that is known, so
    /// that an attachment fails rather than does without verification.
    pub(super) fn record_channel_cas(&mut self) {
        let topology = self.topology();
        let mut observed = Vec::new();
        for (server, watch) in topology.servers {
            let channel = watch
                .current()
                .and_then(|seen| topology.own_channel(server, seen));
            let is_known = watch.channel_ca.is_some()
                || self.view.safeguards().channel_cas.contains_key(server);
            let is_relevant = |one: &&Channel| {
                topology.is_from_store(one) || !is_known && topology.verifies_other_server(one)
            };
            if let Some(channel) = channel.filter(is_relevant) {
                observed.push((server.clone(), channel.ca.clone()));
            }
        }
        for (server, ca) in observed {
            if let Some(watch) = self.state.servers.get_mut(&server) {
                watch.channel_ca.clone_from(&ca);
            }
            let recorded = self.view.safeguards().channel_cas.get(&server);
            if self.view.applied.stores_cas() && recorded != ca.as_ref() {
                self.propose_safeguard(SafeguardChange::ChannelCa(server, ca));
            }
        }
    }

    /// Restores the server's verification wherever the actions point `channel`, or a new one, at this node.
    pub(super) fn with_verification(
        &self,
        server: &Server,
        channel: Option<&Channel>,
        actions: Vec<Action>,
    ) -> Vec<Action> {
        let observed = self.watch(server).and_then(|one| one.channel_ca.as_ref());
        let Some(ca) = self.view.safeguards().channel_cas.get(server).or(observed) else {
            return actions;
        };
        // An earlier visit may have ended right after it created the channel.
        let mut is_due = channel.is_some_and(|one| {
            one.has_our_options && one.source_uuid.is_none() && !one.receiver && one.ca.is_none()
        });
        let mut all = Vec::new();
        for action in actions {
            if let Action::Start(name, Threads::Both | Threads::Receiver) = &action
                && std::mem::take(&mut is_due)
            {
                all.push(Action::Verify(name.clone(), ca.clone()));
            }
            is_due |= matches!(action, Action::Attach(_) | Action::Redirect { .. });
            all.push(action);
        }
        all
    }
}
