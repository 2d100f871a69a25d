//! Fuzzes archive manifests, one per line, and what a node computes from them.

#![no_main]

use std::sync::Arc;

use kingbus_archive::{Inventory, Manifest, RetainedStart};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let lines = bytes.split(|byte| *byte == b'\n');
    let files = lines.flat_map(serde_json::from_slice::<Manifest>);
    let files = files.filter(|file| file.check(&file.object()).is_ok());
    let inventory = Inventory::new(files.map(Arc::new).collect());
    let _: u64 = inventory.files().iter().map(|file| file.bytes).sum();
    for file in inventory.files() {
        let start = RetainedStart {
            purged: file.before.to_set(),
            scn: file.scn_of(1),
            file: Some(file.name.clone()),
        };
        inventory.extend_start(&start);
        inventory.gaps(Some(&start));
        inventory.expired(&start, u64::MAX, 1);
    }
});
