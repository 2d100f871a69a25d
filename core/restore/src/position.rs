//! Finds out where a backup ends, from the output of its tool.

use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::GtidSet;
use kingbus_schema::{Ddl, Statement};
use memchr::memmem;

/// A dump's GTIDs are within this many bytes of its start, or for MariaDB of its end.
const HEAD_BYTES: usize = 4 << 20;
const TAIL_BYTES: usize = 64 << 10;

/// Its last line starts within this many bytes of its end.
const LAST_LINE: &str = "\n-- Dump completed";
const LAST_LINE_BYTES: usize = 64;

/// After this, a routine or a comment could imitate the statement.
const FIRST_DATABASE: &str = "\n-- Current Database: ";

const MYSQL_GTIDS: &str = "\nSET @@GLOBAL.GTID_PURGED=";
const MARIADB_GTIDS: &str = "\n-- SET GLOBAL gtid_slave_pos=";

/// What precedes the GTIDs in the info file of XtraBackup and of mariadb-backup.
const LAST_CHANGE: &str = "GTID of the last change '";

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PositionError {
    #[error("The dump has ended early.")]
    Truncated,
    #[error(
        "This mysqldump reads the GTIDs after the rows, so they do not match. Use one of 5.7.35 or earlier, \
         or give a command such as XtraBackup after `--`."
    )]
    Late,
    #[error("The backup's GTIDs cannot be read: {0}")]
    Unreadable(String),
}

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

    /// Returns the GTIDs of a whole dump. They are empty if it names none.
    pub fn finish(&self, flavor: Flavor) -> Result<GtidSet, PositionError> {
        let end = &self.tail[self.tail.len().saturating_sub(LAST_LINE_BYTES)..];
        if memmem::find(end, LAST_LINE.as_bytes()).is_none() {
            return Err(PositionError::Truncated);
        }
        let first = memmem::find(&self.head, FIRST_DATABASE.as_bytes());
        let header = &self.head[..first.unwrap_or(self.head.len())];
        let start = match flavor {
            Flavor::MySql => MYSQL_GTIDS,
            Flavor::MariaDb => MARIADB_GTIDS,
        };
        match (last_string(header, start), last_string(&self.tail, start)) {
            (Some(text), _) => parse(&text),
            (None, Some(_)) if flavor == Flavor::MySql => Err(PositionError::Late),
            (None, text) => parse(&text.unwrap_or_default()),
        }
    }
}

/// Returns the last string in the last statement with this start.
fn last_string(bytes: &[u8], start: &str) -> Option<String> {
    let statement = &bytes[memmem::rfind(bytes, start.as_bytes())?..];
    let text = String::from_utf8_lossy(&statement[..memmem::find(statement, b"';")?]);
    Some(text.rsplit_once('\'')?.1.to_owned())
}

/// Parses a GTID set, or one of the files in which XtraBackup and mariadb-backup record it.
pub fn gtids_in(file: &str) -> Result<GtidSet, PositionError> {
    let file = file.trim_start_matches('\u{feff}').trim();
    let text = match (
        file.split_once(LAST_CHANGE),
        &Vec::from_iter(file.splitn(3, '\t'))[..],
    ) {
        (Some((_, rest)), _) => rest.split('\'').next().unwrap_or_default(),
        (None, [_file, _position, gtids]) => gtids,
        (None, _) => file,
    };
    match parse(text)? {
        gtids if gtids.is_empty() => Err(PositionError::Unreadable("there are none".to_owned())),
        gtids => Ok(gtids),
    }
}

fn parse(text: &str) -> Result<GtidSet, PositionError> {
    text.parse()
        .map_err(|error| PositionError::Unreadable(format!("{error}")))
}

/// Whether a dump that is running can show the effect of this statement, although its GTIDs are from before.
pub fn can_leak_into_dump(statement: &Statement<'_>) -> bool {
    let tokens = statement.tokens();
    let changes_object = |verb| tokens.first().is_some_and(|first| first.is(verb));
    // The dump fails if a table is truncated before it is read.
    !matches!(Ddl::parse(&tokens, &statement.database), Ddl::Rows(..))
        && ["CREATE", "ALTER", "DROP", "RENAME"]
            .into_iter()
            .any(changes_object)
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";
    const B: &str = "4e11fa47-71ca-11e1-9e33-c80aa9429562";
    const END: &str = "\n-- Dump completed on 2027-01-02  6:30:00\n";

    fn scan(flavor: Flavor, dump: &str) -> Result<u64, PositionError> {
        let mut scanner = DumpScanner::default();
        dump.as_bytes()
            .chunks(7)
            .for_each(|part| scanner.take(part));
        scanner.finish(flavor).map(|gtids| gtids.count())
    }

    #[test]
    fn mysql_gtids_count_only_before_the_data_of_a_whole_dump() {
        let statement = format!("SET @@GLOBAL.GTID_PURGED=/*!80000 '+'*/ '{A}:1-5,\n{B}:1';");
        let data = format!("{FIRST_DATABASE}`d`\n/*{MYSQL_GTIDS}'{A}:1-9';*/");
        let dump = format!("-- dump\n{statement}\n{data}{END}");
        assert_eq!(scan(Flavor::MySql, &dump), Ok(6));

        let cut = format!("-- dump\n{statement}\n{END}{data}");
        assert_eq!(scan(Flavor::MySql, &cut), Err(PositionError::Truncated));
        let late = format!("-- dump{data}{END}");
        assert_eq!(scan(Flavor::MySql, &late), Err(PositionError::Late));
    }

    #[test]
    fn mariadb_position_is_at_either_end() {
        let line = format!("{MARIADB_GTIDS}'0-1-5,1-2-3';");
        for [early, late] in [[&*line, ""], ["", &line]] {
            let dump = format!("-- dump{early}{FIRST_DATABASE}`d`{late}{END}");
            assert_eq!(scan(Flavor::MariaDb, &dump), Ok(2));
        }
    }

    #[test]
    fn gtids_are_found_in_each_tools_file() {
        let set = format!("{A}:1-5,\n{B}:1");
        for file in [
            format!("\u{feff}{set}\r\n"),
            format!("binlog.000003\t197\t{set}\n"),
            format!(
                "uuid = x\nbinlog_pos = filename 'b.3', position '197', {LAST_CHANGE}{set}'\nx = 'y'"
            ),
        ] {
            assert_eq!(gtids_in(&file).expect(&file).count(), 6);
        }
        for file in [
            "",
            "binlog.000003\t197\n",
            "binlog_pos = filename 'b.3', position '4'",
        ] {
            assert!(gtids_in(file).is_err(), "{file}");
        }
    }
}
