//! Restores the streams of a lost cluster from its archive.

use anyhow::{Context as _, Result, bail, ensure};
use kingbus_api::refusal::Refusal;
use kingbus_api::streams::DEFAULT;
use kingbus_archive_storage::Bucket;
use kingbus_base::types::NodeId;
use kingbus_binlog::gtid::GtidSet;
use kingbus_daemon::recovery::open_log;
use kingbus_host::recovery::LogSummary;
use kingbus_host::{ArchiveId, ChoiceError, CopyId, Saved};
use kingbus_log::members::configured;
use kingbus_log::state::applied::Applied;
use kingbus_log::state::streams::Registry;
use kingbus_platform::config::Config;
use kingbus_store::disk::copies;
use kingbus_store::node::identity::Identity;
use serde_json::json;

use super::files::Files;
use super::offline::{OfflineNode, has_source};
use super::{ImportArgs, import};
use crate::archive::settings::recovery_advice;
use crate::archive::streams::{self, ArchivedStream, bucket_of};
use crate::offline::stopped_node::{StoppedNode, config_of};
use crate::terminal::output::{detail, done};
use crate::terminal::warning::{Warning, warn};

impl ImportArgs {
    /// Imports each of the streams that were found, even if another one fails.
    pub(super) async fn restore_streams(
        &self,
        config: &Config,
        root: &Bucket,
        found: Vec<ArchivedStream>,
    ) -> Result<()> {
        let has_default = found.iter().any(|stream| stream.id.is_none());
        let archives = self.select(found)?;
        let node = StoppedNode::open(config)?;
        let registry = register(&node, &archives, &root.streams().await?).await?;
        let mut fields = json!({ "executed": "" });
        let mut imported = Vec::new();
        let mut failures = Vec::new();
        for archive in has_default
            .then_some(None)
            .into_iter()
            .chain(archives.iter().map(Some))
        {
            let name = archive.map_or(DEFAULT, |archive| &archive.name);
            match restore(&node, &registry, root, archive).await {
                Ok(Some(executed)) => {
                    detail(&format!(
                        "Imported the stream '{name}'. Executed GTIDs: {executed}\n"
                    ))?;
                    if name == self.stream.other().unwrap_or(DEFAULT) {
                        fields["executed"] = executed.to_string().into();
                    }
                    imported.push(json!({ "name": name, "executed": executed.to_string() }));
                }
                Ok(None) => detail(&format!(
                    "Skipped the stream '{name}', which already has a source.\n"
                ))?,
                Err(error) => {
                    failures.push(format!("Cannot import the stream '{name}': {error:#}"))
                }
            }
        }
        ensure!(failures.is_empty(), failures.join("\n"));
        ensure!(
            !imported.is_empty(),
            "Nothing was imported. Use an empty data directory."
        );
        fields["streams"] = imported.into();
        let text = format!(
            "Import complete. Start this node, and configure each source with `kingbus source set \
             --stream {}`.\n{}",
            self.stream.other().unwrap_or("NAME"),
            recovery_advice()
        );
        done(&text, fields)
    }

    fn select(&self, mut found: Vec<ArchivedStream>) -> Result<Vec<ArchiveId>> {
        if found.is_empty() {
            let name = self.stream.other().unwrap_or(DEFAULT);
            bail!("The archive has no stream '{name}'. See `kingbus archive streams`.");
        }
        let ids = Vec::from_iter(found.iter().filter_map(|stream| stream.id.clone()));
        match ArchiveId::choose(&ids, &self.choose) {
            Ok(archives) => Ok(archives),
            Err(ChoiceError::Unknown(id)) => bail!(
                "--choose {id} is not one of these directories:\n{}",
                streams::describe(&found).trim_end()
            ),
            Err(ChoiceError::Ambiguous(ids)) => {
                found.retain(|stream| stream.id.as_ref().is_some_and(|id| ids.contains(id)));
                bail!(
                    "The archive has several streams of the same name:\n{}Nothing was imported. Add \
                     --choose DIRECTORY for each name.",
                    streams::describe(&found)
                )
            }
        }
    }
}

