//! Applies the `[source]` section of the configuration at startup, if [`configured::decide`] says so.

use std::sync::Arc;
use std::time::Duration;

use kingbus_api::refusal::Refusal;
use kingbus_log::state::catalog::{SemiSync, SourceDefinition};
use kingbus_node::io::Event;
use kingbus_platform::config::Source;
use kingbus_platform::secret::{Keys, Secret};
use kingbus_platform::{os, tls};
use kingbus_protocol::compression::CompressionSettings;
use kingbus_source::configured::{self, Decision, Fingerprints, Setting, Store};
use kingbus_store::disk::data_dir::StateFile;
use kingbus_store::node::handle::NodeHandle;
use kingbus_store::node::source_settings;
use tokio::time::sleep;
use tracing::{info, warn};

/// Delay before another attempt.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The configured source, waiting to be applied to the store.
#[derive(Clone)]
pub struct ConfiguredSource {
    /// The source from the configuration file.
    pub source: Source,
    /// Keys for encrypting its password.
    pub keys: Keys,
    /// Holds the fingerprints of the section at the previous start.
    pub before: StateFile,
    pub requests: Arc<NodeHandle>,
}

/// Returns each setting's values as text. These texts are those of version 0.2, and must not change.
fn settings(source: &Source) -> [(Setting, Vec<String>); 7] {
    let CompressionSettings {
        algorithms,
        zstd_level,
    } = &source.compression;
    let compression = format!("Wanted {{ algorithms: {algorithms:?}, zstd_level: {zstd_level} }}");
    let key = source.tls.key.as_ref().map_or("", Secret::reveal);
    [
        (
            Setting::Server,
            vec![source.host.clone(), source.port.to_string()],
        ),
        (Setting::User, vec![source.user.clone()]),
        (Setting::Password, vec![source.password.reveal().to_owned()]),
        (Setting::Start, vec![format!("{:?}", source.start)]),
        (
            Setting::SemiSync,
            vec![source.semi_sync.unwrap_or(true).to_string()],
        ),
        (Setting::Compression, vec![compression]),
        (
            Setting::Tls,
            vec![format!("{:?}", source.tls), key.to_owned()],
        ),
    ]
}

fn fingerprints(source: &Source, keys: &Keys) -> Fingerprints {
    let settings = settings(source);
    let all: Vec<String> = settings
        .iter()
        .flat_map(|(_, values)| values.clone())
        .collect();
    Fingerprints {
        each: settings.map(|(setting, values)| (setting, keys.fingerprints(&values))),
        whole: keys.fingerprints(&all),
        has_tls: source.tls != tls::Given::default(),
    }
}

/// Converts the source to its stored form, with the password encrypted.
pub fn definition(source: &Source, keys: &Keys) -> SourceDefinition {
    SourceDefinition {
        host: source.host.clone(),
        port: source.port,
        user: source.user.clone(),
        password: keys.seal(&source.password),
        start: source.start.clone(),
        semi_sync: source
            .semi_sync
            .map_or(SemiSync::UnlessStandby, SemiSync::from),
        compression: source.compression.clone(),
        encryption: source
            .tls
            .encryption(keys)
            .expect("it was checked when the configuration was read"),
    }
}

impl ConfiguredSource {
    /// Applies the source to the store if appropriate.
    pub async fn offer(self) {
        // Treat an unreadable file as absent. A real problem with the directory would already have
        // failed startup.
        let before = self.before.read().ok().flatten();
        let (section, changed) = fingerprints(&self.source, &self.keys).compare(before.as_deref());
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
                        info!("configured the source {host}:{port} from the configuration file");
                        break;
                    };
                    if logged.as_ref() != Some(&refusal) {
                        warn!("cannot apply [source] from the configuration file yet: {refusal}");
                        logged = Some(refusal);
                    }
                    sleep(RETRY_DELAY).await;
                }
                Decision::Retry => sleep(RETRY_DELAY).await,
                Decision::AwaitLeader => changes.wait().await,
                Decision::Keep => break,
                Decision::IgnoreRefused => {
                    log_ignored(
                        "this source was refused, and must be confirmed with `kingbus source set`",
                    );
                    break;
                }
                Decision::IgnoreOther => {
                    log_ignored(
                        "the cluster already has another source, or binlog from one. Change it with \
                         `kingbus source set`",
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
            definition(&self.source, &self.keys),
        );
        if catalog.source.as_ref().map(SourceDefinition::server) != Some(definition.server()) {
            return self.requests.set_source(Some(definition)).await;
        }
        let mut edits = configured::edits(&definition, self.source.tls.mode.is_some(), changed);
        // Removing the key does not ask for acknowledgements.
        edits.semi_sync = edits.semi_sync.and(self.source.semi_sync);
        let change = source_settings::plan_named(edits, &catalog, &self.keys);
        self.requests
            .change_source(change.map_err(Refusal::rejected)?)
            .await
    }

    async fn remember(self) {
        let print = fingerprints(&self.source, &self.keys).record();
        let kept = os::blocking(move || self.before.keep(&print)).await;
        if let Some(Err(text)) = kept {
            warn!("{text}");
        }
    }
}

fn log_ignored(why: &str) {
    info!("ignoring [source] in the configuration file: {why}");
}

#[cfg(test)]
mod tests {
    use kingbus_log::state::catalog::Start;

    use super::*;

    const SECRET: &str = "0123456789abcdef";

    fn source() -> Source {
        Source {
            host: "127.0.0.1".to_owned(),
            port: 1,
            user: "repl".to_owned(),
            password: Secret::new("old"),
            start: Start::Earliest,
            semi_sync: None,
            compression: CompressionSettings::default(),
            tls: tls::Given::default(),
        }
    }

    #[test]
    fn only_edited_settings_count_as_changed_even_under_a_new_secret() {
        let old = Secret::new(SECRET);
        let before = fingerprints(&source(), &Keys::new(&old)).record();
        let keys = Keys::new(&Secret::new("another secret here")).with_previous(Some(&old));
        assert_eq!(fingerprints(&source(), &keys).compare(Some(&before)).1, []);
        let edited = Source {
            semi_sync: Some(false),
            ..source()
        };
        let (_, changed) = fingerprints(&edited, &keys).compare(Some(&before));
        let edits = configured::edits(&definition(&edited, &keys), false, &changed);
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
        assert_eq!(fingerprints(&source(), &keys).compare(before).1, []);
        let edited = Source {
            password: Secret::new("new"),
            ..source()
        };
        let (_, changed) = fingerprints(&edited, &keys).compare(before);
        assert!(changed.contains(&Setting::Password) && !changed.contains(&Setting::Tls));
    }
}
