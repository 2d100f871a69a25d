//! Where the store's binlog ends, and how it names a source's files.
//!
//! A file keeps the name that the source gave it as long as names go on upwards. Another source may be
//! at a lower number; then the number of its files is raised by a constant, so that a name never comes
//! twice and never goes back. Positions are the source's.
//!
//! MySQL gives files no number where `log_bin` has a point in it that is not at the end of a number: it
//! begins the same file again and again. Such a name counts as number 0, and gets one in the store when it
//! comes again.

use kingbus_base::planted::{Bug, planted};
use kingbus_binlog::event::boundary::Step;
use kingbus_binlog::event::{FileMark, Header, kind};
use kingbus_log::state::meta::LastTransaction;
use serde::{Deserialize, Serialize};

/// The last binlog file in the store, from which a connection goes on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredFile {
    /// Its name in the store.
    pub name: String,
    /// Its number among all files of the store, from 1.
    pub ordinal: u64,
    /// How far its number is above the one that its source gave it.
    pub raise: u64,
    /// Whether it came from the source that is connected to now; its header is not stored again then.
    pub of_source: bool,
    /// What tells it from another one of the same name.
    pub mark: FileMark,
    /// Position behind its last complete transaction.
    pub position: u64,
    /// The last transaction, if the source is to send it once more.
    pub last: Option<LastTransaction>,
}

impl StoredFile {
    /// Whether the store has this event of the file, which begins there in it. The error: it cannot have it,
    /// and has something else in that place.
    pub(super) fn has(&self, head: &Header, step: Step, start: u64) -> Result<bool, String> {
        if head.kind == kind::PREVIOUS_GTIDS {
            return Ok(true);
        }
        if start >= self.position || planted(Bug::FileMayGoBack) {
            return Ok(false);
        }
        let end = start + u64::from(head.len);
        let has = match (step, head.kind) {
            // Nothing comes behind these.
            (Step::Control, kind::ROTATE | kind::STOP) => end == self.position,
            (Step::Control, _) => end <= self.position,
            // Of transactions only those are sent that the store lacks.
            (Step::Begin { .. } | Step::Inside | Step::End, _) => false,
        };
        match has {
            true => Ok(true),
            false => Err(format!(
                "an event of kind {} begins at {start}, and the store has this file up to {}",
                head.kind, self.position
            )),
        }
    }
}

/// A binlog file's number: the digits behind the last point of its name.
pub fn number(name: &str) -> Option<u64> {
    let (_, digits) = split(name)?;
    digits.parse().ok()
}

/// The name with its number raised; one without a number gets one.
pub fn raised(name: &str, by: u64) -> String {
    match (split(name), number(name)) {
        (None, _) if by > 0 => format!("{name}.{by:06}"),
        (Some((base, digits)), Some(number)) => {
            let (number, width) = (number.saturating_add(by), digits.len());
            format!("{base}.{number:0width$}")
        }
        (Some(_), None) | (None, _) => name.to_owned(),
    }
}

fn split(name: &str) -> Option<(&str, &str)> {
    let is_number = |(_, digits): &(&str, &str)| {
        !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
    };
    name.rsplit_once('.').filter(is_number)
}

/// How far the number of the source's file is to be raised, so that it comes behind `last`. What
/// was right for the files before is right still, if that is enough.
pub(super) fn raise_behind(last: &str, file: &str, raise: u64) -> u64 {
    let number = |name| match split(name) {
        Some(_) => number(name),
        None => Some(0),
    };
    match (number(last), number(file)) {
        (Some(last), Some(number)) if number.saturating_add(raise) <= last => {
            last.saturating_add(1).saturating_sub(number)
        }
        (Some(_), Some(_)) => raise,
        (Some(_), None) | (None, _) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_raised_name_keeps_its_base_and_its_width() {
        assert_eq!(raised("binlog.000009", 3), "binlog.000012");
        assert_eq!(raised("a.b.999999", 1), "a.b.1000000");
        for strange in ["binlog", "a.b.c", "binlog.12x"] {
            assert_eq!(raised(strange, 0), strange);
            assert_eq!(raised(strange, 3), format!("{strange}.000003"));
            assert_eq!(number(strange), None);
        }
        assert_eq!(
            raised("b.99999999999999999999", 3),
            "b.99999999999999999999"
        );
    }

    #[test]
    fn a_file_comes_behind_the_last_one() {
        // Another source, which began later, or is ahead, or at the same number.
        assert_eq!(raise_behind("binlog.000007", "binlog.000001", 0), 7);
        assert_eq!(raise_behind("binlog.000007", "other.000009", 0), 0);
        assert_eq!(raise_behind("binlog.000007", "binlog.000007", 0), 1);
        // The next file of the same source.
        assert_eq!(raise_behind("binlog.000008", "binlog.000002", 7), 7);
        // One that went back.
        assert_eq!(raise_behind("binlog.000008", "binlog.000001", 7), 8);
        // One without a number, which the source begins anew.
        assert_eq!(raise_behind("a.b", "a.b", 0), 1);
        assert_eq!(raise_behind("a.b.000001", "a.b", 1), 2);
        assert_eq!(raise_behind("a.b", "binlog.000001", 0), 0);
    }
}
