//! Checks that a node answers each admin request exactly once and in time, and reports success only
//! for changes that are in the log (docs/internals/requests.md).

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::types::{Index, TICK_MS};
use kingbus_failover::Request;
use kingbus_log::members::{MemberChange, Members, Role};
use kingbus_log::state::catalog::Command;
use kingbus_node::config::REQUEST_MS_MAX;
use kingbus_node::io::AdminInput;

use super::shell_state_matches_the_log::is_possible;
use crate::oracles::{Oracles, Violation, number};

/// A timeout fires in the tick after it expires.
const TICKS_MAX: u64 = REQUEST_MS_MAX / TICK_MS + 2;

/// The unanswered requests to a node since it started.
#[derive(Debug, Default)]
pub struct Requests(Vec<Open>);

#[derive(Debug)]
struct Open {
    token: u64,
    request: AdminInput,
    /// The node's applied index at the time of the request.
    applied: Index,
    /// The deadline in the node's ticks. `None` if it depends on the disk.
    due: Option<u64>,
}

impl Requests {
    /// Records a request, with the node's current tick and applied index.
    pub fn asked(&mut self, request: &AdminInput, tick: u64, applied: Index) {
        let (token, due) = match *request {
            AdminInput::Status { .. }
            | AdminInput::Catalog { .. }
            | AdminInput::Configured { .. }
            | AdminInput::Archive { .. }
            | AdminInput::ArchiveCorruption(_)
            | AdminInput::BackupAlerts(_)
            | AdminInput::CaReport(_)
            | AdminInput::PasswordExpiry(_)
            | AdminInput::Restore(_)
            | AdminInput::Panics(_)
            | AdminInput::SchemaReport(..)
            | AdminInput::CdcReport(_)
            | AdminInput::Place(..)
            | AdminInput::AdoptVersion(_)
            | AdminInput::OfferLeadership(_)
            | AdminInput::ArchiveVerified { .. }
            | AdminInput::Timeline { .. }
            | AdminInput::RepairCopies { .. } => return,
            AdminInput::Files { token, .. }
            | AdminInput::Purge { token, .. }
            | AdminInput::PurgeBefore { token, .. } => (token, None),
            AdminInput::SetSource { token, .. }
            | AdminInput::Follow { token, .. }
            | AdminInput::UpdateSource { token, .. }
            | AdminInput::ChangeAccount { token, .. }
            | AdminInput::Find { token, .. }
            | AdminInput::ChangeMembers { token, .. }
            | AdminInput::TransferLeadership { token }
            | AdminInput::TransferLeadershipTo { token, .. }
            | AdminInput::StepDown { token }
            | AdminInput::ChangeFailover { token, .. }
            | AdminInput::SetMaintenance { token, .. }
            | AdminInput::AcceptCa { token, .. }
            | AdminInput::RecordComparison { token, .. }
            | AdminInput::Consume { token, .. }
            | AdminInput::ChangeCdc { token, .. }
            | AdminInput::ChangeRegistry { token, .. }
            | AdminInput::ForgetReplica { token, .. }
            | AdminInput::AcknowledgeArchiveGap { token }
            | AdminInput::AcceptLoss { token, .. }
            | AdminInput::ExpectVoters { token, .. }
            | AdminInput::FinalizeUpgrade { token, .. }
            | AdminInput::Failover { token, .. }
            | AdminInput::SetLimits { token, .. }
            | AdminInput::Schemas { token }
            | AdminInput::SetSchemas { token, .. }
            | AdminInput::Served { token }
            | AdminInput::Rejoin { token } => (token, Some(tick + TICKS_MAX)),
        };
        // A retried request has the same token, so its replies are indistinguishable.
        let same = self.0.iter().find(|open| open.token == token);
        self.0.push(Open {
            token,
            request: request.clone(),
            applied: same.map_or(applied, |open| open.applied),
            due,
        });
    }

    /// Checks a reply, which is either a success or a refusal. Returns the request.
    pub fn answered(
        &mut self,
        node: usize,
        token: u64,
        refused: Option<&Refusal>,
        oracles: &Oracles,
    ) -> Result<AdminInput, Violation> {
        let Some(at) = self.0.iter().position(|open| open.token == token) else {
            return wrong(node, format!("answers request {token}, which is not open"));
        };
        let open = self.0.remove(at);
        let is_true = match (&open.request, refused) {
            (AdminInput::ChangeAccount { .. }, Some(refusal))
                if refusal.code == ErrorCode::Rejected =>
            {
                open.is_logged(false, oracles)
            }
            (_, Some(_)) => true,
            (_, None) => open.is_done(oracles),
        };
        match is_true {
            true => Ok(open.request),
            false => wrong(node, format!("answers {open:?} with {refused:?}")),
        }
    }

