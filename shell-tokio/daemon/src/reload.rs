//! Reloads the configuration on SIGHUP, loads renewed certificates and secrets, and warns about
//! expiring certificates.
//!
//! Each port applies its part of the published configuration. Other changes take effect at the next
//! restart and are logged: see [`RESTART_REQUIRED`].

use std::sync::Arc;
use std::time::Duration;

use kingbus_platform::config::Config;
use kingbus_platform::config::renewal::Files;
use kingbus_platform::os;
use kingbus_store::node::identity::check_protection;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{error, info, warn};

use crate::logging;
use crate::systemd::ServiceManager;

const DAY: Duration = Duration::from_secs(86_400);

/// A changed file is loaded once two checks in a row find the same content.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Publishes the configuration each time it is reloaded.
pub async fn keep(config: watch::Sender<Arc<Config>>, manager: ServiceManager) {
    let began = config.borrow().clone();
    let mut asked = match signal(SignalKind::hangup()) {
        Ok(asked) => asked,
        Err(error) => return warn!("cannot install the SIGHUP handler: {error}"),
    };
    let mut reloads = 0;
    loop {
        warn_of_certificates(&config.borrow());
        let current = config.borrow().clone();
        tokio::select! {
            () = sleep(DAY) => {}
            renewed = next_renewal(current) => drop(config.send_replace(Arc::new(renewed))),
            _ = asked.recv() => {
                manager.reloading();
                reloads += 1;
                reload_config(&began, &config, reloads).await;
                manager.ready();
            }
        }
    }
}

/// Waits until changed files can be loaded. Each state of the files is tried and reported once.
async fn next_renewal(config: Arc<Config>) -> Config {
    let mut files = config.inputs.files.clone();
    loop {
        files = next_change(&files).await;
        let renewal = os::blocking({
            let config = config.clone();
            let files = files.clone();
            move || config.renew(&files)
        });
        match renewal.await {
            Some(Ok(renewal)) => {
                renewal.skipped.iter().for_each(|reason| warn!("{reason}"));
                if !renewal.loaded.is_empty() {
                    info!("reloaded {}", renewal.loaded.join(", "));
                    return renewal.config;
                }
            }
            Some(Err(error)) => {
                warn!("cannot load the changed files: {error}. The previous ones stay in effect")
            }
            // The panic has already been reported.
            None => {}
        }
    }
}

/// Waits until the files differ from `known` and have stopped changing.
async fn next_change(known: &Files) -> Files {
    let mut previous = known.clone();
    loop {
        sleep(CHECK_INTERVAL).await;
        let files = known.clone();
        let Some(current) = os::blocking(move || files.read_again()).await else {
            continue;
        };
        if current == previous && current != *known {
            return current;
        }
        previous = current;
    }
}

fn warn_of_certificates(config: &Config) {
    let warnings = config.certificates.iter();
    for text in warnings.filter_map(|good| good.warning(os::unix_time())) {
        warn!("{text}");
    }
}

/// `number` makes each result a distinct line, which the server log does not suppress as a repeat.
async fn reload_config(began: &Config, config: &watch::Sender<Arc<Config>>, number: u64) {
    let file = began.file.clone();
    let load = move || {
        let read = Config::load(&file).map_err(|error| error.to_string());
        let config = read?;
        check_protection(&config).map_err(|error| error.to_string())?;
        config.with_token().map_err(|error| error.to_string())
    };
    let read = os::blocking(load).await;
    let read = match read {
        Some(Ok(read)) => read,
        Some(Err(error)) => {
            return error!(
                "reload {number} failed: {error}. The previous configuration stays in effect"
            );
        }
        // The panic has already been reported.
        None => return,
    };
    let fixed = fixed(began, &read);
    logging::choose(&read.log);
    config.send_replace(Arc::new(read));
    info!("reloaded the configuration (reload {number}); it applies to new connections and logins");
    if !fixed.is_empty() {
        warn!(
            "these changes take effect after a restart: {}",
            fixed.join(", ")
        );
    }
}

/// Tests whether two configurations differ in one setting.
type Differ = fn(&Config, &Config) -> bool;

/// Keys and sections that require a restart. The ports apply all others on reload.
pub const RESTART_REQUIRED: [(&str, Differ); 11] = [
    ("data", |a, b| a.data != b.data),
    ("segment_mib", |a, b| a.segment_bytes != b.segment_bytes),
    ("stream_threads", |a, b| {
        a.stream_threads != b.stream_threads
    }),
    ("replicas.listen", |a, b| {
        a.replicas.listen != b.replicas.listen
    }),
    ("replicas.connections_max", |a, b| {
        a.replicas.connections_max != b.replicas.connections_max
    }),
    ("admin.listen", |a, b| a.admin.listen != b.admin.listen),
    ("admin.listen_08", |a, b| {
        a.admin.listen_08 != b.admin.listen_08
    }),
    ("log.format", |a, b| a.log.json != b.log.json),
    ("[identity]", |a, b| a.identity != b.identity),
    ("[source]", |a, b| a.source != b.source),
    ("[cluster]", cluster_differs),
];

/// Provided certificates can be replaced, but not added or removed.
fn cluster_differs(a: &Config, b: &Config) -> bool {
    let mut renewed = a.cluster.clone();
    if let (Some(old), Some(new)) = (&mut renewed, &b.cluster) {
        old.compression = new.compression;
        if old.certificates.is_some() && new.certificates.is_some() {
            old.certificates.clone_from(&new.certificates);
        }
    }
    renewed != b.cluster
}

/// Returns the changed settings that require a restart.
fn fixed(began: &Config, read: &Config) -> Vec<&'static str> {
    let changed = RESTART_REQUIRED
        .iter()
        .filter(|(_, differ)| differ(began, read));
    changed.map(|(key, _)| *key).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_what_can_be_used_is_sent() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let write = |text: &str| std::fs::write(file.path(), text).expect("written");
        let right = "data = \"/d\"\n[replicas]\nlisten = \"127.0.0.1:1\"\nuser = \"u\"\npassword = \"p\"\n\
             [admin]\ntoken = \"t\"";
        write(right);
        let began = Arc::new(Config::load(file.path()).expect("accepted"));
        let (config, mut seen) = watch::channel(began.clone());

        write("data = ");
        reload_config(&began, &config, 1).await;
        assert!(!seen.has_changed().expect("open"));

        write(&right.replace("token = \"t\"", ""));
        reload_config(&began, &config, 1).await;
        assert!(!seen.has_changed().expect("open"));

        write(&right.replace("\"p\"", "\"q\"").replace("/d", "/e"));
        reload_config(&began, &config, 2).await;
        let read = seen.borrow_and_update().clone();
        assert!(read.replicas.password.is("q"));
        assert_eq!(fixed(&began, &read), ["data"]);
    }
}
