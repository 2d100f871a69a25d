//! Describes the binlog dump that a client requests.

use kingbus_base::types::Coordinate;
use kingbus_binlog::Flavor;
use kingbus_binlog::event::{MAGIC, make_heartbeat, make_heartbeat_v2, mariadb};
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_binlog::scn::Scn;
use serde::{Deserialize, Serialize};

/// Separates an account's name from an SCN. A client that logs in as `repl+until=42` is sent nothing
/// after transaction 42. A replica stores its user name, so unlike `START REPLICA UNTIL` this limit
/// survives a restart.
const UNTIL: &str = "+until=";

/// Returns the login name for a dump that ends with this transaction.
pub fn user_until(user: &str, last: Scn) -> String {
    format!("{user}{UNTIL}{last}")
}

/// Splits a name from [`user_until`] into the account and the SCN.
pub fn split_until(name: &str) -> Option<(&str, Scn)> {
    let (user, last) = name.rsplit_once(UNTIL)?;
    Some((user, Scn(last.parse().ok()?)))
}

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
    /// `report_host:report_port`, if the client has registered with a host.
    pub name: Option<String>,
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
    pub gaps: Gaps,
    pub reader: ReaderKind,
    /// Send no transaction outside this set.
    pub only: Option<GtidSet>,
    pub on_abandoned: OnAbandoned,
}

/// What a dump does about [abandoned transactions](crate::abandonment).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnAbandoned {
    /// The reader wants the stored bytes.
    Send,
    /// The client could apply them.
    Refuse,
    /// The reader leaves out the rows of this many abandonments. Another one ends its dump.
    Decode(usize),
}

/// The kind of client that requested a dump.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReaderKind {
    /// It pins binlog, and is listed with the replicas.
    #[default]
    Client,
    /// The node's own scan, which does neither.
    Background,
    /// It pins binlog, but has a status of its own: what it has read may not be delivered.
    Sink,
}

/// What a dump does where the file that it names is only partly stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Gaps {
    /// The rule for a server that replicates.
    Refuse,
    /// The reader wants only what is stored.
    Ignore,
    /// Send an INCIDENT event, and continue.
    Announce,
    /// Continue as if the dump started after the gap. A MySQL replica would otherwise add up event
    /// lengths, and reconnect at a wrong position. `mysqlbinlog --raw` would truncate its file.
    Skip,
}

impl Gaps {
    /// Returns the position that stands for a file's first stored transaction until that has arrived. It
    /// is between the two events of the header, so a client cannot have it from a server's status.
    pub fn resume_position(format_len: u32) -> u64 {
        MAGIC.len() as u64 + u64::from(format_len)
    }

    /// Returns the rule for the files after the first, whose missing transactions the client has.
    pub fn in_later_file(self) -> Gaps {
        match self {
            Gaps::Ignore | Gaps::Announce => Gaps::Ignore,
            Gaps::Refuse | Gaps::Skip => Gaps::Skip,
        }
    }

    /// Returns the rule for a dump that starts at `position`.
    pub fn starting_at(self, position: u64, format_len: u32) -> Gaps {
        match self {
            Gaps::Ignore | Gaps::Skip => self,
            _ if position == Gaps::resume_position(format_len) => self.in_later_file(),
            Gaps::Announce if position == MAGIC.len() as u64 => self,
            Gaps::Announce | Gaps::Refuse => Gaps::Refuse,
        }
    }
}

impl DumpRequest {
    /// Whether a MariaDB client has given a [GTID position](crate::gtid_position) as `executed`.
    pub fn is_by_gtid_position(&self) -> bool {
        !self.by_gtid && self.place.is_none()
    }

    /// Builds a heartbeat in the format that the client expects.
    pub fn heartbeat(
        &self,
        flavor: Flavor,
        server_id: u32,
        at: (&str, u64),
        checksum: bool,
    ) -> Vec<u8> {
        let make = match flavor {
            Flavor::MariaDb => mariadb::make_heartbeat,
            Flavor::MySql if self.heartbeat_v2 => make_heartbeat_v2,
            Flavor::MySql => make_heartbeat,
        };
        make(server_id, at.0, at.1, checksum)
    }

    /// Limits the dump to these transactions. Such a client is restoring a backup, so it loses its
    /// identity: it displaces no replica, and is not missed when it disconnects.
    pub fn limit_to(&mut self, gtids: GtidSet) {
        (self.only, self.uuid, self.server_id) = (Some(gtids), None, 0);
    }

    /// Treats those of `gtids` that are beyond the limit as if the client had them.
    pub fn skip_beyond_limit(&mut self, gtids: &GtidSet) {
        if let Some(only) = &self.only {
            self.executed.union(&gtids.minus(only));
        }
    }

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
            gaps: Gaps::Ignore,
            reader: ReaderKind::Client,
            only: None,
            on_abandoned: OnAbandoned::Send,
            name: None,
        }
    }
}
