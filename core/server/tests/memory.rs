//! Tests that a session keeps its memory within the budget, whatever its client sends.

use kingbus_base::budget::Budget;
use kingbus_binlog::gtid::{GtidSet, Tsid, Uuid};
use kingbus_protocol::auth::{Password, Plugin, scramble};
use kingbus_protocol::compression::{Method, pack, pack_long};
use kingbus_server::{Input, NodeReply, Output, RESPONSES_BYTES_MAX};

use super::client::{Client, NOW, PYMYSQL, SCRAMBLE, greeting, packet, response};
use super::dumps::dump_command;

const MIB: usize = 1 << 20;
const COMPRESS: u32 = 1 << 5;

fn logged_in(budget: &Budget, capabilities: u32) -> Client {
    let mut client = Client::connect(Ok(greeting()), None);
    client.session.set_budget(budget.clone());
    let answer = scramble(Plugin::CachingSha2, &SCRAMBLE, &Password::new("repl"));
    let login = response(capabilities, 255, "repl", &answer, "caching_sha2_password");
    client.packet(1, &login);
    client.sent.clear();
    client
}

fn query(sql: &str) -> Vec<u8> {
    packet(0, &[b"\x03", sql.as_bytes()].concat())
}

/// Passes bytes to the session without polling it.
fn receive(client: &mut Client, bytes: &[u8]) {
    let unix_time = NOW;
    client.session.step(Input::Received { bytes, unix_time });
}

#[track_caller]
fn assert_out_of_memory(client: &mut Client) {
    let (_, last) = client.take_packets().pop().expect("an error");
    let text = String::from_utf8_lossy(&last);
    assert!(
        last.starts_with(b"\xff\xca\x04#42000Out of client"),
        "{text}"
    );
}

#[test]
fn unfinished_requests_share_the_budget_and_leave_ordinary_clients_alone() {
    let budget = Budget::new(12 * MIB);
    let unfinished = [&[0, 0, 0xf0, 0, 0x1e][..], &vec![0; 3 * MIB]].concat();
    let mut clients = [(); 3].map(|()| logged_in(&budget, PYMYSQL));
    clients.iter_mut().for_each(|one| one.bytes(&unfinished));
    let closed = clients.each_ref().map(|one| one.closed.is_some());
    assert_eq!(closed, [false, false, true]);
    assert_out_of_memory(&mut clients[2]);

    budget.set_limit(0);
    let mut replica = logged_in(&budget, PYMYSQL);
    assert!(replica.query("SHOW VARIABLES").len() > 20);
    replica.query("SET @source_binlog_checksum = 'CRC32'");
    replica.packet(0, &dump_command(0, 9, &GtidSet::new()));
    assert!(replica.dump.is_some() && replica.closed.is_none());
    drop(clients);
    assert_eq!(budget.usage().used_bytes, 0);
}

#[test]
fn dump_keeps_its_gtid_set_reserved() {
    let (budget, mut set) = (Budget::new(12 * MIB), GtidSet::new());
    for number in 0..10_000_u128 {
        set.add_range(Tsid::untagged(Uuid(number.to_be_bytes())), 1, 5);
    }
    let mut clients = [(); 2].map(|()| logged_in(&budget, PYMYSQL));
    for client in &mut clients {
        client.query("SET @source_binlog_checksum = 'CRC32'");
        client.packet(0, &dump_command(0, 9, &set));
    }
    assert!(clients[0].dump.is_some() && budget.usage().used_bytes > 2 * set.memory_bytes());
    assert_out_of_memory(&mut clients[1]);
}

#[test]
fn result_that_does_not_fit_is_an_error_and_the_session_continues() {
    let budget = Budget::new(MIB);
    let mut client = logged_in(&budget, PYMYSQL);
    client.query(&format!("SET @a = '{}'", "x".repeat(4_000)));
    client.bytes(&query(&format!("SELECT {}", ["@a"; 250].join(","))));
    assert_out_of_memory(&mut client);
    assert_eq!(client.query("SELECT @a").len(), 5);
    assert_eq!(budget.usage().used_bytes, 0);
}

#[test]
fn pipelined_commands_wait_until_earlier_responses_are_polled() {
    let mut client = logged_in(&Budget::new(MIB), PYMYSQL);
    client.query(&format!("SET @a = '{}'", "x".repeat(4_000)));
    client.session.take_questions();
    receive(&mut client, &query("SELECT @a").repeat(1_000));
    let executed = client.session.take_questions() as usize;
    assert_eq!(executed, RESPONSES_BYTES_MAX.div_ceil(4_000));
    client.bytes(&[]);
    assert_eq!(client.take_packets().len(), 5 * 1_000);
}

#[test]
fn compressed_packets_are_expanded_one_at_a_time() {
    let budget = Budget::new(MIB);
    let mut client = logged_in(&budget, PYMYSQL | COMPRESS);
    let mut bytes = Vec::new();
    for sql in ["SHOW PROCESSLIST", "SELECT 1"] {
        pack(Method::Zlib, &mut 0, &query(sql), &mut bytes);
    }
    pack_long(Method::Zlib, &mut 0, &vec![3; 8 * MIB], &mut bytes);
    receive(&mut client, &bytes);
    assert!(matches!(client.session.poll(), Some(Output::Ask(_))));
    assert_eq!((client.session.poll(), budget.usage().denials), (None, 0));
    client.step(Input::NodeReply {
        told: NodeReply::Clients(Default::default()),
        unix_time: NOW,
    });
    assert_eq!(client.session.take_questions(), 2);
    let reason = client.closed.expect("the third packet is too large");
    assert!(reason.contains("client_memory"), "{reason}");
}

#[test]
fn prepared_statements_count_against_the_budget() {
    let budget = Budget::new(16 * MIB);
    let mut client = logged_in(&budget, PYMYSQL);
    let prepare = format!("\x16SELECT '{}'", "x".repeat(MIB / 2));
    client.packet(0, prepare.as_bytes());
    assert!((MIB / 4..MIB).contains(&budget.usage().used_bytes));
    client.packet(0, b"\x1f");
    assert_eq!(budget.usage().used_bytes, 0);
}

#[test]
fn long_file_name_is_refused() {
    let mut client = logged_in(&Budget::new(MIB), PYMYSQL);
    client.query("SET @source_binlog_checksum = 'CRC32'");
    let head = [0x12, 4, 0, 0, 0, 0, 0, 9, 0, 0, 0];
    client.packet(0, &[&head[..], &[b'x'; 513]].concat());
    assert!(client.dump.is_none() && client.closed.is_some());
}
