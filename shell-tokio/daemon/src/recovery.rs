//! Forces a new cluster on a log that no node has open.

use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, bail};
use kingbus_base::types::DiskId;
use kingbus_host::CopyId;
use kingbus_log::NewCluster;
use kingbus_log::state::streams::Stream;
use kingbus_node::force_new_cluster;
use kingbus_node::io::{DiskEffect, DiskInput};
use kingbus_platform::config::Config;
use kingbus_platform::config::stream::StreamCopy;
use kingbus_platform::os;
use kingbus_store::disk::open::{self, OpenError, Opened};
use kingbus_store::disk::{Cache, Disk, Reader};
use kingbus_store::node::identity::Identity;
use tokio::sync::mpsc;
use tracing::info;

use crate::node_config;

/// Makes a closed copy the only voter of its stream. `node` and `cluster` are those of the process.
pub(crate) async fn recover_copy(
    node: Arc<Config>,
    cluster: Identity,
    id: CopyId,
    stream: Box<Stream>,
) -> Result<()> {
    let identity = cluster.of_stream(id.stream);
    let founders = stream.founders.clone();
    let config = node.for_stream(&StreamCopy { id, founders });
    let opening = (config.clone(), identity.clone());
    let opened = os::blocking(move || open_log(&opening.0, &opening.1)).await;
    let opened = opened.context("cannot open the Raft log; see the server log")??;
    let new = kingbus_host::recovery::recover_copy(&stream, &opened.recovered);
    if let Some(new) = new.map_err(anyhow::Error::msg)? {
        force(&config, &identity, opened, &new).await?;
        info!(
            "recovered the stream '{}' from this node's copy",
            stream.name
        );
    }
    Ok(())
}

/// Opens the log of the stream that `config` is for.
pub fn open_log(config: &Config, identity: &Identity) -> Result<Opened> {
    open::open(&config.data, identity.server_uuid).map_err(|error| match error {
        OpenError::Corrupt(corruption) => anyhow!("{}: {corruption}", config.data.display()),
        OpenError::Failed(text) => anyhow!(text),
    })
}

/// Appends the entries that start the new cluster, and waits until they are durable.
pub async fn force(
    config: &Config,
    identity: &Identity,
    opened: Opened,
    new: &NewCluster,
) -> Result<()> {
    let founder = DiskId::of_random(os::random());
    let config = node_config(config, identity);
    let effects = force_new_cluster(&config, &opened.recovered, founder, new);
    let (answers, mut answered) = mpsc::unbounded_channel();
    let reader = Reader::new(
        opened.storage.files.clone(),
        Arc::new(Cache::new(0)),
        answers.clone(),
    );
    let mut disk = Disk::start(opened.storage, &reader, answers);
    let writing = async {
        for effect in effects {
            let mut waits = matches!(effect, DiskEffect::Write { .. });
            disk.carry_out(effect);
            while waits {
                match answered.recv().await {
                    Some(DiskInput::Written { .. }) => waits = false,
                    Some(DiskInput::Full(true)) => bail!("the disk is full"),
                    Some(DiskInput::Corrupt { text } | DiskInput::IndexFailed(text)) => {
                        bail!(text);
                    }
                    None => bail!("the disk is not responding"),
                    Some(_) => {}
                }
            }
        }
        Ok(())
    };
    let written = writing.await;
    // The log must not be opened again while a write is outstanding.
    disk.stop().await;
    written
}
