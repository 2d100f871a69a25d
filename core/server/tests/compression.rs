//! Tests clients that use protocol compression.

use bytes::BytesMut;
use kingbus_binlog::gtid::GtidSet;
use kingbus_protocol::auth::{Password, Plugin, scramble};
use kingbus_protocol::compression::{Method, pack, unpack};
use kingbus_server::{Greeting, Input};
use proptest::prelude::*;

use super::client::{Client, REPLICA_9_7, SCRAMBLE, greeting, packet, response};
use super::dumps::dump_command;
use super::logins::said;

const COMPRESS: u32 = 1 << 5;
const ZSTD: u32 = 1 << 26;
const METHODS: [Method; 2] = [Method::Zlib, Method::Zstd { level: 7 }];

/// Returns the greeting of a server that allows only these algorithms.
fn only(algorithms: &str) -> Greeting {
    Greeting {
        compression: algorithms.parse().expect("algorithms"),
        ..greeting()
    }
}

/// Returns a handshake response that ends with this compression level.
fn login(capabilities: u32, level: Option<u8>) -> Vec<u8> {
    let answer = scramble(Plugin::CachingSha2, &SCRAMBLE, &Password::new("repl"));
    let capabilities = REPLICA_9_7 | capabilities;
    let mut response = response(capabilities, 255, "repl", &answer, "caching_sha2_password");
    response.extend(level);
    response
}

fn login_by(method: Method) -> Vec<u8> {
    match method {
        Method::Zlib => login(COMPRESS, None),
        Method::Zstd { level } => login(ZSTD, Some(level)),
    }
}

/// Returns the server's reply to this handshake response, and the negotiated compression.
fn logged_in(greeting: Greeting, response: &[u8]) -> (String, Option<Method>) {
    let mut client = Client::connect(Ok(greeting), None);
    client.sent.clear();
    client.packet(1, response);
    (said(&mut client).concat(), client.session.compression())
}

fn compressed(method: Method, packets: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    pack(method, &mut 0, packets, &mut out);
    out
}

/// Returns the sequence IDs of the compressed packets, and their decompressed contents.
fn uncompressed(method: Method, stream: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let (mut input, mut plain) = (BytesMut::from(stream), BytesMut::new());
    let mut numbers = Vec::new();
    while let Some(&[_, _, _, number]) = input.first_chunk() {
        numbers.push(number);
        let taken = unpack(method, 1 << 24, &mut input, &mut plain);
        taken.expect("a whole one").expect("well formed");
    }
    (numbers, plain.to_vec())
}

#[test]
fn client_chooses_among_what_is_allowed() {
    for (capabilities, level, method) in [
        (0, None, None),
        (COMPRESS, None, Some(Method::Zlib)),
        (ZSTD, Some(1), Some(Method::Zstd { level: 1 })),
        (ZSTD | COMPRESS, Some(3), Some(Method::Zlib)),
    ] {
        let (text, chosen) = logged_in(greeting(), &login(capabilities, level));
        assert!(text.contains("OK affected=0"), "{text}");
        assert_eq!(chosen, method);
    }
    for (allowed, capabilities, method) in [
        ("zstd", 0, None),
        ("zstd", COMPRESS, None),
        ("zlib,uncompressed", ZSTD, Some(None)),
        ("zlib", COMPRESS | ZSTD, Some(Some(Method::Zlib))),
    ] {
        let (text, chosen) = logged_in(only(allowed), &login(capabilities, Some(3)));
        match method {
            Some(method) => assert_eq!(chosen, method, "{allowed}: {text}"),
            None => assert!(
                text.contains("ERR 3922 #HY000 \"Invalid compression algorithm 'uncompressed'.\""),
                "{allowed}: {text}"
            ),
        }
    }
}

#[test]
fn level_that_zstd_does_not_have_is_refused() {
    for level in [None, Some(0), Some(23)] {
        let (text, _) = logged_in(greeting(), &login(ZSTD, level));
        assert!(text.contains("ERR 3923 #HY000"), "{text}");
    }
}

#[test]
fn greeting_offers_what_is_allowed() {
    for (allowed, capabilities) in [
        ("zlib,zstd,uncompressed", COMPRESS | ZSTD),
        ("uncompressed", 0),
        ("zstd", ZSTD),
    ] {
        let mut client = Client::connect(Ok(only(allowed)), None);
        let caps = format!("caps={:#010x}", 0x093f_a20d | capabilities);
        assert!(said(&mut client)[0].contains(&caps), "{allowed}");
    }
}

