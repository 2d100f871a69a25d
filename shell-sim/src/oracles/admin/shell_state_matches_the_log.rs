//! Checks that the members and accounts that a node last passed to its shell match
//! the log. The shell relies on them for peer connections and logins (docs/internals/state.md).

use std::collections::BTreeMap;
use std::sync::Arc;

use kingbus_api::status::Status;
use kingbus_base::types::Index;
use kingbus_log::members::Members;
use kingbus_protocol::accounts::{AccountChange, AccountOperation, Privileges};
use kingbus_server::StoredAccounts;

use crate::oracles::Violation;

/// The state that a node has passed to its shell since it started.
#[derive(Debug, Default)]
pub struct ShellState {
    pub members: Members,
    pub accounts: Arc<StoredAccounts>,
}

impl ShellState {
    /// Compares this state with the node's status and with the account `changes` in the log.
    pub fn is_told(
        &self,
        status: &Status,
        changes: &[(Index, AccountChange)],
    ) -> Result<(), Violation> {
        let told = self
            .members
            .iter()
            .map(|member| (member.id.0, member.role.into(), &member.address));
        let members = status
            .members
            .iter()
            .map(|member| (member.node, member.role, &member.address));
        let (all, due) = (
            self.accounts.all(),
            accounts(changes, Index(status.applied)),
        );
        let has_accounts = all
            .iter()
            .map(|(name, account)| (name, bits(account.rights)))
            .eq(due);
        if told.eq(members) && has_accounts {
            return Ok(());
        }
        let text = format!(
            "node {} is at entry {}, but passed {self:?} to its shell",
            status.node, status.applied
        );
        Err(Violation::new("shell_state_matches_the_log", text))
    }
}

/// Whether an account change is valid at an entry.
pub(crate) fn is_possible(
    change: &AccountChange,
    entry: Index,
    changes: &[(Index, AccountChange)],
) -> bool {
    let is_there = accounts(changes, Index(entry.0 - 1)).contains_key(&change.name);
    match change.what {
        AccountOperation::Create { unless_there, .. } => unless_there || !is_there,
        AccountOperation::Drop { if_there } => if_there || is_there,
        AccountOperation::Alter { .. }
        | AccountOperation::Grant(_)
        | AccountOperation::Revoke(_) => is_there,
    }
}

/// Returns the accounts after an entry, with their privileges.
fn accounts(changes: &[(Index, AccountChange)], applied: Index) -> BTreeMap<&String, u8> {
    let mut all = BTreeMap::new();
    for (_, AccountChange { name, what }) in changes.iter().filter(|(entry, _)| *entry <= applied) {
        let had = all.remove(name);
        let has = match what {
            AccountOperation::Create { .. } => had.or(Some(0)),
            AccountOperation::Alter { .. } => had,
            AccountOperation::Grant(rights) => had.map(|had| had | bits(*rights)),
            AccountOperation::Revoke(rights) => had.map(|had| had & !bits(*rights)),
            AccountOperation::Drop { .. } => None,
        };
        all.extend(has.map(|has| (name, has)));
    }
    all
}

fn bits(rights: Privileges) -> u8 {
    u8::from(rights.replicate) | u8::from(rights.monitor) << 1 | u8::from(rights.admin) << 2
}
