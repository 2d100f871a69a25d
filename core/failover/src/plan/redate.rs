//! Repairs the variables that an earlier version of kingbus has persisted with a date in 2033.
//!
//! A server applies persisted variables in the order of their dates, so these would override whatever an
//! operator persists before then. The server shows that date only after a restart, when it is too late. After
//! an upgrade, each leader therefore persists all of kingbus's variables again, with the values that
//! they have.

use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::Persisted;
use kingbus_mysql::{
    Action, ENABLED, Observation, Privilege, TIMEOUT, WAIT_NO_REPLICA, WAIT_POINT,
};

use super::Planner;

pub(super) const ROLE: [&str; 2] = ["super_read_only", "read_only"];
const SEMI_SYNC: [&str; 4] = [TIMEOUT, WAIT_NO_REPLICA, WAIT_POINT, ENABLED];

impl Planner<'_> {
    pub(super) fn redate_variables(&mut self) {
        let pending = self.state.servers.iter().filter(|(server, watch)| {
            !watch.is_redated && watch.running.is_none() && !self.topology().awaits_fence(server)
        });
        for server in pending
            .map(|(server, _)| server.clone())
            .collect::<Vec<_>>()
        {
            if self.redate(&server)
                && let Some(watch) = self.state.servers.get_mut(&server)
            {
                watch.is_redated = true;
            }
        }
    }

    /// Returns whether nothing is left to do.
    fn redate(&mut self, server: &Server) -> bool {
        let Some(seen) = self.settle(server) else {
            return false;
        };
        // The observation that showed a restart did not ask.
        if seen.persisted.is_some() && seen.misdated.is_none() {
            return false;
        }
        let actions = repairs(&seen);
        if actions.is_empty()
            || self
                .watch(server)
                .is_some_and(|watch| watch.has_tried(&actions))
        {
            return true;
        }
        self.change(server, &seen, actions);
        false
    }
}

fn repairs(seen: &Observation) -> Vec<Action> {
    let (Some(persisted), Some(own)) = (&seen.persisted, &seen.misdated) else {
        return Vec::new();
    };
    if !seen.has(Privilege::SystemVariablesAdmin) || seen.group.is_some() {
        return Vec::new();
    }
    let is_own = |name: &&str| own.contains(*name);
    let is_running = |name: &&str| {
        persisted
            .get(*name)
            .is_some_and(|is| is == seen.variable(name))
    };
    // Only for these values does the order matter.
    let conflict = Persisted {
        read_only: Some(false),
        super_read_only: Some(true),
    };
    let role = ROLE.into_iter().filter(is_own);
    let mut actions: Vec<Action> = match seen.persisted_read_only() == Some(conflict) {
        true if ROLE.iter().all(is_own) => Vec::new(),
        true => role.map(Action::Unpersist).collect(),
        false => role.filter(is_running).map(Action::Repersist).collect(),
    };
    let semi_sync = SEMI_SYNC.into_iter().filter(is_own).filter(is_running);
    actions.extend(semi_sync.map(Action::Repersist));
    actions
}

#[cfg(test)]
mod tests {
    use super::Action::{Repersist, Unpersist};
    use super::*;

    /// Each pair has the values of `super_read_only` and `read_only`.
    fn repairs_for(persisted: [&str; 2], running: [&str; 2], own: &[&str]) -> Vec<Action> {
        let named = |values: [&str; 2]| {
            let pairs = ROLE.into_iter().zip(values);
            pairs
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect()
        };
        repairs(&Observation {
            persisted: Some(named(persisted)),
            variables: named(running),
            misdated: Some(own.iter().map(|name| (*name).to_owned()).collect()),
            privileges: ["SUPER".to_owned()].into(),
            ..Observation::default()
        })
    }

    #[test]
    fn only_own_variables_are_renewed_and_no_value_changes() {
        let (on, off) = (["ON"; 2], ["OFF"; 2]);
        assert_eq!(repairs_for(off, off, &ROLE), ROLE.map(Repersist));
        assert_eq!(
            repairs_for(on, on, &["read_only"]),
            [Repersist("read_only")]
        );
        assert_eq!(repairs_for(off, on, &ROLE), []);
    }

    #[test]
    fn operator_wins_a_conflict_whether_or_not_the_server_has_restarted() {
        for (own, running) in ROLE.into_iter().flat_map(|own| [(own, "ON"), (own, "OFF")]) {
            assert_eq!(
                repairs_for(["ON", "OFF"], [running; 2], &[own]),
                [Unpersist(own)]
            );
        }
    }
}
