//! Errors that end a connection.

use super::result::SqlError;

/// As many clients have logged in as may.
pub(super) fn too_many_connections() -> SqlError {
    SqlError::new(1040, "08004", "Too many connections")
}

/// A packet is longer than is taken here.
pub(super) fn packet_too_long() -> SqlError {
    SqlError::new(
        1153,
        "08S01",
        "Got a packet bigger than 'max_allowed_packet' bytes",
    )
}

/// The answer to the greeting cannot be read.
pub(super) fn bad_handshake() -> SqlError {
    SqlError::new(1043, "08S01", "Bad handshake")
}

/// A packet does not have the number it should have.
pub(super) fn out_of_order() -> SqlError {
    SqlError::new(1156, "08S01", "Got packets out of order")
}

/// The client does not encrypt, and has to.
pub(super) fn not_encrypted() -> SqlError {
    let text =
        "Connections using insecure transport are prohibited while --require_secure_transport=ON.";
    SqlError::new(3159, "HY000", text)
}

/// The account may not do that. The text names the privilege as MySQL does.
pub(super) fn lacks(privilege: &str) -> SqlError {
    let text = format!(
        "Access denied; you need (at least one of) the {privilege} privilege(s) for this operation"
    );
    SqlError::new(1227, "42000", text)
}

/// The client would not compress, and connections without compression are not allowed.
pub(super) fn uncompressed() -> SqlError {
    SqlError::new(
        3922,
        "HY000",
        "Invalid compression algorithm 'uncompressed'.",
    )
}

/// The client asks for a level that zstd does not have.
pub(super) fn wrong_zstd_level() -> SqlError {
    let text = "Invalid zstd compression level for algorithm 'zstd'.";
    SqlError::new(3923, "HY000", text)
}

/// A compressed packet cannot be read.
pub(super) fn not_uncompressed() -> SqlError {
    SqlError::new(1157, "08S01", "Couldn't uncompress communication packet")
}

/// The client never said that it knows checksums, and the events have them.
pub(super) fn checksums_not_understood() -> SqlError {
    let text = "Replica can not handle replication events with the checksum that source is configured \
                to log; set @source_binlog_checksum or @master_binlog_checksum before the dump";
    SqlError::new(1236, "HY000", text)
}
