//! Reads and writes a volume, one file of the index. Items are appended in the order they are put.
//! A sealed volume ends with tables of their locations.
//!
//! ```text
//! MAGIC  item item item ...            open: its tables are in memory and rebuilt at startup
//! MAGIC  item item item ... | tables | footer     sealed: durable up to the footer, and immutable
//!
//! item:  CRC32C  length  key  kind  value         the kind also flags the last item of a put
//! table: (key, offset, length) of each item of one kind, ascending
//! ```

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use kingbus_base::checksum::crc32c;
use kingbus_platform::os::read_buffer;

use crate::disk::retry::retry_on_emfile;

/// Identifies the file format. A different value means a different version.
const MAGIC: [u8; 8] = *b"kb-idx-1";

/// The last bytes of a sealed volume.
const FULL: [u8; 8] = *b"kb-full1";

/// Size of an item header: CRC32C, length, key and kind.
const HEAD: usize = 4 + 4 + 8 + 4;

/// Set in the kind of the last item of a put.
const LAST: u32 = 1 << 31;

/// Size of a table entry: key, offset and length.
const ENTRY: usize = 8 + 4 + 4;

/// Size of the footer, which holds each table's offset, length, first key and last key.
const FOOTER: usize = KINDS * (4 + 4 + 8 + 8) + 4 + FULL.len();

/// Items at most this far apart are fetched with one read.
const GAP_BYTES_MAX: u32 = 16 << 10;

/// Number of item kinds.
pub(super) const KINDS: usize = 3;

/// The location of an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) key: u64,
    /// Offset of the item header.
    offset: u32,
    /// Length of the value.
    len: u32,
}

impl Entry {
    fn end(self) -> u32 {
        self.offset + HEAD as u32 + self.len
    }
}

/// The footer's description of one table in a sealed volume.
#[derive(Clone, Copy, Debug, Default)]
struct Table {
    offset: u32,
    count: u32,
    first: u64,
    last: u64,
}

#[derive(Debug)]
enum Tables {
    Open { all: [Vec<Entry>; KINDS], end: u32 },
    Full([Table; KINDS]),
}

/// One file of the index.
#[derive(Debug)]
pub(super) struct Volume {
    pub(super) number: u64,
    path: PathBuf,
    tables: Tables,
}

/// A batch of items to be written atomically.
#[derive(Debug, Default)]
pub(super) struct Items {
    bytes: Vec<u8>,
    /// Each item's kind and its location in `bytes`.
    entries: Vec<(usize, Entry)>,
}

impl Items {
    /// Appends an item.
    pub(super) fn add(&mut self, kind: usize, key: u64, value: &[u8]) {
        let offset = self.bytes.len() as u32;
        let len = value.len() as u32;
        self.bytes.extend_from_slice(&[0; 4]);
        self.bytes.extend_from_slice(&len.to_le_bytes());
        self.bytes.extend_from_slice(&key.to_le_bytes());
        self.bytes.extend_from_slice(&(kind as u32).to_le_bytes());
        self.bytes.extend_from_slice(value);
        self.entries.push((kind, Entry { key, offset, len }));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Flags the last item and fills in the checksums.
    fn finish(&mut self) {
        if let Some((kind, entry)) = self.entries.last() {
            let at = entry.offset as usize + 16;
            let kind = *kind as u32 | LAST;
            self.bytes[at..at + 4].copy_from_slice(&kind.to_le_bytes());
        }
        for (_, entry) in &self.entries {
            let item = &mut self.bytes[entry.offset as usize..entry.end() as usize];
            let crc = crc32c(&item[4..]);
            item[..4].copy_from_slice(&crc.to_le_bytes());
        }
    }
}

impl Volume {
    /// Creates an empty volume.
    pub(super) fn create(directory: &Path, number: u64) -> io::Result<Volume> {
        let path = path(directory, number);
        retry_on_emfile(|| fs::write(&path, MAGIC))?;
        let end = MAGIC.len() as u32;
        let all = Default::default();
        let tables = Tables::Open { all, end };
        Ok(Volume {
            number,
            path,
            tables,
        })
    }

