//! Parses the dump stream from a source. Each packet has a status byte, two more bytes with
//! semi-sync, and the event. Long events span several packets of 2^24 - 1 bytes.

use std::collections::VecDeque;

use bytes::buf::Limit;
use kingbus_binlog::event::{HEADER_LEN as EVENT_HEADER_LEN, Header, kind};
use kingbus_binlog::gtid::GtidSet;
use kingbus_protocol::packet::{HEADER_LEN, PACKET_BYTES_MAX, parse_header};

use super::assembler::{Assembler, PREFIX_BYTES, WHOLE_EVENT_BYTES_MAX};
use super::reply::{ServerError, is_eof};
use super::{Failure, HistoryMismatch, Misconfiguration, Retry};

const COM_BINLOG_DUMP: u8 = 0x12;
const COM_BINLOG_DUMP_GTID: u8 = 0x1e;
/// Requests HEARTBEAT_V2, which has 64-bit positions. Older sources ignore the flag.
const HEARTBEAT_V2: u16 = 0x0002;
/// Without this flag, MariaDB leaves holes where its files have ANNOTATE_ROWS.
const ANNOTATE_ROWS: u16 = 0x0002;
const FIRST_POSITION: u64 = 4;

const OK: u8 = 0x00;
const ERR: u8 = 0xff;
const SEMI_SYNC_MAGIC: u8 = 0xef;
/// Longest error packet; MySQL truncates the message at 511 bytes.
const ERROR_BYTES_MAX: usize = 64 * 1024;

/// The source cannot send its binlog; the message has the reason.
const FATAL_ERROR_READING_BINLOG: u16 = 1236;
const NO_PRIVILEGE: u16 = 1227;
/// MariaDB has ended the dump for a newer one with the same server ID.
const SAME_SERVER_ID: u16 = 4052;

const MALFORMED: &str = "the source sent a malformed binlog stream: inconsistent packet lengths";

/// Builds the command that requests all transactions except these.
pub(super) fn command(server_id: u32, executed: &GtidSet) -> Vec<u8> {
    let set = executed.encode();
    let mut out = vec![COM_BINLOG_DUMP_GTID];
    out.extend_from_slice(&HEARTBEAT_V2.to_le_bytes());
    out.extend_from_slice(&server_id.to_le_bytes());
    out.extend_from_slice(&0u32.to_le_bytes());
    out.extend_from_slice(&FIRST_POSITION.to_le_bytes());
    out.extend_from_slice(&(set.len() as u32).to_le_bytes());
    out.extend_from_slice(&set);
    out
}

/// Builds the command that starts a MariaDB dump at its GTID position, or without one at the start
/// of a file. With server ID 0, it displaces no replica and does not wait for new events.
pub(super) fn mariadb_command(server_id: u32, file: &str) -> Vec<u8> {
    let mut out = vec![COM_BINLOG_DUMP];
    out.extend_from_slice(&(FIRST_POSITION as u32).to_le_bytes());
    out.extend_from_slice(&ANNOTATE_ROWS.to_le_bytes());
    out.extend_from_slice(&server_id.to_le_bytes());
    out.extend_from_slice(file.as_bytes());
    out
}

/// The options negotiated before the stream started.
#[derive(Clone, Copy, Debug)]
pub(super) struct DumpOptions {
    /// Events have the semi-sync prefix.
    pub(super) semi_sync: bool,
    /// The source accepts acknowledgements that it did not request.
    pub(super) acks_unasked: bool,
    /// The source was asked to resend the last stored transaction.
    pub(super) last: bool,
}

/// The state of the stream.
#[derive(Debug)]
pub(super) struct Dump {
    asked: DumpOptions,
    /// Whether any event has arrived.
    begun: bool,
    long: Option<Long>,
    /// Whether the current event must be acknowledged.
    ack_wanted: bool,
    /// Whether the source waits for that acknowledgement.
    awaited: bool,
    /// A transaction is open.
    inside: bool,
    /// Whether the source waited for an acknowledgement of the last transaction.
    waits: Option<bool>,
    /// Pending acknowledgements, each with the chunk that must be committed first. Only the last
    /// one per chunk is kept.
    acks: VecDeque<(u64, Vec<u8>)>,
    /// The last queued acknowledgement. A source that is not waiting may not read them, so a
    /// position that heartbeats repeat is acknowledged only once.
    last_ack: Vec<u8>,
    /// The last acknowledgement sent.
    sent_ack: Vec<u8>,
}

/// The progress through a long event.
#[derive(Clone, Copy, Debug)]
struct Long {
    event_left: usize,
    packet_left: usize,
    /// Whether another packet of the same payload follows.
    goes_on: bool,
}

impl Dump {
    pub(super) fn new(asked: DumpOptions) -> Dump {
        Dump {
            asked,
            begun: false,
            long: None,
            ack_wanted: false,
            awaited: false,
            inside: false,
            waits: None,
            acks: VecDeque::new(),
            last_ack: Vec::new(),
            sent_ack: Vec::new(),
        }
    }

