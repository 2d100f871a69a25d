//! Loses the reply to each statement of a procedure, and repeats the command.

use std::time::Duration;

use kingbus_harness::check::{assert_same_data, connected_port, wait_same_executed};
use kingbus_harness::load::{self, Load};
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::operator::Operator;
use kingbus_harness::proxy::Proxy;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;

use super::{STOCK, address, allow_clone, follow_by_position, force, pair};

const UNENCRYPTED: &str = "--ssl-mode disabled --get-public-key --yes";

/// Interrupts a command after each statement of its plan in turn, and then lets it finish.
fn interrupt(operator: &Operator, line: &str, proxy: &Proxy, server: &mut Server) {
    let line = format!("{line} {UNENCRYPTED}");
    let plan = operator
        .run(&format!("{line} --dry-run"))
        .expect(0, "")
        .output;
    let proxied = format!(":{}", proxy.port());
    let mut is_proxied = false;
    let own = plan.lines().filter(|line| {
        if !line.starts_with("        ") {
            is_proxied = plan.starts_with("On ") || line.contains(&proxied);
        }
        is_proxied
    });
    let statements = own.filter_map(|line| line.strip_prefix("        ")?.strip_suffix(';'));
    let mut interruptions = 0;
    for statement in statements {
        // The plan hides passwords.
        proxy.lose_reply_to(statement.split("...").next().unwrap_or(statement));
        let outcome = operator.run_supervising(&line, server);
        let is_lost = !proxy.cancel_lost_reply();
        assert!(
            is_lost || outcome.code == Some(0),
            "after {interruptions} interruptions: {outcome:?}"
        );
        interruptions += usize::from(is_lost);
    }
    assert!(interruptions > 2, "{plan}");
    operator.run_supervising(&line, server).expect(0, "");
}

#[test]
fn slow_prepare_resumes() {
    for interrupted in 0..2 {
        let scratch = Scratch::new("resume-prepare");
        let mut servers = ["source", "replica"].map(|name| Server::start(&scratch, name, &STOCK));
        follow_by_position(&servers[1], &servers[0]);
        load::prepare(&servers[0]);
        let load = Load::start(&servers[0], 1, 1, Duration::from_millis(10));
        let proxy = Proxy::start(servers[interrupted].port());
        let mut addresses = servers.each_ref().map(address);
        addresses[interrupted] = format!("127.0.0.1:{}", proxy.port());
        let mut operator = Operator::new(&scratch, Version::V8_4);
        operator.export("KINGBUS_SOURCE_PASSWORD", "secret");
        let line = format!(
            "source prepare --watch 0s --host {} --replica {}",
            addresses[0], addresses[1]
        );
        interrupt(&operator, &line, &proxy, &mut servers[interrupted]);

        load.wait_progress();
        let committed = load.stop();
        wait::until("the replica has every row", || {
            (load::rows(&servers[1]) == committed).then_some(())
        });
        assert_eq!(servers[1].row("SELECT @@gtid_mode"), Some("ON".to_owned()));
    }
}

#[test]
fn slow_attach_and_detach_resume() {
    for version in [Version::V8_4, Version::Maria11_8] {
        let (mut set, mut operator) = pair("resume-attach", version);
        operator
            .run(&format!("candidates remove {}", set.address(1)))
            .expect(0, "");
        operator.export("KINGBUS_SOURCE_PASSWORD", REPL);
        let proxy = Proxy::start(set.port(1));
        for (verb, upstream) in [
            ("detach", set.port(0)),
            ("attach", set.cluster.nodes[0].port()),
        ] {
            let line = format!("replicas {verb} 127.0.0.1:{}", proxy.port());
            interrupt(&operator, &line, &proxy, &mut set.servers[1]);
            assert_eq!(connected_port(&set.servers[1]), Some(upstream));
        }
    }
}

#[test]
fn slow_clone_resumes() {
    rebuild_resumes(Version::V8_4, "clone");
}

#[test]
fn slow_dump_resumes() {
    rebuild_resumes(Version::Maria11_8, "dump");
}

fn rebuild_resumes(version: Version, method: &str) {
    let (mut set, operator) = pair("resume-rebuild", version);
    allow_clone(&mut set.servers[1]);
    operator
        .run(&format!("candidates remove {}", set.address(1)))
        .expect(0, "");
    force(&set.servers[1], &["DELETE FROM shop.items WHERE id = 2"]);
    let proxy = Proxy::start(set.port(1));
    let line = format!(
        "replicas rebuild 127.0.0.1:{} --method {method}",
        proxy.port()
    );
    interrupt(&operator, &line, &proxy, &mut set.servers[1]);
    set.servers[0].run(&["DELETE FROM shop.items WHERE id = 2"]);
    wait_same_executed(&set.servers[0], &set.servers[1]);
    assert_same_data(&set.servers[0], &set.servers[1]);
}