    /// Opens a volume and truncates it after the last complete put, so a machine crash loses only a
    /// suffix of the puts. Returns `None` if the file is not a volume.
    pub(super) fn open(directory: &Path, number: u64) -> io::Result<Option<Volume>> {
        let path = path(directory, number);
        let file = retry_on_emfile(|| File::open(&path))?;
        let len = file.metadata()?.len();
        let tables = match full(&file, len)? {
            Some(tables) => Tables::Full(tables),
            None => {
                let mut bytes = retry_on_emfile(|| fs::read(&path))?;
                let mut head = bytes.iter().zip(MAGIC);
                if !bytes.starts_with(&MAGIC) && head.all(|(is, was)| [0, was].contains(is)) {
                    // A machine crash lost the whole file.
                    retry_on_emfile(|| fs::write(&path, MAGIC))?;
                    bytes = MAGIC.to_vec();
                }
                let Some(items) = bytes.strip_prefix(&MAGIC) else {
                    return Ok(None);
                };
                let (all, end) = scan(items);
                // Otherwise leftover bytes could be mistaken for items after the next put.
                let file = retry_on_emfile(|| File::options().write(true).open(&path))?;
                file.set_len(u64::from(end))?;
                Tables::Open { all, end }
            }
        };
        Ok(Some(Volume {
            number,
            path,
            tables,
        }))
    }

    /// Whether the volume is sealed.
    pub(super) fn is_full(&self) -> bool {
        matches!(self.tables, Tables::Full(_))
    }

    /// Returns the size of an open volume's items.
    pub(super) fn len(&self) -> u32 {
        match &self.tables {
            Tables::Open { end, .. } => *end,
            Tables::Full(_) => u32::MAX,
        }
    }

    /// Appends `items` atomically.
    pub(super) fn put(&mut self, mut items: Items) -> io::Result<()> {
        items.finish();
        let Tables::Open { all, end } = &mut self.tables else {
            unreachable!("a full volume does not change");
        };
        let file = retry_on_emfile(|| File::options().write(true).open(&self.path))?;
        file.write_all_at(&items.bytes, u64::from(*end))?;
        for (kind, mut entry) in items.entries {
            entry.offset += *end;
            all[kind].push(entry);
        }
        *end += items.bytes.len() as u32;
        Ok(())
    }

    /// Seals the volume by writing its tables. Its items are durable afterwards.
    pub(super) fn seal(&mut self) -> io::Result<()> {
        let Tables::Open { all, end } = &self.tables else {
            return Ok(());
        };
        let (mut bytes, mut tables) = (Vec::new(), [Table::default(); KINDS]);
        for (table, entries) in tables.iter_mut().zip(all) {
            *table = Table {
                offset: *end + bytes.len() as u32,
                count: entries.len() as u32,
                first: entries.first().map_or(0, |entry| entry.key),
                last: entries.last().map_or(0, |entry| entry.key),
            };
            for entry in entries {
                bytes.extend_from_slice(&entry.key.to_le_bytes());
                bytes.extend_from_slice(&entry.offset.to_le_bytes());
                bytes.extend_from_slice(&entry.len.to_le_bytes());
            }
        }
        let file = retry_on_emfile(|| File::options().write(true).open(&self.path))?;
        // A put may have been partially written when the disk was full.
        file.set_len(u64::from(*end))?;
        file.write_all_at(&bytes, u64::from(*end))?;
        file.sync_data()?;
        let mut footer = Vec::with_capacity(FOOTER);
        for table in &tables {
            footer.extend_from_slice(&table.offset.to_le_bytes());
            footer.extend_from_slice(&table.count.to_le_bytes());
            footer.extend_from_slice(&table.first.to_le_bytes());
            footer.extend_from_slice(&table.last.to_le_bytes());
        }
        footer.extend_from_slice(&crc32c(&footer).to_le_bytes());
        footer.extend_from_slice(&FULL);
        file.write_all_at(&footer, u64::from(*end) + bytes.len() as u64)?;
        self.tables = Tables::Full(tables);
        Ok(())
    }

