//! Tests the behavior of the model that failover depends on most.

use super::*;

fn server(version: Version) -> (Server, SessionId, SessionId) {
    let mut server = Server::new(Options::new(version, 1));
    server.create_account("admin", "", &["ALL PRIVILEGES"]);
    server.create_account("app", "", &[]);
    let (admin, app) = (
        server.connect("admin", "").unwrap(),
        server.connect("app", "").unwrap(),
    );
    (server, admin, app)
}

fn code(reply: Option<Reply>) -> Option<u16> {
    match reply? {
        Reply::Error { code, .. } => Some(code),
        Reply::Done | Reply::Rows { .. } => Some(0),
    }
}

fn run(server: &mut Server, id: SessionId, sql: &str) -> Option<u16> {
    code(server.execute(id, sql).unwrap())
}

#[test]
fn fence_waits_behind_a_write_and_outlives_its_connection() {
    let (mut server, admin, app) = server(Version::V8_4);
    let queued = server.connect("app", "").unwrap();
    assert_eq!(server.write(app, 5_000), None);
    assert_eq!(
        run(&mut server, admin, "SET GLOBAL super_read_only = ON"),
        None
    );
    assert_eq!(server.write(queued, 0), None);
    server.disconnect(admin);
    server.advance(5_000);
    assert_eq!(
        (code(server.reply(app)), code(server.reply(queued))),
        (Some(0), Some(1290))
    );
    assert!(!server.is_writable());
}

#[test]
fn semi_sync_commit_survives_kill_and_blocks_the_fence() {
    let (mut server, admin, app) = server(Version::V5_7);
    run(&mut server, admin, "SET SESSION lock_wait_timeout = 1");
    run(
        &mut server,
        admin,
        "SET GLOBAL rpl_semi_sync_master_enabled = ON",
    );
    assert_eq!(server.write(app, 0), None);
    assert_eq!(run(&mut server, admin, &format!("KILL {}", app.0)), Some(0));
    assert_eq!(
        run(&mut server, admin, "SET GLOBAL super_read_only = ON"),
        None
    );
    server.advance(1_000);
    assert_eq!(code(server.reply(admin)), Some(1205));
    assert!(server.executed().is_empty());
    run(
        &mut server,
        admin,
        "SET GLOBAL rpl_semi_sync_master_enabled = OFF",
    );
    assert_eq!((server.executed().count(), server.reply(app)), (1, None));
}

#[test]
fn only_persisted_variables_survive_a_restart() {
    for (scope, is_writable) in [("GLOBAL", true), ("PERSIST", false)] {
        let (mut server, admin, _) = server(Version::V8_0);
        run(
            &mut server,
            admin,
            &format!("SET {scope} super_read_only = ON"),
        );
        server.restart();
        assert_eq!(server.is_writable(), is_writable);
    }
}

#[test]
fn versions_have_their_own_keywords() {
    let codes = |sql| {
        Version::ALL
            .map(server)
            .map(|(mut one, admin, _)| run(&mut one, admin, sql).unwrap())
    };
    assert_eq!(codes("SHOW SLAVE STATUS"), [0, 0, 1064, 1064]);
    assert_eq!(
        codes("STOP REPLICA FOR CHANNEL 'a'"),
        [1064, 3074, 3074, 3074]
    );
    let (mut server, admin, _) = server(Version::V9_7);
    assert!(server.execute(admin, "OPTIMIZE TABLE d.t").is_err());
}
