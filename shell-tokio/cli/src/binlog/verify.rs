//! Implements `kingbus verify`, which reads all binlog on a node and in its archive and reports
//! problems.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, anyhow};
use clap::Args;
use kingbus_admin_api::endpoints;
use kingbus_api::input::size;
use kingbus_archive::FileScanner;
use kingbus_archive_storage::Bucket;
use kingbus_base::types::NodeId;
use kingbus_log::members::configured;
use kingbus_platform::config::Config;
use sha2::{Digest, Sha256};

use crate::archive::{self, block_on};
use crate::booleans::BooleanArg as _;
use crate::client::Client;
use crate::client::fleet::Fleet;
use crate::client::node_args::NodeArgs;
use crate::client::remote_files::RemoteFile;
use crate::offline::inspect_log;
use crate::terminal::output;
use crate::terminal::progress::Progress;

/// Default read rate from a running node, in bytes per second.
const ONLINE_BYTES_S: u64 = 50_000_000;

/// At a lower rate the node would consider the client dead.
const BYTES_S_MIN: u64 = 100_000;

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Read the data directory of a stopped node
    #[arg(long)]
    offline: bool,
    /// Maximum bytes per second, such as 200MB [default: 50MB, or unlimited with --offline]
    #[arg(long, value_name = "SIZE")]
    rate: Option<String>,
    /// Check the archive too [default: true]
    #[arg(long, boolean())]
    archive: Option<bool>,
    /// Check all streams that this running node stores
    #[arg(long, conflicts_with_all = ["stream", "offline"])]
    all_streams: bool,
}

impl VerifyArgs {
    pub(crate) fn run(&self) -> Result<()> {
        let rate =
            self.rate
                .as_ref()
                .map(|text| match size::parse_rate(text).context("--rate")? {
                    rate @ BYTES_S_MIN.. => Ok(rate),
                    _ => Err(anyhow!("--rate: `{text}` must be at least 100kB")),
                });
        let wrong = match (self.offline, rate.transpose()?) {
            (true, rate) => self.offline(rate)?,
            (false, rate) if self.all_streams => self.online_all(rate.unwrap_or(ONLINE_BYTES_S))?,
            (false, rate) => self.online(&self.node.client()?, rate.unwrap_or(ONLINE_BYTES_S))?,
        };
        output::verified("No corruption or gaps found.", &wrong)
    }

    fn checks_archive(&self) -> bool {
        self.archive.unwrap_or(true)
    }

    fn offline(&self, rate: Option<u64>) -> Result<Vec<String>> {
        let config = Config::load(&self.node.cluster.config())?;
        let (mut wrong, oldest) = inspect_log::inspect(&config, &self.node.stream, rate)?;
        let config = self.node.stream.config(&config)?;
        if let Some(given) = config.archive.filter(|_| self.checks_archive()) {
            let found = block_on(async {
                archive::verify(&Bucket::open(&given)?, oldest.as_ref(), rate).await
            });
            wrong.extend(found.map_or_else(|error| vec![format!("{error:#}")], |(_, wrong)| wrong));
        }
        Ok(wrong)
    }

    fn online_all(&self, rate: u64) -> Result<Vec<String>> {
        let fleet = Fleet::open(&self.node.cluster)?;
        let Some(all) = &fleet.status().overview else {
            return self.online(&self.node.client()?, rate);
        };
        let own = configured(NodeId(fleet.status().status.node)).0;
        let stored = all
            .streams
            .iter()
            .filter(|stream| stream.nodes.contains(&own) || stream.serving.contains(&own));
        let mut problems = Vec::new();
        for name in stored.map(|stream| &stream.name) {
            output::detail(&format!("Stream '{name}':\n"))?;
            let found = self
                .online(&fleet.local(name), rate)
                .unwrap_or_else(|error| vec![format!("{error:#}")]);
            problems.extend(found.iter().map(|text| format!("stream '{name}': {text}")));
        }
        Ok(problems)
    }

    /// Verifies through a running node, which locates each byte by its index and checks the
    /// enclosing record.
    fn online(&self, client: &Client, rate: u64) -> Result<Vec<String>> {
        let (own, mut archived, mut wrong) = (RemoteFile::own(client)?, Vec::new(), Vec::new());
        if self.checks_archive() {
            archived = RemoteFile::archived(client)
                .map_err(|error| wrong.push(format!("{error:#}")))
                .unwrap_or_default();
            wrong.extend(client.get(&endpoints::ARCHIVE)?.flaws);
        }
        let mut progress = Progress::new(
            own.iter().chain(&archived).map(|file| file.bytes).sum(),
            Some(rate),
        );
        let mut seen = BTreeMap::new();
        for (file, nth) in own.iter().chain(&archived).zip(1..) {
            match check(client, file, nth == own.len(), &mut progress) {
                Err(error) => wrong.push(format!("{error:#}")),
                Ok(Some(sha256)) if *seen.entry(&file.name).or_insert(sha256.clone()) != sha256 => {
                    wrong.push(format!("{}: differs from the node's copy", file.label()));
                }
                Ok(_) => progress.say(&format!("{}: OK", file.label()))?,
            }
        }
        Ok(wrong)
    }
}

/// Verifies a file. Returns its SHA-256 if it is closed and has no holes.
fn check(
    client: &Client,
    file: &RemoteFile,
    grows: bool,
    progress: &mut Progress,
) -> Result<Option<String>> {
    let (mut survey, mut digest) = (FileScanner::verifying(), Sha256::new());
    file.read(client, |bytes| {
        progress.add(&file.name, bytes.len());
        digest.update(bytes);
        survey.take(bytes).map_err(anyhow::Error::from)
    })?;
    let mut said = file.gtids.clone();
    if grows {
        said.union(&survey.gtids);
    }
    let right = survey
        .finish(&said)
        .and_then(|()| survey.follows(&file.before.to_set()));
    right.with_context(|| file.label())?;
    Ok((!grows && survey.is_whole()).then(|| hex::encode(digest.finalize())))
}
