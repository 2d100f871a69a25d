//! Opens the archive of a node's stream, for the commands that need both.

use std::path::PathBuf;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use kingbus_admin_api::binlog::{ArchiveStatus, WantedFiles};
use kingbus_admin_api::endpoints;
use kingbus_archive::{Backups, Contents};
use kingbus_archive_storage::{Bucket, Manifests};
use kingbus_host::ArchiveId;
use kingbus_platform::config::{self, user_input};

use super::{block_on, open};
use crate::client::Client;
use crate::client::node_args::NodeArgs;

#[derive(Debug, Args)]
#[command(next_help_heading = "Archive")]
pub(crate) struct ArchiveArgs {
    /// The archive's URL or path on this host [default: archive.url of the configuration, or else the node's]
    #[arg(long, value_name = "URL", env = "KINGBUS_ARCHIVE")]
    url: Option<String>,
    /// File of encryption keys [default: archive.key_file of the configuration, unless --url is given]
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
}

impl ArchiveArgs {
    pub(crate) fn open(&self, node: &NodeArgs, client: &Client) -> Result<Bucket> {
        let ArchiveStatus {
            url, has_endpoint, ..
        } = client.get(&endpoints::ARCHIVE)?;
        let url =
            url.context("The node has no archive. Add an [archive] section to its configuration.")?;
        let stream = url
            .rsplit_once(&format!("/{}/", config::stream::DIRECTORY))
            .filter(|_| node.stream.other().is_some())
            .and_then(|(root, directory)| Some((root, ArchiveId::parse(directory)?)));
        let configured = || {
            let file = node.cluster.config();
            let Ok(text) = user_input::read(&file) else {
                return Ok(None);
            };
            config::Archive::parse(&text).with_context(|| file.display().to_string())
        };
        let mut settings = match &self.url {
            Some(url) => config::Archive::at(url).context("--url")?,
            None => match configured()? {
                Some(settings) => settings,
                // The URL alone would lead to the provider's own service.
                None if has_endpoint => bail!(
                    "The node's archive has an endpoint. Give --config with a file that has its \
                     [archive] section."
                ),
                None => config::Archive::at(stream.as_ref().map_or(&url, |(root, _)| root))?,
            },
        };
        if let Some((_, id)) = stream {
            settings = settings.of_stream(&id.name, id.stream);
        }
        open(settings, self.key_file.as_deref())
    }
}

const NEWEST_FILES_MAX: usize = 8;

/// Lists all backups, but only the newest binlog files.
pub(crate) fn list_newest(bucket: &Bucket) -> Result<Contents> {
    block_on(async {
        let (mut manifests, bucket) = (Manifests::default(), bucket.reopen()?);
        let contents = manifests.update(&bucket, 1).await?;
        if !contents.all().files().is_empty() {
            return Ok(contents);
        }
        // The leader may just have replaced that upload of the open file.
        Ok(manifests.update(&bucket, NEWEST_FILES_MAX).await?)
    })
}

pub(crate) fn list_backups(bucket: &Bucket) -> Result<Backups> {
    Ok(list_newest(bucket)?.backups().clone())
}

/// Makes the node list the whole storage again, and returns what it has found.
pub(crate) fn refreshed_status(client: &Client) -> Result<ArchiveStatus> {
    let none = WantedFiles {
        newest: Some(0),
        ..WantedFiles::default()
    };
    client.scan(&endpoints::ARCHIVED_FILES.query(&none))?;
    Ok(client.get(&endpoints::ARCHIVE)?)
}
