//! Compares what the reconciler sees of a server into which a dump is being loaded.

use kingbus_harness::mysqld::Version;
use kingbus_harness::wait;
use kingbus_mysql::Action;

use super::player::{Player, Subject};
use super::players;
use super::sequence::{Role, Step, WRITE};
use super::view::{self, View, differences};

#[test]
fn reloaded_server_has_gtids_before_it_has_rows() {
    for version in [Version::V5_7, Version::V8_4, Version::Maria11_8] {
        let (mut model, mut real) = players(version);
        let before = [prepare(&mut model), prepare(&mut real)];
        assert_eq!(differences(&before[0], &before[1]), "", "{version}");

        model.subject.server.begin_load();
        let server = &real.subject.server;
        let gtids = server.executed();
        server.run_translated(&[
            "STOP REPLICA",
            "RESET REPLICA ALL",
            "RESET BINARY LOGS AND GTIDS",
        ]);
        if version.is_mariadb() {
            server.run(&[&format!("SET GLOBAL gtid_slave_pos = '{gtids}'")]);
        } else {
            server.run(&[
                "SET GLOBAL super_read_only = OFF",
                &format!("SET GLOBAL gtid_purged = '{gtids}'"),
            ]);
        }
        server.run(&["SET sql_log_bin = 0", "TRUNCATE d.t"]);

        let after = [evidence(&mut model), evidence(&mut real)];
        assert_eq!(differences(&after[0], &after[1]), "", "{version}");
        assert_ne!(before, after);
        assert_eq!(real.seen.purged.count() + real.seen.replicated.count(), 1);
    }
}

/// Makes it a read-only replica with one transaction.
fn prepare(player: &mut Player<impl Subject>) -> View {
    player.take(&Step::Send(Role::App, WRITE), wait::timeout());
    wait::until("the write commits", || {
        (player.observe(wait::timeout())["client App"] == "Succeeded").then_some(())
    });
    player.take(
        &Step::Change(vec![Action::Fence, Action::Connect(String::new())]),
        wait::timeout(),
    );
    evidence(player)
}

/// Returns what the reconciler recognizes a reload by.
fn evidence(player: &mut Player<impl Subject>) -> View {
    let mut view = player.observe(wait::timeout());
    view.retain(|name, _| {
        name.ends_with("read_only") || ["boot", "executed and purged"].contains(&name.as_str())
    });
    view::set(&mut view, "gtid_slave_pos", &player.seen.replicated);
    view::set(
        &mut view,
        "channels",
        player.seen.channels.iter().flatten().count(),
    );
    view
}
