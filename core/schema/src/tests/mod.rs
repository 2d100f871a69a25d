//! Tests the parser through the history. The differential test compares it with real servers.

mod keys;
mod types;

use super::statement::sql_mode::NO_ENGINE_SUBSTITUTION;
use super::{Ddl, Definition, History, Name, Statement};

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
fn dropping_a_numbered_constraint_on_mariadb_needs_a_read() {
    let script = [
        "CREATE TABLE t (a INT, FOREIGN KEY (a) REFERENCES p (a) ON DELETE CASCADE) ENGINE InnoDB",
        "ALTER TABLE t DROP FOREIGN KEY `1`",
    ];
    let mut history = History::default();
    for (number, text) in (1..).zip(script) {
        let flavor = kingbus_binlog::Flavor::MariaDb;
        history.follow(
            number,
            &Statement {
                flavor,
                ..statement(text)
            },
        );
        let keys = &table(&history).expect("known").foreign_keys;
        assert_eq!(keys.has_unknown_parent(), number == 2);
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
fn first_forms_are_read_and_can_be_continued() {
    let mut history = History::default();
    follow(&mut history, "CREATE TABLE t (a INT UNSIGNED KEY)");
    let mut expected = table(&history).expect("known");
    expected.set_defaults(None);
    assert_eq!(table(&history.reloaded(2)), Some(expected));
    let released = b"\x01\0\0\0\x01\x01d\x01t\x01\x01\x02\x01\x01a\0\x04\x01\0\0\x01\0\0";
    let packed = zstd::encode_all(&released[..], 0).expect("zstd");
    let decoded = History::decode(&[&[1], &packed[..]].concat()).expect("the first form");
    assert_eq!(decoded, history.reloaded(1));
    let mut history = decoded;
    follow(&mut history, "ALTER TABLE t ADD b INT FIRST");
    assert_eq!(outline(table(&history)), "b a (a)");
    assert_eq!(table(&history).expect("known").columns[1].column_type, None);
}
