//! Generates the SQL that points a replica at the new node or cluster.

use std::fmt::Write as _;

use kingbus_api::input::bare_host;
use kingbus_base::sql;

use crate::servers::replica_sql::Dialect;

const LISTED: &str = "SELECT CHANNEL_NAME, HOST, PORT FROM \
    performance_schema.replication_asynchronous_connection_failover";

/// Placeholder for a password that is not shown.
pub(crate) const PLACEHOLDER: &str = "PASSWORD";

/// Returns the statements to run on each replica. `nodes` are the addresses as replicas reach them.
pub(crate) fn statements(
    dialect: Dialect,
    nodes: &[(String, u16)],
    user: &str,
    password: &str,
) -> String {
    let (host, port) = &nodes[0];
    let change = |more: &[&[&str]]| {
        dialect.change_source(
            (&sql::string(bare_host(host)), *port),
            &sql::string(user),
            &sql::string(password),
            more,
        )
    };
    let mut out = String::new();
    if nodes.len() > 1 && dialect.is_current() {
        let retry = ["CONNECT_RETRY=1", "RETRY_COUNT=1", "HEARTBEAT_PERIOD=0.5"];
        out += &change(&[&retry, &["CONNECTION_AUTO_FAILOVER=1"]]);
        let _ = writeln!(out, "SET PERSIST {} = 2;", dialect.net_timeout());
        for (host, port) in nodes {
            let host = sql::string(bare_host(host));
            // A former replica still has its list, and adding a node twice is an error.
            let _ = writeln!(
                out,
                "SELECT asynchronous_connection_failover_add_source('', {host}, {port}, '', 50) \
                 WHERE ('', {host}, {port}) NOT IN ({LISTED});"
            );
        }
    } else {
        if nodes.len() > 1 {
            out +=
                "-- This version cannot fail over between nodes. Put a proxy in front of them.\n";
        }
        out += &change(&[&["CONNECT_RETRY=10", "RETRY_COUNT=86400"]]);
    }
    out + &format!("START {};\n", dialect.replica())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::servers::replica_sql::DialectArgs;

    fn dialect(version: &str) -> Dialect {
        DialectArgs::default().or_source(Some(version))
    }

    #[test]
    fn statements_are_in_the_syntax_of_the_version() {
        let nodes = ["a", "b", "c"].map(|host| (host.to_owned(), 3307));
        let sql = |version| {
            let text = statements(dialect(version), &nodes, "repl", "p");
            text.lines()
                .filter(|line| !line.starts_with("--"))
                .collect::<String>()
        };
        assert_eq!(
            sql("5.7.20-log"),
            "CHANGE MASTER TO MASTER_HOST='a', MASTER_PORT=3307, MASTER_USER='repl',  MASTER_PASSWORD='p', \
             MASTER_AUTO_POSITION=1, MASTER_SSL=0,  MASTER_CONNECT_RETRY=10, MASTER_RETRY_COUNT=86400;\
             START SLAVE;"
        );
        assert!(sql("5.7.44").contains("MASTER_SSL=1") && sql("8.0.22").contains("MASTER_SSL=1"));
        assert!(
            sql("8.0.25").contains("SOURCE_SSL=1") && sql("8.0.25").contains("slave_net_timeout")
        );
        assert!(sql("8.0.26").contains("replica_net_timeout"));
    }

    #[test]
    fn replicas_of_a_cluster_know_all_its_nodes() {
        let node = |host: &str| (host.to_owned(), 3307);
        let one = statements(dialect("8.4.2"), &[node("[fe80::1]")], "o'neil", "a\\b");
        assert!(
            one.contains("'fe80::1'") && one.contains("'o''neil'"),
            "{one}"
        );
        assert!(one.contains(r"'a\\b'") && !one.contains("failover"));
        let three = statements(dialect("8.4.2"), &["a", "b", "c"].map(node), "repl", "p");
        assert_eq!(three.matches("failover_add_source").count(), 3);
    }
}
