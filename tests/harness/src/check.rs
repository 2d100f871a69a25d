//! Sets up real replicas, waits for them, and compares them with their source.

use std::time::{Duration, Instant};

use kingbus_binlog::gtid::GtidSet;
use mysql::Row;

use crate::kingbus::Cluster;
use crate::mysqld::{REPL, Server, Version};
use crate::scratch::Scratch;
use crate::{binlog, wait};

/// Points a replica at the first of `ports` on 127.0.0.1, without TLS. If there are several, it
/// uses MySQL's asynchronous connection failover across all of them. A 5.7 replica has no such
/// failover, and keeps retrying the first.
pub fn follow(replica: &Server, ports: &[u16]) {
    let has_failover = replica.version() >= Version::V8_0;
    let fails_over = has_failover && ports.len() > 1;
    let mut change = format!(
        "CHANGE REPLICATION SOURCE TO SOURCE_HOST='127.0.0.1', SOURCE_PORT={}, SOURCE_USER='{REPL}', \
         SOURCE_PASSWORD='{REPL}', SOURCE_AUTO_POSITION=1, GET_SOURCE_PUBLIC_KEY=1, SOURCE_SSL=0, \
         SOURCE_CONNECT_RETRY=1, SOURCE_RETRY_COUNT={}, SOURCE_HEARTBEAT_PERIOD=0.5",
        ports[0],
        if fails_over { 1 } else { 100_000 },
    );
    if has_failover {
        change += &format!(", SOURCE_CONNECTION_AUTO_FAILOVER={}", u8::from(fails_over));
    }
    replica.run_translated(&["SET GLOBAL replica_net_timeout = 2", &change]);
    if fails_over {
        for port in ports {
            // Use equal weights, or a node that comes back would attract every replica.
            let add = format!(
                "SELECT asynchronous_connection_failover_add_source('', '127.0.0.1', {port}, '', 50)"
            );
            replica.run(&[&add]);
        }
    }
    replica.run_translated(&["START REPLICA"]);
}

/// Points a replica at another node, keeping its failover list.
pub fn move_to(replica: &Server, port: u16) {
    let change = format!("CHANGE REPLICATION SOURCE TO SOURCE_PORT={port}");
    replica.run_translated(&["STOP REPLICA IO_THREAD", &change, "START REPLICA IO_THREAD"]);
}

/// Returns one column of `SHOW REPLICA STATUS`, by the name that the latest version gives it.
pub fn replica_status(replica: &Server, column: &str) -> String {
    let column = replica.version().translate(column);
    let row: Option<Row> = replica.row(&replica.version().translate("SHOW REPLICA STATUS"));
    let row = row.expect("a replica");
    let at = row
        .columns_ref()
        .iter()
        .position(|c| c.name_str() == column);
    let at = at.unwrap_or_else(|| panic!("no column {column} in SHOW REPLICA STATUS"));
    row.get_opt::<String, usize>(at)
        .and_then(Result::ok)
        .unwrap_or_default()
}

/// Returns the port that a replica is reading from, once it is connected.
pub fn connected_port(replica: &Server) -> Option<u16> {
    if replica_status(replica, "Replica_IO_Running") != "Yes" {
        return None;
    }
    replica_status(replica, "Source_Port").parse().ok()
}

/// Waits until the replica has executed everything that the source has now.
///
/// # Panics
/// On a timeout, or if replication has stopped with an error.
pub fn wait_same_executed(source: &Server, replica: &Server) {
    let wanted = source.executed();
    let caught_up = wait::poll(|| {
        let query = match replica.version().is_mariadb() {
            true => format!("SELECT MASTER_GTID_WAIT('{wanted}', 1)"),
            false => format!("SELECT WAIT_FOR_EXECUTED_GTID_SET('{wanted}', 1)"),
        };
        if replica.row::<i64>(&query) == Some(0) {
            return Some(());
        }
        for column in ["Last_SQL_Error", "Last_IO_Error"] {
            let error = replica_status(replica, column);
            // The I/O thread also reports errors that it is still retrying.
            let goes_on = replica_status(replica, "Replica_IO_Running") != "No";
            assert!(
                error.is_empty() || (column == "Last_IO_Error" && goes_on),
                "replication stopped: {error}"
            );
        }
        None
    });
    if caught_up.is_none() {
        let found = replica.executed();
        assert_no_gap("the replica", &wanted, &found);
        wait::timed_out(&format!(
            "the replica has {wanted}. It has {found}: {} / {}",
            replica_status(replica, "Last_IO_Error"),
            replica_status(replica, "Replica_SQL_Running_State")
        ));
    }
}

