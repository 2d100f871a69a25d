//! Remembers that a purge has deleted unarchived binlog, until an operator acknowledges the gap.
//!
//! Until an upgrade is finalized, the log cannot store the gap, so each node notes it for itself.

use kingbus_api::refusal::ErrorCode;
use kingbus_base::version::Version;
use kingbus_log::state::base::Base;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::consumers::ARCHIVE;
use kingbus_log::state::safeguards::SafeguardChange;

use super::RetentionHandler;
use crate::health::Health;
use crate::state::NodeState;

impl RetentionHandler<'_> {
    /// Returns the command that records the gap that a purge up to `base` leaves, if it leaves one and the
    /// cluster version can store it.
    pub(super) fn archive_gap(&self, base: &Base) -> Option<Command> {
        let applied = &self.node.applied;
        let archive = applied.catalog.consumers.get(ARCHIVE);
        let archived = archive.map_or(0, |archive| archive.scn.number());
        let purged = applied
            .base
            .as_ref()
            .map_or(0, |old| old.applied.scn().number());
        let loses_transactions = base.applied.scn().number() > archived.max(purged);
        if !self.is_unarchived_before(base.first()) || !loses_transactions {
            return None;
        }
        let command = Command::Safeguard {
            by: 0,
            number: 0,
            change: SafeguardChange::ArchiveGap(base.applied.first_file.clone()),
        };
        (command.version() <= applied.cluster_version).then_some(command)
    }

    /// Handles an operator's request to clear the alert.
    pub(crate) fn acknowledge_archive_gap(&mut self, token: u64) {
        if alert_text(self.node, self.health).is_none() {
            let text = "No gap in the archive is waiting to be acknowledged.";
            return self
                .request_handler()
                .refuse(token, ErrorCode::NotFound, text);
        }
        let number = self.requests.next_number(self.node);
        let command = Command::Safeguard {
            by: self.node.config.id.0,
            number,
            change: SafeguardChange::ArchiveGap(None),
        };
        self.request_handler().propose(token, number, &command);
    }
}

/// Updates this node's own record after a command has been applied.
pub(crate) fn command_applied(node: &NodeState, health: &mut Health, command: &Command) {
    let applied = &node.applied;
    match command {
        Command::Purge { base, .. }
            if node.config.options.has_archive && applied.cluster_version <= Version::MINIMUM =>
        {
            let archive = applied.catalog.consumers.get(ARCHIVE);
            if base.applied.scn().number() > archive.map_or(0, |archive| archive.scn.number()) {
                health.archive_gap.clone_from(&base.applied.first_file);
            }
        }
        Command::Safeguard {
            change: SafeguardChange::ArchiveGap(_),
            ..
        } => health.archive_gap = None,
        _ => {}
    }
}

pub(crate) fn alert_text(node: &NodeState, health: &Health) -> Option<String> {
    let stored = node.applied.catalog.safeguards.archive_gap.as_ref();
    let file = stored.or(health.archive_gap.as_ref())?;
    Some(format!(
        "The archive has a gap before {file}, because disk space ran out before that binlog was archived"
    ))
}
