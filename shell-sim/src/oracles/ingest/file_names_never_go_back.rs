//! Promise 2, for binlog coordinates: checks that file names never repeat or go backwards, even
//! when the source changes. If a new source has lower file numbers, the same offset is added to all
//! of them.

use bytes::Bytes;
use kingbus_base::types::Index;
use kingbus_binlog::event::without_created;
use kingbus_log::chunk::{Chunk, Part};
use kingbus_source::{number, raised};

use crate::models::source::Source;
use crate::oracles::Violation;

/// The store's binlog files, in order.
#[derive(Debug, Default)]
pub struct ServedFiles {
    /// Whether the source was refused since the last file started. If it is configured again, it is
    /// treated as a new source.
    pub(crate) was_refused: bool,
    /// Whether the refused source has been configured again.
    pub(crate) is_reconfigured: bool,
    all: Vec<ServedFile>,
    /// The number of files that a source rewrote under their old names.
    pub replaced: u64,
}

/// A binlog file of the store.
#[derive(Debug)]
pub struct ServedFile {
    pub name: String,
    /// The required name of the next file, if the source ends this one with ROTATE.
    pub next: String,
    /// Whether its events have checksums.
    pub checksum: bool,
    /// FORMAT_DESCRIPTION.
    pub format: Bytes,
    /// PREVIOUS_GTIDS.
    pub previous: Bytes,
    /// The entry that starts it.
    pub first: Index,
    /// Whether the source skipped part of it.
    pub has_gap: bool,
    /// The number of its source.
    source: u64,
    raise: u64,
    /// The position after its last complete transaction.
    end: u64,
}

impl ServedFiles {
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &ServedFile> {
        self.all.iter()
    }

    /// Returns the entries that start a file of a different server than the previous file's.
    pub(crate) fn source_changes(&self) -> impl Iterator<Item = Index> {
        let changes = self
            .all
            .windows(2)
            .filter(|pair| pair[0].source != pair[1].source);
        changes.map(|pair| pair[1].first)
    }

    /// Returns the name of the newest file after skipping `but` files.
    pub fn newest(&self, but: u64) -> Option<String> {
        let at = (self.all.len() as u64).checked_sub(1 + but)?;
        Some(self.all[at as usize].name.clone())
    }

    /// Returns the latest file with this name.
    pub fn named(&self, name: &str) -> Option<&ServedFile> {
        self.all.iter().rev().find(|file| file.name == name)
    }

    /// Returns the one-based ordinal of the latest file with this name.
    pub fn ordinal_of(&self, name: &str) -> Option<u64> {
        let at = self.all.iter().rposition(|file| file.name == name);
        at.map(|at| at as u64 + 1)
    }

    /// Returns the file with this one-based ordinal.
    pub fn by_ordinal(&self, ordinal: u64) -> Option<&ServedFile> {
        self.all.get(ordinal as usize - 1)
    }

    /// Whether both the file with this ordinal and the last file came from this source.
    pub fn are_of(&self, source: &Source, ordinal: u64) -> bool {
        let file = self.by_ordinal(ordinal);
        file.is_some_and(|file| file.source == source.number) && self.last_is_from(source)
    }

    /// Whether the last file came from this source, and the source is not being treated as new.
    pub(crate) fn last_is_from(&self, source: &Source) -> bool {
        let last = self.all.last().filter(|_| !self.is_reconfigured);
        last.is_some_and(|file| file.source == source.number)
    }

    /// Checks an applied chunk from this source.
    pub(crate) fn chunk(
        &mut self,
        entry: Index,
        chunk: &Chunk,
        source: &Source,
    ) -> Result<(), Violation> {
        self.takes(entry, chunk, source).map_err(violation)
    }

