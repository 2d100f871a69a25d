//! Decides whether the `[source]` section of the configuration is applied to the store.
//!
//! The Raft log determines the cluster's source. `kingbus source set` changes it without touching
//! the nodes' files, so an unchanged file carries no information. What operators do edit in the
//! file is the account, when its password is rotated. At startup, a `[source]` that changed since
//! the previous start is therefore applied if it names the current source or nothing is stored yet.
//! It never moves a store to a different source.

use std::sync::Arc;
use std::time::Duration;

use kingbus_core::api::states::{NodeRole, SourceState};
use kingbus_core::api::status::Status;
use kingbus_core::log::state::catalog::SourceDefinition;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::config::Source;
use crate::disk::data_dir::StateFile;
use crate::node::handle::NodeHandle;
use crate::os;
use crate::secret::{Keys, Secret};

/// Polling interval for the node's status.
const PAUSE: Duration = Duration::from_millis(250);

/// A follower is considered caught up after this many consecutive polls find it at the end of its
/// log.
const LOOKS_MIN: u32 = 4;

/// The configured source, waiting to be applied to the store.
pub struct ConfiguredSource {
    /// The source from the configuration file.
    pub source: Source,
    /// Keys for encrypting its password.
    pub keys: Keys,
    /// Holds the fingerprint of the section at the previous start.
    pub before: StateFile,
    pub requests: Arc<NodeHandle>,
}

/// Whether the configured source is applied.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// Apply it.
    Take,
    /// Keep the store's source, with a reason to log, if any.
    Leave(Option<&'static str>),
}

impl Source {
    /// Converts the source to its stored form, with the password encrypted.
    pub(crate) fn definition(&self, keys: &Keys) -> SourceDefinition {
        SourceDefinition {
            host: self.host.clone(),
            port: self.port,
            user: self.user.clone(),
            password: keys.seal(&self.password),
            start: self.start.clone(),
            semi_sync: self.semi_sync,
            compression: self.compression.clone(),
            encryption: self
                .tls
                .encryption(keys)
                .expect("it was checked when the configuration was read"),
        }
    }
}

impl ConfiguredSource {
    /// Applies the source to the store if appropriate.
    pub async fn offer(self) {
        let print = self.fingerprint();
        // Treat an unreadable file as absent. A real problem with the directory would already have
        // failed startup.
        let before = self.before.read().ok().flatten();
        let changed = before.map(|before| before != print);
        let (mut looks, mut told) = (0, None);
        while let Some(status) = self.requests.next_status().await {
            let at_end = status.leader.is_some() && status.applied == status.last;
            looks = if at_end { looks + 1 } else { 0 };
            if at_end && (status.role == NodeRole::Leader || looks >= LOOKS_MIN) {
                match judge(&self.source, changed, &status) {
                    // Only the leader's configuration initializes a store.
                    Verdict::Take
                        if status.source.state == SourceState::Unconfigured
                            && status.role != NodeRole::Leader => {}
                    Verdict::Take => {
                        let definition = self.source.definition(&self.keys);
                        match self.requests.set_source(Some(definition)).await {
                            Ok(()) => {
                                let Source { host, port, .. } = &self.source;
                                info!("source {host}:{port} taken from the configuration");
                                return self.remember(print).await;
                            }
                            Err(text) if told.as_ref() != Some(&text) => {
                                warn!("the source of the configuration is not taken yet: {text}");
                                told = Some(text);
                            }
                            Err(_) => {}
                        }
                    }
                    Verdict::Leave(why) => {
                        if let Some(why) = why {
                            info!("the source of the configuration is not used: {why}");
                        }
                        return self.remember(print).await;
                    }
                }
            }
            sleep(PAUSE).await;
        }
    }

    fn fingerprint(&self) -> String {
        let source = &self.source;
        let values = [
            source.host.clone(),
            source.port.to_string(),
            source.user.clone(),
            source.password.reveal().to_owned(),
            format!("{:?}", source.start),
            source.semi_sync.to_string(),
            format!("{:?}", source.compression),
            format!("{:?}", source.tls),
            source
                .tls
                .key
                .as_ref()
                .map_or("", Secret::reveal)
                .to_owned(),
        ];
        self.keys.fingerprint(&values)
    }

    async fn remember(self, print: String) {
        let kept = os::blocking(move || self.before.keep(&print)).await;
        if let Some(Err(text)) = kept {
            warn!("{text}");
        }
    }
}

/// Decides whether to apply the source. `changed` tells whether the section differs from the
/// previous start, and is `None` if there was none.
fn judge(own: &Source, changed: Option<bool>, status: &Status) -> Verdict {
    let followed = &status.source;
    let is_followed =
        (followed.host.as_deref(), followed.port) == (Some(&*own.host), Some(own.port));
    let is_empty = status.executed.is_empty() && status.binlog.file.is_empty();
    match changed {
        _ if followed.state == SourceState::Unconfigured && is_empty => Verdict::Take,
        Some(true) if is_empty => Verdict::Take,
        Some(true) if is_followed && followed.refused => Verdict::Leave(Some(
            "the store refuses this source until it is named with `kingbus source set`",
        )),
        Some(true) if is_followed => Verdict::Take,
        _ if is_followed => Verdict::Leave(None),
        Some(_) | None => Verdict::Leave(Some(
            "the store has another one, or only its binlog; change it with `kingbus source set`",
        )),
    }
}

#[cfg(test)]
mod tests {
    use kingbus_core::base::types::SegmentId;
    use kingbus_core::log::Corruption;
    use kingbus_core::log::state::catalog::Start;

    use super::*;
    use crate::serve::corrupt_status;

    fn status(host: &str, state: SourceState, binlog: &str) -> Status {
        let corruption = Corruption {
            segment: SegmentId(1),
            offset: 0,
            what: String::new(),
            later: false,
        };
        let mut status = corrupt_status(1, &corruption, "");
        status.source.host = Some(host.to_owned());
        status.source.port = Some(3306);
        status.source.state = state;
        status.binlog.file = binlog.to_owned();
        status
    }

    #[test]
    fn changed_section_applies_but_never_moves_a_store() {
        let own = Source {
            host: "db1".to_owned(),
            port: 3306,
            user: "repl".to_owned(),
            password: Secret::new("new"),
            start: Start::Earliest,
            semi_sync: true,
            compression: Default::default(),
            tls: Default::default(),
        };
        let takes = |changed, status: &Status| judge(&own, changed, status) == Verdict::Take;
        let followed = status("db1", SourceState::Failed, "binlog.000001");
        assert!(takes(Some(true), &followed));
        // Keep what `kingbus source set` configured, also when the previous section is unknown.
        assert!(!takes(Some(false), &followed) && !takes(None, &followed));
        let other = status("db2", SourceState::Streaming, "binlog.000001");
        assert!(
            [Some(true), Some(false), None]
                .iter()
                .all(|changed| !takes(*changed, &other))
        );
        // A typo in the initial configuration.
        assert!(takes(Some(true), &status("db2", SourceState::Failed, "")));
        assert!(takes(None, &status("", SourceState::Unconfigured, "")));
        assert!(!takes(
            Some(true),
            &status("", SourceState::Unconfigured, "binlog.000001")
        ));
        let mut refused = followed;
        refused.source.refused = true;
        assert!(!takes(Some(true), &refused));
    }
}