/// Asserts that a server that has not caught up is only lagging, and has skipped no transaction.
pub(crate) fn assert_no_gap(server: &str, wanted: &str, found: &str) {
    let [wanted, found] = [wanted, found].map(|set| set.parse::<GtidSet>().expect("a GTID set"));
    let missing = wanted.minus(&found);
    let has_gap = missing.ranges().any(|(tsid, _, last)| {
        found
            .ranges()
            .any(|(other, first, _)| other == tsid && first > last)
    });
    assert!(
        !has_gap,
        "{server} has {found}, but skipped part of {missing}"
    );
}

/// Asserts that source and replica have the same executed set, the same tables and the same table
/// contents.
pub fn assert_same_data(source: &Server, replica: &Server) {
    assert_eq!(
        source.executed(),
        replica.executed(),
        "executed sets of source and replica"
    );
    let wanted = checksums(source);
    assert!(!wanted.is_empty(), "there is nothing to compare");
    assert_eq!(
        wanted,
        checksums(replica),
        "CHECKSUM TABLE on source and replica"
    );
}

/// Returns the checksum of each table outside the system schemas.
pub fn checksums(server: &Server) -> Vec<(String, Option<u64>)> {
    let tables: Vec<String> = server.rows(
        "SELECT CONCAT('`', table_schema, '`.`', table_name, '`') FROM information_schema.tables \
         WHERE table_type = 'BASE TABLE' \
         AND table_schema NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema') \
         ORDER BY 1",
    );
    if tables.is_empty() {
        return Vec::new();
    }
    server.rows(&format!("CHECKSUM TABLE {}", tables.join(", ")))
}

/// Asserts that `mysqlbinlog` gets the same transactions from every node as from the source.
/// Returns the number of transactions.
pub fn assert_same_events(scratch: &Scratch, source: &Server, cluster: &Cluster) -> u64 {
    let (first, _) = source.binlog_files().remove(0);
    let wanted = scratch.directory("events-of-source");
    binlog::fetch(source.port(), &first, &wanted);
    let mut transactions = 0;
    for node in &cluster.nodes {
        let found = scratch.directory(&format!("events-of-node{}", node.id));
        binlog::fetch(node.port(), &first, &found);
        transactions = binlog::assert_same(&wanted, &found);
        std::fs::remove_dir_all(&found).expect("a directory to remove");
    }
    std::fs::remove_dir_all(&wanted).expect("a directory to remove");
    transactions
}

/// Waits until a `COUNT` query finds a row, and returns the time since `start`.
pub fn wait_row(server: &Server, count: &str, start: Instant) -> Duration {
    use mysql::prelude::Queryable;
    let mut conn = server.connect();
    wait::until(count, || {
        // The table may not have been replicated yet either.
        let found: Option<u64> = conn.query_first(count).ok()?;
        (found? > 0).then(|| start.elapsed())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

    #[test]
    fn lag_is_no_gap() {
        assert_no_gap("it", &format!("{UUID}:1-9"), &format!("{UUID}:1-4"));
    }

    #[test]
    #[should_panic(expected = "skipped part of")]
    fn skipped_transaction_is_a_gap() {
        assert_no_gap("it", &format!("{UUID}:1-9"), &format!("{UUID}:1-4:6-9"));
    }
}
