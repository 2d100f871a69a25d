//! Divides the rest of a table into reads, and puts their replies back in order.
//!
//! A chunk usually starts at the last key of the one before. If the key starts with an integer, the
//! bounds of the next chunks are estimated from its density instead, and they are read in parallel.

use std::collections::VecDeque;

use kingbus_binlog::gtid::GtidSet;

use super::chunk::ROWS_FIRST;
use super::error::ReadError;
use super::{Chunk, Found, Layout, READERS_MAX, Read, Reply};

/// The chunks that are being read or wait for delivery. The next one to deliver may exceed it.
const SERIAL_CHUNKS_MAX: usize = 2;
const PARALLEL_CHUNKS_MAX: usize = READERS_MAX + 1;

#[derive(Debug)]
pub(super) struct Plan {
    /// Adjacent ranges of keys, in order. Only the last one reaches the end of the table.
    ranges: VecDeque<Range>,
    is_scan: bool,
    limit: u64,
    limit_max: u64,
    /// The span of the key's first column that should fill most of a chunk.
    stride: Option<i128>,
}

#[derive(Debug, Default)]
struct Range {
    after: Vec<Vec<u8>>,
    until: Option<i128>,
    continues_scan: bool,
    /// That of its request.
    floor: Option<GtidSet>,
    state: State,
}

#[derive(Debug, Default)]
enum State {
    #[default]
    Planned,
    Requested {
        reader: usize,
    },
    Read(Box<Reply>),
}

impl Plan {
    pub(super) fn new(after: Vec<Vec<u8>>, is_scan: bool, limit_max: u64) -> Plan {
        assert!(limit_max > 0 && (after.is_empty() || !is_scan));
        Plan {
            ranges: [Range {
                after,
                ..Range::default()
            }]
            .into(),
            is_scan,
            limit: ROWS_FIRST.min(limit_max),
            limit_max,
            stride: None,
        }
    }

    pub(super) fn is_scan(&self) -> bool {
        self.is_scan
    }

    pub(super) fn is_parallel(&self) -> bool {
        self.ranges.iter().any(|range| range.until.is_some())
    }

    /// Whether the next chunk to deliver is from a statement that is already running.
    pub(super) fn continues_scan(&self) -> bool {
        self.ranges
            .front()
            .is_some_and(|range| range.continues_scan)
    }

    /// Returns the next read for an idle reader. Only the first reader is used unless `may_split`.
    pub(super) fn request(
        &mut self,
        layout: &Layout,
        reader: usize,
        floor: &GtidSet,
        may_split: bool,
    ) -> Result<Option<Read>, ReadError> {
        let is_planned = |range: &Range| matches!(range.state, State::Planned);
        let Some(at) = self.ranges.iter().position(is_planned) else {
            return Ok(None);
        };
        let stride = self.stride.filter(|_| may_split);
        let (readers_max, chunks_max) = match stride {
            Some(_) => (READERS_MAX, PARALLEL_CHUNKS_MAX),
            None => (1, SERIAL_CHUNKS_MAX),
        };
        let chunks = self
            .ranges
            .iter()
            .filter(|range| !is_planned(range))
            .count();
        assert!(chunks <= PARALLEL_CHUNKS_MAX + 1);
        if reader >= readers_max || at > 0 && chunks >= chunks_max {
            return Ok(None);
        }
        if self.ranges[at].until.is_none()
            && let Some((start, stride)) =
                layout.leading_integer(&self.ranges[at].after).zip(stride)
        {
            let until = start.saturating_add(stride);
            self.ranges[at].until = Some(until);
            self.ranges.push_back(Range {
                after: vec![until.to_string().into_bytes()],
                ..Range::default()
            });
        }
        let range = &mut self.ranges[at];
        range.state = State::Requested { reader };
        range.floor = Some(floor.clone());
        if range.continues_scan {
            return Ok(Some(Read::Fetch { limit: self.limit }));
        }
        let select = if self.is_scan {
            layout.scan(self.limit)
        } else {
            layout.chunk(&range.after, range.until, self.limit)?
        };
        Ok(Some(Read::Select(select)))
    }

    pub(super) fn receive(
        &mut self,
        layout: &Layout,
        from: usize,
        reply: Reply,
    ) -> Result<(), ReadError> {
        let is_requested =
            |range: &Range| matches!(range.state, State::Requested { reader } if reader == from);
        let at = self
            .ranges
            .iter()
            .position(is_requested)
            .expect("it was requested");
        if let Found::Chunk(chunk) = &reply.found {
            let last = if self.is_scan {
                Vec::new()
            } else {
                layout.last_key(chunk)?
            };
            let [start, end] =
                [&self.ranges[at].after, &last].map(|key| layout.leading_integer(key));
            self.adapt(
                chunk,
                start
                    .zip(end)
                    .and_then(|(start, end)| end.checked_sub(start)),
            );
            if !chunk.is_last() {
                let rest = Range {
                    after: last,
                    until: self.ranges[at].until,
                    continues_scan: self.is_scan,
                    ..Range::default()
                };
                self.ranges.insert(at + 1, rest);
            }
        }
        self.ranges[at].state = State::Read(Box::new(reply));
        Ok(())
    }

    /// Sizes the next reads by a chunk whose keys have this span.
    fn adapt(&mut self, chunk: &Chunk, span: Option<i128>) {
        // A read without an upper bound crosses a gap, or finds the end of the table.
        self.stride = None;
        if chunk.is_sparse() {
            return;
        }
        self.limit = chunk.next_limit().min(self.limit_max);
        if let Some(span) = span {
            let stride =
                span.saturating_mul((self.limit * 7 / 8).into()) / i128::from(chunk.rows());
            self.stride = (stride > 0).then_some(stride);
        }
    }

    /// Returns the next reply to deliver, once it has arrived.
    pub(super) fn reply(&self) -> Option<&Reply> {
        match &self.ranges.front()?.state {
            State::Read(reply) => Some(reply),
            State::Planned | State::Requested { .. } => None,
        }
    }

    /// Removes that reply. Returns whether the table has ended.
    pub(super) fn advance(&mut self) -> bool {
        assert!(self.reply().is_some());
        let range = self.ranges.pop_front().expect("it has a reply");
        assert!(range.until.is_none() || !self.ranges.is_empty());
        self.ranges.is_empty()
    }

    /// Returns the floor of the oldest request that has not been delivered. Floors only grow.
    pub(super) fn oldest_floor(&self) -> Option<&GtidSet> {
        let floors = self.ranges.iter().filter_map(|range| range.floor.as_ref());
        floors.min_by_key(|floor| floor.count())
    }

    /// Forgets all requests and replies.
    pub(super) fn rewind(&mut self) {
        assert!(!self.continues_scan());
        let after = std::mem::take(&mut self.ranges[0].after);
        self.ranges = [Range {
            after,
            ..Range::default()
        }]
        .into();
        self.stride = None;
    }
}
