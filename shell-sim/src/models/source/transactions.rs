//! Generates every kind of transaction that a source writes.

use kingbus_base::reader::put_lenenc;
use kingbus_binlog::event::kind;
use kingbus_binlog::gtid::Gtid;

use super::events::{EventContext, VERSION_NUMBER, put, query};

/// An unknown event type.
const UNKNOWN_KIND: u8 = 200;

/// Table 1 is `d.tt`, with one LONGBLOB.
const TABLE_MAP: &[u8] = b"\x01\0\0\0\0\0\0\0\x01d\0\x02tt\0\x01\xfc\x01\x04\0";

/// The start of a one-row event for that table, up to the length of the value.
const ROW_HEAD: &[u8] = b"\x01\0\0\0\0\0\x01\0\x02\0\x01\x01\0";

/// The same in version 1, which MariaDB writes.
const ROW_HEAD_V1: &[u8] = b"\x01\0\0\0\0\0\x01\0\x01\x01\0";

/// The kind of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionKind {
    /// Rows in a transactional table: ends with XID.
    Rows,
    /// A statement in a non-transactional table: ends with COMMIT.
    Statement,
    /// DDL: one QUERY.
    Definition,
    /// An empty transaction: only BEGIN and COMMIT.
    Empty,
    /// The first half of an XA transaction.
    XaPrepare,
    /// The second half: one QUERY, a transaction of its own.
    XaCommit,
    /// CREATE TABLE ... SELECT: DDL and rows in one transaction.
    TableFromRows,
    /// Rows, some of which are rolled back to a savepoint.
    Savepoint,
    /// A compressed transaction in a single event.
    Payload,
    /// An incident event, which reports that the source lost changes.
    Incident,
    /// Rows mixed with events of an unknown type.
    Unknown,
}

impl TransactionKind {
    /// The rare kinds.
    pub const RARE: [TransactionKind; 8] = [
        TransactionKind::Empty,
        TransactionKind::XaPrepare,
        TransactionKind::XaCommit,
        TransactionKind::TableFromRows,
        TransactionKind::Savepoint,
        TransactionKind::Payload,
        TransactionKind::Incident,
        TransactionKind::Unknown,
    ];

    /// Replaces the kinds that only MySQL has.
    pub(super) fn in_mariadb(self) -> TransactionKind {
        match self {
            Self::Empty | Self::Payload | Self::Incident => Self::Rows,
            kind => kind,
        }
    }
}

/// Everything that determines a transaction's bytes, apart from the writing server and the
/// position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recipe {
    pub gtid: Gtid,
    pub shape: TransactionKind,
    /// Its approximate length.
    pub len: usize,
    /// The maximum length of a rows event.
    pub event_len: usize,
    /// The server that originally committed it.
    pub server_id: u32,
    /// The source history in which it originated. A transaction written after a source lost its
    /// tail is a different one, even with the same GTID.
    pub life: u64,
}

impl Recipe {
    /// Returns the number of rows that it inserts and does not roll back.
    pub fn rows(&self) -> usize {
        let rows = self.len.div_ceil(self.event_len);
        match self.shape {
            TransactionKind::Rows
            | TransactionKind::XaPrepare
            | TransactionKind::TableFromRows
            | TransactionKind::Unknown => rows,
            TransactionKind::Savepoint => 1,
            TransactionKind::Statement
            | TransactionKind::Definition
            | TransactionKind::Empty
            | TransactionKind::XaCommit
            | TransactionKind::Payload
            | TransactionKind::Incident => 0,
        }
    }
}

/// An encoded transaction with its event boundaries.
pub struct EncodedTransaction {
    /// The events.
    pub bytes: Vec<u8>,
    /// The end offset of each event.
    pub ends: Vec<usize>,
}

/// Builds the events of a transaction.
struct TransactionWriter {
    made: EncodedTransaction,
    context: EventContext,
    start: u64,
    fill: u8,
}

impl TransactionWriter {
    fn put(&mut self, kind: u8, body: &[u8]) {
        let bytes = &mut self.made.bytes;
        let start = self.start + bytes.len() as u64;
        put(bytes, self.context, kind, start, 0, body);
        self.made.ends.push(bytes.len());
    }

    fn query(&mut self, text: &str) {
        self.put(kind::QUERY, &query(text.as_bytes()));
    }

    /// Starts the transaction, which in MariaDB the GTID event has done.
    fn begin(&mut self, statement: &str) {
        if !self.context.is_mariadb {
            self.query(statement);
        }
    }

    fn rows(&mut self, len: usize, event_len: usize) {
        let (rows_kind, head) = if self.context.is_mariadb {
            self.put(kind::ANNOTATE_ROWS, b"INSERT");
            (kind::WRITE_ROWS_V1, ROW_HEAD_V1)
        } else {
            (kind::WRITE_ROWS, ROW_HEAD)
        };
        let mut left = len;
        while left > 0 {
            let now = left.min(event_len);
            let value_len = now.saturating_sub(head.len() + 4);
            let mut row = [head, &(value_len as u32).to_le_bytes()].concat();
            row.append(&mut vec![self.fill; value_len]);
            self.put(kind::TABLE_MAP, TABLE_MAP);
            self.put(rows_kind, &row);
            left -= now;
        }
    }
}

