//! Tests `source prepare`.

use kingbus_harness::check::replica_status;
use kingbus_harness::dump::Dump;
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::operator::Operator;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;
use mysql::prelude::Queryable;

use super::{STOCK, address, follow_by_position};

fn gtid_mode(server: &Server) -> String {
    server.row("SELECT @@gtid_mode").expect("a mode")
}

#[test]
fn slow_switch_stops_for_unknown_readers_and_unsafe_statements() {
    for version in [Version::V8_4, Version::V5_7] {
        let scratch = Scratch::new("prepare");
        let [source, replica] = ["source", "replica"]
            .map(|name| Server::start_version(&scratch, name, version, &STOCK));
        follow_by_position(&replica, &source);
        source.run(&[
            "CREATE DATABASE shop",
            "CREATE TABLE shop.a (id INT PRIMARY KEY AUTO_INCREMENT)",
            "CREATE TABLE shop.b (id INT) ENGINE = MyISAM",
        ]);
        let mut operator = Operator::new(&scratch, version);
        let prepare = format!("source prepare --host {} --watch 1s", address(&source));
        let guess = format!("may be at: {}.", address(&replica));
        operator.run(&prepare).expect(1, &guess);
        let prepare = format!("{prepare} --replica {}", address(&replica));
        operator.run(&prepare).expect(1, "KINGBUS_SOURCE_PASSWORD");
        operator.export("KINGBUS_SOURCE_PASSWORD", r#"it's a "secret" \n"#);

        let plan = operator
            .run(&format!("{prepare} --dry-run"))
            .expect(0, "gtid_mode = OFF_PERMISSIVE");
        assert!(
            plan.output.contains(&address(&replica)) && !plan.output.contains("secret"),
            "{plan:?}"
        );
        assert!(plan.output.contains("stopped or offline"), "{plan:?}");
        assert_eq!(gtid_mode(&source), "OFF");

        // This client cannot log in to 5.7.
        if version == Version::V8_4 {
            let _reader = Dump::start_by_position(source.port(), 77, &source.newest_binlog());
            operator.run(&prepare).expect(1, "--ignore-readers");
        }

        replica.run_translated(&["STOP REPLICA SQL_THREAD"]);
        let prepare = format!("{prepare} --ignore-readers");
        operator.run(&prepare).expect(1, "is not replicating");
        replica.run_translated(&["START REPLICA"]);

        let mut application = source.connect();
        let mixed = "BEGIN; INSERT INTO shop.a VALUES (); INSERT INTO shop.b VALUES (1); COMMIT";
        let write = || application.query_drop(mixed).expect("no write fails");
        operator
            .run_while(&prepare, write)
            .expect(1, "statements that GTIDs do not allow");
        assert_eq!(gtid_mode(&source), "OFF");

        operator
            .run(&prepare.replace("1s", "0s"))
            .expect(0, "is ready");
        assert_eq!([&source, &replica].map(gtid_mode), ["ON"; 2]);
        let has_account = || replica.row::<u8>("SELECT 1 FROM mysql.user WHERE User = 'kingbus'");
        wait::until("the account replicates", has_account);
        assert_eq!(replica_status(&replica, "Last_Error"), "");

        replica.run(&["SET GLOBAL read_only = ON"]);
        let misplaced = format!(
            "source prepare --host {} --account other",
            address(&replica)
        );
        operator.run(&misplaced).expect(1, "topmost source");

        operator.export("KINGBUS_SOURCE_PASSWORD", "another");
        operator.run(&prepare).expect(3, "keeps its password");
    }
}

#[test]
fn slow_switch_ends_once_a_delayed_replica_has_the_transactions_without_gtids() {
    let scratch = Scratch::new("prepare-delayed");
    let [source, replica] = ["source", "replica"]
        .map(|name| Server::start_version(&scratch, name, Version::V8_4, &STOCK));
    follow_by_position(&replica, &source);
    let delay = |seconds: u32| {
        replica.run(&[
            "STOP REPLICA SQL_THREAD",
            &format!("CHANGE REPLICATION SOURCE TO SOURCE_DELAY = {seconds}"),
            "START REPLICA SQL_THREAD",
        ])
    };
    delay(3_600);
    source.run(&["CREATE DATABASE shop"]);
    let mut operator = Operator::new(&scratch, Version::V8_4);
    operator.export("KINGBUS_SOURCE_PASSWORD", "secret");
    let prepare = format!(
        "source prepare --host {} --replica {} --watch 0s",
        address(&source),
        address(&replica)
    );
    operator.run(&prepare).expect(1, "delay of 3600 s");
    assert_eq!(gtid_mode(&source), "ON_PERMISSIVE");

    delay(0);
    wait::until("the replica has applied it", || {
        replica.row::<String>("SHOW DATABASES LIKE 'shop'")
    });
    delay(3_600);
    let values = Vec::from_iter((0..2_000).map(|id| format!("INSERT INTO shop.a VALUES ({id})")));
    source.run(&["CREATE TABLE shop.a (id INT PRIMARY KEY)"]);
    source.run(&Vec::from_iter(values.iter().map(String::as_str)));
    operator.run(&prepare).expect(0, "is ready for kingbus");
    assert_eq!([&source, &replica].map(gtid_mode), ["ON", "ON"]);

    delay(0);
    wait::until("the replica has applied the rest", || {
        replica
            .row::<u32>("SELECT COUNT(*) FROM mysql.user WHERE User = 'kingbus'")
            .filter(|count| *count == 1)
    });
}
