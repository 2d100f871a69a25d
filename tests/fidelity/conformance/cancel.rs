//! Compares what `KILL QUERY` does to a commit that waits for semi-sync.

use std::thread;
use std::time::Duration;

use kingbus_harness::mysqld::{SEMI_SYNC, Server, Version};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;
use kingbus_sim::models::server as model;
use kingbus_source::Reply;
use mysql::prelude::Queryable;

#[test]
fn slow_only_mariadb_acknowledges_a_canceled_commit() {
    for (real, model) in [
        (Version::V8_4, model::Version::V8_4),
        (Version::Maria11_8, model::Version::MariaDb),
    ] {
        assert_eq!(
            model_acknowledges(model),
            real.is_mariadb(),
            "the model of {real}"
        );
        assert_eq!(server_acknowledges(real), real.is_mariadb(), "{real}");
    }
}

fn model_acknowledges(version: model::Version) -> bool {
    let mut server = model::Server::new(model::Options::new(version, 1));
    server.assign("rpl_semi_sync_source_enabled", "ON");
    server.create_account("app", "", &[]);
    let session = server.connect("app", "").expect("a login");
    assert_eq!(server.write(session, 0), None);
    server.cancel_commit(session);
    server.reply(session) == Some(Reply::Done)
}

fn server_acknowledges(version: Version) -> bool {
    let scratch = Scratch::new("cancel");
    let mut server = Server::start_version(&scratch, "source", version, &[SEMI_SYNC]);
    server.run(&["CREATE DATABASE d", "CREATE TABLE d.t (id INT PRIMARY KEY)"]);
    server.run_translated(&["SET GLOBAL rpl_semi_sync_source_wait_point = 'AFTER_SYNC'"]);
    server.semi_sync_on();
    let mut client = server.connect();
    let session = client.connection_id();
    let insert = thread::spawn(move || client.query_drop("INSERT INTO d.t VALUES (1)"));
    let is_waiting = || {
        let row: Option<(String, u64)> =
            server.row("SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_%_wait_sessions'");
        row.is_some_and(|(_, count)| count > 0)
    };
    wait::until("the commit waits", || is_waiting().then_some(()));
    server.run(&[&format!("KILL QUERY {session}")]);
    // Only time can show that the commit keeps waiting.
    thread::sleep(Duration::from_secs(1));
    wait::until("the commit waits or has returned", || {
        (is_waiting() || insert.is_finished()).then_some(())
    });
    server.kill();
    insert.join().expect("it does not panic").is_ok()
}
