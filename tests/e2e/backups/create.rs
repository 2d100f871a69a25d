//! Tests `backups create`, `list`, `fetch` and `remove`.

use std::fs;
use std::time::{Duration, SystemTime};

use kingbus_harness::check::{follow, wait_same_executed};
use kingbus_harness::mysqld::{REPL, Version};
use kingbus_harness::{alerts, wait};

use super::{Stage, host};

#[test]
fn backup_exists_only_if_it_is_whole_and_fits_the_binlog() {
    let stage = Stage::start("backup", Version::V8_4, "backup_interval = \"1d\"\n");
    let operator = &stage.operator;
    let create = format!("backups create {}", host(&stage.source));
    stage.wait_alerts(&["backup-overdue"]);

    for (fault, reason) in [
        ("| sed '/Dumping data for table .orders/,$d'", "ended early"),
        (
            "; case $* in *--version*) ;; *) exit 2 ;; esac",
            "mysqldump has failed",
        ),
    ] {
        operator.wrap_tool("mysqldump", fault);
        operator.run(&create).expect(1, reason);
        assert_eq!(stage.backup_objects(), [""; 0]);
    }
    operator.wrap_tool("mysqldump", "");
    operator
        .run(&format!("{create} --url {}", stage.archive.display()))
        .expect(1, "--key-file");
    stage.write(&["CREATE TABLE shop.legacy (id INT) ENGINE = MyISAM"]);
    operator.run(&create).expect(1, "--allow-lock");

    let name = stage.back_up("--allow-lock");
    stage.wait_alerts(&[]);
    operator
        .run("backups")
        .expect(0, &name)
        .expect(0, "can restore from");
    operator
        .run("status")
        .expect(0, "to the last stored transaction");
    assert!(alerts::metrics(stage.node()).contains("kingbus_backups_usable 1"));
    let fetch = format!("backups fetch {name} --output dump.sql");
    operator.run(&fetch).expect(0, &stage.source.executed());
    let dump = fs::read_to_string(operator.directory().join("dump.sql")).expect("a dump");
    assert!(dump.contains("'milk'"));
    operator.run(&fetch).expect(1, "does not exist yet");

    let piece = stage.archive.join(format!("{name}.00000000.piece"));
    let mut bytes = fs::read(&piece).expect("a piece");
    assert!(
        !bytes.starts_with(&[0x28, 0xb5, 0x2f, 0xfd]),
        "it is encrypted, not a zstd frame"
    );
    operator
        .run(&format!("backups remove {name}"))
        .expect(1, "only usable backup");
    for (code, state) in [
        (1, "checksum mismatch"),
        (0, "can restore from"),
        (1, "unusable"),
    ] {
        bytes[100] ^= 1;
        fs::write(&piece, &bytes).expect("written");
        operator.run("archive verify").expect(code, "");
        operator.run("backups").expect(0, state);
    }
    stage.write(&["DROP TABLE shop.legacy"]);
    stage.wait_alerts(&["backup-overdue", "recovery-gap"]);
    operator
        .run(&format!("backups remove {name}"))
        .expect(0, "Removed");
    assert_eq!(stage.backup_objects(), [""; 0]);
}

