//! Tests backups with mariadb-backup.

use kingbus_harness::check::{follow, wait_same_executed};
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::wait;

use super::{Stage, host, orders};

#[test]
fn slow_physical_backup_of_a_promoted_source_is_rolled_forward_from_its_own_position() {
    for version in [Version::Maria10_11, Version::Maria11_8] {
        let mut stage = Stage::start("physical", version, "");
        let promoted = stage.empty_server("promoted");
        follow(&promoted, &stage.cluster.ports());
        stage.write(&["CREATE TABLE shop.log (n INT)"]);
        wait_same_executed(&stage.source, &promoted);
        promoted.run(&["STOP SLAVE", "RESET SLAVE ALL"]);
        // It is refused as a replica of kingbus until the next health report.
        let port = promoted.port().to_string();
        wait::until("the promoted server is the source", || {
            let set = ["source", "set", "--port", &port];
            stage.node().command(&set, Some(REPL)).1.then_some(())
        });
        stage.source = promoted;
        stage.write(&["INSERT INTO shop.log VALUES (1)"]);
        let name = stage.back_up("--method mariadb-backup");
        stage.write(&[
            "INSERT INTO shop.log VALUES (2)",
            "DELETE FROM shop.orders WHERE id = 1",
        ]);

        let operator = &stage.operator;
        let start = |directory: &str| {
            let directory = stage.scratch.directory(directory);
            let line = format!(
                "restore --from-backup --through latest --json --data-dir {}/data",
                directory.display()
            );
            let prepared = operator.run(&line).expect(0, "Prepared").json();
            operator.run(&line).expect(1, "is not empty");
            (
                Server::start_version_on(&directory, "restored", version),
                prepared,
            )
        };
        let (server, prepared) = start("restored");
        let [gtids, through] =
            ["backup_gtids", "through"].map(|key| prepared[key].as_str().expect(key));
        let restore = format!("restore {} --through {through}", host(&server));
        operator
            .run(&restore)
            .expect(1, "where another source took over");
        operator
            .run(&format!("{restore} --backup-gtids {gtids}"))
            .expect(0, "Applied 2 transactions");
        assert_eq!(
            server.rows::<u32>("SELECT n FROM shop.log ORDER BY n"),
            [1, 2]
        );
        assert_eq!(orders(&server), orders(&stage.source));

        let (server, _) = start("drilled");
        let drill = format!("backups drill {}", host(&server));
        operator.run(&drill).expect(1, "--loaded");
        operator
            .run(&format!("{drill} --backup {name} --loaded"))
            .expect(0, "restores to the source's rows");
    }
}
