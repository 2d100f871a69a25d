//! Tests every kind of session against servers whose global settings break careless SQL.

use kingbus_harness::cdc::{Stage, create_accounts, lines, set_query_server};
use kingbus_harness::check::checksums;
use kingbus_harness::kingbus::{Cluster, SERVER_UUID};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::replica_set::{Layout, ReplicaSet};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;
use mysql::Conn;
use mysql::prelude::Queryable;
use serde_json::json;

use crate::restore::{load_backup, restore};
use crate::sinks::words;
use crate::undo::apply;

const SETTINGS: &[&str] = &[
    "autocommit = 0",
    "completion_type = 'RELEASE'",
    "sql_select_limit = 0",
    "sql_safe_updates = 1",
    "sql_auto_is_null = 1",
    "sql_quote_show_create = 0",
    "max_join_size = 1",
    "group_concat_max_len = 4",
    "div_precision_increment = 0",
    "time_zone = '-09:30'",
    "character_set_server = sjis",
    "init_connect = 'SET NAMES latin1, character_set_results = utf16'",
];
const OF_MYSQL: &[&str] = &[
    "sql_mode = 'ANSI,ANSI_QUOTES,NO_BACKSLASH_ESCAPES,PAD_CHAR_TO_FULL_LENGTH,HIGH_NOT_PRECEDENCE'",
    "max_execution_time = 1",
];
const OF_MARIADB: &[&str] = &[
    "sql_mode = 'ANSI,ORACLE,EMPTY_STRING_IS_NULL,NO_BACKSLASH_ESCAPES,PAD_CHAR_TO_FULL_LENGTH'",
    "max_statement_time = 0.5",
    "system_versioning_asof = '2001-01-01 00:00:00'",
];

/// Changes the global settings. Returns a session from before, which is not affected.
fn misconfigure(server: &Server) -> Conn {
    let mut root = server.connect();
    let own = if server.version().is_mariadb() {
        OF_MARIADB
    } else {
        OF_MYSQL
    };
    for setting in [SETTINGS, own].concat() {
        root.query_drop(format!("SET GLOBAL {setting}"))
            .expect(setting);
    }
    root
}

/// Lets the harness connect again.
fn reset(mut root: Conn) {
    for name in [
        "sql_select_limit",
        "max_join_size",
        "sql_mode",
        "completion_type",
    ] {
        root.query_drop(format!("SET GLOBAL {name} = DEFAULT"))
            .expect(name);
    }
    root.query_drop("SET GLOBAL autocommit = 1 /*!50708 , max_execution_time = 0 */")
        .expect("set");
}

fn data_is_exact(version: Version) {
    let scratch = Scratch::new("session-modes");
    let source = Versions::all(version).start_source(&scratch, &[]);
    let restored = Server::start_version(&scratch, "restored", source.version(), &[]);
    create_accounts(&source);
    source.run(&[
        "CREATE DATABASE shop CHARSET utf8mb4",
        r"CREATE TABLE shop.`é\'t` (`key` CHAR(9) KEY, `é` CHAR(9), day DATE)",
        r"INSERT INTO shop.`é\'t` VALUES ('', '', '2020-01-02'), ('a\\', 'é😀', NULL)",
    ]);
    load_backup(&source, &restored);
    let original = checksums(&source);
    let before = source.executed();
    let mut root = misconfigure(&source);
    let restored_root = misconfigure(&restored);

    let cluster = Cluster::start(&scratch, 1);
    cluster.follow(source.port(), "now");
    cluster.wait_executed(&before);
    let stage = Stage {
        cluster,
        source,
        scratch,
    };
    let node = stage.node();
    set_query_server(node, &["--source"]);
    let images = |options: &str, image: &str| {
        let all = lines(&node.succeeds(&words(&format!("changes --until latest {options}"))));
        Vec::from_iter(
            all.iter()
                .map(|line| line[image].clone())
                .filter(|row| row.is_object()),
        )
    };
    let rows = [
        json!({ "key": "", "é": "", "day": "2020-01-02" }),
        json!({ "key": "a\\", "é": "é😀", "day": null }),
    ];
    assert_eq!(images("--snapshot", "after"), rows);

    root.query_drop(r"DELETE FROM shop.`é\'t`")
        .expect("deleted");
    let executed = stage
        .source
        .version()
        .translate("SELECT @@GLOBAL.gtid_executed");
    let executed: String = root.query_first(executed).expect("GTIDs").expect("a row");
    stage.cluster.wait_executed(&executed);
    assert_eq!(images(&format!("--after {before}"), "before"), rows);
    let scn = node.status().expect("a status")["scn"].to_string();
    let (output, succeeded) = apply(&stage, stage.source.port(), &["--since", &scn]);
    assert!(succeeded, "{output}");
    restore(node, &restored, &["--through", &scn]).expect("restored");

    let doctor = node.command(&["doctor"], None).0;
    assert!(
        doctor.contains("can log in") && doctor.contains("binlog_format is ROW"),
        "{doctor}"
    );
    wait::until("a probe is answered", || {
        node.status()?["source"]["confirmed_ms"].as_u64()
    });
    let lease = format!("SELECT IS_FREE_LOCK('kingbus:{SERVER_UUID}')");
    assert_eq!(root.query_first(lease).expect("a lock"), Some(false));
    assert!(!format!("{:?}", node.alerts()).contains("query-server"));
    reset(root);
    reset(restored_root);
    assert_eq!(checksums(&stage.source), original);
    assert_eq!(restored.row(r"SELECT COUNT(*) FROM shop.`é\'t`"), Some(0));
}

fn switchover_works(version: Version) {
    let layout = Layout {
        versions: Versions::all(version),
        ..Layout::PAIR
    };
    let set = ReplicaSet::start("session-modes-switchover", layout);
    for server in &set.servers {
        misconfigure(server);
    }
    for next in [1, 0] {
        set.wait_ready(next);
        set.succeeds(&["switchover", &set.address(next), "--attach-old-source"]);
        set.wait_source(next);
    }
}

#[test]
fn data_on_mysql() {
    data_is_exact(Version::V8_4);
}

#[test]
fn data_on_mariadb() {
    data_is_exact(Version::Maria11_8);
}

#[test]
fn slow_data_on_older_servers() {
    data_is_exact(Version::V5_7);
    data_is_exact(Version::Maria10_11);
}

#[test]
fn slow_switchover_on_mysql() {
    switchover_works(Version::V8_4);
}

#[test]
fn slow_switchover_on_mariadb() {
    switchover_works(Version::Maria11_8);
}
