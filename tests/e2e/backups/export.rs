//! Tests the file of `restore --export-tables`, by following the guide.

use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};

use kingbus_harness::binaries;
use kingbus_harness::mysqld::{Server, Version};

use super::{Stage, host, orders};

const ODD_TABLE: &str = "CREATE TABLE shop.`odd ``x` (id INT PRIMARY KEY AUTO_INCREMENT, f FLOAT, d DOUBLE, \
    n DECIMAL(40,20), b BIT(64), y YEAR, dt DATETIME(6), ts TIMESTAMP(3) NULL, t TIME(6), \
    e ENUM('a','ü'), s SET('a','b'), j JSON, g GEOMETRY, latin VARCHAR(9) CHARSET latin1, \
    wide VARCHAR(9) CHARSET utf16, body LONGTEXT CHARSET utf8mb4, raw BLOB, \
    twice DOUBLE AS (d * 2) STORED, CHECK (f > 0))";

const ODD_ROWS: &str = "INSERT INTO shop.`odd ``x` (id, f, d, n, b, y, dt, ts, t, e, s, j, g, latin, wide, \
    body, raw) VALUES (0, 1.0000001, 0.1e0 + 0.2e0, -0.00000000000000000001, ~0, 0, '0000-00-00', \
    '2026-10-25 02:30:00.123', '-838:59:59', 'ü', 'a,b', '{\"a\": \"\\\\n😀\"}', POINT(1, 2), x'e480', 'ü😀', \
    CONCAT('it''s \\\\ ;\\r\\n\\0', REPEAT('😀', 200000)), x'00ff5c27'), \
    (7, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, '', NULL, NULL, '', '', '', '')";

fn checksum(server: &Server, table: &str) -> Option<(String, u64)> {
    server.row(&format!("CHECKSUM TABLE shop.{table}"))
}

/// Loads a file as an interactive client does, which continues after an error.
fn force_file(server: &Server, file: &Path) {
    let mut client = Command::new(binaries::mysql_tool_of(server.version(), "mysql"));
    client
        .args(["--no-defaults", "--user=root", "--force", "--socket"])
        .arg(server.socket());
    client
        .stdin(File::open(file).expect("it exists"))
        .stderr(Stdio::null());
    client.status().expect("it runs");
}

#[test]
fn slow_tables_come_back_exactly_after_a_drop_a_truncate_and_a_cascade() {
    for version in [Version::V8_4, Version::Maria10_11, Version::V5_7] {
        let stage = Stage::start("export", version, "");
        let (source, operator) = (&stage.source, &stage.operator);
        stage.back_up("");
        source.run(&[
            "SET NAMES utf8mb4, sql_mode = 'NO_AUTO_VALUE_ON_ZERO', time_zone = '+02:00'",
            ODD_TABLE,
            ODD_ROWS,
            "CREATE TRIGGER shop.bump BEFORE INSERT ON shop.`odd ``x` FOR EACH ROW \
             BEGIN SET NEW.y = 2000; END",
            "CREATE TABLE shop.teams (id INT PRIMARY KEY)",
            "CREATE TABLE shop.members (id INT PRIMARY KEY, team INT, \
             CONSTRAINT team FOREIGN KEY (team) REFERENCES shop.teams (id) ON DELETE CASCADE)",
            "CREATE TABLE shop.desks (id INT PRIMARY KEY, team INT, \
             FOREIGN KEY (team) REFERENCES shop.teams (id) ON DELETE SET NULL)",
            "INSERT INTO shop.teams VALUES (1), (2)",
            "INSERT INTO shop.desks VALUES (1, 1), (2, 2), (3, NULL)",
            "INSERT INTO shop.members VALUES (1, 1), (2, 1), (3, 2)",
        ]);
        let odd_values = "SELECT MD5(CONCAT_WS('|', id, f + 0e0, d, n, b + 0, y, dt, UNIX_TIMESTAMP(ts), t, \
            e + 0, s + 0, HEX(j), HEX(g), HEX(latin), HEX(wide), MD5(body), HEX(raw), twice)) \
            FROM shop.`odd ``x` ORDER BY id";
        let state = |server: &Server| {
            let sums = ["teams", "members", "desks"].map(|table| checksum(server, table));
            (server.rows::<String>(odd_values), sums)
        };
        let expected = state(source);
        stage.write(&[
            "DROP TABLE shop.`odd ``x`",
            "TRUNCATE shop.orders",
            "INSERT INTO shop.orders (item) VALUES ('new')",
            "DELETE FROM shop.teams WHERE id = 1",
        ]);

        let server = stage.empty_server("restored");
        let restore = format!("restore {} --before-statement 'DROP TABLE'", host(&server));
        operator
            .run(&format!(
                "{restore} --from-backup --export-tables shop.typo --output all.sql"
            ))
            .expect(1, "the schema history has no shop.typo")
            .expect(1, "has no table `shop`.`typo`");
        let tables = "'shop.`odd ``x`,shop.orders=orders_old,shop.teams=teams_old,shop.members=members_old,\
             shop.desks=desks_old'";
        operator
            .run(&format!(
                "{restore} --export-tables {tables} --output all.sql"
            ))
            .expect(0, "shop.orders_old with 2 row(s)")
            .expect(0, "If the server was loaded from your own dump");
        let file = operator.directory().join("all.sql");
        source.run_file(&file);
        source.run(&[
            "USE shop",
            "INSERT INTO teams SELECT * FROM teams_old WHERE id = 1",
            "INSERT INTO members SELECT * FROM members_old WHERE team = 1",
            "UPDATE desks JOIN desks_old USING (id) SET desks.team = desks_old.team \
             WHERE desks.team IS NULL AND desks_old.team = 1",
            "UPDATE orders SET id = id + (SELECT MAX(id) FROM orders_old) ORDER BY id DESC",
            "INSERT INTO orders SELECT * FROM orders_old",
        ]);
        assert_eq!(state(source), expected, "{version:?}");
        assert_eq!(orders(source).len(), 3);
        assert_eq!(
            source.row(
                "SELECT COUNT(*) FROM information_schema.triggers WHERE TRIGGER_NAME = 'bump'"
            ),
            Some(1)
        );

        source.run(&["DELETE FROM shop.orders_old"]);
        force_file(source, &file);
        assert_eq!(source.row("SELECT COUNT(*) FROM shop.orders_old"), Some(0));
    }
}

