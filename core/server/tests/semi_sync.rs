//! Tests dumps to semi-sync replicas: which events request an acknowledgment, and how packets are
//! numbered.

use std::path::Path;

use bytes::BytesMut;
use kingbus_binlog::event::{Header, kind};
use kingbus_binlog::gtid::GtidSet;
use kingbus_protocol::packet::{Inbound, PACKET_BYTES_MAX, parse_header};
use kingbus_server::{Input, PACKETS_BUFFER_MIN};
use proptest::prelude::*;

use super::client::{Client, REPLICA_9_7, greeting, packet};
use super::dumps::dump_command;

/// A semi-sync replica that receives events and tracks sequence IDs as mysqld does.
struct Replica {
    client: Client,
    /// Bytes received but not yet read.
    sent: BytesMut,
    inbound: Option<Inbound>,
    /// Sequence ID of the next packet.
    next: u8,
    /// Each received event, and whether it requests an acknowledgment.
    got: Vec<(Vec<u8>, bool)>,
}

impl Replica {
    fn new() -> Replica {
        Replica::after("SET @rpl_semi_sync_replica = 1")
    }

    fn after(sql: &str) -> Replica {
        let mut client = Client::logged_in(REPLICA_9_7, greeting());
        let set = "SET @source_binlog_checksum = 'CRC32'";
        for sql in [set, sql] {
            client.packet(0, &[b"\x03\0\x01", sql.as_bytes()].concat());
        }
        client.packet(0, &dump_command(2, 9, &GtidSet::new()));
        assert!(client.dump.is_some());
        client.sent.clear();
        Replica {
            client,
            sent: BytesMut::new(),
            inbound: None,
            next: 1,
            got: Vec::new(),
        }
    }

    /// Receives events, framed through a buffer of `room` bytes.
    fn take(&mut self, mut events: &[u8], room: usize) {
        let mut room = vec![0; room];
        loop {
            let framed = self.client.session.frame(events, &mut room);
            self.sent.extend_from_slice(&room[..framed.filled]);
            self.sent.extend_from_slice(framed.direct);
            if framed.is_done() {
                return self.read();
            }
            events = framed.rest;
        }
    }

    fn read(&mut self) {
        loop {
            if self.inbound.is_none() {
                let Some((_, seq)) = parse_header(&self.sent) else {
                    return;
                };
                assert_eq!(seq, self.next, "mysqld takes no other number");
                self.inbound = Some(Inbound::new(1 << 27));
            }
            let inbound = self.inbound.as_mut().expect("made above");
            let Some(payload) = inbound.feed(&mut self.sent) else {
                return;
            };
            self.inbound = None;
            let payload = payload.expect("in order");
            self.next = payload.seq.wrapping_add(1);
            let [0, 0xef, asks @ (0 | 1), event @ ..] = &payload.bytes[..] else {
                panic!("it has no such header: {:?}", &payload.bytes[..3]);
            };
            self.got.push((event.to_vec(), *asks == 1));
            if *asks == 1 {
                // mysqld sends its acknowledgment with sequence ID 0, then expects 1.
                self.next = 1;
            }
        }
    }

    /// Returns the end positions of the events that request an acknowledgment.
    fn asked(&self) -> Vec<u32> {
        let asked = self.got.iter().filter(|(_, asks)| *asks);
        let heads = asked.map(|(event, _)| Header::parse(event).expect("an event"));
        heads.map(|head| head.next_position).collect()
    }

    fn events(&self) -> Vec<u8> {
        let events = self.got.iter().map(|(event, _)| event.as_slice());
        events.collect::<Vec<_>>().concat()
    }
}

/// Returns the events of a real file, without its magic number.
fn file(name: &str) -> Vec<u8> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../corpus")
        .join(name);
    let bytes = std::fs::read(path).expect("a binlog file");
    bytes[4..].to_vec()
}

/// Returns the end offset of each event in a stream.
fn ends(events: &[u8]) -> Vec<usize> {
    let mut ends = vec![0];
    while let Some(head) = Header::parse(&events[ends[ends.len() - 1]..]) {
        ends.push(ends[ends.len() - 1] + head.len as usize);
    }
    ends.split_off(1)
}

#[test]
fn each_transaction_that_comes_alone_is_asked_for() {
    for (name, expected) in [
        // DDL, rows and a tagged GTID, followed by a ROTATE or STOP.
        ("mysql-9.7/rotation/binlog.000001", vec![340, 539, 806]),
        ("mysql-9.7/rotation/binlog.000004", vec![466, 733]),
        (
            "mysql-9.7/tagged-gtids.binlog",
            vec![379, 620, 904, 1187, 1470, 1783, 2071, 2373, 2593],
        ),
        (
            "mysql-9.7/transaction-payload.binlog",
            vec![601, 811, 1033, 1213, 1460, 1841, 2098, 2385, 2642],
        ),
        // XA PREPARE and XA COMMIT are two transactions.
        (
            "mysql-9.7/xa.binlog",
            vec![379, 603, 1024, 1204, 1597, 1767, 2175],
        ),
    ] {
        let events = file(name);
        let mut replica = Replica::new();
        let mut from = 0;
        for to in ends(&events) {
            replica.take(&events[from..to], 1 << 16);
            from = to;
        }
        assert_eq!(replica.asked(), expected, "{name}");
        assert!(replica.events() == events);
    }
}

