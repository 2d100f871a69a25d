//! Describes the binlog dump that a client requests.

use kingbus_base::types::Coordinate;
use kingbus_binlog::event::MAGIC;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use serde::{Deserialize, Serialize};

/// A client's COM_BINLOG_DUMP_GTID or COM_BINLOG_DUMP request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DumpRequest {
    /// The GTIDs the client has.
    pub executed: GtidSet,
    /// The start position, regardless of what precedes it; an empty file name means the first file.
    /// None: start at the first transaction that the client is missing.
    pub place: Option<Coordinate>,
    /// Whether it is COM_BINLOG_DUMP_GTID.
    pub by_gtid: bool,
    /// `@replica_uuid`, if the client set it.
    pub uuid: Option<Uuid>,
    /// The client's server id.
    pub server_id: u32,
    /// User and address, for the status: `repl@10.0.0.7:40112`.
    pub client: String,
    /// `BINLOG_DUMP_NON_BLOCK`: end the dump at the end of the binlog.
    pub non_block: bool,
    /// Idle time after which a heartbeat is sent, in milliseconds; 0 for none.
    pub heartbeat_ms: u64,
    /// Heartbeats as HEARTBEAT_LOG_EVENT_V2 (dump flag 0x0002).
    pub heartbeat_v2: bool,
    /// Whether artificial events carry a CRC32 (the client asked for checksums other than NONE).
    pub checksum: bool,
    /// Whether to send an artificial 8-byte IGNORABLE event with the SCN of the preceding
    /// transaction wherever the stream skips ahead. Never set for MySQL protocol clients.
    pub clock: bool,
    /// Whether the client accepts the named file even if it is only partly stored.
    pub over_holes: bool,
}

impl DumpRequest {
    /// Creates a request for an in-process reader: everything stored from the start of a file
    /// onward.
    pub fn from_file(client: &str, file: &str) -> DumpRequest {
        DumpRequest {
            executed: GtidSet::new(),
            place: Some(Coordinate {
                file: file.to_owned(),
                position: MAGIC.len() as u64,
            }),
            by_gtid: false,
            uuid: None,
            server_id: 0,
            client: client.to_owned(),
            non_block: true,
            heartbeat_ms: 0,
            heartbeat_v2: false,
            checksum: true,
            clock: false,
            over_holes: true,
        }
    }
}
