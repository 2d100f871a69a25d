//! Finds the streams in an archive without the cluster's registry.

use anyhow::{Context as _, Result};
use kingbus_api::streams::DEFAULT;
use kingbus_archive_storage::Bucket;
use kingbus_host::ArchiveId;
use serde_json::{Value, json};

use super::{listed, verify};
use crate::status::text::table;
use crate::terminal::output::{detail, is_json, pretty, say, verified};

/// A summary of one stream's directory.
pub(crate) struct ArchivedStream {
    /// `None` for the default stream.
    pub(crate) id: Option<ArchiveId>,
    files: usize,
    bytes: u64,
    last_commit: Option<String>,
    gtids: String,
}

pub(crate) fn archive_id(text: &str) -> Result<ArchiveId> {
    ArchiveId::parse(text.trim())
        .context("expected a directory that `kingbus archive streams` lists")
}

pub(crate) fn bucket_of(root: &Bucket, id: Option<&ArchiveId>) -> Result<Bucket> {
    Ok(match id {
        Some(id) => Bucket::open(&root.settings().of_stream(&id.name, id.stream))?,
        None => root.clone(),
    })
}

/// Summarizes the directories that are not empty: all of them, or those of one name.
pub(crate) async fn find(root: &Bucket, name: Option<&str>) -> Result<Vec<ArchivedStream>> {
    let mut found = Vec::new();
    for id in directories(root).await? {
        if name.is_some_and(|name| name != name_of(id.as_ref())) {
            continue;
        }
        let (inventory, problems) = listed(&bucket_of(root, id.as_ref())?, None).await?;
        let files = inventory.files();
        // A directory whose manifests are corrupt must not be overlooked in favor of its namesake.
        if !files.is_empty() || !problems.is_empty() {
            found.push(ArchivedStream {
                id,
                files: files.len(),
                bytes: files.iter().map(|file| file.bytes).sum(),
                last_commit: files.iter().rev().find_map(|file| file.last_commit.clone()),
                gtids: inventory.transactions().to_string().replace('\n', ""),
            });
        }
    }
    Ok(found)
}

pub(super) async fn list(root: &Bucket) -> Result<()> {
    let found = find(root, None).await?;
    if !is_json() {
        return say(&describe(&found));
    }
    let all = found.iter().map(|stream| {
        json!({
            "name": name_of(stream.id.as_ref()),
            "directory": stream.id.as_ref().map(ArchiveId::to_string),
            "files": stream.files,
            "bytes": stream.bytes,
            "last_commit": stream.last_commit,
            "gtids": stream.gtids,
        })
    });
    say(&pretty(&Value::from_iter(all)))
}

pub(crate) fn describe(found: &[ArchivedStream]) -> String {
    let rows = found.iter().map(|stream| {
        [
            name_of(stream.id.as_ref()).to_owned(),
            stream
                .id
                .as_ref()
                .map_or("-".to_owned(), ArchiveId::to_string),
            stream.files.to_string(),
            stream.bytes.to_string(),
            stream.last_commit.clone().unwrap_or_default(),
            stream.gtids.clone(),
        ]
    });
    let heads = [
        "STREAM",
        "DIRECTORY",
        "FILES",
        "BYTES",
        "LAST COMMIT",
        "GTIDS",
    ];
    table(heads, &Vec::from_iter(rows))
}

/// Verifies every directory, even if another one cannot be read.
pub(super) async fn verify_all(root: &Bucket) -> Result<()> {
    let mut counts = Vec::new();
    let mut problems = Vec::new();
    for id in directories(root).await? {
        let label = id.as_ref().map_or(DEFAULT.to_owned(), ArchiveId::to_string);
        let result = verify_directory(root, id.as_ref(), &label).await;
        let (files, found) = result.unwrap_or_else(|error| (0, vec![format!("{error:#}")]));
        counts.extend((files > 0).then_some(files));
        problems.extend(found.iter().map(|text| format!("{label}: {text}")));
    }
    if counts.is_empty() && problems.is_empty() {
        anyhow::bail!(super::EMPTY);
    }
    let files: usize = counts.iter().sum();
    let text = format!(
        "Verified {files} files of {} streams; no problems found.",
        counts.len()
    );
    verified(&text, &problems)
}

/// Says nothing about an empty directory, which a stream that never connected leaves behind.
async fn verify_directory(
    root: &Bucket,
    id: Option<&ArchiveId>,
    label: &str,
) -> Result<(usize, Vec<String>)> {
    let bucket = bucket_of(root, id)?;
    let (inventory, problems) = listed(&bucket, None).await?;
    if inventory.files().is_empty() {
        return Ok((0, problems));
    }
    detail(&format!("Verifying {label}\n"))?;
    verify(&bucket, None, None).await
}

async fn directories(root: &Bucket) -> Result<Vec<Option<ArchiveId>>> {
    let named = root.streams().await?.into_iter().map(Some);
    Ok([None].into_iter().chain(named).collect())
}

fn name_of(id: Option<&ArchiveId>) -> &str {
    id.map_or(DEFAULT, |id| &id.name)
}
