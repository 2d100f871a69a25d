//! Tests how a history follows DDL after a read.

use super::*;

/// Builds a history from a source's schema and later statements. `mysql.user` marks the schema
/// as complete.
fn read(sees_all: bool, texts: &[&str]) -> History {
    let table = |database: &str, name: &str, columns: &str| {
        let name = (database.to_owned(), name.to_owned());
        (name, format!("CREATE TABLE `t` ({columns})"))
    };
    let mut tables = vec![table(
        "D",
        "Old",
        "a ENUM('x', 'y'), b ENUM('x', '?') CHARSET utf8mb4",
    )];
    tables.extend(sees_all.then(|| table("mysql", "user", "a INT")));
    let mut history = History::default();
    history.read(
        Flavor::MySql,
        true,
        &[("D".to_owned(), "latin1".to_owned())],
        &tables,
    );
    for (number, text) in (2..).zip(texts) {
        let statement = Statement {
            database: "d".into(),
            text: (*text).into(),
            server_charset: Some("utf8mb4"),
            ..Statement::default()
        };
        history.follow(number, &statement);
    }
    history
}

fn now<'a>(history: &'a History, database: &str, table: &str) -> Option<&'a Definition> {
    history
        .at(&(database.to_owned(), table.to_owned()), u64::MAX)
        .0
}

#[test]
fn tables_that_were_read_are_known_but_for_what_the_server_cannot_show() {
    let history = read(
        true,
        &[
            "DROP TABLE mysql.user",
            "CREATE TABLE IF NOT EXISTS new (c INT)",
        ],
    );
    let old = now(&history, "d", "OLD").expect("names are folded");
    assert!(old.columns[0].values == ["x", "y"] && !old.columns[1].has_all_members());
    let listed = history
        .tables()
        .map(|((_, name), columns)| (&**name, columns));
    assert!(listed.eq([("new", Some(vec!["c"])), ("old", Some(vec!["a", "b"]))]));
    let history = read(false, &["CREATE TABLE IF NOT EXISTS new (c INT)"]);
    assert_eq!(now(&history, "d", "new"), None, "it may have been there");
}

#[test]
fn rebased_history_forgets_later_ddl_and_uses_the_new_numbers() {
    let texts = [
        "ALTER TABLE old DROP b",
        "ALTER TABLE old ADD c INT, ADD d INT",
    ];
    let mut history = read(true, &texts);
    history.until = 3;
    history.rebase(2, 12);
    let name = ("d".to_owned(), "old".to_owned());
    let columns = |number| history.at(&name, number).0.map(|known| known.columns.len());
    assert_eq!(
        [10, 11, 12, 13].map(columns),
        [None, Some(2), Some(1), Some(1)]
    );
    assert_eq!(history.until, 12);
}

#[test]
fn texts_have_the_character_set_of_their_table_or_database() {
    let makes = "CREATE TABLE t (n INT, c TEXT)";
    let recreate = [
        "DROP DATABASE d",
        "CREATE DATABASE IF NOT EXISTS d CHARSET sjis",
        makes,
    ];
    let cases: [(bool, &[&str], Option<&str>); 9] = [
        (true, &[makes], Some("latin1")),
        (
            true,
            &["ALTER DATABASE d CHARSET sjis", makes],
            Some("sjis"),
        ),
        (
            true,
            &["CREATE DATABASE IF NOT EXISTS d CHARSET sjis", makes],
            Some("latin1"),
        ),
        (
            true,
            &["DROP DATABASE d", "CREATE DATABASE d", makes],
            Some("utf8mb4"),
        ),
        (true, &recreate, Some("sjis")),
        (false, &recreate, Some("sjis")),
        (true, &[makes, "ALTER TABLE t CHARSET sjis"], Some("latin1")),
        (
            true,
            &[makes, "ALTER TABLE t CHARSET sjis, MODIFY c TEXT"],
            Some("sjis"),
        ),
        (
            true,
            &[makes, "ALTER TABLE t CONVERT TO CHARACTER SET sjis"],
            Some("sjis"),
        ),
    ];
    for (sees_all, texts, charset) in cases {
        let history = read(sees_all, texts);
        let table = now(&history, "d", "t");
        let charsets = table.expect("it was made").columns.iter();
        let charsets: Vec<_> = charsets.map(|column| column.charset.as_deref()).collect();
        assert_eq!(charsets, [None, charset], "{texts:?}");
    }
}
