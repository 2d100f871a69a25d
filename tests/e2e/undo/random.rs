//! Makes random changes to columns of every type, undoes them, and compares checksums.
//!
//! `UNDO_SEEDS` sets the number of seeds, and `UNDO_SEED` the first one.

use kingbus_fixtures::rng::Rng;
use kingbus_harness::cdc::Stage;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;

use super::undo;
use crate::changes::types::all_types;

const HOSTILE: &str = "`d'b`.`t``; DROP TABLE x; -- é\\\n'\"`";
const TABLES: [(&str, &str); 3] = [
    ("`d'b`.plain", "id INT AUTO_INCREMENT PRIMARY KEY"),
    ("`d'b`.keyless", "id INT"),
    (
        HOSTILE,
        "id INT, `k\\``'` VARCHAR(20) DEFAULT '''); DO 1; \\\\', PRIMARY KEY (`k\\``'`, id)",
    ),
];

#[test]
fn checksums_are_restored_on_5_7() {
    checksums_are_restored(Version::V5_7);
}

#[test]
fn checksums_are_restored_on_8_0() {
    checksums_are_restored(Version::V8_0);
}

#[test]
fn checksums_are_restored_on_8_4() {
    checksums_are_restored(Version::V8_4);
}

#[test]
fn checksums_are_restored_on_9_6() {
    checksums_are_restored(Version::V9_6);
}

#[test]
fn slow_checksums_are_restored_on_9_7() {
    checksums_are_restored(Version::V9_7);
}

fn checksums_are_restored(version: Version) {
    let mut stage = Stage::start(
        "undo-random",
        1,
        Versions::all(version),
        &[
            "--sql-mode=NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES",
            "--default-time-zone=+00:00",
        ],
    );
    stage.cluster.nodes[0].archive(&format!(
        "url = '{}'",
        stage.scratch.directory("archive").display()
    ));
    stage.cluster.nodes[0].reload();
    let types = all_types(stage.source.version());
    let columns: String = types
        .iter()
        .enumerate()
        .map(|(nth, (kind, _))| format!("c{nth} {kind}, "))
        .collect();
    stage.run(&["CREATE DATABASE `d'b` CHARSET utf8mb4"]);
    for (name, key) in TABLES {
        stage.run(&[&format!(
            "CREATE TABLE {name} ({columns} v INT AS (c0 + 1), s INT AS (c1 + 1) STORED, \
             at TIMESTAMP(6) DEFAULT NOW(6) ON UPDATE NOW(6), {key})"
        )]);
    }
    // CHECKSUM TABLE of MySQL 5.7 hashes the address of a JSON value.
    let all: String = (0..types.len())
        .map(|nth| format!("IFNULL(SHA2(CAST(c{nth} AS BINARY), 256), '-'), "))
        .collect();
    let state = || {
        TABLES.map(|(name, _)| {
            let checksum = stage
                .source
                .row::<(String, u64)>(&format!("CHECKSUM TABLE {name}"))
                .filter(|_| stage.source.version() != Version::V5_7);
            (
                stage.source.rows::<String>(&format!(
                    "SELECT CONCAT(id, ' ', CRC32(CONCAT({all} at))) FROM {name} ORDER BY 1"
                )),
                checksum,
            )
        })
    };
    let number =
        |name, default| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    for seed in (number("UNDO_SEED", 0)..).take(number("UNDO_SEEDS", 3) as usize) {
        let mut rng = Rng::new(seed, "undo", 0);
        let mut change = || {
            stage.run(
                &changes(&mut rng, &types, stage.source.version())
                    .iter()
                    .map(String::as_str)
                    .collect::<Vec<_>>(),
            )
        };
        change();
        let (before, gtids) = (state(), change());
        assert_ne!(state(), before);
        if seed % 3 == 1 {
            stage.run(&["FLUSH BINARY LOGS", &format!("CREATE DATABASE next{seed}")]);
            stage.cluster.purge(&stage.source.newest_binlog());
        }
        if seed % 3 == 2 {
            let (host, file) = (
                format!("--host=127.0.0.1:{}", stage.source.port()),
                stage.scratch.path().join("state"),
            );
            stage.node().succeeds(&[
                "undo",
                &gtids,
                "--apply",
                "--yes",
                "--user=root",
                "--batch-size=7",
                &host,
                "--state-file",
                &file.to_string_lossy(),
            ]);
        } else {
            assert_eq!(undo(&stage, &[&gtids]), "", "seed {seed}");
        }
        assert_eq!(state(), before, "seed {seed}");
    }
}

fn changes(rng: &mut Rng, types: &[(&str, &[&str])], version: Version) -> Vec<String> {
    let json = types
        .iter()
        .position(|(kind, _)| *kind == "JSON")
        .expect("a JSON column");
    let mut all = vec!["SET autocommit = 0".to_owned()];
    if version != Version::V5_7 {
        all.push(format!(
            "SET binlog_row_value_options = 'PARTIAL_JSON', binlog_transaction_compression = {}",
            rng.below(2)
        ));
    }
    for _ in 0..60 {
        let mut values = Vec::new();
        for (nth, (_, of_type)) in types.iter().enumerate() {
            values.extend(
                of_type
                    .get(rng.below(4) as usize)
                    .map(|value| format!("c{nth} = {value}")),
            );
        }
        let (table, id) = (rng.pick(&TABLES).0, rng.below(8));
        all.push(match rng.below(9) {
            0..=2 => format!("REPLACE INTO {table} SET id = {id}, {}", values.join(", ")),
            3 => format!("UPDATE {table} SET {} WHERE id >= {id}", values.join(", ")),
            4 => format!("UPDATE {table} SET {}", rng.pick(&values)),
            5 => format!("UPDATE IGNORE {table} SET id = 7 - id"),
            6 => format!("UPDATE {table} SET c{json} = JSON_REPLACE(c{json}, '$.a[0]', {id})"),
            7 => format!("DELETE FROM {table} WHERE id % 3 = {id} % 3"),
            _ => "COMMIT".to_owned(),
        });
    }
    all.push("COMMIT".to_owned());
    all
}
