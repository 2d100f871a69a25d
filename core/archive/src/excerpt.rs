//! Extracts a range of transactions from binlog files, as files that `mysqlbinlog` can read.

use kingbus_base::types::Coordinate;
use kingbus_binlog::event::MAGIC;
use kingbus_binlog::gtid::GtidSet;
use kingbus_source::number;

use super::{Splitter, Transaction};
use crate::error::FileError;

/// A boundary that divides transactions into earlier and later ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Bound {
    /// These are the earlier ones.
    Gtids(GtidSet),
    /// The earlier ones start before this position.
    Place(Coordinate),
}

impl Bound {
    fn is_after(&self, file: Option<u64>, transaction: &Transaction) -> bool {
        match self {
            Bound::Gtids(gtids) => gtids.contains(&transaction.gtid),
            Bound::Place(place) => {
                (file, transaction.position) < (number(&place.file), place.position)
            }
        }
    }

    /// Returns whether a file with these transactions may have earlier ones, and whether it may
    /// have later ones.
    pub fn divides(&self, file: &str, gtids: &GtidSet) -> (bool, bool) {
        match self {
            Bound::Gtids(earlier) => (earlier.intersects(gtids), !earlier.contains_set(gtids)),
            Bound::Place(place) => {
                let (file, at) = (number(file), (number(&place.file), place.position));
                ((file, MAGIC.len() as u64) < at, (file, u64::MAX) > at)
            }
        }
    }
}

/// Extracts a range from one file. The header events are always kept.
#[derive(Debug)]
pub struct Excerpt {
    file: Option<u64>,
    after: Option<Bound>,
    until: Option<Bound>,
    /// The GTIDs of `until` that have not been seen yet, if the excerpt ends in this file.
    left: Option<GtidSet>,
    omitted: GtidSet,
    splitter: Splitter,
    is_wanted: bool,
    is_over: bool,
    /// The length of the output so far.
    len: u64,
    is_shifted: bool,
}

impl Excerpt {
    /// Creates an excerpt of the file with this name and these transactions. Pass `until` only for
    /// the last file.
    pub fn new(file: &str, gtids: &GtidSet, after: Option<Bound>, until: Option<Bound>) -> Excerpt {
        let left = match &until {
            Some(Bound::Gtids(until)) => Some(until.intersection(gtids)),
            Some(Bound::Place(_)) | None => None,
        };
        Excerpt {
            file: number(file),
            after,
            until,
            left,
            omitted: GtidSet::new(),
            splitter: Splitter::verifying(),
            is_wanted: false,
            is_over: false,
            len: MAGIC.len() as u64,
            is_shifted: false,
        }
    }

    /// Also leaves out these transactions.
    pub fn without(self, omitted: GtidSet) -> Excerpt {
        Excerpt { omitted, ..self }
    }

    /// Consumes the next bytes and appends those that are kept to `out`.
    pub fn take(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), Box<FileError>> {
        self.splitter.take(bytes, |piece| {
            if let Some(new) = piece.begins() {
                self.is_wanted = !self
                    .after
                    .as_ref()
                    .is_some_and(|after| after.is_after(self.file, new))
                    && !self.omitted.contains(&new.gtid);
                self.is_over |= match &mut self.left {
                    Some(left) if left.is_empty() => true,
                    Some(left) => {
                        left.subtract(&GtidSet::of(new.gtid));
                        false
                    }
                    None => self
                        .until
                        .as_ref()
                        .is_some_and(|until| !until.is_after(self.file, new)),
                };
            }
            if piece.position == MAGIC.len() as u64 {
                out.extend(MAGIC);
            }
            if !self.is_over && (self.is_wanted || piece.transaction.is_none()) {
                self.is_shifted |=
                    piece.offset == 0 && piece.transaction.is_some() && piece.position != self.len;
                self.len += piece.bytes.len() as u64;
                out.extend_from_slice(piece.bytes);
            }
            Ok(())
        })
    }

    /// Whether a transaction's offset in the output differs from its position on the source.
    pub fn is_shifted(&self) -> bool {
        self.is_shifted
    }

    /// Ends the input. Fails if the file is truncated.
    pub fn finish(&self) -> Result<(), Box<FileError>> {
        self.splitter.finish()
    }
}