/// Encodes a transaction at file position `start`. A replicated transaction keeps its original
/// server ID.
pub fn transaction(recipe: Recipe, context: EventContext, start: u64) -> EncodedTransaction {
    let Recipe {
        gtid,
        shape,
        len,
        event_len,
        server_id,
        life,
    } = recipe;
    let made = EncodedTransaction {
        bytes: Vec::with_capacity(len + 256),
        ends: Vec::new(),
    };
    let mut pen = TransactionWriter {
        made,
        context: EventContext {
            server_id,
            ..context
        },
        start,
        fill: gtid.gno as u8 ^ (life as u8).rotate_right(3),
    };
    if let Some(domain) = gtid.tsid.domain() {
        // Without a commit timestamp, only the content distinguishes transactions with the same GTID.
        let xid = life << 40 | u64::from(domain) << 32 | gtid.gno;
        pen.put(
            kind::MARIADB_GTID,
            &mariadb_gtid(domain, gtid.gno, shape, xid),
        );
        body_of(&mut pen, shape, (len, event_len), xid);
        return pen.made;
    }
    let committed_us = u64::from(context.second) * 1_000_000 + context.life * 1_000 + gtid.gno;
    let (kind, body) = match gtid.tsid.tag.is_none() {
        true => (kind::GTID, plain_gtid(gtid, len, committed_us)),
        false => (kind::GTID_TAGGED, tagged_gtid(gtid, len, committed_us)),
    };
    pen.put(kind, &body);
    body_of(&mut pen, shape, (len, event_len), gtid.gno);
    pen.made
}

fn body_of(
    pen: &mut TransactionWriter,
    shape: TransactionKind,
    (len, event_len): (usize, usize),
    number: u64,
) {
    let xid = number.to_le_bytes();
    match shape {
        TransactionKind::Rows => {
            pen.begin("BEGIN");
            pen.rows(len, event_len);
            pen.put(kind::XID, &xid);
        }
        TransactionKind::Statement => {
            pen.begin("BEGIN");
            pen.put(kind::INTVAR, &[2, 1, 0, 0, 0, 0, 0, 0, 0]);
            pen.query(&format!("INSERT INTO t VALUES ('{}')", "x".repeat(len)));
            pen.query("COMMIT");
        }
        TransactionKind::Definition => pen.query(&format!("CREATE TABLE t{number} (a INT)")),
        TransactionKind::Empty => {
            pen.begin("BEGIN");
            pen.query("COMMIT");
        }
        TransactionKind::XaPrepare => {
            pen.begin(&format!("XA START X'{number:016x}',X'',1"));
            pen.rows(len, event_len);
            pen.query(&format!("XA END X'{number:016x}',X'',1"));
            pen.put(kind::XA_PREPARE, &[0; 28]);
        }
        TransactionKind::XaCommit => pen.query(&format!("XA COMMIT X'{number:016x}',X'',1")),
        TransactionKind::TableFromRows => {
            pen.begin("BEGIN");
            pen.query("CREATE TABLE `t` (\n  `a` int\n) START TRANSACTION");
            pen.rows(len, event_len);
            pen.put(kind::XID, &xid);
        }
        TransactionKind::Savepoint => {
            pen.begin("BEGIN");
            pen.query("SAVEPOINT `commit`");
            pen.rows(len, event_len);
            pen.query("ROLLBACK TO `commit`");
            pen.rows(1, 1);
            pen.query("COMMIT");
        }
        TransactionKind::Payload => {
            let fill = pen.fill;
            pen.put(kind::TRANSACTION_PAYLOAD, &vec![fill; len.max(1)]);
        }
        TransactionKind::Incident => pen.put(kind::INCIDENT, &[1, 0, 0]),
        TransactionKind::Unknown => {
            pen.put(UNKNOWN_KIND, &[7; 9]);
            pen.begin("BEGIN");
            pen.put(UNKNOWN_KIND, &[]);
            pen.rows(len, event_len);
            pen.put(kind::XID, &xid);
        }
    }
}

fn mariadb_gtid(domain: u32, number: u64, shape: TransactionKind, xid: u64) -> Vec<u8> {
    const STANDALONE: u8 = 1;
    const XA_PREPARED: u8 = 64;
    const XA_COMPLETED: u8 = 128;
    let flags = match shape {
        TransactionKind::Definition => STANDALONE,
        TransactionKind::XaPrepare => XA_PREPARED,
        TransactionKind::XaCommit => STANDALONE | XA_COMPLETED,
        _ => 0,
    };
    let mut body = [&number.to_le_bytes()[..], &domain.to_le_bytes(), &[flags]].concat();
    if flags & (XA_PREPARED | XA_COMPLETED) == 0 {
        body.extend([0; 6]);
    } else {
        // The format ID, and the lengths of the two parts.
        body.extend([1, 0, 0, 0, 8, 0]);
        body.extend(xid.to_be_bytes());
    }
    body
}

