//! Implements `kingbus purge`, and describes the binlog that a command would delete.

use std::fmt::Write as _;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use kingbus_admin_api::binlog::NewPurge;
use kingbus_admin_api::endpoints;
use kingbus_api::input::position::Position;
use kingbus_api::purge_preview::{self, StoredFile};
use kingbus_api::refusal::ErrorCode;
use kingbus_api::status::Status;
use kingbus_binlog::gtid::GtidSet;
use kingbus_platform::config::units;
use kingbus_platform::os::timestamp;
use serde_json::json;

use super::find::{locate, parse_position};
use crate::client::Client;
use crate::client::node_args::NodeArgs;
use crate::status::fetch_status;
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::output::done;
use crate::terminal::warning::{Warning, warn};

/// Flags of `kingbus purge`.
#[derive(Debug, Args)]
pub(crate) struct PurgeArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Delete the files before this binlog file, or before the one that contains this time, GTID or SCN
    #[arg(long, value_name = "POSITION")]
    before: String,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

impl PurgeArgs {
    pub(crate) fn run(&self) -> Result<()> {
        let client = self.node.client()?;
        let to = self.first_retained(&client)?;
        if to.is_empty() {
            bail!(
                "no binlog is stored, so there is nothing to purge. Use --stream for another stream"
            );
        }
        let effect = || {
            let (files, status) = (stored_files(&client)?, fetch_status(&client)?.status);
            let count = files.iter().position(|file| file.name == to);
            let count = count.with_context(|| {
                format!("binlog file {to} does not exist; see `kingbus binlogs`")
            })?;
            let readers = "The purge is refused while these still need them";
            Ok(describe(&files, count, &status, readers))
        };
        if self.confirm.proceed("Purge on all nodes?", effect)? {
            client.call(&endpoints::PURGE.body(&NewPurge { to: to.clone() }))?;
            let text = format!("Purged the binlog before {to}. Each node now deletes its files.");
            done(&text, json!({ "first_file": to }))?;
        }
        Ok(())
    }

    /// Returns the name of the oldest file to keep.
    fn first_retained(&self, client: &Client) -> Result<String> {
        let text = self.before.trim();
        let position = match parse_position(client, text) {
            Ok(Position::File { name, .. }) => return Ok(name),
            Ok(Position::Scn(_)) if text.parse::<u64>().is_ok() => {
                bail!(
                    "--before: `{text}` is ambiguous: it could mean a file number or an SCN. Write the \
                     file's name or scn:{text}"
                );
            }
            Ok(position) => position,
            // A source may give its files names of another form.
            Err(_) if stored_files(client)?.iter().any(|file| file.name == text) => {
                return Ok(text.to_owned());
            }
            Err(error) => return Err(error).context("--before"),
        };
        let status = fetch_status(client)?.status;
        match (locate(client, &position), &position) {
            (_, Position::Latest) => Ok(status.binlog.file),
            (Ok(place), _) if place.scn.number() >= status.first_scn.number() => Ok(place.file),
            // It is only in the archive, so everything before it is purged already.
            (Ok(place), _) => Ok(status.first_file.unwrap_or(place.file)),
            (Err(error), Position::Time(_)) if error.code() == ErrorCode::NotReceived => {
                warn(Warning::Advice(format!(
                    "`{text}` is after the last transaction, so it covers every binlog file \
                     except the current one"
                )));
                Ok(status.binlog.file)
            }
            (Err(error), _) => Err(error).context("--before"),
        }
    }
}

/// Lists the node's binlog files, oldest first.
pub(crate) fn stored_files(client: &Client) -> Result<Vec<StoredFile>> {
    let files = client.get(&endpoints::BINLOGS)?;
    let files = files.into_iter().map(|file| StoredFile {
        last_commit_us: file
            .last_commit
            .and_then(|text| timestamp::parse(&text).ok()),
        name: file.name,
        bytes: file.bytes,
        gtids: file.gtids,
    });
    Ok(files.collect())
}

/// Describes the deletion of the oldest `count` files. `readers_heading` introduces those who still
/// need them.
pub(crate) fn describe(
    files: &[StoredFile],
    count: usize,
    status: &Status,
    readers_heading: &str,
) -> String {
    let (deleted, kept) = files.split_at(count);
    if deleted.is_empty() {
        return format!("Deletes no binlog now.\nKeeps   {}\n", summary(kept));
    }
    let mut text = format!("Deletes {}\n", summary(deleted));
    let mut gtids = GtidSet::new();
    deleted.iter().for_each(|file| gtids.union(&file.gtids));
    if !gtids.is_empty() {
        let _ = writeln!(text, "        GTIDs {gtids}");
    }
    let _ = writeln!(text, "Keeps   {}", summary(kept));
    let readers = purge_preview::readers_of(deleted, status);
    if !readers.is_empty() {
        let _ = writeln!(text, "{readers_heading}: {}", readers.join(", "));
    }
    text
}

/// Formats the number, names, size and commit times of consecutive files.
fn summary(files: &[StoredFile]) -> String {
    let names = match files {
        [] => return "no files".to_owned(),
        [only] => format!("1 file, {}", only.name),
        [first, .., last] => format!("{} files, {} to {}", files.len(), first.name, last.name),
    };
    let bytes = units::bytes(files.iter().map(|file| file.bytes).sum());
    let commits = files.iter().filter_map(|file| file.last_commit_us);
    let time = |us| timestamp::seconds_text(us / 1_000_000);
    match commits.clone().min().map(time).zip(commits.max().map(time)) {
        Some((from, to)) if from != to => {
            format!("{names}, {bytes}, last commits {from} to {to} UTC")
        }
        Some((_, to)) => format!("{names}, {bytes}, last commit {to} UTC"),
        None => format!("{names}, {bytes}"),
    }
}
