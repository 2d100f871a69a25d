//! Tests that a webhook can veto a switchover or perform the promotion.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Instant;
use std::{fs, thread};

use kingbus_tests::check::{assert_same_data, wait_same_executed};
use kingbus_tests::ports;
use kingbus_tests::standby::{add, stage, wait_candidates_output, wait_commit};
use kingbus_tests::topology::Topology;
use kingbus_tests::wait::{self, seconds};
use serde_json::{Deserializer, Value};

/// Answers one request with the status code that `hook` returns for its body.
fn answer(stream: &TcpStream, hook: &impl Fn(&Value) -> u16) {
    let mut request = BufReader::new(stream);
    let head = request.by_ref().lines().map_while(Result::ok);
    head.take_while(|line| !line.is_empty()).for_each(drop);
    let body = Deserializer::from_reader(request).into_iter().next();
    let code = hook(&body.expect("a body").expect("JSON"));
    let mut stream = stream;
    write!(stream, "HTTP/1.1 {code} -\r\nContent-Length: 0\r\n\r\n").expect("answered");
}

/// Runs `kingbus source switch` while `hook` answers the webhook requests.
fn switch(stage: &Topology, web: &TcpListener, hook: impl Fn(&Value) -> u16) -> (String, bool) {
    let node = &stage.cluster.nodes[0];
    thread::scope(|scope| {
        let command = scope.spawn(|| {
            wait::until("the switch is tried", seconds(90), || {
                let said = node.command(&["source", "switch"], None);
                (!said.0.contains("try again")).then_some(said)
            })
        });
        wait::until("the command ends", seconds(100), || {
            if let Ok((stream, _)) = web.accept() {
                answer(&stream, &hook);
            }
            command.is_finished().then_some(())
        });
        command.join().expect("it ends")
    })
}

#[test]
fn webhook_forbids_a_switch_or_promotes() {
    let (mut stage, standby) = stage("webhook");
    add(&stage, &standby);
    let port = ports::free();
    let web = TcpListener::bind(("127.0.0.1", port)).expect("a free port");
    web.set_nonblocking(true).expect("it does not block");
    for node in &mut stage.cluster.nodes {
        let text = fs::read_to_string(node.config()).expect("a configuration");
        let hooks = format!("[hooks]\nurl = 'http://127.0.0.1:{port}/'\npromote = true\n");
        fs::write(node.config(), format!("{text}\n{hooks}")).expect("written");
        node.process().hang_up();
        wait::until("the node knows the hook", seconds(10), || {
            node.log().contains("was read again").then_some(())
        });
    }
    wait_candidates_output(&stage, "it has everything and is read-only");

    let (text, done) = switch(&stage, &web, |_| 409);
    assert!(!done && text.contains("409"), "{text}");
    wait_commit(&stage.source, 1, Instant::now());

    let (text, done) = switch(&stage, &web, |_| 200);
    assert!(!done && text.contains("still read-only"), "{text}");
    wait_commit(&stage.source, 2, Instant::now());

    let (text, done) = switch(&stage, &web, |body| {
        assert_eq!(body["to"], format!("127.0.0.1:{}", standby.port()));
        if body["event"] == "promote" {
            standby.run(&[
                "STOP REPLICA",
                "RESET REPLICA ALL",
                "SET GLOBAL read_only = OFF",
            ]);
        }
        200
    });
    assert!(done, "{text}");
    wait_commit(&standby, 3, Instant::now());
    wait_same_executed(&standby, &stage.replica, seconds(30));
    assert_same_data(&standby, &stage.replica);
}
