//! Tests webhook sinks with a receiver that records its requests.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Instant;
use std::{fs, thread};

use base64::prelude::{BASE64_STANDARD, Engine};
use hmac::{Hmac, Mac};
use kingbus_harness::cdc::{self, Churn, Copy, Stage, lines};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::wait::{self, seconds};
use sha2::Sha256;

use super::{wait_delivered, words};

#[derive(Default)]
pub(crate) struct Receiver {
    /// The next responses, before it accepts requests.
    refusals: VecDeque<&'static str>,
    pub(super) requests: Vec<(Instant, BTreeMap<String, String>, String)>,
    pub(crate) accepted: String,
}

fn answer(mut stream: &TcpStream, receiver: &Mutex<Receiver>) -> io::Result<()> {
    let mut input = BufReader::new(stream);
    let head = input
        .by_ref()
        .lines()
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty());
    let head: BTreeMap<_, _> = head
        .filter_map(|line| {
            line.split_once(' ')
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
        })
        .collect();
    let mut body = vec![
        0;
        head.get("content-length:")
            .ok_or(io::ErrorKind::UnexpectedEof)?
            .parse()
            .expect("a length")
    ];
    input.read_exact(&mut body)?;
    let (body, mut receiver) = (
        String::from_utf8(body).expect("text"),
        receiver.lock().expect("no panic"),
    );
    if body.contains("malformed") {
        return write!(
            stream,
            "HTTP/1.1 422 No\r\nConnection: close\r\n\r\nv is `bad`,\ns3cret-token {}",
            head["POST"]
        );
    }
    if body.matches("slow").count() > 3 {
        drop(receiver);
        // It waits until the sink gives up.
        return input.read_to_end(&mut Vec::new()).map(drop);
    }
    let status = receiver.refusals.pop_front().unwrap_or_else(|| {
        receiver.accepted += &body;
        "200 OK"
    });
    receiver.requests.push((Instant::now(), head, body));
    write!(
        stream,
        "HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
    )
}

pub(crate) fn listen(refusals: VecDeque<&'static str>) -> (SocketAddr, Arc<Mutex<Receiver>>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let receiver = Arc::new(Mutex::new(Receiver {
        refusals,
        ..Receiver::default()
    }));
    let shared = receiver.clone();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let shared = shared.clone();
            thread::spawn(move || answer(&stream, &shared));
        }
    });
    (address, receiver)
}

fn sign(key: &[u8], text: &str) -> Vec<u8> {
    let signer = Hmac::<Sha256>::new_from_slice(key).expect("a key");
    signer.chain_update(text).finalize().into_bytes().to_vec()
}

#[test]
fn snapshot_gets_past_a_timeout_and_a_rejected_row_and_headers_stay_secret() {
    let stage = Stage::start("webhook-obstacles", 1, Versions::all(Version::V8_0), &[]);
    let node = stage.node();
    let (address, receiver) = listen(VecDeque::new());
    stage.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.t (id SERIAL, v TEXT)",
        &format!(
            "INSERT INTO d.t (v) VALUES {}('malformed'), ('last')",
            "('slow'), ".repeat(8)
        ),
    ]);
    let headers = stage.scratch.path().join("headers");
    fs::write(&headers, "X-Tenant: 7\r\n").expect("written");
    node.succeeds(&words(&format!(
        "sinks add w --url http://{address}/s3cret --tables d.t --snapshot --timeout 1s --batch-size 8 \
         --header X-Key:s3cret-token --header @{}",
        headers.display()
    )));
    let shown = node.wait_output(&words("sinks show w"), "`kingbus sinks skip w`");
    assert!(
        shown.contains("422 (v is 'bad', (hidden) (hidden) HTTP/1.1)"),
        "{shown}"
    );
    assert!(!(shown + &node.log()).contains("s3cret"));
    node.refuses(
        &words("sinks set w --url http://127.0.0.1:1/"),
        "never sent to another address",
    );
    node.succeeds(&words("sinks skip w"));
    wait_delivered(node, "w");
    let replicas = node.status().expect("a status")["replicas"].to_string();
    assert!(!replicas.contains("sink"), "{replicas}");
    node.wait_output(
        &words("sinks show w"),
        "d.t: stale because the destination rejected a row",
    );
    let Receiver {
        requests, accepted, ..
    } = &*receiver.lock().expect("no panic");
    let keys = BTreeSet::from_iter(
        lines(accepted)
            .iter()
            .filter_map(|line| line["key"]["id"].as_u64()),
    );
    assert_eq!(Vec::from_iter(keys), [1, 2, 3, 4, 5, 6, 7, 8, 10]);
    assert!(
        requests
            .iter()
            .all(|(_, head, _)| head["x-key:"] == "s3cret-token" && head["x-tenant:"] == "7")
    );
}

