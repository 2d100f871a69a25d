//! Handles changes to the accounts stored in the Raft log, and passes them to the shell, which
//! authenticates clients.

use std::sync::Arc;

use kingbus_api::refusal::ErrorCode;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::version::Version;
use kingbus_log::state::catalog::Command;
use kingbus_protocol::accounts::AccountChange;

use super::Node;
use super::port::Effect;

impl Node {
    pub(super) fn change_account(&mut self, token: u64, change: AccountChange) {
        if self.applied.cluster_version < Version::SECOND {
            let text = "a node of the cluster runs an older version, which knows only the accounts of its \
                        configuration: upgrade it first";
            return self.refuse_request(token, ErrorCode::UpgradeRequired, text);
        }
        let (by, number) = (self.config.id.0, self.next_request());
        self.request_command(token, number, &Command::Account { by, number, change });
    }

    /// Answers the request for an account change once the change has been applied.
    pub(super) fn account_changed(&mut self, by: u64, number: u64, change: &AccountChange) {
        let failed = self.applied.catalog.accounts.failed == Some((by, number));
        let Some(token) = self.take_request(by, number) else {
            return;
        };
        // Update the shell first, so that the account can be used as soon as the request is
        // answered.
        self.tell_accounts();
        if !failed {
            return self.answer_done(token);
        }
        let (statement, name) = (change.what.statement(), &change.name);
        let text = format!("Operation {statement} failed for '{name}'@'%'");
        self.refuse_request(token, ErrorCode::Rejected, &text);
    }

    /// Sends the accounts to the shell if they have changed since they were last sent.
    pub(super) fn tell_accounts(&mut self) {
        let all = &self.applied.catalog.accounts.all;
        if !Arc::ptr_eq(all, &self.accounts_told) {
            let is_news = *all != self.accounts_told
                && (self.accounts_told.is_empty() || !injected(Bug::AccountsToldOnce));
            self.accounts_told = all.clone();
            if is_news {
                self.out.push_back(Effect::Accounts(all.clone()));
            }
        }
    }
}
