//! Tests the parser through the history. The differential test compares it with real servers.

use kingbus_base::version::Version;
use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::Uuid;

use super::statement::sql_mode::{MAXDB, NO_ENGINE_SUBSTITUTION};
use super::{Author, Ddl, Definition, History, Name, Scope, Statement};

fn statement(text: &str) -> Statement<'_> {
    Statement {
        database: "d".into(),
        text: text.into(),
        ..Statement::default()
    }
}

/// Applies statements that are separated by semicolons.
fn follow(history: &mut History, script: &str) {
    for text in script.split("; ") {
        history.until += 1;
        history.follow(history.until, &statement(text));
    }
}

fn table(history: &History) -> Option<Definition> {
    history
        .at(&("d".to_owned(), "t".to_owned()), u64::MAX)
        .0
        .cloned()
}

/// Returns `d.t` after a script in a new database.
fn after(script: &str) -> Option<Definition> {
    let mut history = History::default();
    follow(
        &mut history,
        &format!("CREATE DATABASE d CHARSET utf8mb4; {script}"),
    );
    table(&history)
}

/// Lists the columns, and then the key in parentheses.
fn outline(table: Option<Definition>) -> String {
    table.map_or("unknown".to_owned(), |table| {
        let names: Vec<_> = table.columns.iter().map(|column| &*column.name).collect();
        let key: Vec<_> = table.key().iter().map(|at| names[*at]).collect();
        format!("{} ({})", names.join(" "), key.join(" "))
    })
}

#[test]
fn alterations_move_columns_and_keys_unless_they_are_uncertain() {
    let create = "CREATE TABLE t (a INT, b TEXT, PRIMARY KEY (a))";
    for (text, expected) in [
        ("ALTER TABLE .t ADD t.c INT DEFAULT 1e3FIRST", "c a b (a)"),
        ("ALTER TABLE t ADD (c DATE, INDEX (c)), DROP b", "a c (a)"),
        ("ALTER TABLE t CHANGE A z INT AFTER b", "b z (z)"),
        ("ALTER TABLE t CHANGE a b INT, CHANGE b a INT", "b a (b)"),
        ("ALTER TABLE t DROP a, ADD a INT", "b a (a)"),
        ("ALTER TABLE t ADD /*!501001c INT*/ --", "a b 1c (a)"),
        ("ALTER TABLE t DROP KEY `primary`", "a b ()"),
        ("DROP INDEX `PRIMARY` ON t", "a b ()"),
        ("RENAME TABLE t TO u, u TO t", "a b (a)"),
        ("ALTER TABLE t RENAME TO u", "unknown"),
        ("DROP TABLE IF EXISTS u, d.t", "unknown"),
        ("DROP DATABASE d", "unknown"),
    ] {
        assert_eq!(
            outline(after(&format!("{create}; {text}"))),
            expected,
            "{text}"
        );
        let mut history = History::default();
        follow(&mut history, create);
        history.follow(
            2,
            &Statement {
                is_uncertain: true,
                ..statement(text)
            },
        );
        assert_eq!(table(&history), None, "{text}");
    }
}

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
fn unrecognized_syntax_makes_the_table_unknown() {
    for text in [
        "ALTER TABLE t NOVEL",
        "ALTER TABLE t ENGINE = InnoDB NOVEL = 1",
        "ALTER TABLE t ADD b NOVEL",
        "ALTER TABLE t ADD b INT NOVEL",
        "ALTER TABLE t ADD b INT DEFAULT NOVEL",
        "ALTER TABLE t ADD KEY (a) NOVEL",
        "ALTER TABLE t ADD KEY (a NOVEL)",
        "ALTER TABLE t ALTER a SET NOVEL",
        "ALTER TABLE t PARTITION BY NOVEL (a)",
        "ALTER TABLE t ADD b INT (1",
        "ALTER TABLE t ADD b INT 'open",
        "ALTER TABLE t DROP missing",
        "CREATE INDEX i ON t (a) NOVEL",
        "CREATE TABLE t (a INT) SELECT 1 b",
        "CREATE TABLE t (SELECT date)",
        "CREATE TABLE t (a INT) PARTITION BY KEY (a) (SELECT 1 b)",
        "CREATE TEMPORARY TABLE t (b INT)",
        "DROP VIEW t",
    ] {
        assert_eq!(
            after(&format!("CREATE TABLE t (a INT); {text}")),
            None,
            "{text}"
        );
    }
}

