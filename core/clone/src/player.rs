//! Plays the donor from a recording, on one connection of a recipient.

use crate::wire::{
    ACK, COLLATION, COMPLETE, CloneError, EXECUTE, EXIT, INIT, Response, acknowledged,
    error_packet, packet,
};

/// Decides what a recipient gets of a recording.
#[derive(Debug, Default)]
pub struct Player {
    /// What has been read of the recording, and not been sent.
    pending: Vec<u8>,
    /// How many of those bytes have been returned, and how many parsed.
    returned: usize,
    parsed: usize,
    /// The number of commands that have been answered from the recording.
    played: u8,
    last_state: Option<Vec<u8>>,
}

/// What a command of the recipient asks for.
#[derive(Debug, PartialEq, Eq)]
pub enum Turn {
    /// Send what [`Player::packets`] returns, until that is the last of the response.
    Play,
    Reply(Vec<u8>),
    /// Send this, and close the connection.
    Close(Vec<u8>),
}

impl Player {
    /// A recipient gives up after 30 s without a packet.
    pub const KEEP_ALIVE_MS: u64 = 5_000;

    pub fn command(&mut self, payload: &[u8]) -> Turn {
        match (payload.first(), self.played) {
            (Some(&INIT), 0) | (Some(&EXECUTE), 1) => {
                self.played += 1;
                Turn::Play
            }
            (Some(&ACK), _) => Turn::Reply(packet(&[COMPLETE])),
            (Some(&EXIT), _) => Turn::Close(packet(&[COMPLETE])),
            // A recipient whose further connections are refused continues on its first.
            _ => Turn::Close(error_packet(
                "kingbus sends a backup once, on one connection",
            )),
        }
    }

    /// Takes the next bytes of the recording.
    pub fn read(&mut self, bytes: &[u8]) {
        self.pending.drain(..self.returned);
        self.parsed -= std::mem::take(&mut self.returned);
        self.pending.extend_from_slice(bytes);
    }

    /// Returns the packets to send now, and whether they end the response. They never end between a
    /// descriptor and its data, so a keep-alive can follow.
    pub fn packets(&mut self) -> Result<(&[u8], bool), CloneError> {
        let (start, mut is_last) = (self.returned, false);
        while !is_last
            && let Some((response, len)) = Response::first_in(&self.pending[self.parsed..])?
        {
            self.parsed += len;
            match response {
                Response::Descriptor => continue,
                Response::State { payload, .. } => self.last_state = Some(payload.to_vec()),
                Response::Complete => is_last = true,
                Response::Locators(_) | Response::Other => {}
            }
            self.returned = self.parsed;
        }
        Ok((&self.pending[start..self.returned], is_last))
    }

    /// Whether the current response is the copy, which ends the recording.
    pub fn is_copying(&self) -> bool {
        self.played == 2
    }

    /// Returns a packet that keeps the recipient waiting, and has no other effect. It is empty for the moment
    /// between the start of the copy and its first state.
    pub fn keep_alive(&self) -> Vec<u8> {
        const BINARY: &[u8] = b"binary";
        match &self.last_state {
            Some(state) => packet(&acknowledged(state)),
            None if self.is_copying() => Vec::new(),
            None => packet(
                &[
                    &[COLLATION][..],
                    &(BINARY.len() as u32).to_le_bytes(),
                    BINARY,
                ]
                .concat(),
            ),
        }
    }
}
