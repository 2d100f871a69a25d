//! Applies the `[source]` section of the configuration at startup, if [`configured::decide`] says so.

use std::sync::Arc;
use std::time::Duration;

use kingbus_core::api::refusal::Refusal;
use kingbus_core::log::state::catalog::{SourceDefinition, Start};
use kingbus_core::node::io::Event;
use kingbus_core::protocol::compression::CompressionSettings;
use kingbus_core::protocol::encryption::SslMode;
use kingbus_core::source::configured::{self, Decision, Section, Store};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::config::Source;
use crate::config::new_source::NewSource;
use crate::disk::data_dir::StateFile;
use crate::node::handle::NodeHandle;
use crate::node::source_settings::SourceChange;
use crate::secret::{Keys, Secret};
use crate::{os, tls};

/// Delay before another attempt.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The configured source, waiting to be applied to the store.
pub struct ConfiguredSource {
    /// The source from the configuration file.
    pub source: Source,
    /// Keys for encrypting its password.
    pub keys: Keys,
    /// Holds the fingerprints of the section at the previous start.
    pub before: StateFile,
    pub requests: Arc<NodeHandle>,
}

/// A group of keys in `[source]` that is compared with the previous start as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Setting {
    Server,
    User,
    Password,
    Start,
    SemiSync,
    Compression,
    Tls,
}

impl Source {
    /// Returns each setting's values as text. These texts are those of version 0.2, and must not change.
    fn settings(&self) -> [(Setting, Vec<String>); 7] {
        let CompressionSettings {
            algorithms,
            zstd_level,
        } = &self.compression;
        let compression =
            format!("Wanted {{ algorithms: {algorithms:?}, zstd_level: {zstd_level} }}");
        let key = self.tls.key.as_ref().map_or("", Secret::reveal);
        [
            (
                Setting::Server,
                vec![self.host.clone(), self.port.to_string()],
            ),
            (Setting::User, vec![self.user.clone()]),
            (Setting::Password, vec![self.password.reveal().to_owned()]),
            (Setting::Start, vec![format!("{:?}", self.start)]),
            (Setting::SemiSync, vec![self.semi_sync.to_string()]),
            (Setting::Compression, vec![compression]),
            (
                Setting::Tls,
                vec![format!("{:?}", self.tls), key.to_owned()],
            ),
        ]
    }

    /// Returns one fingerprint per setting, each on a line.
    fn fingerprints(&self, keys: &Keys) -> String {
        self.settings()
            .map(|(_, values)| keys.fingerprints(&values).swap_remove(0))
            .join("\n")
    }

    /// Returns the settings that differ from the fingerprints in `before`, under every secret.
    fn changed_since(&self, before: Option<&str>, keys: &Keys) -> Vec<Setting> {
        let lines: Vec<&str> = before.unwrap_or_default().lines().collect();
        let matches = |line: Option<&&str>, values: &[String]| {
            line.is_some_and(|line| keys.fingerprints(values).iter().any(|one| one == line))
        };
        let settings = self.settings();
        // Version 0.2 kept one fingerprint of everything.
        let all: Vec<String> = settings
            .iter()
            .flat_map(|(_, values)| values.clone())
            .collect();
        if matches(lines.first(), &all) {
            return Vec::new();
        }
        let has_tls = lines.len() > 1 || self.tls != tls::Given::default();
        let changed = settings
            .into_iter()
            .enumerate()
            .filter(|(at, (setting, values))| {
                !matches(lines.get(*at), values) && (*setting != Setting::Tls || has_tls)
            });
        changed.map(|(_, (setting, _))| setting).collect()
    }