#[test]
fn slow_dropped_database_comes_back_with_the_command_that_undo_prints() {
    for version in [Version::V8_0, Version::Maria11_8] {
        let stage = Stage::start("export-database", version, "");
        let (source, operator) = (&stage.source, &stage.operator);
        stage.back_up("");
        // Too many for one argument.
        let tables = Vec::from_iter((0..250).map(|n| format!("shop.t{n}")));
        for table in &tables {
            source.run(&[&format!("CREATE TABLE {table} (id INT PRIMARY KEY)")]);
        }
        source.run(&["INSERT INTO shop.t99 VALUES (1)"]);
        let come_back = |mistake: &str, name: &str| {
            stage.write(&[mistake]);
            let scn = &operator.run("status --json").json()["scn"];
            let refusal = operator.run(&format!("undo scn:{scn} --dry-run")).errors;
            let command = refusal
                .lines()
                .find_map(|line| line.trim().strip_prefix("kingbus "));
            let server = stage.empty_server(name);
            let command = command
                .expect(&refusal)
                .replace("--host HOST --user USER", &host(&server));
            let outcome = operator.run(&command.replace("tables.sql", name));
            source.run_file(&operator.directory().join(name));
            let count =
                "SELECT COUNT(*) FROM information_schema.tables WHERE TABLE_SCHEMA = 'shop'";
            assert_eq!(source.row(count), Some(251));
            assert_eq!(source.row("SELECT id FROM shop.t99"), Some(1));
            outcome
        };
        come_back(&format!("DROP TABLE {}", tables.join(", ")), "tables").expect(0, "");
        source.run(&["CREATE VIEW shop.v AS SELECT 1"]);
        come_back("DROP DATABASE shop", "database").expect(3, "views, routines and events of shop");
        assert_eq!(orders(source).len(), 2);
    }
}

#[test]
fn slow_changed_numbers_are_no_success() {
    let stage = Stage::start("export-floats", Version::V8_4, "");
    stage.write(&[
        "CREATE TABLE shop.weights (id INT PRIMARY KEY, kg JSON)",
        "INSERT INTO shop.weights VALUES (1, JSON_ARRAY(9.90))",
    ]);
    stage.back_up("--accept-inexact *.weights.kg");
    stage.write(&["INSERT INTO shop.weights VALUES (2, '1')"]);
    let backup = stage.back_up_expecting(3, "");
    for (name, options, code) in [
        ("all", "", 3),
        (
            "weights",
            "--export-tables shop.weights --output weights.sql",
            3,
        ),
        (
            "orders",
            "--export-tables shop.orders --output orders.sql",
            0,
        ),
    ] {
        let server = stage.empty_server(name);
        let restore = |source: &str, options: &str| {
            let line = format!(
                "restore {} {source} --through latest {options}",
                host(&server)
            );
            stage.operator.run(&line)
        };
        let resume = format!("--backup {backup}");
        restore(&resume, "").expect(1, "was not loaded from");
        let first =
            restore(&format!("--from-backup {resume}"), options).expect(code, "shop.weights.kg");
        assert!(first.errors.contains(&format!("with {resume} and without")));
        restore(&resume, &options.replace(".sql", "-again.sql")).expect(code, "Verified");
    }
}
