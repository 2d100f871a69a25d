//! Tests which index the history takes for a table's key.

use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::Uuid;

use super::{after, outline, statement, table};
use crate::statement::sql_mode::MAXDB;
use crate::{Author, History, Scope, Statement};

#[test]
fn key_is_unknown_if_the_server_may_skip_the_statement_that_moves_it() {
    let create = "CREATE TABLE t (a INT NOT NULL UNIQUE, b INT NOT NULL UNIQUE)";
    for (added, expected) in [("a", "unknown"), ("a, b", "a b (b)")] {
        let script = format!("{create}; ALTER TABLE t ADD UNIQUE ({added}), DROP KEY a");
        assert_eq!(outline(after(&script)), expected);
    }
}

#[test]
fn key_is_unknown_if_mariadb_may_have_omitted_that_it_is_a_hash() {
    for (sql_mode, expected) in [(0, "a (a)"), (MAXDB, "unknown")] {
        let mut history = History::default();
        history.follow(
            1,
            &Statement {
                sql_mode,
                author: Author::Either,
                flavor: Flavor::MariaDb,
                ..statement("CREATE TABLE t (a INT NOT NULL, UNIQUE KEY k (a))")
            },
        );
        assert_eq!(outline(table(&history)), expected);
    }
}

#[test]
fn index_sorts_as_nullable_if_only_a_later_primary_key_forbids_null() {
    for (elements, expected) in [
        (
            "a INT UNIQUE, b INT NOT NULL UNIQUE, PRIMARY KEY (a)",
            "a b (b)",
        ),
        (
            "PRIMARY KEY (a), a INT UNIQUE, b INT NOT NULL UNIQUE",
            "a b (a)",
        ),
        (
            "UNIQUE (a), UNIQUE (b), a INT PRIMARY KEY, b INT NOT NULL",
            "a b (a)",
        ),
        (
            "a INT AUTO_INCREMENT UNIQUE, b INT NOT NULL UNIQUE, PRIMARY KEY (a)",
            "a b (a)",
        ),
        (
            "a INT UNIQUE, b INT NOT NULL); ALTER TABLE t ADD PRIMARY KEY (a), ADD UNIQUE (b",
            "a b (b)",
        ),
        ("b INT UNIQUE, a INT UNIQUE, PRIMARY KEY (a)", "unknown"),
    ] {
        let script = format!("CREATE TABLE t ({elements}); ALTER TABLE t DROP PRIMARY KEY");
        assert_eq!(outline(after(&script)), expected, "{elements}");
    }
}

#[test]
fn generated_invisible_key_stays_first() {
    for (attributes, expected) in [
        ("INVISIBLE)", "my_row_id a (my_row_id)"),
        (")", "a my_row_id (my_row_id)"),
        ("INVISIBLE) ENGINE MyISAM", "unknown"),
    ] {
        let script = format!(
            "CREATE TABLE t (my_row_id SERIAL KEY {attributes}; ALTER TABLE t ADD a INT FIRST"
        );
        assert_eq!(outline(after(&script)), expected);
    }
}

#[test]
fn position_of_a_column_that_replaces_the_generated_key_is_unknown() {
    let script = "CREATE TABLE t (my_row_id SERIAL KEY INVISIBLE, a INT, b INT); \
                  ALTER TABLE t RENAME COLUMN b TO my_row_id, DROP my_row_id";
    assert_eq!(after(script), None);
}

#[test]
fn first_unique_index_on_whole_non_null_columns_is_the_key() {
    for (indexes, change, expected) in [
        ("UNIQUE (a), UNIQUE (b(1))", "", "a b ()"),
        ("UNIQUE (a), UNIQUE (b(2))", "", "a b (b)"),
        ("UNIQUE (a), UNIQUE (b)", "MODIFY a INT NOT NULL", "a b (b)"),
        ("UNIQUE (b, a)", "MODIFY a INT NOT NULL", "a b (b a)"),
        ("UNIQUE (b, (a + 1))", "", "a b ()"),
        ("UNIQUE (b), PRIMARY KEY (a)", "DROP PRIMARY KEY", "a b (b)"),
        ("c SET('x') UNIQUE", "MODIFY c CHAR(9) NOT NULL", "unknown"),
        ("my_row_id SERIAL", "DROP a", "b my_row_id (my_row_id)"),
        ("UNIQUE (b)", "DROP KEY b", "a b ()"),
        ("KEY (b), UNIQUE (b)", "DROP KEY b_2", "unknown"),
    ] {
        let script = format!(
            "CREATE TABLE t (a INT, b CHAR(2) NOT NULL, {indexes}); ALTER TABLE t {change}"
        );
        assert_eq!(outline(after(&script)), expected, "{script}");
    }
}

