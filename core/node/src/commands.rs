//! Proposes catalog commands, which any node can do, and performs their side effects on each node
//! that applies them.

use bytes::Bytes;
use kingbus_log::state::catalog::Command;
use raft::eraftpb::{Entry, Message, MessageType};

use super::Node;
use super::config::RETRY_MS_MIN;
use super::ingest::State;
use super::raft::peer::set_entry_crc;

impl Node {
    /// Proposes a command, on any node. Returns false if the proposal cannot be accepted now.
    pub(super) fn propose_command(&mut self, command: &Command) -> bool {
        if self.log_is_full() {
            return false;
        }
        assert!(command.fits(), "who makes a command has asked");
        let message = proposal(self.config.id.0, command.encode().into());
        self.raft.raft.step(message).is_ok()
    }

    /// Performs the side effects that an applied command has outside the replicated state.
    pub(super) fn command_applied(&mut self, command: &Command) {
        match command {
            Command::SetSource { by, number, .. } => {
                self.request_done(*by, *number);
                self.ingest.error = None;
                self.ingest.refusal = None;
                self.ingest.retry_ms = RETRY_MS_MIN;
                self.let_go(State::None);
            }
            Command::Purge { by, number, .. } => {
                self.request_done(*by, *number);
                self.purge_applied();
            }
            Command::Refuse(_) => {
                self.ingest.refusal = None;
                self.let_go(State::None);
            }
            Command::Follow { by, number, .. } => {
                self.request_done(*by, *number);
                self.ingest.retry_ms = RETRY_MS_MIN;
                self.let_go(State::None);
            }
            Command::Account { by, number, change } => {
                self.account_changed(*by, *number, change);
            }
            Command::Schemas { by, number, .. }
            | Command::SetRetention { by, number, .. }
            | Command::Consume { by, number, .. } => {
                self.request_done(*by, *number);
            }
            Command::ChangeFailover { by, number, .. } => {
                self.request_done(*by, *number);
                self.ingest.retry_ms = RETRY_MS_MIN;
            }
            Command::SetClusterVersion(_) => self.version_raised(),
            Command::Begin { .. } | Command::Identify(_) | Command::Skip(_) => {}
        }
    }
}

/// Builds the Raft message that proposes `data`.
pub(super) fn proposal(from: u64, data: Bytes) -> Message {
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
