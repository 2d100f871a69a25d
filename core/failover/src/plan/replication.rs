//! Drives the channel through which a server replicates from kingbus or the source.

use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::{Cause, ChannelGoal};
use kingbus_mysql::{Action, Channel, Observation, Threads};

use super::Planner;
use crate::topology::Topology;

/// A channel that delivers nothing for this long during an operation is pointed at this node.
const STALLED_MS: u64 = 3_000;

impl Planner<'_> {
    /// Makes the target of the operation receive what it is missing. Returns whether it is replicating.
    pub(super) fn replicate(&mut self, server: &Server, seen: &Observation) -> bool {
        let channel = self.topology().own_channel(server, seen);
        let actions = match channel {
            Some(channel) if self.topology().is_tainted(seen, channel) => {
                self.reconnect(seen, channel)
            }
            Some(channel) if self.is_dead_end(server, seen, channel) => self
                .discard_partial_transaction(server, seen, channel)
                .unwrap_or_else(|| self.reconnect(seen, channel)),
            Some(_) | None => towards(ChannelGoal::RUNNING, seen, channel),
        };
        if actions.is_empty() {
            return true;
        }
        let actions = self.with_verification(server, channel, actions);
        self.change(server, seen, actions);
        false
    }

    /// Whether a channel will deliver nothing more. Changing it discards its relay log, which must
    /// therefore have been applied.
    fn is_dead_end(&self, server: &Server, seen: &Observation, channel: &Channel) -> bool {
        let Some(watch) = self.watch(server) else {
            return false;
        };
        let changed_at = watch.last_change.as_ref().map(|(_, at)| *at);
        let active_at = watch
            .progressed_at
            .max(self.state.progress.since)
            .max(changed_at.unwrap_or_default());
        let operation = self.view.intents.operation.as_ref();
        let is_gone = operation.is_some_and(|one| one.cause != Cause::Switchover);
        // Its source is alive, and this node would probably fail its verification.
        if !is_gone && self.topology().verifies_other_server(channel) {
            return false;
        }
        let is_failing =
            channel.receiver && !channel.is_connected && channel.receiver_error.is_some();
        // A receiver that was just pointed at this node gets time to connect.
        let is_hopeless = channel.source_uuid.is_some() && is_failing
            || is_gone && self.topology().is_direct(channel);
        !self.topology().missing(seen).is_empty()
            && seen.executed.contains_set(&channel.retrieved)
            && (is_hopeless || self.view.ms_since(active_at) > STALLED_MS)
    }

    /// Makes a server apply all that it has received from the source itself, where semi-sync may have
    /// acknowledged it. Returns whether it has.
    pub(super) fn drain_relay_logs(&mut self, server: &Server, seen: &Observation) -> bool {
        let topology = self.topology();
        let channels = topology.own_channels(server, seen).into_iter();
        let direct: Vec<&Channel> = channels
            .filter(|channel| topology.is_direct(channel))
            .collect();
        let is_applied = |channel: &Channel| seen.executed.contains_set(&channel.retrieved);
        let mut actions = Vec::new();
        for channel in &direct {
            // MariaDB discards the relay log once both threads have stopped.
            if channel.receiver && (channel.applier || !seen.is_mariadb() || is_applied(channel)) {
                actions.push(Action::Stop(channel.name.clone(), Threads::Receiver));
            } else if !channel.applier && !is_applied(channel) {
                actions.push(Action::Start(channel.name.clone(), Threads::Applier));
            }
        }
        let is_all_applied = direct.into_iter().all(is_applied);
        if actions.is_empty() && is_all_applied {
            let mut channels = topology.own_channels(server, seen).into_iter();
            let discard = channels
                .find_map(|channel| self.discard_partial_transaction(server, seen, channel));
            actions = discard.unwrap_or_default();
        }
        let is_drained = actions.is_empty() && is_all_applied;
        if !actions.is_empty() {
            self.change(server, seen, actions);
        }
        is_drained
    }

    /// Unblocks the applier of a former source. When it was attached, its dump thread for kingbus may
    /// still have counted as a semi-sync replica.
    pub(super) fn keep_applying(&mut self, server: &Server) {
        let Some(seen) = self.settle(server) else {
            return;
        };
        let channel = self.topology().own_channel(server, &seen);
        let actions = unblock_applier(&seen);
        if channel.is_some_and(|one| one.applier) && !actions.is_empty() {
            self.change(server, &seen, actions);
        }
    }

    /// Puts a channel into the state that an intent demands, and returns whether that is over with.
    pub(super) fn reach_channel_goal(&mut self, server: &Server, goal: ChannelGoal) -> bool {
        let Some(seen) = self.settle(server) else {
            return false;
        };
        let channel = self.topology().own_channel(server, &seen);
        let moves = self
            .move_to_this_node(server)
            .filter(|_| goal == ChannelGoal::RUNNING);
        let actions = moves.unwrap_or_else(|| towards(goal, &seen, channel));
        let actions = self.with_verification(server, channel, actions);
        // A thread that fails again after it was started is left to the operator.
        let watch = self
            .watch(server)
            .filter(|watch| watch.is_as_of(self.state.progress.since));
        let was_tried = watch.is_some_and(|watch| watch.has_tried(&actions));
        let has_failed = channel.is_some_and(|one| one.applier_error.is_some() && !one.applier);
        let is_rejected = watch.is_some_and(|watch| watch.rejected.is_some());
        if actions.is_empty() || seen.group.is_some() || was_tried && (has_failed || is_rejected) {
            return watch.is_some();
        }
        self.change(server, &seen, actions);
        false
    }
}

