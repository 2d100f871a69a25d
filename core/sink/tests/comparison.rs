//! Tests which rows a comparison sends and deletes.

use std::sync::Arc;

use bytes::Bytes;
use kingbus_api::sink_tables::TopicDifferences;
use kingbus_binlog::scn::Scn;
use kingbus_schema::filter::TableRules;
use kingbus_sink::comparison::{
    Comparison, HiddenColumns, JsonCodec, Purpose, Request, SINK_HEADER, Stamp, TopicRecord,
};
use kingbus_sink::{Partition, Record, RecordKind, Route};
use serde_json::{Value, json};

const SINK: &str = "0000000000000001";
const NOW: Stamp = Stamp {
    scn: Scn(9),
    unix_us: 0,
};

/// It has one partition.
#[derive(Default)]
pub(crate) struct Topic(Vec<TopicRecord>);

impl Topic {
    pub(crate) fn of<'a>(records: impl IntoIterator<Item = &'a Record>) -> Topic {
        let mut topic = Topic::default();
        for record in records {
            topic.append(record.key.clone(), record.value.clone(), sink_of(record));
        }
        topic
    }

    pub(crate) fn sink_id(record: &Record) -> u64 {
        let header = sink_of(record).expect("it names its sink");
        u64::from_str_radix(str::from_utf8(&header[..16]).expect("text"), 16).expect("a number")
    }

    /// Returns the keys that it has sent, the deletes last.
    pub(crate) fn repair(
        &mut self,
        request: &Request,
        mut records: Vec<Record>,
    ) -> (Vec<Bytes>, TopicDifferences) {
        let mut comparison = self.load(request);
        comparison
            .filter(&mut records, &JsonCodec)
            .expect("filtered");
        let deletes = comparison
            .sweep(&self.0, &JsonCodec, NOW, None)
            .expect("swept");
        let upserts = records.into_iter().map(|record| (record.key, record.value));
        let sent =
            Vec::from_iter(upserts.chain(deletes.into_iter().map(|one| (one.key, one.value))));
        for (key, value) in &sent {
            self.append(
                key.clone(),
                value.clone(),
                Some(format!("{:016x}", request.sink_id).into()),
            );
        }
        let keys = sent.into_iter().map(|(key, _)| key).collect();
        (
            keys,
            comparison.finish().expect("it has found all leftovers"),
        )
    }

    fn load(&self, request: &Request) -> Comparison {
        let mut comparison = Comparison::new(request.clone(), 0, Box::new(Vec::new()));
        comparison.start_load(1);
        comparison.load(&self.0, &JsonCodec).expect("loaded");
        comparison.end_load(false);
        comparison
    }

    fn append(&mut self, key: Bytes, value: Bytes, sink: Option<Bytes>) {
        let offset = self.0.len() as i64;
        self.0.push(TopicRecord {
            partition: 0,
            offset,
            key,
            value,
            sink,
            id: Some("1/1".into()),
        });
    }
}

pub(crate) fn as_reads<'a>(records: impl IntoIterator<Item = &'a Record>) -> Vec<Record> {
    let read = |record: &Record| Record {
        kind: RecordKind::Read,
        ..record.clone()
    };
    records.into_iter().map(read).collect()
}

fn sink_of(record: &Record) -> Option<Bytes> {
    let mut headers = record.headers.as_deref()?.iter();
    headers.find_map(|(name, value)| (*name == SINK_HEADER).then(|| value.clone()))
}

fn request(purpose: Purpose) -> Request {
    Request {
        table: Arc::new(("d".to_owned(), "t".to_owned())),
        topic: "topic".to_owned(),
        sink_id: 1,
        purpose,
    }
}

fn key(id: i32) -> Bytes {
    json!({ "id": id }).to_string().into()
}

fn row(id: i32, after: Value) -> Record {
    let Request { table, topic, .. } = request(Purpose::Repair);
    let value = json!({
        "scn": 1, "gtid": "g", "database": "d", "table": "t", "op": "insert", "after": after,
    });
    Record {
        route: Arc::new(Route {
            topic,
            table,
            partition: Partition::ByKey,
            is_dead_letter: false,
            rejection: None,
        }),
        kind: RecordKind::Upsert,
        scn: Scn(1),
        id: String::new(),
        key: key(id),
        value: value.to_string().into(),
        avro_schema: None,
        headers: Some(Arc::new([(SINK_HEADER.into(), SINK.into())])),
    }
}