    /// Returns the first and last key of a kind, or `None` if the volume has no such items.
    pub(super) fn keys(&self, kind: usize) -> Option<(u64, u64)> {
        match &self.tables {
            Tables::Open { all, .. } => Some((all[kind].first()?.key, all[kind].last()?.key)),
            Tables::Full(tables) => {
                let table = tables[kind];
                (table.count > 0).then_some((table.first, table.last))
            }
        }
    }

    /// Removes the file.
    pub(super) fn remove(&self) -> io::Result<()> {
        fs::remove_file(&self.path)
    }

    /// Opens the volume for lookups.
    pub(super) fn read(&self) -> io::Result<VolumeReader<'_>> {
        Ok(VolumeReader {
            file: retry_on_emfile(|| File::open(&self.path))?,
            tables: &self.tables,
        })
    }
}

/// A volume opened for lookups.
pub(super) struct VolumeReader<'a> {
    file: File,
    tables: &'a Tables,
}

impl VolumeReader<'_> {
    fn count(&self, kind: usize) -> usize {
        match self.tables {
            Tables::Open { all, .. } => all[kind].len(),
            Tables::Full(tables) => tables[kind].count as usize,
        }
    }

    /// Returns the table entries of a kind, starting at position `from`.
    fn entries(&self, kind: usize, from: usize, count_max: usize) -> io::Result<Vec<Entry>> {
        let to = from.saturating_add(count_max).min(self.count(kind));
        let table = match self.tables {
            Tables::Open { all, .. } => return Ok(all[kind][from.min(to)..to].to_vec()),
            Tables::Full(tables) => tables[kind],
        };
        let mut bytes = vec![0; to.saturating_sub(from) * ENTRY];
        let offset = u64::from(table.offset) + (from * ENTRY) as u64;
        self.file.read_exact_at(&mut bytes, offset)?;
        let entries = bytes.chunks_exact(ENTRY).map(|entry| Entry {
            key: number(&entry[..8]),
            offset: number(&entry[8..12]) as u32,
            len: number(&entry[12..]) as u32,
        });
        let entries: Vec<Entry> = entries.collect();
        // Tables have no checksum, so check that each item ends before the next one, and the last
        // before the tables.
        let limits = entries
            .iter()
            .skip(1)
            .map(|next| next.offset)
            .chain([table.offset]);
        let fits = |(entry, limit): (&Entry, u32)| {
            u64::from(entry.offset) + HEAD as u64 + u64::from(entry.len) <= limit.into()
        };
        match entries.iter().zip(limits).all(fits) {
            true => Ok(entries),
            false => Err(io::Error::new(
                ErrorKind::InvalidData,
                format!("corrupt table at offset {offset}"),
            )),
        }
    }

    /// Returns the number of items of a kind with a key below `key`.
    pub(super) fn below(&self, kind: usize, key: u64) -> io::Result<usize> {
        let below = self.search(kind, key)?;
        if let Tables::Full(_) = self.tables {
            // A corrupt key in a table makes the search end next to it, so verify the neighbors.
            self.values(kind, below.saturating_sub(1), 2, |_, _| {
                io::Result::Ok(true)
            })?;
        }
        Ok(below)
    }

    fn search(&self, kind: usize, key: u64) -> io::Result<usize> {
        let (mut low, mut high) = (0, self.count(kind));
        // Row keys are mostly consecutive.
        let guess = match self.tables {
            Tables::Full(tables) => key.saturating_sub(tables[kind].first) as usize,
            Tables::Open { .. } => 0,
        };
        if (1..high).contains(&guess) {
            let around = self.entries(kind, guess - 1, 2)?;
            if around[0].key < key && key <= around[1].key {
                return Ok(guess);
            }
        }
        while low < high {
            let middle = usize::midpoint(low, high);
            let found = self.entries(kind, middle, 1)?;
            match found[0].key < key {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        Ok(low)
    }

    /// Calls `each` for the values of a kind, starting at position `from`, until it returns false.
    pub(super) fn values<E: From<io::Error>>(
        &self,
        kind: usize,
        from: usize,
        count_max: usize,
        mut each: impl FnMut(u64, &[u8]) -> Result<bool, E>,
    ) -> Result<(), E> {
        let entries = self.entries(kind, from, count_max)?;
        for near in entries.chunk_by(|a, b| b.offset - a.end() <= GAP_BYTES_MAX) {
            let (first, last) = (near[0], near[near.len() - 1]);
            let mut bytes = read_buffer((last.end() - first.offset) as usize);
            self.file
                .read_exact_at(&mut bytes, u64::from(first.offset))?;
            for entry in near {
                let from = (entry.offset - first.offset) as usize;
                let item = &bytes[from..from + HEAD + entry.len as usize];
                if parse(item).is_none_or(|(found, key, _)| (found, key) != (kind, entry.key)) {
                    let text = format!("corrupt item at offset {}", entry.offset);
                    return Err(io::Error::new(ErrorKind::InvalidData, text).into());
                }
                if !each(entry.key, &item[HEAD..])? {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

/// Lists the volume numbers in a directory, in ascending order.
pub(super) fn list(directory: &Path) -> io::Result<Vec<u64>> {
    let mut all = Vec::new();
    for entry in retry_on_emfile(|| fs::read_dir(directory))? {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|name| name.strip_suffix(".volume"));
        all.extend(number.and_then(|number| number.parse::<u64>().ok()));
    }
    all.sort_unstable();
    Ok(all)
}

pub(super) fn path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:08}.volume"))
}

fn number(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .rev()
        .fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

/// Parses the footer, if there is a valid one.
fn full(file: &File, len: u64) -> io::Result<Option<[Table; KINDS]>> {
    let Some(at) = len.checked_sub(FOOTER as u64) else {
        return Ok(None);
    };
    let mut footer = [0; FOOTER];
    file.read_exact_at(&mut footer, at)?;
    let (said, crc) = footer[..FOOTER - FULL.len()].split_at(FOOTER - FULL.len() - 4);
    if !footer.ends_with(&FULL) || number(crc) != u64::from(crc32c(said)) {
        return Ok(None);
    }
    let mut tables = [Table::default(); KINDS];
    for (table, said) in tables.iter_mut().zip(said.chunks_exact(24)) {
        *table = Table {
            offset: number(&said[..4]) as u32,
            count: number(&said[4..8]) as u32,
            first: number(&said[8..16]),
            last: number(&said[16..]),
        };
    }
    Ok(Some(tables))
}

/// Returns an item's kind, its key and whether it ends a put, or `None` if it is invalid or
/// incomplete.
fn parse(item: &[u8]) -> Option<(usize, u64, bool)> {
    let len = number(item.get(4..8)?) as usize;
    let item = item.get(..HEAD + len)?;
    let kind = number(&item[16..20]) as u32;
    let is_whole = number(&item[..4]) == u64::from(crc32c(&item[4..]));
    let which = (kind & !LAST) as usize;
    (is_whole && which < KINDS).then(|| (which, number(&item[8..16]), kind & LAST != 0))
}

/// Returns the items of all complete puts, and the offset for the next put.
fn scan(items: &[u8]) -> ([Vec<Entry>; KINDS], u32) {
    let mut all: [Vec<Entry>; KINDS] = Default::default();
    let (mut at, mut end, mut put) = (0, 0, Vec::new());
    while let Some((kind, key, is_last)) = parse(&items[at..]) {
        let len = number(&items[at + 4..at + 8]) as u32;
        let offset = (MAGIC.len() + at) as u32;
        put.push((kind, Entry { key, offset, len }));
        at += HEAD + len as usize;
        if is_last {
            put.drain(..)
                .for_each(|(kind, entry)| all[kind].push(entry));
            end = at;
        }
    }
    (all, (MAGIC.len() + end) as u32)
}