#[test]
fn slow_errant_killed_and_disturbed_dumps_are_not_trusted() {
    let stage = Stage::start("backup-faults", Version::V8_4, "");
    let operator = &stage.operator;
    let other = stage.empty_server("other");
    other.run(&["CREATE DATABASE payroll"]);
    operator
        .run(&format!("backups create {}", host(&other)))
        .expect(1, "transactions that kingbus does not");

    // The dump is paused after its first lines, until the file `go` exists.
    let (paused, go) = (
        operator.directory().join("paused"),
        operator.directory().join("go"),
    );
    let pause = "| { case $* in *--version*) ;; *) dd bs=1 count=2000 2>/dev/null; touch paused; \
        until [ -e go ]; do sleep 0.1; done ;; esac; cat; }";
    operator.wrap_tool("mysqldump", pause);
    let create = format!("backups create {}", host(&stage.source));
    let mut killed = operator.command(&create).spawn().expect("it starts");
    wait::until("it is paused", || paused.exists().then_some(()));
    killed.kill().expect("it is running");
    killed.wait().expect("it is a child");
    fs::write(&go, "").expect("written");
    operator
        .run("backups")
        .expect(0, "There is no backup")
        .expect(0, "was interrupted");

    for file in [&paused, &go] {
        fs::remove_file(file).expect("it exists");
    }
    let outcome = operator.run_while(&create, || {
        if paused.exists() && !go.exists() {
            stage.source.run(&["CREATE DATABASE meanwhile"]);
            fs::write(&go, "").expect("written");
        }
    });
    outcome.expect(3, "DDL ran during the dump");
    operator.run("backups").expect(0, "usable, but DDL");

    let earlier = stage.backup_objects();
    for file in [&paused, &go] {
        fs::remove_file(file).expect("it exists");
    }
    let outcome = operator.run_while(&create, || {
        if paused.exists() && !go.exists() {
            let started = stage
                .backup_objects()
                .into_iter()
                .find(|name| !earlier.contains(name));
            let name = started.expect("it has started").replace(".started", "");
            operator
                .run(&format!("backups remove {name}"))
                .expect(0, "Removed");
            fs::write(&go, "").expect("written");
        }
    });
    outcome.expect(1, "was removed while it was running");
    assert_eq!(stage.backup_objects().len(), earlier.len());
}

#[test]
fn slow_only_a_prepared_xa_transaction_casts_doubt_on_a_dump() {
    let stage = Stage::start("backup-xa", Version::V8_4, "");
    let operator = &stage.operator;
    let paused = operator.directory().join("paused");
    // The dump does not start until the file `paused` is removed.
    let pause = "$(case $* in *--version*) ;; *) touch paused; \
        while [ -e paused ]; do sleep 0.1; done ;; esac)";
    operator.wrap_tool("mysqldump", pause);
    let create = format!("backups create {}", host(&stage.source));
    let lock_check = ["XA START 'x'", "XA END 'x'", "XA ROLLBACK 'x'"];
    let prepare = [
        "XA START 'x'",
        "INSERT INTO shop.orders (item) VALUES ('rice')",
        "XA END 'x'",
        "XA PREPARE 'x'",
    ];
    for (statements, warns) in [(&lock_check[..], false), (&prepare[..], true)] {
        let outcome = operator.run_while(&create, || {
            if paused.exists() {
                stage.source.run(statements);
                fs::remove_file(&paused).expect("it exists");
            }
        });
        outcome.expect(if warns { 3 } else { 0 }, "Created");
        let list = operator.run("backups").output;
        assert_eq!(list.contains("usable, but XA"), warns, "{list}");
    }
}

#[test]
fn slow_corrupt_backup_does_not_replace_a_good_one() {
    let stage = Stage::start("backup-expiry", Version::V8_4, "keep_for = \"1d\"\n");
    let has = |name: &str, suffix: &str| stage.archive.join(format!("{name}.{suffix}")).exists();
    // Expiry follows an upload.
    let write = || stage.write(&["INSERT INTO shop.orders (item) VALUES ('rice')"]);
    let good = stage.back_up("");
    write();
    let corrupt = stage.back_up("");
    let piece = stage.archive.join(format!("{corrupt}.00000000.piece"));
    let mut bytes = fs::read(&piece).expect("a piece");
    bytes[100] ^= 1;
    fs::write(&piece, &bytes).expect("written");
    let old = SystemTime::now() - Duration::from_secs(2 * 86_400);
    for name in stage.backup_objects() {
        let file = fs::File::open(stage.archive.join(name)).expect("it exists");
        file.set_modified(old).expect("it is ours");
    }
    wait::until("the leader has found the corruption", || {
        write();
        has(&corrupt, "00000000.corrupt").then_some(())
    });
    stage.wait_alerts(&["recovery-gap"]);
    assert!(has(&good, "backup"));

    let successor = stage.back_up("");
    wait::until("the good backup is replaced", || {
        write();
        (!has(&good, "backup")).then_some(())
    });
    assert!(has(&successor, "checked"));
}

