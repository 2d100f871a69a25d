//! Proposes log entries: catalog commands on any node, and chunks and membership changes on the
//! leader.

use bytes::Bytes;
use kingbus_base::types::Index;
use kingbus_log::members::Reconfiguration;
use kingbus_log::state::catalog::Command;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use super::Consensus;
use super::envelope::set_entry_crc;
use crate::config::UNAPPLIED_ENTRIES_MAX;
use crate::state::NodeState;

impl Consensus {
    /// Proposes a command, on any node. Returns false if the proposal cannot be accepted now.
    pub(crate) fn propose_command(&mut self, node: &NodeState, command: &Command) -> bool {
        !node.applied.is_upgrading()
            && command.version() <= node.applied.cluster_version
            && self.propose_upgrade(node, command)
    }

    /// Proposes a command whatever the cluster version is.
    pub(crate) fn propose_upgrade(&mut self, node: &NodeState, command: &Command) -> bool {
        if self.is_log_full(node) {
            return false;
        }
        assert!(command.fits(), "the proposer has checked its size");
        let message = proposal(node.config.id.0, command.encode().into());
        self.raft.raft.step(message).is_ok()
    }

    /// Proposes a chunk on the leader. Returns `None` if that is not possible now: a leadership
    /// transfer is in progress, too many entries are unapplied, or the disks are nearly full.
    pub(crate) fn propose_chunk(&mut self, node: &NodeState, body: Bytes) -> Option<Index> {
        assert!(self.is_leader(), "only the leader proposes binlog");
        if self.is_log_full(node) || node.is_short_of_space() || node.exceeded_quota().is_some() {
            return None;
        }
        self.raft.raft.step(proposal(node.config.id.0, body)).ok()?;
        Some(self.last_index())
    }

    /// Proposes a configuration change entry. Returns false if the proposal cannot be accepted now.
    pub(crate) fn propose_members(&mut self, node: &NodeState, entry: &Reconfiguration) -> bool {
        let mut message = Message {
            msg_type: MessageType::MsgPropose,
            from: node.config.id.0,
            ..Message::default()
        };
        message.set_entries(
            vec![Entry {
                entry_type: EntryType::EntryConfChangeV2,
                data: entry.encode().into(),
                ..Entry::default()
            }]
            .into(),
        );
        self.raft.raft.step(message).is_ok()
    }

    /// Whether the log rejects new entries until more of it is applied.
    pub(super) fn is_log_full(&self, node: &NodeState) -> bool {
        let written = (self.log().last().0 - node.applied.index.0) as usize;
        let unwritten = self.raft.raft.raft_log.unstable_entries().len();
        written + unwritten >= UNAPPLIED_ENTRIES_MAX || node.is_index_backlogged()
    }
}

/// Builds the Raft message that proposes `data`.
fn proposal(from: u64, data: Bytes) -> Message {
    let mut message = Message {
        msg_type: MessageType::MsgPropose,
        from,
        ..Message::default()
    };
    let mut entry = Entry {
        data,
        ..Entry::default()
    };
    set_entry_crc(&mut entry);
    message.set_entries(vec![entry].into());
    message
}
