//! Splits a batch so that no partition has more records queued than fit in one request.
//!
//! An idempotent librdkafka producer sends one large request at a time to a partition. While another is
//! ready, its broker thread polls without sleeping, which takes a whole core for each round trip.

use std::collections::BTreeMap;

use crate::{Partition, Record};

/// The most that a record's framing takes in a request.
const FRAMING_BYTES: usize = 64;

/// Returns how many of these records to queue before waiting for their responses. `partitions` has the count
/// of a topic, if that is known.
pub fn round_len(
    records: &[Record],
    request_bytes: usize,
    partitions: impl Fn(&str) -> Option<u32>,
) -> usize {
    let mut room = BTreeMap::new();
    for (index, record) in records.iter().enumerate() {
        let topic = &*record.route.topic;
        let room = room
            .entry(topic)
            .or_insert_with(|| match partitions(topic) {
                _ if record.key.is_empty() || record.route.partition != Partition::ByKey => {
                    request_bytes
                }
                Some(0 | 1) => request_bytes,
                // Keys are not spread exactly evenly.
                Some(count) => request_bytes / 10 * 9 * count as usize,
                None => usize::MAX,
            });
        match room.checked_sub(record.bytes() + FRAMING_BYTES) {
            Some(left) => *room = left,
            None => return index.max(1),
        }
    }
    records.len()
}

#[test]
fn round_ends_where_a_partition_would_need_a_second_request() {
    let record = |topic: &str| Record {
        route: std::sync::Arc::new(crate::Route {
            topic: topic.to_owned(),
            table: Default::default(),
            partition: Partition::ByKey,
            is_dead_letter: false,
            rejection: None,
        }),
        kind: crate::RecordKind::Upsert,
        scn: Default::default(),
        id: String::new(),
        key: vec![0; 100 - FRAMING_BYTES].into(),
        value: Default::default(),
        avro_schema: None,
        headers: None,
    };
    let records = Vec::from_iter(["a", "b"].repeat(50).into_iter().map(record));
    for (request_bytes, partitions, len) in [
        (1_000, Some(1), 20),
        (1_000, Some(2), 36),
        (1_000, None, 100),
        (9, Some(1), 1),
    ] {
        assert_eq!(round_len(&records, request_bytes, |_| partitions), len);
    }
}