#[test]
fn slow_other_tool_supplies_a_stream_and_its_gtids() {
    let stage = Stage::start("backup-external", Version::V8_4, "");
    let operator = &stage.operator;
    let create = |script: &str| {
        fs::write(operator.directory().join("tool"), script).expect("written");
        operator.run("backups create --json --gtids-file info -- sh tool")
    };
    let record = format!(
        "printf 'binlog.000001\\t157\\t{}' >info",
        stage.source.executed()
    );
    create(&format!("{record}; echo half; exit 1")).expect(1, "has failed");
    create("echo whole").expect(1, "has not written --gtids-file");
    create(&record).expect(1, "has written nothing");
    assert_eq!(stage.backup_objects(), [""; 0]);

    let file = operator.directory().join("shop.sql");
    stage.source.back_up(&file);
    let created = create(&format!("grep -v GTID_PURGED shop.sql; {record}"))
        .expect(0, "")
        .json();
    let name = created["name"].as_str().expect("a name");
    stage.write(&["INSERT INTO shop.orders (item) VALUES ('rice')"]);
    let server = stage.empty_server("restored");
    let restore = format!("restore {} --through latest", host(&server));
    let advice = operator
        .run(&format!("{restore} --from-backup"))
        .expect(1, "backups fetch")
        .errors;

    operator
        .run(&format!("backups fetch {name} --output fetched.sql"))
        .expect(0, "");
    server.run_file(&operator.directory().join("fetched.sql"));
    let gtids = advice
        .split_whitespace()
        .skip_while(|word| *word != "--backup-gtids")
        .nth(1);
    let restore = format!(
        "{restore} --backup-gtids {}",
        gtids.expect("they are named")
    );
    operator.run(&restore).expect(0, "Applied 1 transaction");
    operator.run(&restore).expect(0, "Applied 0 transactions");
    assert_eq!(super::orders(&server), super::orders(&stage.source));
}

#[test]
fn slow_account_of_the_guide_is_enough() {
    let stage = Stage::start("backup-account", Version::V8_4, "");
    stage.source.run(&[
        "CREATE USER backup",
        "GRANT SELECT, SHOW VIEW, TRIGGER, EVENT, LOCK TABLES, RELOAD, REPLICATION CLIENT ON *.* TO backup",
    ]);
    let line = format!("backups create --user backup {}", host(&stage.source));
    stage.operator.run(&line).expect(1, "XA_RECOVER_ADMIN");
    stage
        .source
        .run(&["GRANT XA_RECOVER_ADMIN ON *.* TO backup"]);
    stage.operator.run(&line).expect(0, "Created");
    stage.source.run(&[
        "SET GLOBAL partial_revokes = ON",
        "REVOKE TRIGGER ON shop.* FROM backup",
    ]);
    stage
        .operator
        .run(&line)
        .expect(1, "REVOKE TRIGGER ON `shop`");
}

#[test]
fn slow_server_that_is_known_to_differ_is_backed_up_only_by_force() {
    let stage = Stage::start("backup-differs", Version::V8_4, "");
    let replica = stage.empty_server("replica");
    follow(&replica, &[stage.node().port()]);
    wait_same_executed(&stage.source, &replica);
    replica.run(&[
        "SET sql_log_bin = 0",
        "DELETE FROM shop.orders",
        "SET GLOBAL super_read_only = ON",
    ]);
    let address = format!("127.0.0.1:{}", replica.port());
    let add = ["candidates", "add", &address, "--user", REPL];
    let (output, is_done) = stage.node().command(&add, Some(REPL));
    assert!(is_done, "{output}");
    stage
        .operator
        .run(&format!("replicas compare {address}"))
        .expect(1, "missing");
    stage
        .node()
        .wait_output(&["candidates", "list"], "Differs from the source");

    stage.node().succeeds(&["candidates", "remove", &address]);
    let alias = address.replace("127.0.0.1", "localhost");
    let add_alias = ["candidates", "add", &alias, "--user", REPL];
    assert!(stage.node().command(&add_alias, Some(REPL)).1);
    stage
        .node()
        .wait_output(&["candidates", "list"], "Differs from the source");
    stage.node().succeeds(&["candidates", "remove", &alias]);
    assert!(stage.node().command(&add, Some(REPL)).1);
    stage
        .node()
        .wait_output(&["candidates", "list"], "Differs from the source");

    let create = format!("backups create {}", host(&replica));
    stage.operator.run(&create).expect(1, "--force");
    assert_eq!(stage.backup_objects(), [""; 0]);
    stage
        .operator
        .run(&format!("{create} --force"))
        .expect(3, "Created");
}
