//! Proves that a new source takes writes: a commit on it has returned, and the cluster has stored it.
//!
//! The checks before a promotion cover only known problems. kingbus therefore commits an empty transaction
//! itself, unless an application is faster. Its session holds the reconciler's lock until the commit returns,
//! so a settled observation shows that it has.

use kingbus_binlog::gtid::{Gtid, Tsid};
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::Promotion;
use kingbus_mysql::{Action, Lock, Observation, Privilege};

use super::Planner;

impl Planner<'_> {
    /// Makes the source writable, and commits on it.
    pub(super) fn unfence(&mut self, promotion: &Promotion, source: &Server, seen: &Observation) {
        self.state.progress.unwritten = Some(seen.executed.clone());
        let commit = needs_proof(promotion, seen).then(|| commit(seen));
        self.change(
            source,
            seen,
            [Action::Unfence].into_iter().chain(commit).collect(),
        );
    }

    /// Returns whether the writable source is known to commit, and otherwise commits on it.
    pub(super) fn prove(
        &mut self,
        promotion: &Promotion,
        source: &Server,
        seen: &Observation,
    ) -> bool {
        // An empty transaction passes this lock.
        if promotion.origin.is_some() && seen.lock == Some(Lock::Commits) {
            return false;
        } else if !needs_proof(promotion, seen) {
            return true;
        }
        let unwritten = self
            .state
            .progress
            .unwritten
            .get_or_insert_with(|| seen.executed.clone());
        let written = seen.executed.minus(unwritten);
        if written.is_empty() {
            self.change(source, seen, vec![commit(seen)]);
        }
        !written.intersection(&self.view.applied.executed).is_empty()
    }
}

/// A source that is only being restored needs no proof. With a `promote` hook, kingbus may lack the
/// privilege.
fn needs_proof(promotion: &Promotion, seen: &Observation) -> bool {
    let privilege = match seen.is_mariadb() {
        true => Privilege::Reload,
        false => Privilege::SystemVariablesAdmin,
    };
    promotion.origin.is_some() && seen.has(privilege)
}

/// Returns the commit of the GTID that the server would assign next.
fn commit(seen: &Observation) -> Action {
    let tsid = Tsid::untagged(seen.uuid);
    let own = seen.executed.ranges().filter(|(one, ..)| *one == tsid);
    let last = own.map(|(.., last)| last).max().unwrap_or(0);
    Action::Commit(Gtid {
        tsid,
        gno: last + 1,
    })
}
