//! Fuzzes the packets that a client sends, before and after its login.

#![no_main]

use kingbus_fuzz::Connection;

const COMPRESS: u32 = 1 << 5;
const QUERY_ATTRIBUTES: u32 = 1 << 27;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    Connection::greeted().packet(1, bytes);
    for capabilities in [0, COMPRESS, QUERY_ATTRIBUTES] {
        Connection::logged_in(capabilities).send(bytes);
    }
    let mut connection = Connection::logged_in(QUERY_ATTRIBUTES);
    connection.packet(0, b"\x16SELECT ?, ?");
    connection.packet(0, bytes);
});
