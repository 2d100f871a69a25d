//! Describes the binlog dump that a client requests.

use kingbus_base::types::Coordinate;
use kingbus_binlog::event::MAGIC;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use serde::{Deserialize, Serialize};

/// What a client asks for with COM_BINLOG_DUMP_GTID or COM_BINLOG_DUMP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DumpRequest {
    /// The GTIDs the client has.
    pub executed: GtidSet,
    /// Where to begin, whatever was before it; without a file's name, in the first one that there is. None:
    /// with the first transaction that the client lacks.
    pub place: Option<Coordinate>,
    /// Whether it is COM_BINLOG_DUMP_GTID.
    pub by_gtid: bool,
    /// `@replica_uuid`, where the client set it.
    pub uuid: Option<Uuid>,
    /// The client's server id.
    pub server_id: u32,
    /// User and address, for the status: `repl@10.0.0.7:40112`.
    pub client: String,
    /// `BINLOG_DUMP_NON_BLOCK`: end at the end of what is there.
    pub non_block: bool,
    /// Pause after which a heartbeat is sent, in milliseconds; 0 for none.
    pub heartbeat_ms: u64,
    /// Heartbeats as HEARTBEAT_LOG_EVENT_V2 (dump flag 0x0002).
    pub heartbeat_v2: bool,
    /// Whether artificial events carry a CRC32 (the client asked for checksums other than NONE).
    pub checksum: bool,
    /// Whether it is told the number of the last transaction before events that do not follow on it, by an
    /// artificial IGNORABLE event with eight bytes. No client of MySQL's protocol is.
    pub clock: bool,
    /// Whether it takes the file that it names also if the store lacks parts of it.
    pub over_holes: bool,
}

impl DumpRequest {
    /// Of a reader in this process, for all that the store has from the beginning of a file on.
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
