//! Formats the `Event_type` and `Info` columns of SHOW BINLOG EVENTS as MySQL 9.7 does.
//!
//! ```
//! # use kingbus_binlog::event::listing::Listing;
//! # let events: Vec<&[u8]> = Vec::new();
//! let mut listing = Listing::default();
//! // The file's FORMAT_DESCRIPTION comes first, also when rows from a later position are wanted.
//! for event in events {
//!     let row = listing.describe(event);
//!     // MySQL adds a row for each event of a compressed transaction. `Pos` and `End_log_pos` of these rows
//!     // are where the compressed event ends, and each counts for LIMIT.
//!     for row in listing.inside(event) {}
//! }
//! ```
//!
//! Of a long event the first [`FIRST_BYTES`] say as much as the whole.

mod info;
mod payload_events;
mod user_var;

use super::{Checksum, FormatDescription, HEADER_LEN, Header, kind};
pub use payload_events::PayloadEvents;

/// The longest `info`. MySQL has no such bound: a statement may be as long as an event.
pub const INFO_BYTES_MAX: usize = 16 << 10;

/// A prefix of this length is enough for a complete `info`: less than 64 KiB precedes a statement,
/// and PREVIOUS_GTIDS uses at most 11 bytes per byte of text.
pub const FIRST_BYTES: usize = 256 << 10;

/// Describes the events of one file.
#[derive(Clone, Copy, Debug, Default)]
pub struct Listing {
    /// The checksum of the file's events; CRC32 until its FORMAT_DESCRIPTION says otherwise.
    checksum: Checksum,
}

/// One row of the listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListingRow {
    /// `Event_type`.
    pub kind: &'static str,
    /// `Server_id`.
    pub server_id: u32,
    /// `Info`: at most [`INFO_BYTES_MAX`]. Bytes that are not UTF-8 are replaced; MySQL sends them as they
    /// are.
    pub info: String,
}

impl Listing {
    /// Describes the next event, given whole or as a prefix. An event that cannot be parsed has no
    /// info; MySQL ends the list there with error 1220.
    pub fn describe(&mut self, event: &[u8]) -> ListingRow {
        if let Ok(format) = FormatDescription::parse(event) {
            self.checksum = format.checksum;
        }
        describe(event, self.checksum)
    }

    /// Iterates over the events inside a compressed transaction; empty for other events.
    pub fn inside<'a>(&self, event: &'a [u8]) -> PayloadEvents<'a> {
        PayloadEvents::new(event, self.checksum)
    }
}

fn describe(event: &[u8], checksum: Checksum) -> ListingRow {
    let Some(head) = Header::parse(event) else {
        return ListingRow {
            kind: name(kind::UNKNOWN),
            server_id: 0,
            info: String::new(),
        };
    };
    ListingRow {
        kind: name(head.kind),
        server_id: head.server_id,
        info: info::info(&head, event, checksum),
    }
}

/// Returns the available part of an event's body.
fn body<'a>(head: &Header, event: &'a [u8], checksum: Checksum) -> &'a [u8] {
    // A format description always has a checksum.
    let trailer = match head.kind {
        kind::FORMAT_DESCRIPTION => Checksum::Crc32,
        _ => checksum,
    };
    let end = (head.len as usize).saturating_sub(trailer.trailer_len());
    event
        .get(HEADER_LEN..end.min(event.len()))
        .unwrap_or_default()
}

fn name(of: u8) -> &'static str {
    match of {
        kind::START_V3 => "Start_v3",
        kind::QUERY => "Query",
        kind::STOP => "Stop",
        kind::ROTATE => "Rotate",
        kind::INTVAR => "Intvar",
        kind::APPEND_BLOCK => "Append_block",
        kind::DELETE_FILE => "Delete_file",
        kind::RAND => "RAND",
        kind::USER_VAR => "User var",
        kind::FORMAT_DESCRIPTION => "Format_desc",
        kind::XID => "Xid",
        kind::BEGIN_LOAD_QUERY => "Begin_load_query",
        kind::EXECUTE_LOAD_QUERY => "Execute_load_query",
        kind::TABLE_MAP => "Table_map",
        kind::WRITE_ROWS_V1 => "Write_rows_v1",
        kind::UPDATE_ROWS_V1 => "Update_rows_v1",
        kind::DELETE_ROWS_V1 => "Delete_rows_v1",
        kind::INCIDENT => "Incident",
        kind::HEARTBEAT | kind::HEARTBEAT_V2 => "Heartbeat",
        kind::IGNORABLE => "Ignorable",
        kind::ROWS_QUERY => "Rows_query",
        kind::WRITE_ROWS => "Write_rows",
        kind::UPDATE_ROWS => "Update_rows",
        kind::DELETE_ROWS => "Delete_rows",
        kind::GTID | kind::MARIADB_GTID => "Gtid",
        kind::ANONYMOUS_GTID => "Anonymous_Gtid",
        kind::PREVIOUS_GTIDS => "Previous_gtids",
        kind::TRANSACTION_CONTEXT => "Transaction_context",
        kind::VIEW_CHANGE => "View_change",
        kind::XA_PREPARE => "XA_prepare",
        kind::PARTIAL_UPDATE_ROWS => "Update_rows_partial",
        kind::TRANSACTION_PAYLOAD => "Transaction_payload",
        kind::GTID_TAGGED => "Gtid_tagged_log_event",
        kind::ANNOTATE_ROWS => "Annotate_rows",
        kind::BINLOG_CHECKPOINT => "Binlog_checkpoint",
        kind::GTID_LIST => "Gtid_list",
        kind::QUERY_COMPRESSED..=kind::DELETE_ROWS_COMPRESSED => [
            "Query_compressed",
            "Write_rows_compressed_v1",
            "Update_rows_compressed_v1",
            "Delete_rows_compressed_v1",
            "Write_rows_compressed",
            "Update_rows_compressed",
            "Delete_rows_compressed",
        ][usize::from(of - kind::QUERY_COMPRESSED)],
        _ => "Unknown",
    }
}
