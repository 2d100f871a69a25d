//! Defines the errors of a point-in-time recovery.

use kingbus_binlog::Flavor;
use kingbus_mysql::SessionError;

/// Why a restore cannot start, or has failed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Session(#[from] SessionError),
    #[error(
        "An interrupted restore had another target. To resume it, use --through {earlier}. To give it \
         up, run STOP {replica}; RESET {replica} ALL; on the server."
    )]
    OtherTarget { earlier: String, replica: String },
    #[error(
        "The server cannot apply a transaction, probably because its data does not match its GTIDs. Its \
         error log has the details: {error}"
    )]
    Applier { error: String },
    #[error(
        "The server cannot read the binlog from {host}:{port}: {error}\nIf it cannot log in, check \
         --node and the replication account. If binlog is missing, run `kingbus verify`."
    )]
    Receiver {
        host: String,
        port: u16,
        error: String,
    },
    #[error("Another client has stopped replication on the server.")]
    Stopped,
    #[error(
        "The server is not at the target: something else has written to it. Unexpected GTIDs: \
         '{unexpected}'. Missing GTIDs: '{missing}'. Keep clients away from it and restore the backup \
         again."
    )]
    MissedTarget { unexpected: String, missing: String },
    #[error("{error}\nThe replication channel could not be removed: {also}")]
    ChannelLeft {
        error: Box<RestoreError>,
        also: Box<RestoreError>,
    },
    #[error("Cannot restore this server:\n- {}", .0.join("\n- "))]
    Blocked(Vec<String>),
    #[error("The server is {own}, but the binlog is from {other}. Use a {other} server.")]
    WrongFlavor { own: Flavor, other: Flavor },
    #[error(
        "The server may not be at the target: a client has written to it during the restore. See SHOW \
         USER_STATISTICS. Keep clients away from it and restore the backup again."
    )]
    ClientWrites,
    #[error("The server has no table {0} at this point, or the account cannot see it.")]
    NoTable(String),
    #[error("The server has sent a malformed row.")]
    MalformedRow,
}
