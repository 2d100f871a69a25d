//! Tests which tables DDL and cascades make stale.

use std::sync::Arc;

use kingbus_binlog::Flavor;
use kingbus_binlog::scn::Scn;

use crate::merge::tests::{ddl, name, read, tracked};
use crate::{Consumer, Ddl, History, SchemaFollower, Statement};

const FAMILY: [(&str, &str); 3] = [
    ("p", "id INT KEY, code INT UNIQUE"),
    (
        "c",
        "code INT KEY, FOREIGN KEY (code) REFERENCES p (code) ON DELETE CASCADE ON UPDATE CASCADE",
    ),
    (
        "g",
        "id INT KEY, c INT, FOREIGN KEY (c) REFERENCES d.c (code) ON DELETE SET NULL",
    ),
];
const FROM_PARENT: &str = "c true Some([1]) true, g true None false";
const FROM_UNKNOWN: &str = "c true Some([]) true, g true Some([]) true";

const TYPED: Consumer<'static> = Consumer {
    is_visible: &|_, column| column != "hidden",
    has_typed_keys: true,
    trusts_cutovers: false,
};

fn cascades(history: &History, parent: &str, number: u64) -> String {
    let texts = history
        .cascades_from(&name(parent), number)
        .into_iter()
        .map(|found| {
            format!(
                "{} {} {:?} {}",
                found.table.1, found.on_delete, found.on_update, found.may_change_key
            )
        });
    texts.collect::<Vec<_>>().join(", ")
}

#[test]
fn cascades_are_transitive_and_follow_renames() {
    let mut history = tracked(&FAMILY);
    assert_eq!(cascades(&history, "g", 11), "");
    ddl(
        &mut history,
        12,
        "ALTER TABLE p CHANGE code k INT, RENAME q",
    );
    ddl(&mut history, 13, "ALTER TABLE c RENAME COLUMN code TO k");
    ddl(
        &mut history,
        15,
        "ALTER TABLE g ADD FOREIGN KEY (c) REFERENCES g (id) ON DELETE CASCADE",
    );
    ddl(&mut history, 16, "RENAME TABLE g TO h");
    let history = history.reloaded(4);
    assert_eq!(cascades(&history, "p", 11), FROM_PARENT);
    assert_eq!(cascades(&history, "p", 14), "");
    assert_eq!(cascades(&history, "q", 14), FROM_PARENT);
    assert_eq!(cascades(&history, "h", 17), "h true None false");
}

#[test]
fn parent_is_unknown_after_an_older_server_has_altered_and_renamed_it() {
    let mut history = tracked(&FAMILY);
    let statement = Statement {
        text: "ALTER TABLE d.p ADD v INT, RENAME d.q".into(),
        server_version: Some(0),
        ..Statement::default()
    };
    history.follow(12, &statement);
    assert!(cascades(&history, "p", 13).starts_with("c true"));
    assert_eq!(history.unresolved_children(), [name("c")].into());
}

#[test]
fn foreign_key_that_is_added_to_a_table_of_another_engine_counts_until_a_read() {
    let mut history = tracked(&FAMILY[..1]);
    ddl(&mut history, 11, "CREATE TABLE c (id INT KEY) ENGINE Aria");
    let statement = Statement {
        text: "ALTER TABLE d.c ADD FOREIGN KEY (id) REFERENCES d.p (id) ON DELETE CASCADE".into(),
        sql_mode: crate::sql_mode::NO_ENGINE_SUBSTITUTION,
        ..Statement::default()
    };
    history.follow(12, &statement);
    assert!(cascades(&history, "p", 13).starts_with("c true"));
    assert_eq!(history.unresolved_children(), [name("c")].into());
    read(&mut history, 13, &[FAMILY[0], ("c", "id INT KEY")]);
    assert_eq!(cascades(&history, "p", 14), "");
}

#[test]
fn older_history_lists_its_children_for_any_parent_until_they_are_read() {
    let mut history = tracked(&FAMILY).reloaded(2);
    assert_eq!(cascades(&history, "other", 11), FROM_UNKNOWN);
    assert_eq!(history.unresolved_children(), [name("c"), name("g")].into());
    read(&mut history, 12, &FAMILY);
    assert_eq!(cascades(&history, "p", 11), FROM_PARENT);
}

#[test]
fn dropped_child_gets_no_cascades_between_a_failover_and_the_read() {
    let mut history = tracked(&FAMILY);
    ddl(&mut history, 11, "DROP TABLE g, c");
    history.continue_after(11, Scn(20));
    read(&mut history, 25, &FAMILY[..1]);
    assert_eq!(cascades(&history, "p", 22), "");
}

