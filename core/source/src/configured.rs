//! Decides whether the `[source]` section of the configuration file or the Raft log determines the
//! source.
//!
//! Normally the Raft log does. `kingbus source set` changes it without touching the nodes' files,
//! so an unchanged file carries no information. What operators do edit in the file is the account,
//! when its password is rotated. At startup, a `[source]` that changed since the previous start is
//! therefore applied if it names the current source or nothing is stored yet. It never moves a
//! store to a different source.

use kingbus_api::states::NodeRole;
use kingbus_api::status::Status;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_protocol::encryption::PublicKey;

use crate::settings::NamedSettings;

/// A group of keys in `[source]` that is compared with the previous start as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    Server,
    User,
    Password,
    Start,
    SemiSync,
    Compression,
    Tls,
}

/// Keyed hashes of a section's values. Each list has one for each secret, the current one first.
#[derive(Clone, Debug)]
pub struct Fingerprints {
    pub each: [(Setting, Vec<String>); 7],
    /// Those of all values together, which is what version 0.2 recorded.
    pub whole: Vec<String>,
    /// Whether the section has any TLS key.
    pub has_tls: bool,
}

impl Fingerprints {
    /// Returns what the next start is compared with: a line for each setting.
    pub fn record(&self) -> String {
        let current = self.each.iter().flat_map(|(_, prints)| prints.first());
        current.cloned().collect::<Vec<_>>().join("\n")
    }

    /// Compares the section with an earlier [`record`](Self::record), and returns the edited settings.
    pub fn compare(&self, record: Option<&str>) -> (Section, Vec<Setting>) {
        let lines: Vec<&str> = record.unwrap_or_default().lines().collect();
        let matches =
            |at: usize, prints: &[String]| prints.iter().any(|one| lines.get(at) == Some(&&**one));
        // Without a line of its own, nothing shows that TLS keys were removed.
        let may_edit_tls = lines.len() > 1 || self.has_tls;
        let edited = self
            .each
            .iter()
            .enumerate()
            .filter(|(at, (setting, prints))| {
                !matches(0, &self.whole)
                    && !matches(*at, prints)
                    && (*setting != Setting::Tls || may_edit_tls)
            });
        let edited: Vec<Setting> = edited.map(|(_, (setting, _))| *setting).collect();
        let section = match record {
            None => Section::New,
            Some(_) if edited.is_empty() => Section::Unchanged,
            Some(_) => Section::Changed,
        };
        (section, edited)
    }
}

/// Returns a request that names only the edited settings of a section. `has_ssl_mode` says whether the
/// section has that key.
pub fn edits(section: &SourceDefinition, has_ssl_mode: bool, edited: &[Setting]) -> NamedSettings {
    let mut named = NamedSettings::default();
    for setting in edited {
        match setting {
            Setting::Server => {}
            Setting::User => named.user = Some(section.user.clone()),
            Setting::Password => named.password = Some(section.password.clone()),
            Setting::Start => named.start = Some(section.start.clone()),
            Setting::SemiSync => named.semi_sync = Some(section.semi_sync.is_on()),
            Setting::Compression => {
                named.compression_algorithms = Some(section.compression.algorithms.to_string());
                named.zstd_compression_level = Some(section.compression.zstd_level);
            }
            Setting::Tls => {
                let tls = section.encryption.clone();
                // A CA alone must not turn a stored `verify_identity` into `verify_ca`.
                named.ssl_mode = (has_ssl_mode || tls.ca.is_none()).then_some(tls.mode);
                (named.ssl_ca, named.ssl_key) = (tls.ca, tls.key);
                named.ssl_cert = Some(tls.certificate.unwrap_or_default());
                named.get_public_key = Some(tls.public_key == PublicKey::Fetched);
                named.public_key = Some(match tls.public_key {
                    PublicKey::Given(key) => key,
                    PublicKey::None | PublicKey::Fetched => String::new(),
                });
            }
        }
    }
    named
}

/// How the `[source]` section compares with the one at the previous start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    /// No earlier section is on record.
    New,
    Unchanged,
    Changed,
}

