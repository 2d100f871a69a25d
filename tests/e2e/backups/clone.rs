//! Tests recorded clones, and the node as their donor.

use std::time::Duration;

use kingbus_harness::check::{assert_same_data, follow, wait_same_executed};
use kingbus_harness::load::{self, Load};
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::wait;
use mysql::prelude::Queryable as _;

use super::{CLONE_FLAGS, Stage, host, orders};

fn stage(name: &str) -> Stage {
    Stage::with_flags(name, Version::V8_4, "", &CLONE_FLAGS)
}

fn recipient(stage: &Stage, name: &str, flags: &[&str]) -> Server {
    let flags = [&["--performance-schema=ON"], flags].concat();
    Server::start_version(&stage.scratch, name, Version::V8_4, &flags)
}

#[test]
fn clone_of_a_busy_replica_restores_and_makes_a_new_replica() {
    let stage = stage("clone");
    let (source, operator) = (&stage.source, &stage.operator);
    load::prepare(source);
    let writes = Load::start(source, 2, 1, Duration::from_millis(2));
    stage.back_up("");
    assert_eq!(stage.status()["backups"][0]["method"], "clone");

    let mut replica = recipient(&stage, "replica", &[]);
    let line = format!(
        "replicas rebuild 127.0.0.1:{} --from-backup --yes",
        replica.port()
    );
    operator
        .run_supervising(&line, &mut replica)
        .expect(0, "is rebuilt, and replicates");
    let of_replica = format!("backups create --method clone {}", host(&replica));
    operator.run(&of_replica).expect(0, "Created");
    writes.stop();
    wait_same_executed(source, &replica);
    assert_same_data(source, &replica);
    drop(replica);

    // The copy has that replica's channel, which must not apply the mistake.
    let before = orders(source);
    stage.write(&["INSERT INTO shop.orders (item) VALUES ('jam')"]);
    stage.write(&["TRUNCATE shop.orders"]);
    let mut spare = recipient(
        &stage,
        "spare",
        &["--character-set-server=latin1", "--event-scheduler=ON"],
    );
    let line = format!(
        "restore {} --from-backup --before-statement TRUNCATE --yes",
        host(&spare)
    );
    operator
        .run_supervising(&line, &mut spare)
        .expect(0, "Verified");
    assert_eq!(orders(&spare).len(), before.len() + 1);
    let settings =
        "SELECT CONCAT(@@event_scheduler, COUNT(*)) FROM performance_schema.persisted_variables";
    assert_eq!(spare.row(settings), Some("ON0".to_owned()));
}

#[test]
fn slow_former_source_is_not_rebuilt_from_a_backup_without_its_transactions() {
    let mut stage = stage("clone-former");
    stage.back_up("");
    stage.write(&["INSERT INTO shop.orders (item) VALUES ('jam')"]);
    let promoted = recipient(&stage, "promoted", &[]);
    follow(&promoted, &stage.cluster.ports());
    wait_same_executed(&stage.source, &promoted);
    promoted.run(&["STOP REPLICA", "RESET REPLICA ALL"]);
    stage.source.run(&["SET GLOBAL super_read_only = ON"]);
    let port = promoted.port().to_string();
    wait::until("the promoted server is the source", || {
        let set = ["source", "set", "--port", &port];
        stage.node().command(&set, Some(REPL)).1.then_some(())
    });
    let mut former = std::mem::replace(&mut stage.source, promoted);
    stage.write(&["INSERT INTO shop.orders (item) VALUES ('tea')"]);

    let line = format!(
        "replicas rebuild 127.0.0.1:{} --from-backup --yes",
        former.port()
    );
    let before = orders(&former);
    stage
        .operator
        .run(&line)
        .expect(1, "Give it another server_id");
    assert_eq!(orders(&former), before);
    former.run(&["SET PERSIST server_id = 77"]);
    let rebuilt = stage.operator.run_supervising(&line, &mut former);
    rebuilt.expect(0, "is rebuilt, and replicates");
    assert_same_data(&stage.source, &former);
}