/// Runs some statements and a dump of a few events through to its end.
fn converse(method: Option<Method>, cut: usize) -> Vec<u8> {
    let mut client = Client::connect(Ok(greeting()), None);
    let login = method.map_or_else(|| login(0, None), login_by);
    client.packet(1, &login);
    client.sent.clear();
    let mut all = Vec::new();
    for command in [
        b"\x03\0\x01SELECT @@GLOBAL.SERVER_ID, @@GLOBAL.SERVER_UUID, @@GLOBAL.GTID_MODE".to_vec(),
        b"\x03\0\x01SET @source_binlog_checksum = 'CRC32'".to_vec(),
        dump_command(0, 9, &GtidSet::new()),
    ] {
        let packets = packet(0, &command);
        let stream = method.map_or_else(|| packets.clone(), |m| compressed(m, &packets));
        for piece in stream.chunks(cut) {
            client.bytes(piece);
        }
        take(&mut client, method, &mut all);
    }
    assert!(client.dump.is_some());
    for len in [40, 300] {
        let mut room = vec![0; 1000];
        let events = [super::framing::event(len), super::framing::event(20)].concat();
        let framed = client.session.frame(&events, &mut room);
        match method {
            Some(_) => client
                .session
                .pack(&room[..framed.filled], &mut client.sent),
            None => client.sent.extend_from_slice(&room[..framed.filled]),
        }
        take(&mut client, method, &mut all);
    }
    client.step(Input::Eof);
    take(&mut client, method, &mut all);
    all
}

/// Takes the server's pending output. With compression it is a single compressed packet, and the
/// first packet inside has the same sequence ID.
fn take(client: &mut Client, method: Option<Method>, all: &mut Vec<u8>) {
    let sent = std::mem::take(&mut client.sent);
    let Some(method) = method else {
        return all.extend(without_numbers(&sent));
    };
    let (numbers, packets) = uncompressed(method, &sent);
    assert_eq!(numbers, packets.get(3).copied().as_slice());
    all.extend(without_numbers(&packets));
}

fn without_numbers(mut packets: &[u8]) -> Vec<u8> {
    let mut all = Vec::new();
    while let &[len0, len1, len2, _, ..] = packets {
        let len = 4 + u32::from_le_bytes([len0, len1, len2, 0]) as usize;
        all.extend_from_slice(&packets[4..len]);
        packets = &packets[len..];
    }
    all
}

#[test]
fn compressed_conversation_is_the_same() {
    let plain = converse(None, usize::MAX);
    for method in METHODS {
        for cut in [1, 5, usize::MAX] {
            assert!(converse(Some(method), cut) == plain, "{method:?}, {cut}");
        }
    }
}

#[test]
fn long_event_goes_in_few_compressed_packets() {
    for method in METHODS {
        let mut client = Client::connect(Ok(greeting()), None);
        client.packet(1, &login_by(method));
        for command in [
            &b"\x03\0\x01SET @source_binlog_checksum = 'CRC32'"[..],
            &dump_command(0, 9, &GtidSet::new()),
        ] {
            client.bytes(&compressed(method, &packet(0, command)));
        }
        let (event, mut room, mut sent) = (super::framing::event(20 << 20), [0; 1000], Vec::new());
        for mut rest in event.chunks(1 << 20) {
            while !rest.is_empty() {
                let framed = client.session.frame(rest, &mut room);
                client.session.pack(&room[..framed.filled], &mut sent);
                client.session.pack(framed.direct, &mut sent);
                rest = framed.rest;
            }
        }
        let (numbers, packets) = uncompressed(method, &sent);
        assert!(numbers.len() < 48, "{}", numbers.len());
        assert!(without_numbers(&packets)[1..] == event);
    }
}

#[test]
fn malformed_compressed_packet_ends_the_connection_with_an_error() {
    for method in METHODS {
        let mut client = Client::connect(Ok(greeting()), None);
        client.packet(1, &login_by(method));
        client.sent.clear();
        client.bytes(&[5, 0, 0, 0, 90, 0, 0, 1, 2, 3, 4, 5]);
        let (numbers, packets) = uncompressed(method, &client.sent);
        assert_eq!(numbers, [1]);
        let text = String::from_utf8_lossy(&packets[8..]);
        assert_eq!(text, "08S01Couldn't uncompress communication packet");
        assert!(client.closed.is_some());
    }
}

proptest! {
    #[test]
    fn arbitrary_bytes_after_login_are_handled_safely(
        by_zstd: bool,
        stream in prop::collection::vec(any::<u8>(), 0..300),
        len in 0_u8..60,
    ) {
        let method = METHODS[usize::from(by_zstd)];
        let mut client = Client::connect(Ok(greeting()), None);
        client.packet(1, &login_by(method));
        client.bytes(&compressed(method, &stream));
        client.bytes(&[&[len, 0, 0, 0, 80, 0, 0], &stream[..]].concat());
        prop_assert!(client.session.is_logged_in() || client.closed.is_some());
    }
}
