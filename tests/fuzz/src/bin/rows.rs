//! Fuzzes the decoding of table maps, rows and JSON values. Every line must be valid JSON.

#![no_main]

use std::sync::Arc;

use kingbus_base::budget::Budget;
use kingbus_cdc::{Changes, StreamOptions, Unreadable};
use kingbus_rows::Format;

libfuzzer_sys::fuzz_target!(|file: &[u8]| {
    let formats = [Format::Kingbus, Format::Debezium, Format::Maxwell];
    let mut changes = Changes::new(StreamOptions {
        format: formats[file.len() % formats.len()],
        tolerant: true,
        history: Some(Arc::default()),
        share: Budget::new(64 << 20).share("fuzzer"),
        ..StreamOptions::default()
    });
    let mut lines = Vec::new();
    for mut event in kingbus_fuzz::events(file) {
        while !event.is_empty() || changes.has_more() {
            let mut out = Vec::new();
            event = &event[changes.take(event, &mut out).expect("it is tolerant")..];
            lines.append(&mut out);
        }
    }
    let (scn, text) = (0, "the end".to_owned());
    changes.put_error(&mut lines, &Unreadable { scn, text }.into());
    for line in str::from_utf8(&lines).expect("UTF-8").lines() {
        serde_json::from_str::<serde::de::IgnoredAny>(line).expect(line);
    }
});
