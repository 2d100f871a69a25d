//! Finds transaction boundaries in a stream of events.
//!
//! A transaction starts with its GTID event. The event after that determines how it ends, as in
//! MySQL's `Transaction_boundary_parser`:
//!
//! ```text
//! GTID  BEGIN     ...  XID | COMMIT | ROLLBACK           transactions, non-transactional tables
//! GTID  XA START  ...  XA END  XA_PREPARE | XA ROLLBACK  XA, in one phase or prepared
//! GTID  [INTVAR | RAND | USER_VAR]...  any other QUERY   DDL, XA COMMIT and XA ROLLBACK
//! GTID  TRANSACTION_PAYLOAD                              the whole transaction in one event
//! GTID  INCIDENT                                         the source lost events
//! ```
//!
//! MariaDB has no BEGIN or XA START. Its GTID event says whether one statement or several follow.

use super::{Checksum, EventError, GtidEvent, Header, Query, kind, mariadb};
use crate::gtid::Gtid;

/// The role of an event in a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Belongs to no transaction.
    Control,
    /// The GTID event that starts a transaction.
    Begin {
        gtid: Gtid,
        /// Commit time on the source, in microseconds since 1970; 0 if unknown.
        commit_timestamp: u64,
    },
    /// Continues the open transaction.
    Inside,
    /// Belongs to the open transaction, and ends it.
    End,
}

/// An event that is invalid at its position in the stream.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BoundaryError {
    /// A transaction without a GTID: ANONYMOUS_GTID.
    #[error(
        "the source sent an anonymous transaction, written before gtid_mode=ON. Start after those \
         binlog files, or delete them on the source with PURGE BINARY LOGS"
    )]
    Anonymous,
    /// An event of this kind outside a transaction: the source writes no GTID events.
    #[error(
        "the source sent an event of type {0} outside a GTID transaction, probably written before \
         gtid_mode=ON. Start after those binlog files, or delete them on the source with PURGE BINARY \
         LOGS"
    )]
    Outside(u8),
    /// An event of this kind before the end of the open transaction.
    #[error("the source sent an unexpected event of type {1} inside transaction {0}")]
    Open(Gtid, u8),
    /// An event that cannot be parsed.
    #[error("malformed event of type {0}: {1}")]
    Malformed(u8, EventError),
    /// A file that MariaDB has encrypted.
    #[error("the file was written with encrypt_binlog, so only its server can read it")]
    Encrypted,
}

/// The parser state between two events of a stream. An error leaves it unchanged.
#[derive(Clone, Debug, Default)]
pub struct Boundary {
    open: Option<Open>,
}

#[derive(Clone, Copy, Debug)]
struct Open {
    gtid: Gtid,
    /// Whether BEGIN or XA START was seen (or rows, which cannot end it either).
    begun: bool,
}

impl Boundary {
    /// Creates a parser with no open transaction.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the GTID of the open transaction.
    #[inline]
    pub fn open(&self) -> Option<Gtid> {
        self.open.map(|open| open.gtid)
    }

    /// Processes the next event. `event` includes the header, and may be only a prefix of a long
    /// event (65 KiB is always enough).
    #[inline]
    pub fn event(
        &mut self,
        head: &Header,
        event: &[u8],
        checksum: Checksum,
    ) -> Result<Step, BoundaryError> {
        let step = match self.open {
            None if head.kind == kind::MARIADB_GTID => return self.begin_mariadb(event, checksum),
            None => between(head, event, checksum),
            Some(open) => within(open, head, event, checksum),
        }?;
        match step {
            Step::Control => {}
            Step::Begin { gtid, .. } => self.open = Some(Open { gtid, begun: false }),
            Step::Inside => {
                let open = self.open.as_mut().expect("only within a transaction");
                open.begun |= begins(head.kind);
            }
            Step::End => self.open = None,
        }
        Ok(step)
    }

