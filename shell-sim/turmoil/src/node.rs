//! Runs `kingbus serve` on a simulated host, starting from the text of its configuration.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use kingbus_daemon::systemd::ServiceManager;
use kingbus_platform::config::{Archive, Config, Key};
use kingbus_store::disk::data_dir::Directory;
use tokio::sync::{Notify, watch};

use super::plan::{NODES, node_host};
use super::world::World;

pub(crate) const PEER_PORT: u16 = 7307;
pub(crate) const REPLICA_PORT: u16 = 3307;
pub(crate) const ADMIN_PORT: u16 = 9306;
pub(crate) const ADMIN_TOKEN: &str = "the token of operators";
pub(crate) const USER: &str = "repl";
pub(crate) const PASSWORD: &str = "of replicas";
pub(crate) const SECRET: &str = "a secret of many bytes";
pub(crate) const SERVER_UUID: &str = "0d7e1b9a-5b1f-4d3f-9c55-2f6c1a6e8a01";

/// Returns a node's configuration file as an operator would write it.
fn config(node: usize, data: &Path) -> String {
    let address = |id| {
        format!(
            "{{ id = {id}, address = \"{}:{PEER_PORT}\" }}",
            node_host(id)
        )
    };
    let nodes: Vec<String> = (1..=NODES).map(address).collect();
    format!(
        r#"
data = "{}"
[replicas]
listen = "0.0.0.0:{REPLICA_PORT}"
user = "{USER}"
password = "{PASSWORD}"
[admin]
listen = "0.0.0.0:{ADMIN_PORT}"
token = "{ADMIN_TOKEN}"
[identity]
server_id = 33070
server_uuid = "{SERVER_UUID}"
[cluster]
id = {node}
listen = "0.0.0.0:{PEER_PORT}"
secret = "{SECRET}"
nodes = [{}]
"#,
        data.display(),
        nodes.join(", ")
    )
}

/// Runs a node until its host crashes or it is asked to stop.
pub(crate) async fn run(world: World, node: usize, data: PathBuf) -> turmoil::Result {
    let stop = Rc::new(Notify::new());
    world.state().stops[node - 1] = Some(stop.clone());
    let text = config(node, &data);
    let config = Config::parse(Path::new("kingbus.toml"), &text, &|_| None)?;
    // Smaller than the configuration allows, so that a run uses several segments.
    let mut config = Config {
        segment_bytes: world.state().plan.segment_bytes,
        ..config
    };
    if let Some(plan) = world.state().plan.archive {
        let keys = if plan.encrypts {
            Key::all_in(&"5e".repeat(32))?
        } else {
            Vec::new()
        };
        config.archive = Some(Archive {
            keys,
            keep_s: plan.keep_s,
            ..Archive::at("s3://model")?
        });
        config.options.has_archive = plan.is_known;
        config.options.requires_archive = plan.is_required;
        (config.limits.bytes, config.limits.held_bytes) = (Some(0), 0);
    }
    let directory = Directory::open(&config.data)?;
    let (_, config) = watch::channel(Arc::new(config));
    let manager = ServiceManager::default();
    kingbus_daemon::serve(config, &directory, &manager, stop.notified()).await?;
    world.state().stopped[node - 1] = true;
    // The remaining tasks of the process end with the host.
    std::future::pending().await
}