fn v(id: i32, value: i32) -> Record {
    row(id, json!({ "id": id, "v": value }))
}

#[test]
fn only_differences_are_sent_and_a_delete_has_the_last_row() {
    let mut topic = Topic::of(&[v(1, 0), v(2, 0), v(3, 0), v(3, 7), v(1, 1)]);
    let with_new_column = row(1, json!({ "new": null, "v": 1, "id": 1 }));
    let table = as_reads(&[with_new_column, v(2, 2), v(4, 4)]);
    let (sent, found) = topic.repair(&request(Purpose::Repair), table.clone());
    assert_eq!(sent, [2, 4, 3].map(key));
    assert_eq!(
        [found.rows, found.missing, found.different, found.leftover],
        [3, 1, 1, 1]
    );
    let delete: Value = serde_json::from_slice(&topic.0.last().expect("sent").value).expect("JSON");
    let before = json!({ "id": 3, "v": 7 });
    assert_eq!(
        delete,
        json!({ "scn": 9, "database": "d", "table": "t", "op": "delete", "before": before })
    );

    assert_eq!(
        topic
            .repair(&request(Purpose::Repair), table.clone())
            .0
            .len(),
        0
    );
    assert_eq!(topic.repair(&request(Purpose::Snapshot), table).0.len(), 3);
}

#[test]
fn rows_without_a_key_are_deleted_only_while_their_table_is_unused() {
    let keyless = |id| Record {
        key: Bytes::new(),
        ..v(id, 0)
    };
    let mut topic = Topic::of(&[keyless(1), keyless(1), keyless(2), v(3, 0)]);
    let request = request(Purpose::Repair);
    for record in [keyless(1), v(1, 0)] {
        assert!(
            topic
                .load(&request)
                .filter(&mut vec![record], &JsonCodec)
                .is_err()
        );
    }
    let (sent, found) = topic.repair(&request, Vec::new());
    assert_eq!(sent, [Bytes::new(), Bytes::new(), Bytes::new(), key(3)]);
    assert_eq!((found.leftover, found.undeletable), (4, 0));
}

#[test]
fn only_keys_that_this_sink_wrote_for_this_table_are_deleted() {
    let mut topic = Topic::of(&[v(1, 0), v(2, 0)]);
    topic.append(key(2), v(2, 0).value, Some("another".into()));
    topic.append(key(3), v(3, 0).value, None);
    topic.append(key(4), v(4, 0).value, None);
    let other_table =
        json!({ "database": "d", "table": "u", "op": "insert", "after": { "id": 5 } });
    topic.append(key(5), other_table.to_string().into(), Some(SINK.into()));
    let (sent, found) = topic.repair(&request(Purpose::Repair), as_reads(&[v(4, 0)]));
    // Sending row 4 again makes it the sink's own.
    assert_eq!(sent, [4, 1].map(key));
    assert_eq!([found.leftover, found.undeletable], [2, 1]);
}

#[test]
fn rows_are_sent_again_after_the_deletes_of_their_earlier_keys() {
    let wider = Record {
        key: r#"{"id":1,"v":0}"#.into(),
        ..v(1, 0)
    };
    let mut topic = Topic::of(&[v(1, 0)]);
    for expected in [
        vec![wider.key.clone(), key(1)],
        vec![wider.key.clone()],
        Vec::new(),
    ] {
        let (sent, found) = topic.repair(&request(Purpose::Repair), as_reads([&wider]));
        assert_eq!((sent, found.undeletable), (expected, 0));
    }
}

