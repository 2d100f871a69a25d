//! Implements `kingbus convert`, which runs `kingbus init` with the answers taken from a kingbus
//! 0.8 configuration.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};
use clap::Args;
use kingbus_platform::config::user_input;
use kingbus_platform::secret::Secret;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::{InitArgs, legacy_config};
use crate::option_files::text_of;
use crate::terminal::tty::note;

#[derive(Debug, Args)]
pub(crate) struct ConvertArgs {
    /// Configuration file of any kingbus 0.8 node
    #[arg(value_name = "OLD.YAML")]
    old: PathBuf,
    /// The old node's response to GET /binlog/syncer/status, which has the source and its account
    #[arg(long, value_name = "FILE")]
    syncer: Option<PathBuf>,
    /// The old node's response to GET /binlog/server/status, which has the replicas' account
    #[arg(long, value_name = "FILE")]
    server: Option<PathBuf>,
    #[command(flatten)]
    init: InitArgs,
}

/// A response of the kingbus 0.8 API.
#[derive(Deserialize)]
struct Answer<T> {
    data: T,
}

#[derive(Deserialize)]
struct Syncer {
    mysql_addr: String,
    mysql_user: String,
    mysql_password: String,
    semi_sync: Option<bool>,
}

#[derive(Deserialize)]
struct Server {
    user: String,
    password: String,
}

impl ConvertArgs {
    /// Applies the old settings and continues as `kingbus init`. The error is a message for the
    /// user.
    pub(crate) fn run(self) -> Result<()> {
        let mut init = self.init;
        init.source.replaces_0_8 = true;
        let text = text_of(&self.old, "OLD.YAML")?;
        let keys = legacy_config::parse(&text).with_context(|| self.old.display().to_string())?;
        for (key, value) in &keys {
            if let Some(said) = take(&mut init, key, value)? {
                note(&format!("{key}: {said}\n"));
            }
        }
        if let Some(file) = &self.syncer {
            let old: Syncer = answer(file, "--syncer", "/binlog/syncer/status")?;
            init.source.is_asynchronous = old.semi_sync == Some(false);
            note("syncer_id, syncer_uuid: the cluster gets its own, in [identity]\n");
            init.source.source.get_or_insert(old.mysql_addr);
            init.source.source_user.get_or_insert(old.mysql_user);
            init.source.known_password = Some(Secret::new(old.mysql_password));
        }
        if let Some(file) = &self.server {
            let old: Server = answer(file, "--server", "/binlog/server/status")?;
            note("addr: not taken over; the MySQL port is `listen` in [replicas]\n");
            init.ports.replicas_user.get_or_insert(old.user);
            init.ports.known_password = Some(Secret::new(old.password));
        }
        if init.source.source.is_none() {
            note(
                "kingbus 0.8 configured its source over HTTP, so this file does not have it. Give it with \
                 --source, or save the old node's response to GET /binlog/syncer/status and pass that \
                 file with --syncer.\n",
            );
        }
        init.run()
    }
}

/// Applies one key of the old configuration. Returns a note for the user, if any.
fn take(init: &mut InitArgs, key: &str, value: &str) -> Result<Option<String>> {
    let said = match key {
        "name" | "peer-url" => return Ok(None),
        "initial-cluster" => {
            let urls: Vec<&str> = value.split(',').map(url_of).collect();
            if urls.len() > 1 && init.nodes.is_none() {
                let hosts: Result<Vec<_>, _> = urls.into_iter().map(user_input::host).collect();
                let hosts = hosts.with_context(|| key.to_owned())?;
                let hosts: Vec<String> = hosts.into_iter().map(|(host, _)| host).collect();
                init.nodes = Some(hosts.join(","));
            }
            "node IDs are assigned in this order; the peer port is 7307 unless --nodes gives another"
                .to_owned()
        }
        "initial-cluster-state" => return Ok(None),
        "data-dir" => {
            let directory = format!("{}-new", value.trim_end_matches('/'));
            let data = init.place.data.get_or_insert(PathBuf::from(directory));
            format!(
                "the old data format cannot be read; the new data directory is {}",
                data.display()
            )
        }
        "reserve-data-size" => {
            let size = value.parse::<u64>();
            let size = size.map_err(|_| anyhow!("{key}: `{value}` is not a number of GiB"))?;
            init.retain_bytes = Some(format!("{size}GiB"));
            format!("retain_bytes is {size}GiB")
        }
        "admin-url" => {
            let at = &init.ports.admin_listen;
            format!("the admin port is {at} and requires a token; change it with --admin-listen")
        }
        "metrics-addr" => "metrics are served at GET /metrics on the admin port".to_owned(),
        "heartbeat-interval" | "election-timeout" => "no longer needs to be set".to_owned(),
        "log-dir" => "the server log goes to standard error".to_owned(),
        "log-level" => format!("set level = \"{}\" in [log]", value.to_lowercase()),
        _ => "unknown key, ignored".to_owned(),
    };
    Ok(Some(said))
}

/// Extracts the address from `name=http://host:port`.
fn url_of(node: &str) -> &str {
    let url = node.rsplit_once('=').map_or(node, |(_, url)| url).trim();
    let url = url.rsplit_once("://").map_or(url, |(_, rest)| rest);
    url.trim_end_matches('/')
}

fn answer<T: DeserializeOwned>(file: &Path, option: &str, route: &str) -> Result<T> {
    let text = text_of(file, option)?;
    // The file may contain a password, so the error gives only the line number.
    let wrong = |error: serde_json::Error| {
        anyhow!(
            "{option} {}: line {} is not a valid response to GET {route}",
            file.display(),
            error.line()
        )
    };
    let answer: Answer<T> = serde_json::from_str(&text).map_err(wrong)?;
    Ok(answer.data)
}
