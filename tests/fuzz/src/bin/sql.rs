//! Fuzzes the SQL that the MySQL port answers, one statement per line.

#![no_main]

use kingbus_fuzz::Connection;

const COM_QUERY: u8 = 0x03;
const COM_STMT_PREPARE: u8 = 0x16;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let mut connection = Connection::logged_in(0);
    for statement in bytes.split(|byte| *byte == b'\n') {
        for command in [COM_QUERY, COM_STMT_PREPARE] {
            connection.packet(0, &[&[command], statement].concat());
        }
    }
});
