//! Decides what the configuration must protect. A new stream is refused, and a running one gets an alert,
//! because stopping it would block commits on the source.

use kingbus_api::facts::{ENCRYPTS_BINLOG, SourceFacts, SourceVariables};
use kingbus_log::state::applied::Applied;
use serde::{Deserialize, Serialize};

pub const NO_ADMIN_TOKEN: &str = "there is no admin token, so every local user has full control. Set \
    admin.token_file, or accept that with admin.require_token = false";
pub const NO_ARCHIVE_KEY: &str = "the archive's bucket has no encryption key, so anyone who can read it \
    gets the binlog and the backups. Set archive.key_file, or accept that with archive.encrypt = false";

/// What a node's configuration protects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Protection {
    /// Whether it has neither an admin token nor the setting that waives it.
    pub lacks_admin_token: bool,
    /// Whether its archive is a bucket with neither a key nor the setting that waives it.
    pub lacks_archive_key: bool,
    /// Whether it has an archive without a key, of any kind and for any reason.
    pub has_plain_archive: bool,
    /// The operator's statement about the data directory.
    pub is_disk_encrypted: bool,
}

impl Protection {
    /// Explains why the binlog of a source with these variables would lose its encryption.
    pub fn exposure(self, source: &SourceVariables) -> Option<&'static str> {
        let is_on = |name| source.get(name).is_some_and(|value| value == "ON");
        self.weakness()
            .filter(|_| ENCRYPTS_BINLOG.into_iter().any(is_on))
    }

    /// Explains why the stream would refuse another source that encrypts its binlog.
    pub(crate) fn encryption_refusal(self, applied: &Applied) -> Option<&'static str> {
        let mut previous = applied.catalog.identity.iter();
        let is_exposed = previous.any(|one| self.exposure(&one.variables).is_some());
        self.weakness()
            .filter(|_| !(is_exposed && applied.file.is_some()))
    }

    fn weakness(self) -> Option<&'static str> {
        if !self.is_disk_encrypted {
            Some(
                "the source encrypts its binlog, but kingbus stores it in clear text. Put the data directory \
                 of every node on an encrypted disk, and set disk_encrypted = true",
            )
        } else if self.has_plain_archive {
            Some("the source encrypts its binlog, but the archive has no key. Set archive.key_file")
        } else {
            None
        }
    }

    /// Like [`exposure`](Self::exposure), but only for a source that the stream did not already rely on.
    pub(crate) fn refusal(self, source: &SourceFacts, applied: &Applied) -> Option<&'static str> {
        let catalog = &applied.catalog;
        let is_in_use = catalog.identity.as_ref().is_some_and(|previous| {
            previous.server_uuid == source.server_uuid
                || self.exposure(&previous.variables).is_some()
        });
        // A failover must complete.
        let is_candidate = (catalog.source.as_ref())
            .is_some_and(|one| catalog.failover_state.candidate(&one.server()).is_some());
        let is_running = applied.file.is_some() && (is_in_use || is_candidate);
        self.exposure(&source.variables).filter(|_| !is_running)
    }

    /// Returns the settings without which a new node does not start.
    pub fn omissions(self) -> impl Iterator<Item = &'static str> {
        let token = self.lacks_admin_token.then_some(NO_ADMIN_TOKEN);
        let key = self.lacks_archive_key.then_some(NO_ARCHIVE_KEY);
        token.into_iter().chain(key)
    }
}

#[test]
fn encrypted_binlog_needs_an_encrypted_disk_and_archive() {
    for name in ENCRYPTS_BINLOG {
        let exposure = |value: &str, is_disk_encrypted, has_plain_archive| {
            let protection = Protection {
                is_disk_encrypted,
                has_plain_archive,
                ..Protection::default()
            };
            let variables = [(name.to_owned(), value.to_owned())];
            protection.exposure(&SourceVariables::new(variables.into()))
        };
        assert_eq!(exposure("OFF", false, true), None);
        assert_eq!(exposure("ON", true, false), None);
        assert!(exposure("ON", false, false).is_some_and(|text| text.contains("disk_encrypted")));
        assert!(exposure("ON", true, true).is_some_and(|text| text.contains("archive.key_file")));
    }
}
