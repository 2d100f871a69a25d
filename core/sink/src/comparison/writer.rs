//! Tells from a record's header who has written it, and under which column rules.

use bytes::Bytes;

use crate::Record;

/// The header with the ID of the sink that has written a record, and the fingerprint of its table's column
/// rules.
pub const SINK_HEADER: &str = "kingbus.sink";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Writer {
    ThisSink = 1,
    OtherSink,
    Unknown,
}

impl Writer {
    /// `own_id` is this sink's header for a table without rules.
    pub(super) fn of(header: Option<&[u8]>, own_id: &[u8]) -> Writer {
        match header {
            Some(header) if header.starts_with(own_id) => Writer::ThisSink,
            Some(_) => Writer::OtherSink,
            None => Writer::Unknown,
        }
    }
}

/// Returns the value of [`SINK_HEADER`].
pub(crate) fn sink_header(sink_id: u64, rules_fingerprint: Option<u64>) -> Bytes {
    match rules_fingerprint {
        Some(rules) => format!("{sink_id:016x}/{rules:016x}").into(),
        None => format!("{sink_id:016x}").into(),
    }
}

pub(super) fn header_of(record: &Record) -> Option<&[u8]> {
    let mut headers = record.headers.as_deref()?.iter();
    headers.find_map(|(name, value)| (*name == SINK_HEADER).then_some(&value[..]))
}

pub(super) fn rules_fingerprint(header: Option<&[u8]>) -> Option<u64> {
    let (_, rules) = str::from_utf8(header?).ok()?.split_once('/')?;
    u64::from_str_radix(rules, 16).ok()
}
