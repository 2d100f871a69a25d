//! Reassembles a client's commands, and keeps what a session holds within the memory budget.

use bytes::BytesMut;
use kingbus_api::streams::DEFAULT;
use kingbus_base::budget::{Budget, Exhausted, Share};
use kingbus_protocol::packet::{self, Inbound, PacketError};

use super::super::{command, errors, semi_sync};
use super::{Output, Phase, Session};

/// Memory that a session may hold without counting against the budget. It is enough for everything
/// that a replica sends and receives before its dump.
const ALLOWANCE_BYTES: usize = 64 << 10;

/// Once this many bytes of responses are queued, no further command is executed until they have been
/// polled. The shell must send what it has polled whenever that reaches this size.
pub const RESPONSES_BYTES_MAX: usize = 16 << 10;

/// After a longer payload, the input buffer is replaced so that its memory is freed.
const INPUT_BYTES_KEPT: usize = 16 << 10;

impl Session {
    /// Counts the session's memory against `budget` from its login on. Until the login, the packet
    /// size limit bounds it.
    pub fn set_budget(&mut self, budget: Budget) {
        self.budget = Some(budget);
    }

    /// Returns the budget share of the client's account.
    pub fn share(&self) -> &Share {
        self.memory.share()
    }

    /// Moves the session's memory to the share of the account that has just logged in.
    pub(super) fn join_share(&mut self) {
        if let Some(budget) = &self.budget {
            let share = budget.share(&match &*self.stream {
                DEFAULT => format!("user {}", self.user),
                stream => format!("user {}@{stream}", self.user),
            });
            self.memory = share.reservation(ALLOWANCE_BYTES);
        }
    }

    /// Reserves what the session holds now, and `more_bytes` that it is about to allocate.
    pub(super) fn reserve(&mut self, more_bytes: usize) -> Result<(), Exhausted> {
        let packed = self.packed.as_ref();
        let held = self.input.len()
            + self.inbound.as_ref().map_or(0, Inbound::buffered_bytes)
            + packed.map_or(0, |packed| packed.buffered_bytes())
            + self.prepared.bytes()
            + self.conversation.variables_bytes()
            + self.command_bytes
            + self.response_bytes;
        self.memory.resize(held + more_bytes)
    }

    /// Ends the connection because its input cannot be held.
    pub(super) fn out_of_memory(&mut self, exhausted: &Exhausted) {
        if !matches!(self.phase, Phase::Dumping) {
            self.seq = 1;
            self.write(|writer| writer.error(&errors::out_of_memory(exhausted)));
        }
        self.close(exhausted.to_string());
    }

    /// Returns the next output; None until the next input if there is none.
    pub fn poll(&mut self) -> Option<Output> {
        if self.outputs.is_empty() && self.response_bytes > 0 {
            self.response_bytes = 0;
            self.read_all(self.unix_time);
        }
        self.outputs.pop_front()
    }

    /// Processes the complete payloads, including those in compressed packets, until the session
    /// has to wait for the node or for its responses to be sent.
    pub(super) fn read_all(&mut self, unix_time: u64) {
        self.unix_time = unix_time;
        self.read(unix_time);
        while self.is_reading() && self.unpack() {
            self.read(unix_time);
        }
        if !matches!(self.phase, Phase::Closed)
            && let Err(exhausted) = self.reserve(0)
        {
            self.out_of_memory(&exhausted);
        }
    }

    fn is_reading(&self) -> bool {
        match self.phase {
            Phase::Closed
            | Phase::AwaitingReply(_)
            | Phase::Routing(..)
            | Phase::Admitting { .. } => false,
            Phase::Greeted | Phase::Login(_) | Phase::Commands | Phase::Dumping => {
                self.response_bytes < RESPONSES_BYTES_MAX
            }
        }
    }

    /// Processes the complete payloads in the input buffer.
    fn read(&mut self, unix_time: u64) {
        while self.is_reading() {
            if self.inbound.is_none() {
                let Some(limit) = self.payload_bytes_max() else {
                    return self.trim_input();
                };
                self.inbound = Some(Inbound::new(limit));
            }
            let inbound = self.inbound.as_mut().expect("made above");
            match inbound.feed(&mut self.input) {
                None => return self.trim_input(),
                Some(Ok(payload)) => {
                    self.inbound = None;
                    self.consumed_bytes += packet::HEADER_LEN + payload.bytes.len();
                    self.payload(payload.seq, &payload.bytes, unix_time);
                }
                Some(Err(error)) => self.bad_packet(error),
            }
        }
        self.trim_input();
    }

    /// Frees the consumed part of the input buffer, which shares one allocation with the rest.
    fn trim_input(&mut self) {
        if self.consumed_bytes > INPUT_BYTES_KEPT.max(self.input.len()) {
            (self.input, self.consumed_bytes) = (BytesMut::from(&self.input[..]), 0);
        }
    }

    /// Returns the size limit of the next payload; None until enough has arrived to determine it.
    fn payload_bytes_max(&self) -> Option<usize> {
        match self.phase {
            Phase::Routing(..) | Phase::Greeted | Phase::Login(_) => Some(command::LOGIN_BYTES_MAX),
            Phase::Admitting { .. }
            | Phase::Commands
            | Phase::AwaitingReply(_)
            | Phase::Dumping
            | Phase::Closed => {
                let (len, _) = packet::parse_header(&self.input)?;
                if len == 0 {
                    return Some(0);
                }
                match self.input.get(packet::HEADER_LEN)? {
                    &semi_sync::MAGIC if self.framer.is_semi_sync() => {
                        Some(semi_sync::REPLY_BYTES_MAX)
                    }
                    first => Some(command::bytes_max(*first)),
                }
            }
        }
    }

    fn bad_packet(&mut self, error: PacketError) {
        let sql_error = match error {
            PacketError::TooLong { .. } => errors::packet_too_long(),
            PacketError::Sequence => errors::out_of_order(),
        };
        if !matches!(self.phase, Phase::Dumping) {
            // The response's sequence number follows that of the last header read.
            let seq = packet::parse_header(&self.input).map_or(self.seq, |(_, seq)| seq);
            self.seq = seq.wrapping_add(1);
            self.write(|writer| writer.error(&sql_error));
        }
        self.close(error.to_string());
    }
}
