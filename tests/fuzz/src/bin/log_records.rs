//! Fuzzes the stored formats: segment and record headers, entry bodies and index items.

#![no_main]

use kingbus_base::version::Version;
use kingbus_log::chunk::Chunk;
use kingbus_log::state::base::Base;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::index::{BinlogFile, Checkpoint, Row};
use kingbus_log::{LogStart, RecordHeader, SegmentHeader};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    if let Some(fields) = bytes.get(..60) {
        // A fuzzer does not guess checksums.
        let header = [fields, &crc32c::crc32c(fields).to_le_bytes()].concat();
        let _ = SegmentHeader::parse(&header);
        if let Some(record) = RecordHeader::parse(&header) {
            assert_eq!(RecordHeader::parse(&record.encode()), Some(record));
        }
    }
    let _ = Chunk::parse(bytes);
    let _ = Command::decode(bytes, Version::LAST);
    let _ = LogStart::decode(bytes, Version::LAST);
    let _ = Base::decode(bytes, Version::LAST);
    let _ = (
        Row::decode(bytes),
        BinlogFile::decode(bytes),
        Checkpoint::decode(bytes),
    );
});
