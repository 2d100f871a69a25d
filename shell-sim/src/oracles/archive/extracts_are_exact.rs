//! Promise 3, for plain files: checks that what a restore or an import reads from a binlog file (its summary,
//! a range of it, or the transaction at a time) matches the stored transactions.

use kingbus_archive::{Bound, Excerpt, FileScanner, Import, TimeSearch};
use kingbus_base::types::{Coordinate, Epoch};
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::chunk::{Chunk, Part};
use kingbus_log::state::commit_times::CommitTimes;

use crate::oracles::ingest::one_history::Stored;
use crate::oracles::{OneHistory, Violation};
use crate::rng::Rng;

/// Checks the file with this ordinal, which must have a transaction.
pub fn extracts_are_exact(
    ordinal: u64,
    history: &OneHistory,
    rng: &mut Rng,
) -> Result<(), Violation> {
    let name = &history
        .files
        .by_ordinal(ordinal)
        .expect("it was stored")
        .name;
    let (bytes, stored) = (history.file_bytes(ordinal), history.in_file(ordinal));
    let us = rng.pick(stored).committed_us() + rng.below(2);
    check_excerpt(name, &bytes, stored, rng)
        .and_then(|()| check_import(name, &bytes, stored, history))
        .and_then(|()| check_time_search(us, history))
        .map_err(|text| Violation::new("extracts_are_exact", format!("{name}: {text}")))
}

fn check_excerpt(name: &str, bytes: &[u8], stored: &[Stored], rng: &mut Rng) -> Result<(), String> {
    let to = rng.range(1, stored.len() as u64) as usize;
    let from = rng.below(to as u64) as usize;
    let [after, until] =
        [(from, stored[from].start), (to, stored[to - 1].end())].map(|(count, position)| {
            let file = name.to_owned();
            match rng.chance(500_000) {
                true => Bound::Gtids(gtids(&stored[..count])),
                false => Bound::Place(Coordinate { file, position }),
            }
        });
    let (all, mut out) = (gtids(stored), Vec::new());
    if !after.divides(name, &all).1 || !until.divides(name, &all).0 {
        return Err(format!(
            "the file is skipped between {after:?} and {until:?}"
        ));
    }
    let mut excerpt = Excerpt::new(name, &all, Some(after), Some(until));
    excerpt
        .take(bytes, &mut out)
        .map_err(|error| error.to_string())?;
    excerpt.finish().map_err(|error| error.to_string())?;
    let mut scanner = FileScanner::verifying();
    scanner.take(&out).map_err(|error| error.to_string())?;
    scanner
        .finish(&gtids(&stored[from..to]))
        .map_err(|error| error.to_string())?;
    match scanner.commits_us == commits_us(&stored[from..to]) {
        true => Ok(()),
        false => Err(format!("wrong commit times: {:?}", scanner.commits_us)),
    }
}

/// Imports the file into a store that ends in the middle of it.
fn check_import(
    name: &str,
    bytes: &[u8],
    stored: &[Stored],
    history: &OneHistory,
) -> Result<(), String> {
    let (present, missing) = stored.split_at(stored.len() / 2);
    let mut had = history.executed_before(missing[0].index);
    had.union(&gtids(present));
    had.union(&history.never_had());
    let mut import = Import::new(Epoch(1), had, None);
    import
        .begin(name, true)
        .map_err(|error| error.to_string())?;
    let mut imported = Vec::new();
    for fragment in bytes.chunks(4_096) {
        import.take(fragment).map_err(|error| error.to_string())?;
        while let Some((seq, body)) = import.poll() {
            let chunk = Chunk::parse(&body).map_err(|error| error.to_string())?;
            if matches!(chunk.part, Part::Whole | Part::Last) {
                imported.extend(chunk.transactions.iter().map(|piece| piece.gtid));
            }
            import.committed(seq);
        }
    }
    import.end(true).map_err(|error| error.to_string())?;
    if !missing
        .iter()
        .map(|stored| &stored.recipe.gtid)
        .eq(&imported)
    {
        return Err(format!(
            "the import has {imported:?}, not {}",
            gtids(missing)
        ));
    }
    Ok(())
}

fn check_time_search(us: u64, history: &OneHistory) -> Result<(), String> {
    let stored = history.transactions();
    let files: Vec<&[Stored]> = stored.chunk_by(|one, next| one.file == next.file).collect();
    let summaries = files.iter().map(|file| {
        let (earliest_us, latest_us) = commits_us(file).expect("a chunk is not empty");
        let is_ordered = file.is_sorted_by_key(Stored::committed_us);
        CommitTimes {
            earliest_us,
            latest_us,
            is_ordered,
        }
    });
    let mut rest = stored.iter();
    let later = rest.find(|one| one.committed_us() >= us);
    let earlier = rest.rfind(|one| one.committed_us() < us);
    let due = [later, earlier].map(|one| one.map(|one| one.recipe.gtid));
    let found = match TimeSearch::new(us, &summaries.collect::<Vec<_>>()) {
        // The times are in order, and the node's own search applies.
        None => [due[0], None],
        Some(mut search) => {
            while let Some(at) = search.next_file() {
                search
                    .take(&history.file_bytes(files[at][0].file))
                    .map_err(|error| error.to_string())?;
            }
            [search.first_later(), search.last_earlier()].map(|one| one.map(|one| one.gtid))
        }
    };
    match found == due {
        true => Ok(()),
        false => Err(format!("a search for {us} finds {found:?}, not {due:?}")),
    }
}

fn gtids(stored: &[Stored]) -> GtidSet {
    let mut all = GtidSet::new();
    for one in stored {
        all.add(one.recipe.gtid);
    }
    all
}

fn commits_us(stored: &[Stored]) -> Option<(u64, u64)> {
    let times = || stored.iter().map(Stored::committed_us);
    times().min().zip(times().max())
}