    fn begin_mariadb(&mut self, event: &[u8], checksum: Checksum) -> Result<Step, BoundaryError> {
        let malformed = |e| BoundaryError::Malformed(kind::MARIADB_GTID, e);
        let begin = mariadb::Begin::parse(event, checksum).map_err(malformed)?;
        self.open = Some(Open {
            gtid: begin.gtid,
            begun: !begin.is_standalone,
        });
        Ok(Step::Begin {
            gtid: begin.gtid,
            commit_timestamp: 0,
        })
    }
}

/// Whether this event shows that the transaction has several statements, so that an ordinary QUERY
/// no longer ends it: BEGIN or XA START itself, or rows. INTVAR, RAND and USER_VAR may precede DDL.
fn begins(kind: u8) -> bool {
    matches!(
        kind,
        kind::QUERY
            | kind::BEGIN_LOAD_QUERY..=kind::DELETE_ROWS_V1
            | kind::ROWS_QUERY..=kind::DELETE_ROWS
            | kind::PARTIAL_UPDATE_ROWS
    )
}

fn between(head: &Header, event: &[u8], checksum: Checksum) -> Result<Step, BoundaryError> {
    match head.kind {
        kind::GTID | kind::GTID_TAGGED => {
            let malformed = |e| BoundaryError::Malformed(head.kind, e);
            let begun = GtidEvent::parse(event, checksum).map_err(malformed)?;
            Ok(Step::Begin {
                gtid: begun.gtid.ok_or(BoundaryError::Anonymous)?,
                commit_timestamp: begun.commit_timestamp,
            })
        }
        kind::ANONYMOUS_GTID => Err(BoundaryError::Anonymous),
        kind::START_ENCRYPTION => Err(BoundaryError::Encrypted),
        kind::QUERY
        | kind::INTVAR
        | kind::APPEND_BLOCK
        | kind::DELETE_FILE
        | kind::RAND
        | kind::USER_VAR
        | kind::XID
        | kind::BEGIN_LOAD_QUERY
        | kind::EXECUTE_LOAD_QUERY
        | kind::TABLE_MAP
        | kind::WRITE_ROWS_V1..=kind::DELETE_ROWS_V1
        | kind::ROWS_QUERY..=kind::DELETE_ROWS
        | kind::VIEW_CHANGE
        | kind::ANNOTATE_ROWS
        | kind::QUERY_COMPRESSED..=kind::DELETE_ROWS_COMPRESSED
        | kind::XA_PREPARE..=kind::TRANSACTION_PAYLOAD => Err(BoundaryError::Outside(head.kind)),
        _ => Ok(Step::Control),
    }
}

fn within(
    open: Open,
    head: &Header,
    event: &[u8],
    checksum: Checksum,
) -> Result<Step, BoundaryError> {
    match head.kind {
        kind::XID | kind::XA_PREPARE | kind::TRANSACTION_PAYLOAD => Ok(Step::End),
        kind::QUERY => {
            let malformed = |e| BoundaryError::Malformed(head.kind, e);
            let query = Query::parse(event, checksum).map_err(malformed)?;
            Ok(statement(open.begun, query.statement))
        }
        kind::INCIDENT | kind::QUERY_COMPRESSED if !open.begun => Ok(Step::End),
        kind::HEARTBEAT | kind::HEARTBEAT_V2 => Ok(Step::Control),
        kind::GTID
        | kind::ANONYMOUS_GTID
        | kind::GTID_TAGGED
        | kind::INCIDENT
        | kind::PREVIOUS_GTIDS
        | kind::MARIADB_GTID
        | kind::GTID_LIST
        | kind::FORMAT_DESCRIPTION
        | kind::START_V3
        | kind::ROTATE
        | kind::STOP => Err(BoundaryError::Open(open.gtid, head.kind)),
        _ => Ok(Step::Inside),
    }
}

