//! Fuzzes the parsers of binlog events and files, and SHOW BINLOG EVENTS.

#![no_main]

use kingbus_archive::{FileScanner, Import, TextSearch};
use kingbus_base::types::Epoch;
use kingbus_binlog::event::listing::Listing;
use kingbus_binlog::event::{self, Checksum, GtidEvent, Heartbeat, Query, Rotate};
use kingbus_binlog::gtid::GtidSet;

libfuzzer_sys::fuzz_target!(|file: &[u8]| {
    let mut listing = Listing::default();
    for event in kingbus_fuzz::events(file) {
        listing.describe(event);
        listing.inside(event).take(1_000).for_each(drop);
        for checksum in [Checksum::None, Checksum::Crc32] {
            let _ = Rotate::parse(event, checksum);
            let _ = GtidEvent::parse(event, checksum);
            let _ = Heartbeat::parse(event, checksum);
            let _ = Query::parse(event, checksum);
            let _ = event::parse_previous_gtids(event, checksum);
        }
    }
    let _ = FileScanner::verifying().take(file);
    let _ = TextSearch::new("drop").take(file, drop);
    let mut import = Import::new(Epoch(1), GtidSet::new(), None);
    let _ = import
        .begin("binlog.000001", true)
        .and_then(|()| import.take(file));
});