#[test]
fn slow_restore_refuses_before_it_erases_and_resumes_with_another_account() {
    let stage = stage("clone-resume");
    stage.write(&["CREATE TABLE shop.old (id INT PRIMARY KEY) ENGINE = MyISAM"]);
    let create = format!("backups create {}", host(&stage.source));
    let run = |line: &str| stage.operator.run(line);
    run(&format!("{create} --method clone")).expect(1, "would leave shop.old (MyISAM) empty");
    run(&format!("{create} --allow-lock")).expect(0, "This uses a dump, because");
    stage.write(&["DROP TABLE shop.old"]);
    stage.back_up("");
    stage.write(&["INSERT INTO shop.orders (item) VALUES ('jam')"]);
    let restore =
        |server: &Server| format!("restore {} --from-backup --through latest", host(server));

    let other = recipient(
        &stage,
        "other",
        &["--innodb-data-file-path=ibdata1:12M:autoextend:max:1G"],
    );
    run(&restore(&other)).expect(1, "innodb_data_file_path");
    drop(other);

    let mut spare = recipient(&stage, "spare", &[]);
    spare.run(&[
        "SET sql_log_bin = 0",
        "CREATE USER own",
        "GRANT ALL ON *.* TO own",
    ]);
    let line = restore(&spare);
    stage
        .operator
        .run_supervising(&format!("{line} --user own"), &mut spare)
        .expect(1, "a --user and a password that are in the copy");
    run(&line.replace("--from-backup ", "")).expect(1, "from an interrupted command");
    run(&line).expect(0, "Verified");
    assert_eq!(orders(&spare), orders(&stage.source));
    drop(spare);

    let mut drilled = recipient(&stage, "drilled", &[]);
    stage
        .operator
        .run_supervising(&format!("backups drill {}", host(&drilled)), &mut drilled)
        .expect(0, "restores to the source's rows");
}

#[test]
fn slow_clone_needs_its_own_privilege_and_tls() {
    let mut stage = stage("clone-access");
    stage.operator.export("KINGBUS_USER_PASSWORD", REPL);
    stage
        .operator
        .run("users add copier --privileges clone")
        .expect(0, "");
    stage
        .operator
        .run("users add all --privileges replicate,monitor,query,admin")
        .expect(0, "");
    let mut spare = recipient(&stage, "spare", &CLONE_FLAGS);
    let node = format!("127.0.0.1:{}", stage.node().port());
    spare.run(&[&format!("SET GLOBAL clone_valid_donor_list = '{node}'")]);
    let clone = |user: &str, tls: &str| {
        let donor = node.replace("127.0.0.1", "'127.0.0.1'");
        let statement =
            format!("CLONE INSTANCE FROM '{user}'@{donor} IDENTIFIED BY '{REPL}' REQUIRE {tls}");
        spare
            .connect()
            .query_drop(statement)
            .expect_err("it has no supervisor")
            .to_string()
    };
    let error = clone("copier", "SSL");
    assert!(error.contains("no such clone backup"), "{error}");
    stage.back_up("");
    for (user, tls, expected) in [
        (REPL, "SSL", "CLONE_ADMIN"),
        ("all", "SSL", "CLONE_ADMIN"),
        ("~AAAAAP____8", "SSL", "Access denied"),
        ("copier", "NO SSL", "only over TLS"),
        ("copier", "SSL", "3707"),
    ] {
        let error = clone(user, tls);
        assert!(error.contains(expected), "{user}: {error}");
    }
    spare.stop();
    spare.resume();
    assert_eq!(orders(&spare), orders(&stage.source));
}

#[test]
fn slow_clone_that_the_donor_refuses_leaves_no_backup() {
    let stage = stage("clone-refused");
    stage
        .source
        .run(&["SET GLOBAL max_allowed_packet = 1048576"]);
    stage
        .operator
        .run(&format!("backups create {}", host(&stage.source)))
        .expect(1, "max_allowed_packet");
    assert_eq!(stage.backup_objects(), [""; 0]);
}

#[test]
fn slow_named_stream_gets_a_clone_only_if_a_server_can_log_in_to_it() {
    let mut stage = Stage::start("clone-stream", Version::V8_4, "");
    stage.operator.export("KINGBUS_SOURCE_PASSWORD", REPL);
    let run = |line: &str| stage.operator.run(line);
    for (length, method) in [(20, "dump"), (19, "clone")] {
        let stream = "s".repeat(length);
        let source = recipient(&stage, &stream, &CLONE_FLAGS);
        let port = source.port();
        run(&format!(
            "streams add {stream} --host 127.0.0.1 --port {port} --user repl"
        ))
        .expect(0, "");
        source.run(&[
            "CREATE DATABASE shop",
            "CREATE TABLE shop.orders (id INT PRIMARY KEY, item TEXT)",
            "INSERT INTO shop.orders VALUES (1, 'jam')",
            "FLUSH BINARY LOGS",
        ]);
        let create = format!("backups create --json --stream {stream} {}", host(&source));
        let created = wait::until("the stream has an archive", || {
            Some(run(&create)).filter(|outcome| !outcome.output.contains("no binlog yet"))
        });
        assert_eq!(created.expect(0, "Created").json()["method"], method);

        let mut spare = recipient(&stage, &format!("spare{length}"), &[]);
        let restore = format!(
            "restore --stream {stream} {} --from-backup --through latest",
            host(&spare)
        );
        stage
            .operator
            .run_supervising(&restore, &mut spare)
            .expect(0, "Verified");
        assert_eq!(orders(&spare), orders(&source));
    }
}