#[test]
fn unknown_children_are_listed_and_awaited() {
    let mut history = tracked(&FAMILY);
    history.continue_after(10, Scn(20));
    history.forget_before(21);
    ddl(&mut history, 21, "CREATE TABLE other (id INT)");
    assert_eq!(cascades(&history, "other", 22), FROM_UNKNOWN);
    let mut follower = SchemaFollower::new(Some(Arc::new(history.clone())));
    follower.request_cascades(22, &name("other"));
    assert!(follower.awaits_definition(Some(&history)));
    read(&mut history, 22, &FAMILY);
    assert!(!follower.awaits_definition(Some(&history)));
}

#[test]
fn only_ddl_that_is_known_to_be_harmless_makes_nothing_stale() {
    let before = tracked(&[
        (
            "t",
            "id INT KEY, n INT, v VARCHAR(9), hidden INT, KEY i (n)",
        ),
        ("u", "a INT NOT NULL, UNIQUE k (a)"),
        ("unknown", "a NOVELTY"),
        ("e", "a ENUM('a', 'A') COLLATE latin1_bin"),
        ("k", "a ENUM('a') KEY, b SET('a')"),
        ("g", "hidden INT, a INT AS (hidden) STORED"),
    ]);
    let before = before.reloaded(4);
    for (text, expected) in [
        ("CREATE TABLE n (a INT)", ""),
        ("DROP TABLE IF EXISTS n", ""),
        ("DROP TEMPORARY TABLE t", ""),
        (
            "ALTER TABLE t DROP KEY i, ADD UNIQUE (v), COMMENT 'c', ENGINE InnoDB",
            "",
        ),
        (
            "ALTER TABLE t ADD x INT DEFAULT NULL FIRST, DROP hidden",
            "",
        ),
        (
            "ALTER TABLE t MODIFY n BIGINT DEFAULT 1, MODIFY v VARCHAR(99)",
            "",
        ),
        ("ALTER TABLE t ADD PARTITION PARTITIONS 2", ""),
        ("ALTER TABLE u ADD KEY (a)", ""),
        ("ALTER TABLE unknown ADD x INT, ADD KEY (x)", ""),
        ("ALTER TABLE t ADD x INT DEFAULT 1", "d.t altered"),
        ("ALTER TABLE t ADD x INT AS (n)", "d.t altered"),
        ("ALTER TABLE t MODIFY n INT NOT NULL", "d.t altered"),
        ("ALTER TABLE t MODIFY v VARCHAR(8)", "d.t altered"),
        ("ALTER TABLE t DROP n, ADD n INT", "d.t altered"),
        ("ALTER TABLE t RENAME COLUMN n TO N", "d.t altered"),
        ("ALTER TABLE t CONVERT TO CHARSET ascii", "d.t altered"),
        ("ALTER TABLE t MODIFY id BIGINT", "d.t key-changed"),
        (
            "ALTER TABLE t MODIFY id INT AUTO_INCREMENT",
            "d.t key-changed",
        ),
        ("ALTER IGNORE TABLE t ADD UNIQUE (n)", "d.t key-changed"),
        ("ALTER TABLE t ENGINE BLACKHOLE", "d.t key-changed"),
        ("ALTER TABLE t DROP SYSTEM VERSIONING", "d.t key-changed"),
        ("REPAIR TABLE t QUICK", "d.t key-changed"),
        ("DROP INDEX k ON u", "d.u key-changed"),
        ("DROP INDEX k ON unknown", "d.unknown key-changed"),
        ("ALTER TABLE t DROP PARTITION p", "d.t partition"),
        (
            "ALTER TABLE t REORGANIZE PARTITION p INTO (PARTITION p VALUES IN (1))",
            "d.t partition",
        ),
        (
            "ALTER TABLE t ADD x INT, ALTER x SET DEFAULT 1",
            "d.t altered",
        ),
        ("ALTER TABLE g MODIFY hidden TINYINT", "d.g key-changed"),
        ("ALTER TABLE g ADD x INT", ""),
        ("CREATE TABLE n AS VALUES (1)", "d.n statement"),
        (
            "ALTER TABLE e MODIFY a ENUM('a', 'A') CHARSET latin1",
            "d.e altered",
        ),
        ("ALTER TABLE k MODIFY b SET('a', 'b')", ""),
        ("ALTER TABLE k MODIFY a ENUM('a', 'b')", "d.k key-changed"),
        ("TRUNCATE t", "d.t truncated"),
        ("CREATE OR REPLACE TABLE t (a INT)", "d.t dropped"),
        ("DROP DATABASE d", "d.* dropped"),
        (
            "RENAME TABLE t TO n, u TO t, n TO u",
            "d.t renamed, d.u renamed",
        ),
        ("RENAME TABLE t TO n", "d.n not-read, d.t renamed"),
        ("RENAME TABLE t", "*.* unknown-ddl"),
    ] {
        let mut after = before.clone();
        ddl(&mut after, 12, text);
        let statement = Statement {
            text: text.into(),
            ..Statement::default()
        };
        for history in [&before, &after] {
            let stale = Ddl::parse(&statement.tokens(), "d").stale_tables(
                &statement,
                Some(history),
                12,
                TYPED,
            );
            let stale = stale
                .iter()
                .map(|(tables, reason)| format!("{tables} {}", reason.as_str()));
            assert_eq!(stale.collect::<Vec<_>>().join(", "), expected, "{text}");
        }
    }
}

