//! Implements `kingbus archive settings`, which needs no running node.

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use kingbus_api::streams::DEFAULT;
use kingbus_archive_storage::{Bucket, Manifests};
use kingbus_host::{ArchiveId, ChoiceError};
use kingbus_platform::os::{self, timestamp};
use kingbus_settings::HEADER;
use serde_json::Value;

use super::LocationArgs;
use super::streams::{archive_id, bucket_of};
use crate::terminal::output::{is_json, pretty, say};
use crate::terminal::warning::{Warning, warn};

#[derive(Debug, Args)]
pub(crate) struct ArchivedArgs {
    #[command(flatten)]
    location: LocationArgs,
    /// Print the settings as they were at this time [default: now]
    #[arg(long, value_name = "TIME")]
    as_of: Option<String>,
    /// The directory to use for a name that several archived streams have, such as shop-7
    #[arg(long, value_name = "NAME-ID", value_delimiter = ',', value_parser = archive_id)]
    choose: Vec<ArchiveId>,
}

impl ArchivedArgs {
    pub(crate) async fn run(&self) -> Result<()> {
        let as_of_us = self.as_of.as_deref().map(timestamp::parse).transpose();
        let as_of_us = as_of_us.context("--as-of")?.unwrap_or(u64::MAX);
        let root = self.location.root()?;
        let only = self.location.stream.stream.as_deref();
        let is_wanted = |name: &str| only.is_none_or(|only| only == name);
        let mut found = root.streams().await?;
        found.retain(|id| is_wanted(&id.name));
        let mut texts = Vec::new();
        if is_wanted(DEFAULT) {
            texts.extend(read(&root, as_of_us).await?);
        }
        for id in self.choose_among(&found)? {
            let text = read(&bucket_of(&root, Some(&id))?, as_of_us).await?;
            if text.is_none() {
                warn(Warning::Incomplete(format!(
                    "the archive has no settings of the stream '{}'",
                    id.name
                )));
            }
            texts.extend(text);
        }
        ensure!(
            !texts.is_empty() || self.as_of.is_none(),
            "The archive has no settings from that time. Give a later one, or leave out --as-of."
        );
        ensure!(
            !texts.is_empty(),
            "The archive has no settings. They are archived from cluster version 6 on, for each stream that \
             has a source."
        );
        print(texts)
    }

    fn choose_among(&self, found: &[ArchiveId]) -> Result<Vec<ArchiveId>> {
        match ArchiveId::choose(found, &self.choose) {
            Ok(chosen) => Ok(chosen),
            Err(ChoiceError::Unknown(id)) => {
                bail!("--choose {id} is not in the archive. See `kingbus archive streams`.")
            }
            Err(ChoiceError::Ambiguous(ids)) => bail!(
                "The archive has several streams of the same name: {}. Add --choose DIRECTORY for each name; \
                 see `kingbus archive streams`.",
                Vec::from_iter(ids.iter().map(ArchiveId::to_string)).join(", ")
            ),
        }
    }
}

/// Returns the command that prints the settings from before a recovery, even after the new cluster has
/// archived its own.
pub(crate) fn recovery_advice() -> String {
    format!(
        "To restore the settings, edit and apply the output of `kingbus archive settings --as-of {:.19}Z`.",
        timestamp::text((os::unix_time() + 1) * 1_000_000)
    )
}

async fn read(bucket: &Bucket, as_of_us: u64) -> Result<Option<String>> {
    let contents = Manifests::default().update(bucket, 0).await?;
    let Some((name, _)) = contents.settings().as_of(as_of_us) else {
        return Ok(None);
    };
    Ok(Some(bucket.read_settings(name).await?))
}

/// Prints the parts of several streams as one file.
pub(crate) fn print(streams: impl IntoIterator<Item = String>) -> Result<()> {
    let text = HEADER.to_owned() + &String::from_iter(streams);
    if !is_json() {
        return say(&text);
    }
    let value: Value = toml::from_str(&text).context("the settings are not valid TOML")?;
    say(&pretty(&value))
}
