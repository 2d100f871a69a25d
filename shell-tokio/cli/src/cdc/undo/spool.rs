//! Keeps lines in a temporary file, and returns them last first.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::os::unix::fs::FileExt;

use anyhow::{Result, anyhow};

const BLOCK_BYTES: usize = 256 << 10;

pub(super) struct Spool {
    /// It has no name, so the rows disappear with the process.
    file: File,
    /// The start of each block in the file, and then the end of the last.
    offsets: Vec<u64>,
    /// The newest lines, each after a newline.
    block: Vec<u8>,
    /// How much of the block has not been returned.
    len: usize,
    longest: usize,
}

impl Spool {
    pub(super) fn new() -> Result<Spool> {
        Ok(Spool {
            file: temporary_file().map_err(failed)?,
            offsets: vec![0],
            block: Vec::new(),
            len: 0,
            longest: 0,
        })
    }

    pub(super) fn push(&mut self, line: &[u8]) -> Result<()> {
        if self.len >= BLOCK_BYTES {
            self.file.write_all(&self.block).map_err(failed)?;
            self.offsets
                .push(self.offsets[self.offsets.len() - 1] + self.len as u64);
            self.block.clear();
        }
        self.block.push(b'\n');
        self.block.extend_from_slice(line);
        self.len = self.block.len();
        self.longest = self.longest.max(line.len());
        Ok(())
    }

    /// Returns the length of the longest line.
    pub(super) fn longest(&self) -> usize {
        self.longest
    }

    /// Call it only after the last [`push`](Self::push).
    pub(super) fn pop(&mut self) -> Result<Option<&[u8]>> {
        if let (0, &[.., start, end]) = (self.len, &self.offsets[..]) {
            self.offsets.pop();
            self.len = (end - start) as usize;
            self.block.resize(self.len, 0);
            self.file
                .read_exact_at(&mut self.block, start)
                .map_err(failed)?;
        }
        let lines = &self.block[..self.len];
        let Some(start) = memchr::memrchr(b'\n', lines) else {
            return Ok(None);
        };
        self.len = start;
        Ok(Some(&lines[start + 1..]))
    }

    /// Replaces each line, oldest first, with any number of lines. Call it before the first
    /// [`pop`](Self::pop).
    pub(super) fn rewrite(self, mut replace: impl FnMut(&[u8]) -> Vec<Vec<u8>>) -> Result<Spool> {
        let mut new = Spool::new()?;
        (&self.file).rewind().map_err(failed)?;
        for line in BufReader::new((&self.file).chain(&self.block[..]))
            .split(b'\n')
            .skip(1)
        {
            for line in replace(&line.map_err(failed)?) {
                new.push(&line)?;
            }
        }
        Ok(new)
    }
}

/// Unless TMPDIR is set, falls back to other directories: a container may have only its volume.
fn temporary_file() -> io::Result<File> {
    let usual = tempfile::tempfile();
    if usual.is_ok() || std::env::var_os("TMPDIR").is_some() {
        return usual;
    }
    [
        Some("/var/tmp".into()),
        std::env::home_dir(),
        Some(".".into()),
    ]
    .into_iter()
    .flatten()
    .find_map(|directory| tempfile::tempfile_in(directory).ok())
    .map_or(usual, Ok)
}

fn failed(error: io::Error) -> anyhow::Error {
    anyhow!(
        "cannot keep the rows in a temporary file: {error}. Set TMPDIR to a directory with free space"
    )
}

#[test]
fn lines_come_back_in_reverse_across_blocks() {
    let (mut spool, line) = (Spool::new().unwrap(), |nth: usize| {
        vec![b'0' + nth as u8; nth * 9_000]
    });
    (0..40).for_each(|nth| spool.push(&line(nth)).unwrap());
    let mut spool = spool.rewrite(|line| vec![line.to_vec()]).unwrap();
    assert!(
        (0..40)
            .rev()
            .all(|nth| spool.pop().unwrap() == Some(&line(nth)))
    );
    assert_eq!(spool.pop().unwrap(), None);
}
