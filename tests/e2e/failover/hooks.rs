//! Tests the operator's hook command and webhook as steps of an operation.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::{fs, thread};

use kingbus_harness::check::wait_same_executed;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::ports;
use kingbus_harness::replica_set::{Layout, ReplicaSet, alerts_in, failover_in};
use kingbus_harness::wait::{self, seconds};
use serde_json::{Deserializer, Value};

use super::{assert_contains, wait_writable, write};

const LAYOUT: Layout = Layout {
    versions: Versions::all(Version::V5_7),
    semi_sync: false,
    ..Layout::PAIR
};

const SECRET: &str = "a password that no hook may see";

#[test]
fn command_vetoes_is_retried_can_be_skipped_and_fences() {
    let mut set = ReplicaSet::start("hooks", LAYOUT);
    let directory = set.scratch.directory("hooks");
    let node = &mut set.cluster.nodes[0];
    node.stop();
    node.wrap(&["env", &format!("KINGBUS_SOURCE_PASSWORD={SECRET}")]);
    node.start();
    set.wait_ready(1);
    // The hook records its calls, and fails while a file with the name of its event exists.
    let command = format!(
        "cd {}; env >>env; echo $KINGBUS_EVENT $KINGBUS_OPERATION $KINGBUS_FROM $KINGBUS_TO >>calls; \
         [ ! -e $KINGBUS_EVENT ]",
        directory.display()
    );
    set.reconfigure("", &format!("[hooks]\ncommand = '{command}'\nfence = true"));
    let fail_on = |event: &str| fs::write(directory.join(event), "").expect("a file");
    let pass_on = |event: &str| fs::remove_file(directory.join(event)).expect("a file");
    let addresses = [0, 1].map(|at| set.address(at));
    let call = |event: &str, operation: u64, from: usize| {
        format!(
            "{event} {operation} {} {}",
            addresses[from],
            addresses[1 - from]
        )
    };
    let wait_retry = |call: String| {
        wait::until(&format!("`{call}` is retried"), || {
            (calls(&directory).iter().filter(|&one| *one == call).count() > 1).then_some(())
        });
    };

    fail_on("before");
    let veto = set.fails(&["switchover"]);
    assert_contains(&veto, &["`before` hook failed", "remains the source"]);
    let is_sentence = |line: &str| line.contains("hook failed") && line.ends_with('.');
    assert!(veto.lines().any(is_sentence), "{veto}");
    assert!(!veto.contains("The source is still"), "{veto}");
    assert_eq!(set.writable(), [0]);
    pass_on("before");

    fail_on("after");
    assert_contains(
        &set.fails(&["switchover", "--attach-old-source"]),
        &["`after`"],
    );
    write(&set.servers[1]);
    set.wait_alert("hook-failed", "operation 2");
    wait_retry(call("after", 2, 0));
    set.succeeds(&["failover", "skip-hook"]);
    set.wait_cleared(&["hook-failed"]);
    set.fails(&["failover", "skip-hook"]);
    set.wait_status("no hook is left", |status| {
        failover_in(status)["hook"].is_null().then_some(())
    });
    pass_on("after");

    fail_on("fence");
    set.succeeds(&["failover", "enable", "--after", "1s", "--promote"]);
    wait_same_executed(&set.servers[1], &set.servers[0]);
    set.wait_ready(0);
    set.servers[1].kill();
    wait_retry(call("fence", 3, 1));
    assert!(
        set.writable().is_empty(),
        "nothing is promoted before the fence"
    );
    pass_on("fence");
    wait_writable(&set, &[0]);
    set.wait_source(0);
    set.wait_status("the hook is the fence, and `after` has run", |status| {
        let failover = failover_in(status);
        (failover["fence"] == "hook" && failover["hook"].is_null()).then_some(())
    });

    let mut all = calls(&directory);
    all.dedup();
    let wanted = [
        ("before", 1, 0),
        ("before", 2, 0),
        ("after", 2, 0),
        ("before", 3, 1),
        ("fence", 3, 1),
        ("after", 3, 1),
    ];
    assert_eq!(
        all,
        wanted.map(|(event, operation, from)| call(event, operation, from))
    );
    let environment = fs::read_to_string(directory.join("env")).expect("the hook ran");
    assert!(environment.contains("PATH=") && !environment.contains(SECRET));
}

#[test]
fn slow_command_is_killed_with_its_children_at_the_timeout() {
    let mut set = ReplicaSet::start("hook-timeout", LAYOUT);
    let late = set.scratch.path().join("late");
    set.reconfigure(
        "",
        &format!(
            "[hooks]\ncommand = '(sleep 33; touch {}) & wait'",
            late.display()
        ),
    );
    set.wait_ready(1);
    assert_contains(&set.fails(&["switchover"]), &["`before` hook failed"]);
    wait::throughout("the hook's child has ended", seconds(5), || !late.exists());
    assert_eq!(set.writable(), [0]);
}

