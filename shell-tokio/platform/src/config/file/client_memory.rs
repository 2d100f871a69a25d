//! Parses `client_memory`, the memory budget of all clients.

use super::ConfigReader;
use crate::config::ConfigError;

/// One account's share of this is enough to decode an event of the maximum size.
const DEFAULT_BYTES: usize = 384 << 20;

/// One account's share of this is enough for a dump from the archive.
const MIN_BYTES: u64 = 16 << 20;

impl ConfigReader<'_> {
    pub(super) fn client_memory(&self, given: Option<toml::Value>) -> Result<usize, ConfigError> {
        let key = "client_memory";
        match self.size(key, given)? {
            None => Ok(DEFAULT_BYTES),
            Some(..MIN_BYTES) => {
                Err(self.error(key, "must be at least \"16MiB\"; omit it for 384MiB"))
            }
            Some(bytes) => Ok(usize::try_from(bytes).unwrap_or(usize::MAX)),
        }
    }
}
