//! Fuzzes the text and binary formats of GTID sets, which must round-trip.

#![no_main]

use kingbus_binlog::gtid::{Gtid, GtidSet};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let text = String::from_utf8_lossy(bytes);
    let _ = text.parse::<Gtid>();
    for set in [text.parse(), GtidSet::decode(bytes)].into_iter().flatten() {
        assert_eq!(set.to_string().parse().as_ref(), Ok(&set));
        assert_eq!(GtidSet::decode(&set.encode()).as_ref(), Ok(&set));
        assert!(set.minus(&set).is_empty() && set.intersection(&set) == set);
    }
});