    /// Fails if a request is overdue at `tick`.
    pub fn watch(&self, node: usize, tick: u64) -> Result<(), Violation> {
        let mut all = self.0.iter();
        match all.find(|open| open.due.is_some_and(|due| due < tick)) {
            Some(open) => wrong(node, format!("does not answer {open:?}")),
            None => Ok(()),
        }
    }

    /// Returns an unanswered request, if any.
    pub fn open(&self) -> Option<&AdminInput> {
        self.0.first().map(|open| &open.request)
    }
}

impl Open {
    fn is_done(&self, oracles: &Oracles) -> bool {
        match &self.request {
            AdminInput::ChangeMembers { changes, .. } => {
                let mut all = oracles.members.since(self.applied);
                all.any(|members| !members.is_joint() && changes.iter().all(|c| has(members, c)))
            }
            AdminInput::Rejoin { .. } => self.applied == Index(0),
            AdminInput::Purge { to, .. } => {
                let mut purges = oracles.commands.since(Index(0)).iter();
                let begins = oracles.history.files.by_ordinal(1);
                begins.is_some_and(|first| first.name == *to)
                    || purges.any(|(_, command, _)| {
                        matches!(command, Command::Purge { base, .. }
                            if base.applied.first_file.as_ref() == Some(to))
                    })
            }
            AdminInput::SetSource { .. }
            | AdminInput::UpdateSource { .. }
            | AdminInput::Follow { .. }
            | AdminInput::ChangeAccount { .. }
            | AdminInput::ChangeFailover { .. }
            | AdminInput::Consume { .. }
            | AdminInput::Failover {
                request: Request::Switchover(_),
                ..
            }
            | AdminInput::SetLimits { .. }
            | AdminInput::SetSchemas { .. } => self.is_logged(true, oracles),
            _ => true,
        }
    }

    /// Whether the request's command is in the log, and whether its outcome there matches `could`.
    fn is_logged(&self, could: bool, oracles: &Oracles) -> bool {
        let mut since = oracles.commands.since(self.applied).iter();
        since.any(|(entry, command, set)| match (&self.request, command) {
            (AdminInput::SetSource { .. }, Command::SetSource { .. }) => true,
            (AdminInput::UpdateSource { update, .. }, Command::UpdateSource { update: is, .. }) => {
                let host = update.definition.as_ref().map(|new| &new.host);
                update == is && host.is_none_or(|host| set.source.as_ref() == Some(host))
            }
            (AdminInput::Failover { .. }, Command::SetIntents(intents)) => {
                intents.operation.is_some()
            }
            (AdminInput::Follow { follow, .. }, Command::Follow { follow: is, .. }) => follow == is,
            (AdminInput::SetLimits { limits, .. }, Command::SetRetention { limits: is, .. }) => {
                limits == is
            }
            (AdminInput::SetSchemas { new, .. }, Command::Schemas { new: is, .. }) => new == is,
            (AdminInput::Consume { change, .. }, Command::Consume { change: is, .. }) => {
                change == is
            }
            (
                AdminInput::ChangeFailover { change, .. },
                Command::ChangeFailover { change: is, .. },
            ) => change == is,
            (AdminInput::ChangeAccount { change, .. }, Command::Account { change: is, .. }) => {
                change == is && is_possible(change, *entry, &oracles.history.accounts) == could
            }
            _ => false,
        })
    }
}

fn has(members: &Members, change: &MemberChange) -> bool {
    let role = |id| members.get(id).map(|member| member.role);
    match *change {
        MemberChange::Add { id, .. } | MemberChange::Demote(id) => {
            role(id) == Some(Role::Learner) && members.future_voters().all(|future| future != id)
        }
        MemberChange::AddVoter { id, .. } => members.future_voters().any(|future| future == id),
        MemberChange::Promote(id) => role(id) == Some(Role::Voter),
        MemberChange::Update { id, ref address } => members
            .moved()
            .any(|member| member.id == id && member.address == *address),
        MemberChange::Remove(id) => role(id).is_none(),
    }
}

fn wrong<T>(node: usize, text: String) -> Result<T, Violation> {
    let text = format!("node {} {text}", number(node));
    Err(Violation::new("requests_are_answered", text))
}