/// Returns the actions that bring a channel into a state, without changing where it replicates from.
fn towards(goal: ChannelGoal, seen: &Observation, channel: Option<&Channel>) -> Vec<Action> {
    // Stopping an applier waits for its commit too.
    let keeps_applier = matches!(goal, ChannelGoal::Threads { applier: true, .. });
    let stops_applier = !keeps_applier && channel.is_some_and(|channel| channel.applier);
    let mut actions = if goal == ChannelGoal::RUNNING || stops_applier {
        unblock_applier(seen)
    } else {
        Vec::new()
    };
    match (goal, channel) {
        (ChannelGoal::Absent, Some(Channel { name, .. })) => {
            actions.extend([
                Action::Stop(name.clone(), Threads::Both),
                Action::Remove(name.clone()),
            ]);
        }
        (ChannelGoal::RUNNING, None) => actions.extend(connect(Topology::new_channel(seen))),
        // The next round starts the threads that ran.
        (ChannelGoal::Threads { .. }, None) => {
            actions.push(Action::Attach(Topology::new_channel(seen)))
        }
        (ChannelGoal::Absent, None) => {}
        (ChannelGoal::Threads { receiver, applier }, Some(channel)) => {
            let threads = [
                (Threads::Receiver, receiver, channel.receiver),
                (Threads::Applier, applier, channel.applier),
            ];
            for (thread, _, runs) in threads
                .into_iter()
                .filter(|(_, wanted, runs)| wanted != runs)
            {
                let name = channel.name.clone();
                actions.push(if runs {
                    Action::Stop(name, thread)
                } else {
                    Action::Start(name, thread)
                });
            }
        }
    }
    actions
}

/// With source-side semi-sync, an applier waits for acknowledgements that nobody sends.
pub(super) fn unblock_applier(seen: &Observation) -> Vec<Action> {
    seen.blocks_applier()
        .then_some(Action::DisableSemiSync { persist: true })
        .into_iter()
        .collect()
}

pub(super) fn connect(name: String) -> [Action; 2] {
    [
        Action::Attach(name.clone()),
        Action::Start(name, Threads::Both),
    ]
}