    /// Returns a request that names only these settings.
    fn edits(&self, changed: &[Setting]) -> NewSource {
        let mut new = NewSource::default();
        for setting in changed {
            match setting {
                Setting::Server => {}
                Setting::User => new.user = Some(self.user.clone()),
                Setting::Password => new.password = Some(self.password.reveal().to_owned()),
                Setting::Start => {
                    new.start = Some(match &self.start {
                        Start::Earliest => "earliest".to_owned(),
                        Start::Now => "now".to_owned(),
                        Start::After(gtids) => gtids.to_string(),
                    });
                }
                Setting::SemiSync => new.semi_sync = Some(self.semi_sync),
                Setting::Compression => {
                    new.compression_algorithms = Some(self.compression.algorithms.to_string());
                    new.zstd_compression_level = Some(self.compression.zstd_level);
                }
                Setting::Tls => {
                    let tls = self.tls.clone();
                    let default = || tls.ca.is_none().then(|| SslMode::default().to_string());
                    (new.ssl_mode, new.ssl_ca) = (tls.mode.or_else(default), tls.ca);
                    new.ssl_cert = Some(tls.certificate.unwrap_or_default());
                    new.ssl_key = tls.key.map(|key| key.reveal().to_owned());
                    new.public_key = tls.public_key.or((!tls.get_public_key).then(String::new));
                    new.get_public_key = Some(tls.get_public_key);
                }
            }
        }
        new
    }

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
        // Treat an unreadable file as absent. A real problem with the directory would already have
        // failed startup.
        let before = self.before.read().ok().flatten();
        let changed = self.source.changed_since(before.as_deref(), &self.keys);
        let section = match before {
            None => Section::New,
            Some(_) if changed.is_empty() => Section::Unchanged,
            Some(_) => Section::Changed,
        };
        let Source { host, port, .. } = &self.source;
        let changes = self
            .requests
            .events
            .subscribe(|event| matches!(event, Event::CaughtUp | Event::SourceChanged { .. }));
        let mut logged = None;
        loop {
            while !self.requests.events.is_caught_up() {
                changes.wait().await;
            }
            let Some(status) = self.requests.next_status().await else {
                return;
            };
            match configured::decide((host, *port), section, &Store::from(&*status)) {
                Decision::Apply => {
                    let Err(refusal) = self.apply(&changed).await else {
                        info!("source {host}:{port} taken from the configuration");
                        break;
                    };
                    if logged.as_ref() != Some(&refusal) {
                        warn!("the source of the configuration is not taken yet: {refusal}");
                        logged = Some(refusal);
                    }
                    sleep(RETRY_DELAY).await;
                }
                Decision::Retry => sleep(RETRY_DELAY).await,
                Decision::AwaitLeader => changes.wait().await,
                Decision::Keep => break,
                Decision::IgnoreRefused => {
                    log_ignored(
                        "the store refuses this source until it is named with `kingbus source set`",
                    );
                    break;
                }
                Decision::IgnoreOther => {
                    log_ignored(
                        "the store has another one, or only its binlog; change it with `kingbus source set`",
                    );
                    break;
                }
            }
        }
        self.remember().await;
    }

    /// Stores the section. For the current source, only what was edited overrides the stored settings.
    async fn apply(&self, changed: &[Setting]) -> Result<(), Refusal> {
        let (catalog, definition) = (
            self.requests.catalog().await?,
            self.source.definition(&self.keys),
        );
        if catalog.source.as_ref().map(SourceDefinition::server) != Some(definition.server()) {
            return self.requests.set_source(Some(definition)).await;
        }
        let change = SourceChange::new(self.source.edits(changed), &catalog, &self.keys);
        change
            .map_err(Refusal::rejected)?
            .store(&self.requests)
            .await
    }

    async fn remember(self) {
        let print = self.source.fingerprints(&self.keys);
        let kept = os::blocking(move || self.before.keep(&print)).await;
        if let Some(Err(text)) = kept {
            warn!("{text}");
        }
    }
}

fn log_ignored(why: &str) {
    info!("the source of the configuration is not used: {why}");
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "0123456789abcdef";

    fn source() -> Source {
        Source {
            host: "127.0.0.1".to_owned(),
            port: 1,
            user: "repl".to_owned(),
            password: Secret::new("old"),
            start: Start::Earliest,
            semi_sync: true,
            compression: CompressionSettings::default(),
            tls: tls::Given::default(),
        }
    }

    #[test]
    fn only_edited_settings_count_as_changed_even_under_a_new_secret() {
        let old = Secret::new(SECRET);
        let before = source().fingerprints(&Keys::new(&old));
        let keys = Keys::new(&Secret::new("another secret here")).with_previous(Some(&old));
        assert_eq!(source().changed_since(Some(&before), &keys), []);
        let edited = Source {
            semi_sync: false,
            ..source()
        };
        let edits = edited.edits(&edited.changed_since(Some(&before), &keys));
        assert_eq!(
            (edits.semi_sync, edits.password, edits.ssl_mode),
            (Some(false), None, None)
        );
    }

    #[test]
    fn fingerprint_of_version_0_2_is_recognized() {
        let (before, keys) = (
            Some("cfec6608fd13bca999bed919951247d299dd78d4eed3b1a060c96e840fd240b2"),
            Keys::new(&Secret::new(SECRET)),
        );
        assert_eq!(source().changed_since(before, &keys), []);
        let edited = Source {
            password: Secret::new("new"),
            ..source()
        };
        let changed = edited.changed_since(before, &keys);
        assert!(changed.contains(&Setting::Password) && !changed.contains(&Setting::Tls));
    }
}