#[test]
fn ddl_on_a_temporary_table_is_not_applied_to_the_base_table() {
    let mut history = History::default();
    let texts = [
        "CREATE TEMPORARY TABLE t (a INT)",
        "CREATE TABLE t (a INT)",
        "ALTER TABLE t CHANGE a b INT",
    ];
    for (number, text) in (1..).zip(texts) {
        history.follow(
            number,
            &Statement {
                may_use_temporary_table: true,
                ..statement(text)
            },
        );
        assert_eq!(table(&history).is_some(), number == 2, "{text}");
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
fn types_are_as_the_server_stores_them() {
    for (declared, expected) in [
        ("INTEGER(5) UNSIGNED", "int unsigned"),
        ("INT2 ZEROFILL", "smallint(5) unsigned zerofill"),
        ("SQL_TSI_YEAR", "year"),
        ("FLOAT(25)", "double"),
        ("BLOB(0)", "tinyblob"),
        ("SET('🐢') BYTE", "set(x'f09f90a2')"),
        ("TEXT(63)", "tinytext"),
        ("CHAR VARYING(2) BYTE", "varbinary(2)"),
        ("ENUM(0x61, b'1100010', 'c ', '?')", "enum('a','b','c','?')"),
        ("ENUM('é', 'Ж') ASCII", "enum('é','?')"),
        ("SET('a ', '\\'') BYTE", "set('a ','''')"),
        ("ENUM('🐢') CHARSET sjis", ""),
    ] {
        let table = after(&format!("CREATE TABLE t (a {declared})")).expect(declared);
        assert_eq!(
            table.columns[0].column_type.as_deref().unwrap_or_default(),
            expected
        );
    }
}

#[test]
fn results_depend_on_the_server_version() {
    let text =
        "CREATE TABLE t (a BLOB(0) AS (1) NOT NULL NULL, b INT REFERENCES p (b) ON DELETE CASCADE)";
    for (version, column_type, nullable, cascades) in [
        (0, "blob", false, false),
        (80_402, "tinyblob", true, false),
        (90_700, "tinyblob", true, true),
    ] {
        let mut history = History::default();
        history.follow(
            1,
            &Statement {
                server_version: Some(version),
                ..statement(text)
            },
        );
        let table = table(&history).expect("known");
        assert_eq!(table.columns[0].column_type.as_deref(), Some(column_type));
        assert_eq!(table.columns[0].nullable, Some(nullable));
        assert_eq!(table.has_cascade(), cascades);
    }
}

#[test]
fn foreign_key_of_another_engine_counts_if_innodb_may_have_been_substituted() {
    let text =
        "CREATE TABLE t (a INT, FOREIGN KEY (a) REFERENCES p (a) ON DELETE CASCADE) ENGINE x";
    for (sql_mode, cascades) in [(0, true), (NO_ENGINE_SUBSTITUTION, false)] {
        let mut history = History::default();
        history.follow(
            1,
            &Statement {
                sql_mode,
                ..statement(text)
            },
        );
        assert_eq!(table(&history).expect("known").has_cascade(), cascades);
    }
}

#[test]
fn type_of_a_varchar_is_unknown_if_a_conversion_makes_it_too_long() {
    for (chars, expected) in [(9, Some("varchar(9)")), (22_000, None)] {
        let table = after(&format!(
            "CREATE TABLE t (a VARCHAR({chars}) ASCII); ALTER TABLE t CONVERT TO CHARSET utf8mb4"
        ));
        assert_eq!(
            table.expect("known").columns[0].column_type.as_deref(),
            expected
        );
    }
}

#[test]
fn members_survive_a_conversion_only_if_their_bytes_keep_their_meaning() {
    for (declared, members) in [
        ("('a') ASCII", 1),
        ("('é') CHARSET utf8", 1),
        ("('é') ASCII", 0),
        ("('') CHARSET utf32", 0),
        ("('?') CHARSET latin1", 1),
        ("('?') CHARSET ujis", 0),
    ] {
        let script =
            format!("CREATE TABLE t (a SET{declared}); ALTER TABLE t CONVERT TO CHARSET DEFAULT");
        assert_eq!(
            after(&script).expect(declared).columns[0].values.len(),
            members,
            "{declared}"
        );
    }
}

#[test]
fn printed_question_mark_is_doubtful_only_if_it_can_stand_for_something_else() {
    for (charset, members) in [("latin1", 1), ("utf8", 1), ("utf8mb4", 0), ("binary", 0)] {
        let (mut history, text) = (
            History::default(),
            format!("CREATE TABLE t (a ENUM('?')) CHARSET {charset}"),
        );
        history.follow(
            1,
            &Statement {
                author: Author::Server,
                ..statement(&text)
            },
        );
        assert_eq!(
            table(&history).expect(charset).columns[0]
                .members()
                .flatten()
                .count(),
            members,
            "{charset}"
        );
    }
}

#[test]
fn cascades_are_tracked_by_constraint_name() {
    let create = "CREATE TABLE u (a INT, FOREIGN KEY (a) REFERENCES p (a), \
                  FOREIGN KEY (a) REFERENCES p (a) ON DELETE SET NULL)";
    assert!(Ddl::parse(&statement(create).tokens(), "d").adds_cascade());
    for (script, expected) in [
        ("ALTER TABLE u DROP FOREIGN KEY u_ibfk_1, RENAME t", true),
        ("ALTER TABLE u DROP FOREIGN KEY u_ibfk_2, RENAME t", false),
        (
            "RENAME TABLE u TO t; ALTER TABLE t DROP CONSTRAINT T_ibfk_2",
            false,
        ),
        ("CREATE TABLE t LIKE u", false),
    ] {
        assert_eq!(
            after(&format!("{create}; {script}"))
                .expect(script)
                .has_cascade(),
            expected,
            "{script}"
        );
    }
}

#[test]
fn effects_are_those_of_the_whole_statement() {
    for (text, expected) in [
        (
            "RENAME TABLE a TO c, b TO a",
            "rename b>a>c, rename >b>a, rename a>c>",
        ),
        (
            "RENAME TABLE a TO b, B TO c",
            "rename >a>c, rename >b>, rename a>c>",
        ),
        ("ALTER TABLE a RENAME A", "alter >a>"),
        ("ALTER TABLE a RENAME key.b", "rename >a>b, rename a>b>"),
        (
            "ALTER TABLE a EXCHANGE PARTITION p WITH TABLE b",
            "exchange partition >a>, exchange partition >b>",
        ),
        (
            "ALTER TABLE a LOCK NONE, DROP PARTITION p, q",
            "drop partition >a>",
        ),
        (
            "ALTER TABLE a IMPORT PARTITION p TABLESPACE",
            "import tablespace >a>",
        ),
        ("TRUNCATE a", "truncate >a>"),
        ("CREATE TEMPORARY TABLE a (b INT)", ""),
    ] {
        let statement = statement(text);
        let tokens = statement.tokens();
        let mut ddl = Ddl::parse(&tokens, "d");
        ddl.fold_case();
        let name = |name: Option<Name>| name.unwrap_or_default().1;
        let effects = ddl.effects().into_iter().map(|one| {
            format!(
                "{} {}>{}>{}",
                one.kind.as_str(),
                name(one.from),
                one.table.1,
                name(one.to)
            )
        });
        assert_eq!(effects.collect::<Vec<_>>().join(", "), expected);
    }
}

#[test]
fn account_statements_are_recognized() {
    for (text, expected) in [
        ("/* a */ create USER a", true),
        ("SET DEFAULT ROLE r TO a", true),
        ("FLUSH STATUS, PRIVILEGES", true),
        ("ALTER SERVER s OPTIONS (PASSWORD 'p')", true),
        ("CREATE PROCEDURE p() ALTER USER a IDENTIFIED BY 'p'", true),
        ("CREATE TABLE user (password TEXT)", false),
        ("FLUSH TABLES", false),
    ] {
        assert_eq!(statement(text).is_account_statement(), expected, "{text}");
    }
}

#[test]
fn first_form_is_written_below_cluster_version_3_and_can_be_continued() {
    let mut history = History::default();
    follow(&mut history, "CREATE TABLE t (a INT UNSIGNED KEY)");
    let [first, second] =
        [Version::THIRD, Version::FOURTH].map(|version| history.encode(version).expect("small"));
    assert_eq!(History::decode(&second), Some(history));
    let released = b"\x01\0\0\0\x01\x01d\x01t\x01\x01\x02\x01\x01a\0\x04\x01\0\0\x01\0\0";
    assert_eq!(
        (first[0], zstd::decode_all(&first[1..]).expect("zstd")),
        (1, released.to_vec())
    );
    let mut history = History::decode(&first).expect("the first form");
    follow(&mut history, "ALTER TABLE t ADD b INT FIRST");
    assert_eq!(outline(table(&history)), "b a (a)");
    assert_eq!(table(&history).expect("known").columns[1].column_type, None);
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
fn snapshot_of_mariadb_keeps_its_hashes_and_its_order() {
    for (indexes, key) in [
        ("UNIQUE (b)", "b"),
        ("UNIQUE (b) USING HASH", ""),
        ("UNIQUE (a), UNIQUE (b)", ""),
    ] {
        let elements = format!("a INT, b INT NOT NULL, {indexes}");
        let mut snapshot = super::snapshot::tests::read("*.*", Scope::All, &[("t", &elements)]);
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

#[test]
fn mariadb_column_types_are_right_or_unknown() {
    for (change, expected) in [
        ("CONVERT TO CHARSET DEFAULT", Some("text")),
        ("MODIFY a SET(x'F09F90A2') CHARSET utf8mb3", None),
        ("MODIFY a SET('????') CHARSET utf8mb3", None),
        ("CHANGE IF EXISTS x b INT, ADD IF NOT EXISTS b INT", None),
    ] {
        let mut history = History::default();
        follow(
            &mut history,
            "CREATE DATABASE d CHARSET latin1; CREATE TABLE t (a TEXT)",
        );
        let text = format!("ALTER TABLE t {change}");
        let alter = Statement {
            author: Author::Server,
            flavor: Flavor::MariaDb,
            database_charset: Some("utf8mb4"),
            ..statement(&text)
        };
        history.follow(3, &alter);
        let column_type = table(&history).and_then(|table| table.columns[0].column_type.clone());
        assert_eq!(column_type.as_deref(), expected, "{change}");
    }
}