/// Adds the streams to the registry, and reserves the IDs of all directories. A node that has other
/// members cannot change the registry without them, and returns it as it is.
async fn register(
    node: &StoppedNode,
    archives: &[ArchiveId],
    all: &[ArchiveId],
) -> Result<Registry> {
    let config = &node.config;
    let own = NodeId(config.node());
    let state = state_of(config, &node.identity)?;
    let mut registry = copies::load(&config.data)?.registry;
    if state.members.iter().any(|member| member.id != own) {
        return Ok(registry);
    }
    ensure!(
        own == configured(own) || !state.members.is_empty(),
        "Streams need a cluster.id below 1000."
    );
    if state.catalog.registry.version > registry.version {
        registry = state.catalog.registry;
    }
    if let Some(change) = ArchiveId::reserve(all, &registry) {
        registry.apply(&change);
    }
    let address = config
        .cluster
        .as_ref()
        .map_or("", |cluster| &cluster.nodes[&cluster.id]);
    for archive in archives {
        if is_unused(node, &registry, &archive.name)? {
            archive
                .register(&mut registry, configured(own), address)
                .map_err(Refusal::from)?;
        }
    }
    OfflineNode::replace_registry(config, &node.identity, registry.clone()).await?;
    // A node acts on this file first, and with an older one it would delete the imported copies.
    let saved = Saved {
        registry,
        members: [(own, address.to_owned())].into(),
    };
    copies::save(&config.data, &saved)?;
    Ok(saved.registry)
}

/// Whether there is no stream of this name, or one that has nothing to lose.
fn is_unused(node: &StoppedNode, registry: &Registry, name: &str) -> Result<bool> {
    let Some((_, stream)) = registry.named(name) else {
        return Ok(true);
    };
    let Ok((config, identity)) = only_copy(node, registry, name) else {
        return Ok(false);
    };
    let state = state_of(&config, &identity)?;
    let has_settings =
        state.catalog.accounts != Default::default() || state.catalog.limits.is_some();
    Ok(stream.source.is_none() && !has_source(&state) && state.file.is_none() && !has_settings)
}

/// Imports one stream, and returns its GTIDs. A stream that has a source is left alone.
async fn restore(
    node: &StoppedNode,
    registry: &Registry,
    root: &Bucket,
    archive: Option<&ArchiveId>,
) -> Result<Option<GtidSet>> {
    let (config, identity) = match archive {
        Some(archive) => only_copy(node, registry, &archive.name)?,
        None => (node.config.clone(), node.identity.clone()),
    };
    let state = state_of(&config, &identity)?;
    if has_source(&state) {
        return Ok(None);
    }
    let bucket = bucket_of(root, archive)?;
    let files = match archive.filter(|archive| archive.stream != config.stream_id()) {
        None => Files::end_of_archive(&bucket).await?,
        Some(archive) => {
            let files = Files::whole_archive(&bucket).await?;
            ensure!(
                files.may_continue(&state.executed),
                "it already has binlog that is not in {archive}. Delete the stream first"
            );
            warn(Warning::Advice(format!(
                "the stream '{name}' has another ID in this cluster. All files of {archive} are \
                 imported, and will be archived again in {name}-{}",
                config.stream_id(),
                name = archive.name,
            )));
            files
        }
    };
    import(&files, &config, &identity).await.map(Some)
}

/// Returns the configuration of a stream that is only on this node, and creates its directory.
fn only_copy(node: &StoppedNode, registry: &Registry, name: &str) -> Result<(Config, Identity)> {
    let own = configured(NodeId(node.config.node()));
    let found = registry.named(name).and_then(|(stream, entry)| {
        let member = entry.members().next()?;
        let is_alone = entry.members().count() == 1 && configured(member) == own;
        is_alone.then(|| CopyId {
            stream,
            member,
            name: name.to_owned(),
        })
    });
    let copy = found.with_context(|| {
        format!(
            "the cluster has other nodes, so the stream must first exist on this node alone. Create it \
             with `kingbus streams add {name} --nodes {own}`"
        )
    })?;
    let identity = node.identity.of_stream(copy.stream);
    let config = config_of(&node.config, copy);
    copies::create(&config.data)?;
    Ok((config, identity))
}

fn state_of(config: &Config, identity: &Identity) -> Result<Applied> {
    Ok(LogSummary::of(&open_log(config, identity)?.recovered).state)
}
