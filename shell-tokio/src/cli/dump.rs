//! Implements `kingbus dump`, which fetches binlog files from a running cluster and its archive,
//! with the same names and boundaries as on the source.

use std::path::PathBuf;

use clap::Args;
use kingbus_core::api::refusal::{ErrorCode, Refusal};
use kingbus_core::archive::{Bound, Excerpt};
use kingbus_core::base::types::Coordinate;
use kingbus_core::source::number;

use super::client::Client;
use super::find::place_path;
use super::node_args::NodeArgs;
use super::output_file::NewFile;
use super::progress::Progress;
use super::remote_files::RemoteFile;
use crate::http::binlogs::Place;
use crate::os::timestamp;

/// Which binlog, and where to.
#[derive(Debug, Args)]
pub(super) struct DumpArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Folder for the files; those that are there already are not fetched again
    #[arg(long, value_name = "FOLDER")]
    to: PathBuf,
    /// Begin at a time, a FILE or FILE:POSITION, or leave out a GTID set [default: the oldest file]
    #[arg(long, value_name = "PLACE")]
    from: Option<String>,
    /// End before a time or FILE:POSITION, or with a FILE or the last transaction of a GTID set
    /// [default: now]
    #[arg(long, value_name = "PLACE")]
    until: Option<String>,
}

impl DumpArgs {
    pub(super) fn run(&self) -> Result<(), String> {
        let client = self.node.client()?;
        let bound = |option: &str, said: &Option<String>, whole| {
            let found = said
                .as_ref()
                .map(|said| bound(&client, said.trim(), whole))
                .transpose();
            found.map_err(|refusal| Refusal::new(refusal.code, format!("{option}: {refusal}")))
        };
        let from = bound("--from", &self.from, 0)?;
        let until = match bound("--until", &self.until, u64::MAX) {
            Err(refusal) if refusal.code == ErrorCode::NotReceived => None,
            found => found?.map(|(until, _)| until),
        };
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
            return Err(format!(
                "--from: the binlog does not go back so far: it begins with {}",
                files[0].name
            ));
        }
        let mut progress = Progress::new(files.iter().map(|file| file.bytes).sum(), None);
        for (file, nth) in files.iter().zip(1..) {
            let from = from
                .clone()
                .filter(|from| from.divides(&file.name, &file.gtids).0);
            let until = until.clone().filter(|_| nth == files.len());
            let there = std::fs::metadata(self.to.join(&file.name)).map(|there| there.len());
            if from.is_none() && until.is_none() && there.is_ok_and(|len| len == file.bytes) {
                progress.skip(file.bytes);
                progress.say(&format!("{} is there already", file.name))?;
                continue;
            }
            let mut excerpt = Excerpt::new(&file.name, &file.gtids, from, until);
            let (mut new, mut kept) = (NewFile::create(&self.to, &file.name)?, Vec::new());
            file.read(&client, |bytes| {
                progress.add(&file.name, bytes.len());
                kept.clear();
                excerpt.take(bytes, &mut kept)?;
                new.write(&kept)
            })?;
            excerpt.finish().map_err(|text| file.with_name(&text))?;
            progress.say(&format!("{}: {} bytes", file.name, new.finish()?))?;
        }
        Ok(())
    }
}

/// Parses a bound, and also returns whether it is a time before the first transaction. `whole` is
/// the position to use for a file name without one.
fn bound(client: &Client, said: &str, whole: u64) -> Result<(Bound, bool), Refusal> {
    let place = |file: &str, position| {
        Bound::Place(Coordinate {
            file: file.to_owned(),
            position,
        })
    };
    let invalid = |text| Refusal::new(ErrorCode::InvalidRequest, text);
    if let Ok(us) = timestamp::parse(said) {
        let found: Place = client.get(&place_path(&timestamp::text(us)).map_err(invalid)?)?;
        return Ok((place(&found.file, found.position), found.is_first));
    }
    let (file, position) = said
        .rsplit_once(':')
        .map_or((said, Ok(whole)), |(file, at)| (file, at.parse()));
    match (said.parse(), position) {
        (Ok(gtids), _) => Ok((Bound::Gtids(gtids), false)),
        (_, Ok(position)) if number(file).is_some() => Ok((place(file, position), false)),
        _ => Err(invalid(format!(
            "`{said}` is no GTID set, no time such as 2026-12-22T10:00:00Z, and no place such as \
             binlog.000042:157"
        ))),
    }
}

/// Selects the files between the bounds. Fails if there are none or there is a gap.
fn choose<'a>(
    all: &'a [RemoteFile],
    from: Option<&Bound>,
    until: Option<&Bound>,
) -> Result<&'a [RemoteFile], String> {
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
        .ok_or("the store has no transactions there")?;
    from.map_or(Ok(()), |from| check_covers(from, files))?;
    match files[..files.len() - 1]
        .iter()
        .find(|file| !file.gap.is_empty())
    {
        Some(RemoteFile { name, gap, .. }) => Err(format!(
            "behind {name}, this is missing: {gap}. End before the gap, or begin behind it"
        )),
        None => Ok(files),
    }
}

/// Checks that `files` contain everything after the bound.
fn check_covers(from: &Bound, files: &[RemoteFile]) -> Result<(), String> {
    match (from, files.first()) {
        (Bound::Gtids(has), Some(first)) if !has.contains_set(&first.before) => Err(format!(
            "--from: these are purged, and not in the set: {}",
            first.before.minus(has)
        )),
        (Bound::Place(place), _) if files.iter().all(|file| file.name != place.file) => {
            Err(format!(
                "there is no file {}: see `kingbus binlogs` and `kingbus archive list`",
                place.file
            ))
        }
        _ => Ok(()),
    }
}
