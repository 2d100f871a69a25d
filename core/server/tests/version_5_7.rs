//! Tests what a node answers differently when its source is MySQL 5.7.

use kingbus_server::Greeting;

use super::client::{Client, PYMYSQL, greeting};
use super::describe::answers;

fn answer(sql: &str) -> String {
    let greeting = Greeting {
        version: "5.7.44-log".to_owned(),
        ..greeting()
    };
    answers(&Client::logged_in(PYMYSQL, greeting).query(sql))
}

/// An imported store has no variables of its source.
#[test]
fn no_name_of_8_0_is_shown() {
    for sql in ["SHOW VARIABLES", "SHOW CHARACTER SET", "SHOW COLLATION"] {
        let text = answer(sql);
        assert!(text.contains("utf8mb4_general_ci"), "{text}");
        for name in ["0900", "utf8mb3", "Pad_attribute", "default_collation_for"] {
            assert!(!text.contains(name), "{sql}: {name}");
        }
    }
}

#[test]
fn innodb_statistics_of_mysqld_exporter_are_empty() {
    for table in ["innodb_cmp", "INNODB_CMPMEM"] {
        let text = answer(&format!(
            "SELECT page_size, pages_used FROM information_schema.{table}"
        ));
        assert!(
            text.contains("pages_used") && !text.contains("ERR"),
            "{text}"
        );
    }
    assert!(answer("SELECT a FROM information_schema.tables").contains("ERR 1235"));
}
