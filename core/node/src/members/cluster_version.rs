//! Manages the cluster version. The leader raises it to the highest version that all members
//! support.
//!
//! No member is sent anything that it may be unable to read. This covers members that have not been
//! seen yet, and members whose binary is older than the cluster version, for example after a
//! mistake during an upgrade. Such a member receives no entries, reports why it is not serving, and
//! resumes once it is upgraded.

use kingbus_base::types::Tick;
use kingbus_base::version::Version;
use kingbus_log::state::catalog::Command;
use serde::Serialize;

use super::{Membership, MembershipHandler};
use crate::config::REQUEST_MS_MAX;
use crate::io::Effect;
use crate::state::{Effects, NodeState};

/// The progress of raising the cluster version.
#[derive(Debug, Default, Serialize)]
pub(super) struct VersionUpgrade {
    /// When this leader proposed the next cluster version.
    proposed: Option<Tick>,
    /// The cluster version last reported to the shell.
    published: Option<Version>,
}

impl Membership {
    /// Allows the next version increase to be proposed.
    pub(crate) fn version_raised(&mut self) {
        self.version.proposed = None;
    }

    /// Reports the cluster version to the shell if it has changed.
    pub(crate) fn publish_version(&mut self, node: &NodeState, out: &mut Effects) {
        let cluster_version = node.applied.cluster_version;
        if self.version.published.replace(cluster_version) != Some(cluster_version) {
            out.push_back(Effect::ClusterVersion(cluster_version));
        }
    }
}

impl MembershipHandler<'_> {
    /// Proposes a higher cluster version once all members support it.
    pub(crate) fn raise_version(&mut self) {
        let next = self.node.applied.cluster_version.next();
        if next > self.node.config.supported_version || !self.consensus.leads_with_all_applied() {
            self.membership.version.proposed = None;
            return;
        }
        let due = |at: Tick| at.after_ms(REQUEST_MS_MAX) < self.node.now;
        // A node that is being added may run an older binary.
        let is_settled =
            !self.node.applied.members.is_empty() && !self.consensus.has_pending_conf_change();
        if !self.membership.version.proposed.is_none_or(due) || !is_settled {
            return;
        }
        let is_supported = |version: &Version| {
            let is_ready =
                |id| id == self.node.config.id || self.peers.supports_now(self.node, id, *version);
            self.node.applied.members.iter().all(|one| is_ready(one.id))
        };
        let highest = (next.0..=self.node.config.supported_version.0)
            .map(Version)
            .rfind(is_supported);
        if highest.is_some_and(|version| {
            self.consensus
                .propose_command(self.node, &Command::SetClusterVersion(version))
        }) {
            self.membership.version.proposed = Some(self.node.now);
        }
    }
}
