//! Decides when the cluster version rises.
//!
//! | log | rises to | when |
//! |---|---|---|
//! | new | the highest version that its founders support | after the first election |
//! | older than [`Version::MINIMUM`] | that version | after an election |
//! | of the previous release | this binary's version | when an operator finalizes the upgrade |
//! | of a named stream | the default stream's version | when the host passes it on |
//!
//! No member is sent anything that it may be unable to read. One whose binary is older than the cluster
//! version receives no entries, reports why it is not serving, and resumes once it is upgraded.

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::version::Version;
use kingbus_log::state::catalog::Command;

use super::MembershipHandler;
use crate::peers::Peers;
use crate::state::NodeState;

/// An upgrade that has not been finalized for this long raises an alert.
const PENDING_DAYS_MAX: u64 = 7;
const DAY_S: u64 = 86_400;

impl MembershipHandler<'_> {
    /// On the leader of a new or old log, proposes the next step toward a version at which it can run.
    ///
    /// It does not wait for the other members. Those that elected it are a quorum, and support that version.
    pub(crate) fn upgrade_log(&mut self) {
        let applied = &self.node.applied;
        if !applied.is_upgrading()
            || !self.consensus.leads_with_all_applied()
            || !self.consensus.is_all_applied(self.node)
        {
            return;
        }
        let is_new = applied.members.is_empty() && applied.catalog.source.is_none();
        let command = if is_new && !self.node.config.is_named_stream {
            Some(Command::SetClusterVersion(self.common_version()))
        } else {
            applied.next_upgrade()
        };
        if let Some(command) = command {
            self.consensus.propose_upgrade(self.node, &command);
        }
    }

    /// On the leader of a named stream, proposes the version of the default stream.
    pub(crate) fn adopt_version(&mut self, version: Version) {
        if self.consensus.is_ready_leader(self.node)
            && version > self.node.applied.cluster_version
            && version <= self.common_version()
        {
            let command = Command::SetClusterVersion(version);
            self.consensus.propose_upgrade(self.node, &command);
        }
    }

    /// Checks that every member is running, with a binary that supports this one's version.
    pub(crate) fn check_finalize(&self) -> Result<(), Refusal> {
        let (node, version) = (self.node, self.node.config.supported_version);
        if node.config.is_named_stream {
            let text = "An upgrade is finalized for the whole cluster. Omit --stream.";
            return Err(Refusal::rejected(text));
        }
        if node.applied.cluster_version >= version {
            return Ok(());
        }
        if node.applied.is_upgrading() {
            let text = "This node has no leader yet. Try again.";
            return Err(Refusal::new(ErrorCode::NoLeader, text));
        }
        if let Some(older) = older_members(node, self.peers, version) {
            let text = format!("{older} an older version. Upgrade all nodes first.");
            return Err(Refusal::new(ErrorCode::UpgradeRequired, text));
        }
        for id in node.members().iter().map(|member| member.id) {
            if !self.peers.has_reported_version(node, id) {
                return Err(Refusal::unavailable(format!(
                    "Node {id} is unreachable, and may come back with an older version. Start it, or \
                     remove it with `kingbus members remove {id}`."
                )));
            }
        }
        Ok(())
    }

    /// On the leader, handles an operator's request to finalize the upgrade.
    pub(crate) fn finalize(&mut self, token: u64) {
        let version = self.node.config.supported_version;
        if self.node.applied.cluster_version >= version {
            return self.request_handler().answer_done(token);
        }
        if let Err(refusal) = self.propose_finalize(version) {
            return self.request_handler().answer(token, Some(refusal));
        }
        let number = self.requests.next_number(self.node);
        self.requests.register(self.node, number, token);
        self.membership.finalizing = Some(number);
    }

    fn propose_finalize(&mut self, version: Version) -> Result<(), Refusal> {
        if !self.consensus.is_ready_leader(self.node) {
            return Err(self.consensus.not_leader_error(self.node));
        }
        self.check_finalize()?;
        let is_finalizing = self
            .membership
            .finalizing
            .is_some_and(|number| self.requests.is_waiting(number));
        // A node that is being added may run an older binary.
        if self.consensus.has_pending_conf_change() || is_finalizing {
            let text = "Another change of the cluster is in progress. Try again.";
            return Err(Refusal::new(ErrorCode::InProgress, text));
        }
        let command = Command::SetClusterVersion(version);
        if !self.consensus.propose_upgrade(self.node, &command) {
            return Err(self.consensus.not_leader_error(self.node));
        }
        Ok(())
    }

    /// Answers the request that a new cluster version fulfills.
    pub(crate) fn version_raised(&mut self) {
        let node = self.node;
        if node.applied.cluster_version >= node.config.supported_version
            && let Some(number) = self.membership.finalizing.take()
        {
            self.request_handler().complete(node.config.id.0, number);
        }
    }

    /// Returns the highest version that no member is known to lack, and at least the minimum.
    fn common_version(&self) -> Version {
        let members = self.node.members().iter();
        let known = members.filter_map(|member| self.peers.supported_version(self.node, member.id));
        known
            .fold(self.node.config.supported_version, Version::min)
            .max(Version::MINIMUM)
    }
}

/// Starts a sentence about the members whose binary is older than `version`, such as "Nodes 2 and 3 run".
pub(crate) fn older_members(node: &NodeState, peers: &Peers, version: Version) -> Option<String> {
    let is_older = |id: &_| {
        peers
            .supported_version(node, *id)
            .is_some_and(|known| known < version)
    };
    let older = node
        .members()
        .iter()
        .map(|member| member.id)
        .filter(is_older);
    let older: Vec<String> = older.map(|id| id.to_string()).collect();
    Some(match older.split_last()? {
        (only, []) => format!("Node {only} runs"),
        (last, others) => format!("Nodes {} and {last} run", others.join(", ")),
    })
}

/// Describes an upgrade that should have been finalized by now.
pub(crate) fn overdue_upgrade(node: &NodeState) -> Option<String> {
    let days = node.unix_s()?.saturating_sub(node.config.upgraded_unix_s?) / DAY_S;
    let is_pending = node.applied.cluster_version < node.config.supported_version;
    (is_pending && days >= PENDING_DAYS_MAX).then(|| {
        format!(
            "The upgrade that began {days} days ago is not finalized. The cluster is still at version {}",
            node.applied.cluster_version
        )
    })
}
