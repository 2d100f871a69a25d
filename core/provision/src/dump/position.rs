//! Finds out whether a dump is whole, and where a copy ends.

use kingbus_binlog::gtid::GtidSet;
use memchr::memmem;

use super::DATABASE_START;
use crate::error::Error;
use crate::history::gtids;

/// MariaDB's position is within this many bytes of a dump's start, or of its end.
const HEAD_BYTES: usize = 4 << 20;
const TAIL_BYTES: usize = 64 << 10;

/// A dump that was cut off between two statements looks whole, except that it does not end with this line.
const LAST_LINE: &str = "\n-- Dump completed";
const LAST_LINE_BYTES: usize = 64;

const MARIADB_GTIDS: &str = "\n-- SET GLOBAL gtid_slave_pos='";

/// Keeps both ends of a dump.
#[derive(Default)]
pub struct DumpScanner {
    head: Vec<u8>,
    tail: Vec<u8>,
}

impl DumpScanner {
    pub fn take(&mut self, bytes: &[u8]) {
        let room = HEAD_BYTES - self.head.len();
        self.head.extend(&bytes[..bytes.len().min(room)]);
        self.tail
            .extend(&bytes[bytes.len().saturating_sub(TAIL_BYTES)..]);
        self.tail
            .drain(..self.tail.len().saturating_sub(TAIL_BYTES));
    }

    /// Returns the GTIDs of a whole dump. `relayed` are those of [`Relayed`](super::Relayed).
    pub fn finish(&self, relayed: Option<&GtidSet>) -> Result<GtidSet, Error> {
        let end = &self.tail[self.tail.len().saturating_sub(LAST_LINE_BYTES)..];
        if memmem::find(end, LAST_LINE.as_bytes()).is_none() {
            return Err(Error::DumpTruncated);
        }
        if let Some(gtids) = relayed {
            return Ok(gtids.clone());
        }
        // After the header, a routine or a comment could imitate the statement.
        let first = memmem::find(&self.head, DATABASE_START.as_bytes());
        let header = &self.head[..first.unwrap_or(self.head.len())];
        let text = mariadb_position(header).or_else(|| mariadb_position(&self.tail));
        text.and_then(|text| text.parse().ok())
            .ok_or(Error::DumpWithoutPosition)
    }
}

fn mariadb_position(bytes: &[u8]) -> Option<&str> {
    let rest = &bytes[memmem::rfind(bytes, MARIADB_GTIDS.as_bytes())? + MARIADB_GTIDS.len()..];
    str::from_utf8(&rest[..memchr::memchr(b'\'', rest)?]).ok()
}

/// Checks the position that a tool reports against the transactions that the server had before. With an older
/// one, the copy would apply transactions twice.
///
/// MariaDB's tools read the binlog, which has no domain that was last written before the server's own
/// rebuild.
pub fn complete_position(mut reported: GtidSet, earliest: &GtidSet) -> Result<GtidSet, Error> {
    let mut missing = GtidSet::new();
    if earliest.flavor().is_some_and(|flavor| flavor.is_mariadb()) {
        let ends = reported.domain_ends();
        for (domain, before) in earliest.domain_ends() {
            match ends.get(&domain) {
                None => reported.union(&GtidSet::of(before)),
                Some(end) if end.gno < before.gno => missing.union(&GtidSet::of(before)),
                Some(_) => {}
            }
        }
    } else {
        missing = earliest.minus(&reported);
    }
    if !missing.is_empty() {
        return Err(Error::PositionTooOld(gtids(&missing)));
    }
    Ok(reported)
}

#[cfg(test)]
mod tests {
    use super::*;

    const END: &str = "\n-- Dump completed on 2027-01-02  6:30:00\n";

    fn scan(dump: &str) -> Result<u64, Error> {
        let mut scanner = DumpScanner::default();
        dump.as_bytes()
            .chunks(7)
            .for_each(|part| scanner.take(part));
        scanner.finish(None).map(|gtids| gtids.count())
    }

    #[test]
    fn mariadb_position_is_at_either_end_of_a_whole_dump() {
        let line = format!("{MARIADB_GTIDS}0-1-5,1-2-3';");
        for [early, late] in [[&*line, ""], ["", &line]] {
            let dump = format!("-- dump{early}\n{DATABASE_START}`d`{late}");
            assert_eq!(scan(&dump), Err(Error::DumpTruncated));
            assert_eq!(scan(&(dump + END)), Ok(2));
        }
        assert_eq!(scan(END), Err(Error::DumpWithoutPosition));
    }

    #[test]
    fn position_gains_idle_domains_and_never_goes_back() {
        let set = |text: &str| text.parse::<GtidSet>().expect("valid");
        let earliest = set("0-1-5,1-1-3");
        assert_eq!(
            complete_position(set("0-2-7"), &earliest),
            Ok(set("0-2-7,1-1-3"))
        );
        assert_eq!(complete_position(set(""), &earliest), Ok(earliest.clone()));
        assert!(complete_position(set("0-1-4"), &earliest).is_err());

        let mysql = |range| set(&format!("3e11fa47-71ca-11e1-9e33-c80aa9429562:{range}"));
        assert!(complete_position(mysql("1-4"), &mysql("1-5")).is_err());
    }
}