    fn takes(&mut self, entry: Index, chunk: &Chunk, source: &Source) -> Result<(), String> {
        if chunk.begins_file {
            self.begins(entry, chunk, source)?;
        }
        let behind = self.all.len() as u64;
        let of_it = |file: &&mut ServedFile| {
            file.name == chunk.file && file.source == source.number && chunk.file_ordinal == behind
        };
        let Some(file) = self.all.last_mut().filter(of_it) else {
            return Err(format!(
                "a chunk of {}, file {}, of source {}, which is not the last file",
                chunk.file, chunk.file_ordinal, source.number
            ));
        };
        if !file.matches_source(source) {
            return Err(format!(
                "{} continues with a file that has a different header",
                file.name
            ));
        }
        if chunk.start_position < file.end {
            return Err(format!(
                "{} goes back from {} to {}: it is a different file",
                file.name, file.end, chunk.start_position
            ));
        }
        file.has_gap |=
            matches!(chunk.part, Part::Whole | Part::First) && chunk.start_position > file.end;
        if matches!(chunk.part, Part::Whole | Part::Last) {
            file.end = chunk.end_position;
        }
        Ok(())
    }

    /// Records all files of this source as served under their own names.
    pub(crate) fn follow(&mut self, source: &Source) {
        for (at, file) in source.files().iter().enumerate().skip(self.all.len()) {
            let (format, previous) = source.file_header(at);
            self.all.push(ServedFile {
                name: file.name.clone(),
                next: raised(&file.name, 1),
                checksum: file.checksum,
                format: format.clone(),
                previous: previous.clone(),
                source: source.number,
                first: Index(0),
                has_gap: false,
                raise: 0,
                end: 4,
            });
        }
    }

    fn begins(&mut self, first: Index, chunk: &Chunk, source: &Source) -> Result<(), String> {
        if chunk.file_ordinal != self.all.len() as u64 + 1 {
            return Err(format!(
                "file {} follows file {}",
                chunk.file_ordinal,
                self.all.len()
            ));
        }
        let last = self.all.last();
        let of_source = last.filter(|file| file.source == source.number);
        let own = original_name(&chunk.file, chunk.raise);
        let Some(at) = source.file_named(&own) else {
            return Err(format!("the source has no file {own} ({})", chunk.file));
        };
        let behind = last.map_or(0, |file| number(&file.name).expect("a number"));
        let is_new = std::mem::take(&mut self.was_refused);
        self.is_reconfigured = false;
        let (now, kept) = (
            number(&own).expect("a number"),
            of_source.filter(|_| !is_new).map_or(0, |file| file.raise),
        );
        let raise = match now + kept > behind {
            true => kept,
            false => behind + 1 - now,
        };
        if chunk.raise != raise || raised(&own, raise) != chunk.file {
            return Err(format!(
                "{own} is named {} after {behind}, with offset {}, expected {raise}",
                chunk.file, chunk.raise
            ));
        }
        let of_last = of_source.map(|last| original_name(&last.name, last.raise));
        self.replaced += u64::from(of_last.is_some_and(|last| own <= last));
        let (format, previous) = source.file_header(at);
        self.all.push(ServedFile {
            name: chunk.file.clone(),
            next: raised(&chunk.file, 1),
            checksum: source.files()[at].checksum,
            format: format.clone(),
            previous: previous.clone(),
            source: source.number,
            first,
            has_gap: false,
            raise,
            end: 4,
        });
        Ok(())
    }
}

impl ServedFile {
    /// Whether this file matches the source's, as far as a resuming client can tell. Ignores
    /// whether it is the first file after a server start.
    fn matches_source(&self, source: &Source) -> bool {
        let at = source.file_named(&original_name(&self.name, self.raise));
        at.is_some_and(|at| {
            let (format, previous) = source.file_header(at);
            let is_format =
                *format == self.format || without_created(format) == without_created(&self.format);
            is_format && *previous == self.previous
        })
    }
}

/// Returns the source's own name for a file whose number was raised by `by`.
fn original_name(name: &str, by: u64) -> String {
    let (base, digits) = name.rsplit_once('.').unwrap_or((name, "0"));
    let number = digits.parse::<u64>().unwrap_or(0).saturating_sub(by);
    format!("{base}.{number:06}")
}

/// Checks that the ROTATE at the end of a file names the next file.
pub(crate) fn check_rotate(file: &ServedFile, names: &str) -> Result<(), Violation> {
    if file.next == names {
        return Ok(());
    }
    let (name, next) = (&file.name, &file.next);
    let text = format!("{name} ends with a ROTATE to {names}, not {next}");
    Err(violation(text))
}

fn violation(text: String) -> Violation {
    Violation::new("file_names_never_go_back", text)
}
