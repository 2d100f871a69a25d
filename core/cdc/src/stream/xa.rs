//! Withholds the rows of an XA transaction until its commit, which is a later transaction.
//!
//! The events of small transactions wait in memory. Others are read again from the store, so neither
//! their size nor a consumer's restart between the two phases matters. After a restart the position of
//! the first phase is unknown, and is searched for in growing windows back from the commit.

use std::collections::{BTreeMap, VecDeque};

use kingbus_base::budget::Reservation;
use kingbus_binlog::event::{Checksum, Header, Query, clock, kind, mariadb};
use kingbus_binlog::scn::Scn;

use super::rows::is_rows;
use crate::StreamOptions;
use crate::statement::{StatementKind, classify, statement};

/// How many prepared transactions are remembered. Any others are searched for.
const PREPARED_MAX: usize = 1_024;

/// Memory for the events of all prepared transactions, and the part that is always available.
const BUFFERED_BYTES_MAX: usize = 1 << 20;
const ALLOWANCE_BYTES: usize = 32 << 10;

/// The number of transactions in the first search window, and its growth.
const WINDOW_FIRST: u64 = 256;
const WINDOW_FACTOR: u64 = 8;

type Event = (Header, Vec<u8>, Checksum);

/// A stream's XA transactions.
#[derive(Debug)]
pub(super) struct Xa {
    is_at_commit: bool,
    phase: Phase,
    prepared: BTreeMap<String, Prepared>,
    /// The sum of their `bytes`.
    prepared_bytes: usize,
    memory: Reservation,
}

#[derive(Debug)]
struct Prepared {
    scn: Scn,
    /// None if they did not fit into memory.
    events: Option<VecDeque<Event>>,
    bytes: usize,
}

#[derive(Debug)]
enum Phase {
    Idle,
    /// Reading the first phase of the transaction with this ID.
    Withholding(String, Prepared),
    /// At a commit, waiting for a dump of earlier binlog.
    Stopped(Search),
    /// Reading that dump, which has reached this transaction number.
    Searching(Search, u64),
    /// Delivering the first phase, from memory or else from that dump.
    Replaying(Prepared),
}

/// A search for the last `XA START` with an ID. IDs can be reused, so the first one will not do.
#[derive(Debug)]
struct Search {
    id: String,
    generation: u64,
    /// The window is the `len` transactions up to and including number `last`.
    last: u64,
    len: u64,
    found: Option<u64>,
}

impl Xa {
    pub(super) fn new(options: &StreamOptions) -> Xa {
        Xa {
            is_at_commit: options.xa_at_commit,
            phase: Phase::Idle,
            prepared: BTreeMap::new(),
            prepared_bytes: 0,
            memory: options.share.reservation(ALLOWANCE_BYTES),
        }
    }

    pub(super) fn is_at_commit(&self) -> bool {
        self.is_at_commit
    }

