//! Implements `kingbus dump`, which fetches binlog files from a running cluster and its archive,
//! with the same names and boundaries as on the source.

use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow, bail};
use clap::Args;
use kingbus_api::gtid_position::resolve;
use kingbus_api::input::position::Position;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_archive::{Bound, Excerpt};
use kingbus_base::types::Coordinate;
use kingbus_binlog::gtid::GtidSet;
use kingbus_platform::os;
use serde_json::json;

use super::find::{locate, note_ambiguity, parse_position};
use super::restore::target;
use crate::archive::file_order;
use crate::archive::output_file::NewFile;
use crate::client::Client;
use crate::client::node_args::NodeArgs;
use crate::client::remote_files::RemoteFile;
use crate::status::fetch_status;
use crate::terminal::output::json_only;
use crate::terminal::progress::Progress;
use crate::terminal::warning::{Warning, warn};

#[derive(Debug, Args)]
pub(crate) struct DumpArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Directory for the files. Complete files in it are not downloaded again
    #[arg(long, value_name = "DIR")]
    output_dir: PathBuf,
    /// Start at a GTID, SCN, time, FILE or FILE:OFFSET, or skip a GTID set [default: earliest]
    // The manual of 1.2 names `--from`.
    #[arg(long = "since", alias = "from", value_name = "POSITION")]
    from: Option<String>,
    /// Stop after a GTID, SCN, FILE or GTID set, or before a time or FILE:OFFSET [default: latest]
    #[arg(long, value_name = "POSITION")]
    until: Option<String>,
}

impl DumpArgs {
    pub(crate) fn run(&self) -> Result<()> {
        let client = self.node.client()?;
        let bound = |option: &str, text: &Option<String>, side| {
            let found = text
                .as_ref()
                .map_or(Ok(None), |text| bound(&client, text, side));
            found.with_context(|| option.to_owned())
        };
        let from = bound("--since", &self.from, Side::From)?;
        let until = bound("--until", &self.until, Side::Until)?.map(|(until, _)| until);
        let (from, is_first) = from.unzip();
        let mut files = RemoteFile::own(&client)?;
        if from
            .as_ref()
            .is_none_or(|from| check_covers(from, &files).is_err())
        {
            files.splice(..0, RemoteFile::older(&client, &files)?);
        }
        let files = choose(&files, from.as_ref(), until.as_ref())?;
        if is_first == Some(true) && !files[0].before.is_empty() {
            bail!(
                "--since: the binlog from then is no longer available. It starts with {}.",
                files[0].name
            );
        }
        let abandoned = fetch_status(&client)?.status.abandoned().gtids;
        let mut progress = Progress::new(files.iter().map(|file| file.bytes).sum(), None);
        for (file, nth) in files.iter().zip(1..) {
            let from = from
                .clone()
                .filter(|from| from.divides(&file.name, &file.gtids).0);
            let until = until.clone().filter(|_| nth == files.len());
            let omitted = abandoned.intersection(&file.gtids);
            if !omitted.is_empty() {
                progress.say(&format!("{}: without the abandoned {omitted}", file.name))?;
            } else if from.is_none() && until.is_none() && file.is_in(&self.output_dir, &client) {
                progress.skip(file.bytes);
                progress.say(&format!("{}: already downloaded", file.name))?;
                continue;
            }
            let mut excerpt = Excerpt::new(&file.name, &file.gtids, from, until).without(omitted);
            let (mut new, mut kept) = (NewFile::create(&self.output_dir, &file.name)?, Vec::new());
            file.read(&client, |bytes| {
                progress.add(&file.name, bytes.len());
                kept.clear();
                excerpt.take(bytes, &mut kept)?;
                new.write(&kept)
            })?;
            excerpt.finish().with_context(|| file.label())?;
            progress.say(&format!("{}: {} bytes", file.name, new.finish()?))?;
            if excerpt.is_shifted() {
                file_order::warn_of_offsets(&file.name);
            }
        }
        file_order::explain(&self.output_dir)?;
        let names: Vec<&str> = files.iter().map(|file| file.name.as_str()).collect();
        json_only(&json!({ "files": names }))
    }
}

/// An end of the range to dump.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    From,
    Until,
}