fn statement(begun: bool, text: &[u8]) -> Step {
    let is = |what: &str| text.trim_ascii().eq_ignore_ascii_case(what.as_bytes());
    let starts = |what: &str| {
        let start = text.trim_ascii_start().get(..what.len());
        start.is_some_and(|s| s.eq_ignore_ascii_case(what.as_bytes()))
    };
    if !begun {
        return if is("BEGIN") || starts("XA START") {
            Step::Inside
        } else {
            Step::End
        };
    }
    let rolls_back = starts("ROLLBACK") && !starts("ROLLBACK TO");
    if is("COMMIT") || rolls_back || starts("XA ROLLBACK") || starts("XA COMMIT") {
        Step::End
    } else {
        Step::Inside
    }
}

#[cfg(test)]
mod tests {
    use super::super::make;
    use super::*;

    fn event(kind: u8, body: &[u8]) -> Vec<u8> {
        let head = Header {
            kind,
            ..Header::default()
        };
        make(head, body, true)
    }

    fn gtid(n: u8) -> Vec<u8> {
        let mut body = vec![0; 17];
        body.extend_from_slice(&u64::from(n).to_le_bytes());
        event(kind::GTID, &body)
    }

    fn query(text: &str) -> Vec<u8> {
        let mut body = vec![0; 13];
        body[8] = 1;
        body[11] = 3;
        body.extend_from_slice(b"\x01\x02\x03d\0");
        body.extend_from_slice(text.as_bytes());
        event(kind::QUERY, &body)
    }

    fn of(kind: u8) -> Vec<u8> {
        event(kind, b"some body")
    }

    /// The steps as letters: c, b, i, e.
    fn steps(events: &[Vec<u8>]) -> Result<String, BoundaryError> {
        let mut boundary = Boundary::new();
        let take = |event: &Vec<u8>| {
            let head = Header::parse(event).unwrap();
            Ok(match boundary.event(&head, event, Checksum::Crc32)? {
                Step::Control => 'c',
                Step::Begin { .. } => 'b',
                Step::Inside => 'i',
                Step::End => 'e',
            })
        };
        events.iter().map(take).collect()
    }

    #[test]
    fn a_transaction_ends_with_xid_commit_or_rollback_but_not_at_a_savepoint() {
        for end in [
            of(kind::XID),
            query("COMMIT"),
            query("ROLLBACK"),
            query("rollback "),
        ] {
            let events = [
                gtid(1),
                query("BEGIN"),
                of(kind::ROWS_QUERY),
                of(kind::TABLE_MAP),
                of(kind::WRITE_ROWS),
                query("SAVEPOINT `a`"),
                query("ROLLBACK TO `a`"),
                query("ROLLBACK TO SAVEPOINT a"),
                query("CREATE TEMPORARY TABLE t (a INT)"),
                end,
                gtid(2),
            ];
            assert_eq!(steps(&events).unwrap(), "biiiiiiiieb");
        }
    }

    #[test]
    fn a_statement_without_begin_is_a_transaction() {
        for text in [
            "CREATE TABLE t (a INT)",
            "begin_t",
            "XA COMMIT X'61',X'',1",
            "COMMIT",
            "",
        ] {
            assert_eq!(steps(&[gtid(1), query(text)]).unwrap(), "be", "{text}");
        }
        let preset = [
            gtid(1),
            of(kind::INTVAR),
            of(kind::RAND),
            of(kind::USER_VAR),
            query("CREATE FUNCTION f() RETURNS INT RETURN 1"),
        ];
        assert_eq!(steps(&preset).unwrap(), "biiie");
    }

    #[test]
    fn create_table_select_continues_to_its_xid() {
        let events = [
            gtid(1),
            query("BEGIN"),
            query("CREATE TABLE `t` (\n  `a` int\n) START TRANSACTION"),
            of(kind::TABLE_MAP),
            of(kind::WRITE_ROWS),
            of(kind::XID),
        ];
        assert_eq!(steps(&events).unwrap(), "biiiie");
    }

