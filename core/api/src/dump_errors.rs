//! Builds the error messages for rejected dumps, with MySQL's wording where it exists, because
//! clients match on it.

use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::GtidSet;
use kingbus_protocol::packet::ERROR_TEXT_BYTES_MAX;
use serde::Serialize;

/// MySQL's ER_SOURCE_FATAL_ERROR_READING_BINLOG. It stops a replica.
pub const FATAL_ERROR_READING_BINLOG: u16 = 1236;

/// Why a dump was refused. A MySQL client sees only the error number and the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum DumpError {
    /// The requested file does not exist.
    NoSuchFile,
    /// No stored event starts at the requested position.
    InvalidPosition,
    /// The client needs transactions that have been purged.
    Purged,
    /// The client needs binlog of which no intact copy is left.
    DataLost,
    /// The client has GTIDs of the source that the source does not have.
    ErrantGtids,
    /// Another client with the same server UUID or server ID has connected.
    Superseded,
    /// The archive cannot be read now.
    ArchiveUnavailable,
    /// The client has abandoned transactions, or would get them.
    Abandoned,
}

/// The requested file does not exist.
pub const NO_SUCH_FILE: &str = "Could not find first log file name in binary log index file";
pub const POSITION_PAST_END: &str =
    "Client requested source to start replication from position > file size";

const PURGED_IN_MARIADB: &str = "Could not find GTID state requested by slave in any binlog files. Probably \
    the slave state is too old and required binlog files have been purged.";

/// Rewords the errors that MariaDB has too.
pub fn in_words_of_mariadb(text: &str) -> String {
    in_words_of_5_7(text).replace("position > file size", "impossible position")
}

/// Rewords the errors that MySQL 5.7 has too, but with "master" for "source".
pub fn in_words_of_5_7(text: &str) -> String {
    text.replace("requested source to", "requested master to")
        .replace(
            "max_allowed_packet on source",
            "max_allowed_packet on master",
        )
}

/// Formats the error for a position inside an event. The next event starts at `begins`.
pub fn inside_of_event_text(file: &str, position: u64, begins: u64) -> String {
    format!(
        "log event entry exceeded max_allowed_packet; Increase max_allowed_packet on source; the first \
         event '{file}' at {position}: this position is not an event boundary; an event starts at {begins}"
    )
}

/// Formats the error for a requested file that is only partly stored.
pub fn hole_text(file: &str, begins: u64) -> String {
    format!(
        "the events of '{file}' before position {begins} are not stored. Starting at that position skips \
         them. If this client needs them, read them from the source first, or reload it"
    )
}

/// Formats the error for purged transactions. It must name the missing GTIDs and its length is
/// limited, so the replica's own set is dropped first.
pub fn purged_text(executed: &GtidSet, missing: &GtidSet) -> String {
    let why = "Cannot replicate because the source purged required binary logs. Replicate the missing \
               transactions from elsewhere, or provision a new replica from backup. Consider increasing the \
               source's binary log expiration period.";
    let why = match missing.flavor() {
        Some(Flavor::MariaDb) => PURGED_IN_MARIADB,
        Some(Flavor::MySql) | None => why,
    };
    let (executed, missing) = (executed.position().to_string(), missing.to_string());
    let text = format!(
        "{why} The GTID set sent by the replica is '{executed}', and the missing transactions are '{missing}'"
    );
    if text.len() <= ERROR_TEXT_BYTES_MAX {
        return text;
    }
    let text = format!("{why} The missing transactions are '{missing}'");
    if text.len() <= ERROR_TEXT_BYTES_MAX {
        return text;
    }
    let more = "... and more";
    let end = text.floor_char_boundary(ERROR_TEXT_BYTES_MAX - more.len());
    format!("{}{more}", &text[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(uuids: u8) -> GtidSet {
        let one = |n: u8| format!("{n:02x}1fd7aa-1111-2222-3333-444444444444:1-1000000");
        let all: Vec<String> = (0..uuids).map(one).collect();
        all.join(",").parse().expect("a set")
    }

    #[test]
    fn error_names_what_is_missing_however_much_the_replica_has() {
        let text = purged_text(&set(1), &set(1));
        assert!(text.contains("sent by the replica is '001fd7aa"), "{text}");
        for (has, misses) in [(4, 1), (200, 3), (0, 4)] {
            let text = purged_text(&set(has), &set(misses));
            assert!(text.len() <= ERROR_TEXT_BYTES_MAX);
            assert!(text.ends_with(&format!("are '{}'", set(misses))), "{text}");
        }
        let text = purged_text(&set(0), &set(200));
        assert!(
            text.len() <= ERROR_TEXT_BYTES_MAX && text.ends_with("... and more"),
            "{text}"
        );
        assert!(
            text.contains("are '001fd7aa-1111-2222-3333-444444444444:1-1000000,"),
            "{text}"
        );
    }
}
