//! Tests `source accept-loss`: nothing gets the abandoned rows, and whatever has them is refused.

use std::collections::VecDeque;
use std::fs;
use std::process::Command;

use kingbus_harness::binaries::mysql_tool_of;
use kingbus_harness::check::{assert_same_data, follow, replica_status, wait_same_executed};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::operator::Operator;
use kingbus_harness::proxy::{Mode, Proxy};
use kingbus_harness::replica_set::{Layout, ReplicaSet};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;

use super::catch_up::{beside_a_tool, ids, kill_source, promote};
use super::{address, force};
use crate::sinks::webhook::listen;

/// Lets the source commit two transactions that no candidate gets, and returns their GTIDs.
pub(super) fn write_unreplicated(set: &ReplicaSet, proxy: &Proxy) -> String {
    set.servers[1].run_translated(&["STOP REPLICA IO_THREAD"]);
    proxy.set(Mode::Closed);
    set.servers[0].run(&[
        "INSERT INTO shop.items VALUES (2, 'milk')",
        "FLUSH LOCAL BINARY LOGS",
        "INSERT INTO shop.items VALUES (3, REPEAT('rice', 50000))",
    ]);
    let executed = set.servers[0].executed();
    set.cluster.wait_executed(&executed);
    let subtract = format!("SELECT GTID_SUBTRACT('{executed}', @@GLOBAL.gtid_executed)");
    set.servers[1].row(&subtract).expect("a set")
}

/// Promotes one candidate, and moves the other below it. The first write conflicts with a missing one.
fn fail_over(set: &mut ReplicaSet) {
    kill_source(set);
    let [promoted, other] = [1, 2].map(|at| &set.servers[at]);
    promote(promoted);
    promoted.run(&["INSERT INTO shop.items VALUES (3, 'salt')"]);
    other.run_translated(&["STOP REPLICA"]);
    follow(other, &[promoted.port()]);
    wait_same_executed(promoted, other);
}

pub(super) fn replica_of_node(set: &ReplicaSet, name: &str) -> Server {
    let replica = Server::start_version(&set.scratch, name, set.servers[0].version(), &[]);
    follow(&replica, &set.cluster.ports());
    wait_same_executed(&set.servers[0], &replica);
    replica.run(&["SET GLOBAL super_read_only = ON"]);
    replica
}

pub(super) fn wait_refused(replica: &Server, advice: &str) {
    wait::until("the replica is refused", || {
        let error = replica_status(replica, "Last_IO_Error");
        error.contains(advice).then_some(())
    });
}

pub(super) fn wait_archived(set: &ReplicaSet) {
    wait::until("everything is archived", || {
        let body = set.cluster.nodes[0].call("GET", "/v1/archive", "").body;
        let status: serde_json::Value = serde_json::from_str(&body).ok()?;
        (status["lag_transactions"] == 0 && status["recoverable"].is_object()).then_some(())
    });
}

fn back_up(operator: &Operator, server: &Server) -> String {
    let line = format!("backups create --json --host {}", address(server));
    let result = operator.run(&line).expect(0, "Created").json();
    result["name"].as_str().expect("a name").to_owned()
}