    #[test]
    fn xa_ends_when_prepared_and_its_outcome_is_a_transaction() {
        let events = [
            gtid(1),
            query("XA START X'61',X'',1"),
            of(kind::TABLE_MAP),
            of(kind::WRITE_ROWS),
            query("XA END X'61',X'',1"),
            of(kind::XA_PREPARE),
            gtid(2),
            query("XA ROLLBACK X'61',X'',1"),
            gtid(3),
            query("XA START X'62',X'',1"),
            query("INSERT INTO myisam VALUES (1)"),
            query("XA END X'62',X'',1"),
            query("XA ROLLBACK X'62',X'',1"),
        ];
        assert_eq!(steps(&events).unwrap(), "biiiiebebiiie");
    }

    #[test]
    fn payloads_and_incidents_end_at_once() {
        let events = [
            gtid(1),
            of(kind::TRANSACTION_PAYLOAD),
            gtid(2),
            of(kind::INCIDENT),
            of(kind::INCIDENT),
        ];
        assert_eq!(steps(&events).unwrap(), "bebec");
    }

    #[test]
    fn control_events_stand_between_transactions_and_heartbeats_anywhere() {
        let events = [
            of(kind::ROTATE),
            of(kind::FORMAT_DESCRIPTION),
            of(kind::PREVIOUS_GTIDS),
            of(kind::HEARTBEAT),
            of(200),
            gtid(1),
            of(kind::HEARTBEAT_V2),
            of(200),
            query("BEGIN"),
            of(200),
            query("COMMIT"),
            of(kind::STOP),
        ];
        assert_eq!(steps(&events).unwrap(), "cccccbciiiec");
    }

    #[test]
    fn an_unexpected_event_is_an_error_and_changes_nothing() {
        let one = "00000000-0000-0000-0000-000000000000:1".parse().unwrap();
        for kind in [
            kind::GTID,
            kind::ROTATE,
            kind::STOP,
            kind::FORMAT_DESCRIPTION,
        ] {
            let open = [gtid(1), query("BEGIN"), of(kind)];
            assert_eq!(steps(&open), Err(BoundaryError::Open(one, kind)));
            let empty = [gtid(1), of(kind)];
            assert_eq!(steps(&empty), Err(BoundaryError::Open(one, kind)));
        }
        for kind in [
            kind::XID,
            kind::WRITE_ROWS,
            kind::TRANSACTION_PAYLOAD,
            kind::XA_PREPARE,
        ] {
            assert_eq!(steps(&[of(kind)]), Err(BoundaryError::Outside(kind)));
        }
        assert_eq!(
            steps(&[query("BEGIN")]),
            Err(BoundaryError::Outside(kind::QUERY))
        );
        assert_eq!(
            steps(&[of(kind::ANONYMOUS_GTID)]),
            Err(BoundaryError::Anonymous)
        );
        assert!(matches!(
            steps(&[of(kind::GTID)]),
            Err(BoundaryError::Malformed(..))
        ));
        let mut boundary = Boundary::new();
        let first = gtid(1);
        let head = Header::parse(&first).unwrap();
        boundary.event(&head, &first, Checksum::Crc32).unwrap();
        assert!(boundary.event(&head, &first, Checksum::Crc32).is_err());
        assert_eq!(boundary.open(), Some(one));
    }

    #[test]
    fn the_first_bytes_of_a_long_event_are_enough() {
        let mut boundary = Boundary::new();
        let begin = gtid(1);
        let head = Header::parse(&begin).unwrap();
        boundary.event(&head, &begin, Checksum::Crc32).unwrap();
        let long = query(&format!(
            "CREATE TABLE t (a INT) COMMENT '{}'",
            "x".repeat(5000)
        ));
        let head = Header::parse(&long).unwrap();
        let step = boundary.event(&head, &long[..100], Checksum::Crc32);
        assert_eq!(step, Ok(Step::End));
    }
}