#[test]
fn prefix_that_covers_a_whole_blob_keeps_its_rank() {
    for (version, author, indexes, expected) in [
        (80_033, Author::Client, "(a(255)), UNIQUE (b)", "a b (a)"),
        (80_033, Author::Client, "(a(254)), UNIQUE (b)", "a b (b)"),
        (0, Author::Client, "(a(255)), UNIQUE (b)", "unknown"),
        (0, Author::Client, "(b), UNIQUE (a(255))", "a b (b)"),
        (0, Author::Client, "(a(255))", "a b (a)"),
        (0, Author::Server, "(a(255)), UNIQUE (b)", "a b (a)"),
    ] {
        let text =
            format!("CREATE TABLE t (a TINYBLOB NOT NULL, b INT NOT NULL, UNIQUE {indexes})");
        let statement = Statement {
            server_version: Some(version),
            author,
            ..statement(&text)
        };
        let mut history = History::default();
        history.follow(1, &statement);
        assert_eq!(outline(table(&history)), expected, "{version}: {text}");
    }
}

#[test]
fn mariadb_promotes_other_unique_indexes_than_mysql() {
    let (ints, blob) = (
        "a INT, b INT NOT NULL",
        "a TINYBLOB NOT NULL, b INT NOT NULL",
    );
    for (script, expected) in [
        (
            format!("CREATE TABLE t ({blob}, UNIQUE (a(255)) USING HASH)"),
            "a b ()",
        ),
        (
            format!(
                "CREATE TABLE t ({blob}, UNIQUE (a(255)) USING HASH); CREATE UNIQUE INDEX k ON t (b)"
            ),
            "a b (a)",
        ),
        (
            format!("CREATE TABLE t ({blob}, UNIQUE (a(255)), UNIQUE (b))"),
            "a b (a)",
        ),
        (
            format!("CREATE TABLE u ({ints}, UNIQUE (b) USING HASH); CREATE TABLE t LIKE u"),
            "a b (b)",
        ),
        (
            "CREATE TABLE t (a INT UNIQUE, b INT UNIQUE); ALTER TABLE t MODIFY b INT NOT NULL"
                .to_owned(),
            "a b ()",
        ),
        (
            "CREATE TABLE t (a INT UNIQUE PRIMARY KEY); ALTER TABLE t DROP PRIMARY KEY".to_owned(),
            "a ()",
        ),
    ] {
        let mut history = History::default();
        for text in script.split("; ") {
            history.until += 1;
            let statement = Statement {
                flavor: Flavor::MariaDb,
                ..statement(text)
            };
            history.follow(history.until, &statement);
        }
        assert_eq!(outline(table(&history)), expected, "{script}");
    }
}