fn plain_gtid(gtid: Gtid, len: usize, committed_us: u64) -> Vec<u8> {
    let mut body = vec![1];
    body.extend_from_slice(&gtid.tsid.uuid.0);
    body.extend_from_slice(&gtid.gno.to_le_bytes());
    body.push(2);
    body.extend_from_slice(&(gtid.gno - 1).to_le_bytes());
    body.extend_from_slice(&gtid.gno.to_le_bytes());
    body.extend_from_slice(&committed_us.to_le_bytes()[..7]);
    put_lenenc(&mut body, len as u64);
    body.extend_from_slice(&VERSION_NUMBER.to_le_bytes());
    body
}

/// Encodes a tagged GTID event body in MySQL's serialization format: field number, then value.
fn tagged_gtid(gtid: Gtid, len: usize, committed_us: u64) -> Vec<u8> {
    let mut fields = Vec::new();
    put_varint(&mut fields, 0);
    put_varint(&mut fields, 1);
    put_varint(&mut fields, 1);
    for byte in gtid.tsid.uuid.0 {
        put_varint(&mut fields, u64::from(byte));
    }
    put_varint(&mut fields, 2);
    put_varint(&mut fields, gtid.gno << 1);
    put_varint(&mut fields, 3);
    let tag = gtid.tsid.tag.as_str().as_bytes();
    put_varint(&mut fields, tag.len() as u64);
    fields.extend_from_slice(tag);
    put_varint(&mut fields, 6);
    put_varint(&mut fields, committed_us);
    put_varint(&mut fields, 8);
    put_varint(&mut fields, len as u64);
    let mut body = Vec::new();
    put_varint(&mut body, 1);
    // The size includes its own field, which takes two bytes for messages of 128 to 16383 bytes.
    let size = fields.len() + 4;
    let size = if size < 128 { size - 1 } else { size };
    put_varint(&mut body, size as u64);
    put_varint(&mut body, 2);
    body.extend_from_slice(&fields);
    assert_eq!(body.len(), size, "the size is that of the message");
    body
}

/// Appends a variable-length integer. The trailing one bits of the first byte give the number of
/// following bytes.
fn put_varint(out: &mut Vec<u8>, value: u64) {
    let bits = 64 - value.leading_zeros().min(63);
    let len = bits.div_ceil(7);
    if len > 8 {
        out.push(0xff);
        out.extend_from_slice(&value.to_le_bytes());
        return;
    }
    let word = u128::from(value) << len | ((1 << (len - 1)) - 1);
    out.extend_from_slice(&word.to_le_bytes()[..len as usize]);
}

#[cfg(test)]
mod tests {
    use kingbus_binlog::event::boundary::{Boundary, Step};
    use kingbus_binlog::event::{Checksum, HEADER_LEN, Header, checksum_ok};
    use kingbus_binlog::gtid::{Tsid, Uuid};

    use super::*;

    fn recipe(shape: TransactionKind, tag: &str) -> Recipe {
        let tag = match tag {
            "" => Default::default(),
            tag => tag.parse().unwrap(),
        };
        let uuid = Uuid([0xa7; 16]);
        Recipe {
            gtid: Gtid {
                tsid: Tsid { uuid, tag },
                gno: 300,
            },
            shape,
            len: 5_000,
            event_len: 2_000,
            server_id: 1,
            life: 0,
        }
    }

    #[test]
    fn every_kind_parses_as_one_transaction() {
        let usual = [
            TransactionKind::Rows,
            TransactionKind::Statement,
            TransactionKind::Definition,
        ];
        for shape in usual.into_iter().chain(TransactionKind::RARE) {
            for (tag, checksum) in [("", Checksum::Crc32), ("backup", Checksum::None)] {
                let mut context = EventContext::new(1);
                context.checksum = checksum == Checksum::Crc32;
                let made = transaction(recipe(shape, tag), context, 4);
                let (mut boundary, mut from, mut last) = (Boundary::new(), 0, Step::Control);
                for end in made.ends {
                    let event = &made.bytes[from..end];
                    assert!(checksum == Checksum::None || checksum_ok(event));
                    let head = Header::parse(event).unwrap();
                    last = boundary.event(&head, event, checksum).unwrap();
                    if from == 0 {
                        let gtid = recipe(shape, tag).gtid;
                        assert!(matches!(last, Step::Begin { gtid: found, .. } if found == gtid));
                    }
                    assert!(from == 0 || end == made.bytes.len() || last == Step::Inside);
                    from = end;
                }
                assert_eq!((last, from), (Step::End, made.bytes.len()), "{shape:?}");
            }
        }
    }

    #[test]
    fn another_servers_copy_has_other_bytes_and_the_same_server_id() {
        let one = transaction(recipe(TransactionKind::Rows, ""), EventContext::new(1), 4);
        let other = transaction(recipe(TransactionKind::Rows, ""), EventContext::new(2), 900);
        assert_ne!(one.bytes, other.bytes);
        let server_id =
            |made: &EncodedTransaction| Header::parse(&made.bytes[..HEADER_LEN]).unwrap().server_id;
        assert_eq!((server_id(&one), server_id(&other)), (1, 1));
    }
}
