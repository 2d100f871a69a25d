//! Converts messages, and reads them back with `apache-avro`.

use std::sync::Arc;

use apache_avro::Schema;
use apache_avro::reader::datum::GenericDatumReader;
use kingbus_avro::registry::Registration;
use kingbus_avro::{Converted, Converter, Error, Part, avro_schema};
use kingbus_binlog::scn::Scn;
use kingbus_sink::{AvroNames, Config, Partition, Record, RecordKind, Route};
use proptest::prelude::*;
use serde_json::{Value, json};

struct Sink {
    converter: Converter,
    /// By ID.
    registered: Vec<Registration>,
}

impl Sink {
    fn new(topic: Option<&str>) -> Sink {
        Sink::with(json!({ "kafka": "broker:1", "topic": topic }))
    }

    fn with(settings: serde_json::Value) -> Sink {
        let settings = serde_json::from_value(settings);
        let config = Config::new("s", settings.expect("settings")).expect("valid");
        Sink {
            converter: Converter::new(&config),
            registered: Vec::new(),
        }
    }

    fn round_trip(&mut self, record: &Record) -> Result<Value, Error> {
        while let Converted::NeedsId(new) = self.converter.convert(record, Part::Value)? {
            self.converter.set_id(&new, self.registered.len() as u32);
            self.registered.push(new);
        }
        let Converted::Message(message) = self.converter.convert(record, Part::Value)? else {
            panic!("not converted");
        };
        let (header, mut datum) = message.split_at(5);
        assert_eq!(header[..4], [0; 4]);
        let schema = &self.registered[usize::from(header[4])].schema;
        let schema = Schema::parse_str(schema).expect("a valid schema");
        let reader = GenericDatumReader::builder(&schema)
            .build()
            .expect("a reader");
        let value = reader.read_value(&mut datum).expect("a valid datum");
        assert!(datum.is_empty());
        Ok(value.try_into().expect("JSON"))
    }
}

pub(crate) fn record(value: impl Into<Vec<u8>>) -> Record {
    Record {
        route: Arc::new(Route {
            topic: "topic".into(),
            table: Arc::new(("d".into(), "a/b".into())),
            partition: Partition::ByKey,
            is_dead_letter: false,
            rejection: None,
        }),
        kind: RecordKind::Upsert,
        scn: Scn(1),
        id: "1/1".into(),
        key: Default::default(),
        value: value.into().into(),
        avro_schema: None,
        headers: None,
    }
}

fn row(fields: Value, payload: Value) -> Record {
    let schema = json!({ "type": "struct", "name": "s.1-d..Value", "fields": fields });
    record(format!(r#"{{"schema":{schema},"payload":{payload}}}"#))
}

/// Returns a row with the single field `f`.
fn single(mut schema: Value, value: Value) -> Record {
    schema["field"] = "f".into();
    row(json!([schema]), json!({ "f": value }))
}

fn with_columns(names: &[&str]) -> Result<Value, Error> {
    let fields = names
        .iter()
        .map(|name| json!({ "type": "string", "field": name }));
    let payload = names.iter().map(|&name| (name, name));
    Sink::new(None).round_trip(&row(fields.collect(), payload.collect()))
}

#[test]
fn schema_has_the_attributes_of_confluents_converter_in_its_order() {
    let image = r#""type":"struct","optional":true,"name":"s.d.t.Value","fields":[
        {"field":"id","type":"int32"},
        {"field":"n","type":"int16","optional":true,"default":5},
        {"field":"price","type":"bytes","name":"org.apache.kafka.connect.data.Decimal","version":1,
         "parameters":{"scale":"2","connect.decimal.precision":"9"},"default":"AP8="}]"#;
    let connect = format!(
        r#"{{"type":"struct","name":"s.d.t.Envelope","version":2,
            "fields":[{{"field":"before",{image}}},{{"field":"after",{image}}}]}}"#
    );
    let expected = r#"{"type":"record","name":"Envelope","namespace":"s.d.t","fields":[
        {"name":"before","type":["null",{"type":"record","name":"Value","fields":[
            {"name":"id","type":"int"},
            {"name":"n","type":[{"type":"int","connect.default":5,"connect.type":"int16"},"null"],
             "default":5},
            {"name":"price","type":{"type":"bytes","scale":2,"precision":9,"connect.version":1,
             "connect.parameters":{"scale":"2","connect.decimal.precision":"9"},"connect.default":"\u0000ÿ",
             "connect.name":"org.apache.kafka.connect.data.Decimal","logicalType":"decimal"},
             "default":"\u0000ÿ"}
        ],"connect.name":"s.d.t.Value"}],"default":null},
        {"name":"after","type":["null","Value"],"default":null}
    ],"connect.version":2,"connect.name":"s.d.t.Envelope"}"#;
    let schema = avro_schema(connect.as_bytes(), AvroNames::Legacy).expect("valid");
    assert_eq!(schema, expected.replace([' ', '\n'], ""));
}

