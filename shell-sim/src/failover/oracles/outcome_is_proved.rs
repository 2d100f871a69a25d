//! Guarantee 8: a promotion is announced only after the cluster has stored a commit of the new source, or
//! after its deadline.

use super::{World, name};
use crate::failover::plan::{Quirk, What};

const DEADLINE_MS: u64 = 15_000;

impl World {
    pub(in crate::failover) fn outcome_is_proved(&mut self, server: usize) {
        let (oracles, plan) = (&self.oracles, &self.plan);
        let written = self.machines[server]
            .server
            .executed()
            .minus(&oracles.executed_at_promotion);
        // A `promote` hook needs no privilege with which kingbus could commit.
        let may_commit = plan.servers[server].quirk != Quirk::Unprivileged
            && !plan
                .faults
                .iter()
                .any(|fault| matches!(fault.what, What::Revoke(_)));
        let is_new = server == oracles.primary && self.now_ms < oracles.promoted_ms + DEADLINE_MS;
        if is_new && may_commit && written.intersection(&self.stored).is_empty() {
            self.fail(
                "outcome_is_proved",
                format!("{} is announced without a stored commit", name(server)),
            );
        }
    }
}