/// Parses a bound, and also returns whether it is a time before the first transaction. Returns `None`
/// if the range is open on this side.
fn bound(client: &Client, text: &str, side: Side) -> Result<Option<(Bound, bool)>> {
    let position = parse_position(client, text)?;
    let at = |file, position| Bound::Place(Coordinate { file, position });
    let bound = match (position, side) {
        (Position::Earliest, Side::From) | (Position::Latest, Side::Until) => return Ok(None),
        (Position::Gtids(gtids), _) => {
            let executed = fetch_status(client)?.status.executed;
            Bound::Gtids(resolve(&gtids, &executed).map_err(Refusal::from)?)
        }
        (Position::Gtid(gtid), Side::Until) => Bound::Gtids(GtidSet::of(gtid)),
        (Position::File { name, offset }, Side::From) => at(name, offset.unwrap_or(0)),
        (Position::File { name, offset }, Side::Until) => at(name, offset.unwrap_or(u64::MAX)),
        (position @ Position::Scn(_), Side::Until) => {
            Bound::Gtids(GtidSet::of(locate(client, &position)?.gtid))
        }
        (position, _) => match (locate(client, &position), position) {
            (Ok(found), _) => {
                note_ambiguity(&found);
                return Ok(Some((at(found.file, found.position), found.is_first)));
            }
            (Err(error), Position::Time(us))
                if side == Side::Until && error.code() == ErrorCode::NotReceived =>
            {
                Bound::Gtids(target::before(client, &Position::Time(us.min(now_us())))?.executed)
            }
            (Err(error), _) => return Err(error.into()),
        },
    };
    if side == Side::Until {
        check_received(client, &bound)?;
    }
    Ok(Some((bound, false)))
}

/// Fails if the binlog ends before the bound, unless the source has nothing more.
fn check_received(client: &Client, until: &Bound) -> Result<()> {
    let shortfall = || {
        let status = fetch_status(client)?.status;
        let end = status.binlog;
        anyhow::Ok(match until {
            Bound::Gtids(gtids) => Some(gtids.minus(&status.executed))
                .filter(|missing| !missing.is_empty())
                .map(|missing| format!("the binlog does not contain {missing}")),
            Bound::Place(place) => (place.file == end.file
                && (end.position + 1..u64::MAX).contains(&place.position))
            .then(|| format!("the binlog ends at {}:{}", end.file, end.position)),
        })
    };
    let Some(text) = shortfall()? else {
        return Ok(());
    };
    target::before(client, &Position::Time(now_us()))
        .map_err(|error| anyhow!("{text}. {error}"))?;
    if let Some(text) = shortfall()? {
        warn(Warning::Incomplete(format!(
            "{text}, and the source has nothing more"
        )));
    }
    Ok(())
}

fn now_us() -> u64 {
    os::unix_time() * 1_000_000
}

/// Selects the files between the bounds. Fails if there are none or there is a gap.
fn choose<'a>(
    all: &'a [RemoteFile],
    from: Option<&Bound>,
    until: Option<&Bound>,
) -> Result<&'a [RemoteFile]> {
    for bound in [from, until]
        .into_iter()
        .flatten()
        .filter(|bound| matches!(bound, Bound::Place(_)))
    {
        check_covers(bound, all)?;
    }
    let first = all
        .iter()
        .position(|file| from.is_none_or(|from| from.divides(&file.name, &file.gtids).1));
    let last = all
        .iter()
        .rposition(|file| until.is_none_or(|until| until.divides(&file.name, &file.gtids).0));
    let files = first
        .zip(last)
        .and_then(|(first, last)| all.get(first..=last));
    let files = files
        .filter(|files| !files.is_empty())
        .context("There are no transactions in that range.")?;
    from.map_or(Ok(()), |from| check_covers(from, files))?;
    match files[..files.len() - 1]
        .iter()
        .find(|file| !file.gap.is_empty())
    {
        Some(RemoteFile { name, gap, .. }) => Err(anyhow!(
            "These transactions after {name} are missing: {gap}. End before the gap, or start after it."
        )),
        None => Ok(files),
    }
}

/// Checks that `files` contain everything after the bound.
fn check_covers(from: &Bound, files: &[RemoteFile]) -> Result<()> {
    match (from, files.first()) {
        (Bound::Gtids(has), Some(first)) if !has.contains_set(&first.before.to_set()) => {
            Err(anyhow!(
                "--since: these transactions are purged and not in the set: {}",
                first.before.to_set().minus(has)
            ))
        }
        (Bound::Place(place), _) if files.iter().all(|file| file.name != place.file) => {
            Err(anyhow!(
                "There is no file {}. See `kingbus binlogs` and `kingbus archive list`.",
                place.file
            ))
        }
        _ => Ok(()),
    }
}
