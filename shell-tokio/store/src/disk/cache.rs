//! Caches the bodies of recently written records, sharing the buffers of the append.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kingbus_base::types::{SegmentId, Span};
use kingbus_log::{Kind, RecordHeader};
use kingbus_platform::metrics::counters::CACHE_BYTES;

use super::Stored;

/// Per-entry overhead, in addition to the body.
const ENTRY_BYTES: usize = 200;

type Place = (SegmentId, u64);

/// Record bodies by position. Holds every body not yet written to its file, plus the most recently
/// written ones.
#[derive(Debug)]
pub struct Cache {
    held: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    bytes_max: usize,
    bodies: BTreeMap<Place, Stored>,
    /// Positions in write order. The first `written` of them are in the file.
    order: VecDeque<Place>,
    written: usize,
    /// Memory cost of the written entries.
    written_bytes: usize,
}

impl Cache {
    /// Creates a cache that keeps up to `bytes_max` bytes of written bodies.
    pub fn new(bytes_max: usize) -> Cache {
        Cache {
            held: Mutex::new(State {
                bytes_max,
                ..State::default()
            }),
        }
    }

    pub fn set_limit(&self, bytes_max: usize) {
        self.held().bytes_max = bytes_max;
        self.written(&[]);
    }

    /// Inserts the bodies of the records in `parts`, which are about to be written at `offset`.
    pub fn write(&self, segment: SegmentId, offset: u64, parts: &[Bytes]) {
        let mut held = self.held();
        each_body(offset, parts, |at, header, body| {
            let place = (segment, at);
            let stored = Stored {
                bytes: body.clone(),
                crc: header.body_crc,
            };
            let before = held.bodies.insert(place, stored);
            assert!(before.is_none(), "an offset is written only once");
            held.order.push_back(place);
        });
    }

    /// Marks the bodies in `parts`, which must be the oldest unwritten ones, as written, and evicts
    /// any excess.
    pub fn written(&self, parts: &[Bytes]) {
        let mut held = self.held();
        let before = held.written_bytes as u64;
        each_body(0, parts, |_, _, body| {
            held.written += 1;
            held.written_bytes += body.len() + ENTRY_BYTES;
        });
        while held.written_bytes > held.bytes_max {
            let place = held.order.pop_front().expect("what is written is in order");
            let body = held
                .bodies
                .remove(&place)
                .expect("what is in order is held");
            held.written -= 1;
            held.written_bytes -= body.bytes.len() + ENTRY_BYTES;
        }
        CACHE_BYTES.fetch_add(
            (held.written_bytes as u64).wrapping_sub(before),
            Ordering::Relaxed,
        );
    }

    /// Returns the body at `span` if it is cached.
    pub fn get(&self, span: Span) -> Option<Stored> {
        let held = self.held();
        let body = held.bodies.get(&(span.segment, span.offset))?;
        (body.bytes.len() == span.len as usize).then(|| body.clone())
    }

    fn held(&self) -> MutexGuard<'_, State> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        self.set_limit(0);
    }
}

/// Calls `each` for every body, which is the part after a header with a nonzero length. Padding is
/// skipped, since it is never read.
fn each_body(mut offset: u64, parts: &[Bytes], mut each: impl FnMut(u64, &RecordHeader, &Bytes)) {
    let mut before: Option<RecordHeader> = None;
    for part in parts {
        if let Some(header) = before.take() {
            if header.kind != Kind::Padding {
                each(offset, &header, part);
            }
        } else {
            before = RecordHeader::parse(part).filter(|header| header.len > 0);
        }
        offset += part.len() as u64;
    }
}

#[cfg(test)]
mod tests {
    use kingbus_base::types::{Index, Term};
    use kingbus_log::RECORD_HEADER_LEN;

    use super::*;

    /// Returns the write parts for records with these bodies, and the bodies' spans.
    fn records(bodies: &[Bytes], mut at: u64) -> (Vec<Bytes>, Vec<Span>) {
        let segment = SegmentId(1);
        let (mut parts, mut spans) = (Vec::new(), Vec::new());
        for body in bodies {
            let header = RecordHeader {
                len: body.len() as u32,
                kind: Kind::Entry,
                entry_type: 0,
                segment,
                term: Term(1),
                index: Index(1),
                commit: Index(0),
                durable: 0,
                opening: 0,
                body_crc: crc32c::crc32c(body),
                previous: 0,
                offset: at,
            };
            parts.push(Bytes::copy_from_slice(&header.encode()));
            spans.push(Span {
                segment,
                offset: at + RECORD_HEADER_LEN,
                len: header.len,
            });
            at += header.record_len();
            if !body.is_empty() {
                let padding = header.record_len() - RECORD_HEADER_LEN - u64::from(header.len);
                parts.extend([body.clone(), Bytes::from(vec![0; padding as usize])]);
            }
        }
        (parts, spans)
    }

    #[test]
    fn bodies_are_found_by_their_spans() {
        let cache = Cache::new(1 << 20);
        let bodies = [
            Bytes::from_static(b"first"),
            Bytes::new(),
            Bytes::from_static(b"third"),
        ];
        let (parts, spans) = records(&bodies, 64);
        cache.write(SegmentId(1), 64, &parts);
        for n in [0, 2] {
            assert_eq!(cache.get(spans[n]), Some(Stored::new(bodies[n].clone())));
        }
        assert_eq!(cache.get(Span { len: 4, ..spans[2] }), None);
        assert_eq!(
            cache.get(Span {
                segment: SegmentId(2),
                ..spans[0]
            }),
            None
        );
    }

    #[test]
    fn only_written_bodies_are_evicted() {
        let cache = Cache::new(2500);
        let mut at = 64;
        let mut all = Vec::new();
        for n in 0..20u8 {
            let (parts, spans) = records(&[Bytes::from(vec![n; 1000])], at);
            cache.write(SegmentId(1), at, &parts);
            at += parts.iter().map(|part| part.len() as u64).sum::<u64>();
            all.push((parts, spans[0]));
        }
        assert!(all.iter().all(|(_, span)| cache.get(*span).is_some()));
        for (parts, _) in &all[..10] {
            cache.written(parts);
        }
        let here = |n: usize| cache.get(all[n].1).is_some();
        assert!((0..8).all(|n| !here(n)), "bounded");
        assert!((8..20).all(here), "the newest two, and what is not written");
    }
}
