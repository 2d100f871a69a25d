//! Accounts that the log has: changes of them, and news for those who let clients in.

use std::sync::Arc;

use kingbus_base::planted::{Bug, planted};
use kingbus_base::version::Version;
use kingbus_log::state::catalog::Command;
use kingbus_protocol::accounts::AccountChange;

use super::Node;
use super::port::{AdminEffect, Effect};

impl Node {
    pub(super) fn change_account(&mut self, token: u64, change: AccountChange) {
        if self.applied.speaks < Version::SECOND {
            let text = "a node of the cluster runs an older version, which knows only the accounts of its \
                        configuration: upgrade it first";
            return self.refuse_request(token, text);
        }
        let (by, number) = (self.config.id.0, self.next_request());
        self.request_command(token, number, &Command::Account { by, number, change });
    }

    /// Answers whoever asked for a change that has its place in the log now.
    pub(super) fn account_changed(&mut self, by: u64, number: u64, change: &AccountChange) {
        let failed = self.applied.catalog.accounts.failed == Some((by, number));
        let Some(token) = self.take_request(by, number) else {
            return;
        };
        // Who was answered may log in with it at once.
        self.tell_accounts();
        if !failed {
            return self.answer_done(token);
        }
        let (statement, name) = (change.what.statement(), &change.name);
        let text = format!("Operation {statement} failed for '{name}'@'%'");
        let refused = AdminEffect::Refused { token, text };
        self.out.push_back(Effect::Admin(refused));
    }

    /// Tells the shell of the accounts, if they are others than those it knows.
    pub(super) fn tell_accounts(&mut self) {
        let all = &self.applied.catalog.accounts.all;
        if !Arc::ptr_eq(all, &self.accounts_told) {
            let is_news = *all != self.accounts_told
                && (self.accounts_told.is_empty() || !planted(Bug::AccountsToldOnce));
            self.accounts_told = all.clone();
            if is_news {
                self.out.push_back(Effect::Accounts(all.clone()));
            }
        }
    }
}
