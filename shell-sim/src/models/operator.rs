//! Models the operator of a cluster. The operator configures the source, retrying
//! until that succeeds, and makes membership changes one at a time, retrying each until it succeeds
//! or has been refused too often.

use std::collections::VecDeque;

use kingbus_api::states::NodeRole;
use kingbus_api::status::Status;
use kingbus_base::sealed::Sealed;
use kingbus_base::types::NodeId;
use kingbus_log::members::MemberChange;
use kingbus_log::state::catalog::{SourceDefinition, Start};
use kingbus_node::io::AdminInput;

use crate::models::source::{Sources, mariadb};
use crate::oracles::OneHistory;
use crate::schedule::{Change, Settings, address};

/// The token of status requests.
pub const STATUS_TOKEN: u64 = 0;

/// A step is abandoned after this many refusals.
const TRIES_MAX: u32 = 8;

/// Tracks the operator's attempts to configure the source.
#[derive(Debug, Default)]
pub struct SourceSetup {
    done: bool,
    tried: u64,
}

impl SourceSetup {
    /// Whether the source has been configured.
    pub fn is_done(&self) -> bool {
        self.done
    }

    /// Marks the source as needing to be configured again.
    pub fn again(&mut self) {
        // Any reply still in flight refers to the previous configuration.
        self.tried += 1;
        self.done = false;
    }

    /// Returns the next attempt: which of `nodes` nodes to ask, and the request.
    pub fn ask(
        &mut self,
        nodes: usize,
        settings: &Settings,
        sources: &Sources,
        history: &mut OneHistory,
    ) -> (usize, AdminInput) {
        self.tried += 1;
        let token = self.tried;
        let definition = Some(definition(settings, sources, history));
        let node = token as usize % nodes;
        (node, AdminInput::SetSource { token, definition })
    }

    /// Handles a reply. Returns whether it reports success for the latest request.
    pub fn answered(&mut self, token: u64, done: bool) -> bool {
        let is_taken = done && token == self.tried;
        self.done |= is_taken;
        is_taken
    }

    /// Checks which source is configured and where replication starts, because the earlier of two
    /// requests may win.
    pub fn look(&mut self, status: &Status, sources: &Sources) {
        let named = sources.primary().number.to_string();
        let is_other = status.source.host.as_ref().is_some_and(|is| *is != named);
        let begins_too_early = status.first_file.is_none()
            && status
                .source
                .error
                .as_ref()
                .is_some_and(|text| text.contains(crate::oracles::PURGED));
        if status.role == NodeRole::Leader && (is_other || begins_too_early) {
            self.done = false;
        }
    }
}

/// Returns the source definition for the current primary.
pub fn definition(
    settings: &Settings,
    sources: &Sources,
    history: &mut OneHistory,
) -> SourceDefinition {
    let start = match settings.begin_after as usize {
        _ if settings.begin_now > 0 => Start::Now,
        0 => Start::Earliest,
        count => {
            // Include the GTIDs that were never in the source's binlog files, as a node requires.
            let mut set = sources.history(0).prefix(count);
            set.union(sources.primary().given());
            history.may_begin_after(set.clone());
            if sources.primary().is_mariadb() {
                set = mariadb::position(&set);
            }
            Start::After(set)
        }
    };
    SourceDefinition {
        start,
        ..server(sources.primary().number.to_string(), settings)
    }
}

/// Returns a definition that replicates from a server's first transaction.
pub fn server(host: String, settings: &Settings) -> SourceDefinition {
    SourceDefinition {
        host,
        port: 3306,
        user: "repl".to_owned(),
        password: Sealed(Vec::new()),
        start: Start::Earliest,
        semi_sync: (settings.clients > 0).into(),
        compression: Default::default(),
        encryption: Default::default(),
    }
}

/// The membership changes that the operator has yet to make.
#[derive(Debug, Default)]
pub struct PendingMemberChanges {
    steps: VecDeque<Vec<MemberChange>>,
    tries: u32,
    /// The number of requests sent.
    asked: u64,
    /// The node and incarnation that the outstanding request was sent to.
    waits: Option<(usize, u64)>,
}

impl PendingMemberChanges {
    /// Whether nothing is left to do.
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Drops all pending changes.
    pub fn forget(&mut self) {
        *self = PendingMemberChanges {
            asked: self.asked,
            ..PendingMemberChanges::default()
        };
    }

    /// Queues one step. Node indexes are zero-based.
    pub fn queue_member_change(&mut self, changes: impl Iterator<Item = (Change, usize)>) {
        let step = changes.map(|(change, node)| {
            let id = NodeId(node as u64 + 1);
            let address = address(id.0);
            match change {
                Change::Add => MemberChange::Add { id, address },
                Change::AddVoter => MemberChange::AddVoter { id, address },
                Change::Update => MemberChange::Update {
                    id,
                    address: format!("moved-{}.{address}", self.asked),
                },
                Change::Promote => MemberChange::Promote(id),
                Change::Demote => MemberChange::Demote(id),
                Change::Remove => MemberChange::Remove(id),
            }
        });
        self.steps.push_back(step.collect());
    }

    /// Returns the next request, unless one is outstanding at a node incarnation that still `runs`.
    pub fn next(&self, runs: impl Fn(usize, u64) -> bool) -> Option<AdminInput> {
        if self.waits.is_some_and(|(node, life)| runs(node, life)) {
            return None;
        }
        let changes = self.steps.front()?.clone();
        let token = self.asked + 1;
        Some(AdminInput::ChangeMembers { token, changes })
    }

    /// Returns the nodes that the current step removes and that no later step mentions.
    pub fn leaving_for_good(&self) -> Vec<usize> {
        let is_needed = |id: NodeId| {
            self.steps
                .iter()
                .skip(1)
                .flatten()
                .any(|later| later.id() == id)
        };
        let leaves =
            |change: &&MemberChange| matches!(change, MemberChange::Remove(id) if !is_needed(*id));
        let current = self.steps.front().into_iter().flatten();
        current
            .filter(leaves)
            .map(|change| change.id().0 as usize - 1)
            .collect()
    }

    /// Records that the request was sent to a node.
    pub fn asked(&mut self, node: usize, life: u64) {
        self.asked += 1;
        self.waits = Some((node, life));
    }

    /// Handles a reply. Returns whether it answers the outstanding request.
    pub fn answered(&mut self, token: u64, done: bool) -> bool {
        if token != self.asked || self.waits.take().is_none() {
            return false;
        }
        self.tries += 1;
        if done || self.tries >= TRIES_MAX {
            self.steps.pop_front();
            self.tries = 0;
        }
        true
    }
}
