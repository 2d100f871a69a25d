//! Builds the errors for rejected connections and commands.

use kingbus_base::budget::Exhausted;

use super::result::SqlError;

/// `ER_USER_LIMIT_REACHED`, for memory that the budget denies. A replica reconnects after it, whereas
/// `ER_OUT_OF_RESOURCES` would stop replication.
pub const USER_LIMIT_REACHED: u16 = 1226;

/// The memory budget denies what the command needs.
pub(super) fn out_of_memory(exhausted: &Exhausted) -> SqlError {
    SqlError::new(USER_LIMIT_REACHED, "42000", exhausted.to_string())
}

/// The connection limit is reached.
pub(super) fn too_many_connections() -> SqlError {
    SqlError::new(1040, "08004", "Too many connections")
}

/// A packet exceeds the size limit.
pub(super) fn packet_too_long() -> SqlError {
    SqlError::new(
        1153,
        "08S01",
        "Got a packet bigger than 'max_allowed_packet' bytes",
    )
}

/// The handshake response is malformed.
pub(super) fn bad_handshake() -> SqlError {
    SqlError::new(1043, "08S01", "Bad handshake")
}

/// A packet has the wrong sequence number.
pub(super) fn out_of_order() -> SqlError {
    SqlError::new(1156, "08S01", "Got packets out of order")
}

/// TLS is required, but the client does not use it.
pub(super) fn not_encrypted() -> SqlError {
    let text =
        "Connections using insecure transport are prohibited while --require_secure_transport=ON.";
    SqlError::new(3159, "HY000", text)
}

/// The account is missing a privilege, which the message names as MySQL does.
pub(super) fn missing_privilege(privilege: &str) -> SqlError {
    let text = format!(
        "Access denied; you need (at least one of) the {privilege} privilege(s) for this operation"
    );
    SqlError::new(1227, "42000", text)
}

/// Compression is required, but the client does not use it.
pub(super) fn uncompressed() -> SqlError {
    SqlError::new(
        3922,
        "HY000",
        "Invalid compression algorithm 'uncompressed'.",
    )
}

/// The client requested an invalid zstd level.
pub(super) fn wrong_zstd_level() -> SqlError {
    let text = "Invalid zstd compression level for algorithm 'zstd'.";
    SqlError::new(3923, "HY000", text)
}

/// A compressed packet cannot be decompressed.
pub(super) fn decompression_failed() -> SqlError {
    SqlError::new(1157, "08S01", "Couldn't uncompress communication packet")
}

/// The events have checksums, but the client did not declare support for them.
pub(super) fn checksums_not_understood() -> SqlError {
    let text = "Replica can not handle replication events with the checksum that source is configured \
                to log; set @source_binlog_checksum or @master_binlog_checksum before the dump";
    SqlError::new(1236, "HY000", text)
}

/// `ER_QUERY_INTERRUPTED`.
pub(super) fn interrupted() -> SqlError {
    SqlError::new(1317, "70100", "Query execution was interrupted")
}