#[test]
fn of_several_transactions_the_last_is_asked_for() {
    for name in [
        "rotation/binlog.000001",
        "tagged-gtids.binlog",
        "no-checksum.binlog",
    ] {
        let events = file(&format!("mysql-9.7/{name}"));
        let last = ends(&events);
        let before_rotate = last[last.len() - 2] as u32 + 4;
        for room in [PACKETS_BUFFER_MIN, 200, 1 << 16] {
            let mut replica = Replica::new();
            replica.take(&events, room);
            assert_eq!(replica.asked(), [before_rotate], "{name}");
            assert!(replica.events() == events);
        }
    }
}

#[test]
fn long_event_that_ends_a_transaction_is_followed_by_number_1() {
    let begin = file("mysql-9.7/transaction-payload.binlog");
    // The format description, PREVIOUS_GTIDS, and a GTID.
    let begin = [&begin[..416], &begin[1209..1286]].concat();
    for len in [
        PACKET_BYTES_MAX - 4,
        PACKET_BYTES_MAX - 3,
        PACKET_BYTES_MAX - 2,
    ] {
        let mut payload = vec![7; len];
        let head = Header {
            kind: kind::TRANSACTION_PAYLOAD,
            len: len as u32,
            ..Header::default()
        };
        payload[..19].copy_from_slice(&head.encode());
        let mut replica = Replica::new();
        replica.take(&begin, 1 << 16);
        for piece in payload.chunks(1 << 20) {
            replica.take(piece, 1 << 16);
        }
        assert_eq!(replica.got.last().map(|(_, asks)| *asks), Some(true));
        replica.take(&begin[416..], 1 << 16);
        assert!(replica.events() == [&begin[..], &payload, &begin[416..]].concat());
    }
}

#[test]
fn acknowledgements_and_quit_are_handled() {
    let ack = |position: u64, file: &str| {
        packet(
            0,
            &[&[0xef], &position.to_le_bytes()[..], file.as_bytes()].concat(),
        )
    };
    for set in [
        "SET @rpl_semi_sync_replica = 1",
        "SET @rpl_semi_sync_slave= 1",
    ] {
        let mut replica = Replica::after(set);
        let client = &mut replica.client;
        client.bytes(&[ack(200, "binlog.000001"), ack(300, "binlog.000001")].concat());
        client.bytes(&ack(4, "binlog.000002")[..9]);
        client.bytes(&ack(4, "binlog.000002")[9..]);
        // An acknowledgment without a file name, and another command: both are ignored.
        client.bytes(&[ack(5, ""), packet(0, b"\x03SELECT 1")].concat());
        let expected = [("binlog.000001", 300), ("binlog.000002", 4)];
        let acknowledged = client.acknowledged.iter();
        let acknowledged: Vec<_> = acknowledged
            .map(|(file, at)| (file.as_str(), *at))
            .collect();
        assert_eq!(acknowledged, expected);
        client.bytes(&[ack(6, "binlog.000002"), packet(0, &[1])].concat());
        assert_eq!(client.closed.as_deref(), Some("client quit"));
        assert_eq!(client.sent, b"");
    }
}

#[test]
fn too_long_an_acknowledgement_ends_the_dump() {
    let mut replica = Replica::new();
    replica.client.bytes(&[0x0a, 2, 0, 0, 0xef]);
    assert!(replica.client.closed.is_some());
}

#[test]
fn who_does_not_ask_for_it_is_not_asked() {
    let events = file("mysql-9.7/rotation/binlog.000001");
    let mut client = Replica::after("SET @rpl_semi_sync_replica = 0").client;
    let mut room = vec![0; 1 << 16];
    let filled = client.session.frame(&events, &mut room).filled;
    assert_eq!(filled, events.len() + 5 * ends(&events).len());
}

#[test]
fn error_after_an_ack_request_has_sequence_id_1() {
    let events = file("mysql-9.7/rotation/binlog.000001");
    let mut replica = Replica::new();
    replica.take(&events, 1 << 16);
    let rotated = replica.next;
    replica.client.step(Input::Eof);
    assert_eq!(replica.client.take_packets()[0].0, rotated);

    let mut replica = Replica::new();
    let all = ends(&events);
    replica.take(&events[..all[all.len() - 2]], 1 << 16);
    assert_eq!(replica.next, 1);
    replica.client.step(Input::Eof);
    assert_eq!(replica.client.take_packets()[0].0, 1);
}

proptest! {
    /// Sequence IDs, bytes and headers are correct however the events are split.
    #[test]
    fn any_pieces_of_whole_events_come_over(
        file_name in prop::sample::select(vec!["statement", "row-types", "transaction-payload", "ddl"]),
        cuts in prop::collection::vec(any::<prop::sample::Index>(), 0..20),
        room in PACKETS_BUFFER_MIN..5000,
    ) {
        let events = file(&format!("mysql-9.7/{file_name}.binlog"));
        let all = ends(&events);
        let mut cuts: Vec<usize> = cuts.iter().map(|cut| all[cut.index(all.len())]).collect();
        cuts.sort_unstable();
        cuts.push(events.len());
        let mut replica = Replica::new();
        let mut from = 0;
        for to in cuts {
            replica.take(&events[from..to], room);
            from = to;
        }
        prop_assert!(replica.events() == events);
        prop_assert!(!replica.asked().is_empty());
    }
}