#[test]
fn mariadb_measures_indexes_at_each_alter_but_seldom_sorts_them() {
    for (elements, changes, key) in [
        (
            "a INT UNIQUE, b INT NOT NULL UNIQUE, PRIMARY KEY (a)",
            "DROP PRIMARY KEY",
            "b",
        ),
        (
            "a INT PRIMARY KEY, b INT NOT NULL, UNIQUE (a), UNIQUE (b)",
            "DROP PRIMARY KEY",
            "a",
        ),
        ("a BLOB NOT NULL UNIQUE, b INT NOT NULL UNIQUE", "", "b"),
        (
            "a BLOB NOT NULL UNIQUE, b INT",
            "MODIFY a INT NOT NULL",
            "a",
        ),
        (
            "a BLOB NOT NULL UNIQUE, b INT UNIQUE",
            "MODIFY a INT NOT NULL",
            "",
        ),
        (
            "a INT NOT NULL UNIQUE, b INT NOT NULL UNIQUE",
            "MODIFY a BLOB NOT NULL",
            "",
        ),
        (
            "a INT NOT NULL UNIQUE, b INT NOT NULL UNIQUE",
            "MODIFY a INT",
            "b",
        ),
        (
            "a INT UNIQUE, b INT UNIQUE",
            "MODIFY b INT NOT NULL; ADD UNIQUE (a, b)",
            "b",
        ),
        (
            "a INT NOT NULL, b INT, UNIQUE (a) USING HASH",
            "MODIFY b DATE",
            "a",
        ),
        (
            "a VARBINARY(3000) NOT NULL, b BINARY(99) NOT NULL, UNIQUE (a, b)",
            "",
            "",
        ),
    ] {
        let alters = changes
            .split_terminator("; ")
            .map(|change| format!("ALTER TABLE t {change}"));
        let mut history = History::default();
        for text in std::iter::once(format!("CREATE TABLE t ({elements})")).chain(alters) {
            history.until += 1;
            let statement = Statement {
                flavor: Flavor::MariaDb,
                ..statement(&text)
            };
            history.follow(history.until, &statement);
        }
        assert_eq!(
            outline(table(&history)),
            format!("a b ({key})"),
            "{elements}; {changes}"
        );
    }
}

#[test]
fn key_is_unknown_if_an_operation_on_partitions_may_make_mariadb_sort_indexes() {
    for (column, operation, expected) in [
        ("b", "COMMENT 'c'", "a b ()"),
        ("b", "COALESCE PARTITION 1", "unknown"),
        ("b", "DROP PARTITION p", "unknown"),
        ("a", "DROP PARTITION p", "a b (a)"),
    ] {
        let mut history = History::default();
        let texts = [
            "CREATE TABLE t (a INT UNIQUE, b INT UNIQUE)".to_owned(),
            format!("ALTER TABLE t MODIFY {column} INT NOT NULL"),
            format!("ALTER TABLE t {operation}"),
        ];
        for (number, text) in (1..).zip(&texts) {
            let statement = Statement {
                flavor: Flavor::MariaDb,
                ..statement(text)
            };
            history.track(number, &statement);
        }
        assert_eq!(outline(table(&history)), expected, "{texts:?}");
        assert_eq!(history.changed_at(&("d".into(), "t".into())), 3);
    }
}

#[test]
fn snapshot_of_mariadb_keeps_its_hashes_and_its_order() {
    for (indexes, key) in [
        ("UNIQUE (b)", "b"),
        ("UNIQUE (b) USING HASH", ""),
        ("UNIQUE (a), UNIQUE (b)", ""),
    ] {
        let elements = format!("a INT, b INT NOT NULL, {indexes}");
        let mut snapshot = crate::snapshot::tests::read("*.*", Scope::All, &[("t", &elements)]);
        snapshot.access.server_uuid = Uuid::of_identity("7").expect("a server ID");
        let mut history = History::default();
        history.merge(&snapshot, 0);
        assert_eq!(outline(table(&history)), format!("a b ({key})"));
    }
}

#[test]
fn key_without_overlaps_ends_with_the_columns_of_its_period() {
    let create = "CREATE TABLE t (a INT NOT NULL, s DATE, e DATE, PERIOD FOR p (s, e)";
    for (rest, expected) in [
        (", PRIMARY KEY (a, p WITHOUT OVERLAPS))", "a s e (a e s)"),
        (", UNIQUE (a, p WITHOUT OVERLAPS))", "a s e (a e s)"),
        (", UNIQUE (s))", "a s e (s)"),
        (
            ", PRIMARY KEY (a, p WITHOUT OVERLAPS)) WITH SYSTEM VERSIONING",
            "a s e row_start row_end (a row_end e s)",
        ),
        (
            "); ALTER TABLE t ADD UNIQUE (a, p WITHOUT OVERLAPS)",
            "unknown",
        ),
        (
            "); CREATE UNIQUE INDEX i ON t (a, p WITHOUT OVERLAPS)",
            "unknown",
        ),
    ] {
        assert_eq!(
            outline(after(&format!("{create}{rest}"))),
            expected,
            "{rest}"
        );
    }
}
