//! Finds out where a backup ends, from the output of its tool.

use kingbus_binlog::gtid::GtidSet;
use kingbus_schema::{Ddl, Statement};

/// What precedes the GTIDs in the info file of XtraBackup and of mariadb-backup.
const LAST_CHANGE: &str = "GTID of the last change '";

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PositionError {
    #[error("The backup's GTIDs cannot be read: {0}")]
    Unreadable(String),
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