    /// Whether the source has started sending.
    pub(super) fn is_begun(&self) -> bool {
        self.begun
    }

    /// Whether the source waited for an acknowledgement of its last transaction; None if unknown.
    pub(super) fn waits(&self) -> Option<bool> {
        self.waits
    }

    /// Consumes one event, or a piece of a long one, from `input`. Returns the bytes consumed; 0 if
    /// more input is needed.
    pub(super) fn take(&mut self, input: &[u8], to: &mut Assembler) -> Result<usize, Failure> {
        match self.long {
            Some(long) => self.take_more(long, input, to),
            None => self.take_event(input, to),
        }
    }

    /// Returns the capacity that `input` needs for the next `take` to make progress.
    pub(super) fn wants(&self, input: &[u8]) -> usize {
        let len = parse_header(input).map_or(0, |(len, _)| len);
        HEADER_LEN + len.min(WHOLE_EVENT_BYTES_MAX + EVENT_HEADER_LEN)
    }

    /// Returns the acknowledgement to send now that all chunks up to `seq` are committed.
    pub(super) fn committed(&mut self, seq: u64) -> Option<Vec<u8>> {
        let mut ack = None;
        while let Some((_, covered)) = self.acks.pop_front_if(|(needed, _)| *needed <= seq) {
            ack = Some(covered);
        }
        if let Some(ack) = &ack {
            self.sent_ack.clone_from(ack);
        }
        ack
    }

    /// Returns the last acknowledgement sent.
    pub(super) fn sent_ack(&self) -> Option<&[u8]> {
        Some(&*self.sent_ack).filter(|ack| !ack.is_empty())
    }

    fn take_event(&mut self, input: &[u8], to: &mut Assembler) -> Result<usize, Failure> {
        let Some((len, _)) = parse_header(input) else {
            return Ok(0);
        };
        let payload = &input[HEADER_LEN..];
        let before = if self.asked.semi_sync { 3 } else { 1 };
        match payload.first() {
            None if len == 0 => return Err(MALFORMED.into()),
            None => return Ok(0),
            Some(&OK) => {}
            Some(_) => return ended(payload, len, self.asked.last),
        }
        if len < before + EVENT_HEADER_LEN {
            return Err(MALFORMED.into());
        }
        if payload.len() < before + EVENT_HEADER_LEN {
            return Ok(0);
        }
        let head = Header::parse(&payload[before..]).ok_or(MALFORMED)?;
        let event_len = head.len as usize;
        let fits = match len {
            PACKET_BYTES_MAX => before + event_len >= len,
            _ => before + event_len == len,
        };
        if !fits || (self.asked.semi_sync && payload[1] != SEMI_SYNC_MAGIC) {
            return Err(MALFORMED.into());
        }
        let needed = match event_len {
            ..=WHOLE_EVENT_BYTES_MAX => event_len,
            _ => PREFIX_BYTES,
        };
        let Some(event) = payload.get(before..before + needed) else {
            return Ok(0);
        };
        self.begun = true;
        let unasked = self.asked.acks_unasked && is_heartbeat(&head);
        self.awaited = self.asked.semi_sync && payload[2] != 0;
        self.ack_wanted = self.awaited || (self.asked.semi_sync && unasked);
        if needed == event_len {
            to.event(event)?;
            self.after_event(to);
        } else {
            to.begin_long(event)?;
            self.long = Some(Long {
                event_left: event_len - needed,
                packet_left: len - before - needed,
                goes_on: len == PACKET_BYTES_MAX,
            });
        }
        Ok(HEADER_LEN + before + needed)
    }

