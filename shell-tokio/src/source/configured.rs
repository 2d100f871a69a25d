//! Applies the `[source]` section of the configuration at startup, if [`configured::decide`] says so.

use std::sync::Arc;
use std::time::Duration;

use kingbus_core::log::state::catalog::SourceDefinition;
use kingbus_core::node::io::Event;
use kingbus_core::source::configured::{self, Decision, Section, Store};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::config::Source;
use crate::disk::data_dir::StateFile;
use crate::node::handle::NodeHandle;
use crate::os;
use crate::secret::{Keys, Secret};

/// Delay before another attempt.
const RETRY_DELAY: Duration = Duration::from_millis(250);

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
        let section = match before {
            None => Section::New,
            Some(before) if before == print => Section::Unchanged,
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
                    let definition = self.source.definition(&self.keys);
                    let Err(refusal) = self.requests.set_source(Some(definition)).await else {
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
        self.remember(print).await;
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

fn log_ignored(why: &str) {
    info!("the source of the configuration is not used: {why}");
}