#[test]
fn values_survive_and_each_schema_is_registered_once() {
    let optional = json!({ "type": "int16", "optional": true });
    let with_default = json!({ "type": "int32", "optional": true, "default": 5 });
    let cases = [
        (json!({ "type": "boolean" }), json!([true, false])),
        (json!({ "type": "int64" }), json!([i64::MIN, i64::MAX])),
        (json!({ "type": "float" }), json!([-1.5, f32::MAX])),
        (json!({ "type": "string" }), json!(["", "null", "\"🐢\n"])),
        (
            json!({ "type": "array", "items": optional }),
            json!([[], [1, null]]),
        ),
        (
            json!({ "type": "map", "values": optional }),
            json!([{}, { "a": 1, "\"": null }]),
        ),
        (optional, json!([null, -1])),
        (with_default, json!([null, 7])),
    ];
    let mut sink = Sink::new(None);
    for index in 0..3 {
        for (schema, values) in &cases {
            let value = values.get(index).unwrap_or(&values[0]);
            let read = sink.round_trip(&single(schema.clone(), value.clone()));
            assert_eq!(read.expect("converted")["f"], *value);
        }
    }
    assert_eq!(sink.registered.len(), cases.len());
    assert_eq!(sink.registered[0].subject, "topic-value");
}

#[test]
fn values_are_adapted_to_their_type_or_refused() {
    let convert = |kind, value| Sink::new(None).round_trip(&single(json!({ "type": kind }), value));
    assert_eq!(
        convert("bytes", json!("AP8=")).expect("decoded")["f"],
        json!([0, 255])
    );
    assert!(matches!(convert("int32", Value::Null), Err(Error::Missing { path }) if path == "f"));
    assert!(matches!(
        convert("int32", json!(u32::MAX)),
        Err(Error::WrongType { .. })
    ));
}

#[test]
fn colliding_names_are_escaped() {
    let read = with_columns(&["a b", "a_b", "1st", "x$", "名", "年"]).expect("converted");
    let expected = json!({
        "a_u0020b": "a b", "a_b": "a_b", "_1st": "1st", "x_": "x$", "_u540d": "名", "_u5e74": "年",
    });
    assert_eq!(read, expected);
}

#[test]
fn tables_in_one_topic_have_their_own_subjects() {
    let mut sink = Sink::new(Some("{prefix}.{table}"));
    sink.round_trip(&row(json!([]), json!({})))
        .expect("converted");
    assert_eq!(sink.registered[0].subject, "topic-d.a_u002fb-value");
}

#[test]
fn standard_names_are_those_of_confluents_strategies_and_belong_to_one_column() {
    let settings =
        json!({ "kafka": "b:1", "topic": "all", "avro_names": "standard", "markers": true });
    let mut sink = Sink::with(settings);
    let fields = json!([{ "field": "姓名", "type": "int32" }]);
    sink.round_trip(&row(fields, json!({ "姓名": 1 })))
        .expect("converted");
    let [by_topic, by_record] = &sink.registered[..] else {
        panic!("{:?}", sink.registered);
    };
    let schema = Schema::parse_str(&by_topic.schema).expect("valid");
    assert_eq!(by_topic.subject, "topic-value");
    assert_eq!(
        by_record.subject,
        format!("topic-{}", schema.name().expect("a record"))
    );
    assert!(by_topic.schema.contains("_u59d3_u540d"));
}

#[test]
fn missing_keys_and_dead_letters_are_unchanged() {
    let mut letter = record("{}");
    let mut converter = Sink::new(None).converter;
    assert!(matches!(
        converter.convert(&letter, Part::Key),
        Ok(Converted::Unchanged)
    ));
    Arc::get_mut(&mut letter.route)
        .expect("not shared")
        .is_dead_letter = true;
    assert!(matches!(
        converter.convert(&letter, Part::Value),
        Ok(Converted::Unchanged)
    ));
}

#[test]
fn ids_outlive_the_cache_of_schemas() {
    let mut sink = Sink::new(None);
    for letter in ["a", "b", "c", "a"] {
        let schema = json!({ "type": "int32", "doc": letter, "padding": letter.repeat(4 << 20) });
        sink.round_trip(&single(schema, json!(1)))
            .expect("converted");
    }
    assert_eq!(sink.registered.len(), 3);
}

proptest! {
    #[test]
    fn doubles_keep_every_bit(number in prop::num::f64::NORMAL | prop::num::f64::SUBNORMAL) {
        let read = Sink::new(None).round_trip(&single(json!({ "type": "double" }), json!(number)))?;
        prop_assert_eq!(read["f"].as_f64(), Some(number));
    }

    #[test]
    fn columns_get_distinct_names(names in prop::collection::btree_set("([_1 ä]|u0020){1,3}", 0..30)) {
        let read = with_columns(&names.iter().map(String::as_str).collect::<Vec<_>>())?;
        prop_assert_eq!(read.as_object().map(|fields| fields.len()), Some(names.len()));
    }

    #[test]
    fn corrupt_message_does_not_panic(at: prop::sample::Index, byte: u8) {
        let schema = json!({ "type": "array", "items": { "type": "bytes" } });
        let mut message = single(schema, json!(["AP8="])).value.to_vec();
        *at.get_mut(&mut message) = byte;
        let _ = Sink::new(None).round_trip(&record(message));
    }
}