    /// Returns a buffer for up to `len` more bytes of a long event, to avoid a copy. Call
    /// [`arrived`](Self::arrived) afterwards.
    pub(super) fn memory<'a>(
        &self,
        len: usize,
        to: &'a mut Assembler,
    ) -> Option<Limit<&'a mut Vec<u8>>> {
        let long = self.long.filter(|long| long.packet_left > 0)?;
        to.memory(long.packet_left.min(len))
    }

    /// Processes the bytes written to that buffer.
    pub(super) fn arrived(&mut self, to: &mut Assembler) -> Result<(), Failure> {
        if let Some(long) = self.long.filter(|long| long.packet_left > 0) {
            let len = to.arrived()?;
            self.after_piece(long, len, to);
        }
        Ok(())
    }

    fn take_more(
        &mut self,
        long: Long,
        input: &[u8],
        to: &mut Assembler,
    ) -> Result<usize, Failure> {
        if long.packet_left > 0 {
            let piece = &input[..input.len().min(long.packet_left)];
            to.feed_more(piece)?;
            self.after_piece(long, piece.len(), to);
            return Ok(piece.len());
        }
        let Some((len, _)) = parse_header(input) else {
            return Ok(0);
        };
        let goes_on = len == PACKET_BYTES_MAX;
        let fits = match goes_on {
            true => len <= long.event_left,
            false => len == long.event_left,
        };
        if !fits {
            return Err(MALFORMED.into());
        }
        let next = Long {
            event_left: long.event_left,
            packet_left: len,
            goes_on,
        };
        self.after_piece(next, 0, to);
        Ok(HEADER_LEN)
    }

    /// Records that `len` bytes of the long event were consumed.
    fn after_piece(&mut self, mut long: Long, len: usize, to: &Assembler) {
        long.packet_left -= len;
        long.event_left -= len;
        if long.packet_left > 0 || long.goes_on {
            self.long = Some(long);
        } else {
            assert_eq!(long.event_left, 0, "the last packet ends with the event");
            self.long = None;
            self.after_event(to);
        }
    }

    /// Queues an acknowledgement at the end of a transaction, when its chunk is known.
    fn after_event(&mut self, to: &Assembler) {
        let was_inside = std::mem::replace(&mut self.inside, to.in_transaction());
        if was_inside && !self.inside && self.asked.semi_sync {
            self.waits = Some(self.awaited);
        }
        if !self.ack_wanted || self.inside {
            return;
        }
        self.ack_wanted = false;
        let (file, position) = to.place();
        let place = (&position.to_le_bytes()[..], file.as_bytes());
        if self
            .last_ack
            .split_at_checked(9)
            .is_some_and(|(head, name)| (&head[1..], name) == place)
        {
            return;
        }
        let seq = to.last_seq();
        let before = self.acks.pop_back_if(|(last, _)| *last == seq);
        let mut ack = before.map_or_else(Vec::new, |(_, ack)| ack);
        ack.clear();
        ack.reserve(1 + 8 + file.len());
        ack.push(SEMI_SYNC_MAGIC);
        ack.extend_from_slice(&position.to_le_bytes());
        ack.extend_from_slice(file.as_bytes());
        self.last_ack.clone_from(&ack);
        self.acks.push_back((seq, ack));
    }
}

/// A heartbeat means that everything before its position was sent, or skipped because it is already
/// stored. Heartbeats are acknowledged too: a transaction's acknowledgement may have been lost with
/// a connection, and the source does not resend that transaction. MariaDB reports skipped
/// transactions with GTID_LIST.
fn is_heartbeat(head: &Header) -> bool {
    matches!(
        head.kind,
        kind::HEARTBEAT | kind::HEARTBEAT_V2 | kind::GTID_LIST
    )
}

/// Handles the packet that ends the stream, at the start of `payload`. `asked_last`: the source was
/// asked to resend the last stored transaction.
fn ended(payload: &[u8], len: usize, asked_last: bool) -> Result<usize, Failure> {
    if len > ERROR_BYTES_MAX {
        return Err(MALFORMED.into());
    }
    let Some(whole) = payload.get(..len) else {
        return Ok(0);
    };
    if is_eof(whole) {
        return Err(
            "the source ended the binlog dump. It is shutting down, or another replica with this cluster's \
             server_uuid has connected"
                .into(),
        );
    }
    match whole.first() {
        Some(&ERR) => {
            let error = ServerError::parse(whole).ok_or(MALFORMED)?;
            Err(refused(&error, asked_last))
        }
        _ => Err(MALFORMED.into()),
    }
}

fn refused(error: &ServerError, asked_last: bool) -> Failure {
    let has = |words| error.message.contains(words);
    let text = match error.code {
        FATAL_ERROR_READING_BINLOG | SAME_SERVER_ID if has("same server_") => {
            let text = format!(
                "another replica with this cluster's server_uuid is connected to the source, and the two \
                 keep disconnecting each other: {error}. If it is an old copy of this cluster, stop it. \
                 Otherwise reinitialize one of the two with empty data directories and without \
                 identity.server_uuid. Retrying in a few minutes"
            );
            let retry = Retry::Late;
            return Failure {
                retry,
                ..text.into()
            };
        }
        FATAL_ERROR_READING_BINLOG if has("purged") && asked_last => {
            let text = "the source has purged the last stored transaction, so it cannot be verified; \
                        continuing after it";
            let mismatch = Some(HistoryMismatch::LastIsGone);
            return Failure {
                mismatch,
                ..text.into()
            };
        }
        FATAL_ERROR_READING_BINLOG if has("anonymous transaction") => format!(
            "the source has binlog from before gtid_mode=ON: {error}. Start after it with start = \"now\", \
             or delete those files on the source with PURGE BINARY LOGS"
        ),
        FATAL_ERROR_READING_BINLOG => format!("the source cannot send its binlog: {error}"),
        NO_PRIVILEGE => format!(
            "the account is not allowed to read the binlog: {error}. Run GRANT REPLICATION SLAVE ON *.* \
             for it on the source"
        ),
        _ => format!("the source ended the binlog dump: {error}"),
    };
    match has("Binary log is not open") {
        true => Failure::from(text).caused_by(Misconfiguration::BinlogOff),
        false => text.into(),
    }
}
