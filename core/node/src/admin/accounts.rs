//! Handles changes to the accounts stored in the Raft log, and passes them to the shell, which
//! authenticates clients.

use std::sync::Arc;

use kingbus_api::refusal::ErrorCode;
use kingbus_base::injected::{Bug, injected};
use kingbus_log::state::catalog::Command;
use kingbus_protocol::accounts::{AccountChange, AllAccounts};
use serde::Serialize;

use super::{RequestHandler, Requests, refuse, respond};
use crate::io::Effect;
use crate::state::{Effects, NodeState};

/// The accounts last sent to the shell.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Accounts {
    published: AllAccounts,
}

impl Accounts {
    /// Answers the request for an account change once the change has been applied.
    pub(crate) fn change_applied(
        &mut self,
        node: &NodeState,
        requests: &mut Requests,
        out: &mut Effects,
        by: u64,
        number: u64,
        change: &AccountChange,
    ) {
        let failed = node.applied.catalog.accounts.failed == Some((by, number));
        let Some(token) = requests.take(node, by, number) else {
            return;
        };
        // Update the shell first, so that the account can be used as soon as the request is
        // answered.
        self.publish(node, out);
        if !failed {
            return respond(out, token, None);
        }
        let (statement, name) = (change.what.statement(), &change.name);
        let text = format!("Operation {statement} failed for '{name}'@'%'");
        refuse(out, token, ErrorCode::Rejected, &text);
    }

    /// Sends the accounts to the shell if they have changed since they were last sent.
    pub(crate) fn publish(&mut self, node: &NodeState, out: &mut Effects) {
        let all = &node.applied.catalog.accounts.all;
        if !Arc::ptr_eq(all, &self.published) {
            let has_changed = *all != self.published
                && (self.published.is_empty() || !injected(Bug::AccountsToldOnce));
            self.published = all.clone();
            if has_changed {
                out.push_back(Effect::Accounts(all.clone()));
            }
        }
    }
}

impl RequestHandler<'_> {
    pub(crate) fn change_account(&mut self, token: u64, change: AccountChange) {
        let (by, number) = (self.node.config.id.0, self.requests.next_number(self.node));
        self.propose(token, number, &Command::Account { by, number, change });
    }
}
