//! Remembers how many voters there were before a loss, so that their absence stays visible.
//!
//! A lost voter raises `node-unreachable` only until it is removed, or until a recovery drops it.

use kingbus_api::refusal::ErrorCode;
use kingbus_base::types::NodeId;
use kingbus_log::members::{Members, VOTERS_MAX};
use kingbus_log::state::applied::Applied;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::safeguards::SafeguardChange;

use super::MembershipHandler;
use crate::state::NodeState;

impl MembershipHandler<'_> {
    /// Handles an operator's request to set the expected number of voters.
    pub(crate) fn expect_voters(&mut self, token: u64, count: u32) {
        if !(1..=VOTERS_MAX as u32).contains(&count) {
            let text = format!("A cluster has 1 to {VOTERS_MAX} voters.");
            return self
                .request_handler()
                .refuse(token, ErrorCode::InvalidRequest, &text);
        }
        let number = self.requests.next_number(self.node);
        let command = Command::Safeguard {
            by: self.node.config.id.0,
            number,
            change: SafeguardChange::ExpectVoters(count),
        };
        self.request_handler().propose(token, number, &command);
    }

    /// Accompanies an operator's change of the membership. Giving up a healthy voter is a choice, which
    /// lowers the expected number.
    pub(super) fn update_expected_voters(&mut self, after: &Members) {
        let applied = &self.node.applied;
        // A node that has just started replicates before its first health report.
        let is_healthy = |id: NodeId| match self.health.report_of(id) {
            Some(_) => self.health.is_intact(self.node, id),
            None => id == self.node.config.id || self.consensus.is_active(id),
        };
        let given_up = applied
            .members
            .voters()
            .filter(|id| !after.is_voter(*id) && is_healthy(*id))
            .count();
        let added = after
            .voters()
            .filter(|id| !applied.members.is_voter(*id))
            .count();
        let expected = full_count(applied) - given_up.saturating_sub(added);
        if let Some(command) = expectation(applied, expected, after.voters().count()) {
            self.consensus.propose_command(self.node, &command);
        }
    }
}

/// Returns what a recovery, which leaves one voter, must store.
pub(crate) fn after_recovery(applied: &Applied) -> Option<Command> {
    expectation(applied, full_count(applied), 1)
}

pub(crate) fn alert_text(node: &NodeState) -> Option<String> {
    let catalog = &node.applied.catalog;
    let mut expected = catalog.safeguards.expected_voters as usize;
    // `streams move` may have reduced the copies since.
    if catalog.placement.version > 0 {
        expected = expected.min(catalog.placement.voters.len());
    }
    let own = node.config.members.get(node.config.id);
    let is_standalone = own.is_some_and(|own| own.address.is_empty());
    let voters = node.members().voters().count();
    (voters < expected && !is_standalone).then(|| {
        format!(
            "The membership has {voters} of {expected} expected voters. Failures tolerated: {}",
            voters.saturating_sub(1) / 2
        )
    })
}

/// Returns the number of voters, including those that are missing.
fn full_count(applied: &Applied) -> usize {
    let expected = applied.catalog.safeguards.expected_voters as usize;
    expected.max(applied.members.voters().count())
}

/// Returns the command that stores `expected`, or 0 if `voters` are enough.
fn expectation(applied: &Applied, expected: usize, voters: usize) -> Option<Command> {
    let count = if voters < expected {
        expected as u32
    } else {
        0
    };
    let is_new = count != applied.catalog.safeguards.expected_voters;
    is_new.then_some(Command::Safeguard {
        by: 0,
        number: 0,
        change: SafeguardChange::ExpectVoters(count),
    })
}
