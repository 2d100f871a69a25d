//! Chooses the actions that point an existing channel at this node.

use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::Cause;
use kingbus_mysql::{Action, Channel, Observation, Threads};

use super::Planner;
use super::replication::{connect, unblock_applier};
use crate::checks::obstacle_to_connect;

/// An attached former source is moved once its receiver has been failing for this long.
const STRANDED_MS: u64 = 5_000;

/// A channel that was just redirected is not redirected again for this long.
const REDIRECT_PAUSE_MS: u64 = 60_000;

impl Planner<'_> {
    /// Makes a channel start over from this node, without its relay log.
    pub(super) fn reconnect(&self, seen: &Observation, channel: &Channel) -> Vec<Action> {
        let mut actions = unblock_applier(seen);
        if self.topology().keeps_account(channel) {
            actions.extend(self.redirect(channel, Threads::Both, true));
        } else {
            actions.push(Action::Stop(channel.name.clone(), Threads::Both));
            actions.extend(self.clear_tls(channel));
            actions.extend(connect(channel.name.clone()));
        }
        actions
    }

    /// Gets rid of a transaction that a channel has received only in part, for whose rest MySQL's parallel
    /// applier would hold up `STOP REPLICA` for a minute. It rolls back as soon as the receiver connects to
    /// any source.
    pub(super) fn discard_partial_transaction(
        &self,
        server: &Server,
        seen: &Observation,
        channel: &Channel,
    ) -> Option<Vec<Action>> {
        let topology = self.topology();
        let is_switchover = self.view.intents.operation.as_ref()?.cause == Cause::Switchover;
        let has_ended = !channel.is_connected && seen.executed.contains_set(&channel.retrieved);
        // The positions lag for a moment after a source has delivered everything.
        let was_drained = is_switchover && topology.is_direct(channel);
        let is_needed =
            has_ended && channel.has_unapplied_events && channel.applier && !was_drained;
        let is_possible = channel.auto_position
            && can_change_receiver_alone(seen)
            && obstacle_to_connect(topology, seen, Some(channel)).is_none();
        (is_needed && is_possible && !self.was_redirected(server))
            .then(|| self.redirect(channel, Threads::Receiver, topology.keeps_account(channel)))
    }

    /// Moves a former source that kingbus has attached to a node, if that node no longer serves it.
    pub(super) fn move_to_this_node(&self, server: &Server) -> Option<Vec<Action>> {
        self.view.intents.demoted(server)?;
        let topology = self.topology();
        let watch = self.watch(server)?;
        let seen = watch.current()?;
        let channel = topology.own_channel(server, seen)?;
        let is_ours =
            channel.has_our_options && !channel.verifies_source && topology.is_movable(channel);
        let is_stranded = channel.receiver
            && channel.applier
            && watch.is_as_of(watch.failing_since?.after_ms(STRANDED_MS));
        let threads = if can_change_receiver_alone(seen) {
            Threads::Receiver
        } else {
            Threads::Both
        };
        (is_ours && is_stranded && !self.was_redirected(server))
            .then(|| self.redirect(channel, threads, true))
    }

    fn redirect(&self, channel: &Channel, threads: Threads, keeps_account: bool) -> Vec<Action> {
        let name = &channel.name;
        let mut actions = vec![Action::Stop(name.clone(), threads)];
        actions.extend(self.clear_tls(channel).filter(|_| !keeps_account));
        actions.push(Action::Redirect {
            channel: name.clone(),
            keeps_account,
        });
        actions.push(Action::Start(name.clone(), threads));
        actions
    }

    /// `CHANGE REPLICATION SOURCE` keeps the options that it does not name. A CA is never removed.
    fn clear_tls(&self, channel: &Channel) -> Option<Action> {
        let has_files = channel.verifies_source || channel.has_certificate;
        let is_for_other_server = has_files && !self.topology().is_from_store(channel);
        (is_for_other_server && channel.ca.is_none()).then(|| Action::ClearTls {
            channel: channel.name.clone(),
            keeps_certificate: self.view.logins.requires_certificate,
        })
    }

    fn was_redirected(&self, server: &Server) -> bool {
        let last_change = self
            .watch(server)
            .and_then(|watch| watch.last_change.as_ref());
        last_change.is_some_and(|(actions, at)| {
            self.view.ms_since(*at) < REDIRECT_PAUSE_MS
                && actions
                    .iter()
                    .any(|action| matches!(action, Action::Redirect { .. }))
        })
    }
}

/// Before MySQL 5.7 and on MariaDB, no option can be changed while the applier runs.
fn can_change_receiver_alone(seen: &Observation) -> bool {
    seen.release().has_channels() && !seen.is_mariadb()
}