#[test]
fn key_that_is_written_at_any_step_is_not_deleted() {
    let topic = Topic::of(&[1, 2, 3, 4, 5].map(|id| v(id, 0)));
    let mut comparison = Comparison::new(request(Purpose::Repair), 0, Box::new(Vec::new()));
    let write = |comparison: &mut Comparison, id| {
        comparison
            .filter(&mut vec![v(id, 1)], &JsonCodec)
            .expect("filtered");
    };
    write(&mut comparison, 1);
    comparison.start_load(1);
    comparison.load(&topic.0[..2], &JsonCodec).expect("loaded");
    write(&mut comparison, 2);
    write(&mut comparison, 3);
    comparison.load(&topic.0[2..], &JsonCodec).expect("loaded");
    comparison.end_load(false);
    let found = comparison
        .sweep(&topic.0, &JsonCodec, NOW, None)
        .expect("swept");
    write(&mut comparison, 4);
    let mut deletes = Vec::from_iter(found.into_iter().map(|delete| Record {
        kind: RecordKind::Leftover,
        key: delete.key,
        value: delete.value,
        ..v(0, 0)
    }));
    comparison
        .filter(&mut deletes, &JsonCodec)
        .expect("filtered");
    assert_eq!(
        Vec::from_iter(deletes.into_iter().map(|one| one.key)),
        [key(5)]
    );
    comparison.finish().expect("it has found all leftovers");
}

#[test]
fn topic_that_expires_loses_its_leftovers_but_proves_nothing() {
    let topic = Topic::of(&[v(2, 0)]);
    for purpose in [Purpose::Repair, Purpose::Verification] {
        let mut comparison = topic.load(&request(purpose));
        comparison.end_load(true);
        comparison
            .filter(&mut as_reads(&[v(1, 0)]), &JsonCodec)
            .expect("filtered");
        let deletes = comparison
            .sweep(&topic.0, &JsonCodec, NOW, None)
            .expect("swept");
        assert_eq!(deletes[0].key, key(2));
        let found = comparison
            .finish()
            .ok()
            .map(|found| [found.missing, found.leftover]);
        assert_eq!(found, (purpose == Purpose::Verification).then_some([0, 1]));
        assert!(comparison.doubt().is_some());
    }
}

#[test]
fn row_that_changes_during_the_read_is_no_leftover() {
    let (sent, found) = Topic::of(&[v(1, 0)]).repair(&request(Purpose::Repair), vec![v(1, 1)]);
    assert_eq!((sent, found.leftover), (vec![key(1)], 0));
}

#[test]
fn repeated_batch_still_has_the_rows_that_differ() {
    let mut comparison = Topic::of(&[v(1, 0), v(2, 0)]).load(&request(Purpose::Repair));
    for _ in 0..2 {
        let mut batch = as_reads(&[v(1, 0), v(2, 2)]);
        comparison.filter(&mut batch, &JsonCodec).expect("filtered");
        assert_eq!(
            Vec::from_iter(batch.into_iter().map(|record| record.key)),
            [key(2)]
        );
    }
}

#[test]
fn row_that_an_end_marker_may_have_deleted_is_sent_again() {
    let mut topic = Topic::of(&[v(1, 0)]);
    let marker = json!({ "op": "snapshot-end", "database": "d", "table": "t" }).to_string();
    topic.append(marker.clone().into(), marker.into(), None);
    for count in [1, 0] {
        assert_eq!(
            topic
                .repair(&request(Purpose::Repair), as_reads(&[v(1, 0)]))
                .0
                .len(),
            count
        );
    }
}

#[test]
fn row_is_sent_again_after_the_delete_of_another_spelling_of_its_key() {
    let named = |name: &str| Record {
        key: json!({ "name": name }).to_string().into(),
        ..row(0, json!({ "name": name }))
    };
    let mut topic = Topic::of(&["bob", "ann", "Ann", "eve"].map(named));
    let table = as_reads(&["Bob", "ann", "Ann"].map(named));
    let mut comparison = topic.load(&request(Purpose::Repair));
    comparison
        .filter(&mut table.clone(), &JsonCodec)
        .expect("filtered");
    let deletes = comparison
        .sweep(&topic.0, &JsonCodec, NOW, None)
        .expect("swept");
    let have_others = deletes.iter().map(|delete| delete.may_delete_other_row);
    assert_eq!(Vec::from_iter(have_others), [true, false]);

    for expected in [&["Bob", "bob", "eve"][..], &["Bob"]] {
        let (sent, _) = topic.repair(&request(Purpose::Repair), table.clone());
        assert_eq!(
            sent,
            Vec::from_iter(expected.iter().map(|name| named(name).key))
        );
    }
}