#[test]
fn webhook_vetoes_a_switchover_or_promotes() {
    let mut set = ReplicaSet::start("webhook", LAYOUT);
    let (listener, port) = ports::listen();
    set.reconfigure(
        "",
        &format!("[hooks]\nurl = 'http://127.0.0.1:{port}/'\npromote = true"),
    );
    set.wait_ready(1);
    let promote = |body: &Value, at: usize| {
        if body["event"] == "promote" && body["to"] == set.address(at) {
            set.servers[at].run_translated(&[
                "STOP REPLICA",
                "RESET REPLICA ALL",
                "SET GLOBAL read_only = OFF",
            ]);
        }
        200
    };

    for code in [409, 302] {
        let text = serve(&listener, |_| code, || set.fails(&["switchover"]));
        assert_contains(&text, &[&code.to_string()]);
        write(&set.servers[0]);
    }

    // The hook claims success without promoting anything, so kingbus undoes its fence of the old source.
    let text = serve(
        &listener,
        |_| 200,
        || {
            let text = set.fails(&["switchover"]);
            wait_writable(&set, &[0]);
            set.wait_source(0);
            text
        },
    );
    assert_contains(&text, &["still read-only"]);
    write(&set.servers[0]);

    set.wait_ready(1);
    let hook = |body: &Value| {
        assert!(
            body["operation"].is_u64() && body["to"] == set.address(1),
            "{body}"
        );
        promote(body, 1)
    };
    serve(&listener, hook, || {
        set.succeeds(&["switchover", &set.address(1)])
    });
    assert_eq!(set.writable(), [1]);
    write(&set.servers[1]);
    set.cluster.wait_executed(&set.servers[1].executed());
}

#[test]
fn slow_faulty_promote_hook_raises_only_true_alerts() {
    let mut set = ReplicaSet::start("faulty-promote-hook", LAYOUT);
    let (listener, port) = ports::listen();
    set.reconfigure(
        "",
        &format!("[hooks]\nurl = 'http://127.0.0.1:{port}/'\npromote = true"),
    );
    set.wait_ready(1);
    let has_alert = |name: &str| {
        let status = set.cluster.nodes[0].status().expect("a status");
        alerts_in(&status).any(|alert| alert.0 == name)
    };

    // It leaves the new source connected to kingbus, as a replica with the source's server ID.
    let incomplete = |body: &Value| {
        if body["event"] == "promote" {
            set.servers[1].run(&["SET GLOBAL read_only = OFF"]);
        }
        200
    };
    serve(&listener, incomplete, || set.succeeds(&["switchover"]));
    wait::throughout("it does not conflict with itself", seconds(16), || {
        !has_alert("replica-id-conflict")
    });
    set.servers[1].run_translated(&["STOP REPLICA", "RESET REPLICA ALL"]);

    let broken = |body: &Value| if body["event"] == "promote" { 500 } else { 200 };
    let text = serve(&listener, broken, || {
        assert_contains(
            &set.fails(&["switchover"]),
            &[&format!("is still {}", set.address(1))],
        );
        wait_writable(&set, &[1]);
        set.wait_source(1);
        write(&set.servers[1]);

        // Without the old source, there is nothing to fall back to.
        set.wait_ready(0);
        set.succeeds(&[
            "failover",
            "enable",
            "--after",
            "1s",
            "--promote",
            "--allow-data-loss",
        ]);
        // The last stored transaction was this server's own, and empty.
        assert!(!has_alert("promoted-too-early"));
        set.servers[1].process().freeze();
        let text = set.wait_alert("no-writable-server", "its promotion is not complete");
        wait::throughout("the alert stays", seconds(12), || {
            has_alert("no-writable-server")
        });
        text
    });
    assert_contains(&text, &["neither enables semi-sync"]);
}

fn calls(directory: &Path) -> Vec<String> {
    let text = fs::read_to_string(directory.join("calls")).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// Runs `command` while `hook` chooses the status code for each webhook request.
fn serve(
    listener: &TcpListener,
    hook: impl Fn(&Value) -> u16,
    command: impl FnOnce() -> String + Send,
) -> String {
    thread::scope(|scope| {
        let command = scope.spawn(command);
        wait::until("the command ends", || {
            if let Ok((stream, _)) = listener.accept() {
                answer(&stream, &hook);
            }
            command.is_finished().then_some(())
        });
        command.join().expect("the command has the expected result")
    })
}

fn answer(mut stream: &TcpStream, hook: &impl Fn(&Value) -> u16) {
    let mut request = BufReader::new(stream);
    let head = request.by_ref().lines().map_while(Result::ok);
    head.take_while(|line| !line.is_empty()).for_each(drop);
    let body = Deserializer::from_reader(request).into_iter().next();
    let code = hook(&body.expect("a body").expect("JSON"));
    write!(stream, "HTTP/1.1 {code} -\r\nContent-Length: 0\r\n\r\n").expect("a response");
}