#[test]
fn signed_batches_are_retried_and_outlive_a_frozen_node() {
    let mut stage = Stage::start("webhook", 3, Versions::all(Version::V8_4), &[]);
    cdc::create_tables(&stage.source, 200);
    let refusals = [
        "429 Busy\r\nRetry-After: 2",
        "307 Moved\r\nLocation: /other",
        "500 Oops",
    ]
    .into();
    let (address, receiver) = listen(refusals);
    let wait_requests = |more| {
        let count = || receiver.lock().expect("no panic").requests.len();
        let wanted = count() + more;
        wait::until("requests arrive", || (count() >= wanted).then_some(()));
    };
    let churn = Churn::start(vec![stage.source.port()]);
    let added = stage.node().succeeds(&words(&format!(
        "sinks add w --url http://{address}/hook?t0ken --tables k.* --snapshot"
    )));
    let secret = *words(&added).last().expect("a secret");
    wait_requests(20);
    let leader = stage.cluster.leader();
    stage.cluster.nodes[leader].process().freeze();
    wait_requests(20);
    stage.cluster.nodes[leader].process().thaw();
    stage.cluster.wait_serving();
    drop(churn);
    stage.catch_up();
    let node = &stage.cluster.nodes[stage.cluster.leader()];
    wait_delivered(node, "w");
    node.succeeds(&words("sinks pause w"));
    let shown = node.wait_output(&words("sinks show w"), "paused") + &node.succeeds(&["events"]);
    stage.run(&["DELETE FROM k.bytes"]);
    node.succeeds(&words("sinks resume w"));
    wait::until("the copy is right", || {
        let copy = Copy::of(&lines(&receiver.lock().expect("no panic").accepted));
        copy.differences(&stage.source).is_empty().then_some(())
    });

    let Receiver { requests, .. } = &*receiver.lock().expect("no panic");
    assert!(requests[1].0 - requests[0].0 >= seconds(2) && requests[0].2 == requests[3].2);
    let id = |at: usize| &requests[at].1["webhook-id:"];
    assert!(id(0) == id(3) && id(3) != id(4));
    for (_, head, body) in requests {
        assert_eq!(head["POST"], "/hook?t0ken HTTP/1.1");
        let (time, signature) = head["kingbus-signature:"][2..]
            .split_once(",v1=")
            .expect("two parts");
        let expected = sign(secret.as_bytes(), &format!("{time}.{body}"));
        assert_eq!(signature, hex::encode(expected));
        let key = BASE64_STANDARD.decode(secret).expect("base64");
        let signed = format!(
            "{}.{}.{body}",
            head["webhook-id:"], head["webhook-timestamp:"]
        );
        let expected = BASE64_STANDARD.encode(sign(&key, &signed));
        assert_eq!(head["webhook-signature:"], format!("v1,{expected}"));
        assert!(body.lines().all(|line| line.starts_with(r#"{"id":""#)));
    }
    let mut stored = Vec::new();
    for segment in fs::read_dir(node.data().join("log"))
        .expect("a directory")
        .flatten()
    {
        fs::File::open(segment.path())
            .and_then(|file| file.take(1 << 20).read_to_end(&mut stored))
            .ok();
    }
    let visible = shown + &node.log() + &String::from_utf8_lossy(&stored);
    assert!(!stored.is_empty() && !visible.contains(secret) && !visible.contains("t0ken"));
}
