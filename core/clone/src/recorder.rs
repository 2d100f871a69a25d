//! Plays the recipient, on two connections: one receives the copy, and the other acknowledges its stages.

use crate::wire::{
    ACK, CloneError, DESCRIPTOR_AT, DESCRIPTOR_VERSION, EXECUTE, INIT, INNODB, PROTOCOL_VERSION,
    Response, acknowledged,
};

/// The donor waits this long for running DDL.
const DDL_TIMEOUT_S: u32 = 300;
/// In the same field, this lets DDL run during the clone.
const NO_BACKUP_LOCK: u32 = 1 << 31;

const LOCATOR_DESCRIPTOR: u32 = 1;
const EMPTY_LOCATOR_BYTES: usize = 34;

/// Follows what the donor sends on the main connection.
#[derive(Debug, Default)]
pub struct Recorder {
    locators: Option<Vec<u8>>,
    is_executing: bool,
}

/// What the shell does once it has stored the bytes that the recorder has taken.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Receive,
    /// Send this payload on the main connection.
    Send(Vec<u8>),
    /// Send this payload on the second connection, and read its response.
    Acknowledge(Vec<u8>),
    Done,
}

impl Recorder {
    /// Sets up both sessions, whose donor otherwise hangs up while the storage is unavailable.
    pub const SESSION: &str = "SET SESSION net_write_timeout = 2592000, net_read_timeout = 2592000, \
        wait_timeout = 2592000";

    /// Returns the first payload of the main connection.
    pub fn start() -> Vec<u8> {
        let head = [
            DESCRIPTOR_VERSION,
            EMPTY_LOCATOR_BYTES as u32,
            LOCATOR_DESCRIPTOR,
        ];
        let mut locator = head.map(u32::to_be_bytes).concat();
        locator.resize(EMPTY_LOCATOR_BYTES, 0);
        let parts: [&[u8]; 6] = [
            &[INIT],
            &PROTOCOL_VERSION.to_le_bytes(),
            &(DDL_TIMEOUT_S | NO_BACKUP_LOCK).to_le_bytes(),
            &[INNODB],
            &(EMPTY_LOCATOR_BYTES as u32).to_le_bytes(),
            &locator,
        ];
        parts.concat()
    }

    /// Returns how many of these received bytes belong to the recording now, and what to do next.
    pub fn take(&mut self, bytes: &[u8]) -> Result<(usize, Step), CloneError> {
        let mut taken = 0;
        while let Some((response, len)) = Response::first_in(&bytes[taken..])? {
            taken += len;
            match response {
                Response::Locators(locators) => self.locators = Some(locators.to_vec()),
                Response::State {
                    payload,
                    is_end: true,
                } => {
                    return Ok((taken, Step::Acknowledge(self.acknowledgement(payload)?)));
                }
                Response::Complete if self.is_executing => return Ok((taken, Step::Done)),
                Response::Complete => {
                    self.is_executing = true;
                    return Ok((taken, Step::Send(vec![EXECUTE])));
                }
                Response::State { .. } | Response::Descriptor | Response::Other => {}
            }
        }
        Ok((taken, Step::Receive))
    }

    fn acknowledgement(&self, state: &[u8]) -> Result<Vec<u8>, CloneError> {
        const NO_ERROR: [u8; 4] = [0; 4];
        let locators = self.locators.as_ref().ok_or(CloneError::Malformed)?;
        let descriptor = acknowledged(&state[DESCRIPTOR_AT..]);
        let len = (descriptor.len() as u32).to_le_bytes();
        Ok([&[ACK][..], &NO_ERROR, locators, &len, &descriptor].concat())
    }
}