fn under_rules(fingerprint: u64, record: Record) -> Record {
    let header = format!("{SINK}/{fingerprint:016x}");
    Record {
        headers: Some(Arc::new([(SINK_HEADER.into(), header.into())])),
        ..record
    }
}

fn hidden(may_hide_renamed: bool, visible: &str) -> HiddenColumns {
    HiddenColumns {
        rules: TableRules {
            fingerprint: 7,
            may_hide_renamed,
        },
        visible: vec![visible.to_owned()],
    }
}

#[test]
fn delete_omits_the_values_that_have_been_hidden() {
    let column = |name, optional| json!({ "field": name, "type": "string", "optional": optional });
    let columns =
        json!([{ "field": "id", "type": "int32" }, column("a", true), column("b", false)]);
    let row = json!({ "id": 1, "a": "secret", "b": "secret" });
    let debezium =
        json!({ "op": "u", "before": row, "after": row, "source": { "db": "d", "table": "t" } });
    let schema = json!({ "fields": [{ "field": "after", "fields": columns }] });
    let maxwell =
        json!({ "type": "update", "database": "d", "table": "t", "data": row, "old": row });
    for (value, pointer, expected) in [
        (debezium.clone(), "/before", json!({ "id": 1 })),
        (maxwell, "/data", json!({ "id": 1 })),
        (
            json!({ "schema": schema, "payload": debezium }),
            "/payload/before",
            json!({ "id": 1, "a": null, "b": "" }),
        ),
    ] {
        let mut topic = Topic::default();
        topic.append(key(1), value.to_string().into(), Some(SINK.into()));
        let mut comparison = topic.load(&request(Purpose::Repair));
        let deletes = comparison
            .sweep(&topic.0, &JsonCodec, NOW, Some(&hidden(false, "id")))
            .expect("swept");
        let delete: Value = serde_json::from_slice(&deletes[0].value).expect("JSON");
        assert_eq!(delete.pointer(pointer), Some(&expected));
        assert!(!delete.to_string().contains("secret"), "{delete}");
    }
}

#[test]
fn leftover_whose_key_may_be_hidden_is_neither_deleted_nor_shown() {
    let topic = Topic::of(&[
        v(1, 0),
        under_rules(6, v(2, 0)),
        under_rules(7, row(3, json!({ "id": 3, "tmp": 0 }))),
        under_rules(7, v(4, 0)),
    ]);
    for (may_hide_renamed, deleted) in [(false, &[3, 4][..]), (true, &[4])] {
        let mut comparison = topic.load(&request(Purpose::Repair));
        let mut table = as_reads(&[under_rules(7, v(5, 0))]);
        comparison.filter(&mut table, &JsonCodec).expect("filtered");
        let deletes = comparison
            .sweep(
                &topic.0,
                &JsonCodec,
                NOW,
                Some(&hidden(may_hide_renamed, "v")),
            )
            .expect("swept");
        let examples = comparison.finish().expect("complete").examples;
        for id in 1..=4 {
            let is_deleted = deletes.iter().any(|delete| delete.key == key(id));
            let is_shown = examples.iter().any(|example| example.key == key(id));
            assert_eq!([is_deleted, is_shown], [deleted.contains(&id); 2], "{id}");
        }
    }
}

#[test]
fn equal_row_under_earlier_rules_is_sent_again_but_is_no_difference() {
    let table = as_reads(&[1, 2].map(|id| under_rules(7, v(id, 0))));
    let topic = || Topic::of(&[under_rules(6, v(1, 0)), under_rules(7, v(2, 0))]);
    let (sent, _) = topic().repair(&request(Purpose::Repair), table.clone());
    assert_eq!(sent, [key(1)]);
    let (_, found) = topic().repair(&request(Purpose::Verification), table);
    assert_eq!(found.different, 0);
}