    pub(super) fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Idle)
    }

    pub(super) fn is_withholding(&self) -> bool {
        matches!(self.phase, Phase::Withholding(..))
    }

    pub(super) fn wants_rewind(&self) -> bool {
        matches!(self.phase, Phase::Stopped(_))
    }

    pub(super) fn is_searching(&self) -> bool {
        matches!(self.phase, Phase::Searching(..))
    }

    pub(super) fn is_rewound(&self) -> bool {
        matches!(
            self.phase,
            Phase::Searching(..) | Phase::Replaying(Prepared { events: None, .. })
        )
    }

    /// Returns the transaction whose events are being delivered again.
    pub(super) fn replayed(&self) -> Option<Scn> {
        let Phase::Replaying(prepared) = &self.phase else {
            return None;
        };
        Some(prepared.scn)
    }

    pub(super) fn has_buffered(&self) -> bool {
        matches!(
            self.phase,
            Phase::Replaying(Prepared {
                events: Some(_),
                ..
            })
        )
    }

    /// Returns the next event to replay from memory. The last one ends the transaction.
    pub(super) fn next_buffered(&mut self) -> Option<Event> {
        let Phase::Replaying(prepared) = &mut self.phase else {
            return None;
        };
        prepared.events.as_mut()?.pop_front()
    }

    /// Handles `XA START`.
    pub(super) fn start(&mut self, id: String, scn: Scn) {
        self.roll_back(&id);
        self.phase = Phase::Withholding(
            id,
            Prepared {
                scn,
                events: Some(VecDeque::new()),
                bytes: 0,
            },
        );
    }

    /// Handles `XA PREPARE`. Returns the transaction's ID if its rows were withheld.
    pub(super) fn prepare(&mut self) -> Option<String> {
        let Phase::Withholding(id, prepared) = std::mem::replace(&mut self.phase, Phase::Idle)
        else {
            self.memory.shrink_to(self.prepared_bytes);
            return None;
        };
        if self.prepared.len() == PREPARED_MAX {
            self.prepared_bytes -= self.prepared.pop_first()?.1.bytes;
        }
        self.prepared_bytes += prepared.bytes;
        self.prepared.insert(id.clone(), prepared);
        Some(id)
    }

    pub(super) fn commit(&mut self, id: String, commit: Scn) {
        let (last, len) = match self.remove(&id) {
            Some(prepared) if prepared.events.is_some() => {
                return self.phase = Phase::Replaying(prepared);
            }
            Some(prepared) => (prepared.scn.number(), 1),
            None => (commit.number().saturating_sub(1), WINDOW_FIRST),
        };
        self.phase = Phase::Stopped(Search {
            id,
            generation: commit.generation(),
            last,
            len,
            found: None,
        });
    }

    pub(super) fn roll_back(&mut self, id: &str) {
        self.remove(id);
        self.memory.shrink_to(self.prepared_bytes);
    }

    pub(super) fn transaction_ended(&mut self) {
        if !self.is_idle() {
            self.phase = Phase::Idle;
        }
    }

    /// Starts to read the next window, and returns the SCN before it. Returns None if the window ends
    /// before `first`.
    pub(super) fn rewind(&mut self, first: Scn) -> Option<Scn> {
        let Phase::Stopped(mut search) = std::mem::replace(&mut self.phase, Phase::Idle) else {
            unreachable!("the stream has asked to be rewound");
        };
        search.len = search
            .len
            .min(search.last.checked_sub(first.number().max(1))? + 1);
        let after = Scn::new(search.generation, search.last - search.len);
        self.phase = Phase::Searching(search, after.number());
        Some(after)
    }

    /// Whether an event that needs a reservation can be skipped, because it will be read again if it
    /// is needed.
    pub(super) fn skips_large_event(&mut self) -> bool {
        if let Phase::Withholding(_, prepared) = &mut self.phase {
            (prepared.events, prepared.bytes) = (None, 0);
        }
        self.is_withholding() || self.is_searching()
    }

    /// Returns true if the event must not be decoded now.
    pub(super) fn take_event(&mut self, head: &Header, event: &[u8], checksum: Checksum) -> bool {
        let is_content = is_rows(head.kind)
            || matches!(
                head.kind,
                kind::TABLE_MAP | kind::QUERY | kind::QUERY_COMPRESSED | kind::EXECUTE_LOAD_QUERY
            );
        match &mut self.phase {
            Phase::Withholding(_, prepared) => {
                if let Some(events) = prepared
                    .events
                    .as_mut()
                    .filter(|_| is_content || head.kind == kind::XA_PREPARE)
                {
                    events.push_back((*head, event.to_vec(), checksum));
                    prepared.bytes += size_of::<Event>() + event.len();
                    let bytes = self.prepared_bytes + prepared.bytes;
                    if bytes > BUFFERED_BYTES_MAX || !self.memory.resize_optional(bytes) {
                        (prepared.events, prepared.bytes) = (None, 0);
                    }
                }
                is_content
            }
            Phase::Searching(..) => {
                self.search(head, event, checksum);
                true
            }
            Phase::Replaying(_) => !is_content && head.kind != kind::XA_PREPARE,
            Phase::Idle | Phase::Stopped(_) => false,
        }
    }

    fn search(&mut self, head: &Header, event: &[u8], checksum: Checksum) {
        let Phase::Searching(search, number) = &mut self.phase else {
            return;
        };
        match head.kind {
            kind::IGNORABLE => *number = clock(event).map_or(*number, |scn| Scn(scn).number()),
            kind::GTID | kind::ANONYMOUS_GTID | kind::GTID_TAGGED => *number += 1,
            kind::MARIADB_GTID => {
                *number += 1;
                if mariadb::Begin::parse(event, checksum)
                    .is_ok_and(|begin| begin.xid().as_ref() == Some(&search.id))
                {
                    search.found = Some(*number);
                }
            }
            kind::QUERY if started_id(head, event, checksum).as_ref() == Some(&search.id) => {
                search.found = Some(*number)
            }
            _ => {}
        }
        if search.found == Some(search.last) {
            let scn = Scn::new(search.generation, search.last);
            self.phase = Phase::Replaying(Prepared {
                scn,
                events: None,
                bytes: 0,
            });
        } else if *number > search.last {
            let (last, len) = match search.found {
                Some(found) => (found, 1),
                None => (search.last - search.len, search.len * WINDOW_FACTOR),
            };
            let id = std::mem::take(&mut search.id);
            self.phase = Phase::Stopped(Search {
                id,
                last,
                len,
                found: None,
                ..*search
            });
        }
    }

    fn remove(&mut self, id: &str) -> Option<Prepared> {
        self.prepared
            .remove(id)
            .inspect(|prepared| self.prepared_bytes -= prepared.bytes)
    }
}

/// Returns the ID if this query event is an `XA START`.
fn started_id(head: &Header, event: &[u8], checksum: Checksum) -> Option<String> {
    let query = Query::parse(event, checksum)
        .ok()
        .filter(|query| query.statement.starts_with(b"XA"))?;
    let StatementKind::Begin(id) = classify(&statement(&query, head, Default::default(), 0)) else {
        return None;
    };
    id
}