pub(super) fn mysqlbinlog(version: Version, arguments: &[&str]) -> String {
    let mut command = Command::new(mysql_tool_of(version, "mysqlbinlog"));
    let output = command
        .args(["--no-defaults", "-v"])
        .args(arguments)
        .output();
    let output = output.expect("it runs");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
fn slow_replicas_and_consumers_never_get_abandoned_rows() {
    let version = Version::V8_4;
    let (mut set, operator, proxy) = beside_a_tool("accept-loss", version);
    let [current, behind] = ["current", "behind"].map(|name| replica_of_node(&set, name));
    behind.run(&["STOP REPLICA"]);
    let (webhook, _) = listen(VecDeque::new());
    operator
        .run(&format!("sinks add copy --url http://{webhook}/"))
        .expect(0, "");
    let first_file = set.servers[0].newest_binlog();
    let missing = write_unreplicated(&set, &proxy);
    wait_same_executed(&set.servers[0], &current);
    let position = set.status().expect("a status")["scn"].to_string();
    let accept = format!("source accept-loss {}", set.address(1));
    operator
        .run(&accept)
        .expect(1, "read-only, or is still a replica");
    fail_over(&mut set);
    set.wait_alert("promoted-too-early", &missing);

    operator
        .run(&accept)
        .expect(1, "shop.items: 2 inserted")
        .expect(1, "These replicas have received them")
        .expect(1, "add --yes");
    let result = operator
        .run(&format!("{accept} --yes --json"))
        .expect(0, "")
        .json();
    assert_eq!(result["abandoned"], missing);
    let saved = mysqlbinlog(version, &[result["file"].as_str().expect("a path")]);
    assert_eq!(saved.matches("### INSERT INTO").count(), 2, "{saved:.2000}");
    assert!(saved.contains("'milk'") && !saved.contains("'tea'"));
    operator.run(&accept).expect(0, "Replicating from");
    set.wait_source(1);
    set.wait_cleared(&["promoted-too-early", "source-differs", "candidate-diverged"]);
    set.wait_alert("sink-stale", "copy");
    set.wait_ready(2);

    let changes = operator.run("changes --after earliest --until latest");
    let changes = changes.expect(0, "salt").output;
    assert!(
        !changes.contains("milk") && !changes.contains("rice"),
        "{changes:.2000}"
    );
    operator
        .run(&format!("changes --after {position} --until latest"))
        .expect(1, "includes the abandoned");
    operator
        .run("dump --output-dir files")
        .expect(0, "without the abandoned");
    let file = operator.directory().join("files").join(&first_file);
    let dumped = mysqlbinlog(version, &[&file.to_string_lossy()]);
    assert!(dumped.contains("'tea'") && !dumped.contains("'milk'"));
    let port = set.cluster.nodes[0].port();
    let remote = format!("-R -h127.0.0.1 -P{port} -u{REPL} -p{REPL} --to-last-log {first_file}");
    let read = mysqlbinlog(version, &Vec::from_iter(remote.split(' ')));
    assert!(
        read.contains("by position") && !read.contains("'milk'"),
        "{read}"
    );

    let source = &set.servers[1];
    wait_refused(&current, "kingbus replicas rebuild");
    behind.run(&["START REPLICA"]);
    wait_refused(&behind, "kingbus replicas attach");
    let attach = |server| operator.run(&format!("replicas attach {}", address(server)));
    attach(&current).expect(1, "has applied the abandoned");
    for command in ["detach", "catch-up"] {
        operator
            .run(&format!("replicas {command} {}", address(&current)))
            .expect(1, "has applied the abandoned");
    }
    attach(&behind).expect(0, "replicates from kingbus");
    operator
        .run(&format!(
            "replicas rebuild {} --method dump --yes",
            address(&current)
        ))
        .expect(0, "is rebuilt");
    for replica in [&current, &behind] {
        wait_same_executed(source, replica);
        assert_eq!(ids(replica), [1, 3]);
        assert_same_data(source, replica);
    }
}

#[test]
fn slow_restore_passes_abandoned_transactions_also_from_the_archive_alone() {
    let (mut set, operator, proxy) = beside_a_tool("accept-loss-restore", Version::V8_0);
    let archive = set.scratch.directory("archive");
    let section = format!(
        "url = \"{}\"\nupload_interval = \"1s\"\n",
        archive.display()
    );
    set.cluster.nodes[0].archive(&section);
    set.cluster.nodes[0].reload();
    set.servers[0].run(&["FLUSH LOCAL BINARY LOGS"]);
    wait_archived(&set);
    let before = back_up(&operator, &set.servers[0]);
    let missing = write_unreplicated(&set, &proxy);
    let with_rows = back_up(&operator, &set.servers[0]);
    fail_over(&mut set);
    set.wait_alert("promoted-too-early", &missing);
    operator
        .run(&format!("source accept-loss {} --yes", set.address(1)))
        .expect(0, "Replicating from");
    operator.run("backups list").expect(0, "abandoned");
    set.wait_alert("recovery-gap", &with_rows);

    let source = &set.servers[1];
    source.run(&["FLUSH LOCAL BINARY LOGS"]);
    let restore = |operator: &Operator, name: &str| {
        let spare = Server::start_version(&set.scratch, name, Version::V8_0, &[]);
        let line = format!(
            "restore --host {} --through latest --from-backup",
            address(&spare)
        );
        operator
            .run(&format!("{line} --backup {with_rows}"))
            .expect(1, "abandoned");
        operator.run(&line).expect(0, &before);
        assert_eq!(ids(&spare), [1, 3]);
        assert_same_data(source, &spare);
    };
    restore(&operator, "spare");

    wait_archived(&set);
    let new = Scratch::new("accept-loss-imported");
    let mut imported = Cluster::prepare(&new, 1, false);
    set.cluster.nodes[0].kill();
    imported.nodes[0].archive(&section);
    let operator = Operator::of(&new, &imported.nodes[0], Version::V8_0);
    operator.run("backups list").expect(0, "abandoned");
    operator.run("import --archive").expect(0, "");
    imported.start_all();
    imported.wait_serving();
    restore(&operator, "recovered");
}

fn empty_transactions_and_a_former_source(version: Version, flags: &[&str]) {
    let (mut set, mut operator, proxy) = beside_a_tool("accept-loss-by-hand", version);
    let missing = write_unreplicated(&set, &proxy);
    fail_over(&mut set);
    set.wait_alert("promoted-too-early", &missing);
    let (first, _) = missing.rsplit_once('-').expect("a range");
    let by_hand = [&*format!("SET gtid_next = '{first}'"), "BEGIN", "COMMIT"].map(str::to_owned);
    let statements = flags
        .iter()
        .copied()
        .chain(by_hand.iter().map(String::as_str));
    set.servers[1].run(&Vec::from_iter(statements));
    wait_same_executed(&set.servers[1], &set.servers[2]);
    for at in [1, 2] {
        operator
            .run(&format!("replicas catch-up {} --force", set.address(at)))
            .expect(1, &format!("empty transactions in place of {first},"));
    }
    let result = operator.run(&format!(
        "source accept-loss {} --yes --json",
        set.address(1)
    ));
    assert_eq!(result.expect(0, "").json()["abandoned"], missing);

    // As a replica of the new source, it gets the markers although it has the rows.
    set.servers[0].resume();
    let [old, source] = [0, 1].map(|at| &set.servers[at]);
    set.wait_alert("multiple-writable-servers", &set.address(0));
    let set_source = format!("source set --host {} --user {REPL}", set.address(0));
    operator.export("KINGBUS_SOURCE_PASSWORD", REPL);
    operator
        .run(&set_source)
        .expect(1, "has applied the abandoned");
    operator
        .run(&format!("source accept-loss {}", set.address(0)))
        .expect(1, "has the abandoned rows");
    old.run(&["SET GLOBAL super_read_only = ON"]);
    force(
        old,
        &["SET sql_log_bin = 0", "DELETE FROM shop.items WHERE id = 3"],
    );
    follow(old, &[source.port()]);
    wait_same_executed(source, old);
    assert_eq!(ids(old), [1, 2, 3]);
    set.wait_check(0, "blockers", "rows_differ");
    operator
        .run(&format!("replicas compare {}", address(old)))
        .expect(1, "shop.items");
    operator
        .run(&format!(
            "replicas rebuild {} --method dump --yes",
            address(old)
        ))
        .expect(0, "is rebuilt");
    set.wait_ready(0);

    set.servers[2].run_translated(&["STOP REPLICA"]);
    set.succeeds(&["switchover", &set.address(0)]);
    old.run(&["INSERT INTO shop.items VALUES (4, 'oats')"]);
    set.cluster.wait_executed(&old.executed());
    let changes = operator.run("changes --after earliest --until latest");
    assert!(!changes.expect(0, "oats").output.contains("milk"));
}

#[test]
fn slow_empty_transactions_lead_to_the_same_command_and_a_former_source_is_compared() {
    empty_transactions_and_a_former_source(
        Version::V8_4,
        &["SET binlog_transaction_compression = ON"],
    );
    empty_transactions_and_a_former_source(Version::V5_7, &[]);
}

#[test]
fn slow_loss_is_refused_if_it_is_avoidable_or_has_ddl() {
    loss_is_refused("ALTER TABLE shop.items ADD COLUMN stock INT");
    loss_is_refused("CREATE USER leaver");
}

fn loss_is_refused(ddl: &str) {
    let (mut set, operator, proxy) = beside_a_tool("accept-loss-refused", Version::V8_4);
    write_unreplicated(&set, &proxy);
    set.servers[0].run(&[ddl]);
    let accept = format!("source accept-loss {} --yes", set.address(1));
    kill_source(&mut set);
    let promoted = &set.servers[1];
    promote(promoted);
    operator.run(&accept).expect(1, "nothing needs to be lost");
    promoted.run(&["INSERT INTO shop.items VALUES (4, 'oats')"]);
    operator.run(&accept).expect(1, "is DDL");
    set.wait_alert("promoted-too-early", &set.address(1));
    operator
        .run(&format!("replicas catch-up {} --force", set.address(1)))
        .expect(0, "by 3");
    operator.run(&accept).expect(1, "nothing is lost");
    let files = fs::read_dir(operator.directory())
        .expect("a directory")
        .flatten();
    assert!(
        files
            .map(|file| file.path())
            .all(|path| path.extension().is_none_or(|end| end != "binlog"))
    );
}

/// Commits an empty transaction for each GTID of a range, each in a file of its own.
pub(super) fn commit_by_hand(server: &Server, range: &str) {
    let (uuid, numbers) = range.split_once(':').expect("a GTID");
    let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
    for number in first.parse::<u64>().expect("a number")..=last.parse().expect("a number") {
        server.run(&[
            &format!("SET gtid_next = '{uuid}:{number}'"),
            "BEGIN",
            "COMMIT",
            "SET gtid_next = AUTOMATIC",
            "FLUSH LOCAL BINARY LOGS",
        ]);
    }
}

#[test]
fn slow_empty_transactions_before_the_promotion_are_recognized() {
    for version in [Version::V8_4, Version::V5_7] {
        let (mut set, operator, proxy) = beside_a_tool("accept-loss-at-once", version);
        let [current, direct] = ["current", "direct"].map(|name| replica_of_node(&set, name));
        let missing = write_unreplicated(&set, &proxy);
        for replica in [&current, &direct] {
            wait_same_executed(&set.servers[0], replica);
        }
        commit_by_hand(&set.servers[1], &missing);
        direct.run_translated(&["STOP REPLICA"]);
        kill_source(&mut set);
        let promoted = &set.servers[1];
        promote(promoted);
        promoted.run(&["INSERT INTO shop.items VALUES (4, 'oats')"]);
        set.wait_source(1);
        set.wait_alert("promoted-too-early", "empty transaction");
        promoted.run(&["CREATE TABLE shop.later (id INT PRIMARY KEY)"]);
        set.cluster.wait_executed(&promoted.executed());
        operator
            .run(&format!("source accept-loss {} --dry-run", set.address(1)))
            .expect(0, "shop.items: 2 inserted");

        let accept = format!("source accept-loss {} --yes --json", set.address(1));
        assert_eq!(
            operator.run(&accept).expect(0, "").json()["abandoned"],
            missing
        );
        set.wait_cleared(&["promoted-too-early", "source-differs"]);
        wait_refused(&current, "kingbus replicas rebuild");
        let changes = operator.run("changes --after earliest --until latest");
        assert!(!changes.expect(0, "oats").output.contains("milk"));

        follow(&direct, &[promoted.port()]);
        wait_same_executed(promoted, &direct);
        operator
            .run(&format!("replicas attach {}", address(&direct)))
            .expect(3, "kingbus replicas compare");
    }
}

#[test]
fn slow_empty_transactions_from_a_third_server_are_recognized() {
    for version in [Version::V8_4, Version::V5_7] {
        let (mut set, operator, proxy) = beside_a_tool("accept-loss-third", version);
        let missing = write_unreplicated(&set, &proxy);
        // The last stored transaction is empty on the source too.
        let (range, last) = missing.rsplit_once('-').expect("a range");
        let (uuid, _) = range.split_once(':').expect("a GTID");
        let next = last.parse::<u64>().expect("a number") + 1;
        commit_by_hand(&set.servers[0], &format!("{uuid}:{next}"));

        set.servers[2].run_translated(&["STOP REPLICA"]);
        commit_by_hand(&set.servers[2], &format!("{range}-{next}"));
        set.servers[1].run_translated(&["STOP REPLICA"]);
        follow(&set.servers[1], &[set.servers[2].port()]);
        wait_same_executed(&set.servers[2], &set.servers[1]);
        kill_source(&mut set);
        promote(&set.servers[1]);
        set.servers[1].run(&["INSERT INTO shop.items VALUES (4, 'oats')"]);
        set.wait_source(1);
        set.wait_alert("promoted-too-early", "empty transaction");
        let accept = format!("source accept-loss {}", set.address(1));
        operator
            .run(&format!("{accept} --dry-run"))
            .expect(0, "shop.items: 2 inserted");
        operator.run(&format!("{accept} --yes")).expect(0, "");
        set.wait_cleared(&["promoted-too-early", "source-differs"]);
        let changes = operator.run("changes --after earliest --until latest");
        assert!(!changes.expect(0, "oats").output.contains("milk"));
    }
}

#[test]
fn slow_gtids_in_gtid_purged_are_recognized_after_a_transaction_of_another_origin() {
    const OTHER: &str = "aaaaaaaa-aaaa-aaaa-aaaa-aaaaaaaaaaaa:1";
    for is_purged in [false, true] {
        let (mut set, operator, proxy) = beside_a_tool("accept-loss-purged", Version::V8_4);
        let missing = write_unreplicated(&set, &proxy);
        commit_by_hand(&set.servers[0], OTHER);
        set.cluster.wait_executed(&set.servers[0].executed());
        if is_purged {
            set.servers[1].run(&[&format!("SET GLOBAL gtid_purged = '+{missing}'")]);
        } else {
            commit_by_hand(&set.servers[1], &missing);
        }
        commit_by_hand(&set.servers[1], OTHER);
        kill_source(&mut set);
        promote(&set.servers[1]);
        set.servers[1].run(&["INSERT INTO shop.items VALUES (4, 'oats')"]);
        set.wait_source(1);
        set.wait_alert("promoted-too-early", "empty transaction");
        let accept = format!("source accept-loss {} --yes --json", set.address(1));
        assert_eq!(
            operator.run(&accept).expect(0, "").json()["abandoned"],
            missing
        );
        set.wait_cleared(&["promoted-too-early", "source-differs"]);
        let changes = operator.run("changes --after earliest --until latest");
        assert!(!changes.expect(0, "oats").output.contains("milk"));
    }
}

#[test]
fn slow_skipped_transaction_before_a_real_one_is_abandoned_and_a_filtered_one_needs_a_comparison() {
    for version in [Version::V8_4, Version::V5_7] {
        let (mut set, operator, _proxy) = beside_a_tool("accept-loss-middle", version);
        let (source, promoted) = (&set.servers[0], &set.servers[1]);
        promoted.run_translated(&["STOP REPLICA"]);
        promoted.run(&["CHANGE REPLICATION FILTER REPLICATE_IGNORE_TABLE = (shop.writes)"]);
        source.run(&[
            "INSERT INTO shop.writes VALUES (1, 0, 0)",
            "INSERT INTO shop.items VALUES (2, REPEAT('rice', 15000))",
            "CREATE TABLE shop.large (data LONGBLOB)",
            "INSERT INTO shop.large VALUES (REPEAT('x', 2000000))",
        ]);
        let before = source.executed();
        source.run(&["INSERT INTO shop.items VALUES (3, 'milk')"]);
        let subtract = format!("SELECT GTID_SUBTRACT(@@GLOBAL.gtid_executed, '{before}')");
        let skipped: String = source.row(&subtract).expect("a set");
        source.run(&["INSERT INTO shop.items VALUES (4, 'salt')"]);
        commit_by_hand(promoted, &skipped);
        promoted.run_translated(&["START REPLICA"]);
        wait_same_executed(source, promoted);
        kill_source(&mut set);
        promote(&set.servers[1]);
        set.servers[1].run(&["INSERT INTO shop.items VALUES (5, 'oats')"]);
        set.wait_source(1);
        set.wait_alert("promoted-too-early", &format!("in place of {skipped},"));
        let accept = format!("source accept-loss {} --yes", set.address(1));
        operator.run(&accept).expect(3, "has filtered out");
        let status = set.status().expect("a status");
        assert_eq!(status["abandonments"][0]["gtids"], skipped);
        set.wait_cleared(&["promoted-too-early"]);
        set.wait_alert("source-differs", "has filtered out");
        let changes = operator.run("changes --after earliest --until latest --tables shop.items");
        assert!(!changes.expect(0, "salt").output.contains("milk"));
    }
}

#[test]
fn slow_candidate_that_purges_hand_made_transactions_needs_a_comparison() {
    let (mut set, _operator, proxy) = beside_a_tool("accept-loss-hidden", Version::V8_4);
    let missing = write_unreplicated(&set, &proxy);
    kill_source(&mut set);
    set.wait_status("the source is down", |status| {
        (status["source"]["state"] != "streaming").then_some(())
    });
    let promoted = &set.servers[1];
    commit_by_hand(promoted, &missing);
    wait::until("they are purged", || {
        promoted.purge(&promoted.newest_binlog());
        (promoted.binlog_files().len() == 1).then_some(())
    });
    set.wait_check(1, "blockers", "rows_differ");
    promote(promoted);
    promoted.run(&["INSERT INTO shop.items VALUES (4, 'oats')"]);
    set.wait_alert("source-differs", "the rows of");
}

#[test]
fn slow_empty_transactions_at_the_sources_address_need_a_decision() {
    for is_harmless in [false, true] {
        let layout = Layout {
            managed: false,
            ..Layout::PAIR
        };
        let mut set = ReplicaSet::start("accept-loss-endpoint", layout);
        let version = set.servers[0].version();
        let mut operator = Operator::of(&set.scratch, &set.cluster.nodes[0], version);
        operator.export("KINGBUS_SOURCE_PASSWORD", REPL);
        set.servers[1].run_translated(&["STOP REPLICA"]);
        set.servers[0].run(&["INSERT INTO shop.writes VALUES (1, 0, 0)"]);
        let executed = set.servers[0].executed();
        kill_source(&mut set);
        let promoted = &set.servers[1];
        promote(promoted);
        let subtract = format!("SELECT GTID_SUBTRACT('{executed}', @@GLOBAL.gtid_executed)");
        let missing: String = promoted.row(&subtract).expect("a set");
        commit_by_hand(promoted, &missing);
        // The markers will wait for kingbus too.
        promoted.run(&["SET GLOBAL rpl_semi_sync_source_enabled = ON"]);
        let set_source = format!("source set --host {} --user {REPL}", set.address(1));
        operator
            .run(&format!("{set_source} --semi-sync --force"))
            .expect(3, "has skipped the stored transactions");
        promoted.run(&["INSERT INTO shop.writes VALUES (1, 0, 0)"]);
        set.wait_alert("promoted-too-early", &missing);

        operator.run(&set_source).expect(1, "an empty transaction");
        if is_harmless {
            operator.run(&format!("{set_source} --force")).expect(0, "");
        } else {
            operator
                .run(&format!("source accept-loss {} --yes", set.address(1)))
                .expect(0, &missing);
        }
        set.wait_cleared(&["promoted-too-early", "source-differs"]);
        promoted.run(&["INSERT INTO shop.writes VALUES (2, 0, 0)"]);
    }
}
