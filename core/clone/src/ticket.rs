//! Defines the login with which one server may clone one backup from any node.
//!
//! The user name says which backup and until when, and the password is its HMAC. So no node stores anything,
//! and a job that is killed leaves no account behind.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, Mac as _};
use kingbus_base::checksum::crc32c;
use sha2::Sha256;

const PREFIX: &str = "~";

/// It is enough for an operator to read the plan. A clone that has started can take any time.
const VALID_S: u64 = 3_600;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    /// The checksum of the backup's name.
    backup: u32,
    expires_min: u32,
}

impl Ticket {
    /// `CLONE` takes a user name of up to 32 characters, which ends with `@` and the stream's name.
    pub const STREAM_NAME_MAX: usize = 19;

    pub fn new(backup: &str, unix_s: u64) -> Ticket {
        Ticket {
            backup: crc32c(backup.as_bytes()),
            expires_min: ((unix_s + VALID_S) / 60).try_into().unwrap_or(u32::MAX),
        }
    }

    pub fn of_user(user: &[u8]) -> Option<Ticket> {
        let bytes = URL_SAFE_NO_PAD
            .decode(user.strip_prefix(PREFIX.as_bytes())?)
            .ok()?;
        let [a, b, c, d, expiry @ ..] = <[u8; 8]>::try_from(bytes).ok()?;
        Some(Ticket {
            backup: u32::from_le_bytes([a, b, c, d]),
            expires_min: u32::from_le_bytes(expiry),
        })
    }

    pub fn user(&self) -> String {
        let bytes = [self.backup, self.expires_min]
            .map(u32::to_le_bytes)
            .concat();
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    pub fn password(&self, key: &[u8; 32]) -> String {
        let mac = Hmac::<Sha256>::new_from_slice(key).expect("any key length");
        hex::encode(&mac.chain_update(self.user()).finalize().into_bytes()[..16])
    }

    pub fn has_expired(&self, unix_s: u64) -> bool {
        unix_s / 60 > u64::from(self.expires_min)
    }

    pub fn is_for(&self, backup: &str) -> bool {
        self.backup == crc32c(backup.as_bytes())
    }
}
