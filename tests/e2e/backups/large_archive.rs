//! Tests that nothing relies on an old listing of an archive that is too large to be listed often.

use std::fs;
use std::time::{Duration, SystemTime};

use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::wait;

use super::{CLONE_FLAGS, Stage, host};

#[test]
fn slow_lost_binlog_is_noticed_before_a_backup_is_used_or_replaced() {
    let settings = "keep_for = \"1d\"\n";
    let stage = Stage::with_flags("backup-large", Version::V8_4, settings, &CLONE_FLAGS);
    let operator = &stage.operator;
    // Full listings are then ten minutes apart.
    for n in 0..60_000 {
        fs::write(stage.archive.join(format!("other.{n}.zst")), "").expect("written");
    }
    let write = || stage.write(&["INSERT INTO shop.orders (item) VALUES ('rice')"]);
    let older = stage.back_up("");
    write();
    stage.back_up("");
    for _ in 0..12 {
        write();
        stage.source.run(&["FLUSH BINARY LOGS"]);
    }
    write();
    stage.wait_archived();
    operator
        .run("purge --before binlog.000011 --yes")
        .expect(0, "");

    let (needed, aside) = (
        stage.archive.join("binlog.000005.zst.enc"),
        stage.archive.join("aside"),
    );
    let flags = ["--performance-schema=ON"];
    let spare = Server::start_version(&stage.scratch, "spare", Version::V8_4, &flags);
    let rebuild = format!("replicas rebuild 127.0.0.1:{}", spare.port());
    let restore = format!("restore {} --through latest", host(&spare));
    for (command, refusal) in [
        (rebuild + " --from-backup --dry-run", "no such clone backup"),
        (
            restore + " --from-backup --dry-run",
            "Neither the backup nor",
        ),
        ("doctor".to_owned(), "recovery-gap"),
    ] {
        fs::rename(&needed, &aside).expect("moved");
        operator.run(&command).expect(1, refusal);
        fs::rename(&aside, &needed).expect("moved");
        assert_eq!(stage.node().call("GET", "/v1/archive/files", "").code, 200);
        stage.wait_alerts(&[]);
    }

    fs::remove_file(&needed).expect("removed");
    let old = SystemTime::now() - Duration::from_secs(2 * 86_400);
    for name in stage.backup_objects() {
        let file = fs::File::open(stage.archive.join(name)).expect("it exists");
        file.set_modified(old).expect("it is ours");
    }
    wait::until("the listing before the expiry shows the loss", || {
        write();
        (stage.status()["flaws"][0].is_string()).then_some(())
    });
    assert!(stage.archive.join(format!("{older}.backup")).exists());
}