#[test]
fn effect_of_ddl_depends_on_the_server_and_the_session() {
    let history = tracked(&[(
        "t",
        "id INT KEY, e ENUM('é') CHARSET utf8mb4, d DOUBLE, g INT AS ('a' = 'A')",
    )]);
    let mariadb = || Statement {
        flavor: Flavor::MariaDb,
        ..Statement::default()
    };
    for (clauses, session) in [
        ("DROP PRIMARY KEY, ADD UNIQUE (id) USING HASH", mariadb()),
        ("DEFAULT CHARSET binary", mariadb()),
        ("COLLATE uca1400_as_cs", mariadb()),
        (
            "MODIFY e ENUM('é') CHARSET utf8mb4",
            Statement {
                connection_charset: Some("cp1251"),
                ..Statement::default()
            },
        ),
        (
            "MODIFY d REAL",
            Statement {
                sql_mode: crate::sql_mode::REAL_AS_FLOAT,
                ..Statement::default()
            },
        ),
    ] {
        let counts = [Statement::default(), session].map(|mut statement| {
            statement.text = format!("ALTER TABLE t {clauses}").into();
            let tokens = statement.tokens();
            Ddl::parse(&tokens, "d")
                .stale_tables(&statement, Some(&history), 12, TYPED)
                .len()
        });
        assert_eq!(counts, [0, 1], "{clauses}");
    }
}

#[test]
fn read_does_not_tell_the_parent_from_before_its_rename() {
    let mut history = tracked(&[]);
    history.continue_after(10, Scn(20));
    ddl(&mut history, 22, "RENAME TABLE old TO p");
    read(&mut history, 23, &FAMILY);
    assert!(cascades(&history, "old", 21).starts_with("c true"));
    assert_eq!(cascades(&history, "p", 23), FROM_PARENT);
}

#[test]
fn wider_column_makes_nothing_stale() {
    let history = tracked(&[(
        "t",
        "id INT KEY, v VARCHAR(9) CHARSET utf8mb3, d DECIMAL(8, 2), u INT UNSIGNED, ts TIMESTAMP NULL, \
         e ENUM('b', 'c') CHARSET latin1, s SET('b', 'c') CHARSET latin1, n INT, twice INT AS (n * 2)",
    )]);
    let untyped = Consumer {
        has_typed_keys: false,
        ..TYPED
    };
    let strict = crate::sql_mode::STRICT;
    for (clause, sql_mode, consumer, is_stale) in [
        (
            "v VARCHAR(9) CHARSET utf8mb3 NOT NULL",
            strict,
            TYPED,
            false,
        ),
        ("v VARCHAR(9) CHARSET utf8mb3 NOT NULL", 0, TYPED, true),
        ("ts TIMESTAMP NOT NULL", strict, TYPED, true),
        ("v TEXT CHARSET utf8mb4", 0, TYPED, false),
        ("v TEXT CHARSET latin1", strict, TYPED, true),
        ("d DECIMAL(12, 2)", 0, TYPED, false),
        ("d DECIMAL(12, 3)", 0, TYPED, true),
        ("d DECIMAL(12, 2) UNSIGNED", 0, TYPED, true),
        ("u BIGINT", 0, TYPED, false),
        ("u INT", 0, TYPED, true),
        ("id BIGINT", 0, untyped, false),
        ("id BIGINT", 0, TYPED, true),
        ("id SMALLINT", 0, untyped, true),
        ("e ENUM('c', 'a', 'b') CHARSET latin1", 0, TYPED, false),
        ("e ENUM('B', 'b', 'c') CHARSET latin1", 0, TYPED, true),
        ("s SET('a', 'b', 'c') CHARSET latin1", 0, TYPED, false),
        ("s SET('c', 'b') CHARSET latin1", 0, TYPED, true),
        ("n BIGINT", 0, TYPED, true),
    ] {
        let statement = Statement {
            text: format!("ALTER TABLE t MODIFY {clause}").into(),
            sql_mode,
            ..Statement::default()
        };
        let stale = Ddl::parse(&statement.tokens(), "d").stale_tables(
            &statement,
            Some(&history),
            12,
            consumer,
        );
        assert_eq!(!stale.is_empty(), is_stale, "{clause}");
    }
}
