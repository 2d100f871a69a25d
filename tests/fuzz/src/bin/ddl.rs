//! Fuzzes the DDL parser, and the stored format of the schema history.

#![no_main]

use kingbus_schema::{History, Statement};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let _ = History::decode(bytes);
    let mut history = History::default();
    for (text, number) in String::from_utf8_lossy(bytes).split(';').zip(1..) {
        let statement = Statement {
            database: "d".into(),
            text: text.into(),
            ..Statement::default()
        };
        history.follow(number, &statement);
    }
    let encoded = history
        .encode(kingbus_base::version::Version::LAST)
        .expect("a small history");
    assert_eq!(History::decode(&encoded), Some(history));
});