/// The part of a node's status that the decision depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Store<'a> {
    pub is_leader: bool,
    /// Whether a leader is known and the node's whole log is applied.
    pub is_applied: bool,
    /// Whether no binlog has been stored yet.
    pub is_empty: bool,
    /// Host and port of the source in the Raft log.
    pub source: Option<(&'a str, u16)>,
    /// Whether that source is refused until an operator configures one again.
    pub is_refused: bool,
}

impl<'a> From<&'a Status> for Store<'a> {
    fn from(status: &'a Status) -> Store<'a> {
        Store {
            is_leader: status.role == NodeRole::Leader,
            is_applied: status.leader.is_some() && status.applied == status.last,
            is_empty: status.executed.is_empty() && status.binlog.file.is_empty(),
            source: status.source.host.as_deref().zip(status.source.port),
            is_refused: status.source.refused,
        }
    }
}

/// The action to take for the `[source]` section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Write it to the Raft log.
    Apply,
    /// Decide again shortly: an entry that is not applied yet may change the source.
    Retry,
    /// Decide again when the leader or the source changes. Only the leader's configuration
    /// initializes a store.
    AwaitLeader,
    /// Keep the Raft log's definition, which names the same server.
    Keep,
    /// Ignore it, because it must not lift the refusal of this source.
    IgnoreRefused,
    /// Ignore it, because the store holds the binlog of another source.
    IgnoreOther,
}

/// Decides about a section that names the server `configured`, on a node that has caught up.
pub fn decide(configured: (&str, u16), section: Section, store: &Store<'_>) -> Decision {
    let is_same_server = store.source == Some(configured);
    match (section, store.source) {
        _ if !store.is_applied => Decision::Retry,
        (_, None) if store.is_empty && store.is_leader => Decision::Apply,
        (_, None) if store.is_empty => Decision::AwaitLeader,
        (Section::Changed, _) if store.is_empty => Decision::Apply,
        _ if !is_same_server => Decision::IgnoreOther,
        (Section::Changed, _) if store.is_refused => Decision::IgnoreRefused,
        (Section::Changed, _) => Decision::Apply,
        (Section::New | Section::Unchanged, _) => Decision::Keep,
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::*;
    use super::*;

    const DB1: (&str, u16) = ("db1", 3306);

    /// A follower whose cluster has binlog from `db1`.
    const REPLICATING: Store<'static> = Store {
        is_leader: false,
        is_applied: true,
        is_empty: false,
        source: Some(DB1),
        is_refused: false,
    };

    /// Returns the decisions for a new, an unchanged and a changed section that names `db1`.
    fn decisions(store: Store<'_>) -> [Decision; 3] {
        [Section::New, Section::Unchanged, Section::Changed]
            .map(|section| decide(DB1, section, &store))
    }

    #[test]
    fn only_a_changed_section_overrides_the_log() {
        assert_eq!(decisions(REPLICATING), [Keep, Keep, Apply]);
    }

    #[test]
    fn section_never_moves_a_store_or_restarts_a_stopped_one() {
        for source in [Some(("db2", 3306)), Some(("db1", 3307)), None] {
            assert_eq!(
                decisions(Store {
                    source,
                    ..REPLICATING
                }),
                [IgnoreOther; 3]
            );
        }
    }

    #[test]
    fn section_does_not_lift_a_refusal() {
        assert_eq!(
            decisions(Store {
                is_refused: true,
                ..REPLICATING
            }),
            [Keep, Keep, IgnoreRefused]
        );
    }

    #[test]
    fn only_the_leader_initializes_a_store() {
        let new = Store {
            is_empty: true,
            source: None,
            ..REPLICATING
        };
        assert_eq!(decisions(new), [AwaitLeader; 3]);
        assert_eq!(
            decisions(Store {
                is_leader: true,
                ..new
            }),
            [Apply; 3]
        );
    }

    #[test]
    fn typo_in_the_first_configuration_can_be_corrected() {
        let mistyped = Store {
            is_empty: true,
            source: Some(("bd1", 3306)),
            ..REPLICATING
        };
        assert_eq!(decisions(mistyped), [IgnoreOther, IgnoreOther, Apply]);
    }

    #[test]
    fn nothing_is_decided_while_entries_are_pending() {
        assert_eq!(
            decisions(Store {
                is_applied: false,
                ..REPLICATING
            }),
            [Retry; 3]
        );
    }
}
